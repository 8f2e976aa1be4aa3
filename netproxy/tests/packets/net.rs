//! The hosts of a test, in network namespaces that are deleted when it ends.
//!
//! ```text
//!   client 192.0.2.2 ── 192.0.2.1 node 10.244.0.1 ── pod a 10.244.0.5, pod b 10.244.0.6 (a bridge with hairpin)
//!                            node 10.244.1.1 ── pod c 10.244.1.7, as if on another node
//! ```
//! Every host has an IPv6 address too. The pods, and a program `n` on the node itself, reply to TCP and UDP packets on
//! one port with their letter and the source address that they see.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;

use netproxy::model::IpFamily;
use nix::sched::{CloneFlags, setns};

use crate::service::{NODE_PORT, SERVICE_PORT};

/// The address families that every case is tested with.
pub const FAMILIES: [IpFamily; 2] = [IpFamily::V4, IpFamily::V6];
/// The port that pods listen on.
pub const PORT: u16 = 8080;

const HOSTS: [(&str, &str, &str); 5] = [
    ("client", "192.0.2.2", "2001:db8:2::2"),
    ("node", "192.0.2.1", "2001:db8:2::1"),
    ("a", "10.244.0.5", "fd00:10:244::5"),
    ("b", "10.244.0.6", "fd00:10:244::6"),
    ("c", "10.244.1.7", "fd00:10:244:1::7"),
];

/// Destinations of requests: addresses of the Service or of the node.
const DESTINATIONS: [(&str, &str, &str, u16); 13] = [
    ("hosted", "192.0.2.1", "2001:db8:2::1", SERVICE_PORT),
    ("cluster", "10.96.0.7", "fd00:10:96::7", SERVICE_PORT),
    ("cluster:81", "10.96.0.7", "fd00:10:96::7", 81),
    ("cluster:8080", "10.96.0.7", "fd00:10:96::7", PORT),
    ("external", "203.0.113.9", "2001:db8:9::9", SERVICE_PORT),
    ("balancer", "203.0.113.10", "2001:db8:9::10", SERVICE_PORT),
    ("nodeport", "192.0.2.1", "2001:db8:2::1", NODE_PORT),
    ("bridge", "10.244.0.1", "fd00:10:244::1", NODE_PORT),
    ("cluster:30080", "10.96.0.7", "fd00:10:96::7", NODE_PORT),
    ("facing-c", "10.244.1.1", "fd00:10:244:1::1", NODE_PORT),
    ("facing-c:80", "10.244.1.1", "fd00:10:244:1::1", SERVICE_PORT),
    ("bridge:80", "10.244.0.1", "fd00:10:244::1", SERVICE_PORT),
    ("outer", "198.51.100.1", "2001:db8:100::1", SERVICE_PORT),
];

/// Redirects are disabled because an ICMP redirect would use up the rate limit that the ICMP message for a refused
/// packet needs.
const SETTINGS: [&str; 6] = [
    "net.ipv4.ip_forward=1",
    "net.ipv6.conf.all.forwarding=1",
    "net.ipv4.conf.all.send_redirects=0",
    "net.ipv4.conf.default.send_redirects=0",
    "net.ipv4.icmp_ratelimit=0",
    "net.ipv6.icmp.ratelimit=0",
];

/// The network namespaces of one test.
pub struct Net {
    prefix: String,
}

impl Net {
    /// Connects the hosts and starts the programs on them. Returns `None` if root or one of `tools` is missing.
    pub fn new(name: &str, tools: &[&str]) -> Option<Self> {
        let root = std::fs::read_to_string("/proc/self/status").is_ok_and(|text| text.contains("Uid:\t0"));
        let missing: Vec<_> = tools.iter().filter(|tool| !in_path(tool)).collect();

        if !root || !missing.is_empty() {
            skip(&format!(
                "it needs root and these programs, of which {missing:?} are missing"
            ));

            return None;
        }

        let net = Self {
            prefix: format!("np{}{name}", std::process::id()),
        };

        net.wire();

        for (host, letter) in [("a", "a"), ("b", "b"), ("c", "c"), ("node", "n")] {
            let addresses = FAMILIES.map(|family| net.address(host, family));
            net.inside(host, || serve(letter, addresses));
        }

        Some(net)
    }

    /// The address of a host.
    pub fn address(&self, host: &str, family: IpFamily) -> IpAddr {
        let (_, v4, v6) = HOSTS.iter().find(|(name, ..)| *name == host).expect("a host");
        pick(family, v4, v6)
    }

    /// The address and port of a destination in the table of cases.
    pub fn destination(&self, to: &str, family: IpFamily) -> SocketAddr {
        if HOSTS.iter().any(|(host, ..)| *host == to) {
            return (self.address(to, family), PORT).into();
        }

        let (_, v4, v6, port) = DESTINATIONS
            .iter()
            .find(|(name, ..)| *name == to)
            .expect("a destination");

        (pick(family, v4, v6), *port).into()
    }

