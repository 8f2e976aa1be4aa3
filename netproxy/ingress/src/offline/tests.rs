//! Hosts that several namespaces name, and objects that would compile to too much.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json_tree::json;

use super::*;
use crate::control::ingress_class;

const GROUP: &str = "gateway.networking.k8s.io";

impl OfflineIngress {
    /// Upgrade from 0.5.0: like [`OfflineIngress::backend`], with the backends where its leader puts those of a protected rule.
    pub(crate) fn backend_under_previous_leader(&self, host: &str, path: &str) -> Option<String> {
        let node = Self::default();

        for secret in self.planner.caches[&PlanInputKind::CompiledConfig].all() {
            let mut stored: CompiledConfig = serde_json::from_str(&secret.decoded(KEY)).unwrap();

            for rule in stored.routes.iter_mut().flat_map(|route| &mut route.rules) {
                rule.withheld = Some(std::mem::take(&mut rule.backends));
            }

            node.table
                .replace(&secret.metadata.name, &CompiledConfig::default(), stored);
        }

        node.backend(host, path)
    }
}

/// A cluster with the Service `web` in the namespaces `a`, `b` and `c`.
fn cluster() -> OfflineIngress {
    let mut cluster = OfflineIngress::default();
    cluster.apply(&ingress_class());

    for namespace in ["a", "b", "c"] {
        let metadata = json!({"namespace": namespace, "name": "web"});
        let port = json!({"port": 80, "protocol": "TCP"});
        cluster.apply(&json!({"kind": "Service", "metadata": metadata, "spec": {"ports": [port]}}));
    }

    cluster
}

/// Creates the Secret `tls`, with a comment of this length behind the certificate. Returns the certificate.
fn secret(cluster: &mut OfflineIngress, namespace: &str, padding: usize) -> Vec<u8> {
    let made = rcgen::generate_simple_self_signed(["x.example".to_owned()]).unwrap();

    let [chain, key] = [
        made.cert.pem() + &"#".repeat(padding),
        made.signing_key.serialize_pem(),
    ]
    .map(|pem| STANDARD.encode(pem));

    let metadata = json!({"namespace": namespace, "name": "tls"});

    cluster
        .apply(&json!({"kind": "Secret", "metadata": metadata, "data": {"tls.crt": chain, "tls.key": key}}));

    made.cert.der().to_vec()
}

fn backend() -> Value {
    json!({"service": {"name": "web", "port": {"number": 80}}})
}

/// An Ingress from its namespace and its name, which is also the year of its creation, and from words: `HOST/PATH`, `tls-host=HOST`,
/// `default-backend` or `shared-with=ENTRIES`.
fn ingress(key: &str, words: &str) -> Value {
    let (namespace, name) = key.split_once('/').unwrap();
    let mut rules = Vec::new();
    let mut tls = Vec::new();

    let mut annotations = json!({});

    for word in words.split_whitespace() {
        if let Some(entries) = word.strip_prefix("shared-with=") {
            annotations[crate::SHARED_WITH] = entries.into();
            continue;
        }

        tls.extend(
            word.strip_prefix("tls-host=")
                .map(|host| json!({"hosts": [host], "secretName": "tls"})),
        );

        let paths = |path| json!({"paths": [{"path": format!("/{path}"), "pathType": "Prefix", "backend": backend()}]});

        rules.extend(
            word.split_once('/')
                .map(|(host, path)| json!({"host": host, "http": paths(path)})),
        );
    }

    let metadata = json!({"namespace": namespace, "name": name, "annotations": annotations, "creationTimestamp": format!("{name:0>4}-01-01T00:00:00Z")});
    let spec = json!({"rules": rules, "tls": tls, "defaultBackend": words.contains("default-backend").then(backend)});
    json!({"kind": "Ingress", "metadata": metadata, "spec": spec})
}

fn apply(cluster: &mut OfflineIngress, key: &str, words: &str) {
    cluster.apply(&ingress(key, words));
    cluster.settle();
}

