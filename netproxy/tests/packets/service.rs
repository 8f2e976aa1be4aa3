//! Parses the notation for Services in the table of cases.

use std::time::Duration;

use netproxy::model::{
    EndpointHints, IpRange, PortEndpoint, Protocol, Service, ServiceId, ServicePort, SliceEndpoints,
};

use crate::net::{FAMILIES, Net, PORT};

/// The port of the Service.
pub const SERVICE_PORT: u16 = 80;
/// The node port of the Service.
pub const NODE_PORT: u16 = 30_080;
/// Its node port with the word `low-port`, which is outside the default range.
pub const LOW_NODE_PORT: u16 = 2_080;
/// The timeout of client affinity, the shortest that the API allows.
pub const AFFINITY: Duration = Duration::from_secs(1);

/// The id of the Service that all cases use.
pub fn id() -> ServiceId {
    ServiceId {
        namespace: "default".into(),
        name: "web".into(),
    }
}

/// Returns the Service and the EndpointSlice that `words` describe: the letters of the backends (`n` for the node, `-`
/// for none), then the policies.
pub fn objects(net: &Net, words: &str) -> (Service, SliceEndpoints) {
    let (letters, policies) = words.split_once(' ').unwrap_or((words, ""));
    let has = |policy: &str| policies.split(' ').any(|word| word == policy);
    let to = |destination: &str| FAMILIES.map(|family| net.destination(destination, family).ip());

    let sources = |host: &str| {
        FAMILIES.map(|family| {
            let address = net.address(host, family);

            IpRange::parse(&format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 }))
                .expect("a range")
        })
    };

    let source_ranges = match () {
        () if has("client-only") => sources("client").to_vec(),
        () if has("node-only") => sources("node").to_vec(),
        () if has("a-only") => sources("a").to_vec(),
        () => Vec::new(),
    };

    let balancer = match () {
        () if has("own-status") => to("hosted"),
        () if has("client-status") => to("client"),
        () => to("balancer"),
    };

    let service = Service {
        id: id(),
        cluster: to("cluster").to_vec(),
        external: match () {
            () if has("own-ip") => [to("hosted"), to("balancer")].concat(),
            () if has("facing-ip") => [to("facing-c"), to("balancer")].concat(),
            () if has("neighbour-ip") => [to("c"), to("balancer")].concat(),
            () => [to("external"), balancer].concat(),
        },
        balancer: balancer.to_vec(),
        source_ranges,
        ports: ports(
            if has("other-port") {
                SERVICE_PORT + 1
            } else {
                SERVICE_PORT
            },
            match () {
                () if has("ingress") => PORT,
                () if has("low-port") => LOW_NODE_PORT,
                () => NODE_PORT,
            },
        ),
        hosted: if has("hosted") {
            to("hosted")
                .into_iter()
                .chain(FAMILIES.map(|family| net.address("client", family)))
                .collect()
        } else if has("outer") {
            to("outer").to_vec()
        } else {
            Vec::new()
        },
        is_announced: has("announced"),
        is_ingress: has("ingress"),
        health_port: None,
        affinity: has("affinity")
            .then_some(AFFINITY)
            .or(has("long-affinity").then_some(AFFINITY * 3600)),
        internal_local: has("internal-local"),
        external_local: has("external-local"),
    };

    let endpoints = letters
        .chars()
        .filter(|letter| *letter != '-')
        .flat_map(|letter| {
            let hint = |policy, is_near: bool, near: &str| {
                has(policy)
                    .then(|| if is_near { near } else { "far" }.to_owned())
                    .into_iter()
                    .collect::<Vec<_>>()
            };

            endpoints(
                net,
                letter,
                has(&format!("{letter}-terminating")),
                &EndpointHints {
                    nodes: hint("same-node", letter == 'a', "here"),
                    zones: hint("same-zone", letter != 'c', "near"),
                },
            )
        });

    (
        service,
        SliceEndpoints {
            service: id(),
            name: "web-1".into(),
            endpoints: endpoints.collect(),
        },
    )
}

fn ports(number: u16, node_port: u16) -> Vec<ServicePort> {
    let port = |protocol: Protocol| ServicePort {
        name: protocol.name().into(),
        protocol,
        port: number,
        node_port: Some(node_port),
    };

    vec![port(Protocol::Tcp), port(Protocol::Udp), port(Protocol::Sctp)]
}

fn endpoints(net: &Net, letter: char, is_terminating: bool, hints: &EndpointHints) -> Vec<PortEndpoint> {
    let host = if letter == 'n' {
        "node".to_owned()
    } else {
        letter.to_string()
    };

    let mut found = Vec::new();

    for family in FAMILIES {
        for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
            found.push(PortEndpoint {
                port_name: protocol.name().into(),
                protocol,
                address: (net.address(&host, family), PORT).into(),
                node: Some(if letter == 'c' { "there" } else { "here" }.to_owned()),
                ready: !is_terminating,
                hints: hints.clone(),
                serving_while_terminating: is_terminating,
            });
        }
    }

    found
}
