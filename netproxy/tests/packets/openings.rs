//! Cases for nodes that open their ports only at some addresses, or that are reached at an address which they do not have.

use std::net::IpAddr;

use netproxy::model::{IpFamily, IpRange, NodeExposure, OpenRanges};
use tokio::runtime::Runtime;

use crate::cases::differences;
use crate::net::{FAMILIES, Net};
use crate::proxiers::{ProxierFixture, TestedProxier};
use crate::request::{Flow, request};

/// A row as in `cases`. `bridge:80` is the port of the Service at the node's address in the pod network.
type Case = (&'static str, &'static str, &'static str, &'static str);

/// The open ranges and the external addresses of the node, with its cases.
const NODES: &[(&str, &str, &[Case])] = &[
    (
        "192.0.2.0/24 192.0.2.1/32 2001:db8:2::/64",
        "",
        &[
            ("ab", "client", "nodeport", "ab node"),
            ("ab", "client", "bridge", "refused"),
            ("ab", "node", "bridge", "refused"),
            ("ab", "client", "balancer", "ab node"),
            ("ab hosted", "client", "hosted", "ab node"),
            ("ab external-local", "client", "nodeport", "ab kept"),
            ("ab external-local", "a", "bridge", "refused"),
            ("c external-local", "client", "bridge", "refused"),
        ],
    ),
    // Load balancers follow the node ports to another address of the host.
    (
        "10.244.0.1/32 fd00:10:244::1/128",
        "",
        &[
            ("ab", "client", "nodeport", "refused"),
            ("ab", "client", "bridge", "ab node"),
            ("ab hosted", "client", "hosted", "refused"),
            ("ab hosted", "client", "bridge:80", "ab node"),
        ],
    ),
    // A NAT device has the address in the status, and sends its packets to that of the node.
    (
        "",
        "198.51.100.1 2001:db8:100::1",
        &[
            ("ab outer", "client", "hosted", "ab node"),
            ("ab", "client", "hosted", "refused"),
        ],
    ),
];

/// Tests every row, each node with a new proxier, and returns the differences.
pub fn run<P: TestedProxier>(net: &Net, proxier: impl Fn(&OpenRanges) -> (Runtime, P)) -> Vec<String> {
    let proxy = |ranges: &str, external: &str| {
        let ranges = OpenRanges::new(
            ranges
                .split_whitespace()
                .map(|range| IpRange::parse(range).expect("a range")),
        );

        let external: Vec<IpAddr> = external
            .split_whitespace()
            .map(|ip| ip.parse().expect("an address"))
            .collect();

        let [node, bridge] =
            ["nodeport", "bridge"].map(|to| FAMILIES.map(|family| net.destination(to, family).ip()));

        let mut proxied = ProxierFixture::new(net, proxier(&ranges));

        proxied.set_openings(NodeExposure::new(
            ranges,
            &node,
            &external,
            &[node, bridge].concat(),
        ));

        proxied
    };

    let mut wrong = Vec::new();

    for (ranges, external, cases) in NODES {
        let mut proxied = proxy(ranges, external);

        for &(service, from, to, answer) in *cases {
            proxied.set(service);

            wrong.extend(differences(
                net,
                &format!("{service} at {ranges}{external}"),
                (from, to),
                [answer; 2],
            ));
        }
    }

    // The ports of the earlier run close, and a family without a range has none.
    proxy("192.0.2.0/24", "").set("ab");
    net.clear_flows();

    for (family, answer) in [(IpFamily::V4, "ab node"), (IpFamily::V6, "refused")] {
        let seen = request(
            net,
            Flow::Tcp,
            "client",
            net.destination("nodeport", family),
            answer,
        );

        wrong.extend(
            (seen != answer)
                .then(|| format!("ranges of IPv4 only, {family:?}: expected {answer}, got {seen}")),
        );
    }

    wrong
}
