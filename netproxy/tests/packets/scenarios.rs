//! Sequences of changes and requests, which the table of cases cannot express.

use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use netproxy::model::IpFamily;

use crate::net::{FAMILIES, Net};
use crate::proxiers::{ProxierFixture, TestedProxier};
use crate::request::{Connection, Datagrams, Flow, next_port, once, outcome, request};
use crate::service::{AFFINITY, LOW_NODE_PORT, NODE_PORT};

/// Attempts until a datagram reaches the new backend. The first one may still belong to the old flow and be lost.
const DATAGRAMS_LOST_MAX: usize = 3;
/// With two backends that are selected at random, all of 16 selections are the same once in 65,000 tests.
const CHOICES_MAX: usize = 16;

/// Runs every scenario and returns the errors.
pub fn run<P: TestedProxier>(net: &Net, proxied: &mut ProxierFixture<'_, P>) -> Vec<String> {
    let mut wrong = Vec::new();

    for family in FAMILIES {
        let stories = [
            (
                "a removed backend keeps its connections",
                a_removed_backend_keeps_connections(net, proxied, family),
            ),
            (
                "datagrams reach new backends",
                datagrams_reach_new_backends(net, proxied, family),
            ),
            (
                "datagrams keep a backend",
                datagrams_keep_a_remaining_backend(net, proxied, family),
            ),
            (
                "datagrams keep a serving backend",
                datagrams_keep_a_backend_that_still_serves(net, proxied, family),
            ),
            (
                "datagrams follow a missed change",
                datagrams_follow_a_missed_change(net, proxied, family),
            ),
            (
                "a node port keeps connections",
                a_node_port_outlasts_a_change_of_the_port(net, proxied, family),
            ),
            (
                "two Services want one address",
                one_service_gets_an_address(net, proxied, family),
            ),
            (
                "a port is used again",
                a_port_reaches_a_service_and_then_its_backend(net, proxied, family),
            ),
            ("affinity ends", affinity_ends(net, proxied, family)),
            (
                "a restart interrupts nothing",
                a_restart_interrupts_nothing(net, proxied, family),
            ),
            (
                "a restart finds every node port",
                a_restart_finds_every_node_port(net, proxied, family),
            ),
        ];

        for (title, result) in stories {
            wrong.extend(result.err().map(|why| format!("{title} over {family:?}: {why}")));
        }
    }

    wrong.extend(
        node_ports_use_new_addresses(net, proxied)
            .err()
            .map(|why| format!("node ports use new addresses: {why}")),
    );

    wrong.extend(
        affinity_outlasts_a_restart(net, proxied)
            .err()
            .map(|why| format!("affinity outlasts a restart: {why}")),
    );

    wrong.extend(
        a_held_address_has_no_node_ports(net, proxied)
            .err()
            .map(|why| format!("a held address has no node ports: {why}")),
    );

    wrong.extend(
        a_probe_changes_nothing(net, proxied)
            .err()
            .map(|why| format!("a probe changes nothing: {why}")),
    );

    wrong.extend(loopback_is_private(net).err());
    wrong.extend(packets_for_the_node_have_no_mark(net).err());
    proxied.set("");
    wrong.extend(proxied.leftovers());
    wrong
}

/// The packet in a VXLAN packet inherits its mark, and would get the node's address on its way to a pod.
fn packets_for_the_node_have_no_mark(net: &Net) -> Result<(), String> {
    let chain = "add chain ip marks input { type filter hook input priority 200; meta mark != 0 drop; }";
    net.on_node("nft", &format!("add table ip marks; {chain}"));

    let answer = request(
        net,
        Flow::Udp,
        "client",
        net.destination("node", IpFamily::V4),
        "n kept",
    );

    net.on_node("nft", "delete table ip marks");

    if answer == "n kept" {
        Ok(())
    } else {
        Err(format!("a packet for the node keeps its mark: {answer}"))
    }
}

