//! Finds the destination of requests through the proxies of nodes, pods and
//! Services.
//!
//! Upstream: `pkg/registry/core/node`, `pkg/registry/core/pod`, `pkg/registry/core/service/storage`.

use super::location::{StreamLocation, StreamTls, agent, pod};
use crate::handlers::registry::propose::linearizable;
use crate::remote::EgressScope;
use crate::remote::services::{ResolvedEndpoint, is_pod, of_subsets, ready_endpoints};
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::state::context::RequestContext;
use kinds::tree;
use schema::Tree;
use schema::go::quote;
use std::net::IpAddr;
use std::sync::Arc;

/// Default port without `https`.
const HTTP_PORT: u16 = 80;
/// Default port of `https`.
const HTTPS_PORT: u16 = 443;

/// The destination in the path of a proxy request: `[SCHEME:]NAME[:PORT]`.
#[derive(Debug, PartialEq, Eq)]
struct ProxyDestination<'a> {
    scheme: &'a str,
    name: &'a str,
    port: &'a str,
}

impl<'a> ProxyDestination<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let parts: Vec<&str> = text.split(':').collect();

        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme, name, port] => (*scheme, *name, *port),
            _ => return None,
        };

        (!name.is_empty() && matches!(scheme, "" | "http" | "https")).then_some(Self { scheme, name, port })
    }

    fn of(context: &'a RequestContext, kind: &str) -> ApiResult<Self> {
        let text = &context.info.path_name;

        Self::parse(text)
            .ok_or_else(|| ApiError::BadRequest(format!("invalid {kind} request {}", quote(text))))
    }

    /// Pods have no certificate of the cluster, so theirs is not verified.
    fn security(&self) -> StreamTls {
        if self.scheme == "https" {
            StreamTls::Unverified
        } else {
            StreamTls::None
        }
    }

    fn default_port(&self) -> u16 {
        if self.scheme == "https" {
            HTTPS_PORT
        } else {
            HTTP_PORT
        }
    }
}

/// An application at an address. The caller sets the path.
fn application(host: String, port: u16, security: StreamTls) -> StreamLocation {
    StreamLocation {
        host,
        port,
        security,
        target: String::new(),
        is_application: true,
        tunnel: None,
    }
}

/// The destination of a node proxy: the agent, or another port of the node.
pub(super) async fn node(context: &RequestContext) -> ApiResult<StreamLocation> {
    let target = ProxyDestination::of(context, "node")?;
    let found = agent(context, target.name, String::new())?;
    let address = allowed(context, &found.host).await?;

    match target.port {
        "" => Ok(found),
        port if port == found.port.to_string() => Ok(found),
        port => Ok(application(address.to_string(), number(port)?, target.security())),
    }
}

/// The address of a host, unless it is one that only this server can reach, such as that of a metadata service. The caller
/// connects to the result, because the name may have another address by then (CVE-2020-8562). A node agent is reached by its
/// name, which its certificate proves.
async fn allowed(context: &RequestContext, host: &str) -> ApiResult<IpAddr> {
    if let Some(why) = EgressScope::Nothing
        .refusal()
        .filter(|_| context.server.reach() == EgressScope::Nothing)
    {
        return Err(ApiError::Unavailable(why.into()));
    }

    let found = tokio::net::lookup_host((host, 0)).await;
    let found = found.map_err(|error| ApiError::BadRequest(format!("lookup {host}: {error}")))?;
    let addresses: Vec<IpAddr> = found.map(|address| address.ip()).collect();

    let is_allowed = |address: &IpAddr| {
        is_global_unicast(*address) || (address.is_loopback() && context.server.config.proxies_to_loopback)
    };

    let first = addresses.first().filter(|_| addresses.iter().all(is_allowed));

    first
        .copied()
        .ok_or_else(|| ApiError::BadRequest("address not allowed".into()))
}

/// The destination of a pod proxy: the address of the pod, at the requested port or its first one.
pub(super) async fn pod_address(context: &RequestContext) -> ApiResult<StreamLocation> {
    let target = ProxyDestination::of(context, "pod")?;
    let mut named = context.clone();

    target
        .name
        .clone_into(&mut Arc::make_mut(&mut named.info).path_name);

    let place = pod(&named).await?;
    let host = tree::str_at(&place.pod, "status.podIP").to_owned();

    if !host.parse::<IpAddr>().is_ok_and(is_global_unicast) {
        return Err(ApiError::BadRequest("address not allowed".into()));
    }

    let port = match target.port {
        "" => first_port(&place.pod).unwrap_or_else(|| target.default_port()),
        port => number(port)?,
    };

    Ok(application(host, port, target.security()))
}

