//! Ingresses and routes with costly patterns and templates, and the HTTP requests that pass through them.
//!
//! The controller and the proxy run as on a node, with an API server of their own, so that they do not react to the inputs of
//! other generators. The proxy serves only the loopback interface. No Service has endpoints: a request ends with 503 after its
//! rule has been applied.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use json_tree::json;
use netproxy::model::{INGRESS_NAMESPACE, IpRange, OpenRanges};
use schema::{Tree, decode};
use tokio_util::sync::CancellationToken;
use values::patterns::MatchBudget;

use super::definitions::DEFINITIONS;
use super::server::{FuzzedServer, JSON, PATIENCE, until};
use super::{patterns, pick, size, within};
use crate::mutate::SplitMix64;

const GROUP: &str = "gateway.networking.k8s.io";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/fields/ingresses";
const ROUTES: &str = "/apis/gateway.networking.k8s.io/v1/namespaces/fields/httproutes";
const GATEWAY_PORT: u16 = 8080;
/// Leaves room for the rest of a request's head.
const TEXT_BYTES_MAX: usize = 60_000;
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

static CLUSTER: LazyLock<Cluster> = LazyLock::new(Cluster::start);

struct Cluster {
    server: FuzzedServer,
    ingress_port: u16,
    gateway_port: u16,
}

/// An Ingress or an HTTPRoute with its patterns, and the text of its requests.
struct Input {
    name: String,
    sources: Vec<String>,
    is_route: bool,
    object: Tree,
    text: String,
}

/// Stores an Ingress or an HTTPRoute, waits until the proxy has it, and sends a text in each part of a request that rules examine.
pub(super) fn traffic(numbers: &mut SplitMix64) {
    let Input {
        name,
        is_route,
        object,
        text,
        ..
    } = Input::of(numbers);

    let (collection, port) = if is_route {
        (ROUTES, CLUSTER.gateway_port)
    } else {
        (INGRESSES, CLUSTER.ingress_port)
    };

    let body = object.to_string();
    let path = format!("{collection}/{name}");
    let server = &CLUSTER.server;
    let stored_bytes = body.len();
    let mut is_served = false;
    println!("{stored_bytes} bytes: {body:.600}");

    within(stored_bytes, || {
        if server.unmeasured("POST", collection, [JSON; 2], body.into()).0 == 201 {
            until("the rules are served or refused", || {
                is_served = status(port, &name, "/ready", "").is_some_and(|status| status != 404);
                is_served || CLUSTER.has_refused(&path, &name)
            });
        }
    });

    let requests = [
        (format!("/{text}"), String::new()),
        (format!("/?n={text}"), String::new()),
        ("/".to_owned(), format!("N: {text}\r\n")),
    ];

    for (target, headers) in requests.iter().filter(|_| is_served) {
        println!("GET {target:.40} {headers:.40}: {} bytes", text.len());

        within(stored_bytes + text.len(), || {
            let status = status(port, &name, target, headers).expect("the proxy answers");
            println!("  {status}");
        });
    }

    within(stored_bytes, || {
        server.unmeasured("DELETE", &path, [JSON; 2], Vec::new());

        until("the rules are removed", || {
            status(port, &name, "/ready", "") == Some(404)
        });
    });
}

/// A path with 3,073 groups and a rewrite. The proxy stays within the limits, and the same search without a budget does not. That
/// shows that the oracle notices a proxy whose memory grows with the groups. It needs the default size of inputs.
pub fn many_groups() {
    const SEED: u64 = 538;
    traffic(&mut SplitMix64::new(SEED));

    let Input {
        sources,
        object,
        text,
        ..
    } = Input::of(&mut SplitMix64::new(SEED));

    let body = object.to_string();

    assert!(
        body.contains("rewrite-target") && sources[0].ends_with(&"(a?)".repeat(3073)),
        "choose another seed"
    );

    let pattern =
        values::patterns::compile(&format!("(?is)^(?:/{})", sources[0])).expect("it is not too large");

    let search = || drop(pattern.groups(&format!("/{text}"), &mut MatchBudget::new(u64::MAX, usize::MAX)));
    let verdict = catch_unwind(AssertUnwindSafe(|| within(body.len() + text.len(), search)));

    let complaint = verdict
        .expect_err("the oracle objects")
        .downcast::<String>()
        .expect("a message");

    assert!(complaint.ends_with(" MiB"), "{complaint}");
}

