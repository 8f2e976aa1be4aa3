//! Compiles the rules of a route, and resolves their backends. A rule that asks for something unsupported is closed.

use std::collections::BTreeMap;

use controller_runtime::ObjectKey;
use json_tree::Value;
use netproxy::views::{self, UntypedObject, items, text};

use super::{filters, matches};
use crate::config::{
    BackendConfig, BackendTls, ListenerConfig, ListenerMode, RetryConfig, RouteMatch, RouteRule,
};
use crate::control::context::{PlanContext, PlanInputKind, target};
use crate::control::fields::{check_known, unsupported};
use crate::control::plan::{self, PlanProblem};
use crate::control::{backend_tls, listeners};

/// Each repetition multiplies the load on a backend that is already failing.
const RETRIES_MAX: u64 = 10;
/// The pause before a repetition if the rule names none, as in Envoy.
const BACKOFF_MS: u64 = 25;

/// How the backends are reached from a listener. Listeners that differ in it get their own copies of the rules.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackendAccess {
    /// Whether the bytes of the client are passed on as they are, so that no BackendTLSPolicy applies.
    is_opaque: bool,
    /// The Gateway, if it names a certificate for its backends.
    presenter: Option<ObjectKey>,
}

pub struct RuleCompiler<'a> {
    context: &'a PlanContext<'a>,
    kind: PlanInputKind,
    route: &'a UntypedObject,
    pub access: BackendAccess,
    /// The first reference that cannot be resolved.
    pub unresolved: Option<PlanProblem>,
    /// Why rules are closed, by their positions.
    pub closed: BTreeMap<usize, PlanProblem>,
}

impl BackendAccess {
    pub fn of(kind: PlanInputKind, gateway: &UntypedObject, listener: &ListenerConfig) -> Self {
        let is_http = matches!(kind, PlanInputKind::HttpRoute | PlanInputKind::GrpcRoute);
        let has_certificate = !gateway.spec["tls"]["backend"]["clientCertificateRef"].is_null();

        Self {
            is_opaque: !is_http && listener.mode != ListenerMode::Decrypted,
            presenter: has_certificate.then(|| gateway.metadata.key()),
        }
    }
}

impl<'a> RuleCompiler<'a> {
    pub fn new(context: &'a PlanContext<'a>, kind: PlanInputKind, route: &'a UntypedObject) -> Self {
        Self {
            context,
            kind,
            route,
            access: BackendAccess::default(),
            unresolved: None,
            closed: BTreeMap::new(),
        }
    }

    pub fn rule(&mut self, position: usize, given: &Value) -> RouteRule {
        let (matches, problem) = matches::of_rule(given);

        match problem.map_or_else(|| self.open_rule(given, &matches), Err) {
            Ok(rule) => rule,
            Err(problem) => {
                self.closed.insert(position, problem);
                RouteRule::closed(matches)
            }
        }
    }

    fn open_rule(&mut self, given: &Value, matches: &[RouteMatch]) -> Result<RouteRule, PlanProblem> {
        check_known(&self.route.spec, &["parentRefs", "hostnames", "rules"])?;
        check_known(
            given,
            &["name", "matches", "filters", "backendRefs", "timeouts", "retry"],
        )?;
        check_known(&given["timeouts"], &["request", "backendRequest"])?;

        let total_ms = milliseconds(&given["timeouts"]["request"])?;
        let attempt_ms = milliseconds(&given["timeouts"]["backendRequest"])?;

        let mut rule = RouteRule {
            matches: matches.to_vec(),
            timeout_ms: total_ms
                .into_iter()
                .chain(attempt_ms)
                .min_by_key(|ms| (*ms == 0, *ms)),
            retry: retry(&given["retry"], total_ms)?,
            ..RouteRule::default()
        };

        for reference in items(&given["backendRefs"]) {
            check_known(
                reference,
                &["group", "kind", "namespace", "name", "port", "weight", "filters"],
            )?;
            let mut backend = self.backend(reference);
            filters::add_to_backend(&mut backend, reference)?;
            rule.backends.push(backend);
        }

        filters::add_to_rule(&mut rule, given, |reference| self.backend(reference))?;
        let has_filters =
            |backend: &BackendConfig| backend.request_headers.is_some() || backend.response_headers.is_some();

        // Upgrade from 0.5.0: its nodes would skip the filters, or pass on the connections without decrypting them.
        if rule.backends.iter().any(has_filters)
            || (self.kind == PlanInputKind::TlsRoute && !self.access.is_opaque)
        {
            rule.reserve();
        }

        Ok(rule)
    }