    /// Runs `act` in the network namespace of `host`, in a separate thread.
    pub fn inside<T: Send>(&self, host: &str, act: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/run/netns/{}", self.name(host))).expect("the host's namespace");

        std::thread::scope(|scope| {
            // Panics and reports of skipped parts name the thread.
            let test = std::thread::current().name().unwrap_or_default().to_owned();

            let thread = std::thread::Builder::new()
                .name(test)
                .spawn_scoped(scope, move || {
                    setns(namespace, CloneFlags::CLONE_NEWNET).expect("root enters a namespace");
                    act()
                });

            thread
                .expect("a new thread")
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Clears connection tracking, so that earlier cases do not influence the next one.
    pub fn clear_flows(&self) {
        // conntrack exits with status 1 if the table is empty.
        self.inside("node", || {
            Command::new("conntrack")
                .arg("-F")
                .output()
                .expect("conntrack runs")
        });
    }

    /// Adds an address to the node, in the network that connects it to the client.
    pub fn add_node_address(&self, address: &str) {
        self.ip("node", &format!("addr add {address} dev to-client"));
    }

    /// Runs a program on the node and returns its output.
    pub fn on_node(&self, program: &str, words: &str) -> String {
        let output = self.inside("node", || {
            Command::new(program)
                .args(words.split_whitespace())
                .output()
                .expect("the program runs")
        });

        assert!(
            output.status.success(),
            "{program} {words}: {}",
            String::from_utf8_lossy(&output.stderr)
        );

        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn wire(&self) {
        for (host, ..) in HOSTS {
            ip(&format!("netns add {}", self.name(host)));
            self.ip(host, "link set lo up");
        }

        for setting in SETTINGS {
            let (name, value) = setting.split_once('=').expect("a value");
            let file = format!("/proc/sys/{}", name.replace('.', "/"));

            self.inside("node", || {
                std::fs::write(&file, value).expect("a setting of the namespace")
            });
        }

        self.ip("node", "link add cni0 type bridge");
        self.ip("node", "link set cni0 up");
        self.add_addresses("node", "cni0", "10.244.0.1/24", "fd00:10:244::1/64");

        for (host, ..) in HOSTS.iter().filter(|(host, ..)| *host != "node") {
            self.connect(host);
        }

        self.add_addresses("node", "to-client", "192.0.2.1/24", "2001:db8:2::1/64");
        self.add_addresses("node", "to-c", "10.244.1.1/24", "fd00:10:244:1::1/64");

        for pod in ["a", "b"] {
            self.ip("node", &format!("link set to-{pod} master cni0"));
            self.ip("node", &format!("link set to-{pod} type bridge_slave hairpin on"));
        }

        for (host, v4, v6) in [
            ("client", "192.0.2.1", "2001:db8:2::1"),
            // This gateway does not forward packets. The route exists because the kernel drops packets without a route
            // before any rule sees them.
            ("node", "192.0.2.2", "2001:db8:2::2"),
            ("a", "10.244.0.1", "fd00:10:244::1"),
            ("b", "10.244.0.1", "fd00:10:244::1"),
            ("c", "10.244.1.1", "fd00:10:244:1::1"),
        ] {
            self.ip(host, &format!("route add default via {v4}"));
            self.ip(host, &format!("-6 route add default via {v6}"));
        }
    }

    fn connect(&self, host: &str) {
        let name = self.name(host);

        self.ip(
            "node",
            &format!("link add to-{host} type veth peer name eth0 netns {name}"),
        );

        self.ip("node", &format!("link set to-{host} up"));
        self.ip(host, "link set eth0 up");
        let v4 = self.address(host, IpFamily::V4);
        let v6 = self.address(host, IpFamily::V6);
        self.add_addresses(host, "eth0", &format!("{v4}/24"), &format!("{v6}/64"));
    }

    fn add_addresses(&self, host: &str, device: &str, v4: &str, v6: &str) {
        self.ip(host, &format!("addr add {v4} dev {device}"));
        self.ip(host, &format!("addr add {v6} dev {device} nodad"));
    }

    fn ip(&self, host: &str, words: &str) {
        ip(&format!("-n {} {words}", self.name(host)));
    }

    fn name(&self, host: &str) -> String {
        format!("{}-{host}", self.prefix)
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for (host, ..) in HOSTS {
            let _ = Command::new("ip")
                .args(["netns", "del", &self.name(host)])
                .status();
        }
    }
}

/// Prints that a test was skipped, because its result looks like a success.
pub fn skip(why: &str) {
    skipped::report!("no packet was sent, because {why}");
}

fn pick(family: IpFamily, v4: &str, v6: &str) -> IpAddr {
    let text = if family == IpFamily::V4 { v4 } else { v6 };
    text.parse().expect("an address")
}

/// Replies to packets for as long as the test process runs. There is one UDP socket per address, so that the reply to a
/// datagram has the source address that it was sent to.
fn serve(letter: &'static str, addresses: [IpAddr; 2]) {
    let listener = TcpListener::bind(("::", PORT)).expect("a free port in a new namespace");

    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || answer_stream(letter, stream));
        }
    });

    for address in addresses {
        let socket = UdpSocket::bind((address, PORT)).expect("a free port in a new namespace");

        std::thread::spawn(move || {
            let mut bytes = [0; 100];

            while let Ok((_, peer)) = socket.recv_from(&mut bytes) {
                // The client may have closed its socket.
                let _ = socket.send_to(answer(letter, peer).as_bytes(), peer);
            }
        });
    }
}

/// Replies to each message of a connection.
pub fn answer_stream(letter: &str, mut stream: TcpStream) {
    let Ok(peer) = stream.peer_addr() else { return };
    let mut bytes = [0; 100];

    while stream.read(&mut bytes).is_ok_and(|length| length > 0) {
        if stream.write_all(answer(letter, peer).as_bytes()).is_err() {
            return;
        }
    }
}

fn answer(letter: &str, peer: SocketAddr) -> String {
    format!("{letter} {}", peer.ip().to_canonical())
}

fn ip(words: &str) {
    let output = Command::new("ip")
        .args(words.split_whitespace())
        .output()
        .expect("ip runs");

    assert!(
        output.status.success(),
        "ip {words}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

fn in_path(tool: &str) -> bool {
    std::env::var("PATH").is_ok_and(|path| {
        path.split(':')
            .any(|folder| std::path::Path::new(folder).join(tool).exists())
    })
}