impl Input {
    fn of(numbers: &mut SplitMix64) -> Self {
        let name = format!("t{}", numbers.below(usize::MAX));
        let sources = patterns::sources(numbers);
        let is_route = numbers.below(3) == 0;

        let object = if is_route {
            route(&name, &sources, numbers)
        } else {
            ingress(&name, &sources, annotations(numbers))
        };

        let text: String = patterns::text(numbers)
            .bytes()
            .take(TEXT_BYTES_MAX)
            .map(|byte| if byte.is_ascii() { byte.into() } else { '/' })
            .collect();

        Self {
            name,
            sources,
            is_route,
            object,
            text,
        }
    }
}

fn ingress(name: &str, sources: &[String], annotations: Tree) -> Tree {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});

    let path =
        |kind, source: &str| json!({"path": format!("/{source}"), "pathType": kind, "backend": backend});

    // The shortest pattern is tried last. It brings every request to the templates.
    let patterns = sources
        .iter()
        .map(String::as_str)
        .chain(["(.+)"])
        .map(|source| path("ImplementationSpecific", source));

    let paths: Tree = patterns.chain([path("Exact", "ready")]).collect();
    let rule = json!({"host": format!("{name}.example"), "http": {"paths": paths}});
    json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"rules": [rule]}})
}

/// The annotations that make the paths patterns, and some whose templates repeat a part of the request.
fn annotations(numbers: &mut SplitMix64) -> Tree {
    let variable = pick(
        numbers,
        &[
            "$1",
            "$1",
            "$9",
            "$uri",
            "$request_uri",
            "$escaped_request_uri",
            "$args",
        ],
    );

    let most = size(numbers).min(60_000) / variable.len();
    let template = variable.repeat(*pick(numbers, &[1, 1, most]));

    let choices = [
        ("rewrite-target", format!("/{template}")),
        ("rewrite-target", format!("/?{template}")),
        ("x-forwarded-prefix", format!("/{template}")),
        ("upstream-vhost", template.clone()),
        ("permanent-redirect", format!("https://a.example/{template}")),
        ("auth-url", format!("http://web.fields.svc/{template}")),
    ];

    let chosen = (0..numbers.below(3)).map(|_| pick(numbers, &choices).clone());
    let all = chosen.chain([("use-regex", "true".to_owned())]);

    all.map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), json!(value)))
        .collect()
}

/// Stays within the limits of the published definitions: 128 matches, paths and parameters of 1,024 bytes, headers of 4,096.
fn route(name: &str, sources: &[String], numbers: &mut SplitMix64) -> Tree {
    let (part, bytes_max) = *pick(
        numbers,
        &[("path", 1023), ("headers", 4096), ("queryParams", 1024)],
    );

    let wanted = |source: &String| match part {
        "path" => json!({"path": {"type": "RegularExpression", "value": format!("/{source}")}}),
        _ => {
            let mut wanted = json!({"path": {"type": "PathPrefix", "value": "/"}});
            wanted[part] = json!([{"type": "RegularExpression", "name": "n", "value": source}]);
            wanted
        }
    };

    let fitting = sources
        .iter()
        .filter(|source| source.len() <= bytes_max)
        .take(127);

    let ready = json!({"path": {"type": "Exact", "value": "/ready"}});
    let matches: Vec<Tree> = fitting.map(wanted).chain([ready]).collect();
    let backend = json!({"group": "", "kind": "Service", "name": "web", "port": 80});

    let rules: Tree = matches
        .chunks(64)
        .map(|some| json!({"matches": some, "backendRefs": [backend]}))
        .collect();

    let parent = json!({"group": GROUP, "kind": "Gateway", "name": "main"});

    json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "HTTPRoute", "metadata": {"name": name},
        "spec": {"parentRefs": [parent], "hostnames": [format!("{name}.example")], "rules": rules},
    })
}