fn reasons(cluster: &OfflineIngress, key: &str) -> String {
    let warnings = &cluster.outcomes[&format!("Ingress/{key}")].warnings;

    warnings
        .iter()
        .map(|(reason, _)| *reason)
        .collect::<Vec<_>>()
        .join(" ")
}

/// The namespace that answers `HOST/PATH`.
fn answers(cluster: &OfflineIngress, url: &str) -> String {
    let (host, path) = url.split_at(url.find('/').unwrap());

    let (request, ()) = http::Request::get(path).body(()).unwrap().into_parts();
    let mut budget = MatchBudget::new(POOLED_MAX.0, POOLED_MAX.1);

    let found = cluster
        .table
        .with_hosts(&(INGRESS.to_owned(), 80), host, |hosts| {
            table::select(hosts, path, &request, &mut budget)
        });

    match found.unwrap() {
        None => "none".to_owned(),
        Some((rule, _)) if rule.config.is_closed => "closed".to_owned(),
        Some((rule, _)) => rule.backends[0].config.service.replace("/web", ""),
    }
}

#[test]
fn an_ingress_for_traefik_is_served_on_request_and_never_without_its_protection() {
    let mut cluster = cluster();

    let check = |cluster: &mut OfflineIngress, annotation: &str, value: &str| {
        let mut object = ingress("a/2001", "x.example/");
        object["spec"]["ingressClassName"] = json!("traefik");

        object["metadata"]["annotations"] =
            json!({(format!("traefik.ingress.kubernetes.io/{annotation}")): value});

        cluster.apply(&object);
        cluster.settle();

        format!(
            "{} {}",
            answers(cluster, "x.example/"),
            reasons(cluster, "a/2001")
        )
    };

    assert_eq!(
        check(&mut cluster, "router.tls", "true"),
        "none IngressClassNotFound"
    );

    let mut class = ingress_class();
    class["metadata"] = json!({"name": "traefik"});
    cluster.apply(&class);

    for (annotation, value, expected) in [
        ("router.entrypoints", "web, websecure", "a IgnoredAnnotation"),
        (
            "router.middlewares",
            "a-login@kubernetescrd",
            "closed UnsupportedAnnotation",
        ),
        (
            "router.tls.options",
            "a-clients@kubernetescrd",
            "closed UnsupportedAnnotation",
        ),
        ("router.entrypoints", "internal", "closed UnsupportedAnnotation"),
    ] {
        assert_eq!(check(&mut cluster, annotation, value), expected);
    }
}

#[test]
fn a_host_of_another_namespace_is_refused_unless_the_owner_admits_it() {
    for (first, second, url, shared, refused) in [
        ("x.example/", "x.example/login", "x.example/login", "b", "a"),
        ("*.example/", "x.example/login", "x.example/login", "b", "a"),
        (
            "x.example/shop",
            "*.example/login",
            "y.example/login",
            "b",
            "none",
        ),
        ("*.example/", "*.example/login", "y.example/login", "b", "a"),
        ("default-backend", "/login", "y.example/login", "b", "a"),
    ] {
        let mut cluster = cluster();
        apply(&mut cluster, "a/2001", first);
        apply(&mut cluster, "b/2002", &format!("{second} own.test/"));

        let refusal = [refused, "HostConflict", "HostRefused", "b"];

        for (entries, expected) in [
            ("", refusal),
            ("c,b", [shared, "", "", "b"]),
            ("c", refusal),
            ("*", [shared, "", "", "b"]),
            ("b/other.example", refusal),
            ("b/x.example,b/*.example,b/*", [shared, "", "", "b"]),
        ] {
            apply(&mut cluster, "a/2001", &format!("{first} shared-with={entries}"));

            let found = [
                answers(&cluster, url),
                reasons(&cluster, "a/2001"),
                reasons(&cluster, "b/2002"),
                answers(&cluster, "own.test/"),
            ];

            assert_eq!(found, expected, "{first}, then {second}: {entries}");
        }
    }
}

