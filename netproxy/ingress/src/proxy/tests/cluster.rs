//! Objects, their plans, a proxy and backends on the loopback interface.

use std::sync::Mutex;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::net::TcpSocket;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::config::{BackendTls, INGRESS};
use crate::proxy::stream::ByteStream;
use crate::{OfflineIngress, certificates};

pub struct IngressFixture {
    pub objects: OfflineIngress,
    pub proxy: Arc<IngressProxy>,
    workers: Arc<ProxyWorkers>,
    /// For HTTP and HTTPS.
    pub ports: [SocketAddr; 2],
    pub listeners: Vec<AbortOnDropHandle<()>>,
    /// The requests that the backends have received.
    pub received: Arc<Mutex<Vec<String>>>,
    pub authority: Authority,
}

pub struct Authority(pub CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub fn new(name: &str) -> Self {
        Self(CertifiedIssuer::self_signed(Self::fields(name), KeyPair::generate().unwrap()).unwrap())
    }

    pub fn intermediate(&self) -> Self {
        Self(
            CertifiedIssuer::signed_by(Self::fields("between"), KeyPair::generate().unwrap(), &self.0)
                .unwrap(),
        )
    }

    fn fields(name: &str) -> CertificateParams {
        let mut fields = CertificateParams::default();
        fields.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fields.distinguished_name.push(DnType::CommonName, name);
        fields
    }

    /// A chain and its key, as in a Secret. The serial number is the name.
    pub fn issue(&self, name: &str) -> [String; 2] {
        let mut fields = CertificateParams::new([name.to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        fields.distinguished_name.push(DnType::CommonName, name);

        fields.subject_alt_names.push(rcgen::SanType::URI(
            format!("spiffe://{name}").try_into().unwrap(),
        ));

        fields.serial_number = Some(name.as_bytes().to_vec().into());

        [
            fields.signed_by(&key, &self.0).unwrap().pem() + &self.0.pem(),
            key.serialize_pem(),
        ]
        .map(|pem| STANDARD.encode(pem))
    }
}

impl IngressFixture {
    /// It has the Services `a/web`, `a/next`, `a/secure` with TLS and `b/web`, and the Secret `a/tls` for `x.example`.
    pub async fn start() -> Self {
        Self::reaching(resolver::is_remote).await
    }

    pub async fn reaching(is_allowed: fn(IpAddr) -> bool) -> Self {
        Self::with(|proxy| proxy.resolver = resolver::ExternalResolver::new(is_allowed)).await
    }

    pub async fn with(change: impl FnOnce(&mut IngressProxy)) -> Self {
        let objects = OfflineIngress::default();
        let mut proxy = IngressProxy::new(objects.table.clone(), false);
        change(&mut proxy);

        let mut cluster = Self {
            objects,
            proxy: Arc::new(proxy),
            workers: start_workers().await,
            ports: [([127, 0, 0, 1], 0).into(); 2],
            listeners: Vec::new(),
            received: Arc::default(),
            authority: Authority::new("root"),
        };

        cluster.open(INGRESS).await;
        cluster.apply(&crate::ingress_class());

        for key in ["a/web", "a/next", "a/secure", "b/web"] {
            let address = cluster.backend(key).await;
            cluster.service(key, &[address]);
        }

        let [chain, key] = cluster.authority.issue("x.example");
        let root = STANDARD.encode(cluster.authority.0.pem());
        cluster.apply(&json!({"kind": "Secret", "metadata": metadata("a/tls"), "data": {"tls.crt": chain, "tls.key": key, "ca.crt": root}}));
        cluster
    }

    /// Directs the requests of the test to an entrance.
    pub async fn open(&mut self, entrance: &str) {
        for (at, port) in [80, 443].into_iter().enumerate() {
            let (listener, address) = listen().await;

            let serving = accept::serve(
                listener,
                Default::default(),
                (self.proxy.clone(), self.workers.clone()),
                (entrance.to_owned(), port),
                AdmittedClients::All,
            );

            self.listeners.push(AbortOnDropHandle::new(tokio::spawn(serving)));
            self.ports[at] = address;
        }
    }

    pub fn apply(&mut self, object: &Value) {
        self.objects.apply(object);
        self.objects.settle();
    }

    pub fn set(&mut self, data: Value) {
        self.apply(
            &json!({"kind": "ConfigMap", "metadata": metadata("kube-system/kontiki-settings"), "data": data}),
        );
    }

    pub fn secret(&mut self, key: &str, entries: &[(&str, &str)]) {
        let mut secret = json!({"kind": "Secret", "metadata": metadata(key), "data": {}});

        entries
            .iter()
            .for_each(|(name, text)| secret["data"][*name] = STANDARD.encode(text).into());

        self.apply(&secret);
    }

    pub fn service(&mut self, key: &str, addresses: &[SocketAddr]) {
        self.apply(&json!({"kind": "Service", "metadata": metadata(key), "spec": {"ports": [{"port": 80, "protocol": "TCP"}]}}));
        let (namespace, name) = key.split_once('/').unwrap();

        for (at, address) in addresses.iter().enumerate() {
            let slice = json!({
                "metadata": {"namespace": namespace, "name": at.to_string(), "labels": {"kubernetes.io/service-name": name}},
                "ports": [{"port": address.port()}], "endpoints": [{"addresses": ["127.0.0.1"]}],
            });

            self.proxy.endpoints.replace(
                None,
                Some(&json_tree::from_value(slice).unwrap()),
                &[address.ip()],
            );
        }
    }

    /// Applies an [`ingress`], and returns its warnings.
    pub fn ingress(&mut self, key: &str, rules: &str, annotations: &str) -> String {
        self.apply(&ingress(key, rules, annotations));
        self.warnings(key)
    }

    pub fn warnings(&self, key: &str) -> String {
        self.objects.outcomes[&format!("Ingress/{key}")]
            .warnings
            .iter()
            .map(|(reason, why)| format!("{reason}: {why}\n"))
            .collect()
    }

    /// Starts a backend that answers with [`describe`].
    pub async fn backend(&self, name: &'static str) -> SocketAddr {
        let (listener, address) = listen().await;
        let received = self.received.clone();

        let clients = crate::config::ClientAuth {
            authorities: self.authority.0.pem(),
            ..Default::default()
        };

        let own = rustls::sign::SingleCertAndKey::from(
            certificates::certified(&self.authority.issue("backend.example")).unwrap(),
        );

        let config = accept::tls_config(
            Arc::new(own),
            Arc::new(client_tls::ClientVerifier::new(&clients.into()).unwrap()),
        );

        let tls = TlsAcceptor::from(Arc::new(config));

        let serve = move |stream: TcpStream, peer: SocketAddr| async move {
            let (stream, about): (Box<dyn ByteStream>, _) = if name == "a/secure" {
                let stream = tls.accept(stream).await.ok()?;
                let state = stream.get_ref().1;

                let about = format!(
                    "sni={} certified={}",
                    state.server_name().unwrap_or("none"),
                    state.peer_certificates().is_some()
                );

                (Box::new(stream), about)
            } else {
                (Box::new(stream), String::new())
            };

            let about = format!("from {name} {about} via {peer}");

            let service =
                hyper::service::service_fn(move |request| describe(request, about.clone(), received.clone()));

            let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());

            builder
                .serve_connection(TokioIo::new(stream), service)
                .into_owned()
                .await
                .ok()
        };

        tokio::spawn(async move {
            while let Ok((stream, peer)) = listener.accept().await {
                tokio::spawn(serve.clone()(stream, peer));
            }
        });

        address
    }

    /// Connects from 127.0.0.`client` to one of the `ports`.
    pub async fn connect(&self, client: u8, port: usize) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, client], 0).into()).unwrap();
        socket.connect(self.ports[port]).await.unwrap()
    }

    pub async fn get(&self, request: &str) -> String {
        exchange(self.connect(1, 0).await, request).await
    }

    /// Sends each request over HTTP, and checks its response with [`expect`].
    pub async fn check(&self, cases: &[(&str, &str)]) {
        for (request, wanted) in cases {
            expect(&self.get(request).await, wanted, request);
        }
    }

    pub async fn get_secure(&self, name: &str, pair: Option<[String; 2]>, request: &str) -> String {
        match secure(self.connect(1, 1).await, name, pair).await {
            Ok(stream) => exchange(stream, request).await,
            Err(error) => format!("no handshake: {error}"),
        }
    }

    pub fn count(&self, part: &str) -> usize {
        self.received
            .lock()
            .unwrap()
            .iter()
            .filter(|request| request.contains(part))
            .count()
    }
}

