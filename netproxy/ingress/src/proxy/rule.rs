//! Rules as the proxy uses them: with compiled patterns, the settings of TLS, and the state that their requests share.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use http::HeaderMap;
use http::request::Parts;
use values::patterns::{self, MatchBudget, Pattern, SearchStopped};
use values::percent;

use super::backend_tls::BackendConnector;
use super::basic_auth::LoginCache;
use super::client_tls::ClientVerifier;
use super::edit;
use super::effort::WorkBudget;
use super::limits::ClientLimiter;
use super::refusal::{CLOSED, ProxyRefusal};
use crate::config::{
    BackendConfig, BackendTls, Fraction, IngressPolicy, PathKind, RouteConfig, RouteMatch, RouteRule,
    ValueMatch,
};
use crate::template;

/// The steps of a budget for looking at one match or one of its conditions, and the bytes that are compared in a step.
const LOOK_STEPS: u64 = 16;
const STEP_BYTES: usize = 4;

pub struct ActiveRule {
    /// Its backends and mirrors are moved to the fields below.
    pub config: RouteRule,
    pub policy: Arc<ActivePolicy>,
    pub verifier: Option<Arc<ClientVerifier>>,
    pub backends: Vec<ActiveBackend>,
    pub canary: Option<Box<ActiveBackend>>,
    pub mirrors: Vec<(Arc<ActiveBackend>, Fraction, TrafficSplitSequence)>,
    /// The highest group of its pattern that a template uses. A rewrite needs at least the whole match.
    pub last_group: Option<usize>,
    /// By their sources.
    patterns: HashMap<String, Arc<Pattern>>,
    sequence: TrafficSplitSequence,
}

#[derive(Default)]
pub struct ActivePolicy {
    pub config: IngressPolicy,
    /// Empty for a rule that is exempt from the policy of its object.
    pub namespace: String,
    /// Unique in this process.
    pub number: u64,
    pub tenant: Arc<Tenant>,
    pub authenticator: Option<ActiveBackend>,
}

/// What the rules of one namespace share, so that its memory does not grow with the number of its objects.
#[derive(Default)]
pub struct Tenant {
    pub name: Arc<str>,
    pub limiter: ClientLimiter,
    pub logins: LoginCache,
}

#[derive(Default)]
pub struct ActiveBackend {
    pub config: BackendConfig,
    pub tls: Option<Arc<BackendConnector>>,
}

/// Numbers for shares of requests. Steps of the golden ratio spread them evenly, also over short times.
#[derive(Default)]
pub struct TrafficSplitSequence(AtomicU64);

/// Builds the rules of one configuration. The leader has checked it, but may have another version: what fails here is closed.
pub struct RuleBuilder {
    policy: Arc<ActivePolicy>,
    connectors: Connectors,
    /// The rules of a configuration often repeat their patterns.
    patterns: HashMap<String, Option<Arc<Pattern>>>,
}

#[derive(Default)]
struct Connectors(HashMap<BackendTls, Option<Arc<BackendConnector>>>);

impl TrafficSplitSequence {
    pub fn next_below(&self, total: u64) -> u64 {
        ((u128::from(self.0.fetch_add(1, Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15)) * u128::from(total))
            >> 64) as u64
    }

    pub fn is_next_in(&self, (numerator, denominator): Fraction) -> bool {
        self.next_below(denominator.into()) < numerator.into()
    }
}

impl ActiveRule {
    /// Whether it refuses some clients.
    pub fn restricts(&self) -> bool {
        self.config.is_closed || self.verifier.is_some() || self.policy.config.access.restricts()
    }

    pub fn pattern_of(&self, wanted: &RouteMatch) -> Option<&Pattern> {
        self.patterns.get(&wanted.pattern.as_ref()?.0).map(Arc::as_ref)
    }

    pub fn matches(
        &self,
        index: usize,
        path: &str,
        request: &Parts,
        budget: &mut MatchBudget<'_>,
    ) -> Result<bool, SearchStopped> {
        let wanted = &self.config.matches[index];
        let source = wanted.pattern.as_ref().map_or(&wanted.path, |(source, _)| source);
        spend(budget, source.len())?;

        let has_path = match (self.pattern_of(wanted), wanted.kind) {
            (Some(pattern), _) => pattern.matches(path, budget)?,
            (_, PathKind::Exact) => path == wanted.path,
            (_, PathKind::Prefix | PathKind::Fallback) => path
                .strip_prefix(&wanted.path)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || wanted.is_partial),
            (_, PathKind::Suffix) => path.ends_with(&wanted.path),
        };

