//! Caches and watches against a server that answers from a script.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{Request, Response};
use jiff::Timestamp;
use json_tree::json;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::client::Body;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use crate::reflector::ReflectorEvent;
use crate::{
    Action, Cache, Client, DecodeCache, Expectations, ObjectKey, ObjectMetadata, ObjectView, Reconcile,
    ReflectedObject, ResourceType, TypedWatcher, WatchSource, WatcherEvent, WorkQueue,
};

static THINGS: ResourceType = ResourceType::namespaced("", "v1", "things", "Thing");

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Thing {
    metadata: ObjectMetadata,
    #[allow(dead_code, reason = "only its type matters")]
    size: u32,
}

impl ObjectView for Thing {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }

    fn groups(&self) -> Vec<String> {
        self.metadata.labels.get("group").cloned().into_iter().collect()
    }
}

fn thing(word: &str) -> Arc<dyn ReflectedObject> {
    Arc::new(json_tree::from_value::<Thing>(tree(word)).expect("a thing"))
}

/// An object such as `x version=5 group=g`. With a final `badField`, it has a field of a wrong type, and with a final
/// `badMetadata`, metadata that cannot be decoded.
fn tree(text: &str) -> json_tree::Value {
    if let Some(text) = text.strip_suffix(" badMetadata") {
        let mut tree = tree(text);
        tree["metadata"]["deletionTimestamp"] = "12026-01-01T00:00:00Z".into();
        return tree;
    }

    if let Some(text) = text.strip_suffix(" badField") {
        let mut tree = tree(text);
        tree["size"] = "large".into();
        return tree;
    }

    let (text, group) = text.split_once(" group=").unwrap_or((text, "none"));
    let (name, version) = text.split_once(" version=").expect("a version");

    json!({ "metadata": {
        "name": name, "namespace": "a", "uid": format!("u-{name}"), "resourceVersion": version, "labels": { "group": group },
    } })
}

/// One answer: a `list` with its version and its objects, a `watch` with its events, or `fail`.
fn answer(script: &str) -> Response<Body> {
    let (head, parts) = script.split_once(": ").unwrap_or((script, ""));
    let parts = parts.split_terminator(", ");
    let mut words = head.split_whitespace();

    let body = match words.next() {
        Some("list") => {
            let version = words.next().expect("a version");
            let items: Vec<json_tree::Value> = parts.map(tree).collect();
            json!({ "metadata": { "resourceVersion": version }, "items": items }).to_string()
        }
        Some("watch") => parts.map(|part| format!("{}\n", event(part))).collect(),
        _ => {
            let body = json!({ "kind": "Status", "status": "Failure", "code": 500, "message": "no", "reason": "InternalError" });

            let response = Response::builder()
                .status(500)
                .body(Body::from(body.to_string().into_bytes()));

            return response.expect("a response");
        }
    };

    Response::new(Body::from(body.into_bytes()))
}

fn event(word: &str) -> json_tree::Value {
    if word == "gone" {
        return json!({ "type": "ERROR", "object": {
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "code": 410, "reason": "Expired", "message": "too old",
        } });
    }

    if let Some(version) = word.strip_prefix("bookmark ") {
        return json!({ "type": "BOOKMARK", "object": {
            "kind": "Thing", "apiVersion": "v1", "metadata": { "resourceVersion": version },
        } });
    }

    let (kind, object) = word.split_once(' ').expect("a type and an object");
    json!({ "type": kind.to_uppercase(), "object": tree(object) })
}

