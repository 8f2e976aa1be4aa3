//! The proxy's loop with a simulated kernel.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Mutex;

use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Service;
use kube::client::Body;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::backlog::{STEP_SIZE, size};
use super::*;
use crate::diff::FrontendChange;
use crate::proxier::Proxier;

/// What the simulated kernel and API server have received.
#[derive(Default)]
struct Host {
    /// The Service of each address and port.
    sockets: BTreeMap<(IpAddr, u16), String>,
    /// The size and the Services of each accepted change.
    steps: Vec<(usize, Vec<String>)>,
    resets: usize,
    is_broken: bool,
    /// Changes do not end while this is set.
    is_stuck: bool,
    events: Vec<Value>,
}

/// Rejects the port 666, and panics at the port 667.
struct Simulated(Arc<Mutex<Host>>);

struct Rig<F> {
    host: Arc<Mutex<Host>>,
    send: F,
    metrics: ProxyMetrics,
    _running: AbortOnDropHandle<()>,
}

impl Simulated {
    fn apply(&self, is_reset: bool, changes: &[FrontendChange]) -> io::Result<()> {
        let has = |port| {
            changes
                .iter()
                .flat_map(|change| &change.new)
                .any(|new| new.port.port == port)
        };

        assert!(!has(667), "an injected fault");
        let mut host = self.0.lock().unwrap();
        host.resets += usize::from(is_reset);

        if has(666) || host.is_broken {
            return Err(io::Error::other("rejected"));
        }

        host.sockets.retain(|_, _| !is_reset);

        let sockets = |one: &Frontend| {
            one.cluster
                .iter()
                .chain(&one.external)
                .map(|ip| (*ip, one.port.port))
                .collect::<Vec<_>>()
        };

        for old in changes.iter().flat_map(|change| &change.old) {
            sockets(old)
                .iter()
                .for_each(|socket| assert_eq!(host.sockets.remove(socket).unwrap(), old.service.name));
        }

        for new in changes.iter().flat_map(|change| &change.new) {
            sockets(new)
                .iter()
                .for_each(|socket| assert!(host.sockets.insert(*socket, new.service.name.clone()).is_none()));
        }

        let names = changes.iter().map(|change| change.service.name.clone()).collect();
        host.steps.push((changes.iter().map(size).sum(), names));
        Ok(())
    }
}

impl Proxier for Simulated {
    const HAS_TABLE: bool = false;

    async fn reset(&mut self, _: &[Frontend], changes: &[FrontendChange]) -> io::Result<()> {
        self.apply(true, changes)
    }

    async fn change(&mut self, changes: &[FrontendChange]) -> io::Result<()> {
        tokio::time::sleep(Duration::from_millis(100)).await;

        while self.0.lock().unwrap().is_stuck {
            pass(100).await;
        }

        self.apply(false, changes)
    }

    async fn probe(&mut self) -> io::Result<()> {
        if self.0.lock().unwrap().is_broken {
            Err(io::Error::other("broken"))
        } else {
            Ok(())
        }
    }

    fn sent_bytes(&self) -> u64 {
        0
    }

    fn take_deleted_flows(&mut self) -> u64 {
        0
    }
}

fn options() -> ServiceProxyOptions {
    ServiceProxyOptions {
        node: "a".into(),
        addresses: vec![[10, 0, 0, 1].into()],
        openings: NodeExposure::default(),
        reservations: Default::default(),
        dns_listen: ([127, 0, 0, 1], 0).into(),
        dns_address: None,
        has_services: true,
        domain: "cluster.local".into(),
        pod_cidrs: Vec::new(),
        foreign_pods: None,
        mode: ProxyMode::Nftables,
        settings: ServiceProxySettings::default(),
        upstreams: Default::default(),
        metrics: ProxyMetrics::default(),
        problems: Default::default(),
        verdict: None,
    }
}

