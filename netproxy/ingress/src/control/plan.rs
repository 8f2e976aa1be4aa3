//! The result of planning one object, and the references that Ingresses and the Gateway API resolve alike.

use std::collections::BTreeSet;
use std::sync::Arc;

use json_tree::Value;
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{self, Object, items, text};
use runtime::Key;
use sha2::{Digest as _, Sha256};

use super::context::{CachedObject, GATEWAY_GROUP, Kind, PlanContext};
use crate::config::{Backend, CompiledConfig, INGRESS};

/// The controller in the classes that Kontiki serves.
pub const CONTROLLER: &str = "kontiki.local/ingress";
/// The name of the classes that Kontiki creates.
pub const CLASS: &str = "kontiki";

/// What has to exist for one object.
#[derive(Default)]
pub struct Plan {
    pub config: Option<CompiledConfig>,
    /// Whether the stored configuration stays as it is, because the new one is too large.
    pub keeps_config: bool,
    /// The ports of its entrance, if it has one.
    pub ports: BTreeSet<u16>,
    /// The address that its entrance asks for.
    pub address: Value,
    /// The fields of its status that this controller sets.
    pub status: Value,
    pub warnings: Vec<Problem>,
}

/// A reason and a message.
pub type Problem = (&'static str, String);

/// The name of the configuration and of the entrance of an object.
pub fn name_of(kind: Kind, key: &Key) -> String {
    if kind == Kind::IngressClass {
        return INGRESS.to_owned();
    }
    let hash = format!("{:x}", Sha256::digest(key.to_string()));
    format!("{}-{:.36}-{hash:.16}", kind.resource().kind.to_lowercase(), key.name.replace('.', "-"))
}

/// The entries of an entrance's `status.loadBalancer.ingress`, or why it has none.
pub fn addresses(context: &PlanContext<'_>, entrance: &str) -> Result<Vec<Value>, Option<String>> {
    let service = context.get(Kind::Service, &Key::new(INGRESS_NAMESPACE, entrance)).ok_or(None)?;
    match items(&service.status["loadBalancer"]["ingress"]) {
        [] => Err(service.status["conditions"][0]["message"].as_str().map(str::to_owned)),
        entries => Ok(entries.to_vec()),
    }
}

/// Resolves a Service and the name or number of a port.
pub fn backend(context: &PlanContext<'_>, key: &Key, port: &Value) -> Result<Backend, Problem> {
    let missing = |why: &str| ("BackendNotFound", format!("the Service {key} {why}"));
    let service = context.get(Kind::Service, key).ok_or_else(|| missing("does not exist"))?;
    if service.spec["type"] == "ExternalName" {
        return Err(missing(
            "has the type ExternalName, which is not supported; use a Service with an EndpointSlice",
        ));
    }
    let found = service.tcp_port(port).ok_or_else(|| missing(&format!("has no TCP port {port}")))?;
    let protocol = text(&found["appProtocol"]).to_lowercase();
    if matches!(protocol.as_str(), "https" | "kubernetes.io/wss") {
        return Err((
            "UnsupportedProtocol",
            format!("port {port} of the Service {key} needs TLS, which is not supported for backends"),
        ));
    }
    let is_http2 = matches!(protocol.as_str(), "kubernetes.io/h2c" | "grpc");
    Ok(Backend { service: key.to_string(), port: text(&found["name"]).to_owned(), weight: 1, is_http2 })
}

/// Resolves a Secret with a certificate and its key.
pub fn certificate(context: &PlanContext<'_>, key: &Key) -> Result<Arc<CachedObject>, Problem> {
    let invalid = |why: &str| ("InvalidCertificateRef", format!("cannot use the Secret {key}: {why}"));
    let secret = context
        .get(Kind::Certificate, key)
        .ok_or_else(|| invalid("it does not exist with the type kubernetes.io/tls"))?;
    secret.key_problem().map(invalid).map_or(Ok(secret), Err)
}

/// Checks that a ReferenceGrant allows a reference to another namespace.
pub fn permitted(
    context: &PlanContext<'_>,
    (kind, from): (Kind, &Object),
    (to_kind, to): (&str, &Key),
) -> Result<(), Problem> {
    let (kind, namespace) = (kind.resource().kind, &from.metadata.namespace);
    let is_from = |entry: &Value| {
        entry["group"] == GATEWAY_GROUP && entry["kind"] == *kind && entry["namespace"] == *namespace
    };
    let is_to = |entry: &Value| {
        entry["group"] == ""
            && entry["kind"] == to_kind
            && (entry["name"].is_null() || entry["name"] == to.name)
    };
    let allows = |grant: &Object| {
        items(&grant.spec["from"]).iter().any(is_from) && items(&grant.spec["to"]).iter().any(is_to)
    };
    if *namespace == to.namespace
        || context
            .group(Kind::Grant, &format!("namespace={}", to.namespace))
            .iter()
            .any(|grant| allows(grant))
    {
        return Ok(());
    }
    Err((
        "RefNotPermitted",
        format!("no ReferenceGrant lets a {kind} in {namespace} refer to the {to_kind} {to}"),
    ))
}

/// A condition of `object` that is true unless there is a problem. `old` is the status that contains it now.
pub fn condition(
    context: &PlanContext<'_>,
    (object, old): (&Object, &Value),
    kind: &str,
    problem: Option<&Problem>,
) -> Value {
    let said = problem.map_or((true, kind, ""), |(reason, message)| (false, *reason, message.as_str()));
    stated(context, (object, old), kind, said)
}

/// A condition with any status, reason and message.
pub fn stated(
    context: &PlanContext<'_>,
    (object, old): (&Object, &Value),
    kind: &str,
    said: (bool, &str, &str),
) -> Value {
    let mut condition = views::condition(&old["conditions"], kind, said, context.now);
    condition["observedGeneration"] = object.metadata.generation.into();
    condition
}