pub async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

pub async fn secure(
    stream: TcpStream,
    name: &str,
    pair: Option<[String; 2]>,
) -> std::io::Result<backend_stream::TlsStream> {
    let tls = BackendTls {
        name: name.to_owned(),
        pair,
        ..BackendTls::default()
    };

    backend_tls::BackendConnector::new(&tls)
        .unwrap()
        .connect(stream, false)?
        .await
}

pub fn metadata(key: &str) -> Value {
    let (namespace, name) = key.split_once('/').unwrap();
    json!({"namespace": namespace, "name": name})
}

/// An Ingress with rules like `x.example/ to web, x.example/app to next with tls`, whose certificate is that of
/// `x.example`, and annotations like `use-regex=true; app-root=/app`. A name without a prefix is one of ingress-nginx.
pub fn ingress(key: &str, rules: &str, annotations: &str) -> Value {
    let rule = |(url, service): (&str, &str)| {
        let (host, path) = url.split_at(url.find('/').unwrap());
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        json!({"host": host, "http": {"paths": [{"path": path, "pathType": "ImplementationSpecific", "backend": backend}]}})
    };

    let mut metadata = metadata(key);
    metadata["annotations"] = json!({});

    for (name, value) in annotations
        .split("; ")
        .filter_map(|pair| pair.trim().split_once('='))
    {
        let prefix = if name.contains('/') {
            ""
        } else {
            "nginx.ingress.kubernetes.io/"
        };

        metadata["annotations"][format!("{prefix}{name}").as_str()] = value.into();
    }

    let tls = rules
        .ends_with(" with tls")
        .then(|| json!([{"hosts": ["x.example"], "secretName": "tls"}]));

    let rules: Vec<_> = rules
        .trim_end_matches(" with tls")
        .split(", ")
        .filter_map(|text| text.split_once(" to "))
        .map(rule)
        .collect();

    json!({"kind": "Ingress", "metadata": metadata, "spec": {"rules": rules, "tls": tls}})
}