/// A client whose requests are answered from the script, in its order. Records `list` or `watch VERSION` for
/// each request and cancels at the first one after the end of the script.
fn scripted(script: &[&'static str], stop: CancellationToken) -> (Client, Arc<Mutex<Vec<String>>>) {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&requests);
    let answers = script.to_vec();

    let service = tower::service_fn(move |request: Request<Body>| {
        let mut log = log.lock().expect("no panic");
        let query = request.uri().query().unwrap_or_default();

        let from = query
            .split('&')
            .find_map(|part| part.strip_prefix("resourceVersion="));

        log.push(from.map_or("list".to_owned(), |from| format!("watch {from}")));
        let next = answers.get(log.len() - 1).copied();
        let stop = stop.clone();

        async move {
            match next {
                Some(script) => Ok::<_, Infallible>(answer(script)),
                None => {
                    stop.cancel();
                    std::future::pending().await
                }
            }
        }
    });

    (Client::new(kube::Client::new(service, "default")), requests)
}

/// Fills a cache until the script ends. Returns the requests, the changes that a listener got, and the cache.
async fn follow(script: &[&'static str]) -> (Vec<String>, Vec<String>, Cache<Thing>) {
    let cancel = CancellationToken::new();
    let (client, requests) = scripted(script, cancel.clone());
    let cache = Cache::<Thing>::new();
    let changes = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&changes);

    cache.on_change(move |change| {
        let verb = match (change.old, change.new) {
            (None, _) => "added",
            (_, None) => "deleted",
            _ => "changed",
        };

        log.lock()
            .expect("no panic")
            .push(format!("{verb} {}", change.latest().metadata.name));
    });

    cache.follow(client, WatchSource::all(&THINGS), cancel).await;
    let requests = requests.lock().expect("no panic").clone();
    let changes = changes.lock().expect("no panic").clone();
    (requests, changes, cache)
}

#[tokio::test(start_paused = true)]
async fn a_listener_for_later_changes_misses_only_the_first_list() {
    let script = [
        "list 10: x version=5",
        "watch: added y version=11, gone",
        "list 30: y version=11, z version=20",
    ];

    let cancel = CancellationToken::new();
    let (client, _) = scripted(&script, cancel.clone());
    let cache = Cache::<Thing>::new();
    let names = Arc::new(Mutex::new(String::new()));
    let log = Arc::clone(&names);

    cache.on_later_change(move |change| {
        log.lock()
            .expect("no panic")
            .push_str(&change.latest().metadata.name);
    });

    cache.follow(client, WatchSource::all(&THINGS), cancel).await;
    assert_eq!(*names.lock().expect("no panic"), "yxz");
}

#[tokio::test(start_paused = true)]
async fn only_caches_that_start_together_use_one_list() {
    let decoded = DecodeCache::<Thing>::default();

    let start = |decoded: &DecodeCache<Thing>, script: &[&'static str]| {
        let cancel = CancellationToken::new();
        let (client, requests) = scripted(script, cancel.clone());
        let cache = Cache::<Thing>::new();
        let following = cache.follow_sharing(decoded, client, WatchSource::all(&THINGS), cancel);

        async move {
            following.await;
            let requests = requests.lock().expect("no panic").join(", ");
            format!("{} after {requests}", cache.count())
        }
    };

    let first = start(&decoded, &["list 10: x version=5, y version=6"]);
    let unrelated = start(&decoded.with_own_list(), &["list 11: x version=5"]);
    let second = start(&decoded, &["watch: added z version=12"]);
    assert_eq!(first.await, "2 after list, watch 10");

    let late = start(&decoded, &["list 13"]);
    assert_eq!(late.await, "0 after list, watch 13");
    assert_eq!(unrelated.await, "1 after list, watch 11");
    assert_eq!(second.await, "3 after watch 10, watch 12");
}

#[tokio::test(start_paused = true)]
async fn a_broken_watch_is_resumed_and_an_expired_position_causes_a_new_list() {
    let script = [
        "list 10: x version=5, y version=6 group=g",
        "watch: modified z version=11, bookmark 15",
        "fail",
        "watch: deleted x version=16",
        "watch: gone",
        "list 30: y version=20, z version=11",
    ];

    let (requests, changes, cache) = follow(&script).await;

    assert_eq!(
        requests,
        [
            "list", "watch 10", "watch 15", "watch 15", "watch 16", "list", "watch 30"
        ]
    );

    assert_eq!(
        changes,
        ["added x", "added y", "added z", "deleted x", "changed y"]
    );
    assert_eq!(cache.position(), 30);

    let names: Vec<String> = cache
        .all()
        .iter()
        .map(|thing| thing.metadata.name.clone())
        .collect();

    assert_eq!(names, ["y", "z"]);
    assert!(cache.group("g").is_empty());
    assert_eq!(cache.group("none").len(), 2);
}

/// Each term of a leader left a copy of the cluster's pods and nodes behind.
#[tokio::test(start_paused = true)]
async fn a_listener_that_owns_its_cache_does_not_keep_the_objects() {
    let cancel = CancellationToken::new();
    let (client, _) = scripted(&["list 10: x version=5"], cancel.clone());
    let cache = Cache::<Thing>::new();
    let owned = cache.clone();
    cache.on_change(move |_| assert_eq!(owned.count(), 1));
    cache.follow(client, WatchSource::all(&THINGS), cancel).await;
    let object = Arc::downgrade(&cache.all()[0]);
    drop(cache);
    assert!(object.upgrade().is_none());
}

/// One object that cannot be decoded must not stop the changes of all others.
#[tokio::test(start_paused = true)]
async fn an_unreadable_object_is_ignored() {
    let script = [
        "list 10: x version=5, y version=6 badField",
        "watch: modified x version=11 badField, modified z version=12, deleted x version=13 badField",
        "list 13: z version=12",
        "watch: modified y version=14",
    ];

    let (requests, changes, cache) = follow(&script).await;
    assert_eq!(requests, ["list", "watch 10", "list", "watch 13", "watch 14"]);
    assert_eq!(changes, ["added x", "added z", "deleted x", "added y"]);
    assert_eq!(cache.position(), 14);
}

/// A new list without the object made controllers act as if it had been deleted.
#[tokio::test(start_paused = true)]
async fn an_unreadable_object_is_not_absent() {
    let script = [
        "list 10: w version=4, x version=5, y version=6 badMetadata",
        "watch: modified z version=11 badField, gone",
        "list 20: x version=15 badMetadata, y version=6 badMetadata, z version=11 badField",
        "watch: modified z version=21",
    ];

    let (_, changes, cache) = follow(&script).await;
    assert_eq!(changes, ["added w", "added x", "deleted w", "added z"]);

    assert_eq!(
        cache
            .get(&ObjectKey::new("a", "x"))
            .expect("the last state")
            .metadata
            .resource_version,
        "5"
    );

    assert_eq!(
        ["w", "x", "y", "z"].map(|name| cache.is_unreadable(&ObjectKey::new("a", name))),
        [false, true, true, false]
    );

    assert_eq!(
        ["", "a", "b"].map(|namespace| cache.has_unreadable(namespace)),
        [false, true, false]
    );
}

#[tokio::test(start_paused = true)]
async fn a_listener_that_panics_is_called_again_and_stops_no_other() {
    let (client, _) = scripted(
        &[
            "list 10: x version=5, y version=6",
            "watch: modified x version=11, modified y version=12",
        ],
        CancellationToken::new(),
    );

    let cache = Cache::<Thing>::new();
    let calls = Arc::new(Mutex::new(Vec::new()));
    let began = tokio::time::Instant::now();

    for listener in ["faulty", "sound"] {
        let calls = Arc::clone(&calls);

        cache.on_change(move |change| {
            let name = &change.latest().metadata.name;
            let second = began.elapsed().as_secs();

            assert!(
                listener == "sound" || name == "y" || second > 2,
                "an injected fault"
            );

            let [old, new] =
                [change.old, change.new].map(|side| side.map_or(0, |thing| thing.metadata.position()));

            calls
                .lock()
                .expect("no panic")
                .push(format!("{second}s {listener} {name} from version {old} to {new}"));
        });
    }

    let following = cache.follow(client, WatchSource::all(&THINGS), CancellationToken::new());

    assert!(
        tokio::time::timeout(Duration::from_secs(600), following)
            .await
            .is_err()
    );

    let expected = [
        "0s sound x from version 0 to 5",
        "0s faulty y from version 0 to 6",
        "0s sound y from version 0 to 6",
        "0s sound x from version 5 to 11",
        "0s faulty y from version 6 to 12",
        "0s sound y from version 6 to 12",
        "6s faulty x from version 0 to 11",
    ];

    assert_eq!(*calls.lock().expect("no panic"), expected);
}

/// The worker ended and kept its key, so that a few objects stopped a controller.
#[tokio::test(start_paused = true)]
async fn a_key_that_panics_is_retried_and_stops_no_other() {
    struct Faulty(tokio::time::Instant, Mutex<Vec<String>>);

    impl Reconcile for Faulty {
        fn name(&self) -> &'static str {
            "faulty"
        }

        async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
            let second = self.0.elapsed().as_secs();
            self.1.lock().expect("no panic").push(format!("{second}s {key}"));
            assert!(key.name == "good" || second > 5, "an injected fault");
            Ok(Action::AwaitChange)
        }
    }

    let faulty = Arc::new(Faulty(tokio::time::Instant::now(), Mutex::default()));
    let queue = WorkQueue::new();
    queue.add(ObjectKey::new("", "bad"));
    queue.add(ObjectKey::new("", "good"));

    let working = crate::controller::run(
        Arc::clone(&faulty),
        queue,
        1,
        Vec::new(),
        CancellationToken::new(),
    );

    assert!(
        tokio::time::timeout(Duration::from_secs(600), working)
            .await
            .is_err()
    );

    assert_eq!(
        *faulty.1.lock().expect("no panic"),
        ["0s bad", "0s good", "1s bad", "3s bad", "7s bad"]
    );

    assert_eq!(panics::count("faulty"), 3);
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_zero_lets_the_time_pass() {
    struct Deadline(tokio::time::Instant, Mutex<usize>);

    impl Reconcile for Deadline {
        fn name(&self) -> &'static str {
            "deadline"
        }

        async fn reconcile(&self, _: &ObjectKey) -> Result<Action, kube::Error> {
            let mut calls = self.1.lock().expect("no panic");
            *calls += 1;
            let waits = self.0.elapsed().is_zero() && *calls < 100;

            Ok(if waits {
                Action::RequeueAfter(Duration::ZERO)
            } else {
                Action::AwaitChange
            })
        }
    }

    let deadline = Arc::new(Deadline(tokio::time::Instant::now(), Mutex::default()));
    let queue = WorkQueue::new();
    queue.add(ObjectKey::new("", "a"));

    let working = crate::controller::run(
        Arc::clone(&deadline),
        queue,
        1,
        Vec::new(),
        CancellationToken::new(),
    );

    assert!(
        tokio::time::timeout(Duration::from_secs(1), working)
            .await
            .is_err()
    );

    assert_eq!(*deadline.1.lock().expect("no panic"), 2);
}