        if !has_path
            || wanted
                .method
                .as_ref()
                .is_some_and(|method| method != request.method.as_str())
        {
            return Ok(false);
        }

        for pair in &wanted.headers {
            let value = request.headers.get(&pair.name).map(|value| value.as_bytes());

            if !self.fits(pair, value, budget)? {
                return Ok(false);
            }
        }

        let query = request.uri.query().unwrap_or_default();

        for pair in &wanted.query {
            // Splitting and unescaping take several steps for each byte.
            spend(budget, query.len() * 4 * STEP_BYTES)?;

            let value = query
                .split('&')
                .find_map(|given| given.strip_prefix(&pair.name)?.strip_prefix('='));

            let value = value.map(percent::decode_lossy);

            if !self.fits(pair, value.as_deref().map(str::as_bytes), budget)? {
                return Ok(false);
            }
        }

        Ok(true)
    }

    fn fits(
        &self,
        pair: &ValueMatch,
        value: Option<&[u8]>,
        budget: &mut MatchBudget<'_>,
    ) -> Result<bool, SearchStopped> {
        spend(budget, pair.name.len() + pair.value.len())?;
        let Some(value) = value else { return Ok(false) };

        if !pair.is_pattern {
            return Ok(value == pair.value.as_bytes());
        }

        spend(budget, value.len() * STEP_BYTES)?;

        // Only a closed rule lacks a pattern, and it must get all requests that the pattern might match.
        let Some(pattern) = self.patterns.get(&pair.value) else {
            return Ok(true);
        };

        pattern.matches(&String::from_utf8_lossy(value), budget)
    }

    /// Selects the canary, or a backend by weight.
    pub async fn choose(
        &self,
        headers: &HeaderMap,
        effort: &WorkBudget<'_>,
    ) -> Result<Option<&ActiveBackend>, ProxyRefusal> {
        Ok(if self.is_for_canary(headers, effort).await? {
            self.canary.as_deref()
        } else {
            self.by_weight()
        })
    }

    pub fn by_weight(&self) -> Option<&ActiveBackend> {
        let weight = |backend: &ActiveBackend| u64::from(backend.config.weight);

        let point = if self.backends.len() > 1 {
            self.sequence.next_below(self.backends.iter().map(weight).sum())
        } else {
            0
        };

        let mut sum = 0;

        self.backends.iter().find(|backend| {
            sum += weight(backend);
            point < sum
        })
    }

    async fn is_for_canary(
        &self,
        headers: &HeaderMap,
        effort: &WorkBudget<'_>,
    ) -> Result<bool, ProxyRefusal> {
        let Some(canary) = &self.config.canary else {
            return Ok(false);
        };

        let choice = |value: &[u8]| matches!(value, b"always" | b"never").then_some(value == b"always");
        let header = canary.header.as_ref().and_then(|name| headers.get(name));

        let by_header = match (header, &canary.header_value, &canary.header_pattern) {
            (None, ..) => None,
            (Some(value), Some(wanted), _) => (value == wanted).then_some(true),
            (Some(value), None, Some(source)) => {
                let pattern = self.patterns.get(source);
                let text = String::from_utf8_lossy(value.as_bytes());
                let matching = effort.matches(&self.policy.tenant.name, pattern.ok_or(CLOSED)?, &text);
                matching.await?.then_some(true)
            }
            (Some(value), None, None) => choice(value.as_bytes()),
        };

        let chosen = by_header.or_else(|| choice(edit::cookie(headers, canary.cookie.as_ref()?)?));
        Ok(chosen.unwrap_or_else(|| self.sequence.is_next_in(canary.share)))
    }
}

/// Counts the comparison or the lookup of some bytes.
pub fn spend(budget: &mut MatchBudget<'_>, bytes: usize) -> Result<(), SearchStopped> {
    budget.spend(LOOK_STEPS + (bytes / STEP_BYTES) as u64)
}

impl RuleBuilder {
    pub fn new(config: IngressPolicy, tenant: Arc<Tenant>) -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let number = COUNT.fetch_add(1, Relaxed);
        let namespace = tenant.name.to_string();
        let mut connectors = Connectors::default();

        let service = config
            .access
            .external
            .as_ref()
            .and_then(|external| external.backend.clone());

        let authenticator = service.map(|(backend, _)| connectors.backend(backend));

