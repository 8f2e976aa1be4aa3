//! Converts the API's Services and EndpointSlices to the fields that the proxy uses.
//!
//! Upstream: `pkg/proxy`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1 as discovery;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{IpRange, Protocol, Service, ServiceId, ServicePort, stored_address};

/// The condition in which the built-in load balancer reports on a Service.
pub const BALANCER_CONDITION: &str = "kontiki.local/LoadBalancer";
/// The namespace of the Services that lead to the ingress proxy, and of its configuration.
pub const INGRESS_NAMESPACE: &str = "kontiki-ingress";
/// The `appProtocol` of a port that those Services can have together, because the proxy tells their connections apart by host.
pub const SHARED_PROTOCOL: &str = "kontiki.local/by-host";
const PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";
const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";
const SERVICE_LABEL: &str = "kubernetes.io/service-name";
const RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
const HEADLESS: &str = "None";
/// The API's default for Services with client affinity and no timeout.
const AFFINITY_SECONDS: i32 = 10_800;

/// One backend of one Service port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortEndpoint {
    /// The name of the Service's port.
    pub port_name: String,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The address and port that the backend listens on.
    pub address: SocketAddr,
    /// The node that the backend runs on, if it is known.
    pub node: Option<String>,
    /// The backend accepts connections.
    pub ready: bool,
    /// The backend is terminating and still accepts connections.
    pub serving_while_terminating: bool,
    /// The clients that should prefer this backend.
    pub hints: EndpointHints,
}

/// Names of nodes and zones, which follow from `trafficDistribution`.
#[allow(missing_docs, reason = "described above")]
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct EndpointHints {
    pub nodes: Vec<String>,
    pub zones: Vec<String>,
}

/// One EndpointSlice as a list of backends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SliceEndpoints {
    /// The Service that the slice belongs to.
    pub service: ServiceId,
    /// The name of the EndpointSlice.
    pub name: String,
    /// One entry per endpoint and port.
    pub endpoints: Vec<PortEndpoint>,
}

/// Returns the fields that the proxy uses, or `None` for a Service that it does not handle: headless, of type
/// ExternalName, or assigned to another proxy.
pub fn service(service: &core::Service) -> Option<Service> {
    let id = id_of(
        service.metadata.namespace.as_ref()?,
        service.metadata.name.as_ref()?,
    );

    if service
        .metadata
        .labels
        .as_ref()
        .is_some_and(|labels| labels.contains_key(PROXY_NAME_LABEL))
    {
        return None;
    }

    let spec = service.spec.as_ref()?;

    let headless = spec
        .cluster_ip
        .as_deref()
        .is_none_or(|address| address.is_empty() || address == HEADLESS);

    if headless || spec.type_.as_deref() == Some("ExternalName") {
        return None;
    }

    let cluster = spec
        .cluster_ips
        .clone()
        .unwrap_or_else(|| spec.cluster_ip.iter().cloned().collect());

    let balancer = balancer_addresses(service, false);
    let condition = balancer_condition(service);
    let hosted = balancer_addresses(service, true);

    // Another controller may have replaced the addresses and left the condition.
    let is_assigned = condition.is_some_and(|condition| names_all(condition, balancer.iter().chain(&hosted)));
    let mut external = addresses(spec.external_ips.iter().flatten());
    external.extend(&balancer);

    Some(Service {
        hosted: if is_assigned { hosted } else { Vec::new() },
        is_announced: is_assigned,
        is_ingress: id.namespace == INGRESS_NAMESPACE && spec.selector.is_none(),
        health_port: spec
            .health_check_node_port
            .and_then(|port| u16::try_from(port).ok())
            .filter(|port| *port != 0),
        id,
        cluster: addresses(cluster.iter()),
        external,
        balancer,
        source_ranges: source_ranges(service, spec, condition.is_some()),
        ports: spec.ports.iter().flatten().filter_map(port).collect(),
        affinity: affinity(spec),
        internal_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
        external_local: spec.external_traffic_policy.as_deref() == Some("Local"),
    })
}

