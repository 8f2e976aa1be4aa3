//! A registry that demands one login, and remembers what it was asked.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use json_tree::json;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::image;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// The target of a request, and its login.
type RecordedRequest = (String, Option<String>);

#[derive(Clone)]
pub struct Registry {
    /// Address and port.
    pub host: String,
    /// The users that may pull. Their password is `secret`.
    users: &'static [&'static str],
    files: Arc<Mutex<BTreeMap<String, Bytes>>>,
    asked: Arc<Mutex<Vec<RecordedRequest>>>,
}

impl Registry {
    pub async fn start(users: &'static [&'static str], tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("172.30.0.1:0").await.expect("a port");
        let host = listener.local_addr().expect("an address").to_string();

        let registry = Self {
            host,
            users,
            files: Arc::default(),
            asked: Arc::default(),
        };

        let serving = registry.clone();

        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let registry = serving.clone();
                let tls = tls.clone();

                let answer =
                    move |request| std::future::ready(Ok::<_, Infallible>(registry.answer(&request)));

                let service = hyper::service::service_fn(answer);
                let http = hyper::server::conn::http1::Builder::new();

                tokio::spawn(async move {
                    match tls {
                        Some(tls) => {
                            http.serve_connection(TokioIo::new(tls.accept(stream).await.ok()?), service)
                                .await
                        }
                        None => http.serve_connection(TokioIo::new(stream), service).await,
                    }
                    .ok()
                });
            }
        });

        registry
    }

    /// Publishes an image with a busybox as `repository:1`. Returns the digest of its manifest, which depends on `mark`.
    pub fn publish(&self, repository: &str, mark: &str) -> String {
        let layer = image::layer().expect("a busybox");
        let config = image::config(&["sh", "-c", "true", mark], std::slice::from_ref(&layer)).into_bytes();
        let mut files = self.files.lock().expect("lock");

        let mut add = |folder: &str, kind: &str, content: Vec<u8>| {
            let digest = format!("sha256:{}", image::digest(&content));
            let described = json!({"mediaType": kind, "digest": digest, "size": content.len()});
            files.insert(format!("/v2/{repository}/{folder}/{digest}"), content.into());
            described
        };

        let manifest = json!({
            "schemaVersion": 2, "mediaType": MANIFEST,
            "config": add("blobs", "application/vnd.oci.image.config.v1+json", config),
            "layers": [add("blobs", "application/vnd.oci.image.layer.v1.tar", layer)],
        })
        .to_string();

        let digest = add("manifests", MANIFEST, manifest.clone().into_bytes())["digest"].take();
        files.insert(format!("/v2/{repository}/manifests/1"), manifest.into());
        digest.as_str().expect("a text").to_owned()
    }

    pub fn targets(&self) -> Vec<String> {
        self.asked
            .lock()
            .expect("lock")
            .iter()
            .map(|(target, _)| target.clone())
            .collect()
    }

    /// The logins that this registry has received although they are not for it.
    pub fn foreign_logins(&self) -> Vec<String> {
        let asked = self.asked.lock().expect("lock");

        asked
            .iter()
            .filter_map(|(_, login)| login.clone())
            .filter(|login| !self.accepts(login))
            .collect()
    }

    fn accepts(&self, login: &str) -> bool {
        self.users.iter().any(|user| login == format!("{user}:secret"))
    }

    fn answer(&self, request: &Request<Incoming>) -> Response<Full<Bytes>> {
        let login = request.headers().get("authorization").map(|value| {
            let decoded = STANDARD
                .decode(&value.as_bytes()["Basic ".len()..])
                .unwrap_or_default();

            String::from_utf8_lossy(&decoded).into_owned()
        });

        self.asked
            .lock()
            .expect("lock")
            .push((request.uri().to_string(), login.clone()));

        let response = Response::builder();

        let file = self
            .files
            .lock()
            .expect("lock")
            .get(request.uri().path())
            .cloned();

        match file {
            _ if !login.is_some_and(|login| self.accepts(&login)) => response
                .status(401)
                .header("www-authenticate", "Basic realm=\"test\"")
                .body(Full::default()),
            None => response.status(404).body(Full::default()),
            Some(file) => response
                .header("content-type", MANIFEST)
                .header("content-length", file.len())
                .body(Full::new(file)),
        }
        .expect("a response")
    }
}