#[test]
fn only_the_owner_admits_and_only_to_its_own_host() {
    let mut cluster = cluster();
    apply(&mut cluster, "a/2001", "x.example/shop shared-with=b");
    apply(&mut cluster, "a/2002", "y.example/shop");
    apply(
        &mut cluster,
        "b/2003",
        "x.example/api y.example/api /wide shared-with=*",
    );
    apply(&mut cluster, "c/2004", "x.example/login");

    let urls = [
        "x.example/api",
        "y.example/api",
        "x.example/login",
        "x.example/wide",
        "z.test/wide",
    ];
    assert_eq!(
        urls.map(|url| answers(&cluster, url)),
        ["b", "none", "none", "none", "b"]
    );
}

#[test]
fn the_admissions_keep_all_namespaces_served_whichever_is_planned_first() {
    let objects = [
        ingress("a/2001", "x.example/ own.test/"),
        ingress("b/2002", "x.example/api"),
        ingress("c/2003", "*.example/wide"),
    ];

    let decoded: Vec<UntypedObject> = objects
        .iter()
        .map(|object| json_tree::from_value(object.clone()).unwrap())
        .collect();
    let admissions = crate::control::admissions(&decoded.iter().collect::<Vec<_>>());
    let values: Vec<&str> = admissions.iter().map(|(_, value)| value.as_str()).collect();
    assert_eq!(values, ["b/x.example,c/x.example", "a,c", "a,b"]);

    for order in [[0, 1, 2], [1, 2, 0], [2, 1, 0]] {
        let mut cluster = cluster();

        for at in order {
            let mut object = objects[at].clone();
            object["metadata"]["annotations"][crate::SHARED_WITH] = values[at].into();
            cluster.apply(&object);
            cluster.settle();
        }

        let urls = ["x.example/", "x.example/api", "y.example/wide"];
        assert_eq!(
            urls.map(|url| answers(&cluster, url)),
            ["a", "b", "c"],
            "{order:?}"
        );
    }
}

#[test]
fn different_hosts_and_the_same_namespace_cause_no_warning() {
    let mut cluster = cluster();

    let all = [
        ("a/2001", "x.example/"),
        ("a/2002", "x.example/login *.example/"),
        ("b/2003", "y.x.example/ example/ /other"),
    ];

    all.iter()
        .for_each(|(key, words)| apply(&mut cluster, key, words));

    assert_eq!(all.map(|(key, _)| reasons(&cluster, key)), ["", "", ""]);
}

#[test]
fn the_oldest_claim_keeps_a_host_and_not_the_oldest_ingress() {
    let mut cluster = cluster();
    apply(&mut cluster, "b/2001", "own.test/");
    apply(&mut cluster, "a/2002", "x.example/");
    apply(&mut cluster, "b/2001", "own.test/ x.example/login");
    apply(&mut cluster, "c/2003", "x.example/login");
    apply(&mut cluster, "a/2004", "x.example/shop");
    cluster.delete("Ingress", "a", "2002");
    cluster.settle();

    assert_eq!(
        ["x.example/shop", "x.example/login"].map(|url| answers(&cluster, url)),
        ["a", "none"]
    );

    cluster.delete("Ingress", "a", "2004");
    cluster.settle();

    assert_eq!(
        [answers(&cluster, "x.example/login"), reasons(&cluster, "c/2003")],
        ["b", "HostRefused"]
    );
}

/// Two plans can precede the write of either.
#[test]
fn of_two_ingresses_that_have_a_host_the_older_keeps_it() {
    let mut earlier = cluster();
    let mut cluster = cluster();
    apply(&mut earlier, "b/2002", "x.example/login");
    apply(&mut cluster, "a/2001", "x.example/");

    let secret = earlier.planner.caches[&PlanInputKind::CompiledConfig]
        .all()
        .pop()
        .unwrap();

    cluster.store(
        &secret.metadata.name,
        None,
        CompiledConfig::decode(&secret).as_ref(),
    );

    apply(&mut cluster, "b/2002", "x.example/login");

    assert_eq!(
        [answers(&cluster, "x.example/login"), reasons(&cluster, "b/2002")],
        ["a", "HostRefused"]
    );
}