/// Completes a request that starts like `/a` or `PUT y.example/a`, and may go on with headers and a body as in HTTP.
/// The usual method is `GET`, and the usual host `x.example`.
pub fn message(request: &str) -> String {
    let (head, body) = request.split_once("\r\n\r\n").unwrap_or((request, ""));
    let (line, headers) = head.split_at(head.find("\r\n").unwrap_or(head.len()));
    let (method, url) = line.split_once(' ').unwrap_or(("GET", line));
    let (host, path) = url.split_at(url.find('/').unwrap());
    let host = if host.is_empty() { "x.example" } else { host };
    format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close{headers}\r\n\r\n{body}")
}

pub async fn exchange(mut stream: impl ByteStream, request: &str) -> String {
    stream.write_all(message(request).as_bytes()).await.unwrap();
    rest(stream).await
}

/// Reads until the connection ends, in whichever way.
pub async fn rest(mut stream: impl ByteStream) -> String {
    let mut bytes = Vec::new();

    let _ = tokio::time::timeout(Duration::from_secs(50), stream.read_to_end(&mut bytes))
        .await
        .expect("the connection ends");

    String::from_utf8_lossy(&bytes).into_owned()
}

pub async fn read_head(stream: &mut impl ByteStream) -> String {
    let mut head = String::new();

    while !head.ends_with("\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else { break };
        head.push(byte.into());
    }

    head
}

/// Checks a text against a description like `200 and from a/web and lacks forged`: its status, and what it contains or lacks.
#[track_caller]
pub fn expect(text: &str, wanted: &str, about: &str) {
    for part in wanted.split(" and ") {
        let holds = match (part.strip_prefix("lacks "), part.parse::<u16>()) {
            (Some(absent), _) => !text.contains(absent),
            (_, Ok(_)) => text.get(9..12) == Some(part),
            _ => text.contains(part),
        };

        assert!(holds, "{about:.300}: expected {part:?} in {text:.2000}");
    }
}

pub async fn until(is_reached: impl Fn() -> bool) {
    for _ in 0..6000 {
        if is_reached() {
            return;
        }

        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    panic!("the state was not reached");
}

/// Answers with the request. Below `/auth`, it is an authentication service that takes its status from the header `verdict`.
async fn describe(
    request: Request<Incoming>,
    about: String,
    received: Arc<Mutex<Vec<String>>>,
) -> hyper::Result<Response<String>> {
    let (head, body) = request.into_parts();

    let headers: String = head
        .headers
        .iter()
        .map(|(name, value)| format!("{name}={}\n", value.as_bytes().escape_ascii()))
        .collect();

    let body = String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned();

    let text = format!(
        "{about}\n{} {} {:?}\n{headers}body={body}\n",
        head.method, head.uri, head.version
    );

    received.lock().unwrap().push(text.clone());

    if head.uri.path() == "/never" {
        std::future::pending::<()>().await;
    }

    let mut response = Response::builder().header("access-control-allow-origin", "https://backend.example");

    if head.uri.path().starts_with("/auth") {
        let status = head
            .headers
            .get("verdict")
            .map_or(&b"401"[..], |status| status.as_bytes());

        response = response
            .status(status)
            .header("x-user", "ada")
            .header("set-cookie", "session=new")
            .header("www-authenticate", "Bearer");
    }

    Ok(response.body(text).unwrap())
}