/// With `route_localnet`, which host ports switch on, the kernel accepts packets of pods for the node's loopback addresses.
fn loopback_is_private(net: &Net) -> Result<(), String> {
    let socket = net
        .inside("node", || UdpSocket::bind("0.0.0.0:0"))
        .expect("a socket");

    let port = socket.local_addr().expect("an address").port();

    let shell = |host: &str, script: &str| {
        let status = net.inside(host, || Command::new("sh").args(["-ec", script]).status());
        assert!(status.expect("a shell").success(), "{script}");
    };

    let accept = |device: &str, on: u8| format!("echo {on} >/proc/sys/net/ipv4/conf/{device}/route_localnet");

    let send = |host: &str, to: &str| {
        net.inside(host, || {
            UdpSocket::bind("0.0.0.0:0")?.send_to(to.as_bytes(), (to, port))
        })
        .expect("sent");
    };

    shell("node", &accept("cni0", 1));

    shell(
        "a",
        &format!(
            "{}; ip addr del 127.0.0.1/8 dev lo; ip route add 127.0.0.0/8 via 10.244.0.1",
            accept("eth0", 1)
        ),
    );

    // The datagrams take one way, so the second one arrives after the first.
    let sent = [("a", "127.0.0.2"), ("a", "10.244.0.1"), ("node", "127.0.0.3")];
    sent.iter().for_each(|(host, to)| send(host, to));

    socket
        .set_read_timeout(Some(Duration::from_secs(10)))
        .expect("a timeout");

    let mut arrived = [(); 2].map(|()| {
        let mut bytes = [0; 16];
        let length = socket.recv(&mut bytes).unwrap_or(0);
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    });

    shell(
        "a",
        &format!(
            "ip route del 127.0.0.0/8; ip addr add 127.0.0.1/8 dev lo; {}",
            accept("eth0", 0)
        ),
    );

    shell("node", &accept("cni0", 0));
    arrived.sort();

    if arrived == ["10.244.0.1", "127.0.0.3"] {
        Ok(())
    } else {
        Err(format!("loopback is private: got {arrived:?}"))
    }
}

/// A removed backend gets no new connections and keeps its existing ones, even if it was the last backend.
fn a_removed_backend_keeps_connections<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    let to = net.destination("cluster", family);
    proxied.set("a");

    let mut connection = net
        .inside("client", || Connection::open(to))
        .map_err(|error| outcome(&error))?;

    for (service, answer) in [("b", "b node"), ("-", "refused"), ("bc", "bc node")] {
        proxied.set(service);
        expect(&request(net, Flow::Tcp, "client", to, answer), answer)?;

        let seen = connection
            .exchange()
            .map_err(|error| format!("while {service:?}: {error}"))?;

        expect(&seen.letter, "a")?;
    }

    drop(connection);
    proxied.wait_until_drained()
}

/// The replies of a direct connection are not taken for those of an earlier connection from the same port to the Service.
fn a_port_reaches_a_service_and_then_its_backend<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    if !P::SHARES_PORTS {
        return Ok(());
    }

    proxied.set("a");
    let port = next_port();

    for to in ["cluster", "a"] {
        let reply = net.inside("b", || {
            Connection::open_from(port, net.destination(to, family))?.exchange()
        });

        expect(
            &reply
                .map_err(|error| format!("to {to}: {}", outcome(&error)))?
                .letter,
            "a",
        )?;
    }

    Ok(())
}

/// UDP flows go to another backend when theirs is removed, and to the first backend when a Service gets one.
fn datagrams_reach_new_backends<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    for to in ["cluster", "nodeport", "external"] {
        let to = net.destination(to, family);
        proxied.set("-");

        let flow = net
            .inside("client", || Datagrams::open(to))
            .map_err(|error| outcome(&error))?;

        for (service, answer) in [
            ("-", "refused"),
            ("a", "a"),
            ("b", "b"),
            ("-", "refused"),
            ("c", "c"),
        ] {
            proxied.set(service);
            let mut seen = String::new();

            for _ in 0..DATAGRAMS_LOST_MAX {
                seen = flow
                    .exchange()
                    .map_or_else(|error| outcome(&error), |seen| seen.letter);

                if seen == answer {
                    break;
                }
            }

            expect(&seen, answer).map_err(|why| format!("{to}, {service:?}: {why}"))?;
        }
    }

    Ok(())
}

