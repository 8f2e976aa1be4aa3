//! The listeners of Gateways and ListenerSets: their protocols, their certificates, and the ports that they share with Ingresses.

use controller_runtime::ObjectKey;
use tokio::net::UdpSocket;

use super::cluster::*;
use super::gateways::{GROUP, reference};
use super::*;
use crate::config::INGRESS;
use crate::control::{PlanInputKind, name_of};

async fn with_class() -> IngressFixture {
    let mut cluster = IngressFixture::start().await;
    cluster.apply(&json!({"kind": "GatewayClass", "metadata": {"name": "c"}, "spec": {"controllerName": crate::CONTROLLER}}));
    cluster
}

/// A listener for the routes of all namespaces. With TLS, it has the certificate in the Secret `tls`.
fn listener(protocol: &str, port: u16, host: &str) -> Value {
    json!({
        "name": format!("{protocol}-{port}-{host}"), "protocol": protocol, "port": port, "hostname": (!host.is_empty()).then_some(host),
        "tls": {"certificateRefs": [reference("Secret", "tls")]}, "allowedRoutes": {"namespaces": {"from": "All"}},
    })
}

/// Applies an object, and returns its status.
fn put(cluster: &mut IngressFixture, kind: &str, key: &str, spec: Value) -> String {
    cluster.apply(&json!({"kind": kind, "metadata": metadata(key), "spec": spec}));
    cluster.objects.outcomes[&format!("{kind}/{key}")]
        .status
        .to_string()
}

fn gateway(cluster: &mut IngressFixture, key: &str, mut spec: Value) -> String {
    spec["gatewayClassName"] = "c".into();
    put(cluster, "Gateway", key, spec)
}

fn entrance(key: &str) -> String {
    let (namespace, name) = key.split_once('/').unwrap();
    name_of(PlanInputKind::Gateway, &ObjectKey::new(namespace, name))
}

/// A reference like `Gateway a/g`.
fn parent(text: &str) -> Value {
    let (kind, key) = text.split_once(' ').unwrap();
    let mut parent = metadata(key);
    parent["group"] = GROUP.into();
    parent["kind"] = kind.into();
    parent
}

/// The spec of an HTTPRoute with a rule like `x.example/app to web`.
fn route_spec(to: &str, rule: &str) -> Value {
    let (url, service) = rule.split_once(" to ").unwrap();
    let (host, path) = url.split_at(url.find('/').unwrap());
    let hosts = (!host.is_empty()).then(|| json!([host]));
    let rule =
        json!({"matches": [{"path": {"value": path}}], "backendRefs": [reference("Service", service)]});
    json!({"parentRefs": [parent(to)], "hostnames": hosts, "rules": [rule]})
}

fn route(cluster: &mut IngressFixture, key: &str, to: &str, rule: &str) -> String {
    put(cluster, "HTTPRoute", key, route_spec(to, rule))
}

fn certificate(cluster: &mut IngressFixture, key: &str, name: &str) {
    let [chain, own] = cluster.authority.issue(name);
    cluster.apply(
        &json!({"kind": "Secret", "metadata": metadata(key), "data": {"tls.crt": chain, "tls.key": own}}),
    );
}

/// The text in the certificate that a client gets for a name.
async fn presented(cluster: &IngressFixture, name: &str) -> String {
    match secure(cluster.connect(1, 1).await, name, None).await {
        Ok(stream) => stream.get_ref().1.peer_certificates().unwrap()[0]
            .escape_ascii()
            .to_string(),
        Err(_) => "no handshake".to_owned(),
    }
}

fn both_ports() -> Value {
    json!({"listeners": [listener("HTTP", 80, ""), listener("HTTPS", 443, "")]})
}