#[tokio::test(start_paused = true)]
async fn failed_requests_are_repeated() {
    let (requests, changes, _) = follow(&["fail", "fail", "list 3: x version=2", "watch"]).await;
    assert_eq!(requests, ["list", "list", "list", "watch 3", "watch 3"]);
    assert_eq!(changes, ["added x"]);
}

#[tokio::test(start_paused = true)]
async fn a_watch_reports_whole_lists_and_single_changes() {
    let script = [
        "list 10: x version=5, y version=6",
        "watch: modified z version=11, bookmark 15",
        "watch: deleted x version=16",
        "watch: gone",
        "list 30: y version=20",
    ];

    let cancel = CancellationToken::new();
    let (client, requests) = scripted(&script, cancel.clone());
    let source = WatchSource::all(&ResourceType::of::<ConfigMap>()).fields("metadata.name!=a");
    let mut watch = TypedWatcher::<ConfigMap>::new(client, source);
    let name = |object: ConfigMap| object.metadata.name.expect("a name");
    let mut events = Vec::new();

    loop {
        // The timeout drops the future in the middle of requests and pauses, and no event may be lost by
        // that.
        let event = tokio::select! {
            () = cancel.cancelled() => break,
            event = tokio::time::timeout(Duration::from_millis(7), watch.next()) => event,
        };

        events.extend(event.ok().map(|event| match event {
            WatcherEvent::Listed(objects) => objects.into_iter().map(name).collect::<Vec<_>>().join(" "),
            WatcherEvent::Applied(object) => format!("applied {}", name(object)),
            WatcherEvent::Deleted(object) => format!("deleted {}", name(object)),
        }));
    }

    assert_eq!(events, ["x y", "applied z", "deleted x", "y"]);
    assert_eq!(requests.lock().expect("no panic").len(), 6);
}

