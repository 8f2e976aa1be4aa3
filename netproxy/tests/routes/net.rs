//! Three nodes with one pod each, in network namespaces that are deleted when the test ends.
//!
//! ```text
//!   pod-one ── one ──┐
//!                    ├── switch ── router ── far ── pod-far
//!   pod-two ── two ──┘
//! ```
//! `one` and `two` share a network, `far` is in another one. The router drops packets with the addresses of pods, as the
//! networks of many data centres do. Each pod answers TCP connections with the source address that it sees.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use controller_runtime::WatcherEvent;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Node;
use netproxy::routes::{OwnNodeHandle, PodRoutes, RouteOptions};
use nix::mount::MsFlags;
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{getsockopt, sockopt};

/// The nodes: name, number of the pods' range, and addresses. The pod of a node is `pod-NAME`.
pub const NODES: [(&str, u8, &str, &str); 3] = [
    ("one", 1, "10.0.1.1", "fd00:1::1"),
    ("two", 2, "10.0.1.2", "fd00:1::2"),
    ("far", 3, "10.0.2.1", "fd00:2::1"),
];

pub const POD_CIDRS: [&str; 2] = ["10.244.0.0/16", "fd00:244::/56"];
pub const PORT: u16 = 8080;
/// What a request sends. It needs many packets of the largest size.
const REQUEST: usize = 300_000;

/// Strict filtering of source addresses, which some distributions have by default.
const SETTINGS: [(&str, &str); 5] = [
    ("net/ipv4/ip_forward", "1"),
    ("net/ipv6/conf/all/forwarding", "1"),
    ("net/ipv4/conf/all/rp_filter", "1"),
    ("net/ipv4/conf/all/send_redirects", "0"),
    ("net/ipv6/conf/default/accept_dad", "0"),
];

/// The address families that the nodes use among each other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Underlay {
    V4,
    V6,
    Both,
    /// IPv4, with encrypted packets between pods.
    Encrypted,
    /// IPv4, in a network that drops packets with the addresses of pods even between neighbours.
    Filtered,
}

/// The network namespaces of one test.
pub struct Net {
    prefix: String,
    underlay: Underlay,
    /// The annotations that the nodes have written into their objects.
    published: Arc<Mutex<BTreeMap<String, Value>>>,
    /// Runs the API that the nodes publish their networks to.
    api: tokio::runtime::Runtime,
    /// `wireguard-go` creates a socket in /run/wireguard. Each node has its own folder there.
    sockets: PathBuf,
}

/// What a pod received: the source address, and the largest segment of the connection.
#[derive(Debug, PartialEq, Eq)]
pub struct PodReply {
    pub source: IpAddr,
    pub segment: u32,
}

impl Net {
    /// Connects the hosts. Returns `None` if root or a program is missing.
    pub fn new(name: &str, underlay: Underlay) -> Option<Self> {
        let root = std::fs::read_to_string("/proc/self/status").is_ok_and(|text| text.contains("Uid:\t0"));

        let missing = ["ip", "nft"]
            .into_iter()
            .find(|tool| Command::new(tool).arg("-V").output().is_err());

        if !root || missing.is_some() {
            skip(&format!("it needs root, ip and nft ({missing:?} is missing)"));
            return None;
        }

        let api = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .expect("a runtime");

        let prefix = format!("nr{}{name}", std::process::id());
        let sockets = std::env::temp_dir().join(&prefix);

        let net = Self {
            prefix,
            underlay,
            published: Arc::default(),
            api,
            sockets,
        };

        for host in net.hosts() {
            ip(&format!("netns add {}", net.name(&host)));
            net.ip(&host, "link set lo up");

            net.inside(&host, || {
                for (setting, value) in SETTINGS {
                    std::fs::write(format!("/proc/sys/{setting}"), value)
                        .expect("a setting of the namespace");
                }
            });
        }

        net.wire();

        for (node, ..) in NODES {
            net.inside(&format!("pod-{node}"), serve);
        }

        Some(net)
    }

    fn hosts(&self) -> Vec<String> {
        let nodes = NODES
            .iter()
            .flat_map(|(node, ..)| [(*node).to_owned(), format!("pod-{node}")]);

        nodes.chain(["router".to_owned()]).collect()
    }

