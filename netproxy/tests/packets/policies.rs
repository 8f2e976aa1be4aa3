//! The table of cases for NetworkPolicies, and the cost of their changes.
//!
//! Each pod has its letter as the label `app`. `a` and `b` are in the namespace `x`, and `c` is in `y`. The TCP port of the pods
//! is called `web`, except on `c`. The policy selects `a`, which is the backend of the Service unless it is the sender.

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::ObjectKey;
use json_tree::{Value, json};
use netproxy::compile::nftables::NftTransaction;
use netproxy::kernel::NftTables;
use netproxy::policy::{PolicyState, TABLE, base, connect_as_ingress};

use crate::cases::differences;
use crate::cost::{cpu, ms};
use crate::net::{FAMILIES, Net, PORT};
use crate::proxiers::{self, ProxierFixture, TestedProxier};
use crate::request::Connection;

/// A request over TCP and one over UDP, each with the backend that has to answer it.
struct Probe {
    from: &'static str,
    to: &'static str,
    tcp: &'static str,
    udp: &'static str,
}

const SILENCE: &str = "silence";

const fn answered(from: &'static str, to: &'static str, backend: &'static str) -> Probe {
    Probe {
        from,
        to,
        tcp: backend,
        udp: backend,
    }
}

const fn dropped(from: &'static str, to: &'static str) -> Probe {
    answered(from, to, SILENCE)
}

/// The direction of a policy for the pod `a`, its rules, and their effects.
const CASES: &[(&str, &str, &[Probe])] = &[
    (
        "Ingress",
        "",
        &[
            dropped("b", "a"),
            dropped("b", "cluster"),
            dropped("client", "nodeport"),
            answered("node", "a", "a"),
            answered("a", "b", "b"),
        ],
    ),
    ("Ingress", "{}", &[answered("c", "a", "a")]),
    (
        "Ingress",
        "{'from': [{'podSelector': {}}]}",
        &[
            answered("b", "a", "a"),
            answered("b", "cluster", "a"),
            dropped("c", "cluster"),
        ],
    ),
    (
        "Ingress",
        "{'from': [{'namespaceSelector': {'matchLabels': {'name': 'y'}}}]}",
        &[answered("c", "cluster", "a"), dropped("b", "a")],
    ),
    (
        "Ingress",
        "{'from': [{'namespaceSelector': {}, 'podSelector': {'matchLabels': {'app': 'b'}}}]}",
        &[answered("b", "a", "a"), dropped("c", "a")],
    ),
    (
        "Ingress",
        "{'from': [{'ipBlock': {'cidr': '0.0.0.0/0', 'except': ['10.244.1.0/24', '10.244.1.4/30']}},
            {'ipBlock': {'cidr': '::/0', 'except': ['fd00:10:244:1::/64']}}]}",
        &[
            answered("client", "nodeport", "a"),
            answered("b", "a", "a"),
            dropped("c", "a"),
        ],
    ),
    (
        "Ingress",
        "{'ports': [{'port': 'web'}]}",
        &[Probe {
            from: "b",
            to: "cluster",
            tcp: "a",
            udp: SILENCE,
        }],
    ),
    (
        "Ingress",
        "{'ports': [{'port': 80}, {'protocol': 'UDP', 'port': 8000, 'endPort': 8080}]}",
        &[Probe {
            from: "b",
            to: "cluster",
            tcp: SILENCE,
            udp: "a",
        }],
    ),
    (
        "Egress",
        "",
        &[
            dropped("a", "b"),
            dropped("a", "cluster"),
            answered("a", "node", "n"),
            answered("b", "a", "a"),
        ],
    ),
    (
        "Egress",
        "{'to': [{'podSelector': {'matchLabels': {'app': 'b'}}}], 'ports': [{'protocol': 'UDP'}]}",
        &[
            Probe {
                from: "a",
                to: "cluster",
                tcp: SILENCE,
                udp: "b",
            },
            dropped("a", "c"),
        ],
    ),
    (
        "Egress",
        "{'ports': [{'port': 'web'}]}",
        &[
            Probe {
                from: "a",
                to: "b",
                tcp: "b",
                udp: SILENCE,
            },
            dropped("a", "c"),
        ],
    ),
];

struct Enforced {
    runtime: tokio::runtime::Runtime,
    tables: NftTables,
    states: [PolicyState; 2],
    transaction: NftTransaction,
}

impl Enforced {
    fn new() -> Self {
        let transaction = NftTransaction {
            before: FAMILIES.map(base).concat(),
            ..NftTransaction::new(TABLE)
        };

        let states = FAMILIES.map(|family| PolicyState::new("here", family));

        Self {
            runtime: proxiers::runtime(),
            tables: NftTables::open().expect("netfilter"),
            states,
            transaction,
        }
    }

