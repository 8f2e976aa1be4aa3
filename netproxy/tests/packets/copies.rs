//! The rules for the pods of a copy. Here only `a` and `b` belong to it, and `c` stands for a service of the original.

use std::collections::BTreeSet;
use std::process::Command;

use netproxy::host::confining_rules;
use netproxy::model::IpRange;

use crate::cases::differences;
use crate::net::{FAMILIES, Net};
use crate::proxiers::{ProxierFixture, TestedProxier};
use crate::request::{Flow, request};

/// Returns the requests that have the wrong outcome.
pub fn run<P: TestedProxier>(net: &Net, proxied: &mut ProxierFixture<'_, P>) -> Vec<String> {
    let pods = ["10.244.0.0/24", "fd00:10:244::/64"].map(|text| IpRange::parse(text).expect("a range"));
    let outside = FAMILIES.map(|family| net.address("c", family));
    let mut wrong = Vec::new();

    nft(&confining_rules(&pods, &BTreeSet::new(), &[]));
    proxied.set("b");

    for (from, to, backend) in [
        ("a", "cluster", "b"),
        ("a", "node", "n"),
        ("client", "nodeport", "b"),
        ("node", "c", "c"),
    ] {
        wrong.extend(differences(net, "a copy", (from, to), [backend; 2]));
    }

    proxied.set("c");
    net.clear_flows();

    for (family, flow) in FAMILIES.into_iter().zip([Flow::Udp, Flow::Tcp]) {
        for to in ["c", "cluster"] {
            if request(net, flow, "a", net.destination(to, family), "silence") == "c" {
                wrong.push(format!("a pod of a copy reaches {to} over {flow:?} {family:?}"));
            }
        }
    }

    nft(&confining_rules(
        &pods,
        &BTreeSet::new(),
        &outside.map(IpRange::single),
    ));
    wrong.extend(differences(net, "an allowed address", ("a", "cluster"), ["c"; 2]));

    nft(&confining_rules(&pods, &outside.into(), &[]));
    wrong.extend(differences(net, "a host of the copy", ("a", "c"), ["c"; 2]));

    nft("delete table ip kontiki-copy; delete table ip6 kontiki-copy");
    wrong
}

fn nft(script: &str) {
    let status = Command::new("nft").arg(script).status().expect("nft runs");
    assert!(status.success(), "{script}");
}