/// Writes its events into `host`.
fn reporter(host: &Arc<Mutex<Host>>) -> ServiceReporter {
    let seen = host.clone();

    let api = tower::service_fn(move |request: http::Request<Body>| {
        let seen = seen.clone();

        async move {
            let body = request.into_body().collect_bytes().await.unwrap();

            seen.lock()
                .unwrap()
                .events
                .push(serde_json::from_slice(&body).unwrap());

            Ok::<_, Infallible>(http::Response::new(Body::from(b"{}".to_vec())))
        }
    });

    ServiceReporter::new(controller_runtime::Client::new(Client::new(api, "default")), "a")
}

fn start() -> Rig<impl Fn(&str, Option<Service>)> {
    start_with(|_| {})
}

/// `prepare` adds objects that exist before the start.
fn start_with<P: FnOnce(&mut ProxyInputs)>(prepare: P) -> Rig<impl Fn(&str, Option<Service>) + use<P>> {
    let options = options();
    let host = Arc::new(Mutex::new(Host::default()));
    let reports = reporter(&host);
    let resolver = Arc::new(DnsResolver::new(empty_zone(&options), Vec::new()));
    let mut inputs = ProxyInputs::new(empty_state(&options), resolver, Quarantine::default());
    prepare(&mut inputs);

    let outputs = SyncOutputs {
        health: None,
        exposures: ServiceExposures::default(),
        reports,
    };

    let (watched, send) = InputChanges::of_services();

    let running =
        tokio::spawn(ServiceProxy::new(&options, inputs, Simulated(host.clone()), outputs).follow(watched));

    Rig {
        host,
        send,
        metrics: options.metrics,
        _running: AbortOnDropHandle::new(running),
    }
}

impl<F: Fn(&str, Option<Service>)> Rig<F> {
    /// Writes the Service `NAMESPACE/NAME` with the cluster IP 10.96.0.`number`, and the first external addresses.
    fn set(&self, key: &str, number: u8, ports: impl IntoIterator<Item = u16>, external: u16) {
        let (namespace, name) = key.split_once('/').unwrap();

        let ports: Value = ports
            .into_iter()
            .map(|port| json!({"name": format!("p{port}"), "port": port}))
            .collect();

        let external: Value = (0..external)
            .map(|at| format!("192.0.{}.{}", at / 256, at % 256))
            .collect();

        let spec = json!({"clusterIP": format!("10.96.0.{number}"), "ports": ports, "externalIPs": external});
        let service = json!({"metadata": {"namespace": namespace, "name": name, "uid": name}, "spec": spec});
        (self.send)(key, Some(json_tree::from_value(service).unwrap()));
    }

    fn sockets_of(&self, name: &str) -> Vec<u16> {
        let host = self.host.lock().unwrap();

        host.sockets
            .iter()
            .filter(|(_, owner)| *owner == name)
            .map(|((_, port), _)| *port)
            .collect()
    }

    /// The value of a series of `kubeproxy_sync_proxy_rules_…`.
    fn metric(&self, series: &str) -> u64 {
        let mut page = values::metrics::Scrape::default();
        self.metrics.write(&mut page);

        let page = page.into_string();
        let prefix = format!("kubeproxy_sync_proxy_rules_{series} ");
        page.lines()
            .find_map(|line| line.strip_prefix(&prefix))
            .expect(series)
            .parse()
            .unwrap()
    }

    fn reported(&self, reason: &str) -> Vec<Value> {
        let host = self.host.lock().unwrap();
        let events = host.events.iter().filter(|event| event["reason"] == reason);

        events
            .map(|event| event["involvedObject"]["uid"].clone())
            .collect()
    }
}