/// A UDP flow stays with its backend while the other backends of the Service come and go.
fn datagrams_keep_a_remaining_backend<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    for to in ["cluster", "nodeport"] {
        let to = net.destination(to, family);
        proxied.set("a");

        let flow = net
            .inside("client", || Datagrams::open(to))
            .map_err(|error| outcome(&error))?;

        for service in ["a"].into_iter().chain(["ab", "ac"].repeat(4)) {
            proxied.set(service);

            let seen = flow
                .exchange()
                .map_or_else(|error| outcome(&error), |seen| seen.letter);

            expect(&seen, "a").map_err(|why| format!("{to}, {service:?}: {why}"))?;
        }
    }

    Ok(())
}

/// A UDP flow stays with an endpoint that terminates, or that a policy or a hint excludes, until that endpoint is removed.
fn datagrams_keep_a_backend_that_still_serves<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    for service in ["ac c-terminating", "ac internal-local", "ac same-zone"] {
        proxied.set("c");

        let flow = net
            .inside("client", || Datagrams::open(net.destination("cluster", family)))
            .map_err(|error| outcome(&error))?;

        let reaches = |letter| {
            let reply = (0..DATAGRAMS_LOST_MAX).find_map(|_| flow.exchange().ok());
            expect(&reply.ok_or("no reply")?.letter, letter).map_err(|why| format!("{service:?}: {why}"))
        };

        reaches("c")?;
        proxied.set(service);
        reaches(if P::KEEPS_FLOWS { "c" } else { "a" })?;

        proxied.take_deleted_flows();
        proxied.set("a");
        reaches("a")?;

        if P::KEEPS_FLOWS && proxied.take_deleted_flows() == 0 {
            return Err(format!("{service:?}: the deleted flow was not counted"));
        }
    }

    Ok(())
}

/// A UDP flow leaves a backend that was removed while the proxy was stopped.
fn datagrams_follow_a_missed_change<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    proxied.set("a");
    let mut flows = Vec::new();

    for to in ["cluster", "nodeport", "external"] {
        let flow = net
            .inside("client", || Datagrams::open(net.destination(to, family)))
            .map_err(|error| outcome(&error))?;

        expect(&flow.exchange().map_err(|error| outcome(&error))?.letter, "a")?;
        flows.push(flow);
    }

    proxied.change_while_stopped("b");
    proxied.restart();

    for flow in flows {
        let reply = (0..DATAGRAMS_LOST_MAX).find_map(|_| flow.exchange().ok());
        expect(&reply.ok_or("no reply")?.letter, "b")?;
    }

    Ok(())
}

/// IPVS mode once removed the virtual server of the node port, and added it again.
fn a_node_port_outlasts_a_change_of_the_port<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    proxied.set("a");
    let to = net.destination("nodeport", family);

    let mut connection = net
        .inside("client", || Connection::open(to))
        .map_err(|error| outcome(&error))?;

    proxied.set("b other-port");

    expect(
        &connection.exchange().map_err(|error| outcome(&error))?.letter,
        "a",
    )
}

/// Client affinity ends after the timeout of the Service.
fn affinity_ends<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    let to = net.destination("cluster", family);
    proxied.set("ab affinity");
    let first = net.inside("client", || once(Flow::Tcp, to))?;

    for _ in 0..CHOICES_MAX {
        std::thread::sleep(proxied.proxier().affinity_after_close() + AFFINITY * 2);

        if net.inside("client", || once(Flow::Tcp, to))? != first {
            return Ok(());
        }
    }

    Err(format!("always {first:?}"))
}