#[tokio::test]
async fn a_host_on_the_shared_ports_belongs_to_one_namespace() {
    let mut cluster = with_class().await;
    certificate(&mut cluster, "b/tls", "of-b.example");
    cluster.ingress("a/i", "x.example/shop to web with tls", "ssl-redirect=false");
    gateway(&mut cluster, "b/g", both_ports());
    route(&mut cluster, "b/own", "Gateway b/g", "y.example/ to web");
    route(&mut cluster, "b/taking", "Gateway b/g", "x.example/ to web");
    route(&mut cluster, "b/wide", "Gateway b/g", "*.example/wide to web");
    cluster.ingress("a/taking", "y.example/login to next", "");
    gateway(&mut cluster, "a/g", both_ports());
    route(&mut cluster, "a/taking", "Gateway a/g", "y.example/login to next");

    // The kernel may send the connections to any of the entrances.
    for name in [INGRESS.to_owned(), entrance("a/g"), entrance("b/g")] {
        cluster.open(&name).await;

        cluster
            .check(&[
                ("/shop", "from a/web"),
                ("/other", "404"),
                ("/wide", "404"),
                ("y.example/login", "from b/web"),
                ("z.example/wide", "from b/web"),
            ])
            .await;

        expect(&presented(&cluster, "x.example").await, "x.example", &name);
        expect(&presented(&cluster, "y.example").await, "of-b.example", &name);
        expect(
            &cluster.get_secure("y.example", None, "y.example/").await,
            "from b/web",
            &name,
        );
    }

    let admitting = "ssl-redirect=false; kontiki.local/share-hosts-with=b";
    cluster.ingress("a/i", "x.example/shop to web with tls", admitting);
    cluster
        .check(&[("/shop", "from a/web"), ("/other", "from b/web")])
        .await;
    cluster.ingress("a/i", "x.example/shop to web with tls", "ssl-redirect=false");

    // The site moves to the Gateway of the other namespace. Its routes still cannot take requests from the Ingress.
    route(&mut cluster, "a/moved", "Gateway b/g", "x.example/shop to next");
    cluster.check(&[("/shop", "from a/web"), ("/other", "404")]).await;
    cluster.objects.delete("Ingress", "a", "i");
    cluster.objects.settle();
    cluster.check(&[("/shop", "from a/next")]).await;
}

#[tokio::test]
async fn neither_an_ingress_nor_a_route_takes_a_request_that_the_other_protects() {
    let mut cluster = with_class().await;
    gateway(&mut cluster, "a/g", both_ports());
    cluster.ingress("a/open", "x.example/shop to web", "");
    cluster.ingress(
        "a/guarded",
        "x.example/admin to web",
        "whitelist-source-range=192.0.2.1",
    );
    route(&mut cluster, "a/wide", "Gateway a/g", "x.example/ to next");
    route(
        &mut cluster,
        "a/narrow",
        "Gateway a/g",
        "x.example/admin/users to next",
    );

    let mut closed = route_spec("Gateway a/g", "x.example/shop/orders to web");
    closed["rules"][0]["filters"] = json!([{"type": "ExtensionRef"}]);
    put(&mut cluster, "HTTPRoute", "a/closed", closed);

    cluster
        .check(&[
            ("/", "from a/next"),
            ("/shop", "from a/web"),
            ("/shop/orders", "503"),
            ("/admin", "403"),
            ("/admin;a", "403"),
            ("/admin/users", "403"),
        ])
        .await;

    gateway(
        &mut cluster,
        "a/g",
        json!({"listeners": [{"name": "a", "protocol": "TLS", "port": 443, "tls": {"mode": "Passthrough"}}]}),
    );
    put(
        &mut cluster,
        "TLSRoute",
        "a/r",
        route_spec("Gateway a/g", "x.example/ to secure"),
    );
    expect(&cluster.get_secure("x.example", None, "/admin").await, "403", "");
}

#[tokio::test]
async fn a_listener_that_cannot_be_served_leaves_its_host_to_no_wider_one() {
    let mut cluster = with_class().await;
    cluster.open(&entrance("a/g")).await;
    route(&mut cluster, "a/r", "Gateway a/g", "/ to web");

    for (field, value) in [
        ("tls", json!({"certificateRefs": [reference("Secret", "gone")]})),
        (
            "tls",
            json!({"certificateRefs": [reference("Secret", "tls")], "options": {"example.com/clients": "required"}}),
        ),
        ("protocol", json!("example.com/Secure")),
        ("later", json!(true)),
    ] {
        let mut narrow = listener("HTTPS", 443, "y.example");
        narrow[field] = value;
        let status = gateway(
            &mut cluster,
            "a/g",
            json!({"listeners": [listener("HTTPS", 443, ""), narrow]}),
        );

        expect(&status, "see the other conditions", field);
        expect(&cluster.get_secure("x.example", None, "/").await, "200", field);
        expect(
            &cluster.get_secure("y.example", None, "y.example/").await,
            "no handshake",
            field,
        );

        for name in ["x.example", ""] {
            expect(&cluster.get_secure(name, None, "y.example/").await, "421", field);
        }
    }
}