#[test]
fn refusal_also_covers_certificates_and_rules_without_a_host() {
    let mut cluster = cluster();
    let [own, other] = ["a", "b"].map(|namespace| secret(&mut cluster, namespace, 0));
    apply(&mut cluster, "a/2001", "x.example/shop tls-host=*.example");
    apply(&mut cluster, "b/2002", "/login tls-host=x.example");

    for (entries, certificate) in [("b", other), ("", own)] {
        let words = format!("x.example/shop tls-host=*.example shared-with={entries}");
        apply(&mut cluster, "a/2001", &words);

        assert_eq!(
            *cluster
                .table
                .certificate(&(INGRESS.to_owned(), 443), "x.example")
                .unwrap()
                .cert[0],
            *certificate
        );

        assert_eq!(
            ["x.example/login", "y.test/login"].map(|url| answers(&cluster, url)),
            ["none", "b"]
        );
    }
}

/// Applies an [`ingress`] with one more entry of `tls` without hosts for each word `certificate-for=NAME,…`. Its certificate has these DNS
/// names, and the key of the Ingress as its common name.
fn apply_with_certificates(cluster: &mut OfflineIngress, key: &str, words: &str) {
    let mut ingress = ingress(key, words);
    let (namespace, name) = key.split_once('/').unwrap();

    for (at, names) in words
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("certificate-for="))
        .enumerate()
    {
        let mut fields =
            rcgen::CertificateParams::new(names.split(',').map(str::to_owned).collect::<Vec<_>>()).unwrap();

        fields.distinguished_name.push(
            rcgen::DnType::CommonName,
            format!("{key}{}", "-second".repeat(at)),
        );

        let own = rcgen::KeyPair::generate().unwrap();

        let [chain, own] =
            [fields.self_signed(&own).unwrap().pem(), own.serialize_pem()].map(|pem| STANDARD.encode(pem));

        let metadata = json!({"namespace": namespace, "name": format!("{name}-{at}")});

        cluster.apply(
            &json!({"kind": "Secret", "metadata": metadata, "data": {"tls.crt": chain, "tls.key": own}}),
        );

        ingress["spec"]["tls"]
            .as_array_mut()
            .unwrap()
            .push(json!({"secretName": format!("{name}-{at}")}));
    }

    cluster.apply(&ingress);
    cluster.settle();
}

/// The common name of the certificate for a host: the key of its Ingress, with `-second` for a second one, or `listed`.
fn served(cluster: &OfflineIngress, host: &str) -> String {
    let Some(found) = cluster.table.certificate(&(INGRESS.to_owned(), 443), host) else {
        return "none".to_owned();
    };

    let (_, first) = x509_parser::parse_x509_certificate(&found.cert[0]).unwrap();

    let name = first
        .subject()
        .iter_common_name()
        .next()
        .unwrap()
        .as_str()
        .unwrap();

    if name.contains('/') { name } else { "listed" }.to_owned()
}

