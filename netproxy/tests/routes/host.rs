//! Hosts with a firewall and without forwarding, and routes that other programs remove.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use json_tree::json;
use netproxy::host::{HostDestination, HostNetwork, NetworkRequirements, PodBridge};
use netproxy::model::IpRange;

use crate::net::{self, Net, POD_CIDRS, Underlay, local_runtime};
use crate::start;

fn host(bridge: Option<PodBridge>) -> HostNetwork {
    let pods = POD_CIDRS
        .iter()
        .filter_map(|range| IpRange::parse(range))
        .collect();

    HostNetwork::new(
        NetworkRequirements {
            pods,
            connects_pods: true,
            ..NetworkRequirements::default()
        },
        bridge,
    )
}

/// Prepares the host `one` for a cluster with these other hosts, in which an object publishes its port 9100.
fn prepare(net: &Net, host: &mut HostNetwork, others: Option<&[&str]>) {
    let addresses = |name: &&str| [true, false].map(|is_v4| net.address(name, is_v4));
    let hosts: Option<BTreeSet<IpAddr>> = others.map(|names| names.iter().flat_map(addresses).collect());
    let published = others.map(|_| {
        addresses(&"one")
            .map(|address| HostDestination::tcp(address, 9100))
            .into()
    });
    let faults = net.inside("one", || local_runtime().block_on(host.prepare(hosts, published)));

    // This kernel may lack br_netfilter.
    assert!(
        faults.iter().all(|fault| fault.cause.contains("br_netfilter")),
        "{faults:?}"
    );
}

#[test]
fn a_host_with_a_firewall_is_opened_for_pods_until_the_uninstall() {
    if std::process::Command::new("iptables-nft")
        .arg("--version")
        .output()
        .is_err()
    {
        return net::skip("iptables is missing");
    }

    let Some(net) = Net::new("wall", Underlay::Both) else {
        return;
    };

    let _routes = start(&net);
    let mut host = host(None);
    let mut prepare = || prepare(&net, &mut host, None);
    let reaches = |to: &str, is_v4| net.ask("pod-one", net.address(to, is_v4)).is_some();
    let mut programs = vec![("iptables-nft", true), ("ip6tables-nft", false)];

    if std::path::Path::new("/proc/net/ip_tables_names").exists() {
        programs.push(("iptables-legacy", true));
    }

    net.run(
        "one",
        "sysctl",
        "-w net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0",
    );

    for (program, is_v4) in &programs {
        net.run("one", program, "-P FORWARD DROP");
        net.run("one", program, "-A INPUT -p tcp -j ACCEPT");
        net.run("one", program, "-P INPUT ACCEPT");
        prepare();

        assert!(
            reaches("pod-two", *is_v4) && reaches("pod-far", *is_v4),
            "{program}"
        );

        assert!(
            !net.run("one", program, "-S").contains("KONTIKI-INPUT"),
            "an open chain stays as it is"
        );

        // A reload of the firewall, with a restriction that has to hold.
        net.run("one", program, "-F");

        net.run(
            "one",
            program,
            &format!("-A FORWARD -d {} -j REJECT", net.address("pod-far", *is_v4)),
        );

        prepare();

        assert!(
            reaches("pod-two", *is_v4) && !reaches("pod-far", *is_v4),
            "{program}"
        );

        net.run("one", program, "-D FORWARD 1");
        let before = net.run("one", &format!("{program}-save"), "-c");
        prepare();

        let counted = |saved: &str| {
            saved
                .lines()
                .filter(|line| line.contains("-A KONTIKI"))
                .any(|line| !line.starts_with("[0:0]"))
        };

        assert!(
            counted(&before) && counted(&net.run("one", &format!("{program}-save"), "-c")),
            "right rules are not written again"
        );
    }

    net.inside("one", || local_runtime().block_on(netproxy::uninstall()))
        .expect("everything can be removed");

    for (program, _) in programs {
        let left = net.run("one", program, "-S");

        assert!(
            left.contains("-P FORWARD DROP") && !left.contains("KONTIKI"),
            "{left}"
        );
    }
}

#[test]
fn removed_routes_and_devices_come_back() {
    let Some(net) = Net::new("lost", Underlay::Both) else {
        return;
    };

    let [mut one, _two, _far] = start(&net);

    let mut repair = || {
        net.inside("one", || local_runtime().block_on(one.repair()))
            .expect("the kernel accepts it")
    };

    for damage in [
        "route flush proto 107",
        "-6 route flush proto 107",
        "link set kontiki-vxlan down",
        "neigh flush dev kontiki-vxlan nud permanent",
        "link del kontiki-vxlan",
        "-6 addr flush dev kontiki-vxlan",
    ] {
        assert!(!repair(), "nothing is missing before: {damage}");
        net.run("one", "ip", damage);
        assert!(repair(), "{damage}");

        for (pod, is_v4) in [
            ("pod-two", true),
            ("pod-two", false),
            ("pod-far", true),
            ("pod-far", false),
        ] {
            assert!(
                net.ask("pod-one", net.address(pod, is_v4)).is_some(),
                "{pod} after {damage}"
            );
        }
    }
}

#[test]
fn the_way_back_to_a_server_comes_back() {
    let Some(net) = Net::new("rule", Underlay::Both) else {
        return;
    };

    let [mut one, _two, _far] = start(&net);
    let server = [net.address("far", true)];

    net.inside("one", || local_runtime().block_on(one.on_servers(&server)))
        .expect("the kernel has VXLAN");

    let mut repair = || {
        net.inside("one", || local_runtime().block_on(one.repair()))
            .expect("the kernel accepts it")
    };

    let way = || net.run("one", "ip", "route get 10.0.2.1 mark 0x20000");

    for damage in ["rule del table 107", "route flush table 107"] {
        assert!(!repair(), "nothing is missing before: {damage}");
        net.run("one", "ip", damage);
        assert!(repair() && way().contains("kontiki-vxlan"), "{damage}: {}", way());
    }
}

