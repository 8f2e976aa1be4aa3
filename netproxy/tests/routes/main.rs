//! Tests the routes between nodes by sending packets between their pods, in network namespaces. The tests need root, `ip` and
//! `nft`; without them, they print a message and pass.

mod hint;
mod host;
mod net;
mod throughput;

use std::io::ErrorKind;
use std::net::{IpAddr, Shutdown, UdpSocket};
use std::process::Command;

use controller_runtime::WatcherEvent;
use k8s_openapi::api::core::v1::Node;
use net::{NODES, Net, Underlay, local_runtime};
use netproxy::routes::PodRoutes;

/// The size of a packet, without the headers of IP and TCP with timestamps.
const fn segment(mtu: u32, is_v4: bool) -> u32 {
    mtu - if is_v4 { 20 } else { 40 } - 20 - 12
}

#[test]
fn pods_reach_each_other_over_ipv4() {
    let Some(net) = Net::new("four", Underlay::V4) else {
        return;
    };

    let _routes = start(&net);
    every_pod_reaches_the_others(&net, 1450);
}

#[test]
fn pods_reach_each_other_over_ipv6() {
    let Some(net) = Net::new("six", Underlay::V6) else {
        return;
    };

    let _routes = start(&net);
    every_pod_reaches_the_others(&net, 1430);
}

#[test]
fn routes_follow_the_nodes() {
    let Some(net) = Net::new("both", Underlay::Both) else {
        return;
    };

    let mut routes = start(&net);
    every_pod_reaches_the_others(&net, 1450);
    other_hosts_see_the_address_of_the_node(&net);
    nodes_reach_pods(&net);
    the_ingress_proxy_is_recognized(&net);
    a_mesh_does_not_take_the_ingress_proxy_for_a_probe(&net);
    only_hosts_send_to_the_vxlan_device(&net);
    let [one, two, far] = &mut routes;

    // Nodes in the same network need no device.
    net.tell("one", one, WatcherEvent::Deleted(net.node("far")));
    assert!(!devices(&net, "one").contains("kontiki-vxlan"));

    assert_eq!(
        net.ask("pod-one", net.address("pod-far", true)),
        None,
        "the node has left"
    );

    assert!(
        net.ask("pod-one", net.address("pod-two", true)).is_some(),
        "this one has not"
    );

    net.tell("one", one, WatcherEvent::Applied(net.node("far")));

    assert!(
        net.ask("pod-one", net.address("pod-far", true)).is_some(),
        "the node has returned"
    );

    // After a restart, the kernel still has everything.
    *two = net.routes("two", true);
    net.tell("two", two, net.listed());
    every_pod_reaches_the_others(&net, 1450);
    net.tell("far", far, WatcherEvent::Deleted(net.node("one")));
    let left = net.run("far", "ip", "neigh show dev kontiki-vxlan nud permanent");

    assert!(
        left.contains("10.244.2.0") && !left.contains("10.244.1.0"),
        "{left}"
    );

    for (node, ..) in NODES {
        net.inside(node, || local_runtime().block_on(netproxy::uninstall()))
            .expect("everything can be removed");

        let rest = [
            net.run(node, "ip", "route show proto 107"),
            net.run(node, "ip", "-6 route show proto 107"),
            net.run(node, "nft", "list ruleset"),
        ];

        assert_eq!(rest.concat(), "", "left on {node}");
        assert!(!devices(&net, node).contains("kontiki"), "left on {node}");
    }
}

