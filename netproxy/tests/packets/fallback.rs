//! DNS queries reach the resolvers of other nodes while that of the node is silent. The hosts `client` and `c` are the peers.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use netproxy::dns_fallback::{DnsFallbackRules, ResolverSignal};
use netproxy::model::{Frontend, FrontendBackends, IpFamily, Protocol, ServiceId, ServicePort};
use netproxy::proxier::Proxier;
use tokio::runtime::Runtime;

use crate::net::{self, FAMILIES, Net};
use crate::proxiers;

const RESOLVER_PORT: u16 = 10_053;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);
const ATTEMPTS_MAX: usize = 400;

#[test]
fn ipvs_and_nftables_send_queries_to_a_peer_while_the_resolver_is_silent() {
    let Some(net) = Net::new("dns", &["ip", "nft", "conntrack"]) else {
        return;
    };

    net.inside("node", || {
        check_mode(&net, proxiers::nftables(true));

        match proxiers::ipvs() {
            Ok(proxier) => check_mode(&net, proxier),
            Err(error) => net::skip(&format!("the kernel does not support IPVS: {error}")),
        }
    });
}

fn check_mode(net: &Net, (runtime, mut proxier): (Runtime, impl Proxier)) {
    for family in FAMILIES {
        let in_pod_network = match family {
            IpFamily::V4 => "10.244.0.0",
            IpFamily::V6 => "fd00:10:244::",
        };

        let rules = DnsFallbackRules {
            address: net.destination("cluster", family).ip(),
            listen: (net.address("node", family), RESOLVER_PORT).into(),
            in_pod_network: in_pod_network.parse().ok(),
            peers: vec![net.address("client", family), net.address("c", family)],
        };

        let frontends = [Protocol::Udp, Protocol::Tcp].map(|protocol| frontend(&rules, protocol));
        runtime
            .block_on(proxier.reset(&frontends, &[]))
            .expect("the kernel accepts the rules");
        net.clear_flows();

        // The pod may send nothing but queries. The second script must replace the first.
        let ip = if family == IpFamily::V4 { "ip" } else { "ip6" };
        let pod = net.address("a", family);
        let isolation = format!("add element {ip} kontiki-policy egress {{ {pod} : drop }}\n");
        apply(net, &(netproxy::policy::base(family) + &isolation));
        apply(net, &rules.script());
        apply(net, &rules.script());

        check_story(net, &rules);
    }
}

fn check_story(net: &Net, rules: &DnsFallbackRules) {
    let family = IpFamily::of(rules.address);
    let dns = SocketAddr::new(rules.address, 53);
    let source = rules.in_pod_network.expect("an address");
    let heartbeats = DnsFallbackRules::socket(rules.listen.ip()).expect("root marks packets");
    let signal = |signal: ResolverSignal| heartbeats.send_to(signal.packet(), rules.listen).expect("sends");

    // Each client keeps its port, so connection tracking knows its flow.
    let clients = ["a", "node"].map(|host| connect(net, host, dns));
    let own = Resolver::start(net, "node", family);
    let first = Resolver::start(net, "client", family);
    let second = Resolver::start(net, "c", family);

    let own_answers = |own: &Resolver| {
        for client in &clients {
            own.answers(client, || {
                signal(ResolverSignal::Answers);
            });
        }
    };

    own_answers(&own);
    let other_node = connect(net, "client", (source, RESOLVER_PORT).into());
    own.answers(&other_node, || ());

    // The process stops.
    signal(ResolverSignal::Stops);

    for (host, client) in ["a", "node"].into_iter().zip(&clients) {
        assert_eq!(first.answers(client, || ()), source, "{host}");
        net.inside(host, || TcpStream::connect(dns).expect("no refusal"));
    }

    // It starts and crashes, while systemd holds its socket.
    own_answers(&own);
    first.answers(&clients[0], || ());

    // It starts and crashes without systemd.
    own_answers(&own);
    drop(own);
    net.inside("a", || TcpStream::connect(dns).expect("no refusal"));
    first.answers(&clients[0], || ());

    // The first peer stops too.
    drop(first);

    for client in &clients {
        assert_eq!(second.answers(client, || ()), source);
    }
}

struct Resolver {
    datagrams: UdpSocket,
    _streams: TcpListener,
}

impl Resolver {
    fn start(net: &Net, host: &str, family: IpFamily) -> Self {
        let address = (net.address(host, family), RESOLVER_PORT);

        net.inside(host, || Self {
            datagrams: UdpSocket::bind(address).expect("a free port"),
            _streams: TcpListener::bind(address).expect("a free port"),
        })
    }

    /// Repeats a query until this resolver gets it and the client the reply. Returns the source that the resolver sees. The
    /// client must never be refused.
    #[track_caller]
    fn answers(&self, client: &UdpSocket, before_each: impl Fn()) -> IpAddr {
        let mut packet = [0; 16];
        self.datagrams
            .set_read_timeout(Some(ATTEMPT_PAUSE))
            .expect("a timeout");
        while self.datagrams.recv(&mut packet).is_ok() {}

        for _ in 0..ATTEMPTS_MAX {
            before_each();
            client.send(b"query").expect("no refusal");

            let Ok((_, from)) = self.datagrams.recv_from(&mut packet) else {
                continue;
            };

            self.datagrams.send_to(b"reply", from).expect("sends");

            match client.recv(&mut packet) {
                Ok(_) => return from.ip(),
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
        }

        panic!("{:?} does not answer {client:?}", self.datagrams);
    }
}

fn connect(net: &Net, host: &str, to: SocketAddr) -> UdpSocket {
    let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = net.inside(host, || UdpSocket::bind(any).expect("a free port"));
    socket.connect(to).expect("a route");
    socket.set_read_timeout(Some(ATTEMPT_PAUSE)).expect("a timeout");
    socket
}

fn apply(net: &Net, script: &str) {
    let file = std::env::temp_dir().join(format!("netproxy-fallback-{}", std::process::id()));
    std::fs::write(&file, script).expect("writes");
    net.on_node("nft", &format!("-f {}", file.display()));
    std::fs::remove_file(file).expect("removes");
}

fn frontend(rules: &DnsFallbackRules, protocol: Protocol) -> Frontend {
    let backends = FrontendBackends::To(vec![rules.listen]);

    Frontend {
        service: ServiceId {
            namespace: "kube-system".to_owned(),
            name: "node-dns".to_owned(),
        },
        port: ServicePort {
            name: "dns".to_owned(),
            protocol,
            port: 53,
            node_port: None,
        },
        family: IpFamily::of(rules.address),
        cluster: vec![rules.address],
        external: Vec::new(),
        announced: Vec::new(),
        guard: None,
        affinity: None,
        internal: backends.clone(),
        outside: backends.clone(),
        anywhere: backends,
        serving: Vec::new(),
        external_local: false,
    }
}