#[test]
fn the_ports_of_a_node_are_open_for_the_hosts_of_the_cluster_only() {
    if std::process::Command::new("iptables-nft")
        .arg("--version")
        .output()
        .is_err()
    {
        return net::skip("iptables is missing");
    }

    let Some(net) = Net::new("port", Underlay::Both) else {
        return;
    };

    let _routes = start(&net);

    let _listeners = net.inside("one", || {
        [10_250, 22, 9100, 30_080].map(|port| TcpListener::bind(("::", port)).expect("a free port"))
    });

    let connects = |from: &str, port| {
        let to = SocketAddr::new(net.address("one", true), port);

        net.inside(from, || {
            TcpStream::connect_timeout(&to, Duration::from_secs(5)).is_ok()
        })
    };

    let native = "add table inet filter ; add chain inet filter input { type filter hook input priority 0 ; } ; \
                  add chain inet filter forward { type filter hook forward priority 0 ; policy drop ; } ; \
                  add rule inet filter input icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept ; \
                  add rule inet filter input counter reject with tcp reset ; add rule inet filter input drop";

    let iptables = "-A INPUT -j REJECT";

    for (program, closing, opening) in [
        ("iptables-nft", iptables, "-F"),
        ("nft", native, "delete table inet filter"),
    ] {
        net.run("one", program, closing);
        let before = net.run("one", "nft", "--stateless list ruleset");
        prepare(&net, &mut host(None), Some(&["two", "far"]));

        assert!(
            connects("two", 10_250) && !connects("two", 22) && !connects("two", 9100),
            "{program}"
        );

        for (port, is_open) in [(22, false), (9100, true), (10_250, true), (30_080, true)] {
            assert_eq!(connects("pod-one", port), is_open, "{program}: a pod at {port}");
        }

        assert!(
            net.ask("one", net.address("pod-one", true)).is_some(),
            "{program}: the answer to a probe"
        );

        for (pod, is_v4) in [("pod-two", false), ("pod-far", true)] {
            assert!(
                net.ask(pod, net.address("pod-one", is_v4)).is_some(),
                "{program}: {pod}"
            );
        }

        // A start without a server, and one that finds everything right.
        let opened = net.run("one", "nft", "--stateless --handle list ruleset");
        prepare(&net, &mut host(None), None);
        prepare(&net, &mut host(None), Some(&["two", "far"]));
        assert_eq!(net.run("one", "nft", "--stateless --handle list ruleset"), opened);
        prepare(&net, &mut host(None), Some(&["far"]));

        assert!(
            !connects("two", 10_250) && connects("far", 10_250),
            "{program}: a host has left"
        );

        if program == "nft" {
            net.inside("one", || local_runtime().block_on(netproxy::uninstall()))
                .expect("everything can be removed");

            let left = net.run("one", "nft", "--stateless list table inet filter");
            assert!(before.contains(&left), "{left}");
        }

        net.run("one", program, opening);
    }
}

#[test]
fn the_bridge_comes_back_with_its_pods() {
    let Some(net) = Net::new("bridge", Underlay::Both) else {
        return;
    };

    let _routes = start(&net);
    let folder = std::env::temp_dir().join(format!("netproxy-bridge-{}", std::process::id()));

    let bridge = PodBridge {
        configuration: folder.join("list"),
        results: folder.join("results"),
    };

    let ranges = json!([[{"subnet": "10.244.1.0/24"}], [{"subnet": "fd00:244:0:1::/64"}]]);
    let configuration = json!({"name": "kontiki", "plugins": [{"ipam": {"ranges": ranges}}]});
    let interfaces = json!([{"name": "cni0", "mac": "02:00:00:00:00:07"}, {"name": "veth1"}]);
    let result = json!({"networkName": "kontiki", "result": {"interfaces": interfaces}});
    std::fs::create_dir_all(&bridge.results).expect("a folder");
    std::fs::write(&bridge.configuration, configuration.to_string()).expect("a file");
    std::fs::write(bridge.results.join("pod"), result.to_string()).expect("a file");
    let mut host = host(Some(bridge));

    // The pod's device has been the gateway itself. The second pair belongs to another program.
    for words in [
        "link set cni0 down",
        "addr flush dev cni0",
        "link set cni0 name veth1",
        "link add veth2 type veth",
    ] {
        net.run("one", "ip", words);
    }

    for damage in [
        "link show",
        "-4 addr flush dev cni0",
        "route flush dev cni0",
        "link set cni0 down",
        "link set veth1 nomaster",
        "link del cni0",
    ] {
        net.run("one", "ip", damage);
        prepare(&net, &mut host, None);

        for is_v4 in [true, false] {
            // A new port of a bridge drops packets for a moment.
            let answer = (0..10).find_map(|_| net.ask("pod-one", net.address("pod-two", is_v4)));
            assert!(answer.is_some(), "{damage}: {}", net.run("one", "ip", "addr"));
        }
    }

    let ports = net.run("one", "ip", "-d -o link show master cni0");

    assert!(
        ports.lines().count() == 1 && ports.contains("hairpin on"),
        "{ports}"
    );

    std::fs::remove_dir_all(folder).expect("removes");
}