/// Sends a request for the host of an object, and reads the whole response. Returns its status.
fn status(port: u16, name: &str, target: &str, headers: &str) -> Option<u16> {
    let mut stream = TcpStream::connect((LOOPBACK, port)).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    let head = format!("GET {target} HTTP/1.1\r\nHost: {name}.example\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).ok()?;
    let mut beginning = [0; 12];
    stream.read_exact(&mut beginning).ok()?;
    std::io::copy(&mut stream, &mut std::io::sink()).ok()?;
    std::str::from_utf8(&beginning[9..]).ok()?.parse().ok()
}

impl Cluster {
    fn start() -> Self {
        let mut cluster = Self {
            server: FuzzedServer::start(),
            ingress_port: 0,
            gateway_port: 0,
        };

        cluster.define_gateway_api();

        cluster.create(
            "/apis/networking.k8s.io/v1/ingressclasses",
            &ingress::ingress_class(),
        );

        let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
        cluster.create("/api/v1/namespaces/fields/services", &service);

        // This Ingress keeps the port open.
        cluster.create(INGRESSES, &ingress("lasting", &[], json!({})));
        let listener = json!({"name": "a", "protocol": "HTTP", "port": GATEWAY_PORT});

        let gateway = json!({
            "apiVersion": format!("{GROUP}/v1"), "kind": "Gateway", "metadata": {"name": "main"},
            "spec": {"gatewayClassName": "kontiki", "listeners": [listener]},
        });

        cluster.create(&format!("/apis/{GROUP}/v1/namespaces/fields/gateways"), &gateway);
        cluster.start_ingress();

        [cluster.ingress_port, cluster.gateway_port] = [80, GATEWAY_PORT].map(|port| {
            let mut found = None;

            until("the proxy listens", || {
                found = cluster
                    .node_port(port)
                    .filter(|port| status(*port, "none", "/", "") == Some(404));

                found.is_some()
            });

            found.expect("waited above")
        });

        cluster
    }

    /// The definitions have no schemas, so objects spell out their defaults.
    fn define_gateway_api(&self) {
        let schema =
            json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});

        for (kind, plural, scope, version) in [
            ("GatewayClass", "gatewayclasses", "Cluster", "v1"),
            ("Gateway", "gateways", "Namespaced", "v1"),
            ("HTTPRoute", "httproutes", "Namespaced", "v1"),
            ("GRPCRoute", "grpcroutes", "Namespaced", "v1"),
            ("ReferenceGrant", "referencegrants", "Namespaced", "v1beta1"),
        ] {
            let served = json!({"name": version, "served": true, "storage": true, "subresources": {"status": {}}, "schema": schema});

            let definition = json!({
                "metadata": {"name": format!("{plural}.{GROUP}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
                "spec": {"group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [served]},
            });

            self.create(DEFINITIONS, &definition);

            until("the kind is served", || {
                self.get(&format!("/apis/{GROUP}/{version}/{plural}"))["items"].is_array()
            });
        }
    }

    fn start_ingress(&self) {
        let node = "proxy".to_owned();
        self.create("/api/v1/nodes", &json!({"metadata": {"name": node}}));

        let _entered = self.server.runtime.enter();

        let client =
            controller_runtime::Client::new(kube::Client::new(self.server.client.clone(), "default"));

        let options = || ingress::IngressProxyOptions {
            addresses: vec![LOOPBACK],
            node_ports: OpenRanges::new([IpRange::around(LOOPBACK, 8)]),
            pod_ranges: Default::default(),
            logs_requests: false,
            metrics: netproxy::ProxyMetrics::default(),
            problems: Default::default(),
        };

        tokio::spawn(ingress::control(client.clone(), CancellationToken::new()));
        tokio::spawn(ingress::serve(client, node, options, CancellationToken::new()));
    }

    fn node_port(&self, port: u16) -> Option<u16> {
        let services = self.get(&format!("/api/v1/namespaces/{INGRESS_NAMESPACE}/services"));

        let mut ports = services["items"]
            .as_array()?
            .iter()
            .filter_map(|service| service["spec"]["ports"].as_array())
            .flatten();

        let found = ports.find(|entry| entry["port"].as_u64() == Some(port.into()))?;
        found["nodePort"].as_u64()?.try_into().ok()
    }

    /// Whether the controller has reported that it does not serve a route or an Ingress.
    fn has_refused(&self, path: &str, name: &str) -> bool {
        let object = self.get(path);

        let mut conditions = object["status"]["parents"][0]["conditions"]
            .as_array()
            .into_iter()
            .flatten();

        let events = format!(
            "/api/v1/namespaces/fields/events?fieldSelector=reason=SyncFailed,involvedObject.name={name}"
        );

        conditions.any(|condition| condition["type"] == "Accepted" && condition["status"] == "False")
            || self.get(&events)["items"][0].is_object()
    }

    fn create(&self, collection: &str, object: &Tree) {
        let (code, answer) = self
            .server
            .unmeasured("POST", collection, [JSON; 2], object.to_string().into());

        assert_eq!(code, 201, "{}", String::from_utf8_lossy(&answer));
    }

    fn get(&self, path: &str) -> Tree {
        let (_, answer) = self.server.unmeasured("GET", path, [JSON; 2], Vec::new());
        decode::json(&answer).map(|(tree, _)| tree).unwrap_or_default()
    }
}
