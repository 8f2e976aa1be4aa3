//! The cache against a server with one state for every name, in paused time.

use std::convert::Infallible;

use futures::FutureExt as _;
use http::{Request, Response};
use json_tree::{Value, json};
use kube::client::Body;
use tokio::sync::watch;

use super::*;

#[derive(Clone, Default)]
struct Server {
    /// The resource version and the value of the ConfigMap. It does not exist while the value is empty.
    object: (u64, &'static str),
    is_immutable: bool,
    hangs: bool,
    has_stalled_watches: bool,
}

struct Bench {
    server: watch::Sender<Server>,
    requests: Arc<Mutex<Vec<String>>>,
    cache: WatchedObjects<ConfigMap>,
    changed: Arc<Notify>,
}

impl Server {
    fn tree(&self, name: &str) -> Value {
        let metadata = json!({"namespace": "a", "name": name, "resourceVersion": self.object.0.to_string()});
        json!({"metadata": metadata, "immutable": self.is_immutable, "data": {"v": self.object.1}})
    }
}

/// A watch ends after one event.
async fn answer(mut server: watch::Receiver<Server>, uri: http::Uri) -> (u16, Value) {
    let part = |prefix: &str| uri.query()?.split('&').find_map(|part| part.strip_prefix(prefix));
    let from = part("resourceVersion=").map(|from| from.parse::<u64>().expect("a number"));

    let is_due =
        |now: &Server| !now.hangs && from.is_none_or(|from| now.object.0 > from && !now.has_stalled_watches);

    let Ok(now) = server.wait_for(is_due).await.map(|now| now.clone()) else {
        return (503, Value::Null);
    };

    let exists = !now.object.1.is_empty();

    match (
        part("fieldSelector=").and_then(|selector| selector.rsplit("%3D").next()),
        from,
    ) {
        (Some(name), Some(_)) => (
            200,
            json!({"type": if exists { "MODIFIED" } else { "DELETED" }, "object": now.tree(name)}),
        ),
        (Some(name), None) => {
            let items: Vec<_> = exists.then(|| now.tree(name)).into_iter().collect();

            (
                200,
                json!({"metadata": {"resourceVersion": now.object.0.to_string()}, "items": items}),
            )
        }
        (None, _) if exists => (200, now.tree(uri.path().rsplit('/').next().expect("a name"))),
        (None, _) => (
            404,
            json!({"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound"}),
        ),
    }
}

impl Bench {
    fn new() -> Bench {
        let server = watch::Sender::new(Server {
            object: (1, "first"),
            ..Server::default()
        });

        let requests = Arc::<Mutex<Vec<String>>>::default();
        let states = server.subscribe();
        let log = Arc::clone(&requests);

        let service = tower::service_fn(move |request: Request<Body>| {
            log.lock().push(request.uri().to_string());

            answer(states.clone(), request.uri().clone()).map(|(code, tree)| {
                let body = Body::from(format!("{tree}\n").into_bytes());
                Ok::<_, Infallible>(Response::builder().status(code).body(body).expect("a response"))
            })
        });

        let cache = WatchedObjects::new(
            Client::new(kube::Client::new(service, "a")),
            CancellationToken::new(),
        );

        let changed = Arc::new(Notify::new());

        ["one", "two"]
            .into_iter()
            .for_each(|pod| cache.register(pod, &changed));

        Bench {
            server,
            requests,
            cache,
            changed,
        }
    }

    async fn get(&self, pod: &str, name: &str) -> String {
        let object = self
            .cache
            .get(pod, &ObjectKey::new("a", name))
            .await
            .expect("an answer");

        object
            .and_then(|object| object.data?.remove("v"))
            .unwrap_or_default()
    }

    async fn write(&self, value: &'static str) {
        self.server
            .send_modify(|server| server.object = (server.object.0 + 1, value));

        settle().await;
    }

    /// The number of requests since the last call, and of the watches among them.
    async fn requests(&self) -> (usize, usize) {
        settle().await;
        let all = std::mem::take(&mut *self.requests.lock());

        (
            all.len(),
            all.iter().filter(|uri| uri.contains("watch=true")).count(),
        )
    }
}

async fn settle() {
    tokio::time::sleep(Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn pods_share_one_watch_that_ends_with_the_last_of_them() {
    let bench = Bench::new();

    for pod in ["one", "two", "one", "two"] {
        assert_eq!(bench.get(pod, "c").await, "first");
    }

    assert_eq!(
        bench.requests().await,
        (4, 1),
        "a read for each pod, a list and a watch"
    );

    assert!(bench.changed.notified().now_or_never().is_none());
    bench.cache.forget("one");

    for value in ["second", "", "again"] {
        bench.write(value).await;
        assert!(bench.changed.notified().now_or_never().is_some());
        assert_eq!(bench.get("two", "c").await, value);
        assert_eq!(bench.requests().await, (1, 1));
    }

    bench.cache.forget("two");
    bench.write("last").await;
    assert_eq!(bench.get("two", "c").await, "last");
    assert_eq!(bench.requests().await, (1, 0));
    assert!(bench.cache.lock().entries.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_new_pod_does_not_start_from_a_watch_that_lags() {
    let bench = Bench::new();
    bench.get("one", "c").await;
    settle().await;

    bench
        .server
        .send_modify(|server| server.has_stalled_watches = true);

    bench.write("second").await;
    assert_eq!(bench.get("one", "c").await, "first");
    assert_eq!(bench.get("two", "c").await, "second");
    assert_eq!(bench.get("one", "c").await, "second");
}

#[tokio::test(start_paused = true)]
async fn objects_without_a_watch_outlast_a_server_that_hangs() {
    for (is_immutable, watches) in [(true, 0), (false, WATCHES_MAX)] {
        let bench = Bench::new();

        bench
            .server
            .send_modify(|server| server.is_immutable = is_immutable);

        let names: Vec<String> = (0..WATCHES_MAX + 3).map(|number| number.to_string()).collect();

        for name in &names {
            bench.get("one", name).await;
        }

        assert_eq!(bench.requests().await.1, watches);
        bench.server.send_modify(|server| server.hangs = true);

        for name in &names {
            assert_eq!(bench.get("one", name).await, "first");
        }

        assert_eq!(
            bench.requests().await,
            (1, 0),
            "the pod waits for the server once"
        );

        // The object is deleted and created again.
        bench.write("second").await;
        bench.server.send_modify(|server| server.hangs = false);
        assert_eq!(bench.get("two", &names[WATCHES_MAX]).await, "second");
    }
}
