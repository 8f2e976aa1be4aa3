//! The chain `KUBE-IPTABLES-HINT`, read with the programs that Calico and Cilium use.

use netproxy::host::ensure_iptables_hint;
use netproxy::model::IpFamily;

use crate::net::{self, Net, Underlay, local_runtime};

const HINT: &str = "KUBE-IPTABLES-HINT";

fn host_with_iptables(name: &str) -> Option<Net> {
    if std::process::Command::new("iptables-nft")
        .arg("--version")
        .output()
        .is_err()
    {
        net::skip("iptables is missing");
        return None;
    }

    Net::new(name, Underlay::Both)
}

fn ensure(net: &Net) {
    let families = [IpFamily::V4, IpFamily::V6];

    net.inside("one", || {
        local_runtime().block_on(ensure_iptables_hint(&families))
    })
    .expect("the chain can be created");
}

fn uninstall(net: &Net) {
    net.inside("one", || local_runtime().block_on(netproxy::uninstall()))
        .expect("everything can be removed");
}

fn has_hint(net: &Net, program: &str) -> bool {
    let saved = net.run("one", &format!("{program}-save"), "-t mangle");
    saved.lines().any(|line| line.starts_with(&format!(":{HINT} ")))
}

#[test]
fn the_iptables_hint_leaves_the_rules_of_others_as_they_are() {
    let Some(net) = host_with_iptables("hint") else {
        return;
    };

    let run = |program, words: &str| net.run("one", program, words);
    let ruleset = || run("nft", "--stateless list ruleset");

    for (program, words) in [
        ("nft", "flush ruleset"),
        ("nft", "add table ip mangle"),
        ("nft", "add table ip6 mangle { flags dormant; }"),
        ("iptables-nft", "-t mangle -A PREROUTING -p tcp -j ACCEPT"),
        // As the kubelet creates it.
        ("iptables-nft", "-t mangle -N KUBE-IPTABLES-HINT"),
    ] {
        run(program, words);
        let before = ruleset();

        ensure(&net);
        ensure(&net);
        assert!(has_hint(&net, "iptables-nft"), "{words}");
        assert!(has_hint(&net, "ip6tables-nft"), "{words}");

        uninstall(&net);
        assert_eq!(ruleset(), before, "{words}");
    }

    // Another program uses the table that the node has created.
    run("nft", "flush ruleset");
    ensure(&net);
    run("iptables-nft", "-t mangle -A OUTPUT -p udp -j ACCEPT");
    uninstall(&net);

    let left = ruleset();
    assert!(left.contains("udp"), "{left}");
    assert!(!left.contains(HINT) && !left.contains("kontiki"), "{left}");
}

/// Without the hint, Calico has chosen the legacy backend. It must not change to the other one after an upgrade of the node.
#[test]
fn the_iptables_hint_follows_a_plugin_into_the_legacy_backend() {
    if !std::path::Path::new("/proc/net/ip6_tables_names").exists() {
        return net::skip("the kernel has no legacy iptables");
    }

    let Some(net) = host_with_iptables("legacy") else {
        return;
    };

    let rules = || net.run("one", "iptables-legacy", "-t mangle -S");
    net.run("one", "iptables-legacy", "-t mangle -N cali-PREROUTING");
    net.run(
        "one",
        "iptables-legacy",
        "-t mangle -A PREROUTING -j cali-PREROUTING",
    );
    let before = rules();

    ensure(&net);
    ensure(&net);
    assert!(has_hint(&net, "iptables-legacy"));
    assert!(has_hint(&net, "ip6tables-legacy"));
    assert!(!has_hint(&net, "iptables-nft"));

    uninstall(&net);
    assert_eq!(rules(), before);

    net.run("one", "iptables-legacy", &format!("-t mangle -N {HINT}"));
    ensure(&net);
    uninstall(&net);
    assert!(has_hint(&net, "iptables-legacy"), "the chain of a kubelet stays");
}