async fn pass(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_service_is_applied_in_steps_between_the_changes_of_others() {
    let rig = start();
    rig.set("quiet/web", 1, [80], 0);
    pass(1000).await;
    rig.set("busy/large", 2, 1..=300, 99);
    pass(50).await;
    rig.set("quiet/web", 1, [81], 0);
    pass(300).await;
    assert_eq!(rig.sockets_of("web"), [81]);
    assert!(rig.sockets_of("large").len() <= 10_000);
    pass(5000).await;
    assert_eq!(rig.sockets_of("large").len(), 30_000);

    // The other Service takes a cluster IP and an external address whose last port is still in the kernel.
    (rig.send)("busy/large", None);
    rig.set("quiet/web", 2, [300], 1);
    pass(350).await;
    assert_eq!(rig.sockets_of("web"), [300, 300]);
    pass(5000).await;
    let host = rig.host.lock().unwrap();
    assert_eq!((host.sockets.len(), host.resets), (2, 1));
    assert!(host.steps.iter().all(|(size, _)| *size < STEP_SIZE + 500));
}

#[tokio::test(start_paused = true)]
async fn what_is_left_out_is_reported_once() {
    let rig = start();

    for port in [80, 81] {
        rig.set("a/wide", 1, [port], 5001);
        pass(1000).await;
    }

    assert_eq!(
        (rig.sockets_of("wide").len(), rig.reported("PartlyServed")),
        (5001, vec![json!("wide")])
    );
}

#[tokio::test(start_paused = true)]
async fn a_service_that_the_kernel_rejects_keeps_its_rules_and_stops_no_other() {
    for (bad, is_there_first) in [(666, false), (667, false), (666, true), (667, true)] {
        let rig = start();
        rig.set("a/bad", 99, [if is_there_first { bad } else { 80 }], 1);
        pass(u64::from(!is_there_first) * 1000).await;
        rig.set("a/bad", 99, [bad], 1);
        (0..20).for_each(|number| rig.set(&format!("a/good-{number}"), number, [80], 0));
        pass(10_000).await;
        assert!((0..20).all(|number| rig.sockets_of(&format!("good-{number}")) == [80]));
        assert_eq!(rig.sockets_of("bad").len(), if is_there_first { 0 } else { 2 });
        assert_eq!(rig.reported("RulesRejected"), [json!("bad")]);

        // The external address passes to another Service without a further rejection.
        let resets = rig.host.lock().unwrap().resets;
        rig.set("a/good-0", 0, [80], 1);
        pass(60_000).await;

        assert_eq!(
            (rig.sockets_of("good-0").len(), rig.host.lock().unwrap().resets),
            (2, resets)
        );

        rig.set("a/bad", 99, [443], 0);
        pass(1000).await;
        assert_eq!(rig.sockets_of("bad"), [443]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_fault_of_the_host_is_blamed_on_no_service() {
    let rig = start();
    rig.set("a/web", 1, [80], 0);
    pass(1000).await;
    rig.host.lock().unwrap().is_broken = true;

    for port in 81..90 {
        rig.set("a/web", 1, [port], 0);
        pass(1000).await;
    }

    rig.host.lock().unwrap().is_broken = false;
    pass(2000).await;

    assert_eq!(
        (rig.sockets_of("web"), rig.reported("RulesRejected")),
        (vec![89], vec![])
    );

    assert!(
        rig.host
            .lock()
            .unwrap()
            .steps
            .iter()
            .all(|(_, names)| !names.is_empty()),
        "the rules had no gap"
    );
}

#[tokio::test(start_paused = true)]
async fn the_proxy_is_unhealthy_when_an_update_has_waited_for_a_minute() {
    let faults: [fn(&mut Host) -> &mut bool; 2] = [|host| &mut host.is_broken, |host| &mut host.is_stuck];

    for fault in faults {
        let rig = start();
        assert!(!rig.metrics.is_healthy(), "the kernel has no rules yet");

        rig.set("a/web", 1, [80], 0);
        pass(600_000).await;
        assert!(rig.metrics.is_healthy(), "nothing waits");

        *fault(&mut rig.host.lock().unwrap()) = true;
        rig.set("a/web", 1, [81], 0);
        pass(59_000).await;
        assert!(rig.metrics.is_healthy());

        rig.set("a/web", 1, [82], 0);
        pass(2000).await;
        assert!(!rig.metrics.is_healthy());

        *fault(&mut rig.host.lock().unwrap()) = false;
        pass(2000).await;
        assert!(rig.metrics.is_healthy());
    }
}

#[tokio::test(start_paused = true)]
async fn metrics_count_pending_changes_and_services_without_local_endpoints() {
    let rig = start_with(|inputs| {
        let slice = json!({
            "metadata": {"namespace": "a", "name": "far-1", "labels": {"kubernetes.io/service-name": "far"}},
            "addressType": "IPv4",
            "ports": [{"port": 80}],
            "endpoints": [{"addresses": ["10.244.1.5"], "nodeName": "other"}],
        });

        let key = controller_runtime::ObjectKey::new("a", "far-1");
        inputs.set_slice(&key, Some(&json_tree::from_value(slice).unwrap()));
    });

    let pending = || ["service", "endpoint"].map(|kind| rig.metric(&format!("{kind}_changes_pending")));

    let without_local = || {
        ["internal", "external"].map(|policy| {
            rig.metric(&format!(
                r#"no_local_endpoints_total{{traffic_policy="{policy}"}}"#
            ))
        })
    };

    let spec = json!({"clusterIP": "10.96.0.1", "ports": [{"port": 80}], "internalTrafficPolicy": "Local"});
    let service = json!({"metadata": {"namespace": "a", "name": "far"}, "spec": spec});

    rig.host.lock().unwrap().is_broken = true;
    (rig.send)("a/far", Some(json_tree::from_value(service).unwrap()));
    pass(5000).await;
    assert_eq!(pending(), [1, 1]);

    rig.host.lock().unwrap().is_broken = false;
    pass(2000).await;
    assert_eq!(pending(), [0, 0]);
    assert_eq!(rig.metric("endpoint_changes_total"), 1);
    assert_eq!(without_local(), [1, 0]);

    (rig.send)("a/far", None);
    pass(50).await;
    assert_eq!(pending(), [1, 0]);
    pass(1000).await;
    assert_eq!(without_local(), [0, 0]);
}

async fn get(address: SocketAddr, path: &str) -> String {
    let mut stream = loop {
        match tokio::net::TcpStream::connect(address).await {
            Ok(stream) => break stream,
            Err(_) => pass(20).await,
        }
    };

    let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();

    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn the_ports_open_at_the_chosen_addresses_and_events_name_those_that_are_taken() {
    let taken = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let [health, metrics, of_service] = taken.each_ref().map(|socket| socket.local_addr().unwrap());

    let mut options = options();
    options.settings.health_address = health;
    options.settings.metrics_address = metrics;

    let host = Arc::new(Mutex::new(Host::default()));
    let mut servers = serve_health(&options, ProxyMode::Nftables, &reporter(&host));

    let id = ServiceId {
        namespace: "shop".into(),
        name: "web".into(),
    };

    servers.set(&id, "uid-of-web", Some(of_service.port()), 1);

    while host.lock().unwrap().events.len() < 4 {
        pass(10).await;
    }

    let shown =
        |event: &Value| format!("{} {}", event["reason"], event["involvedObject"]["uid"]).replace('"', "");
    let mut events: Vec<String> = host.lock().unwrap().events.iter().map(shown).collect();
    events.sort();

    assert_eq!(
        events,
        [
            "FailedToStartMetricServer a",
            "FailedToStartProxierHealthcheck a",
            "FailedToStartServiceHealthcheck uid-of-web",
            "Starting a"
        ]
    );

    servers.set(&id, "uid-of-web", None, 0);
    drop(taken);
    assert!(get(health, "/livez").await.starts_with("HTTP/1.1 503"));

    for (path, part) in [
        (
            "/metrics",
            r#"kubeproxy_proxy_livez_total{code="503"} 1"#.to_owned(),
        ),
        ("/configz", format!(r#""metricsBindAddress":"{metrics}""#)),
        ("/flagz", format!("\nhealthz-bind-address={health}\n")),
        ("/statusz", "\nUp: 0 hr ".to_owned()),
    ] {
        let response = get(metrics, path).await;
        assert!(response.contains(&part), "{response}");
    }
}