/// Connections survive a restart of the proxy, which then applies the changes that it missed.
fn a_restart_interrupts_nothing<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    let to = net.destination("cluster", family);
    proxied.set("a");

    let mut connection = net
        .inside("client", || Connection::open(to))
        .map_err(|error| outcome(&error))?;

    proxied.restart();
    let seen = connection.exchange().map_err(|error| outcome(&error))?;
    expect(&seen.letter, "a")?;
    expect(&request(net, Flow::Tcp, "client", to, "a node"), "a node")?;
    proxied.change_while_stopped("bc");
    proxied.restart();
    expect(&request(net, Flow::Tcp, "client", to, "bc node"), "bc node")?;
    let seen = connection.exchange().map_err(|error| outcome(&error))?;
    expect(&seen.letter, "a")
}

/// The range of node ports is a setting, so the number of a port does not tell whose virtual server it is.
fn a_restart_finds_every_node_port<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    let to = (net.address("node", family), LOW_NODE_PORT).into();
    proxied.set("a low-port");

    for (service, answer) in [("b low-port", "b node"), ("b", "refused")] {
        proxied.change_while_stopped(service);
        proxied.restart();
        expect(&request(net, Flow::Tcp, "client", to, answer), answer)?;
    }

    Ok(())
}

/// A node port is available at addresses that the node gets later.
fn node_ports_use_new_addresses<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
) -> Result<(), String> {
    proxied.set("ab");
    net.add_node_address("192.0.2.77/24");
    proxied.maintain();

    let to = (std::net::Ipv4Addr::new(192, 0, 2, 77), NODE_PORT).into();
    expect(&request(net, Flow::Tcp, "client", to, "ab node"), "ab node")
}

/// The node that announces an address from the pool has it on its network card, like its own addresses.
fn a_held_address_has_no_node_ports<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
) -> Result<(), String> {
    proxied.set("ab announced");
    let held = net.destination("balancer", IpFamily::V4);
    let own = net.destination("nodeport", IpFamily::V4);
    net.add_node_address(&format!("{}/32", held.ip()));
    proxied.maintain();

    let cases = [
        (held, "ab node"),
        (own, "ab node"),
        ((held.ip(), NODE_PORT).into(), "refused"),
    ];

    let result = cases
        .into_iter()
        .try_for_each(|(to, answer)| expect(&request(net, Flow::Tcp, "client", to, answer), answer));

    net.on_node("ip", &format!("addr del {}/32 dev to-client", held.ip()));
    result
}

/// The probe runs while the kernel still has the last rules that it accepted.
fn a_probe_changes_nothing<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
) -> Result<(), String> {
    proxied.set("ab");
    proxied.probe().map_err(|error| error.to_string())?;

    expect(
        &request(
            net,
            Flow::Tcp,
            "client",
            net.destination("cluster", IpFamily::V4),
            "ab node",
        ),
        "ab node",
    )
}

/// The first of two Services with the same external address gets it, and the other one gets it back.
fn one_service_gets_an_address<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
    family: IpFamily,
) -> Result<(), String> {
    proxied.set("a");

    for (rival, answer) in [("b", "b"), ("ab", "ab"), ("", "a")] {
        proxied.set_rival(rival);

        expect(
            &request(
                net,
                Flow::Tcp,
                "client",
                net.destination("external", family),
                answer,
            ),
            answer,
        )?;
    }

    // Both had `a` as a backend, and its connections to itself still work.
    expect(
        &request(net, Flow::Tcp, "a", net.destination("cluster", family), "a node"),
        "a node",
    )
}

fn affinity_outlasts_a_restart<P: TestedProxier>(
    net: &Net,
    proxied: &mut ProxierFixture<'_, P>,
) -> Result<(), String> {
    proxied.set("abc long-affinity");

    let ask = |from, family| {
        net.inside(from, || once(Flow::Tcp, net.destination("cluster", family)))
            .map(|reply| reply.letter)
    };

    let backends = || {
        ["client", "a", "b", "c"]
            .into_iter()
            .flat_map(|from| FAMILIES.map(|family| ask(from, family)))
            .collect::<Result<String, _>>()
    };

    let before = backends()?;
    proxied.restart();
    expect(&backends()?, &before)
}

fn expect(seen: &str, wanted: &str) -> Result<(), String> {
    if seen == wanted {
        Ok(())
    } else {
        Err(format!("expected {wanted}, got {seen}"))
    }
}
