//! Allocates the cluster addresses and node ports of Services. Addresses have
//! objects, see [`super::service_addresses`]. Node ports do not: the store indexes
//! the ports of each Service, and the transaction is refused if another Service
//! took the same port since the view was pinned.
//!
//! Upstream: `pkg/registry/core/service/storage`, `pkg/registry/core/service/portallocator`.

use super::{AdmissionOperation, PluginRequest, service_addresses};
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::node_ports::{self, HELD};
use kinds::core::service::allocation::{self, AllocationError, PORT_TAKEN, ServiceIpFamily};
use mvcc::{Interest, Precondition};
use schema::Tree;

/// Random ports tried before the range is searched in order.
const PROBES: u64 = 32;
/// Ports of SSH and of Kontiki, which a Service would take away from every node if the range includes them.
const RESERVED: [i64; 8] = [22, 6443, 6444, 8472, 10_053, 10_250, 10_256, 51_820];
/// Ports of the ingress proxy. A Service gets them only if it asks for them.
const OF_INGRESS: [i64; 2] = [80, 443];

pub(super) fn allocate(
    request: &mut PluginRequest<'_>,
    object: &mut Tree,
    old: Option<&Tree>,
) -> ApiResult<()> {
    if !request.is_core("services") || request.operation == AdmissionOperation::Delete {
        return Ok(());
    }

    let families = families(request);

    let needs = allocation::begin(object, old, &families).map_err(|refusal| match refusal {
        AllocationError::Invalid(errors) => invalid(object, &errors),
        AllocationError::DuplicateNodePort(text) => ApiError::Plain(text),
    })?;

    service_addresses::claim(request, object, &needs.addresses).map_err(|error| invalid(object, &[error]))?;

    if let Some(old) = old {
        service_addresses::release(request, Some(object), old);
    }

    let mut taken: Vec<i64> = Vec::new();

    for need in &needs.node_ports {
        let port = match need.requested {
            Some(wanted) => {
                claim_port(request, wanted, &taken).map_err(|why| invalid(object, &[need.refused(&why)]))?
            }
            None => free_port(request, &taken)
                .ok_or_else(|| ApiError::Internal("failed to allocate a nodePort: range is full".into()))?,
        };

        taken.push(port);
        hold(request, &node_ports::attribute(port));
        need.assign(object, port);
    }

    health_check(request, object, needs.health_check, &taken)
}

fn health_check(
    request: &mut PluginRequest<'_>,
    object: &mut Tree,
    need: Option<Option<i64>>,
    taken: &[i64],
) -> ApiResult<()> {
    let port = match need {
        None => return Ok(()),
        Some(Some(wanted)) => claim_port(request, wanted, taken).map_err(|why| {
            ApiError::Internal(format!(
                "failed to allocate requested HealthCheck NodePort {wanted}: {why}"
            ))
        })?,
        Some(None) => free_port(request, taken).ok_or_else(|| {
            ApiError::Internal("failed to allocate a HealthCheck NodePort 0: range is full".into())
        })?,
    };

    hold(request, &node_ports::attribute(port));
    kinds::tree::set(object, "spec.healthCheckNodePort", port);
    Ok(())
}

fn invalid(service: &Tree, errors: &[kinds::field::FieldError]) -> ApiError {
    ApiError::invalid(
        "",
        "Service",
        kinds::tree::str_at(service, "metadata.name"),
        errors,
    )
}

/// Requires that no other Service took the port since the view was pinned.
fn hold(request: &mut PluginRequest<'_>, name: &str) {
    let range = Interest::Attribute {
        resource: "services".into(),
        name: name.into(),
        value: HELD.into(),
    };

    let since = request.view.revision();
    request.require(Precondition::Unchanged { range, since });
}

fn is_held(request: &PluginRequest<'_>, name: &str) -> bool {
    request.view.by_attribute("services", name, HELD).next().is_some()
}

fn is_reserved(request: &PluginRequest<'_>, port: i64) -> bool {
    RESERVED.contains(&port) || port == i64::from(request.context.server.config.port)
}

/// The IP families of the cluster, starting with the default one.
fn families(request: &PluginRequest<'_>) -> Vec<ServiceIpFamily> {
    let ranges = request.context.server.config.service_cidrs.iter();

    ranges
        .map(|(base, _)| {
            if base.is_ipv4() {
                ServiceIpFamily::V4
            } else {
                ServiceIpFamily::V6
            }
        })
        .collect()
}

fn claim_port(request: &PluginRequest<'_>, wanted: i64, taken: &[i64]) -> Result<i64, String> {
    let (low, high) = request.context.server.settings.load().node_ports;

    // A dry run only checks whether the port is taken, as upstream.
    if !request.dry_run && (wanted < i64::from(low) || wanted > i64::from(high)) {
        return Err(allocation::port_out_of_range(&format!("{low}-{high}")));
    }

    if is_reserved(request, wanted) {
        return Err("the nodes need this port themselves".to_owned());
    }

    if taken.contains(&wanted) || is_held(request, &node_ports::attribute(wanted)) {
        return Err(PORT_TAKEN.to_owned());
    }

    Ok(wanted)
}

fn free_port(request: &PluginRequest<'_>, taken: &[i64]) -> Option<i64> {
    let (low, high) = request.context.server.settings.load().node_ports;
    let low = i64::from(low);
    let high = i64::from(high);
    let size = high - low + 1;
    let from = low + (size / 32).clamp(16, 128).min(size - 1);
    let upper = u64::try_from(high - from + 1).ok()?;

    let free = |port: &i64| {
        !taken.contains(port)
            && !is_reserved(request, *port)
            && !OF_INGRESS.contains(port)
            && !is_held(request, &node_ports::attribute(*port))
    };

    let random = &request.context.server.env.random;
    let probes = (0..PROBES).map(|_| from + i64::try_from(random.next() % upper).unwrap_or(0));
    probes.chain(from..=high).chain(low..from).find(free)
}
