//! The table of cases: a Service, a sender, a destination and the expected reply. Every row is tested over TCP and UDP,
//! with IPv4 and IPv6.

use crate::net::{FAMILIES, Net};
use crate::proxiers::{ProxierFixture, TestedProxier};
use crate::request::{Flow, request};

/// A Service, a request and its outcome.
///
/// `a` and `b` are pods on this node, `c` is a pod on another node, and `client` is outside the cluster. `cluster`,
/// `external` and `balancer` are addresses of the Service; `nodeport` is the node port at the node's address, and
/// `bridge` the node port at the node's address in the pod network. The Service does not have the port 81, and programs
/// on the node listen on 8080.
const CASES: &[(&str, &str, &str)] = &[
    // Cluster IPs. The source address of senders that are not pods is rewritten, so that replies return through the
    // node.
    (
        "backends a, b",
        "from client to cluster",
        "replies from a, b; source rewritten",
    ),
    ("backends a, b", "from node to cluster", "replies from a, b"),
    ("backends a, b", "from a to cluster", "replies from a, b"),
    (
        "backends a, b, c",
        "from client to cluster",
        "replies from a, b, c; source rewritten",
    ),
    ("backends a, b, c", "from b to cluster", "replies from a, b, c"),
    ("backends b", "from a to cluster", "replies from b; source kept"),
    ("backends c", "from a to cluster", "replies from c; source kept"),
    (
        "backends a, b",
        "from c to cluster",
        "replies from a, b; source kept",
    ),
    // A pod that is selected as the backend of its own connection.
    (
        "backends a",
        "from a to cluster",
        "replies from a; source rewritten",
    ),
    (
        "backends a",
        "from a to nodeport",
        "replies from a; source rewritten",
    ),
    (
        "backends a",
        "from a to external",
        "replies from a; source rewritten",
    ),
    // Node ports, at every address of the node.
    (
        "backends a, b",
        "from client to nodeport",
        "replies from a, b; source rewritten",
    ),
    (
        "backends a, b, c",
        "from client to nodeport",
        "replies from a, b, c; source rewritten",
    ),
    ("backends a, b", "from node to nodeport", "replies from a, b"),
    (
        "backends a, b",
        "from a to nodeport",
        "replies from a, b; source rewritten",
    ),
    (
        "backends a, b",
        "from a to bridge",
        "replies from a, b; source rewritten",
    ),
    (
        "backends a, b",
        "from c to nodeport",
        "replies from a, b; source rewritten",
    ),
    // External addresses and those of load balancers.
    (
        "backends a, b, c",
        "from client to external",
        "replies from a, b, c; source rewritten",
    ),
    (
        "backends a, b, c",
        "from a to external",
        "replies from a, b, c; source rewritten",
    ),
    (
        "backends a, b, c",
        "from node to external",
        "replies from a, b, c",
    ),
    (
        "backends a, b, c",
        "from client to balancer",
        "replies from a, b, c; source rewritten",
    ),
    (
        "backends a, b with client-only",
        "from client to balancer",
        "replies from a, b; source rewritten",
    ),
    ("backends a, b with client-only", "from a to balancer", "silence"),
    (
        "backends a, b with client-only",
        "from a to external",
        "replies from a, b; source rewritten",
    ),
    ("backends a, b with a-only", "from client to balancer", "silence"),
    (
        "backends a, b with a-only",
        "from client to nodeport",
        "replies from a, b; source rewritten",
    ),
    // A load balancer at the addresses of nodes, whose other ports keep working.
    (
        "backends a, b, c with hosted",
        "from client to hosted",
        "replies from a, b, c; source rewritten",
    ),
    (
        "backends a, b, c with hosted",
        "from node to hosted",
        "replies from a, b, c",
    ),
    (
        "backends a, b, c with hosted",
        "from client to node",
        "replies from node; source kept",
    ),
    (
        "backends a with hosted",
        "from a to hosted",
        "replies from a; source rewritten",
    ),
    (
        "backends a, b, c with hosted external-local",
        "from client to hosted",
        "replies from a, b; source kept",
    ),
    (
        "backends c with hosted external-local",
        "from client to hosted",
        "silence",
    ),
    (
        "backends a, b with hosted a-only",
        "from client to hosted",
        "silence",
    ),
    ("no backends with hosted", "from client to hosted", "refused"),
    // An external IP that is the address of this host or of another one takes only the Service's port.
    (
        "backends a, b with own-ip",
        "from client to hosted",
        "replies from a, b; source rewritten",
    ),
    (
        "backends a, b with own-ip",
        "from client to node",
        "replies from node; source kept",
    ),
    (
        "no backends with own-ip",
        "from client to node",
        "replies from node; source kept",
    ),
    (
        "backends a, b with neighbour-ip",
        "from node to c",
        "replies from c",
    ),
    (
        "backends a, b with neighbour-ip",
        "from a to c",
        "replies from c; source kept",
    ),
    // So does an address that another controller has written into the status.
    (
        "backends a, b with own-status",
        "from client to hosted",
        "replies from a, b; source rewritten",
    ),
    (
        "backends a, b with own-status",
        "from client to node",
        "replies from node; source kept",
    ),
    (
        "backends a, b with own-status",
        "from client to nodeport",
        "replies from a, b; source rewritten",
    ),
    (
        "backends a, b with client-status",
        "from client to nodeport",
        "replies from a, b; source rewritten",
    ),
    // An address of the pool.
    (
        "backends a, b, c with announced",
        "from client to balancer",
        "replies from a, b, c; source rewritten",
    ),
    (
        "backends a, b, c with announced external-local",
        "from client to balancer",
        "replies from a, b; source kept",
    ),
    (
        "backends c with announced external-local",
        "from a to balancer",
        "replies from c; source kept",
    ),
    (
        "backends a, b with announced a-only",
        "from client to balancer",
        "silence",
    ),
    (
        "backends a, b with announced node-only",
        "from node to balancer",
        "replies from a, b",
    ),
    // The ingress proxy of the node sees its clients.
    (
        "no backends with ingress hosted",
        "from client to hosted",
        "replies from node; source kept",
    ),
    (
        "no backends with ingress hosted",
        "from client to balancer",
        "replies from node; source kept",
    ),
    // `trafficDistribution`: `a` has a hint for this node, and `a` and `b` for its zone.
    (
        "backends a, b, c with same-node same-zone",
        "from client to cluster",
        "replies from a",
    ),
    (
        "backends b, c with same-node same-zone",
        "from client to nodeport",
        "replies from b",
    ),
    ("backends c with same-zone", "from a to cluster", "replies from c"),
    // Without backends, the connection is refused immediately.
    ("no backends", "from client to cluster", "refused"),
    ("no backends", "from node to cluster", "refused"),
    ("no backends", "from a to cluster", "refused"),
    ("no backends", "from client to nodeport", "refused"),
    ("no backends", "from client to external", "refused"),
    ("backends a, b", "from client to cluster:81", "refused"),
    ("backends a, b", "from a to cluster:81", "refused"),
    ("backends a, b", "from node to cluster:81", "refused"),
    ("backends a, b", "from client to cluster:8080", "refused"),
    ("backends a, b", "from node to cluster:8080", "refused"),
    // A backend on the node itself, like the API server and the DNS resolver.
    ("backends node", "from client to cluster", "replies from node"),
    (
        "backends node",
        "from a to cluster",
        "replies from node; source kept",
    ),
    ("backends node", "from node to cluster", "replies from node"),
    (
        "backends a, node",
        "from client to nodeport",
        "replies from a, node",
    ),
    (
        "backends a, node",
        "from node to nodeport",
        "replies from a, node",
    ),
    // Affinity.
    (
        "backends a, b with affinity",
        "from client to cluster",
        "always the same backend",
    ),
    (
        "backends a, b with affinity",
        "from client to nodeport",
        "always the same backend",
    ),
    (
        "backends a, b with affinity",
        "from a to cluster",
        "always the same backend",
    ),
    // `externalTrafficPolicy: Local`: connections from outside use only backends on this node and keep their source
    // address. Clients inside the cluster use all backends.
    (
        "backends a, b, c with external-local",
        "from client to nodeport",
        "replies from a, b; source kept",
    ),
    (
        "backends a, b, c with external-local",
        "from client to external",
        "replies from a, b; source kept",
    ),
    (
        "backends a, b, c with external-local",
        "from client to cluster",
        "replies from a, b, c; source rewritten",
    ),
    (
        "backends a, b, c with external-local",
        "from node to nodeport",
        "replies from a, b, c",
    ),
    (
        "backends c with external-local",
        "from client to nodeport",
        "silence",
    ),
    (
        "backends c with external-local",
        "from client to external",
        "silence",
    ),
    (
        "backends c with external-local",
        "from a to external",
        "replies from c",
    ),
    (
        "backends c with external-local",
        "from node to nodeport",
        "replies from c",
    ),
    (
        "backends a, b with external-local",
        "from a to cluster:30080",
        "refused",
    ),
    // A pod of another node, at the node port on the device through which its packets arrive.
    (
        "backends a, c with external-local",
        "from c to facing-c",
        "replies from a; source kept",
    ),
    // Without a backend on this node, upstream's e2e tests demand that the node port drops it.
    ("backends c with external-local", "from c to facing-c", "silence"),
    // An external address that this node holds serves it in both cases, because pods must reach a load balancer
    // wherever its address is held.
    (
        "backends a, c with facing-ip external-local",
        "from c to facing-c:80",
        "replies from a; source kept",
    ),
    (
        "backends c with facing-ip external-local",
        "from c to facing-c:80",
        "replies from c; source rewritten",
    ),
    // `internalTrafficPolicy: Local`: connections to the cluster IP use only backends on this node.
    (
        "backends a, b, c with internal-local",
        "from b to cluster",
        "replies from a, b",
    ),
    (
        "backends a, b, c with internal-local",
        "from client to nodeport",
        "replies from a, b, c; source rewritten",
    ),
    ("backends c with internal-local", "from a to cluster", "silence"),
    (
        "backends c with internal-local",
        "from node to cluster",
        "silence",
    ),
];

