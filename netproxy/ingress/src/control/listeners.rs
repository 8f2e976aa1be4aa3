//! Checks one listener of a Gateway or a ListenerSet, resolves its certificates, and describes it in a status.

use std::sync::Arc;

use json_tree::{Value, json};
use netproxy::views::{UntypedObject, items, text};

use super::attach::{self, ListenerOwner};
use super::budget::ConfigBudget;
use super::context::{CachedObject, GATEWAY_GROUP, PlanContext, PlanInputKind, target};
use super::fields::{check_known, unsupported};
use super::plan::{self, PlanProblem, condition, stated};
use crate::config::{CertificateConfig, ClientAuth, CompiledConfig, ListenerConfig, ListenerMode};

/// The certificates between that of a client and its CA. Each costs a check of a signature.
const INTERMEDIATES_MAX: usize = 4;

pub struct CheckedListener<'a> {
    given: &'a Value,
    /// `None` if its protocol is unknown, or another listener has its place.
    pub config: Option<ListenerConfig>,
    secret: Option<Arc<CachedObject>>,
    pub clients: Option<ClientValidation>,
    conflict: Option<PlanProblem>,
    refusal: Option<PlanProblem>,
    unresolved: Option<PlanProblem>,
    /// Why it serves nothing.
    unprogrammed: Option<PlanProblem>,
}

/// What a port demands of the certificates of clients.
pub struct ClientValidation {
    authorities: Vec<Arc<CachedObject>>,
    is_optional: bool,
}

impl<'a> CheckedListener<'a> {
    pub fn all(context: &PlanContext<'_>, owner: &'a ListenerOwner) -> Vec<Self> {
        let listeners = owner.listeners().iter();
        listeners.map(|given| Self::new(context, owner, given)).collect()
    }

    fn new(context: &PlanContext<'_>, owner: &ListenerOwner, given: &'a Value) -> Self {
        let conflict = owner.conflict(context, given);
        let config = owner.compiled(given);
        let kinds = attach::kinds(given);
        let decrypts = given["protocol"] == "HTTPS"
            || config
                .as_ref()
                .is_some_and(|config| config.mode == ListenerMode::Decrypted);

        let mut listener = Self {
            given,
            refusal: conflict
                .clone()
                .or_else(|| check_settings(owner, given, config.as_ref()).err()),
            config: if conflict.is_none() { config } else { None },
            secret: None,
            clients: None,
            unresolved: None,
            unprogrammed: conflict.clone(),
            conflict,
        };

        if decrypts {
            listener.resolve_certificates(context, owner);
        }

        if listener.refusal.is_some() || listener.unresolved.is_some() || kinds.is_empty() {
            listener.close(("Invalid", "see the other conditions".to_owned()));
        }

        if items(&given["allowedRoutes"]["kinds"]).len() > kinds.len() {
            let why = "HTTP and HTTPS take HTTPRoute and GRPCRoute, and TLS, TCP and UDP take the route with their name";
            listener
                .unresolved
                .get_or_insert(("InvalidRouteKinds", why.to_owned()));
        }

        listener
    }

    fn resolve_certificates(&mut self, context: &PlanContext<'_>, owner: &ListenerOwner) {
        let reference = &self.given["tls"]["certificateRefs"][0];

        match certificate(context, (owner.kind, &owner.object), reference) {
            Ok(secret) => self.secret = Some(secret),
            Err(problem) => self.unresolved = Some(problem),
        }

        match ClientValidation::of_port(context, &owner.gateway, &self.given["port"]) {
            Ok(clients) => self.clients = clients,
            Err(problem) => {
                self.refusal
                    .get_or_insert(("NoValidCACertificate", problem.1.clone()));
                self.unresolved.get_or_insert(problem);
            }
        }
    }

    pub fn is_accepted(&self) -> bool {
        self.refusal.is_none()
    }

    pub fn is_served(&self) -> bool {
        self.unprogrammed.is_none()
    }

    pub fn has_certificate(&self) -> bool {
        self.secret.is_some()
    }

    pub fn close(&mut self, problem: PlanProblem) {
        self.unprogrammed.get_or_insert(problem);
    }

    /// Adds its certificate, or closes it if the configuration would be too large. Listeners of one port share a copy of a certificate.
    pub fn add_certificate(&mut self, config: &mut CompiledConfig, budget: &mut ConfigBudget) {
        if !self.is_served() {
            return;
        }

        let Some(listener) = &self.config else {
            return;
        };

        let Some(secret) = &self.secret else {
            return;
        };

        let certificates = match self.clients {
            Some(_) => &mut config.guarded_certificates,
            None => &mut config.certificates,
        };

        let pair = secret.pair();
        let is_same = |known: &CertificateConfig| known.address == listener.address && known.pair == pair;
        let known = certificates.iter().position(is_same);

        // The listener stands for the other fields of a certificate, which are shorter.
        match (
            budget.take((listener, known.is_none().then_some(pair))).map(drop),
            known,
        ) {
            (Err((_, why)), _) => self.close(("Invalid", why)),
            (Ok(()), Some(at)) => certificates[at].hosts.push(listener.host.clone()),
            (Ok(()), None) => certificates.push(CertificateConfig {
                address: listener.address.clone(),
                hosts: vec![listener.host.clone()],
                names: Vec::new(),
                pair: pair.map(str::to_owned),
            }),
        }
    }