/// The router stands for any other machine. The packets of `pod-far` would arrive with the address of its host.
fn only_hosts_send_to_the_vxlan_device(net: &Net) {
    let node = net.address("one", true);

    let inbox = net.inside("pod-one", || {
        UdpSocket::bind("0.0.0.0:7777").expect("a free port")
    });
    inbox
        .set_read_timeout(Some(std::time::Duration::from_secs(20)))
        .expect("a timeout");

    for sender in ["router", "pod-far", "pod-two", "far"] {
        let length = u8::try_from(sender.len()).expect("a short name");
        let vxlan = [8, 0, 0, 0, 0, 0, 107, 0];
        let ethernet = [2, 0x6b, 10, 0, 1, 1, 2, 0x6b, 10, 0, 2, 1, 8, 0];
        let udp = [0x1e, 0x61, 0x1e, 0x61, 0, 8 + length, 0, 0];

        // From 10.244.3.5 to 10.244.1.5.
        let mut ip = [
            0x45,
            0,
            0,
            28 + length,
            0,
            0,
            0,
            0,
            64,
            17,
            0,
            0,
            10,
            244,
            3,
            5,
            10,
            244,
            1,
            5,
        ];
        let sum: u16 = ip
            .chunks(2)
            .map(|pair| u16::from_be_bytes([pair[0], pair[1]]))
            .sum();
        ip[10..12].copy_from_slice(&(!sum).to_be_bytes());

        let packet = [&vxlan[..], &ethernet, &ip, &udp, sender.as_bytes()].concat();

        net.inside(sender, || {
            UdpSocket::bind("0.0.0.0:0")?.send_to(&packet, (node, 8472))
        })
        .expect("the packet is sent");
    }

    let mut first = [0; 16];
    let length = inbox.recv(&mut first).expect("the packet of the host");
    assert_eq!(String::from_utf8_lossy(&first[..length]), "far");
}

/// With encryption, all packets between pods travel through WireGuard, also in the same network.
#[test]
fn packets_between_pods_are_encrypted() {
    if Command::new("wg").output().is_err() || Command::new("wireguard-go").arg("--version").output().is_err()
    {
        return net::skip("wg or wireguard-go is missing");
    }

    let Some(net) = Net::new("wg", Underlay::Encrypted) else {
        return;
    };

    let [mut one, mut two, mut far] = start(&net);
    every_pod_reaches_the_others(&net, 1420);
    the_ingress_proxy_is_recognized(&net);
    let transfers = net.run("one", "wg", "show kontiki-wg transfer");

    let busy = transfers
        .lines()
        .filter(|line| line.split('\t').skip(1).all(|bytes| bytes.len() > 5));

    assert_eq!(
        busy.count(),
        2,
        "both peers got and sent what the pods did:\n{transfers}"
    );

    // `wg` refuses the whole configuration for an invalid key or a peer without a range, and merges peers with one key.
    let copied = net.run("two", "wg", "show kontiki-wg public-key");
    let invalid = "=".repeat(44);
    let valid = "B".repeat(42) + "A=";

    for (range, key) in [
        ("10.244.9.0/24", &*invalid),
        ("192.168.0.0/24", &valid),
        ("10.244.9.0/24", copied.trim()),
    ] {
        net.tell(
            "one",
            &mut one,
            WatcherEvent::Applied(bad_node(range, "10.0.1.250", key)),
        );

        let peers = net.run("one", "wg", "show kontiki-wg endpoints");

        assert!(
            peers.lines().count() == 2 && !peers.contains("10.0.1.250"),
            "{key}: {peers}"
        );
    }

    // Without the device, for example because wireguard-go has ended, nothing is sent in plain text.
    net.run("one", "ip", "link del kontiki-wg");

    let route = net.inside("one", || {
        Command::new("ip").args(["route", "get", "10.244.2.5"]).output()
    });

    assert!(!route.expect("ip runs").status.success(), "there is no other way");

    for is_missing in [true, false] {
        assert_eq!(
            net.inside("one", || local_runtime().block_on(one.repair()))
                .expect("a new device"),
            is_missing
        );
    }

    for (node, routes) in [("one", &mut one), ("two", &mut two), ("far", &mut far)] {
        net.tell(node, routes, net.listed());
    }

    every_pod_reaches_the_others(&net, 1420);
    net.tell("one", &mut one, WatcherEvent::Deleted(net.node("two")));

    assert_eq!(
        net.ask("pod-one", net.address("pod-two", true)),
        None,
        "the node has left"
    );

    // A node that has published no key gets no packets, instead of readable ones.
    let route = net.run("one", "ip", "route get 10.244.2.5");
    assert!(route.contains("dev kontiki-wg"), "{route}");

    net.inside("one", || local_runtime().block_on(netproxy::uninstall()))
        .expect("everything can be removed");

    assert!(!devices(&net, "one").contains("kontiki"));
}

