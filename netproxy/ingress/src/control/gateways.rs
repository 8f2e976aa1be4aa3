//! Plans GatewayClasses and Gateways.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use json_tree::{Value, json};
use netproxy::views::{UntypedObject, items, text};

use super::attach::{self, ROUTES};
use super::budget::ConfigBudget;
use super::context::{CachedObject, GATEWAY_GROUP, PlanContext, PlanInputKind, target};
use super::plan::{self, CONTROLLER, ConfigPlan, PlanProblem, condition, stated};
use super::{settings, shares};
use crate::config::{CertificateConfig, CompiledConfig, ListenerConfig};

pub fn class(context: &PlanContext<'_>, class: &UntypedObject) -> ConfigPlan {
    if class.spec["controllerName"] != CONTROLLER {
        return ConfigPlan::default();
    }

    let accepted = condition(
        context,
        (class, &class.status),
        "Accepted",
        parameters(&class.spec).as_ref(),
    );

    ConfigPlan {
        status: json!({"conditions": [accepted]}),
        ..ConfigPlan::default()
    }
}

fn parameters(holder: &Value) -> Option<PlanProblem> {
    holder.get("parametersRef").map(|_| {
        (
            "InvalidParameters",
            "this controller has no parameters; remove parametersRef".to_owned(),
        )
    })
}

/// Why a Gateway is not served at all.
fn refusal(gateway: &UntypedObject) -> Option<PlanProblem> {
    let addresses = items(&gateway.spec["addresses"]);

    if addresses.len() > 1 || addresses.iter().any(|address| address["type"] != "IPAddress") {
        return Some((
            "UnsupportedAddress",
            "at most one address of the type IPAddress is supported".to_owned(),
        ));
    }

    if gateway.spec["tls"].is_object() {
        return Some((
            "Invalid",
            "client certificates are not supported; remove spec.tls".to_owned(),
        ));
    }

    parameters(&gateway.spec["infrastructure"])
}

pub fn gateway(context: &PlanContext<'_>, gateway: &UntypedObject) -> ConfigPlan {
    if !attach::is_ours(context, gateway) {
        let class = text(&gateway.spec["gatewayClassName"]);
        let why = format!("its GatewayClass {class:.253} does not exist or belongs to another controller");

        return ConfigPlan {
            disowned: Some(why),
            ..ConfigPlan::default()
        };
    }

    let refusal = refusal(gateway);
    let counts = attached(context, gateway);
    let mut built = (CompiledConfig::of(gateway), ConfigBudget::default());
    built.0.settings = settings::of_listeners(context);

    // The fields around the lists.
    let _ = built.1.take(&built.0);
    let mut listeners = Vec::new();

    for given in items(&gateway.spec["listeners"]) {
        let mut status = listener(context, gateway, given, refusal.is_none().then_some(&mut built));
        status["attachedRoutes"] = counts.get(text(&given["name"])).copied().unwrap_or(0).into();
        listeners.push(status);
    }

    let (config, excess) = match shares::admitted(context, built.0) {
        Ok(config) => (config, None),
        Err((_, why)) => (CompiledConfig::default(), Some(why)),
    };

    let address = gateway.spec["addresses"][0]["value"].clone();
    let own = (gateway, &gateway.status);

    let entries = plan::addresses(
        context,
        &plan::name_of(PlanInputKind::Gateway, &gateway.metadata.key()),
    );

    let accepted = match (
        &refusal,
        listeners
            .iter()
            .filter(|status| status["conditions"][0]["status"] == "True")
            .count(),
    ) {
        (None, count) if count < listeners.len() => stated(
            context,
            own,
            "Accepted",
            (
                count > 0,
                "ListenersNotValid",
                "see the conditions of the listeners",
            ),
        ),
        _ => condition(context, own, "Accepted", refusal.as_ref()),
    };

    let unprogrammed = match &entries {
        _ if config.listeners.is_empty() => Some((
            "Invalid",
            excess.unwrap_or_else(|| "no listener is valid".to_owned()),
        )),
        Err(why) => Some((
            "AddressNotAssigned",
            why.clone()
                .unwrap_or_else(|| "waiting for a load balancer".to_owned()),
        )),
        Ok(entries) if address.is_string() && entries.iter().all(|entry| entry["ip"] != address) => Some((
            "AddressNotUsable",
            format!("the load balancer has not assigned {address}"),
        )),
        Ok(_) => None,
    };

    let shown = |entry: &Value| match entry.get("ip") {
        Some(ip) => json!({"type": "IPAddress", "value": ip}),
        None => json!({"type": "Hostname", "value": entry["hostname"]}),
    };

    // The API allows 16 addresses.
    let addresses: Vec<Value> = entries.iter().flatten().take(16).map(shown).collect();

    let conditions = [
        accepted,
        condition(context, own, "Programmed", unprogrammed.as_ref()),
    ];

    ConfigPlan {
        ports: config
            .listeners
            .iter()
            .map(|listener| listener.address.1)
            .collect(),
        config: (!config.listeners.is_empty()).then_some(config),
        address,
        status: json!({"addresses": addresses, "listeners": listeners, "conditions": conditions}),
        ..ConfigPlan::default()
    }
}

