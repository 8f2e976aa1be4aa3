//! Rules as the proxy uses them: with compiled patterns, the settings of TLS, and the state that their requests share.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use http::HeaderMap;
use http::request::Parts;
use values::patterns::{self, Pattern};

use super::backend_tls::Connector;
use super::basic_auth::Logins;
use super::client_tls::ClientVerifier;
use super::edit;
use super::limits::Limiter;
use crate::config::{Backend, BackendTls, Fraction, Match, Pair, PathKind, Policy, Route, Rule};

pub struct ActiveRule {
    /// Its backends and mirrors are moved to the fields below.
    pub config: Rule,
    pub policy: Arc<ActivePolicy>,
    pub verifier: Option<Arc<ClientVerifier>>,
    pub backends: Vec<ActiveBackend>,
    pub canary: Option<Box<ActiveBackend>>,
    pub mirrors: Vec<(Arc<ActiveBackend>, Fraction, Sequence)>,
    /// By their sources.
    patterns: HashMap<String, Arc<Pattern>>,
    sequence: Sequence,
}

#[derive(Default)]
pub struct ActivePolicy {
    pub config: Policy,
    pub namespace: String,
    pub limiter: Limiter,
    pub logins: Logins,
    pub authenticator: Option<ActiveBackend>,
}

#[derive(Default)]
pub struct ActiveBackend {
    pub config: Backend,
    pub tls: Option<Arc<Connector>>,
}

/// Numbers for shares of requests. Steps of the golden ratio spread them evenly, also over short times.
#[derive(Default)]
pub struct Sequence(AtomicU64);

/// Builds the rules of one configuration. The leader has checked it, but may have another version: what fails here is closed.
pub struct RuleBuilder {
    policy: Arc<ActivePolicy>,
    connectors: Connectors,
}

#[derive(Default)]
struct Connectors(HashMap<BackendTls, Option<Arc<Connector>>>);

impl Sequence {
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

    pub fn pattern_of(&self, wanted: &Match) -> Option<&Pattern> {
        self.patterns.get(&wanted.pattern.as_ref()?.0).map(Arc::as_ref)
    }

    pub fn matches(&self, index: usize, path: &str, request: &Parts) -> bool {
        let wanted = &self.config.matches[index];
        let has_path = match (self.pattern_of(wanted), wanted.kind) {
            (Some(pattern), _) => pattern.is_match(path),
            (_, PathKind::Exact) => path == wanted.path,
            (_, PathKind::Prefix | PathKind::Fallback) => path
                .strip_prefix(&wanted.path)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || wanted.is_partial),
            (_, PathKind::Suffix) => path.ends_with(&wanted.path),
        };
        let fits = |pair: &Pair, value: &[u8]| {
            if pair.is_pattern { self.is_match(&pair.value, value) } else { value == pair.value.as_bytes() }
        };
        let parameter = |name: &str| {
            let value = request
                .uri
                .query()?
                .split('&')
                .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
            Some(crate::template::unescaped(value, |_| true))
        };
        has_path
            && wanted.method.as_ref().is_none_or(|method| method == request.method.as_str())
            && wanted
                .headers
                .iter()
                .all(|pair| request.headers.get(&pair.name).is_some_and(|value| fits(pair, value.as_bytes())))
            && wanted
                .query
                .iter()
                .all(|pair| parameter(&pair.name).is_some_and(|value| fits(pair, value.as_bytes())))
    }

    /// Selects the canary, or a backend by weight.
    pub fn choose(&self, headers: &HeaderMap) -> Option<&ActiveBackend> {
        if self.is_for_canary(headers) {
            return self.canary.as_deref();
        }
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

    fn is_for_canary(&self, headers: &HeaderMap) -> bool {
        let Some(canary) = &self.config.canary else { return false };
        let choice = |value: &[u8]| matches!(value, b"always" | b"never").then_some(value == b"always");
        let header = canary.header.as_ref().and_then(|name| headers.get(name));
        let by_header = header.and_then(|value| match (&canary.header_value, &canary.header_pattern) {
            (Some(wanted), _) => (value == wanted).then_some(true),
            (None, Some(source)) => self.is_match(source, value.as_bytes()).then_some(true),
            (None, None) => choice(value.as_bytes()),
        });
        let chosen = by_header.or_else(|| choice(edit::cookie(headers, canary.cookie.as_ref()?)?));
        chosen.unwrap_or_else(|| self.sequence.is_next_in(canary.share))
    }

    fn is_match(&self, source: &str, value: &[u8]) -> bool {
        self.patterns.get(source).is_some_and(|pattern| pattern.is_match(&String::from_utf8_lossy(value)))
    }
}

