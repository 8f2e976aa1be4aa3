//! Plans GatewayClasses and Gateways.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use json_tree::{Value, json};
use netproxy::views::{UntypedObject, items, port, text};

use super::attach::{self, ListenerOwner};
use super::budget::ConfigBudget;
use super::context::{CachedObject, PlanContext};
use super::fields::check_known;
use super::listeners::{self, CheckedListener};
use super::plan::{self, CONTROLLER, ConfigPlan, PlanProblem, condition, stated};
use super::{features, settings, shared_hosts, shares};
use crate::config::{CompiledConfig, ListenerConfig, ListenerMode, is_udp};

/// The listeners that ListenerSets add to one Gateway. With the longest hosts, they take three quarters of its configuration.
const SET_LISTENERS_MAX: usize = 2000;
/// The limit of the API.
const ADDRESSES_MAX: usize = 16;
/// The type of address that makes a Gateway internal. Unlike with an annotation, a typing error cannot publish the Gateway.
const CLUSTER_IP: &str = "kontiki.local/ClusterIP";

pub fn class(context: &PlanContext<'_>, class: &UntypedObject) -> ConfigPlan {
    if class.spec["controllerName"] != CONTROLLER {
        return ConfigPlan::default();
    }

    let refusal = check_parameters(&class.spec).err();
    let accepted = condition(context, (class, &class.status), "Accepted", refusal.as_ref());
    let features: Vec<Value> = features::SUPPORTED
        .iter()
        .map(|name| json!({"name": name}))
        .collect();

    ConfigPlan {
        status: json!({"conditions": [accepted], "supportedFeatures": features}),
        ..ConfigPlan::default()
    }
}

pub fn gateway(context: &PlanContext<'_>, gateway: &Arc<CachedObject>) -> ConfigPlan {
    if !attach::is_ours(context, gateway) {
        let class = text(&gateway.spec["gatewayClassName"]);
        let why = format!("its GatewayClass {class:.253} does not exist or belongs to another controller");

        return ConfigPlan {
            disowned: Some(why),
            ..ConfigPlan::default()
        };
    }

    let owner = ListenerOwner::of_gateway(gateway);
    let refusal = check_gateway(gateway).err();
    let mut listeners = CheckedListener::all(context, &owner);
    let mut warnings = Vec::new();

    let sets = owner.allowed_sets(context, &format!("gateway={}", gateway.metadata.key()));
    let sets: Vec<_> = sets
        .iter()
        .filter_map(|set| ListenerOwner::of_set(context, set))
        .collect();
    let mut of_sets = Vec::new();
    let mut attached_sets = 0;

    let attachable = if refusal.is_none() { &sets[..] } else { &[] };

    for set in attachable {
        if of_sets.len() + set.listeners().len() > SET_LISTENERS_MAX {
            let key = set.object.metadata.key();
            let why = format!(
                "ListenerSets can add {SET_LISTENERS_MAX} listeners, so {key} and the younger ones are not served"
            );
            warnings.push(("TooManyListeners", why));
            break;
        }

        let added = CheckedListener::all(context, set);
        attached_sets += usize::from(added.iter().any(CheckedListener::is_served));
        of_sets.extend(added);
    }

    if refusal.is_some() {
        let why = "the Gateway is not accepted";
        listeners
            .iter_mut()
            .for_each(|listener| listener.close(("Invalid", why.to_owned())));
    }

    let config = compiled(context, &owner, &mut listeners, &of_sets);
    warnings.extend(shared_hosts::warnings(context, &config, &BTreeSet::new()));
    let is_served = !config.listeners.is_empty();
    let entries = plan::addresses(context, &owner.entrance());
    let accepted = listeners.iter().filter(|listener| listener.is_accepted()).count();
    let own = (&***gateway, &gateway.status);

    let accepted = if refusal.is_none() && accepted < listeners.len() {
        let said = (
            accepted > 0,
            "ListenersNotValid",
            "see the conditions of the listeners",
        );
        stated(context, own, "Accepted", said)
    } else {
        condition(context, own, "Accepted", refusal.as_ref())
    };

    let unprogrammed = if is_served {
        check_addresses(gateway, &entries).err()
    } else {
        Some(("Invalid", "no listener is valid".to_owned()))
    };

    let mut conditions = vec![
        accepted,
        condition(context, own, "Programmed", unprogrammed.as_ref()),
    ];
    conditions.extend(tls_conditions(context, gateway));

    let shown = |entry: &Value| match entry.get("ip") {
        Some(ip) => json!({"type": "IPAddress", "value": ip}),
        None => json!({"type": "Hostname", "value": entry["hostname"]}),
    };

    let addresses: Vec<Value> = entries.iter().flatten().take(ADDRESSES_MAX).map(shown).collect();
    let statuses = listeners::statuses(context, &owner, &listeners);

    let ports = |wants_udp: bool| -> BTreeSet<u16> {
        let all = config.listeners.iter().map(|listener| &listener.address);
        all.filter(|address| is_udp(address) == wants_udp)
            .map(|address| address.1)
            .collect()
    };

    ConfigPlan {
        ports: ports(false),
        udp_ports: ports(true),
        config: (is_served || !config.shared_hosts.is_empty()).then_some(config),
        address: wanted_addresses(gateway).next().cloned().unwrap_or_default(),
        is_internal: is_internal(gateway),
        status: json!({"addresses": addresses, "listeners": statuses, "attachedListenerSets": attached_sets, "conditions": conditions}),
        warnings,
        ..ConfigPlan::default()
    }
}

