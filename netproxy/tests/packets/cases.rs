//! The table of cases: a Service, a sender, a destination and the expected reply. Every row is tested over TCP and UDP,
//! with IPv4 and IPv6.

use crate::net::{FAMILIES, Net};
use crate::proxiers::{ProxierFixture, TestedProxier};
use crate::request::{Flow, request};

/// `(service, from, to, answer)`.
///
/// - service: the letters of its backends (`a` and `b` are pods on this node, `c` is a pod on another node, `n` is a
///   program on the node itself, `-` means no backends), then its policies
/// - from: the sender: `client` is outside the cluster, `node` is the node itself, a letter is a pod
/// - to: the destination: `cluster`, `external` and `balancer` are addresses of the Service; `nodeport` is the node
///   port at the node's address, and `bridge` the node port at the node's address in the pod network; `:81` is a port
///   that the Service does not have, and `:8080` one that programs on the node listen on
/// - answer: the letters of all backends that have to reply, `one` if it is always the same one, `refused`, or
///   `silence`; then whether the backends see the address of the sender (`kept`) or another one (`node`)
const CASES: &[(&str, &str, &str, &str)] = &[
    // Cluster IPs. The source address of senders that are not pods is rewritten, so that replies return through the
    // node.
    ("ab", "client", "cluster", "ab node"),
    ("ab", "node", "cluster", "ab"),
    ("ab", "a", "cluster", "ab"),
    ("abc", "client", "cluster", "abc node"),
    ("abc", "b", "cluster", "abc"),
    ("b", "a", "cluster", "b kept"),
    ("c", "a", "cluster", "c kept"),
    ("ab", "c", "cluster", "ab kept"),
    // A pod that is selected as the backend of its own connection.
    ("a", "a", "cluster", "a node"),
    ("a", "a", "nodeport", "a node"),
    ("a", "a", "external", "a node"),
    // Node ports, at every address of the node.
    ("ab", "client", "nodeport", "ab node"),
    ("abc", "client", "nodeport", "abc node"),
    ("ab", "node", "nodeport", "ab"),
    ("ab", "a", "nodeport", "ab node"),
    ("ab", "a", "bridge", "ab node"),
    ("ab", "c", "nodeport", "ab node"),
    // External addresses and those of load balancers.
    ("abc", "client", "external", "abc node"),
    ("abc", "a", "external", "abc node"),
    ("abc", "node", "external", "abc"),
    ("abc", "client", "balancer", "abc node"),
    ("ab client-only", "client", "balancer", "ab node"),
    ("ab client-only", "a", "balancer", "silence"),
    ("ab client-only", "a", "external", "ab node"),
    ("ab a-only", "client", "balancer", "silence"),
    ("ab a-only", "client", "nodeport", "ab node"),
    // A load balancer at the addresses of nodes, whose other ports keep working.
    ("abc hosted", "client", "hosted", "abc node"),
    ("abc hosted", "node", "hosted", "abc"),
    ("abc hosted", "client", "node", "n kept"),
    ("a hosted", "a", "hosted", "a node"),
    ("abc hosted external-local", "client", "hosted", "ab kept"),
    ("c hosted external-local", "client", "hosted", "silence"),
    ("ab hosted a-only", "client", "hosted", "silence"),
    ("- hosted", "client", "hosted", "refused"),
    // An external IP that is the address of this host or of another one takes only the Service's port.
    ("ab own-ip", "client", "hosted", "ab node"),
    ("ab own-ip", "client", "node", "n kept"),
    ("- own-ip", "client", "node", "n kept"),
    ("ab neighbour-ip", "node", "c", "c"),
    ("ab neighbour-ip", "a", "c", "c kept"),
    // So does an address that another controller has written into the status.
    ("ab own-status", "client", "hosted", "ab node"),
    ("ab own-status", "client", "node", "n kept"),
    ("ab own-status", "client", "nodeport", "ab node"),
    ("ab client-status", "client", "nodeport", "ab node"),
    // An address of the pool.
    ("abc announced", "client", "balancer", "abc node"),
    ("abc announced external-local", "client", "balancer", "ab kept"),
    ("c announced external-local", "a", "balancer", "c kept"),
    ("ab announced a-only", "client", "balancer", "silence"),
    ("ab announced node-only", "node", "balancer", "ab"),
    // The ingress proxy of the node sees its clients.
    ("- ingress hosted", "client", "hosted", "n kept"),
    ("- ingress hosted", "client", "balancer", "n kept"),
    // `trafficDistribution`: `a` has a hint for this node, and `a` and `b` for its zone.
    ("abc same-node same-zone", "client", "cluster", "a"),
    ("bc same-node same-zone", "client", "nodeport", "b"),
    ("c same-zone", "a", "cluster", "c"),
    // Without backends, the connection is refused immediately.
    ("-", "client", "cluster", "refused"),
    ("-", "node", "cluster", "refused"),
    ("-", "a", "cluster", "refused"),
    ("-", "client", "nodeport", "refused"),
    ("-", "client", "external", "refused"),
    ("ab", "client", "cluster:81", "refused"),
    ("ab", "a", "cluster:81", "refused"),
    ("ab", "node", "cluster:81", "refused"),
    ("ab", "client", "cluster:8080", "refused"),
    ("ab", "node", "cluster:8080", "refused"),
    // A backend on the node itself, like the API server and the DNS resolver.
    ("n", "client", "cluster", "n"),
    ("n", "a", "cluster", "n kept"),
    ("n", "node", "cluster", "n"),
    ("an", "client", "nodeport", "an"),
    ("an", "node", "nodeport", "an"),
    // Affinity.
    ("ab affinity", "client", "cluster", "one"),
    ("ab affinity", "client", "nodeport", "one"),
    ("ab affinity", "a", "cluster", "one"),
    // `externalTrafficPolicy: Local`: connections from outside use only backends on this node and keep their source
    // address. Clients inside the cluster use all backends.
    ("abc external-local", "client", "nodeport", "ab kept"),
    ("abc external-local", "client", "external", "ab kept"),
    ("abc external-local", "client", "cluster", "abc node"),
    ("abc external-local", "node", "nodeport", "abc"),
    ("c external-local", "client", "nodeport", "silence"),
    ("c external-local", "client", "external", "silence"),
    ("c external-local", "a", "external", "c"),
    ("c external-local", "node", "nodeport", "c"),
    ("ab external-local", "a", "cluster:30080", "refused"),
    // A pod of another node, at the node port on the device through which its packets arrive.
    ("ac external-local", "c", "facing-c", "a kept"),
    ("c external-local", "c", "facing-c", "c node"),
    // `internalTrafficPolicy: Local`: connections to the cluster IP use only backends on this node.
    ("abc internal-local", "b", "cluster", "ab"),
    ("abc internal-local", "client", "nodeport", "abc node"),
    ("c internal-local", "a", "cluster", "silence"),
    ("c internal-local", "node", "cluster", "silence"),
];

/// Tests every row and returns the differences.
pub fn run<P: TestedProxier>(net: &Net, proxied: &mut ProxierFixture<'_, P>) -> Vec<String> {
    let mut wrong = Vec::new();

    for &(service, from, to, answer) in CASES {
        proxied.set(service);
        wrong.extend(differences(net, service, (from, to), [answer; 2]));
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