impl RuleBuilder {
    pub fn new(config: Policy, namespace: String) -> Self {
        let mut connectors = Connectors::default();
        let service = config.access.external.as_ref().and_then(|external| external.backend.clone());
        let authenticator = service.map(|(backend, _)| connectors.backend(backend));
        Self {
            policy: Arc::new(ActivePolicy { config, namespace, authenticator, ..ActivePolicy::default() }),
            connectors,
        }
    }

    /// Takes the rules out of a route.
    pub fn rules(&mut self, route: &mut Route) -> Vec<Arc<ActiveRule>> {
        let verifier =
            route.client_auth.as_ref().and_then(|auth| usable(ClientVerifier::new(auth))).map(Arc::new);
        let is_unverified = route.client_auth.is_some() && verifier.is_none();
        let rules =
            route.rules.drain(..).map(|rule| Rule { is_closed: rule.is_closed || is_unverified, ..rule });
        rules.map(|rule| Arc::new(self.rule(rule, verifier.clone()))).collect()
    }

    fn rule(&mut self, mut config: Rule, verifier: Option<Arc<ClientVerifier>>) -> ActiveRule {
        for wanted in &mut config.matches {
            wanted.path = edit::merged(&wanted.path).into_owned();
        }
        let sources = config
            .matches
            .iter()
            .flat_map(Match::patterns)
            .chain(config.canary.iter().flat_map(|canary| &canary.header_pattern));
        let patterns: Option<HashMap<_, _>> =
            sources.map(|source| Some((source.clone(), usable(patterns::compile(source))?))).collect();
        config.is_closed |= patterns.is_none();
        let (backends, connectors) =
            (config.withheld.take().unwrap_or(std::mem::take(&mut config.backends)), &mut self.connectors);
        let mirror = |(backend, share)| (Arc::new(connectors.backend(backend)), share, Sequence::default());
        let mirrors = config.mirrors.drain(..).map(mirror).collect();
        ActiveRule {
            policy: if config.is_exempt { Arc::default() } else { self.policy.clone() },
            verifier: verifier.filter(|_| !config.is_exempt),
            backends: backends.into_iter().map(|backend| connectors.backend(backend)).collect(),
            canary: config
                .canary
                .as_mut()
                .map(|canary| Box::new(connectors.backend(std::mem::take(&mut canary.backend)))),
            mirrors,
            patterns: patterns.unwrap_or_default(),
            sequence: Sequence::default(),
            config,
        }
    }
}

impl Connectors {
    fn backend(&mut self, mut config: Backend) -> ActiveBackend {
        let Some(mut tls) = config.tls.take() else { return ActiveBackend { config, tls: None } };
        if let Some((host, _)) = config.external.as_ref().filter(|_| tls.name.is_empty()) {
            tls.name.clone_from(host);
        }
        match self.0.entry(*tls).or_insert_with_key(|tls| usable(Connector::new(tls)).map(Arc::new)).clone() {
            None => {
                ActiveBackend { config: Backend { weight: config.weight, ..Backend::default() }, tls: None }
            }
            tls => ActiveBackend { config, tls },
        }
    }
}

fn usable<T>(built: Result<T, impl std::fmt::Display>) -> Option<T> {
    built
        .inspect_err(|error| tracing::warn!(%error, "cannot use an ingress rule, refusing its requests"))
        .ok()
}