        Self {
            policy: Arc::new(ActivePolicy {
                config,
                namespace,
                number,
                tenant,
                authenticator,
            }),
            connectors,
            patterns: HashMap::new(),
        }
    }

    /// Takes the rules out of a route.
    pub fn rules(&mut self, route: &mut RouteConfig) -> Vec<Arc<ActiveRule>> {
        let verifier = route
            .client_auth
            .as_ref()
            .and_then(|auth| usable(ClientVerifier::new(auth)))
            .map(Arc::new);

        let is_unverified = route.client_auth.is_some() && verifier.is_none();

        let rules = route.rules.drain(..).map(|rule| RouteRule {
            is_closed: rule.is_closed || is_unverified,
            ..rule
        });

        rules
            .map(|rule| Arc::new(self.rule(rule, verifier.clone())))
            .collect()
    }

    fn rule(&mut self, mut config: RouteRule, verifier: Option<Arc<ClientVerifier>>) -> ActiveRule {
        for wanted in &mut config.matches {
            wanted.path = edit::merged(&wanted.path).into_owned();
        }

        let sources = config
            .matches
            .iter()
            .flat_map(RouteMatch::patterns)
            .chain(config.canary.iter().flat_map(|canary| &canary.header_pattern));

        let mut compiled = |source: &String| {
            self.patterns
                .entry(source.clone())
                .or_insert_with(|| usable(patterns::compile(source)))
                .clone()
        };

        let patterns: Option<HashMap<_, _>> = sources
            .map(|source| Some((source.clone(), compiled(source)?)))
            .collect();

        let last_group = last_group(&config, &self.policy.config, verifier.as_deref());

        let exempt = || ActivePolicy {
            tenant: self.policy.tenant.clone(),
            ..ActivePolicy::default()
        };

        config.is_closed |= patterns.is_none();

        let backends = config
            .reserved
            .take()
            .or(config.withheld.take())
            .unwrap_or(std::mem::take(&mut config.backends));

        let connectors = &mut self.connectors;

        let mirror = |(backend, share)| {
            (
                Arc::new(connectors.backend(backend)),
                share,
                TrafficSplitSequence::default(),
            )
        };

        let mirrors = config.mirrors.drain(..).map(mirror).collect();

        ActiveRule {
            policy: if config.is_exempt {
                Arc::new(exempt())
            } else {
                self.policy.clone()
            },
            verifier: verifier.filter(|_| !config.is_exempt),
            backends: backends
                .into_iter()
                .map(|backend| connectors.backend(backend))
                .collect(),
            canary: config
                .canary
                .as_mut()
                .map(|canary| Box::new(connectors.backend(std::mem::take(&mut canary.backend)))),
            mirrors,
            last_group,
            patterns: patterns.unwrap_or_default(),
            sequence: TrafficSplitSequence::default(),
            config,
        }
    }
}

fn last_group(rule: &RouteRule, policy: &IngressPolicy, verifier: Option<&ClientVerifier>) -> Option<usize> {
    rule.matches.iter().find(|wanted| wanted.pattern.is_some())?;
    let auth = policy.access.external.as_ref();
    let page = verifier.and_then(|found| found.config.error_page.as_ref());

    let templates = [
        &rule.app_root,
        &policy.rewrite,
        &policy.host,
        &policy.forwarded_prefix,
    ]
    .into_iter()
    .chain(auth.into_iter().flat_map(|auth| [&auth.sign_in, &auth.return_to]))
    .flatten()
    .chain(policy.redirect.iter().map(|(_, url)| url))
    .chain(auth.map(|auth| &auth.path))
    .chain(page);

    templates
        .filter_map(|text| template::last_group(text))
        .max()
        .or(policy.rewrite.as_ref().map(|_| 0))
}

impl Connectors {
    fn backend(&mut self, mut config: BackendConfig) -> ActiveBackend {
        let Some(mut tls) = config.tls.take() else {
            return ActiveBackend { config, tls: None };
        };

        if let Some((host, _)) = config.external.as_ref().filter(|_| tls.name.is_empty()) {
            tls.name.clone_from(host);
        }

        match self
            .0
            .entry(*tls)
            .or_insert_with_key(|tls| usable(BackendConnector::new(tls)).map(Arc::new))
            .clone()
        {
            None => ActiveBackend {
                config: BackendConfig {
                    weight: config.weight,
                    ..BackendConfig::default()
                },
                tls: None,
            },
            tls => ActiveBackend { config, tls },
        }
    }
}

fn usable<T>(built: Result<T, impl std::fmt::Display>) -> Option<T> {
    built
        .inspect_err(|error| tracing::warn!(%error, "cannot use an ingress rule, refusing its requests"))
        .ok()
}
