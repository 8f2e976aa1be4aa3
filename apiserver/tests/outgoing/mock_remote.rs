//! A server on loopback that plays an issuer, a webhook and an extender. The first part of a path says how it spoils or delays
//! the right answer. A token webhook has one URL, so there the token says it.

use crate::remotes::IssuerKey;
use access::pki::CertificateAuthority;
use json_tree::{Value, json};
use std::collections::HashSet;
use std::io::Write as _;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

pub struct MockRemote {
    pub port: u16,
    pub authority: String,
    /// The keys of the issuers `/302` and `/plain`, and one that is not published.
    pub keys: [IssuerKey; 3],
    /// The faults that happen once, with the bodies to which they have happened.
    pub happened: Mutex<HashSet<String>>,
}

struct Asked {
    head: String,
    fault: String,
    /// The path after the fault.
    rest: String,
    /// The first fault, and the uid of the review. Redirects pass them on in the query.
    first: [String; 2],
    body: Value,
}

impl MockRemote {
    pub async fn start() -> Arc<Self> {
        let now = jiff::Timestamp::now();
        let authority = CertificateAuthority::create("far", now).expect("an authority");

        let issued = authority
            .server(
                "far",
                &["127.0.0.1", "localhost", "far.invalid"].map(str::to_owned),
                now,
            )
            .expect("a certificate");

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions");

        let config = config
            .with_no_client_auth()
            .with_single_cert(vec![issued.certificate.clone()], issued.key());

        let tls = TlsAcceptor::from(Arc::new(config.expect("TLS and a port")));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("TLS and a port");

        let far = Arc::new(Self {
            port: listener.local_addr().expect("an address").port(),
            authority: authority.certificate_pem(),
            keys: ["own", "foreign", "own"].map(IssuerKey::new),
            happened: Mutex::default(),
        });

        let serving = far.clone();

        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(tls.clone(), stream));
            }
        });

        far
    }

    pub fn url(&self, path: &str) -> String {
        format!("https://127.0.0.1:{}{path}", self.port)
    }

    /// It closes a connection without the alert `close_notify`.
    async fn serve(self: Arc<Self>, tls: TlsAcceptor, stream: TcpStream) -> Option<()> {
        stream.set_nodelay(true).ok()?;
        let mut stream = BufReader::new(tls.accept(stream).await.ok()?);
        let mut is_reused = false;

        loop {
            let mut head = String::new();

            while !head.ends_with("\r\n\r\n") {
                stream
                    .read_line(&mut head)
                    .await
                    .ok()
                    .filter(|length| *length > 0)?;
            }

            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("Content-Length: ")?.parse::<usize>().ok());

            let mut body = vec![0; length.unwrap_or(0)];
            stream.read_exact(&mut body).await.ok()?;
            let asked = Asked::new(head, serde_json::from_slice(&body).unwrap_or_default());
            stream.write_all(&self.response(&asked, is_reused)?).await.ok()?;
            stream.flush().await.ok()?;

            if matches!(&*asked.fault, "unframed" | "truncated") {
                return None;
            }

            is_reused = true;
        }
    }

    fn response(&self, asked: &Asked, is_reused: bool) -> Option<Vec<u8>> {
        let Asked {
            head,
            fault,
            rest,
            first: [first, uid],
            body,
        } = asked;

        let framed = |head: &str, body: &[u8]| {
            [
                format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n", body.len()).as_bytes(),
                body,
            ]
            .concat()
        };

        let moved = |code: &str, to: &str| {
            framed(
                &format!("{code} Moved\r\nLocation: {to}{rest}?{first}&{uid}"),
                b"moved",
            )
        };

        let is_first = || {
            self.happened
                .lock()
                .expect("no panic")
                .insert(format!("{fault} {body}"))
        };

        let document = self.document(asked).into_bytes();

        Some(match &**fault {
            "301" | "302" | "303" | "307" | "308" => moved(fault, "/plain"),
            "other" => moved("307", &format!("https://localhost:{}/plain", self.port)),
            "downgrade" => moved("307", &format!("http://127.0.0.1:{}/plain", self.port)),
            "circle" => moved("307", "/circle"),
            "gzip" => framed("200 OK\r\nContent-Encoding: gzip", &compressed(&document)),
            "bomb" => framed(
                "200 OK\r\nContent-Encoding: gzip",
                &compressed(&vec![b' '; 64 << 10]).repeat(257),
            ),
            "unframed" => [&b"HTTP/1.0 200 OK\r\n\r\n"[..], &document].concat(),
            "truncated" => [&b"HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\n"[..], &document].concat(),
            "folded" => framed("200 OK\r\nFolded: a\r\n b\r\nSpaced : c", &document),
            "cookies" => framed(&format!("200 OK{}", "\r\nSet-Cookie: a".repeat(500)), &document),
            "strict" if !head.contains("\r\nUser-Agent: k") => framed("403 Forbidden", b""),
            "busy" if is_first() => framed("503 Busy\r\nRetry-After: 0", b""),
            "lost" if is_first() => return None,
            "stale" if is_reused && is_first() => return None,
            _ => framed("200 OK", &document),
        })
    }

    fn document(
        &self,
        Asked {
            head,
            fault,
            rest,
            first: [first, uid],
            body,
        }: &Asked,
    ) -> String {
        let document = match &**rest {
            "/.well-known/openid-configuration" => {
                json!({"issuer": self.url(&format!("/{first}")), "jwks_uri": self.url(&format!("/301/keys-{first}"))})
            }
            "/keys-302" => json!({"keys": [self.keys[0].public()]}),
            "/keys-plain" => json!({"keys": [self.keys[1].public()]}),
            "/groups" => {
                let (key, issuer, audience) = match &**fault {
                    "foreign" => (1, "/plain", "kontiki"),
                    "forged" => (2, "/302", "kontiki"),
                    "misdirected" => (0, "/302", "another"),
                    _ => (0, "/302", "kontiki"),
                };

                let group = if head.contains("\r\nAuthorization: Bearer access\r\n") {
                    "ok"
                } else {
                    "anonymous"
                };

                let expires = jiff::Timestamp::now().as_second() + 600;

                let claims =
                    json!({"iss": self.url(issuer), "aud": audience, "exp": expires, "groups": [group]});

                return self.keys[key].token(&claims) + "\n";
            }
            "/head" => return head.clone(),
            "/admission" => {
                json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": {"uid": uid, "allowed": true}})
            }
            "/review" => {
                let is_known = body["spec"]["token"]
                    .as_str()
                    .is_some_and(|token| !token.contains('.'));

                json!({"kind": "TokenReview", "status": {"authenticated": is_known, "user": {"username": "ok"}}})
            }
            _ => return body.as_str().map_or("nothing was posted", |_| "ok").to_owned(),
        };

        document.to_string()
    }
}

impl Asked {
    fn new(head: String, body: Value) -> Self {
        let target = head.split(' ').nth(1).expect("a target").to_owned();
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let (fault, rest) = path[1..].split_at(path[1..].find('/').expect("a fault"));
        let token = body["spec"]["token"].as_str().filter(|_| fault == "token");
        let fault = token.unwrap_or(fault).to_owned();
        let uid = body["request"]["uid"].as_str().unwrap_or_default();
        let first = <[&str; 2]>::from(query.split_once('&').unwrap_or((&fault, uid))).map(str::to_owned);

        Self {
            head,
            fault,
            rest: rest.to_owned(),
            first,
            body,
        }
    }
}

fn compressed(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).expect("memory");
    encoder.finish().expect("memory")
}
