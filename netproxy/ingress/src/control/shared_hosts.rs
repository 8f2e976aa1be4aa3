//! Claims hosts for the objects of the Gateway API. Without a pool of addresses, all Gateways and the Ingresses share the ports 80
//! and 443, and a host there belongs to one namespace.
//!
//! The controller only records whether an object has a host. The proxy gives the requests for it to the entrances whose objects
//! have it, so the other routes of such a Gateway get them as its `allowedRoutes` say.

use std::collections::{BTreeMap, BTreeSet};

use controller_runtime::ObjectKey;
use netproxy::balancer::has_own_address;
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::UntypedObject;

use super::attach;
use super::context::{PlanContext, PlanInputKind};
use super::ingresses::ownership;
use super::plan::{self, PlanProblem};
use crate::config::{CertificateConfig, CompiledConfig, EVERY_HOST, ListenerConfig, SharedHost, is_internal};

/// Number of warnings about the hosts of one object. Each becomes an event.
const WARNINGS_MAX: usize = 8;

/// Claims the hosts of routes on listeners.
pub fn claim<'a>(
    context: &PlanContext<'_>,
    (kind, object): (PlanInputKind, &UntypedObject),
    places: impl Iterator<Item = (&'a ListenerConfig, &'a str)>,
) -> Vec<SharedHost> {
    let mut wanted = BTreeMap::<&str, BTreeSet<&str>>::new();

    for (listener, host) in places.filter(|(listener, _)| listener.is_shareable()) {
        let is_wider = host == EVERY_HOST || attach::covers(host, &listener.host);
        let host = if is_wider { &listener.host } else { host };
        wanted.entry(&listener.address.0).or_default().insert(host);
    }

    let name = plan::name_of(kind, &object.metadata.key());
    let mut claims = Vec::new();

    for (entrance, hosts) in wanted {
        // A Gateway that waits for its address claims too. Otherwise it would lose its hosts while no node is ready.
        let service = context.get(
            PlanInputKind::Service,
            &ObjectKey::new(INGRESS_NAMESPACE, entrance),
        );

        if service.is_some_and(|service| has_own_address(&service) || is_internal(&service)) {
            continue;
        }

        for host in hosts {
            let namespace = &object.metadata.namespace;
            let rival = context.rival(host, namespace);
            let owner = rival.filter(|rival| context.claims.yields(&name, host, rival));

            claims.push(SharedHost {
                entrance: entrance.to_owned(),
                host: host.to_owned(),
                is_contested: owner.is_some(),
                is_admitted: owner
                    .is_some_and(|owner| ownership::admits(context, (&owner.by.namespace, namespace), host)),
            });
        }
    }

    claims
}

/// Claims the hostnames of listeners, also of those that serve nothing: no other Gateway may answer in their place.
pub fn claim_listeners(context: &PlanContext<'_>, owner: &attach::ListenerOwner) -> Vec<SharedHost> {
    let mut listeners = Vec::new();

    for given in owner.listeners() {
        if given["hostname"].is_string() && owner.conflict(context, given).is_none() {
            listeners.extend(owner.compiled(given));
        }
    }

    let places = listeners
        .iter()
        .map(|listener| (listener, listener.host.as_str()));
    claim(context, (owner.kind, &owner.object), places)
}

/// Warns about the hosts of other namespaces. Those of `gateway_namespaces` are no surprise: their Gateways admit the object.
pub fn warnings(
    context: &PlanContext<'_>,
    config: &CompiledConfig,
    gateway_namespaces: &BTreeSet<String>,
) -> Vec<PlanProblem> {
    let mut warnings = Vec::new();

    for SharedHost { entrance, host, .. } in config
        .shared_hosts
        .iter()
        .filter(|claim| claim.is_contested && !claim.is_admitted)
    {
        let Some(rival) = context.rival(host, config.namespace()) else {
            continue;
        };

        let holder = &rival.by.namespace;

        // Until it has an address, the Gateway may still get one of its own.
        if gateway_namespaces.contains(holder) || plan::addresses(context, entrance).is_err() {
            continue;
        }

        let host = if host.is_empty() {
            "* (rules without a host)"
        } else {
            host
        };

        let why = format!(
            "the namespace {holder} has the host {host} on the shared ports 80 and 443; this object serves it only while that namespace does so through the same Gateway, and through no Ingress"
        );

        if warnings.len() < WARNINGS_MAX {
            warnings.push(("HostConflict", why));
        }
    }

    warnings
}

/// A configuration that claims the same hosts in the way of an Ingress.
pub fn as_ingress(config: &CompiledConfig) -> CompiledConfig {
    let hosts = |is_contested: bool| -> Vec<String> {
        let claims = config
            .shared_hosts
            .iter()
            .filter(|claim| claim.is_contested == is_contested);
        claims.map(|claim| claim.host.clone()).collect()
    };

    let held = CertificateConfig {
        hosts: hosts(false),
        ..CertificateConfig::default()
    };

    CompiledConfig {
        age: config.age.clone(),
        certificates: vec![held],
        contested: hosts(true),
        ..CompiledConfig::default()
    }
}