    fn wire(&self) {
        self.ip("router", "link add switch type bridge");
        self.ip("router", "link set switch up");
        self.assign("router", "switch", "10.0.1.254/24", "fd00:1::fe/64");

        for (node, number, v4, v6) in NODES {
            let router = self.name("router");

            self.ip(
                node,
                &format!("link add eth0 type veth peer name to-{node} netns {router}"),
            );

            self.ip("router", &format!("link set to-{node} up"));
            self.ip(node, "link set eth0 up");
            self.assign(node, "eth0", &format!("{v4}/24"), &format!("{v6}/64"));

            let gateways = if node == "far" {
                self.assign("router", "to-far", "10.0.2.254/24", "fd00:2::fe/64");
                ("10.0.2.254", "fd00:2::fe")
            } else {
                self.ip("router", &format!("link set to-{node} master switch"));
                ("10.0.1.254", "fd00:1::fe")
            };

            self.ip(node, &format!("route add default via {}", gateways.0));
            self.ip(node, &format!("-6 route add default via {}", gateways.1));
            let pod = format!("pod-{node}");

            self.ip(
                node,
                &format!("link add cni0 type veth peer name eth0 netns {}", self.name(&pod)),
            );

            self.ip(node, "link set cni0 up");
            self.ip(&pod, "link set eth0 up");
            let v4 = format!("10.244.{number}");
            let v6 = format!("fd00:244:0:{number}:");
            self.assign(node, "cni0", &format!("{v4}.1/24"), &format!("{v6}:1/64"));
            self.assign(&pod, "eth0", &format!("{v4}.5/24"), &format!("{v6}:5/64"));
            self.ip(&pod, &format!("route add default via {v4}.1"));
            self.ip(&pod, &format!("-6 route add default via {v6}:1"));
        }

        for range in POD_CIDRS {
            let family = if range.contains(':') { "-6" } else { "-4" };
            self.ip("router", &format!("{family} route add blackhole {range}"));
        }
    }

    /// The address of a node or pod.
    pub fn address(&self, host: &str, is_v4: bool) -> IpAddr {
        let name = host.trim_start_matches("pod-");

        let (_, number, v4, v6) = NODES
            .into_iter()
            .find(|(node, ..)| *node == name)
            .expect("a node");

        match (host == name, is_v4) {
            (true, true) => v4.parse().expect("an address"),
            (true, false) => v6.parse().expect("an address"),
            (false, true) => Ipv4Addr::new(10, 244, number, 5).into(),
            (false, false) => Ipv6Addr::new(0xfd00, 0x244, 0, number.into(), 0, 0, 0, 5).into(),
        }
    }

    /// The object of a node, as the cluster has it.
    pub fn node(&self, name: &str) -> Node {
        let (_, number, v4, v6) = NODES
            .into_iter()
            .find(|(node, ..)| *node == name)
            .expect("a node");

        let addresses = match self.underlay {
            Underlay::V4 | Underlay::Encrypted | Underlay::Filtered => vec![v4],
            Underlay::V6 => vec![v6],
            Underlay::Both => vec![v4, v6],
        };

        let addresses: Vec<Value> = addresses
            .iter()
            .map(|address| json!({"type": "InternalIP", "address": address}))
            .collect();

        let annotations = self
            .published
            .lock()
            .expect("no panic while the lock is held")
            .get(name)
            .cloned();

        let node = json!({
            "metadata": {"name": name, "annotations": annotations},
            "spec": {"podCIDRs": [format!("10.244.{number}.0/24"), format!("fd00:244:0:{number}::/64")]},
            "status": {"addresses": addresses},
        });

        json_tree::from_value(node).expect("a node")
    }

    /// All nodes in an event.
    pub fn listed(&self) -> WatcherEvent<Node> {
        WatcherEvent::Listed(NODES.iter().map(|(node, ..)| self.node(node)).collect())
    }