/// A server with `--no-agent` has no Node object and no pods.
#[test]
fn a_server_without_a_node_reaches_pods() {
    let Some(net) = Net::new("none", Underlay::V4) else {
        return;
    };

    let [_one, _two, _far] = start(&net);

    net.inside("two", || local_runtime().block_on(netproxy::uninstall()))
        .expect("everything can be removed");

    let mut server = net.routes("two", false);
    let others = ["one", "far"].map(|node| net.node(node)).to_vec();
    net.tell("two", &mut server, WatcherEvent::Listed(others));

    let answer = net
        .ask("two", net.address("pod-one", true))
        .expect("an answer from the same network");

    assert_eq!(answer.source, net.address("two", true));

    assert_eq!(
        net.run("two", "nft", "list tables"),
        "table ip kontiki-vxlan\n",
        "no pod's packets leave this host"
    );
}

#[test]
fn a_server_without_a_node_keeps_the_routes_of_another_program() {
    let Some(net) = Net::new("keep", Underlay::Both) else {
        return;
    };

    let ip = |words: &str| net.run("two", "ip", words);

    let repair = |server: &mut PodRoutes| {
        net.inside("two", || local_runtime().block_on(server.repair()))
            .expect("the kernel accepts it")
    };

    ip("route add blackhole 10.244.0.0/16 metric 9");
    ip("route add 10.0.0.0/8 via 10.0.1.254");

    for (family, route) in [
        ("-4", "10.244.1.0/24 via 10.0.1.254"),
        ("-4", "10.244.1.0/24 via 10.0.1.254 metric 50"),
        ("-4", "10.244.0.0/16 via 10.0.1.254"),
        ("-4", "blackhole 10.244.1.0/24"),
        ("-6", "fd00:244:0:1::/64 via fd00:1::fe"),
    ] {
        let mut server = net.routes("two", false);
        let one = || net.node("one");
        let listed = |protocol: &str| ip(&format!("{family} route show proto {protocol}"));
        ip(&format!("{family} route add {route}"));
        let kept = (listed("boot"), String::new());

        for event in [
            WatcherEvent::Listed(vec![one()]),
            WatcherEvent::Deleted(one()),
            WatcherEvent::Applied(one()),
        ] {
            net.tell("two", &mut server, event);
            assert!(!repair(&mut server), "{route}");
            assert_eq!((listed("boot"), listed("107")), kept, "{route}");
        }

        ip(&format!("{family} route del {route}"));
        assert!(repair(&mut server), "{route} is gone");

        assert!(
            net.ask("two", net.address("pod-one", family == "-4")).is_some(),
            "{route} is gone"
        );

        ip(&format!("{family} route replace {route}"));
        repair(&mut server);
        assert_eq!((listed("boot"), listed("107")), kept, "{route} is back");
        ip(&format!("{family} route del {route}"));
        net.tell("two", &mut server, WatcherEvent::Deleted(one()));
    }
}