fn first_port(pod: &Tree) -> Option<u16> {
    let mut ports = tree::list_at(pod, "spec.containers")
        .iter()
        .filter_map(|container| tree::list_at(container, "ports").first());

    ports
        .next()
        .and_then(|port| tree::int_at(port, "containerPort"))
        .and_then(|port| u16::try_from(port).ok())
}

fn number(port: &str) -> ApiResult<u16> {
    port.parse()
        .map_err(|_| super::transport::unreachable(&format!("unknown port {port}")))
}

fn is_global_unicast(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();

    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };

    !(ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || is_link_local)
}

/// The destination of a Service proxy: a random ready pod of the Service.
pub(super) async fn service(context: &RequestContext) -> ApiResult<StreamLocation> {
    let target = ProxyDestination::of(context, "service")?;
    let view = linearizable(context).await?;
    let objects = context.objects(&view);
    let namespace = context.namespace();

    // Upstream's errors name the resource of the request for every missing object.
    let resource = GroupResource::new("", &*context.info.resource);

    let read = |plural: &str| {
        let absent = || ApiError::not_found(&resource, target.name);
        objects.core(plural, namespace, target.name).ok_or_else(absent)
    };

    let mut port_name = target.port.to_owned();

    if let Ok(number) = target.port.parse::<i64>() {
        let service = read("services")?;

        let port = tree::list_at(&service, "spec.ports")
            .iter()
            .find(|port| tree::int_at(port, "port") == Some(number));

        let absent = || {
            ApiError::Unavailable(format!(
                "no service port {number} found for service {}",
                quote(target.name)
            ))
        };

        tree::str_at(port.ok_or_else(absent)?, "name").clone_into(&mut port_name);
    }

    let endpoints = read("endpoints");

    let mut candidates = endpoints
        .as_ref()
        .map(|endpoints| of_subsets(endpoints, &port_name))
        .unwrap_or_default();

    if candidates.is_empty() {
        // Upstream's proxy reads only the Endpoints, which a Service with slices of its own does not have.
        let sliced = read("services")
            .ok()
            .and_then(|service| ready_endpoints(&objects, &context.server.slices, &service, &port_name));

        if sliced.is_none() && endpoints.is_err() {
            return Err(ApiError::not_found(&resource, target.name));
        }

        candidates = sliced.unwrap_or_default();
    }

    candidates.retain(|endpoint| is_pod(&objects, namespace, endpoint));

    if candidates.is_empty() {
        let has_subsets = endpoints.is_ok_and(|endpoints| !tree::list_at(&endpoints, "subsets").is_empty());

        let name = if has_subsets {
            context.info.path_name.as_str()
        } else {
            target.name
        };

        return Err(ApiError::Unavailable(format!(
            "no endpoints available for service {}",
            quote(name)
        )));
    }

    let at = usize::try_from(context.server.env.random.next() % candidates.len() as u64).unwrap_or(0);

    let ResolvedEndpoint {
        host,
        port,
        target: pod,
    } = candidates.swap_remove(at);

    objects
        .simulation(namespace, tree::str_at(&pod, "name"))
        .map_or(Ok(()), |why| Err(ApiError::BadRequest(why)))?;

    Ok(application(
        allowed(context, &host).await?.to_string(),
        port,
        target.security(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expect: Option<(&str, &str, &str)>) {
        assert_eq!(
            ProxyDestination::parse(text),
            expect.map(|(scheme, name, port)| ProxyDestination { scheme, name, port }),
            "{text}"
        );
    }

    #[test]
    fn a_target_has_an_optional_port_and_scheme() {
        check("a", Some(("", "a", "")));
        check("a:web", Some(("", "a", "web")));
        check("https:a:443", Some(("https", "a", "443")));
        check("https:a:", Some(("https", "a", "")));
        check("ftp:a:web", None);
        check(":80", None);
        check("a:b:c:d", None);
    }

    #[test]
    fn only_global_unicast_addresses_are_allowed() {
        for (ip, allowed) in [
            ("10.0.0.1", true),
            ("127.0.0.1", false),
            ("169.254.169.254", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
            ("::ffff:169.254.169.254", false),
            ("fe80::1", false),
            ("fd00::1", true),
            ("0.0.0.0", false),
        ] {
            assert_eq!(ip.parse().is_ok_and(is_global_unicast), allowed, "{ip}");
        }
    }
}