/// The number of routes of each listener.
fn attached<'a>(context: &PlanContext<'_>, gateway: &'a UntypedObject) -> BTreeMap<&'a str, usize> {
    let key = gateway.metadata.key();
    let mut counts = BTreeMap::new();

    for kind in ROUTES {
        for route in context.group(kind, &format!("parent={key}")) {
            let parents = attach::parents(&route).filter(|parent| target(parent, &route) == key);

            let places = parents.flat_map(|parent| {
                attach::attach(context, gateway, (kind, &route), parent).unwrap_or_default()
            });

            for name in places
                .map(|listener| text(&listener["name"]))
                .collect::<BTreeSet<_>>()
            {
                *counts.entry(name).or_default() += 1;
            }
        }
    }

    counts
}

/// Adds a valid listener to the configuration, and returns its status.
fn listener(
    context: &PlanContext<'_>,
    gateway: &UntypedObject,
    given: &Value,
    config: Option<&mut (CompiledConfig, ConfigBudget)>,
) -> Value {
    let compiled = attach::compiled(gateway, given);
    let kinds = attach::kinds(given);
    let conflicts = attach::conflicts(gateway, given);

    let refusal = match attach::is_http(given) || attach::is_passthrough(given) {
        true => conflicts.then(|| {
            (
                "ProtocolConflict",
                "a listener with another protocol has this port".to_owned(),
            )
        }),
        false if given["protocol"] == "TLS" => Some((
            "UnsupportedValue",
            "TLS is supported only with the mode Passthrough".to_owned(),
        )),
        false => Some((
            "UnsupportedProtocol",
            "only HTTP, HTTPS and TLS are supported".to_owned(),
        )),
    };

    let secret = (given["protocol"] == "HTTPS")
        .then(|| certificate(context, gateway, &given["tls"]["certificateRefs"][0]))
        .transpose();

    let has_other_kinds = items(&given["allowedRoutes"]["kinds"]).len() > kinds.len();

    let unresolved = secret.clone().err().or_else(|| {
        has_other_kinds.then(|| {
            (
                "InvalidRouteKinds",
                "HTTP and HTTPS take HTTPRoute and GRPCRoute, and TLS takes TLSRoute".to_owned(),
            )
        })
    });

    let mut unprogrammed = Some(("Invalid", "see the other conditions".to_owned()));

    if let (Some(config), None, Ok(secret), false) = (config, &refusal, secret, kinds.is_empty()) {
        unprogrammed = add(config, compiled, secret.as_deref())
            .err()
            .map(|(_, why)| ("Invalid", why));
    }

    let own = (
        gateway,
        items(&gateway.status["listeners"])
            .iter()
            .find(|old| old["name"] == given["name"])
            .unwrap_or(&Value::Null),
    );

    let conditions = [
        condition(context, own, "Accepted", refusal.as_ref()),
        condition(context, own, "ResolvedRefs", unresolved.as_ref()),
        condition(context, own, "Programmed", unprogrammed.as_ref()),
        stated(
            context,
            own,
            "Conflicted",
            (
                conflicts,
                if conflicts {
                    "ProtocolConflict"
                } else {
                    "NoConflicts"
                },
                "",
            ),
        ),
    ];

    let kinds: Vec<Value> = kinds
        .iter()
        .map(|kind| json!({"group": GATEWAY_GROUP, "kind": kind.resource().kind}))
        .collect();

    json!({"name": given["name"], "supportedKinds": kinds, "conditions": conditions})
}

/// Adds a listener with its certificate, unless the configuration would be too large. Listeners of one port share a copy of a certificate.
fn add(
    (config, budget): &mut (CompiledConfig, ConfigBudget),
    listener: ListenerConfig,
    secret: Option<&CachedObject>,
) -> Result<(), PlanProblem> {
    let address = listener.address.clone();
    let host = listener.host.clone();
    let pair = secret.map(CachedObject::pair);

    let known = config
        .certificates
        .iter()
        .position(|known| known.address == address && pair.is_some_and(|pair| known.pair == pair));

    // The second listener stands for the other fields of a certificate, which are shorter.
    budget.take((&listener, &listener, pair.filter(|_| known.is_none())))?;

    match (known, pair) {
        (Some(at), _) => config.certificates[at].hosts.push(host),
        (None, Some(pair)) => config.certificates.push(CertificateConfig {
            address,
            hosts: vec![host],
            names: Vec::new(),
            pair: pair.map(str::to_owned),
        }),
        (None, None) => {}
    }

    config.listeners.push(listener);
    Ok(())
}

fn certificate(
    context: &PlanContext<'_>,
    gateway: &UntypedObject,
    reference: &Value,
) -> Result<Arc<CachedObject>, PlanProblem> {
    if reference["group"] != "" || reference["kind"] != "Secret" {
        return Err((
            "InvalidCertificateRef",
            "certificateRefs must name a Secret".to_owned(),
        ));
    }

    let key = target(reference, gateway);
    plan::permitted(context, (PlanInputKind::Gateway, gateway), ("Secret", &key))?;
    plan::certificate(context, &key)
}