/// Only the server is in another network. The nodes learn its address from the endpoints of the `kubernetes` Service. The
/// answers of pods pass the router, although it drops packets with their addresses.
#[test]
fn a_distant_server_without_a_node_reaches_pods() {
    let Some(net) = Net::new("away", Underlay::Both) else {
        return;
    };

    let nodes = || ["one", "two"].map(|node| net.node(node)).to_vec();
    let mut one = net.routes("one", true);
    net.tell("one", &mut one, WatcherEvent::Listed(nodes()));
    assert!(!devices(&net, "one").contains("kontiki-vxlan"));
    let mut server = net.routes("far", false);
    net.tell("far", &mut server, WatcherEvent::Listed(nodes()));

    let mut learn = |servers: &[IpAddr]| {
        net.inside("one", || local_runtime().block_on(one.on_servers(servers)))
            .expect("the kernel has VXLAN");
    };

    learn(&[net.address("far", true), net.address("two", true)]);

    let answer = net
        .ask("far", net.address("pod-one", true))
        .expect("an answer from another network");

    assert_eq!(
        answer,
        net::PodReply {
            source: net.address("far", true),
            segment: segment(1450, true)
        }
    );

    learn(&[net.address("two", true)]);

    assert!(
        !devices(&net, "one").contains("kontiki-vxlan"),
        "the server has gone"
    );

    assert_eq!(net.run("one", "ip", "rule show fwmark 0x20000/0x20000"), "");
}

/// Some networks drop packets with the addresses of pods even between neighbours.
#[test]
fn neighbours_can_use_a_tunnel() {
    let Some(net) = Net::new("drop", Underlay::Filtered) else {
        return;
    };

    let mut routes = NODES.map(|(node, ..)| net.routes(node, true));

    for ((node, ..), routes) in NODES.iter().zip(&mut routes) {
        net.tell(node, routes, net.listed());
    }

    let route = net.run("one", "ip", "route get 10.244.2.5");
    assert!(route.contains("dev kontiki-vxlan"), "{route}");

    let answer = net
        .ask("pod-one", net.address("pod-two", true))
        .expect("an answer");

    assert_eq!(
        answer,
        net::PodReply {
            source: net.address("pod-one", true),
            segment: segment(1450, true)
        }
    );

    // A server without a node learns from the annotations that it cannot reach its neighbours directly.
    net.inside("two", || local_runtime().block_on(netproxy::uninstall()))
        .expect("everything can be removed");

    let mut server = net.routes("two", false);
    net.tell("two", &mut server, WatcherEvent::Listed(vec![net.node("one")]));
    let servers = [net.address("two", true)];

    net.inside("one", || local_runtime().block_on(routes[0].on_servers(&servers)))
        .expect("the kernel has VXLAN");

    let route = net.run("two", "ip", "route get 10.244.1.5");
    assert!(route.contains("dev kontiki-vxlan"), "{route}");

    assert!(
        net.ask("two", net.address("pod-one", true)).is_some(),
        "the pod answers"
    );
}

/// A node writes its own Node object. Nothing in it may take away the routes to the other nodes.
#[test]
fn a_bad_node_does_not_stop_the_routes_to_others() {
    let Some(net) = Net::new("bad", Underlay::V4) else {
        return;
    };

    let [mut one, _two, _far] = start(&net);
    let reaches = |pod: &str| net.ask("pod-one", net.address(pod, true)).is_some();
    let routes = || net.run("one", "ip", "route show proto 107");

    net.tell(
        "one",
        &mut one,
        WatcherEvent::Applied(bad_node("10.244.2.0/25", "10.0.1.250", "")),
    );

    assert!(
        !routes().contains("/25") && reaches("pod-two"),
        "a part of another range: {}",
        routes()
    );

    net.tell("one", &mut one, WatcherEvent::Deleted(net.node("two")));

    assert!(
        routes().contains("10.244.2.0/25"),
        "the range is free now: {}",
        routes()
    );

    net.tell("one", &mut one, WatcherEvent::Applied(net.node("two")));
    assert!(!routes().contains("/25") && reaches("pod-two"), "{}", routes());

    // Both nodes need the same entry of the VXLAN device.
    let twin = bad_node("10.244.9.0/24", "10.0.2.1", "");
    net.tell("one", &mut one, WatcherEvent::Applied(twin.clone()));
    net.tell("one", &mut one, WatcherEvent::Deleted(twin));
    assert!(reaches("pod-far"), "a node with the same address has left");

    // The kernel rejects the broadcast address of the network as a gateway.
    let nodes = vec![
        bad_node("10.244.0.0/24", "10.0.1.255", ""),
        net.node("one"),
        net.node("far"),
    ];

    let listed = net.inside("one", || {
        local_runtime().block_on(one.on(WatcherEvent::Listed(nodes)))
    });

    assert!(listed.is_err_and(|error| error.to_string().contains("10.0.1.255")));

    net.inside("one", || local_runtime().block_on(one.probe()))
        .expect("that is no fault of this host");

    net.tell("one", &mut one, WatcherEvent::Applied(net.node("two")));

    assert!(
        reaches("pod-two") && reaches("pod-far"),
        "later changes are applied: {}",
        routes()
    );
}

