//! The flags `--masquerade-all` and `--ipvs-scheduler`.

use netproxy::ServiceProxySettings;
use netproxy::model::{IpFamily, OpenRanges};

use crate::cases::differences;
use crate::net::{self, Net};
use crate::proxiers::{self, ProxierFixture, TestedProxier};
use crate::request::{Connection, Flow, request};

#[test]
fn ipvs_and_nftables_masquerade_all_on_request() {
    let Some(net) = Net::new("masq", &["ip", "nft", "conntrack"]) else {
        return;
    };

    let everywhere = OpenRanges::default();

    let settings = ServiceProxySettings {
        masquerades_all: true,
        ..ServiceProxySettings::default()
    };

    net.inside("node", || {
        let nftables = proxiers::nftables_with(true, &everywhere, settings);
        check_masquerade(&net, ProxierFixture::new(&net, nftables));

        match proxiers::ipvs_with(&everywhere, settings) {
            Ok(ipvs) => check_masquerade(&net, ProxierFixture::new(&net, ipvs)),
            Err(error) => net::skip(&format!("the kernel does not support IPVS: {error}")),
        }
    });
}

fn check_masquerade<P: TestedProxier>(net: &Net, mut proxied: ProxierFixture<'_, P>) {
    for (service, from, to, answer) in [
        ("b", "a", "cluster", "b node"),
        ("c", "a", "cluster", "c node"),
        ("c affinity", "a", "cluster", "c node"),
        // The resolver of the node and the API server.
        ("n", "a", "cluster", "n"),
        ("a external-local", "client", "nodeport", "a kept"),
        ("c", "a", "c", "c kept"),
    ] {
        proxied.set(service);

        let wrong = differences(net, service, (from, to), [answer; 2]);
        assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
    }
}

#[test]
fn ipvs_changes_its_scheduler_without_ending_connections() {
    let Some(net) = Net::new("sched", &["ip", "nft", "conntrack"]) else {
        return;
    };

    net.inside("node", || {
        let mut proxied = match proxiers::ipvs() {
            Ok(proxier) => ProxierFixture::new(&net, proxier),
            Err(error) => return net::skip(&format!("the kernel does not support IPVS: {error}")),
        };

        let to = net.destination("cluster", IpFamily::V4);
        let open = || {
            net.inside("client", || Connection::open(to))
                .expect("a connection")
        };
        proxied.set("ab");
        let mut oldest = open();

        for (name, answer) in [("sh", "one"), ("mh", "ab"), ("rr", "ab")] {
            let settings = ServiceProxySettings {
                scheduler: name.parse().expect("a scheduler"),
                ..ServiceProxySettings::default()
            };

            proxied.restart_as(proxiers::ipvs_with(&OpenRanges::default(), settings).expect("the module"));
            oldest.exchange().expect("the connection continues");

            let listed = std::fs::read_to_string("/proc/thread-self/net/ip_vs").expect("the virtual servers");
            let servers: Vec<&str> = listed.lines().filter(|line| line.starts_with("TCP ")).collect();
            assert!(!servers.is_empty(), "{listed}");
            assert!(
                servers
                    .iter()
                    .all(|line| line.split_whitespace().nth(2) == Some(name)),
                "{listed}"
            );

            assert_eq!(request(&net, Flow::Tcp, "client", to, answer), answer, "{name}");

            // The hash of the client leads to a backend that is being drained.
            let mut held = open();
            let other = if held.exchange().expect("a reply").letter == "a" {
                "b"
            } else {
                "a"
            };
            proxied.set(other);
            assert_eq!(request(&net, Flow::Tcp, "client", to, other), other, "{name}");
            proxied.set("ab");
        }
    });
}