#[tokio::test]
async fn a_port_verifies_its_clients_whichever_entrance_has_made_the_handshake() {
    let mut cluster = with_class().await;
    let pem = cluster.authority.0.pem();
    cluster.apply(&json!({"kind": "ConfigMap", "metadata": metadata("a/ca"), "data": {"ca.crt": pem}}));
    cluster.ingress("a/i", "x.example/ to next with tls", "");
    route(&mut cluster, "a/r", "Gateway a/g", "y.example/ to web");
    let clients = [
        Some(cluster.authority.issue("ada")),
        Some(Authority::new("root").issue("eve")),
        None,
    ];

    for (authority, mode, expected, through_ingress) in [
        (
            "ca",
            "AllowValidOnly",
            ["verify=SUCCESS", "lacks HTTP", "lacks HTTP"],
            "421",
        ),
        (
            "ca",
            "AllowInsecureFallback",
            ["verify=SUCCESS", "verify=FAILED", "verify=NONE"],
            "421",
        ),
        ("gone", "AllowValidOnly", ["lacks from"; 3], "404"),
    ] {
        let validation = json!({"mode": mode, "caCertificateRefs": [reference("ConfigMap", authority)]});
        let mut spec = both_ports();
        spec["tls"] = json!({"frontend": {"default": {}, "perPort": [{"port": 443, "tls": {"validation": validation}}]}});
        gateway(&mut cluster, "a/g", spec);

        for (pair, wanted) in clients.iter().zip(expected) {
            let response = match secure(cluster.connect(1, 1).await, "y.example", pair.clone()).await {
                Ok(mut stream) => {
                    // The proxy may have closed the connection already.
                    let _ = stream.write_all(message("y.example/").as_bytes()).await;
                    rest(stream).await
                }
                Err(_) => "no handshake".to_owned(),
            };

            expect(&response, wanted, mode);
        }

        expect(
            &cluster.get_secure("x.example", None, "y.example/").await,
            through_ingress,
            mode,
        );
    }
}

#[tokio::test]
async fn a_gateway_presents_its_certificate_to_backends_of_requests_and_of_connections() {
    let mut cluster = with_class().await;
    cluster.open(&entrance("a/g")).await;
    let pem = cluster.authority.0.pem();
    cluster.apply(&json!({"kind": "ConfigMap", "metadata": metadata("a/ca"), "data": {"ca.crt": pem}}));

    let validation =
        json!({"hostname": "backend.example", "caCertificateRefs": [reference("ConfigMap", "ca")]});
    put(
        &mut cluster,
        "BackendTLSPolicy",
        "a/p",
        json!({"targetRefs": [reference("Service", "secure")], "validation": validation}),
    );

    for kind in ["HTTPRoute", "TLSRoute"] {
        put(
            &mut cluster,
            kind,
            "a/r",
            route_spec("Gateway a/g", "x.example/ to secure"),
        );
    }

    let spec = |secret: &str| {
        let tls = json!({"backend": {"clientCertificateRef": reference("Secret", secret)}});
        json!({"listeners": [listener("HTTP", 80, ""), listener("TLS", 443, "")], "tls": tls})
    };

    gateway(&mut cluster, "a/g", spec("tls"));
    cluster.check(&[("/", "certified=true")]).await;
    let wanted = "sni=backend.example certified=true and lacks x-forwarded";
    expect(&cluster.get_secure("x.example", None, "/").await, wanted, "");
    expect(&cluster.get_secure("y.test", None, "/").await, "no handshake", "");

    expect(
        &gateway(&mut cluster, "a/g", spec("gone")),
        "InvalidClientCertificateRef",
        "",
    );
    cluster.check(&[("/", "500")]).await;
}

