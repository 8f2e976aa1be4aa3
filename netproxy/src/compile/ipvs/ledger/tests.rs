//! Checks the commands for changes of Services.

use std::time::Duration;

use super::super::objects;
use super::*;
use crate::model::{Frontend, FrontendBackends, IpFamily, ServicePort};

const NO_COMMANDS: [&str; 0] = [];

/// A Service at port 80 of 10.96.0.7.
#[derive(Debug, Clone)]
struct TestService {
    protocol: Protocol,
    backends: FrontendBackends,
    has_pool_address: bool,
    node_port: Option<u16>,
    is_external_local: bool,
    affinity: Option<Duration>,
}

impl TestService {
    fn new(protocol: Protocol, backends: FrontendBackends) -> Self {
        Self {
            protocol,
            backends,
            has_pool_address: false,
            node_port: None,
            is_external_local: false,
            affinity: None,
        }
    }

    fn with_pool_address(mut self) -> Self {
        self.has_pool_address = true;
        self
    }

    fn with_node_port(mut self) -> Self {
        self.node_port = Some(30_080);
        self
    }

    fn with_local_policy(mut self) -> Self {
        self.is_external_local = true;
        self
    }

    fn with_affinity(mut self) -> Self {
        self.affinity = Some(Duration::from_secs(60));
        self
    }

    fn compile(self) -> IpvsObjects {
        let node = BTreeSet::from([address("192.0.2.1"), address("2001:db8::1")]);
        objects(&[self.frontend()], &node)
    }

    fn frontend(self) -> Frontend {
        let announced = if self.has_pool_address {
            vec![address("203.0.113.9")]
        } else {
            Vec::new()
        };
        let name = if self.protocol == Protocol::Udp {
            "dns"
        } else {
            "web"
        };

        Frontend {
            service: id(name),
            port: ServicePort {
                name: String::new(),
                protocol: self.protocol,
                port: 80,
                node_port: self.node_port,
            },
            family: IpFamily::V4,
            cluster: vec![address("10.96.0.7")],
            external: announced.clone(),
            announced,
            guard: None,
            affinity: self.affinity,
            internal: self.backends.clone(),
            outside: self.backends.clone(),
            anywhere: self.backends,
            serving: Vec::new(),
            external_local: self.is_external_local,
        }
    }
}

fn tcp(pods: &[u8]) -> TestService {
    TestService::new(
        Protocol::Tcp,
        FrontendBackends::To(pods.iter().copied().map(backend).collect()),
    )
}

fn udp(pods: &[u8]) -> TestService {
    TestService {
        protocol: Protocol::Udp,
        ..tcp(pods)
    }
}

fn rejecting() -> TestService {
    TestService::new(Protocol::Tcp, FrontendBackends::Reject)
}

fn dropping() -> TestService {
    TestService::new(Protocol::Tcp, FrontendBackends::Drop)
}

