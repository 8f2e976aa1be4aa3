//! The API server to which the generators send their inputs. Each request runs under the oracle.

use std::sync::LazyLock;

use apiserver::Local;
use fields::bases::{self, Base, Target};
use fields::peer::{Line, Peer};
use http_body_util::{BodyExt as _, Full};
use schema::{Tree, decode};
use tokio::runtime::Runtime;
use tower::ServiceExt as _;

pub(super) const JSON: &str = "application/json";
pub(super) const YAML: &str = "application/yaml";
pub(super) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
pub(super) const MERGE: &str = "application/merge-patch+json";
pub(super) const APPLY: &str = "application/apply-patch+yaml";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";

/// One server for all inputs. Each input deletes what it has created.
pub(super) static SERVER: LazyLock<Server> = LazyLock::new(Server::start);

pub(super) struct Server {
    runtime: Runtime,
    client: Local,
    /// Valid objects that set every field, for each kind.
    pub(super) bases: Vec<Base>,
    _peer: Peer,
}

/// The requests for one object.
pub(super) struct Object {
    collection: String,
    path: String,
    /// The size of the stored object, which is a part of the input of later requests.
    stored_bytes: usize,
}

impl Server {
    fn start() -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder
            .worker_threads(1)
            .thread_stack_size(super::STACK_BYTES)
            .enable_all()
            .build()
            .expect("a runtime");
        let peer = runtime.block_on(Peer::ours()).expect("a server in memory");
        let Ok(Line::Local(client)) = runtime.block_on(peer.line()) else { panic!("no client in memory") };
        let server = Self { runtime, client, bases: bases::all().expect("the bases"), _peer: peer };
        for base in bases::setup().expect("the setup") {
            let Target::Collection { path, .. } = &base.target else { continue };
            assert_eq!(
                server.send("POST", path, [JSON; 2], base.tree.to_string().into(), 0).0,
                201,
                "{}",
                base.id
            );
        }
        server
    }

    /// Returns the code and the body of the answer. `media` has the types of request and answer.
    pub(super) fn send(
        &self,
        method: &str,
        path: &str,
        media: [&str; 2],
        body: Vec<u8>,
        stored_bytes: usize,
    ) -> (u16, Vec<u8>) {
        let input_bytes = body.len() + path.len() + stored_bytes;
        println!(
            "{method} {path:.120} {}: {} bytes: {:.300}",
            media[0],
            body.len(),
            String::from_utf8_lossy(&body[..body.len().min(300)])
        );
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", media[0])
            .header("accept", media[1]);
        // No listener passes on a path that is too long for a URI.
        let Ok(request) = request.body(Full::new(bytes::Bytes::from(body))) else { return (414, Vec::new()) };
        let mut answer = (0, Vec::new());
        super::within(input_bytes, || {
            answer = self.runtime.block_on(async {
                let Ok(reply) = self.client.clone().oneshot(request).await;
                (
                    reply.status().as_u16(),
                    reply.into_body().collect().await.expect("a whole answer").to_bytes().into(),
                )
            });
        });
        assert!(
            answer.0 != 500 || !String::from_utf8_lossy(&answer.1).contains("panicked"),
            "the request panics"
        );
        answer
    }
}

impl Object {
    pub(super) fn new(collection: &str, name: &str) -> Self {
        Self { collection: collection.to_owned(), path: format!("{collection}/{name}"), stored_bytes: 0 }
    }

    /// Creates the object. Returns the stored one if the server accepts it.
    pub(super) fn create(&mut self, media: &str, body: Vec<u8>) -> Option<Tree> {
        let answer = SERVER.send("POST", &self.collection, [media, JSON], body, 0);
        let created = self.accepted(answer)?;
        self.path = format!("{}/{}", self.collection, created["metadata"]["name"].as_str().expect("a name"));
        Some(created)
    }

    /// Changes the object. `rest` has the subresource and the query.
    pub(super) fn write(&mut self, method: &str, rest: &str, media: &str, body: Vec<u8>) -> Option<Tree> {
        let answer =
            SERVER.send(method, &format!("{}{rest}", self.path), [media, JSON], body, self.stored_bytes);
        self.accepted(answer)
    }

    fn accepted(&mut self, (code, body): (u16, Vec<u8>)) -> Option<Tree> {
        println!("  {code}: {}", String::from_utf8_lossy(&body[..body.len().min(200)]));
        (code < 300).then(|| {
            self.stored_bytes = body.len();
            decode::json(&body).expect("an accepted object can be decoded").0
        })
    }

    /// Checks that the object, if it was stored, can be listed in each format. Then deletes it.
    pub(super) fn read_back_and_delete(mut self) {
        if self.stored_bytes == 0 {
            return;
        }
        let send = |method, path: &str, accept| {
            SERVER.send(method, path, [JSON, accept], Vec::new(), self.stored_bytes)
        };
        for (query, accept) in
            [("", JSON), ("?pretty=true", JSON), ("?includeObject=Object", TABLE), ("", YAML), ("", PROTOBUF)]
        {
            let (code, list) = send("GET", &format!("{}{query}", self.collection), accept);
            assert!(code == 200 || (code, accept) == (406, PROTOBUF), "{code} for a list as {accept}");
            if accept.starts_with(JSON) {
                serde_json::from_slice::<Tree>(&list).expect("clients can decode the list");
            }
        }
        assert!(send("DELETE", &self.path, JSON).0 < 300, "the object can be deleted");
        self.write("PATCH", "", MERGE, br#"{"metadata":{"finalizers":null}}"#.into());
    }
}