/// The condition of a Service to which the built-in load balancer has given addresses.
fn balancer_condition(service: &core::Service) -> Option<&Condition> {
    let conditions = service.status.as_ref()?.conditions.as_ref()?;

    conditions
        .iter()
        .find(|condition| condition.type_ == BALANCER_CONDITION && condition.status != "False")
}

/// Whether the message of the condition, such as `assigned 192.0.2.1, 192.0.2.2`, has all these addresses.
fn names_all<'a>(condition: &Condition, mut addresses: impl Iterator<Item = &'a IpAddr>) -> bool {
    let named: BTreeSet<IpAddr> = condition
        .message
        .split([' ', ','])
        .filter_map(|word| word.parse().ok())
        .collect();

    addresses.all(|address| named.contains(address))
}

/// The clients that may use the addresses of the load balancer. Without a range of its family, an address is open to all.
///
/// For another load balancer, only the field counts and only within each family, as in upstream's proxy. The built-in one
/// has no other component that enforces the rest.
fn source_ranges(service: &core::Service, spec: &core::ServiceSpec, is_built_in: bool) -> Vec<IpRange> {
    let mut texts: Vec<&str> = spec
        .load_balancer_source_ranges
        .iter()
        .flatten()
        .map(String::as_str)
        .collect();

    if texts.is_empty() && is_built_in {
        let annotation = service
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(RANGES_ANNOTATION));

        texts.extend(
            annotation
                .filter(|text| !text.trim().is_empty())
                .into_iter()
                .flat_map(|text| text.split(',')),
        );
    }

    let mut ranges: Vec<IpRange> = texts.iter().filter_map(|text| IpRange::stored(text)).collect();

    if !texts.is_empty() && (is_built_in || ranges.len() < texts.len()) {
        // No client has the unspecified address, so its range closes a family.
        for none in [
            IpRange::around(Ipv4Addr::UNSPECIFIED.into(), 32),
            IpRange::around(Ipv6Addr::UNSPECIFIED.into(), 128),
        ] {
            if !ranges.iter().any(|range| range.family() == none.family()) {
                ranges.push(none);
            }
        }
    }

    ranges
}

fn balancer_addresses(service: &core::Service, is_proxy: bool) -> Vec<IpAddr> {
    let balancer = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());

    let ingress = balancer
        .and_then(|balancer| balancer.ingress.as_ref())
        .into_iter()
        .flatten();

    // A load balancer in proxy mode terminates connections itself, so the node must not bypass it.
    let selected = ingress
        .filter(|ingress| (ingress.ip_mode.as_deref() == Some("Proxy")) == is_proxy)
        .filter_map(|ingress| ingress.ip.as_ref());

    addresses(selected)
}

fn addresses<'a>(texts: impl Iterator<Item = &'a String>) -> Vec<IpAddr> {
    texts.filter_map(|text| stored_address(text)).collect()
}

fn affinity(spec: &core::ServiceSpec) -> Option<Duration> {
    if spec.session_affinity.as_deref() != Some("ClientIP") {
        return None;
    }

    let config = spec
        .session_affinity_config
        .as_ref()
        .and_then(|config| config.client_ip.as_ref());

    let seconds = config
        .and_then(|config| config.timeout_seconds)
        .unwrap_or(AFFINITY_SECONDS);

    Some(Duration::from_secs(u64::try_from(seconds).unwrap_or_default()))
}

fn port(port: &core::ServicePort) -> Option<ServicePort> {
    Some(ServicePort {
        name: port.name.clone().unwrap_or_default(),
        protocol: protocol(port.protocol.as_deref())?,
        port: u16::try_from(port.port).ok()?,
        node_port: port
            .node_port
            .and_then(|port| u16::try_from(port).ok())
            .filter(|port| *port != 0),
    })
}

/// The protocol with this name in the API.
pub fn protocol(name: Option<&str>) -> Option<Protocol> {
    match name.unwrap_or("TCP") {
        "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        "SCTP" => Some(Protocol::Sctp),
        _ => None,
    }
}