#[tokio::test]
async fn a_listener_set_adds_listeners_if_it_is_allowed_and_takes_none() {
    let mut cluster = with_class().await;
    cluster.open(&entrance("a/g")).await;
    certificate(&mut cluster, "b/tls", "of-b.example");
    let mut spec = json!({"listeners": [listener("HTTP", 80, "x.example")]});
    gateway(&mut cluster, "a/g", spec.clone());
    route(&mut cluster, "a/r", "Gateway a/g", "/ to web");
    route(&mut cluster, "b/r", "ListenerSet b/first", "/login to web");

    let set = |listeners: Value| json!({"parentRef": parent("Gateway a/g"), "listeners": listeners});
    let first = set(json!([
        listener("HTTP", 80, "x.example"),
        listener("HTTPS", 443, "y.example")
    ]));
    expect(
        &put(&mut cluster, "ListenerSet", "b/first", first.clone()),
        "NotAllowed",
        "",
    );
    expect(&presented(&cluster, "y.example").await, "no handshake", "");

    spec["allowedListeners"] = json!({"namespaces": {"from": "All"}});
    expect(
        &gateway(&mut cluster, "a/g", spec),
        r#""attachedListenerSets":1"#,
        "",
    );
    expect(
        &put(&mut cluster, "ListenerSet", "b/first", first),
        "HostnameConflict",
        "",
    );
    cluster.check(&[("/login", "from a/web")]).await;
    expect(
        &cluster.get_secure("y.example", None, "y.example/login").await,
        "from b/web",
        "",
    );

    for (added, wanted) in [
        (listener("HTTPS", 443, "y.example"), "HostnameConflict"),
        (listener("TCP", 443, ""), "ProtocolConflict"),
        (listener("TCP", 80, ""), "ProtocolConflict"),
        (listener("UDP", 80, ""), "NoConflicts"),
    ] {
        expect(
            &put(&mut cluster, "ListenerSet", "b/second", set(json!([added]))),
            wanted,
            "",
        );
        expect(&presented(&cluster, "y.example").await, "of-b.example", wanted);
    }
}

#[tokio::test]
async fn a_tcp_route_lets_the_server_speak_first_and_a_udp_route_returns_its_answers() {
    let mut cluster = with_class().await;
    cluster.open(&entrance("a/g")).await;
    gateway(
        &mut cluster,
        "a/g",
        json!({"listeners": [listener("TCP", 80, ""), listener("UDP", 80, "")]}),
    );
    assert_eq!(rest(cluster.connect(1, 0).await).await, "");

    let (server, address) = listen().await;
    cluster.service("a/mail", &[address]);
    put(
        &mut cluster,
        "TCPRoute",
        "a/r",
        route_spec("Gateway a/g", "/ to mail"),
    );
    let client = cluster.connect(1, 0).await;
    server
        .accept()
        .await
        .unwrap()
        .0
        .write_all(b"hello")
        .await
        .unwrap();
    assert_eq!(rest(client).await, "hello");

    let bind = || async { UdpSocket::bind("127.0.0.1:0").await.unwrap() };
    let (front, server) = tokio::join!(bind(), bind());
    let address = front.local_addr().unwrap();
    cluster.service("a/dns", &[server.local_addr().unwrap()]);
    let spec = route_spec("Gateway a/g", "/ to dns");
    expect(
        &put(&mut cluster, "UDPRoute", "a/r", spec),
        "has no UDP port 80",
        "",
    );
    cluster.apply(&json!({"kind": "Service", "metadata": metadata("a/dns"), "spec": {"ports": [{"port": 80, "protocol": "UDP"}]}}));

    let listener = udp_address(&entrance("a/g"), 80);
    let serving = datagrams::serve(front, cluster.proxy.clone(), listener, AdmittedClients::All);
    let _serving = AbortOnDropHandle::new(tokio::spawn(serving));
    let mut sources = Vec::new();
    let mut room = [0; 16];
    let (one, other) = tokio::join!(bind(), bind());

    for client in [&one, &other, &one] {
        client.send_to(b"question", address).await.unwrap();
        let (length, source) = server.recv_from(&mut room).await.unwrap();
        assert_eq!(&room[..length], b"question");
        server.send_to(b"answer", source).await.unwrap();
        assert_eq!(
            client.recv_from(&mut room).await.unwrap(),
            ("answer".len(), address)
        );
        sources.push(source);
    }

    assert_eq!(
        [sources[0] == sources[1], sources[0] == sources[2]],
        [false, true]
    );

    // The flows end with their route.
    cluster.objects.delete("UDPRoute", "a", "r");
    cluster.objects.settle();
    until(|| cluster.proxy.flows.used() == [0, 0]).await;
}