    fn status(&self, context: &PlanContext<'_>, object: &UntypedObject, routes: usize) -> Value {
        let name = &self.given["name"];
        let old = items(&object.status["listeners"])
            .iter()
            .find(|old| old["name"] == *name);
        let own = (object, old.unwrap_or(&Value::Null));

        let conflicted = match &self.conflict {
            Some((reason, why)) => (true, *reason, why.as_str()),
            None => (false, "NoConflicts", ""),
        };

        let conditions = [
            condition(context, own, "Accepted", self.refusal.as_ref()),
            condition(context, own, "ResolvedRefs", self.unresolved.as_ref()),
            condition(context, own, "Programmed", self.unprogrammed.as_ref()),
            stated(context, own, "Conflicted", conflicted),
        ];

        let kinds: Vec<Value> = attach::kinds(self.given)
            .iter()
            .map(|kind| json!({"group": GATEWAY_GROUP, "kind": kind.resource().kind}))
            .collect();

        json!({"name": name, "supportedKinds": kinds, "attachedRoutes": routes, "conditions": conditions})
    }
}

/// The field `listeners` of the status.
pub fn statuses(
    context: &PlanContext<'_>,
    owner: &ListenerOwner,
    listeners: &[CheckedListener<'_>],
) -> Vec<Value> {
    let counts = owner.attached_routes(context);

    let status = |listener: &CheckedListener<'_>| {
        let routes = counts.get(text(&listener.given["name"])).copied();
        listener.status(context, &owner.object, routes.unwrap_or(0))
    };

    listeners.iter().map(status).collect()
}

/// Resolves a reference to a Secret with a certificate and its key.
pub fn certificate(
    context: &PlanContext<'_>,
    from: (PlanInputKind, &UntypedObject),
    reference: &Value,
) -> Result<Arc<CachedObject>, PlanProblem> {
    if reference["group"] != "" || reference["kind"] != "Secret" {
        return Err((
            "InvalidCertificateRef",
            "a certificate must be in a Secret".to_owned(),
        ));
    }

    let key = target(reference, from.1);
    plan::permitted(context, from, ("Secret", &key))?;
    plan::certificate(context, &key)
}

/// The certificate that a Gateway presents to backends, if it names one.
pub fn client_certificate(
    context: &PlanContext<'_>,
    gateway: &UntypedObject,
) -> Option<Result<Arc<CachedObject>, PlanProblem>> {
    let reference = &gateway.spec["tls"]["backend"]["clientCertificateRef"];

    if reference.is_null() {
        return None;
    }

    let found = certificate(context, (PlanInputKind::Gateway, gateway), reference);

    Some(found.map_err(|problem| match problem {
        ("InvalidCertificateRef", why) => ("InvalidClientCertificateRef", why),
        other => other,
    }))
}

fn check_settings(
    owner: &ListenerOwner,
    given: &Value,
    config: Option<&ListenerConfig>,
) -> Result<(), PlanProblem> {
    let Some(config) = config else {
        return Err((
            "UnsupportedProtocol",
            "only HTTP, HTTPS, TLS, TCP and UDP are supported".to_owned(),
        ));
    };

    owner.check_fields(given)?;

    if !config.is_tls {
        return Ok(());
    }

    check_known(&given["tls"], &["mode", "certificateRefs", "options"])?;
    check_known(&given["tls"]["options"], &[])?;

    match text(&given["tls"]["mode"]) {
        "" | "Terminate" => Ok(()),
        "Passthrough" if given["protocol"] == "TLS" => Ok(()),
        other => Err(unsupported(format_args!("the mode {other} with this protocol"))),
    }
}

impl ClientValidation {
    fn of_port(
        context: &PlanContext<'_>,
        gateway: &UntypedObject,
        port: &Value,
    ) -> Result<Option<Self>, PlanProblem> {
        let frontend = &gateway.spec["tls"]["frontend"];
        let own = items(&frontend["perPort"])
            .iter()
            .find(|entry| entry["port"] == *port);
        let settings = own.map_or(&frontend["default"], |entry| &entry["tls"]);
        let validation = &settings["validation"];

        check_known(own.unwrap_or(&Value::Null), &["port", "tls"])?;
        check_known(settings, &["validation"])?;
        check_known(validation, &["caCertificateRefs", "mode"])?;

        if validation.is_null() {
            return Ok(None);
        }

        let is_optional = match text(&validation["mode"]) {
            "" | "AllowValidOnly" => false,
            "AllowInsecureFallback" => true,
            other => return Err(unsupported(format_args!("the mode {other}"))),
        };

        let references = match items(&validation["caCertificateRefs"]) {
            [] => &[Value::Null],
            references => references,
        };

        let resolved = references
            .iter()
            .map(|reference| authority(context, gateway, reference));
        let authorities = resolved.collect::<Result<_, _>>()?;

        Ok(Some(Self {
            authorities,
            is_optional,
        }))
    }

    pub fn compiled(&self) -> ClientAuth {
        let all: Vec<&str> = self
            .authorities
            .iter()
            .filter_map(|found| found.authorities().ok())
            .collect();

        ClientAuth {
            authorities: all.join("\n"),
            intermediates_max: INTERMEDIATES_MAX,
            admits_missing: self.is_optional,
            admits_invalid: self.is_optional,
            passes_certificate: true,
            ..ClientAuth::default()
        }
    }
}

fn authority(
    context: &PlanContext<'_>,
    gateway: &UntypedObject,
    reference: &Value,
) -> Result<Arc<CachedObject>, PlanProblem> {
    if reference["group"] != "" || reference["kind"] != "ConfigMap" {
        return Err((
            "InvalidCACertificateKind",
            "caCertificateRefs must name ConfigMaps".to_owned(),
        ));
    }

    let key = target(reference, gateway);
    plan::permitted(context, (PlanInputKind::Gateway, gateway), ("ConfigMap", &key))?;
    plan::authorities(context, &key)
}