/// Each entry of `tls` without hosts was only a default, so all sites got the certificate of the oldest. A row has the
/// Ingresses in the order in which they are applied, and the certificates of `x.example`, `y.example` and `z.test`.
#[test]
fn certificates_without_hosts_are_found_by_their_names_and_take_no_host_of_another_namespace() {
    for (ingresses, expected) in [
        (
            "a/1 x.example/ certificate-for=x.example; a/2 y.example/ certificate-for=y.example",
            "a/1 a/2 a/1",
        ),
        (
            "a/1 x.example/ certificate-for=x.example; b/2 y.example/ certificate-for=y.example",
            "a/1 b/2 a/1",
        ),
        (
            "a/1 x.example/ y.example/ certificate-for=x.example certificate-for=Y.example",
            "a/1 a/1-second a/1",
        ),
        (
            "c/1 certificate-for=z.test; a/2 certificate-for=*.example; a/3 x.example/; a/4 y.example/ certificate-for=y.example",
            "a/2 a/4 c/1",
        ),
        (
            "a/1 x.example/ tls-host=x.example; a/2 certificate-for=x.example,y.example",
            "listed a/2 a/2",
        ),
        // A renewal, and one for other names.
        (
            "c/1 certificate-for=z.test; a/2 x.example/ certificate-for=x.example; a/2 x.example/ certificate-for=y.example certificate-for=x.example",
            "a/2-second a/2 c/1",
        ),
        // An older Ingress names the host in its certificate, and also in a rule.
        (
            "c/1 certificate-for=z.test; a/3 x.example/ certificate-for=*.example; b/2 certificate-for=x.example",
            "a/3 a/3 c/1",
        ),
        (
            "c/1 certificate-for=z.test; a/3 x.example/ certificate-for=x.example; b/2 x.example/ certificate-for=x.example",
            "a/3 c/1 c/1",
        ),
        // The host has no certificate of its own, or that of a listed wildcard.
        (
            "c/1 certificate-for=z.test; a/3 x.example/; b/2 certificate-for=x.example,y.example",
            "c/1 b/2 c/1",
        ),
        (
            "a/3 tls-host=*.example; b/2 certificate-for=x.example",
            "listed listed b/2",
        ),
        // A rule for one name does not displace the wildcard of another namespace.
        (
            "c/1 certificate-for=z.test; a/3 *.example/ certificate-for=*.example; b/2 x.example/ certificate-for=x.example",
            "a/3 a/3 c/1",
        ),
        (
            "c/1 certificate-for=z.test; a/3 tls-host=*.example; b/2 x.example/ certificate-for=x.example",
            "listed listed c/1",
        ),
        // A name in a certificate does not reserve the host.
        (
            "b/1 z.test/ certificate-for=z.test,*.example; a/2 x.example/ certificate-for=x.example",
            "a/2 b/1 b/1",
        ),
        // The namespace that gets the requests by a rule without a host is preferred.
        (
            "a/2 / certificate-for=z.test certificate-for=x.example; b/1 certificate-for=x.example,*",
            "a/2-second a/2 a/2",
        ),
    ] {
        let mut cluster = cluster();
        secret(&mut cluster, "a", 0);

        for (key, words) in ingresses.split("; ").filter_map(|one| one.split_once(' ')) {
            apply_with_certificates(&mut cluster, key, words);
        }

        let found = ["x.example", "y.example", "z.test"]
            .map(|host| served(&cluster, host))
            .join(" ");

        assert_eq!(found, expected, "{ingresses}");
    }
}

#[test]
fn sites_with_their_own_certificates_do_not_compete_for_the_default() {
    let mut cluster = cluster();
    apply_with_certificates(&mut cluster, "a/1", "x.example/ certificate-for=x.example");
    apply_with_certificates(&mut cluster, "b/2", "y.example/ certificate-for=*.example");
    apply_with_certificates(&mut cluster, "c/3", "z.test/ certificate-for=other.test");

    assert_eq!(
        ["a/1", "b/2", "c/3"].map(|key| reasons(&cluster, key)),
        ["", "", "HostRefused"]
    );

    for (namespace, name) in [("a", "1"), ("b", "2"), ("c", "3")] {
        cluster.delete("Ingress", namespace, name);
    }

    cluster.settle();
    assert_eq!(cluster.table.size(), (0, 0));
}

#[test]
fn a_further_ingress_for_a_host_does_not_repeat_the_plans_of_the_others() {
    let mut cluster = cluster();
    (0..100).for_each(|at| apply(&mut cluster, &format!("n{at}/{}", 2000 + at), "x.example/"));
    let before = cluster.plans;
    apply(&mut cluster, "a/3000", "x.example/");
    assert!(cluster.plans - before <= 3, "{} plans", cluster.plans - before);
}

