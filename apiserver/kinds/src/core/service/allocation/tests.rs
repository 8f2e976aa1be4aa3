//! The addresses and ports that must be allocated for writes of Services.

use super::*;

/// Describes the needs in words. A node port is listed with the indexes of the ports that share it.
fn needs(new: &Value, old: Option<&Value>, families: &[ServiceIpFamily]) -> Result<String, Vec<String>> {
    let mut new = new.clone();

    let needs = begin(&mut new, old, families).map_err(|refusal| match refusal {
        AllocationError::Invalid(errors) => errors.iter().map(ToString::to_string).collect::<Vec<_>>(),
        AllocationError::DuplicateNodePort(text) => vec![text],
    })?;

    let any = |value: Option<String>| value.unwrap_or_else(|| "any".to_owned());
    let mut parts: Vec<String> = Vec::new();

    for need in needs.addresses {
        parts.push(format!(
            "{} address {}",
            need.family.as_str(),
            any(need.requested)
        ));
    }

    for need in needs.node_ports {
        let indexes: Vec<String> = need.indexes.iter().map(ToString::to_string).collect();

        parts.push(format!(
            "node port {} for ports[{}]",
            any(need.requested.map(|port| port.to_string())),
            indexes.join(",")
        ));
    }

    if let Some(port) = needs.health_check {
        parts.push(format!(
            "health check port {}",
            any(port.map(|port| port.to_string()))
        ));
    }

    Ok(parts.join(", "))
}

fn check(new: Value, old: Option<Value>, families: &[ServiceIpFamily], expected: &str) {
    let old = old.map(|spec| json!({ "spec": spec }));
    let result = needs(&json!({ "spec": new }), old.as_ref(), families);
    assert_eq!(result.unwrap_or_else(|errors| errors.join("; ")), expected);
}

const SINGLE_STACK: &[ServiceIpFamily] = &[ServiceIpFamily::V4];
const DUAL_STACK: &[ServiceIpFamily] = &[ServiceIpFamily::V4, ServiceIpFamily::V6];

#[test]
fn a_new_service_needs_an_address_of_each_family() {
    check(
        json!({"type": "ClusterIP"}),
        None,
        SINGLE_STACK,
        "IPv4 address any",
    );

    check(
        json!({"type": "ClusterIP", "clusterIP": "10.0.0.1"}),
        None,
        SINGLE_STACK,
        "IPv4 address 10.0.0.1",
    );

    check(
        json!({"type": "ClusterIP", "clusterIP": "None"}),
        None,
        SINGLE_STACK,
        "",
    );
    check(json!({"type": "ExternalName"}), None, SINGLE_STACK, "");

    check(
        json!({"type": "ClusterIP", "ipFamilyPolicy": "PreferDualStack"}),
        None,
        SINGLE_STACK,
        "IPv4 address any",
    );

    check(
        json!({"type": "ClusterIP", "ipFamilyPolicy": "PreferDualStack"}),
        None,
        DUAL_STACK,
        "IPv4 address any, IPv6 address any",
    );

    check(
        json!({"type": "ClusterIP", "ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6"]}),
        None,
        DUAL_STACK,
        "IPv6 address any, IPv4 address any",
    );

    check(
        json!({"type": "ClusterIP", "clusterIP": "fd00::1"}),
        None,
        SINGLE_STACK,
        "spec.clusterIPs[0]: Invalid value: [\"fd00::1\"]: IPv6 is not configured on this cluster",
    );
}

#[test]
fn ports_of_one_number_share_a_node_port() {
    let ports = |ports: Value| json!({"type": "NodePort", "clusterIP": "10.0.0.1", "ports": ports});

    check(
        ports(json!([{"port": 80}, {"port": 81}])),
        None,
        SINGLE_STACK,
        "IPv4 address 10.0.0.1, node port any for ports[0], node port any for ports[1]",
    );

    check(
        ports(json!([{"port": 53}, {"port": 53, "nodePort": 30001}])),
        None,
        SINGLE_STACK,
        "IPv4 address 10.0.0.1, node port 30001 for ports[0,1]",
    );

    check(
        ports(json!([{"port": 53, "nodePort": 30001}, {"port": 53, "nodePort": 30002}])),
        None,
        SINGLE_STACK,
        "IPv4 address 10.0.0.1, node port 30001 for ports[0], node port 30002 for ports[1]",
    );
}

#[test]
fn a_load_balancer_with_local_traffic_policy_needs_a_health_check() {
    let spec = json!({"type": "LoadBalancer", "clusterIP": "10.0.0.1", "allocateLoadBalancerNodePorts": false,
        "externalTrafficPolicy": "Local", "ports": [{"port": 80}]});

    check(
        spec,
        None,
        SINGLE_STACK,
        "IPv4 address 10.0.0.1, health check port any",
    );
}

#[test]
fn an_update_keeps_allocated_values() {
    let old = json!({"type": "NodePort", "clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"], "ipFamilies": ["IPv4"],
        "ipFamilyPolicy": "SingleStack", "ports": [{"name": "a", "port": 80, "nodePort": 30001}]});

    check(
        json!({"type": "NodePort", "ports": [{"name": "a", "port": 81}]}),
        Some(old.clone()),
        SINGLE_STACK,
        "",
    );

    check(
        json!({"type": "NodePort", "ports": [{"name": "b", "port": 81}]}),
        Some(old.clone()),
        SINGLE_STACK,
        "node port any for ports[0]",
    );

    check(
        json!({"type": "NodePort", "ports": [{"port": 1, "nodePort": 5, "protocol": "UDP"}, {"port": 2, "nodePort": 5, "protocol": "UDP"}]}),
        Some(old.clone()),
        SINGLE_STACK,
        "duplicate nodePort: {UDP 5}",
    );

    check(
        json!({"type": "ClusterIP", "ipFamilyPolicy": "RequireDualStack"}),
        Some(old.clone()),
        DUAL_STACK,
        "IPv6 address any",
    );

    let released = released(
        Some(&json!({"spec": {"type": "ClusterIP", "clusterIPs": ["10.0.0.1"]}})),
        &json!({ "spec": old }),
    );

    assert_eq!(
        released,
        ServiceAllocations {
            addresses: Vec::new(),
            ports: vec![30001]
        }
    );
}