/// Returns backends like `a, node` as the letters with which they reply.
fn letters(backends: &str) -> String {
    backends.replace("node", "n").replace(", ", "")
}

/// Returns the Service of a row as the fixture takes it.
fn service_words(service: &str) -> String {
    let (backends, policies) = service.split_once(" with ").unwrap_or((service, ""));
    let backends = backends
        .strip_prefix("backends ")
        .map_or_else(|| "-".to_owned(), letters);
    format!("{backends} {policies}").trim_end().to_owned()
}

/// Returns the outcome of a row as [`request`] reports it.
fn reported(outcome: &str) -> String {
    let (replies, source) = outcome.split_once("; ").unwrap_or((outcome, ""));

    let replies = match replies.strip_prefix("replies from ") {
        Some(backends) => letters(backends),
        None => replies.replace("always the same backend", "one"),
    };

    match source {
        "" => replies,
        "source kept" => format!("{replies} kept"),
        "source rewritten" => format!("{replies} node"),
        other => panic!("unknown outcome: {other}"),
    }
}

/// Tests every row and returns the differences.
pub fn run<P: TestedProxier>(net: &Net, proxied: &mut ProxierFixture<'_, P>) -> Vec<String> {
    let mut wrong = Vec::new();

    for &(service, route, outcome) in CASES {
        let route = route
            .trim_start_matches("from ")
            .split_once(" to ")
            .expect("a sender and a destination");
        let answer = reported(outcome);
        proxied.set(&service_words(service));
        wrong.extend(differences(net, service, route, [answer.as_str(); 2]));
    }

    wrong
}

/// Tests one row, with its answers over TCP and over UDP.
pub fn differences(net: &Net, title: &str, (from, to): (&str, &str), answers: [&str; 2]) -> Vec<String> {
    net.clear_flows();
    let mut wrong = Vec::new();

    for family in FAMILIES {
        for (flow, answer) in [Flow::Tcp, Flow::Udp].into_iter().zip(answers) {
            let seen = request(net, flow, from, net.destination(to, family), answer);

            if seen != answer {
                wrong.push(format!(
                    "{title:?}: {from} → {to} over {flow:?} {family:?}: expected {answer}, got {seen}"
                ));
            }
        }
    }

    wrong
}