/// Each entry of `tls` got its own copy of the Secret before the size was checked, which took all memory of the leader.
#[test]
fn a_secret_is_copied_once_and_an_ingress_that_is_too_large_is_closed() {
    let mut cluster = cluster();
    let hosts: String = (0..3000).map(|at| format!(" tls-host=h{at}.example")).collect();
    secret(&mut cluster, "a", 500_000);
    apply(&mut cluster, "a/2001", &format!("x.example/ {hosts}"));

    assert_eq!(
        (reasons(&cluster, "a/2001").as_str(), cluster.table.size()),
        ("", (2, 3000))
    );

    secret(&mut cluster, "a", 900_000);
    apply(&mut cluster, "a/2001", &format!("y.example/ {hosts}"));

    let found = [
        reasons(&cluster, "a/2001"),
        answers(&cluster, "x.example/"),
        answers(&cluster, "y.example/"),
    ];

    assert_eq!(found, ["SyncFailed", "none", "closed"]);
}

#[test]
fn an_ingress_has_few_warnings() {
    let mut cluster = cluster();
    let mut ingress = ingress("a/2001", "");

    ingress["spec"]["tls"] = (0..3000)
        .map(|at| json!({"secretName": format!("missing-{}", at / 2)}))
        .collect();

    cluster.apply(&ingress);
    cluster.settle();
    assert_eq!(cluster.outcomes["Ingress/a/2001"].warnings.len(), 16);
}

/// A Gateway with 64 listeners, which `listener` completes.
fn gateway(cluster: &mut OfflineIngress, name: &str, listener: impl Fn(u16) -> Value) {
    cluster.apply(&json!({"kind": "GatewayClass", "metadata": {"name": "c"}, "spec": {"controllerName": "kontiki.local/ingress"}}));

    let named = |at| {
        let mut listener = listener(at);
        listener["name"] = format!("l{at}").into();
        listener
    };

    let spec = json!({"gatewayClassName": "c", "listeners": (0..64).map(named).collect::<Vec<_>>()});
    cluster.apply(&json!({"kind": "Gateway", "metadata": {"namespace": "a", "name": name}, "spec": spec}));
    cluster.settle();
}

/// The local Gateway of Knative shared port 80 with the others, so its private Services answered clients outside the cluster.
#[test]
fn an_internal_gateway_has_its_cluster_ip_and_shares_no_port() {
    let mut cluster = cluster();
    cluster.apply(&json!({"kind": "GatewayClass", "metadata": {"name": "c"}, "spec": {"controllerName": "kontiki.local/ingress"}}));

    let entrance = crate::ConfigState::secret("Gateway", &ObjectKey::new("a", "g")).unwrap();
    let metadata = json!({"namespace": entrance.namespace, "name": entrance.name});
    let spec = json!({"type": "NodePort", "clusterIPs": ["10.96.0.7"]});
    cluster.apply(&json!({"kind": "Service", "metadata": metadata, "spec": spec}));

    let internal = json!({"type": "kontiki.local/ClusterIP"});

    for (addresses, reason) in [
        (json!([{"type": "kontiki.local/ClusterIp"}]), "UnsupportedAddress"),
        (
            json!([{"type": "kontiki.local/ClusterIP", "value": "10.96.0.8"}]),
            "UnsupportedAddress",
        ),
        (json!([internal, {"type": "IPAddress"}]), "UnsupportedAddress"),
        (json!([internal]), "Accepted"),
    ] {
        let listener = json!({"name": "http", "protocol": "HTTP", "port": 80});
        let spec = json!({"gatewayClassName": "c", "addresses": addresses, "listeners": [listener]});
        cluster.apply(&json!({"kind": "Gateway", "metadata": {"namespace": "a", "name": "g"}, "spec": spec}));
        cluster.settle();

        let status = &cluster.outcomes["Gateway/a/g"].status;
        assert_eq!(text(&status["conditions"][0]["reason"]), reason);
        assert!(cluster.shared_ports[&entrance.name].is_empty());
    }

    let status = &cluster.outcomes["Gateway/a/g"].status;
    assert_eq!(
        status["addresses"],
        json!([{"type": "IPAddress", "value": "10.96.0.7"}])
    );
    assert_eq!(text(&status["conditions"][1]["reason"]), "Programmed");
}