    /// A reference that cannot be resolved keeps its share of the requests, which get an error.
    fn backend(&mut self, reference: &Value) -> BackendConfig {
        let found = self.resolve(reference).unwrap_or_else(|problem| {
            self.unresolved.get_or_insert(problem);
            BackendConfig::default()
        });

        let weight = reference["weight"]
            .as_u64()
            .and_then(|weight| weight.try_into().ok());

        BackendConfig {
            weight: weight.unwrap_or(1),
            is_http2: found.is_http2 || self.kind == PlanInputKind::GrpcRoute,
            ..found
        }
    }

    fn resolve(&self, reference: &Value) -> Result<BackendConfig, PlanProblem> {
        if reference["group"] != "" || reference["kind"] != "Service" {
            return Err(("InvalidKind", "only a Service can be a backend".to_owned()));
        }

        let key = target(reference, self.route);
        plan::permitted(self.context, (self.kind, self.route), ("Service", &key))?;

        if self.kind == PlanInputKind::UdpRoute {
            return plan::udp_backend(self.context, &key, &reference["port"]);
        }

        let found = plan::backend(self.context, &key, &reference["port"])?;

        if self.access.is_opaque {
            return Ok(BackendConfig { tls: None, ..found });
        }

        match backend_tls::of_port(self.context, &key, &found.port) {
            Some(Ok(tls)) => Ok(BackendConfig {
                tls: Some(Box::new(BackendTls {
                    pair: self.client_pair()?,
                    ..tls
                })),
                ..found
            }),
            // The status of the policy says why.
            Some(Err(_)) => Ok(BackendConfig::default()),
            None if found.tls.is_some() => Err((
                "UnsupportedProtocol",
                format!("the port of the Service {key} needs TLS; create a BackendTLSPolicy for it"),
            )),
            None => Ok(found),
        }
    }

    fn client_pair(&self) -> Result<Option<[String; 2]>, PlanProblem> {
        let presenter = self.access.presenter.as_ref();
        let gateway = presenter.and_then(|key| self.context.get(PlanInputKind::Gateway, key));
        let secret = gateway.and_then(|gateway| listeners::client_certificate(self.context, &gateway));

        Ok(secret.transpose()?.map(|secret| secret.pair().map(str::to_owned)))
    }
}

fn milliseconds(given: &Value) -> Result<Option<u64>, PlanProblem> {
    if given.is_null() {
        return Ok(None);
    }

    let duration = text(given).parse::<jiff::SignedDuration>().ok();

    match duration.and_then(|duration| u64::try_from(duration.as_millis()).ok()) {
        None => Err(unsupported(format_args!("the duration {given}"))),
        valid => Ok(valid),
    }
}

fn retry(given: &Value, total_ms: Option<u64>) -> Result<Option<Box<RetryConfig>>, PlanProblem> {
    if given.is_null() {
        return Ok(None);
    }

    check_known(given, &["codes", "attempts", "backoff"])?;

    Ok(Some(Box::new(RetryConfig {
        codes: items(&given["codes"]).iter().filter_map(views::port).collect(),
        attempts: given["attempts"].as_u64().unwrap_or(1).min(RETRIES_MAX) as u32,
        backoff_ms: milliseconds(&given["backoff"])?.unwrap_or(BACKOFF_MS),
        total_ms: total_ms.unwrap_or(0),
    })))
}
