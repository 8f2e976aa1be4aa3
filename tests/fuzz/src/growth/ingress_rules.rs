//! Ingresses, Gateways and routes whose lists multiply: hosts, paths, Secrets, listeners, parents and matches.
//!
//! The lists of the Gateway API stay within the limits of its definitions, which the API server enforces. Those of Ingresses
//! have none. [`OfflineIngress::settle`] checks that each part fits into a Secret, is read back, and arrives in the table of a proxy.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ingress::OfflineIngress;
use json_tree::{Value, json};

use super::within;
use crate::mutate::SplitMix64;

const GROUP: &str = "gateway.networking.k8s.io";
const NAMESPACES: [&str; 2] = ["a", "b"];

/// A certificate and its key in PEM.
static PAIR: LazyLock<[String; 2]> = LazyLock::new(|| {
    let authority = access::pki::CertificateAuthority::create("fuzz", jiff::Timestamp::UNIX_EPOCH)
        .expect("a certificate");

    [authority.issued().certificate_pem(), authority.issued().key_pem()]
});

/// Compiles a generated cluster, looks up requests in its rules, and then deletes its objects.
pub fn ingress_rules(numbers: &mut SplitMix64) {
    let objects = cluster(numbers);
    let input_bytes = objects.iter().map(|object| object.to_string().len()).sum();

    within(input_bytes, || {
        let mut offline = OfflineIngress::default();
        objects.iter().for_each(|object| offline.apply(object));
        offline.settle();

        for host in [
            "h0.example",
            "other.example",
            &format!("{}example", "a.".repeat(120)),
        ] {
            for path in ["/", "/p0", &"/p0".repeat(20_000), &"/".repeat(60_000)] {
                offline.backend(host, path);
            }
        }

        for object in &objects {
            let name = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let metadata = &object["metadata"];

            offline.delete(
                &name(&object["kind"]),
                &name(&metadata["namespace"]),
                &name(&metadata["name"]),
            );
        }

        offline.settle();

        assert_eq!(
            offline.backend("h0.example", "/p0"),
            None,
            "no rule outlasts its object"
        );
    });
}

fn cluster(numbers: &mut SplitMix64) -> Vec<Value> {
    let mut objects = vec![
        ingress::ingress_class(),
        json!({"kind": "GatewayClass", "metadata": {"name": "c"}, "spec": {"controllerName": "kontiki.local/ingress"}}),
    ];

    for namespace in NAMESPACES {
        let ports = list(
            numbers,
            1000,
            |_, at| json!({"name": format!("p{at}"), "port": at + 1, "protocol": "TCP"}),
        );

        objects.push(object("Service", namespace, "web", json!({"ports": ports})));

        for name in ["s0", "s1"] {
            let chain =
                PAIR[0].clone() + &"#".repeat(pick(numbers, &[0, 0, 0, 0, 20_000, 20_000, 300_000, 900_000]));

            let mut secret = object("Secret", namespace, name, Value::Null);
            secret["data"] = json!({"tls.crt": STANDARD.encode(chain), "tls.key": STANDARD.encode(&PAIR[1])});
            secret["data"]["ca.crt"] = STANDARD.encode(&PAIR[0]).into();
            objects.push(secret);
        }
    }

    if numbers.below(2) == 0 {
        for at in 0..=numbers.below(3) {
            let mut made = object(
                "Ingress",
                pick(numbers, &NAMESPACES),
                &format!("i{at}"),
                ingress(numbers),
            );

            made["metadata"]["annotations"] = annotations(numbers);
            objects.push(made);
        }

        return objects;
    }

    objects.extend((0..2).map(|at| object("Gateway", "a", &format!("g{at}"), gateway(numbers))));

    for at in 0..=numbers.below(2) {
        let kind = pick(numbers, &["HTTPRoute", "GRPCRoute"]);

        objects.push(object(
            kind,
            pick(numbers, &NAMESPACES),
            &format!("r{at}"),
            route(numbers),
        ));
    }

    objects
}

fn object(kind: &str, namespace: &str, name: &str, spec: Value) -> Value {
    json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}, "spec": spec})
}

fn pick<T: Copy>(numbers: &mut SplitMix64, choices: &[T]) -> T {
    choices[numbers.below(choices.len())]
}

/// A list that is short, or as long as it may be. Its items are distinct, or a few are repeated.
fn list(
    numbers: &mut SplitMix64,
    most: usize,
    mut item: impl FnMut(&mut SplitMix64, usize) -> Value,
) -> Vec<Value> {
    let any = numbers.below(most + 1);
    let length = pick(numbers, &[0, 1, 2, any, most]).min(most);
    let distinct = pick(numbers, &[1, 3, usize::MAX]);
    (0..length).map(|at| item(numbers, at % distinct)).collect()
}