/// Another program has the port of VXLAN. That makes a node NotReady if a server is behind the tunnel, but not for another Node
/// object, which a user may have made up.
#[test]
fn a_missing_tunnel_is_a_fault_of_the_host_only_if_it_needs_one_itself() {
    let Some(net) = Net::new("port", Underlay::V4) else {
        return;
    };

    let mut one = net.routes("one", true);
    let listed = net.listed();
    let server = net.address("far", true);

    let routes = net.inside("one", || {
        let runtime = local_runtime();
        let taken = UdpSocket::bind("0.0.0.0:8472").expect("a free port");

        runtime
            .block_on(one.on(listed))
            .expect_err("the distant node gets no routes");

        runtime
            .block_on(one.probe())
            .expect("the host needs no tunnel itself");

        let routes = net.run("one", "ip", "route show proto 107");

        runtime
            .block_on(one.on_servers(&[server]))
            .expect_err("the server gets no routes");

        let fault = runtime
            .block_on(one.probe())
            .expect_err("the host needs a tunnel");

        assert_eq!(fault.kind(), ErrorKind::AddrInUse, "{fault}");
        drop(taken);
        routes
    });

    assert!(
        routes.contains("10.244.2.0/24") && !routes.contains("10.244.3.0/24"),
        "{routes}"
    );
}

/// A node that is newer than the others.
fn bad_node(range: &str, address: &str, key: &str) -> Node {
    let node = json_tree::json!({
        "metadata": {
            "name": "bad", "creationTimestamp": "2026-01-01T00:00:00Z",
            "annotations": {"kontiki.local/wireguard-key": key},
        },
        "spec": {"podCIDRs": [range]},
        "status": {"addresses": [{"type": "InternalIP", "address": address}]},
    });

    json_tree::from_value(node).expect("a node")
}

/// Starts the routes of all nodes: first without the networks that the nodes publish, and then with them.
fn start(net: &Net) -> [PodRoutes; 3] {
    let mut routes = NODES.map(|(node, ..)| net.routes(node, true));

    for _ in 0..2 {
        for ((node, ..), routes) in NODES.iter().zip(&mut routes) {
            net.tell(node, routes, net.listed());
        }
    }

    let published = |node: &Node| {
        let annotations = node.metadata.annotations.clone().unwrap_or_default();
        annotations.get("kontiki.local/networks").cloned()
    };

    assert_eq!(
        published(&net.node("far")).as_deref(),
        Some("10.0.2.0/24,fd00:2::/64")
    );

    routes
}

/// Every pod sees the address of every other pod, and the segments have the size that fits. Between different networks, a
/// packet has `tunnel` bytes.
fn every_pod_reaches_the_others(net: &Net, tunnel: u32) {
    for (from, ..) in NODES {
        for (to, ..) in NODES.into_iter().filter(|(to, ..)| *to != from) {
            for is_v4 in [true, false] {
                let [source, target] = [from, to].map(|node| net.address(&format!("pod-{node}"), is_v4));
                let answer = net.ask(&format!("pod-{from}"), target);
                let answer = answer.unwrap_or_else(|| panic!("{source} gets no answer from {target}"));
                assert_eq!(answer.source, source, "{target} sees the address of the pod");

                if from == "far" || to == "far" {
                    assert_eq!(
                        answer.segment,
                        segment(tunnel, is_v4),
                        "from {source} to {target}"
                    );
                }
            }
        }
    }
}