#[test]
fn listeners_whose_certificates_do_not_fit_are_not_programmed() {
    let mut cluster = cluster();
    secret(&mut cluster, "a", 300_000);
    let tls = json!({"certificateRefs": [{"group": "", "kind": "Secret", "name": "tls"}]});

    gateway(
        &mut cluster,
        "g",
        |at| json!({"protocol": "HTTPS", "port": 443 + at / 16, "hostname": format!("h{at}"), "tls": tls}),
    );

    let listeners = cluster.outcomes["Gateway/a/g"].status["listeners"]
        .as_array()
        .unwrap();

    let programmed = listeners
        .iter()
        .filter(|listener| listener["conditions"][2]["status"] == "True")
        .count();

    assert_eq!((programmed, cluster.table.size().1), (32, 32));
    assert!(text(&listeners[63]["conditions"][2]["message"]).contains("limit of 1 MiB"));
}

#[test]
fn a_route_that_multiplies_too_far_closes_its_hosts_or_its_listeners() {
    let mut cluster = cluster();

    (0..32).for_each(|at| {
        gateway(
            &mut cluster,
            &format!("g{at}"),
            |at| json!({"protocol": "HTTP", "port": 80 + at}),
        )
    });

    for (gateways, matches, entries, message) in [
        (1, 8, 8192, ""),
        (3, 128, 3 * 64 * 16, "listeners times hosts times matches"),
        (32, 1, 32 * 64, "limit of 1 MiB"),
    ] {
        let parents: Vec<_> = (0..gateways)
            .map(|at| json!({"group": GROUP, "kind": "Gateway", "name": format!("g{at}")}))
            .collect();

        let hosts: Vec<_> = (0..16).map(|at| format!("h{at}.example")).collect();
        let spec = json!({"parentRefs": parents, "hostnames": hosts, "rules": [{"matches": vec![json!({}); matches]}]});

        cluster
            .apply(&json!({"kind": "HTTPRoute", "metadata": {"namespace": "a", "name": "r"}, "spec": spec}));

        cluster.settle();
        let accepted = &cluster.outcomes["HTTPRoute/a/r"].status["parents"][0]["conditions"][0];

        assert_eq!(
            (cluster.table.size().0, accepted["status"] == "True"),
            (entries, message.is_empty())
        );

        assert!(text(&accepted["message"]).contains(message), "{accepted}");
    }
}

#[test]
fn a_certificate_of_version_1_is_served_only_with_its_own_key() {
    let [made, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed([]).unwrap());

    // Sets the version to 1. The proxy does not check the signature.
    let mut old = made.cert.der().to_vec();

    let at = old
        .windows(5)
        .position(|field| field == [0xa0, 3, 2, 1, 2])
        .unwrap();

    old[at + 4] = 0;

    let pem = format!(
        "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
        STANDARD.encode(old)
    );

    let is_served =
        |key: String| crate::certificates::certified(&[&pem, &key].map(|text| STANDARD.encode(text))).is_ok();

    assert_eq!(
        [made, other].map(|pair| is_served(pair.signing_key.serialize_pem())),
        [true, false]
    );
}

#[test]
fn the_configurations_of_a_namespace_have_a_limit_together() {
    let mut cluster = cluster();

    let mut is_served = |key: &str, patterns: usize| {
        let host = key.replace('/', ".");

        let words: String = (0..patterns)
            .map(|number| format!("{host}/{number}$|a{{1000}}{{60}} "))
            .collect();

        let mut object = ingress(key, &format!("{words}{host}/plain"));
        object["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/use-regex": "true"});
        cluster.apply(&object);
        cluster.settle();
        let is_served = answers(&cluster, &format!("{host}/plain")) != "closed";
        assert_eq!(reasons(&cluster, key).contains("SyncFailed"), !is_served);
        is_served
    };

    let fitting = (0..20)
        .take_while(|number| is_served(&format!("a/{number}"), 30))
        .count();

    assert!((2..10).contains(&fitting), "{fitting}");

    for (key, patterns) in [("a/0", 30), ("b/1", 30), ("a/98", 0), ("a/1", 0), ("a/99", 30)] {
        assert!(is_served(key, patterns), "{key}");
    }
}