fn host(numbers: &mut SplitMix64, at: usize) -> Value {
    match numbers.below(8) {
        0 => "*.example".into(),
        1 => format!("h{at}.{}.example", ["x".repeat(60).as_str(); 3].join(".")).into(),
        _ => format!("h{at}.example").into(),
    }
}

fn ingress(numbers: &mut SplitMix64) -> Value {
    let backend = |at: usize| json!({"service": {"name": "web", "port": {"number": at + 1}}});
    let (rules_max, paths_max) = pick(numbers, &[(4000, 1), (2, 3000), (70, 70)]);

    let rules = list(numbers, rules_max, |numbers, at| {
        let paths = list(
            numbers,
            paths_max,
            |_, at| json!({"path": format!("/p{at}"), "backend": backend(at)}),
        );

        json!({"host": if numbers.below(8) == 0 { Value::Null } else { host(numbers, at) }, "http": {"paths": paths}})
    });

    let (entries_max, hosts_max) = pick(numbers, &[(3000, 1), (2, 3000), (50, 50)]);

    let tls = list(numbers, entries_max, |numbers, entry| {
        let hosts = list(numbers, hosts_max, |numbers, at| host(numbers, entry + at));
        json!({"secretName": format!("s{}", entry % 3), "hosts": hosts})
    });

    json!({"rules": rules, "tls": tls, "defaultBackend": (numbers.below(2) == 0).then(|| backend(0))})
}

/// Annotations of ingress-nginx, most of them with a valid value.
fn annotations(numbers: &mut SplitMix64) -> Value {
    let all = "canary=true canary-weight=5 rewrite-target=/$1 app-root=/a auth-type=basic auth-secret=s0 auth-tls-secret=s0 \
        auth-url=http://web.a.svc:1/$uri backend-protocol=HTTPS proxy-ssl-secret=s1 ssl-passthrough=true limit-rpm=7 \
        whitelist-source-range=10.0.0.0/8 proxy-body-size=8m enable-cors=true cors-allow-origin=https://*.a affinity=cookie";

    let odd = [
        "",
        "0",
        "4294967295",
        "99999999999g",
        "é$",
        "${",
        "b/s0",
        "https://[",
        ",",
        "a\r\nb",
    ];

    let mut annotations = json!({});
    let rarity = pick(numbers, &[2, 6, 100]);

    for (name, valid) in all.split_whitespace().filter_map(|pair| pair.split_once('=')) {
        if numbers.below(rarity) == 0 {
            let value = if numbers.below(4) == 0 {
                pick(numbers, &odd)
            } else {
                valid
            };

            annotations[format!("nginx.ingress.kubernetes.io/{name}").as_str()] = value.into();
        }
    }

    annotations
}

fn gateway(numbers: &mut SplitMix64) -> Value {
    let protocol = pick(numbers, &["HTTP", "HTTPS"]);
    let ports = pick(numbers, &[1, 64]);

    let listener = |at: usize| {
        let secret = json!({"group": "", "kind": "Secret", "name": format!("s{}", numbers.below(2))});
        let from = pick(numbers, &["All", "All", "Same", "Selector"]);

        json!({
            "name": format!("l{at}"), "port": 1 + at % ports, "protocol": protocol,
            "hostname": (ports == 1).then(|| host(numbers, at)), "tls": {"certificateRefs": [secret]},
            "allowedRoutes": {"namespaces": {"from": from, "selector": {}}},
        })
    };

    let listeners: Vec<Value> = (0..64).map(listener).collect();
    json!({"gatewayClassName": "c", "listeners": listeners[..pick(numbers, &[1, 8, 64])]})
}

fn route(numbers: &mut SplitMix64) -> Value {
    let parents = list(
        numbers,
        32,
        |_, at| json!({"group": GROUP, "kind": "Gateway", "namespace": "a", "name": format!("g{}", at % 2)}),
    );

    let value = "v".repeat(pick(numbers, &[1, 1, 1, 4096]));

    let rules = list(numbers, 16, |numbers, _| {
        let matches = list(numbers, 8, |numbers, at| {
            let headers = list(
                numbers,
                4,
                |_, at| json!({"name": format!("x{at}"), "value": value}),
            );

            let kind = if numbers.below(500) == 0 {
                "RegularExpression"
            } else {
                "PathPrefix"
            };

            json!({"path": {"type": kind, "value": format!("/p{at}")}, "headers": headers})
        });

        let backends = list(
            numbers,
            16,
            |_, at| json!({"group": "", "kind": "Service", "name": "web", "port": at + 1}),
        );

        json!({"matches": matches, "backendRefs": backends})
    });

    json!({"parentRefs": parents, "hostnames": list(numbers, 16, host), "rules": rules})
}