/// Packets from a pod to a node in another network have the address of the pod's node, because the router would drop them
/// otherwise. In the same network they keep theirs.
fn other_hosts_see_the_address_of_the_node(net: &Net) {
    for (to, expected) in [("far", "one"), ("two", "pod-one")] {
        net.inside(to, net::serve);

        for is_v4 in [true, false] {
            let answer = net.ask("pod-one", net.address(to, is_v4)).expect("nodes answer");
            assert_eq!(answer.source, net.address(expected, is_v4), "{to}");
        }
    }
}

/// A node reaches the pods of the others, and their answers find the way back.
fn nodes_reach_pods(net: &Net) {
    let first = |is_v4: bool| -> IpAddr {
        if is_v4 { "10.244.1.0" } else { "fd00:244:0:1::" }
            .parse()
            .expect("an address")
    };

    for is_v4 in [true, false] {
        let near = net
            .ask("one", net.address("pod-two", is_v4))
            .expect("an answer in the same network");

        assert_eq!(near.source, net.address("one", is_v4));

        let far = net
            .ask("one", net.address("pod-far", is_v4))
            .expect("an answer from another network");

        assert_eq!(far.source, first(is_v4), "the address of the tunnel");
    }
}

/// On each way between nodes, the packets of the proxy keep the source and the hop limit by which a policy knows them.
fn the_ingress_proxy_is_recognized(net: &Net) {
    for pod in ["pod-two", "pod-far"] {
        let rules = "add table inet test; add chain inet test in { type filter hook input priority 0; };
            add rule inet test in ip saddr { 10.0.1.1, 10.244.1.0 } ip ttl 254 accept;
            add rule inet test in ip6 saddr { fd00:1::1, fd00:244:0:1:: } ip6 hoplimit 254 accept;
            add rule inet test in meta l4proto tcp reject with tcp reset";

        net.run(pod, "nft", rules);

        for is_v4 in [true, false] {
            let target = (net.address(pod, is_v4), net::PORT).into();

            net.inside("one", || {
                local_runtime()
                    .block_on(netproxy::policy::connect_as_ingress(target))
                    .expect(pod);

                std::net::TcpStream::connect(target).expect_err("another program of the node");
            });
        }

        net.run(pod, "nft", "delete table inet test");
    }
}

/// Istio gives the connections of a node's programs to its pods an address that is exempt from the policies of the mesh. Requests
/// through the ingress proxy got it too.
fn a_mesh_does_not_take_the_ingress_proxy_for_a_probe(net: &Net) {
    let rules =
        "add table inet mesh; add chain inet mesh probes { type nat hook postrouting priority srcnat; };
        add rule inet mesh probes meta l4proto tcp snat ip to 169.254.7.127;
        add rule inet mesh probes meta l4proto tcp snat ip6 to fd16::1";

    net.run("one", "nft", rules);

    for (is_v4, of_probes) in [(true, "169.254.7.127"), (false, "fd16::1")] {
        let pod = net.address("pod-one", is_v4);
        let probe = net.ask("one", pod).expect("an answer to a probe");
        assert_eq!(probe.source.to_string(), of_probes);

        net.inside("one", || {
            let connecting = netproxy::policy::connect_as_ingress((pod, net::PORT).into());
            let stream = local_runtime().block_on(async { connecting.await?.into_std() });
            let stream = stream.expect("a connection");
            stream.set_nonblocking(false).expect("a socket");
            stream.shutdown(Shutdown::Write).expect("a connected socket");

            let seen = std::io::read_to_string(&stream).expect("an answer");
            assert_eq!(seen, stream.local_addr().expect("an address").ip().to_string());
        });
    }

    net.run("one", "nft", "delete table inet mesh");
}

fn devices(net: &Net, host: &str) -> String {
    net.run(host, "ip", "-o link show")
}
