//! Checks the commands for changes of Services, in a short notation.

use std::time::Duration;

use super::super::objects;
use super::*;
use crate::model::{Frontend, FrontendBackends, IpFamily, ServicePort};

/// Parses a Service: `web` or `dns` (TCP or UDP port 80 of 10.96.0.7), then the last octets of its backends, `reject`
/// or `drop`, then flags: `x` for an address of the pool, `n` for a node port, `l` for `externalTrafficPolicy: Local`, and
/// `s` for client affinity. An empty text is a missing Service.
fn frontends(text: &str) -> Vec<Frontend> {
    let mut text = text.split(' ').filter(|word| !word.is_empty());

    let Some(name) = text.next() else {
        return Vec::new();
    };

    let to = match text.next().expect("backends") {
        "reject" => FrontendBackends::Reject,
        "drop" => FrontendBackends::Drop,
        octets => FrontendBackends::To(octets.split(',').map(backend).collect()),
    };

    let flags: Vec<&str> = text.collect();

    let protocol = if name == "dns" {
        Protocol::Udp
    } else {
        Protocol::Tcp
    };

    let announced: Vec<IpAddr> = flags
        .contains(&"x")
        .then(|| address("203.0.113.9"))
        .into_iter()
        .collect();

    vec![Frontend {
        service: id(name),
        port: ServicePort {
            name: String::new(),
            protocol,
            port: 80,
            node_port: flags.contains(&"n").then_some(30_080),
        },
        family: IpFamily::V4,
        cluster: vec![address("10.96.0.7")],
        external: announced.clone(),
        announced,
        guard: None,
        affinity: flags.contains(&"s").then_some(Duration::from_secs(60)),
        internal: to.clone(),
        outside: to.clone(),
        anywhere: to,
        external_local: flags.contains(&"l"),
    }]
}

fn backend(octet: &str) -> SocketAddr {
    format!("10.244.0.{octet}:8080").parse().expect("an address")
}

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn id(name: &str) -> ServiceId {
    ServiceId {
        namespace: "ns".into(),
        name: name.into(),
    }
}

fn compiled(text: &str) -> IpvsObjects {
    let node = BTreeSet::from([address("192.0.2.1"), address("2001:db8::1")]);
    objects(&frontends(text), &node)
}

fn name_of(text: &str) -> &str {
    text.split(' ').next().unwrap_or_default()
}

#[derive(Default)]
struct Kernel(IpvsLedger);

impl Kernel {
    /// Checks the commands for the change of one Service from `old` to `new`.
    fn check(&mut self, old: &str, new: &str, wanted: &str) {
        let name = if new.is_empty() {
            name_of(old)
        } else {
            name_of(new)
        };

        let commands = self.0.change(&id(name), &compiled(old), &compiled(new));
        assert_eq!(shown(&commands), wanted, "{old:?} → {new:?}");
    }
}