/// Returns the backends of an EndpointSlice, or `None` if it belongs to no Service.
pub fn slice(slice: &discovery::EndpointSlice) -> Option<SliceEndpoints> {
    let labels = slice.metadata.labels.as_ref()?;
    let service = id_of(slice.metadata.namespace.as_ref()?, labels.get(SERVICE_LABEL)?);
    let mut endpoints = Vec::new();

    // The API does not check the addresses of the type FQDN, so they could be loopback or link-local ones.
    let is_only_for_dns = labels.contains_key(HEADLESS_LABEL) || slice.address_type == "FQDN";

    let ports = if is_only_for_dns {
        &[]
    } else {
        slice.ports.as_deref().unwrap_or_default()
    };

    for port in ports {
        let Some(protocol) = protocol(port.protocol.as_deref()) else {
            continue;
        };

        let Some(number) = port.port else {
            continue;
        };

        let Ok(number) = u16::try_from(number) else {
            continue;
        };

        for endpoint in slice.endpoints.iter().flatten() {
            let Some(address) = endpoint.addresses.first().and_then(|text| stored_address(text)) else {
                continue;
            };

            let conditions = endpoint.conditions.clone().unwrap_or_default();
            let terminating = conditions.terminating == Some(true);

            endpoints.push(PortEndpoint {
                port_name: port.name.clone().unwrap_or_default(),
                protocol,
                address: SocketAddr::new(address, number),
                node: endpoint.node_name.clone(),
                hints: endpoint.hints.as_ref().map(hints).unwrap_or_default(),
                ready: conditions.ready != Some(false),
                serving_while_terminating: terminating && conditions.serving != Some(false),
            });
        }
    }

    Some(SliceEndpoints {
        service,
        name: slice.metadata.name.clone()?,
        endpoints,
    })
}

fn hints(hints: &discovery::EndpointHints) -> EndpointHints {
    EndpointHints {
        nodes: hints
            .for_nodes
            .iter()
            .flatten()
            .map(|node| node.name.clone())
            .collect(),
        zones: hints
            .for_zones
            .iter()
            .flatten()
            .map(|zone| zone.name.clone())
            .collect(),
    }
}