    /// What keeps the routes of a host. `has_pods` is false for a server without a node.
    pub fn routes(&self, name: &'static str, has_pods: bool) -> PodRoutes {
        let published = self.published.clone();

        let api = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let published = published.clone();

            async move {
                let body = request.into_body().collect_bytes().await?;
                let patch: Value = serde_json::from_slice(&body)?;
                let annotations = patch["metadata"]["annotations"].clone();

                published
                    .lock()
                    .expect("no panic while the lock is held")
                    .insert(name.to_owned(), annotations);

                let answer = json!({"metadata": {"name": name}}).to_string();
                Ok::<_, tower::BoxError>(http::Response::new(kube::client::Body::from(answer.into_bytes())))
            }
        });

        // The client has a task of its own.
        let _entered = self.api.enter();

        let own = OwnNodeHandle {
            name: name.to_owned(),
            client: kube::Client::new(api, "default"),
            verdict: None,
        };

        let options = RouteOptions {
            address: self.address(name, self.underlay != Underlay::V6),
            pod_cidrs: POD_CIDRS.map(str::to_owned).to_vec(),
            encrypts: self.underlay == Underlay::Encrypted,
            always_tunnels: self.underlay == Underlay::Filtered && has_pods,
            node: has_pods.then_some(own),
        };

        self.inside(name, || PodRoutes::new(options).expect("the host has addresses"))
    }

    /// Passes an event to the routes of a host.
    pub fn tell(&self, host: &str, routes: &mut PodRoutes, event: WatcherEvent<Node>) {
        self.inside(host, || local_runtime().block_on(routes.on(event)))
            .expect("the kernel accepts the routes");
    }

    /// Sends a request from a host to a node or pod. `None` if there is no answer.
    pub fn ask(&self, from: &str, to: IpAddr) -> Option<PodReply> {
        self.inside(from, || {
            let address = SocketAddr::new(to, PORT);
            let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(2)).ok()?;
            stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
            stream.write_all(&vec![1; REQUEST]).ok()?;
            stream.shutdown(std::net::Shutdown::Write).ok()?;
            let mut text = String::new();
            stream.read_to_string(&mut text).ok()?;
            let segment = getsockopt(&stream, sockopt::TcpMaxSeg).ok()?;

            Some(PodReply {
                source: text.parse().ok()?,
                segment,
            })
        })
    }

    /// Runs a program on a host and returns its output.
    pub fn run(&self, host: &str, program: &str, words: &str) -> String {
        let output = self.inside(host, || {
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

    /// Runs `act` in the network namespace of a host, in a separate thread.
    pub fn inside<T: Send>(&self, host: &str, act: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/run/netns/{}", self.name(host))).expect("the host's namespace");

        std::thread::scope(|scope| {
            let thread = scope.spawn(move || {
                setns(namespace, CloneFlags::CLONE_NEWNET).expect("root enters a namespace");

                if self.underlay == Underlay::Encrypted {
                    self.separate_sockets(host).expect("root mounts a folder");
                }

                act()
            });

            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Gives this thread its own mounts, with the sockets of a host.
    fn separate_sockets(&self, host: &str) -> std::io::Result<()> {
        let folder = self.sockets.join(host);
        let common = "/run/wireguard";
        std::fs::create_dir_all(&folder)?;
        std::fs::create_dir_all(common)?;
        unshare(CloneFlags::CLONE_NEWNS)?;

        let mount = |source: Option<&Path>, target: &str, flags| {
            nix::mount::mount(source, target, None::<&str>, flags, None::<&str>)
        };

        mount(None, "/", MsFlags::MS_REC | MsFlags::MS_PRIVATE)?;
        mount(Some(&folder), common, MsFlags::MS_BIND)?;
        Ok(())
    }

    fn assign(&self, host: &str, device: &str, v4: &str, v6: &str) {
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
        for host in self.hosts() {
            let name = self.name(&host);

            // Ends wireguard-go, which would keep the namespace.
            let _ = Command::new("ip")
                .args(["-n", &name, "link", "del", "kontiki-wg"])
                .output();

            let _ = Command::new("ip").args(["netns", "del", &name]).status();
        }

        let _ = std::fs::remove_dir_all(&self.sockets);
    }
}

/// Prints that a test was skipped, because its result looks like a success.
pub fn skip(why: &str) {
    skipped::report!("no packet was sent, because {why}");
}

/// A runtime for the current thread, whose programs and sockets belong to its network namespace.
pub fn local_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

/// Reads each request to its end and answers with the address of the client, for as long as the test runs.
pub fn serve() {
    let listener = TcpListener::bind(("::", PORT)).expect("a free port in a new namespace");

    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let peer = stream.peer_addr().map(|peer| peer.ip().to_canonical());
                let received = std::io::copy(&mut stream, &mut std::io::sink());

                if let (Ok(peer), Ok(_)) = (peer, received) {
                    // The client may have gone.
                    let _ = stream.write_all(peer.to_string().as_bytes());
                }
            });
        }
    });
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