fn shown(commands: &[IpvsCommand]) -> String {
    let key = |key: &VirtualServerKey| format!("{}{}", &key.protocol.name()[..1], key.address);

    let octet = |backend: &SocketAddr| {
        backend
            .ip()
            .to_string()
            .rsplit('.')
            .next()
            .unwrap_or_default()
            .to_owned()
    };

    let text = commands.iter().map(|command| match command {
        IpvsCommand::AddElement(element) => {
            let element = element.change(true).element;
            format!("+{}({element})", element.set)
        }
        IpvsCommand::RemoveElement(element) => {
            let element = element.change(true).element;
            format!("-{}({element})", element.set)
        }
        IpvsCommand::AddServer(server, with) => {
            format!(
                "+{}{}",
                key(server),
                if with.affinity.is_some() { " sticky" } else { "" }
            )
        }
        IpvsCommand::EditServer(server, with) => {
            format!(
                "={}{}",
                key(server),
                if with.affinity.is_some() {
                    " sticky"
                } else {
                    " free"
                }
            )
        }
        IpvsCommand::RemoveServer(server) => format!("-{}", key(server)),
        IpvsCommand::AddBackend(_, backend) => format!("+{}", octet(backend)),
        IpvsCommand::ReviveBackend(_, backend) => format!("^{}", octet(backend)),
        IpvsCommand::DrainBackend(_, backend) => format!("~{}", octet(backend)),
        IpvsCommand::RemoveBackend(_, backend) => format!("-{}", octet(backend)),
        IpvsCommand::AddAddress(address) => format!("+{address}"),
        IpvsCommand::RemoveAddress(address) => format!("-{address}"),
    });

    text.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_service_is_created_changed_and_deleted() {
    let mut kernel = Kernel::default();

    kernel.check(
        "",
        "web 5",
        "+cluster-ips(10.96.0.7) +own-ips(10.96.0.7) +loops(10.244.0.5 . 10.244.0.5) +t10.96.0.7:80 +5 +10.96.0.7",
    );

    kernel.check("web 5", "web 5", "");
    kernel.check("web 5", "web 5,6", "+loops(10.244.0.6 . 10.244.0.6) +6");
    kernel.check("web 5,6", "web 5,6 s", "=t10.96.0.7:80 sticky");
    kernel.check("web 5,6 s", "web 5,6", "=t10.96.0.7:80 free");

    kernel.check(
        "web 5,6",
        "",
        "-10.96.0.7 -t10.96.0.7:80 -cluster-ips(10.96.0.7) -own-ips(10.96.0.7) \
         -loops(10.244.0.5 . 10.244.0.5) -loops(10.244.0.6 . 10.244.0.6)",
    );

    assert!(kernel.0.draining().is_empty());
}

#[test]
fn a_removed_backend_keeps_its_connections_until_they_end() {
    let mut kernel = Kernel::default();
    kernel.0.change(&id("web"), &compiled(""), &compiled("web 5,6"));
    kernel.check("web 5,6", "web 6", "~5 -loops(10.244.0.5 . 10.244.0.5)");
    kernel.check("web 6", "web reject", "~6 -loops(10.244.0.6 . 10.244.0.6)");
    kernel.check("web reject", "web 5", "+loops(10.244.0.5 . 10.244.0.5) ^5");
    let key = *kernel.0.draining().keys().next().expect("6 is being drained");
    assert_eq!(shown(&kernel.0.drained(key, &BTreeSet::from([backend("5")]))), "");

    assert_eq!(
        shown(
            &kernel
                .0
                .drained(key, &BTreeSet::from([backend("5"), backend("6")]))
        ),
        "-6"
    );

    assert!(kernel.0.draining().is_empty());

    // UDP backends are not drained.
    kernel.0.change(&id("dns"), &compiled(""), &compiled("dns 5,6"));
    kernel.check("dns 5,6", "dns 6", "-5");
}

#[test]
fn packets_without_a_backend_are_rejected_or_dropped() {
    let mut kernel = Kernel::default();
    kernel.0.change(&id("web"), &compiled(""), &compiled("web 5 x"));
    kernel.check("web 5 x", "web reject x", "~5 ~5 -loops(10.244.0.5 . 10.244.0.5)");

    kernel.check(
        "web reject x",
        "web drop x",
        "+silent(10.96.0.7 . 6 . 80) +silent-outside(203.0.113.9 . 6 . 80)",
    );
}

#[test]
fn a_node_port_has_a_server_at_every_address_of_the_node() {
    let mut kernel = Kernel::default();
    kernel.0.change(&id("web"), &compiled(""), &compiled("web 5"));
    kernel.check("web 5", "web 5 n", "+t192.0.2.1:30080 +5");
    kernel.check("web 5 n", "web 5 n l", "+keep-source(192.0.2.1 . 6 . 30080)");
}

#[test]
fn a_shared_object_is_removed_with_its_last_user() {
    let mut kernel = Kernel::default();
    kernel.0.change(&id("web"), &compiled(""), &compiled("web 5 x"));
    kernel.check("", "dns 5 x", "+u10.96.0.7:80 +5 +u203.0.113.9:80 +5");
    kernel.check("web 5 x", "", "-t10.96.0.7:80 -t203.0.113.9:80");

    // Of two Services that want the same virtual server, the first one gets it.
    kernel.0.change(&id("web"), &compiled(""), &compiled("web 5 x"));
    let second = kernel.0.change(&id("other"), &compiled(""), &compiled("web 6 x"));
    assert_eq!(shown(&second), "+loops(10.244.0.6 . 10.244.0.6)");
    let second = kernel.0.change(&id("other"), &compiled("web 6 x"), &compiled(""));
    assert_eq!(shown(&second), "-loops(10.244.0.6 . 10.244.0.6)");
}

/// The second Service used to add its backends to a virtual server that did not exist any more.
#[test]
fn a_waiting_service_creates_the_server_that_its_owner_released() {
    let mut kernel = Kernel::default();
    kernel.0.change(&id("web"), &compiled(""), &compiled("web 5"));
    kernel.0.change(&id("other"), &compiled(""), &compiled("web 6"));
    let released = kernel.0.change(&id("web"), &compiled("web 5"), &compiled(""));
    assert_eq!(shown(&released), "-t10.96.0.7:80 -loops(10.244.0.5 . 10.244.0.5)");

    let taken = kernel
        .0
        .change(&id("other"), &compiled("web 6"), &compiled("web 7"));

    assert_eq!(
        shown(&taken),
        "+loops(10.244.0.7 . 10.244.0.7) +t10.96.0.7:80 +7 -loops(10.244.0.6 . 10.244.0.6)"
    );
}

#[test]
fn a_restart_changes_only_differences() {
    let wanted = [(id("web"), compiled("web 5,6 x"))];

    let server = |octets: &[&str]| VirtualServer {
        backends: octets.iter().map(|octet| backend(octet)).collect(),
        ..VirtualServer::default()
    };

    let key = |text: &str| VirtualServerKey {
        protocol: Protocol::Tcp,
        address: text.parse().expect("an address"),
    };

    let found = InstalledObjects {
        servers: BTreeMap::from([
            (
                key("10.96.0.7:80"),
                (server(&["5"]), BTreeSet::from([backend("6"), backend("7")])),
            ),
            (key("10.96.0.8:80"), (server(&["5"]), BTreeSet::new())),
        ]),
        addresses: BTreeSet::from([address("10.96.0.7"), address("10.96.0.8")]),
    };

    let (ledger, commands) = IpvsLedger::new(found, &wanted);

    let without_members: Vec<IpvsCommand> = commands
        .into_iter()
        .filter(|command| !matches!(command, IpvsCommand::AddElement(_)))
        .collect();

    assert_eq!(
        shown(&without_members),
        "^6 +t203.0.113.9:80 +5 +6 +203.0.113.9 -10.96.0.8 -t10.96.0.8:80"
    );

    assert_eq!(
        ledger.draining().values().next(),
        Some(&BTreeSet::from([backend("7")]))
    );
}