/// Says why a Gateway is not served at all.
pub fn check_gateway(gateway: &UntypedObject) -> Result<(), PlanProblem> {
    let spec = &gateway.spec;

    let is_ip = |address: &Value| matches!(text(&address["type"]), "" | "IPAddress");

    if !is_internal(gateway) && !items(&spec["addresses"]).iter().all(is_ip) {
        return Err((
            "UnsupportedAddress",
            format!(
                "only addresses of the type IPAddress are supported, or a single one of the type {CLUSTER_IP} without a value"
            ),
        ));
    }

    for (given, known) in [
        (
            spec,
            &[
                "gatewayClassName",
                "listeners",
                "addresses",
                "infrastructure",
                "allowedListeners",
                "tls",
            ][..],
        ),
        (&spec["tls"], &["frontend", "backend"]),
        (&spec["tls"]["frontend"], &["default", "perPort"]),
        (&spec["tls"]["backend"], &["clientCertificateRef"]),
    ] {
        check_known(given, known).map_err(|(_, why)| ("Invalid", why))?;
    }

    check_parameters(&spec["infrastructure"])
}

/// Completes the configuration of a Gateway or a ListenerSet. If its namespace has no room for the certificates, it keeps
/// its hosts, and refuses their handshakes.
pub fn with_certificates(
    context: &PlanContext<'_>,
    mut config: CompiledConfig,
    mut budget: ConfigBudget,
    listeners: &mut [CheckedListener<'_>],
) -> CompiledConfig {
    let bare = CompiledConfig {
        age: config.age.clone(),
        listeners: config.listeners.clone(),
        shared_hosts: config.shared_hosts.clone(),
        settings: config.settings.clone(),
        ..CompiledConfig::default()
    };

    for listener in &mut *listeners {
        listener.add_certificate(&mut config, &mut budget);
    }

    shares::admitted(context, config).unwrap_or_else(|(_, why)| {
        let bare = shares::admitted(context, bare).ok();

        for listener in listeners {
            if bare.is_none() || listener.has_certificate() {
                listener.close(("Invalid", why.clone()));
            }
        }

        bare.unwrap_or_default()
    })
}

fn compiled(
    context: &PlanContext<'_>,
    owner: &ListenerOwner,
    own: &mut [CheckedListener<'_>],
    of_sets: &[CheckedListener<'_>],
) -> CompiledConfig {
    let mut config = CompiledConfig::of(&owner.gateway);
    config.settings = settings::of_listeners(context);
    config.shared_hosts = shared_hosts::claim_listeners(context, owner);
    let mut open_ports = BTreeMap::new();

    for listener in own.iter().chain(of_sets).filter(|listener| listener.is_served()) {
        open_ports.extend(
            listener
                .config
                .as_ref()
                .map(|config| (config.address.clone(), config.is_tls)),
        );
    }

    // A listener that serves nothing is included. Without it, a wider one of its port would get its hosts.
    for listener in own
        .iter()
        .chain(of_sets)
        .filter_map(|listener| listener.config.as_ref())
    {
        if open_ports.contains_key(&listener.address) {
            config.listeners.push(listener.clone());
        }
    }

    for given in owner
        .listeners()
        .iter()
        .filter(|given| owner.compiled(given).is_none())
    {
        let address = (owner.entrance(), port(&given["port"]).unwrap_or_default());
        let host = text(&given["hostname"]).to_owned();
        let is_taken = config
            .listeners
            .iter()
            .any(|other| other.address == address && other.host == host);

        if !is_taken && let Some(&is_tls) = open_ports.get(&address) {
            config.listeners.push(ListenerConfig {
                address,
                host,
                is_tls,
                mode: ListenerMode::Web,
            });
        }
    }

    let mut budget = ConfigBudget::default();
    let _ = budget.take(&config);
    let mut guarded = BTreeSet::new();

    // If one does not fit, the certificates of the Gateway do not either.
    for listener in own.iter().chain(of_sets).filter(|listener| listener.is_served()) {
        if let (Some(place), Some(clients)) = (&listener.config, &listener.clients)
            && guarded.insert(place.address.1)
        {
            let auth = (place.address.clone(), Arc::new(clients.compiled()));
            config.client_auths.extend(budget.take(auth).ok());
        }
    }

    with_certificates(context, config, budget, own)
}

fn check_parameters(holder: &Value) -> Result<(), PlanProblem> {
    if holder["parametersRef"].is_null() {
        return Ok(());
    }

    Err((
        "InvalidParameters",
        "this controller has no parameters; remove parametersRef".to_owned(),
    ))
}

/// Whether a Gateway asks to be reachable only from the cluster.
fn is_internal(gateway: &UntypedObject) -> bool {
    matches!(
        items(&gateway.spec["addresses"]),
        [address] if address["type"] == CLUSTER_IP && text(&address["value"]).is_empty()
    )
}

/// An entry without a value asks for any address.
fn wanted_addresses(gateway: &UntypedObject) -> impl Iterator<Item = &Value> {
    let all = items(&gateway.spec["addresses"]).iter();
    all.map(|address| &address["value"])
        .filter(|value| !text(value).is_empty())
}

fn check_addresses(
    gateway: &UntypedObject,
    entries: &Result<Vec<Value>, Option<String>>,
) -> Result<(), PlanProblem> {
    let wanted: Vec<&Value> = wanted_addresses(gateway).collect();

    match (entries, &wanted[..]) {
        (_, [_, _, ..]) => Err((
            "AddressNotUsable",
            "a Gateway can ask for one address only".to_owned(),
        )),
        (Err(None), _) => Err(("AddressNotAssigned", "waiting for a load balancer".to_owned())),
        (Err(Some(why)), []) => Err(("AddressNotAssigned", why.clone())),
        (Err(Some(why)), _) => Err(("AddressNotUsable", why.clone())),
        (Ok(entries), [address]) if entries.iter().all(|entry| entry["ip"] != **address) => Err((
            "AddressNotUsable",
            format!("the load balancer has not assigned {address}"),
        )),
        (Ok(_), _) => Ok(()),
    }
}

/// The conditions about `spec.tls`.
fn tls_conditions(context: &PlanContext<'_>, gateway: &UntypedObject) -> Vec<Value> {
    let own = (gateway, &gateway.status);
    let frontend = &gateway.spec["tls"]["frontend"];
    let of_ports = items(&frontend["perPort"]).iter().map(|entry| &entry["tls"]);
    let mut all = of_ports.chain([&frontend["default"]]);
    let mut conditions = Vec::new();

    if let Some(found) = listeners::client_certificate(context, gateway) {
        conditions.push(condition(context, own, "ResolvedRefs", found.err().as_ref()));
    }

    if all.any(|settings| settings["validation"]["mode"] == "AllowInsecureFallback") {
        let said = (
            true,
            "ConfigurationChanged",
            "clients without a valid certificate reach the backends",
        );
        conditions.push(stated(context, own, "InsecureFrontendValidationMode", said));
    }

    conditions
}