    fn namespace(&mut self, name: &str, label: &str) {
        self.states.iter_mut().for_each(|state| {
            state.set_namespace(name, Some(&[("name".to_owned(), label.to_owned())].into()))
        });
    }

    fn pod(&mut self, key: &ObjectKey, app: &str, is_here: bool, addresses: &Value) {
        let pod = json!({
            "metadata": {"namespace": key.namespace, "name": key.name, "labels": {"app": app}},
            "spec": {"nodeName": is_here.then_some("here"), "containers": [{"ports": [{"name": is_here.then_some("web"), "containerPort": PORT}]}]},
            "status": {"podIPs": addresses},
        });

        let pod = Arc::new(json_tree::from_value(pod).expect("a pod"));

        self.states
            .iter_mut()
            .for_each(|state| state.set_pod(key, Some(Arc::clone(&pod))));
    }

    /// Sets the policy of the pods with a label. Without a direction, it is deleted.
    fn policy(&mut self, app: &str, direction: &str, rules: &str) {
        let rules: Value = serde_json::from_str(&format!("[{}]", rules.replace('\'', "\""))).expect("rules");
        let spec = json!({"podSelector": {"matchLabels": {"app": app}}, "policyTypes": [direction], (direction.to_lowercase()): rules});

        let policy =
            json_tree::from_value(json!({"metadata": {"namespace": "x", "name": app}, "spec": spec}))
                .expect("a policy");

        let policy = (!direction.is_empty()).then(|| Arc::new(policy));

        self.states
            .iter_mut()
            .for_each(|state| state.set_policy(&ObjectKey::new("x", app), policy.clone()));
    }

    fn commit(&mut self) {
        self.states
            .iter_mut()
            .for_each(|state| state.flush(&mut self.transaction));

        self.runtime
            .block_on(self.tables.commit(&self.transaction))
            .expect("the kernel takes the change");

        self.transaction = NftTransaction::new(TABLE);
    }
}

/// Tests every row, then changes of labels, and returns the differences.
pub fn run<P: TestedProxier>(net: &Net, proxied: &mut ProxierFixture<'_, P>) -> Vec<String> {
    let mut enforced = Enforced::new();
    let mut wrong = Vec::new();
    let addresses = |host| json!(FAMILIES.map(|family| json!({"ip": net.address(host, family)})));

    for (namespace, name) in [("x", "a"), ("x", "b"), ("y", "c")] {
        enforced.namespace(namespace, namespace);

        enforced.pod(
            &ObjectKey::new(namespace, name),
            name,
            name != "c",
            &addresses(name),
        );
    }

    let mut check = |enforced: &mut Enforced, title: &str, probes: &[Probe]| {
        enforced.commit();

        for probe in probes {
            proxied.set(if probe.from == "a" { "b" } else { "a" });
            wrong.extend(differences(
                net,
                title,
                (probe.from, probe.to),
                [probe.tcp, probe.udp],
            ));
        }
    };

    let mut earlier = net
        .inside("b", || Connection::open(net.destination("a", FAMILIES[0])))
        .expect("no policy yet");

    enforced.policy("a", "Ingress", "");
    enforced.commit();
    earlier.exchange().expect("an established connection goes on");

    for (direction, rules, probes) in CASES {
        enforced.policy("a", direction, rules);
        check(&mut enforced, rules, probes);
    }

    enforced.policy("a", "Ingress", "{'from': [{'namespaceSelector': {'matchLabels': {'name': 'x'}}, 'podSelector': {'matchLabels': {'app': 'b'}}}]}");
    enforced.commit();
    enforced.pod(&ObjectKey::new("y", "c"), "b", false, &addresses("c"));
    check(&mut enforced, "the label of a pod", &[dropped("c", "a")]);
    enforced.namespace("y", "x");
    check(
        &mut enforced,
        "the label of a namespace",
        &[answered("c", "a", "a")],
    );
    enforced.pod(&ObjectKey::new("y", "newer"), "c", false, &addresses("c"));
    check(
        &mut enforced,
        "an address that is used again",
        &[dropped("c", "a")],
    );
    enforced.pod(&ObjectKey::new("y", "forged"), "c", false, &addresses("a"));

    check(
        &mut enforced,
        "another node reports the address of the pod",
        &[dropped("c", "a"), answered("b", "a", "a")],
    );

    enforced.policy("a", "", "");
    check(&mut enforced, "no policy", &[answered("c", "a", "a")]);
    let table = net.on_node("nft", &format!("list table ip {TABLE}"));

    wrong.extend(
        table
            .lines()
            .filter(|line| line.contains("group-") || line.contains("gress-"))
            .map(str::to_owned),
    );

    wrong
}