#[test]
fn selectors_are_part_of_the_path() {
    let source = WatchSource::all(&THINGS)
        .fields("spec.nodeName=a")
        .labels("b in (c)");

    let path = "/api/v1/things?watch=true&fieldSelector=spec.nodeName%3Da&labelSelector=b%20in%20%28c%29";
    assert_eq!(source.path(&[("watch", "true")]), path);
    assert_eq!(WatchSource::all(&THINGS).path(&[]), "/api/v1/things");
}

#[test]
fn expectations_hold_until_the_cache_contains_the_writes() {
    let cache = Cache::<Thing>::new();
    let expectations = Expectations::default();
    let key = ObjectKey::new("a", "owner");
    let at = |second| Timestamp::from_second(second).expect("in range");

    cache.store().apply(ReflectorEvent::Replace(
        vec![thing("x version=5")],
        Default::default(),
        5,
    ));

    assert!(expectations.satisfied(&key, &cache, at(0)));
    expectations.wrote(&key, 7, at(0));
    expectations.deleted(&key, ObjectKey::new("a", "x"), "u-x".to_owned(), at(0));
    cache.store().apply(ReflectorEvent::Put(thing("y version=7")));
    assert!(!expectations.satisfied(&key, &cache, at(1)));
    cache.store().apply(ReflectorEvent::Remove(thing("x version=8")));
    assert!(expectations.satisfied(&key, &cache, at(2)));
    expectations.wrote(&key, 99, at(2));
    assert!(!expectations.satisfied(&key, &cache, at(3)));
    assert!(expectations.satisfied(&key, &cache, at(400)));
}

#[test]
fn an_owner_waits_while_one_of_its_objects_is_unreadable() {
    let cache = Cache::<Thing>::new();
    let expectations = Expectations::default();
    let acts = |name: &str| expectations.satisfied(&ObjectKey::new("a", name), &cache, Timestamp::UNIX_EPOCH);

    cache.store().apply(ReflectorEvent::Unreadable(
        ObjectKey::new("a", "web-0"),
        "u-web-0".to_owned(),
        5,
    ));

    assert_eq!(["web", "web-0", "we", "db"].map(acts), [false, false, true, true]);
    cache.store().apply(ReflectorEvent::Put(thing("web-0 version=6")));
    assert!(acts("web"));
}