fn id_of(namespace: &str, name: &str) -> ServiceId {
    ServiceId {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_restriction_of_clients_never_leaves_a_load_balancer_open() {
        let check = |built_in: &str, field: &[&str], annotation: &str, expect: &str| {
            let condition = json!({
                "type": BALANCER_CONDITION, "status": built_in, "reason": "", "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z",
            });

            let tree = json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": { "namespace": "a", "name": "web", "annotations": { RANGES_ANNOTATION: annotation } },
                "spec": { "clusterIP": "10.96.0.9", "loadBalancerSourceRanges": field },
                "status": { "conditions": [condition] },
            });

            let ranges = service(&json_tree::from_value(tree).unwrap())
                .unwrap()
                .source_ranges;

            assert_eq!(
                ranges
                    .iter()
                    .map(IpRange::to_string)
                    .collect::<Vec<_>>()
                    .join(" "),
                expect,
                "{field:?} {annotation}"
            );
        };

        check("True", &[], " ", "");

        check(
            "True",
            &[],
            " 192.0.2.0/24, 2001:db8::/32",
            "192.0.2.0/24 2001:db8::/32",
        );

        check(
            "True",
            &["198.51.100.0/24 "],
            "192.0.2.0/24",
            "198.51.100.0/24 ::/128",
        );

        check("True", &["2001:db8::/32"], "", "2001:db8::/32 0.0.0.0/32");
        check("True", &[], "office", "0.0.0.0/32 ::/128");
        check("False", &["192.0.2/24"], "", "0.0.0.0/32 ::/128");
        check("False", &["2001:db8::/32"], "", "2001:db8::/32");
        check("False", &[], "192.0.2.0/24", "");
    }

    #[test]
    fn only_an_address_that_the_built_in_load_balancer_has_assigned_is_announced() {
        for (address, is_announced) in [("192.0.2.240", true), ("192.0.2.24", false)] {
            let condition = json!({
                "type": BALANCER_CONDITION, "status": "True", "reason": "Assigned",
                "message": "assigned 192.0.2.240, 2001:db8::1", "lastTransitionTime": "2026-01-01T00:00:00Z",
            });

            let tree = json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": { "namespace": "a", "name": "web" },
                "spec": { "clusterIP": "10.96.0.9" },
                "status": { "conditions": [condition], "loadBalancer": { "ingress": [{ "ip": address }] } },
            });

            let converted = service(&json_tree::from_value(tree).unwrap()).unwrap();

            assert_eq!(converted.is_announced, is_announced, "{address}");
        }
    }

    #[test]
    fn a_load_balancer_that_is_a_proxy_or_has_only_a_hostname_is_not_bypassed() {
        let tree = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": { "namespace": "a", "name": "web" },
            "spec": { "clusterIP": "10.96.0.9" },
            "status": { "loadBalancer": { "ingress": [
                { "ip": "192.0.2.1", "ipMode": "VIP" },
                { "ip": "192.0.2.2", "ipMode": "Proxy" },
                { "hostname": "balancer.example" }
            ] } },
        });

        let converted = service(&json_tree::from_value(tree).unwrap()).unwrap();

        assert_eq!(converted.external, [IpAddr::from([192, 0, 2, 1])]);
        assert!(converted.hosted.is_empty());
    }

    #[test]
    fn headless_and_external_name_services_get_no_rules() {
        let headless = json!({ "clusterIP": "None", "externalIPs": ["192.0.2.1"] });
        let alias = json!({ "type": "ExternalName", "externalName": "web.example" });

        for spec in [headless, alias] {
            let tree = json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": { "namespace": "a", "name": "web" },
                "spec": spec,
            });

            assert_eq!(service(&json_tree::from_value(tree).unwrap()), None);
        }
    }

    #[test]
    fn an_endpoint_without_conditions_is_ready_at_its_first_address() {
        let tree = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": { "namespace": "a", "name": "web-1", "labels": { SERVICE_LABEL: "web" } },
            "addressType": "IPv4",
            "ports": [{ "name": "http", "port": 8080 }, { "name": "without-number" }],
            "endpoints": [{ "addresses": ["10.244.0.5", "10.244.0.6"] }],
        });

        let endpoints = slice(&json_tree::from_value(tree).unwrap()).unwrap().endpoints;

        assert_eq!(endpoints.len(), 1);
        assert_eq!(endpoints[0].address.to_string(), "10.244.0.5:8080");
        assert!(endpoints[0].ready);
    }

    #[test]
    fn leading_zeros_of_old_objects_are_decimal() {
        let tree = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": { "namespace": "a", "name": "web" },
            "spec": {
                "clusterIP": "010.096.0.9",
                "externalIPs": ["192.0.2.010"],
                "loadBalancerSourceRanges": ["198.051.100.0/24"],
            },
        });

        let old: core::Service = json_tree::from_value(tree).unwrap();
        let converted = service(&old).unwrap();

        assert_eq!(converted.cluster, [IpAddr::from([10, 96, 0, 9])]);
        assert_eq!(converted.external, [IpAddr::from([192, 0, 2, 10])]);
        assert_eq!(
            converted.source_ranges,
            [IpRange::parse("198.51.100.0/24").unwrap()]
        );

        let tree = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": { "namespace": "a", "name": "web-1", "labels": { SERVICE_LABEL: "web" } },
            "addressType": "IPv4",
            "ports": [{ "port": 80 }],
            "endpoints": [{ "addresses": ["10.244.0.017"] }],
        });

        let endpoints = slice(&json_tree::from_value(tree).unwrap()).unwrap().endpoints;
        assert_eq!(endpoints[0].address.to_string(), "10.244.0.17:80");
    }

    #[test]
    fn a_name_that_looks_like_an_address_is_no_backend() {
        let tree = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": { "namespace": "a", "name": "web-1", "labels": { SERVICE_LABEL: "web" } },
            "addressType": "FQDN",
            "ports": [{ "port": 80 }],
            "endpoints": [{ "addresses": ["127.0.0.1"] }],
        });

        let converted = slice(&json_tree::from_value(tree).unwrap()).unwrap();

        assert_eq!(converted.endpoints, []);
    }
}