fn backend(pod: u8) -> SocketAddr {
    SocketAddr::from(([10, 244, 0, pod], 8080))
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

#[derive(Default)]
struct Kernel(IpvsLedger);

impl Kernel {
    fn create(&mut self, name: &str, service: TestService) -> Vec<String> {
        shown(
            &self
                .0
                .change(&id(name), &IpvsObjects::default(), &service.compile()),
        )
    }

    fn update(&mut self, name: &str, old: TestService, new: TestService) -> Vec<String> {
        shown(&self.0.change(&id(name), &old.compile(), &new.compile()))
    }

    fn delete(&mut self, name: &str, service: TestService) -> Vec<String> {
        shown(
            &self
                .0
                .change(&id(name), &service.compile(), &IpvsObjects::default()),
        )
    }
}

fn shown(commands: &[IpvsCommand]) -> Vec<String> {
    let server = |key: &VirtualServerKey| format!("server {} {}", key.protocol.name(), key.address);
    let affinity = |server: &VirtualServer| {
        if server.affinity.is_some() {
            "with affinity"
        } else {
            "without affinity"
        }
    };

    let element = |element: &SetElement| {
        let element = element.change(true).element;
        format!("element {}({element})", element.set)
    };

    let text = |command: &IpvsCommand| match command {
        IpvsCommand::AddElement(added) => format!("add {}", element(added)),
        IpvsCommand::RemoveElement(removed) => format!("remove {}", element(removed)),
        IpvsCommand::AddServer(key, with) => format!("add {} {}", server(key), affinity(with)),
        IpvsCommand::EditServer(key, with) => format!("edit {} {}", server(key), affinity(with)),
        IpvsCommand::RemoveServer(key) => format!("remove {}", server(key)),
        IpvsCommand::AddBackend(_, backend) => format!("add backend {}", backend.ip()),
        IpvsCommand::ReviveBackend(_, backend) => format!("revive backend {}", backend.ip()),
        IpvsCommand::DrainBackend(_, backend) => format!("drain backend {}", backend.ip()),
        IpvsCommand::RemoveBackend(_, backend) => format!("remove backend {}", backend.ip()),
        IpvsCommand::AddAddress(address) => format!("add address {address}"),
        IpvsCommand::RemoveAddress(address) => format!("remove address {address}"),
    };

    commands.iter().map(text).collect()
}

#[test]
fn a_service_is_created_changed_and_deleted() {
    let mut kernel = Kernel::default();

    assert_eq!(
        kernel.create("web", tcp(&[5])),
        [
            "add element cluster-ips(10.96.0.7)",
            "add element own-ips(10.96.0.7)",
            "add element loops(10.244.0.5 . 10.244.0.5)",
            "add server tcp 10.96.0.7:80 without affinity",
            "add backend 10.244.0.5",
            "add address 10.96.0.7"
        ]
    );

    assert_eq!(kernel.update("web", tcp(&[5]), tcp(&[5])), NO_COMMANDS);
    assert_eq!(
        kernel.update("web", tcp(&[5]), tcp(&[5, 6])),
        [
            "add element loops(10.244.0.6 . 10.244.0.6)",
            "add backend 10.244.0.6"
        ]
    );
    assert_eq!(
        kernel.update("web", tcp(&[5, 6]), tcp(&[5, 6]).with_affinity()),
        ["edit server tcp 10.96.0.7:80 with affinity"]
    );
    assert_eq!(
        kernel.update("web", tcp(&[5, 6]).with_affinity(), tcp(&[5, 6])),
        ["edit server tcp 10.96.0.7:80 without affinity"]
    );

    assert_eq!(
        kernel.delete("web", tcp(&[5, 6])),
        [
            "remove address 10.96.0.7",
            "remove server tcp 10.96.0.7:80",
            "remove element cluster-ips(10.96.0.7)",
            "remove element own-ips(10.96.0.7)",
            "remove element loops(10.244.0.5 . 10.244.0.5)",
            "remove element loops(10.244.0.6 . 10.244.0.6)"
        ]
    );

    assert!(kernel.0.draining().is_empty());
}

#[test]
fn a_removed_backend_keeps_its_connections_until_they_end() {
    let mut kernel = Kernel::default();
    kernel.create("web", tcp(&[5, 6]));
    assert_eq!(
        kernel.update("web", tcp(&[5, 6]), tcp(&[6])),
        [
            "drain backend 10.244.0.5",
            "remove element loops(10.244.0.5 . 10.244.0.5)"
        ]
    );
    assert_eq!(
        kernel.update("web", tcp(&[6]), rejecting()),
        [
            "drain backend 10.244.0.6",
            "remove element loops(10.244.0.6 . 10.244.0.6)"
        ]
    );
    assert_eq!(
        kernel.update("web", rejecting(), tcp(&[5])),
        [
            "add element loops(10.244.0.5 . 10.244.0.5)",
            "revive backend 10.244.0.5"
        ]
    );
    let key = *kernel.0.draining().keys().next().expect("6 is being drained");
    assert_eq!(
        shown(&kernel.0.drained(key, &BTreeSet::from([backend(5)]))),
        NO_COMMANDS
    );

    assert_eq!(
        shown(&kernel.0.drained(key, &BTreeSet::from([backend(5), backend(6)]))),
        ["remove backend 10.244.0.6"]
    );

    assert!(kernel.0.draining().is_empty());

    // UDP backends are not drained.
    kernel.create("dns", udp(&[5, 6]));
    assert_eq!(
        kernel.update("dns", udp(&[5, 6]), udp(&[6])),
        ["remove backend 10.244.0.5"]
    );
}

#[test]
fn packets_without_a_backend_are_rejected_or_dropped() {
    let mut kernel = Kernel::default();
    kernel.create("web", tcp(&[5]).with_pool_address());
    assert_eq!(
        kernel.update(
            "web",
            tcp(&[5]).with_pool_address(),
            rejecting().with_pool_address()
        ),
        [
            "drain backend 10.244.0.5",
            "drain backend 10.244.0.5",
            "remove element loops(10.244.0.5 . 10.244.0.5)"
        ]
    );

    assert_eq!(
        kernel.update(
            "web",
            rejecting().with_pool_address(),
            dropping().with_pool_address()
        ),
        [
            "add element silent(10.96.0.7 . 6 . 80)",
            "add element silent-outside(203.0.113.9 . 6 . 80)"
        ]
    );
}

#[test]
fn a_node_port_has_a_server_at_every_address_of_the_node() {
    let mut kernel = Kernel::default();
    kernel.create("web", tcp(&[5]));
    assert_eq!(
        kernel.update("web", tcp(&[5]), tcp(&[5]).with_node_port()),
        [
            "add server tcp 192.0.2.1:30080 without affinity",
            "add backend 10.244.0.5"
        ]
    );
    assert_eq!(
        kernel.update(
            "web",
            tcp(&[5]).with_node_port(),
            tcp(&[5]).with_node_port().with_local_policy()
        ),
        ["add element keep-source(192.0.2.1 . 6 . 30080)"]
    );
}

#[test]
fn a_shared_object_is_removed_with_its_last_user() {
    let mut kernel = Kernel::default();
    kernel.create("web", tcp(&[5]).with_pool_address());
    assert_eq!(
        kernel.create("dns", udp(&[5]).with_pool_address()),
        [
            "add server udp 10.96.0.7:80 without affinity",
            "add backend 10.244.0.5",
            "add server udp 203.0.113.9:80 without affinity",
            "add backend 10.244.0.5"
        ]
    );
    assert_eq!(
        kernel.delete("web", tcp(&[5]).with_pool_address()),
        [
            "remove server tcp 10.96.0.7:80",
            "remove server tcp 203.0.113.9:80"
        ]
    );

    // Of two Services that want the same virtual server, the first one gets it.
    kernel.create("web", tcp(&[5]).with_pool_address());
    let second = kernel.create("other", tcp(&[6]).with_pool_address());
    assert_eq!(second, ["add element loops(10.244.0.6 . 10.244.0.6)"]);
    let second = kernel.delete("other", tcp(&[6]).with_pool_address());
    assert_eq!(second, ["remove element loops(10.244.0.6 . 10.244.0.6)"]);
}

/// The second Service used to add its backends to a virtual server that did not exist any more.
#[test]
fn a_waiting_service_creates_the_server_that_its_owner_released() {
    let mut kernel = Kernel::default();
    kernel.create("web", tcp(&[5]));
    kernel.create("other", tcp(&[6]));
    let released = kernel.delete("web", tcp(&[5]));
    assert_eq!(
        released,
        [
            "remove server tcp 10.96.0.7:80",
            "remove element loops(10.244.0.5 . 10.244.0.5)"
        ]
    );

    let taken = kernel.update("other", tcp(&[6]), tcp(&[7]));

    assert_eq!(
        taken,
        [
            "add element loops(10.244.0.7 . 10.244.0.7)",
            "add server tcp 10.96.0.7:80 without affinity",
            "add backend 10.244.0.7",
            "remove element loops(10.244.0.6 . 10.244.0.6)"
        ]
    );
}

#[test]
fn a_restart_changes_only_differences() {
    let wanted = [(id("web"), tcp(&[5, 6]).with_pool_address().compile())];

    let server = |pods: &[u8]| VirtualServer {
        backends: pods.iter().copied().map(backend).collect(),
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
                (server(&[5]), BTreeSet::from([backend(6), backend(7)])),
            ),
            (key("10.96.0.8:80"), (server(&[5]), BTreeSet::new())),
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
        [
            "revive backend 10.244.0.6",
            "add server tcp 203.0.113.9:80 without affinity",
            "add backend 10.244.0.5",
            "add backend 10.244.0.6",
            "add address 203.0.113.9",
            "remove address 10.96.0.8",
            "remove server tcp 10.96.0.8:80"
        ]
    );

    assert_eq!(
        ledger.draining().values().next(),
        Some(&BTreeSet::from([backend(7)]))
    );
}

#[test]
#[should_panic(expected = "a virtual server that drains backends has an owner")]
fn the_check_finds_drained_backends_of_a_removed_server() {
    let mut kernel = Kernel::default();
    kernel.create("web", tcp(&[5, 6]));
    kernel.update("web", tcp(&[5, 6]), tcp(&[6]));
    kernel.0.owners.clear();

    kernel.0.check();
}