/// The host `client` is another node here, and the pod `c` imitates its ingress proxy.
pub fn check_ingress(net: &Net) {
    let mut enforced = Enforced::new();

    let check = |enforced: &mut Enforced, title: &str, from: &str, is_allowed: bool| {
        enforced.commit();
        let patience = Duration::from_millis(if is_allowed { 10_000 } else { 200 });

        let connects = |family| async move {
            let connecting = connect_as_ingress(net.destination("a", family));
            matches!(tokio::time::timeout(patience, connecting).await, Ok(Ok(_)))
        };

        let seen = net.inside(from, || {
            proxiers::runtime().block_on(futures::future::join_all(FAMILIES.map(connects)))
        });

        assert_eq!(seen, [is_allowed; 2], "{title}");
    };

    let addresses = json!(FAMILIES.map(|family| json!({"ip": net.address("a", family)})));
    enforced.namespace("x", "x");
    enforced.pod(&ObjectKey::new("x", "a"), "a", true, &addresses);
    check(&mut enforced, "no policy", "c", true);
    let sources = FAMILIES.map(|family| net.address("client", family));

    for node in ["one", "two"] {
        enforced
            .states
            .iter_mut()
            .for_each(|state| state.set_node(node, &sources));
    }

    enforced.policy(
        "a",
        "Ingress",
        "{'from': [{'namespaceSelector': {'matchLabels': {'name': 'front'}}}]}",
    );

    for (label, is_allowed) in [("front", true), ("other", false)] {
        enforced.namespace("kontiki-ingress", label);
        check(&mut enforced, label, "client", is_allowed);
    }

    for (rule, is_allowed) in [
        ("{'from': [{'podSelector': {}}]}", false),
        (
            "{'from': [{'namespaceSelector': {}}], 'ports': [{'port': 81}]}",
            false,
        ),
        (
            "{'from': [{'namespaceSelector': {}, 'podSelector': {'matchLabels': {'app': 'b'}}}]}",
            false,
        ),
        (
            "{'from': [{'namespaceSelector': {}, 'podSelector': {'matchLabels': {'app.kubernetes.io/name': 'kontiki-ingress'}}}]}",
            true,
        ),
        (
            "{'from': [{'namespaceSelector': {}}], 'ports': [{'port': 'web'}]}",
            true,
        ),
    ] {
        enforced.policy("a", "Ingress", rule);
        check(&mut enforced, rule, "client", is_allowed);
    }

    check(&mut enforced, "a sender that is not a node", "c", false);

    assert_eq!(
        differences(
            net,
            "another program of the node",
            ("client", "a"),
            ["silence"; 2]
        ),
        [""; 0]
    );

    for (node, is_allowed) in [("one", true), ("two", false)] {
        enforced
            .states
            .iter_mut()
            .for_each(|state| state.set_node(node, &[]));

        check(&mut enforced, "a removed node", "client", is_allowed);
    }
}

/// Returns the bytes for a changed policy and for a changed peer among this number of policies and pods, of which a tenth is on
/// this node. Prints their CPU time.
#[allow(clippy::print_stderr, reason = "the figures are for people")]
pub fn measure(size: u32) -> [u64; 2] {
    const CHANGES: u32 = 20;

    let pod = |enforced: &mut Enforced, number: u32, app: u32| {
        let addresses = json!([{"ip": std::net::Ipv4Addr::from_bits(0x0af4_0000 + number)}]);

        enforced.pod(
            &ObjectKey::new("x", number.to_string()),
            &app.to_string(),
            number.is_multiple_of(10),
            &addresses,
        );
    };

    let policy = |enforced: &mut Enforced, number: u32, peer: u32| {
        let rule = json!({"from": [{"podSelector": {"matchLabels": {"app": peer.to_string()}}}], "ports": [{"port": 80}]});
        enforced.policy(&number.to_string(), "Ingress", &rule.to_string());
    };

    let mut enforced = Enforced::new();

    for number in 0..size {
        pod(&mut enforced, number, number);
        policy(&mut enforced, number, number + 1);
    }

    enforced.commit();

    ["policy", "peer"].map(|what| {
        let bytes = enforced.tables.sent_bytes();
        let began = cpu();

        for round in 0..CHANGES {
            if what == "policy" {
                policy(&mut enforced, 0, 2 - round % 2)
            } else {
                pod(&mut enforced, 5, 1 + round % 2)
            }

            enforced.commit();
        }

        let bytes = (enforced.tables.sent_bytes() - bytes) / u64::from(CHANGES);

        eprintln!(
            "one changed {what} among {size} policies and pods: {bytes} bytes, {:.2} CPU-ms",
            ms((cpu() - began) / CHANGES)
        );

        bytes
    })
}
