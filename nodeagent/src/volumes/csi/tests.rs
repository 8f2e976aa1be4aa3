//! The calls that a storage driver in this process gets. It mounts nothing.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use json_tree::{Value, json};
use prost::Message;
use proto::plugins::{Abilities, Identity, Publish, StorageNode, abilities};
use tonic::Code;

use super::describe::CsiVolume;
use super::record::{MountPhase, MountRecord};
use super::{in_use, mount, release, unstage_left};
use crate::plugins::registry;
use crate::registration::{csi_node, discovery};
use crate::volumes::testing::{CLAIMS, VolumeFixture, objects};

const STORAGE: &str = "/apis/storage.k8s.io/v1";

#[derive(Clone, Default)]
struct Driver(Arc<Mutex<FakeDriverState>>);

#[derive(Default)]
struct FakeDriverState {
    /// The status and the message for each method. Other methods succeed with an empty message.
    answers: BTreeMap<String, (Code, Vec<u8>)>,
    /// The calls that change a volume: the method without `Node` and `Volume`, and the request.
    calls: Vec<(String, Bytes)>,
    /// A method whose answer waits until this changes.
    delayed: String,
}

impl Driver {
    /// Registers a driver that needs no attachment. `capabilities` are numbers of the CSI specification.
    async fn start(bench: &VolumeFixture, name: &str, capabilities: &[i32], mut settings: Value) -> Driver {
        settings["attachRequired"] = false.into();
        settings["volumeLifecycleModes"] = json!(["Persistent", "Ephemeral"]);

        bench.api.put(
            &format!("{STORAGE}/csidrivers"),
            json!({ "metadata": { "name": name }, "spec": settings }),
        );

        let driver = Driver::default();
        let kind = registry::STORAGE.to_owned();
        let versions = vec!["1.0.0".to_owned()];

        let identity = Identity {
            kind,
            name: name.to_owned(),
            versions,
            ..Identity::default()
        };

        driver.answer("GetInfo", Code::Ok, identity.encode_to_vec());

        let ability = |value: &i32| abilities::Ability {
            call: Some(proto::plugins::Code { value: *value }),
        };

        let all = capabilities.iter().map(ability).collect();
        driver.answer("NodeGetCapabilities", Code::Ok, Abilities { all }.encode_to_vec());
        let socket = bench.shared.options.pods_dir.join("plugins_registry/driver");

        tokio::spawn(
            driver
                .clone()
                .serve(tokio::net::UnixListener::bind(socket).expect("a socket")),
        );

        let shared = Arc::clone(&bench.shared);
        tokio::spawn(async move { discovery::run(&shared).await });

        let registered =
            async { while bench.shared.plugins.find(registry::STORAGE, name).await.is_none() {} };

        tokio::time::timeout(Duration::from_secs(30), registered)
            .await
            .expect("the driver registers");

        driver
    }

    fn answer(&self, method: &str, code: Code, message: Vec<u8>) {
        self.0
            .lock()
            .expect("lock")
            .answers
            .insert(method.to_owned(), (code, message));
    }

    fn ends_with(&self, verb: &str, code: Code) {
        self.answer(&format!("Node{verb}Volume"), code, Vec::new());
    }

    fn take_calls(&self) -> String {
        let calls = std::mem::take(&mut self.0.lock().expect("lock").calls);

        calls
            .into_iter()
            .map(|(verb, _)| verb)
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn published(&self) -> Publish {
        let state = self.0.lock().expect("lock");

        let (_, request) = state
            .calls
            .iter()
            .rfind(|(verb, _)| verb == "Publish")
            .expect("a call");

        Publish::decode(request.clone()).expect("a request")
    }

    async fn serve(self, listener: tokio::net::UnixListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let driver = self.clone();
            let service = hyper::service::service_fn(move |request| driver.clone().call(request));
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn call(
        self,
        request: http::Request<Incoming>,
    ) -> Result<http::Response<axum::body::Body>, Infallible> {
        let method = request
            .uri()
            .path()
            .rsplit('/')
            .next()
            .expect("a method")
            .to_owned();

        let body = request.into_body().collect().await.expect("a body").to_bytes();

        if let Some(verb) = method
            .strip_prefix("Node")
            .and_then(|rest| rest.strip_suffix("Volume"))
        {
            self.0
                .lock()
                .expect("lock")
                .calls
                .push((verb.to_owned(), body.slice(5..)));
        }

        until("the driver answers", || {
            self.0.lock().expect("lock").delayed != method
        })
        .await;

        let state = self.0.lock().expect("lock");

        let (code, message) = state
            .answers
            .get(&method)
            .cloned()
            .unwrap_or((Code::Ok, Vec::new()));

        let length = u32::try_from(message.len())
            .expect("a short message")
            .to_be_bytes();

        let status = [(
            http::HeaderName::from_static("grpc-status"),
            http::HeaderValue::from(code as i32),
        )];

        let data = Frame::data(Bytes::from([&[0][..], &length, &message].concat()));
        let frames = [data, Frame::trailers(status.into_iter().collect())].map(Ok::<_, Infallible>);
        let body = axum::body::Body::new(StreamBody::new(futures::stream::iter(frames)));

        Ok(http::Response::builder()
            .header("content-type", "application/grpc")
            .body(body)
            .expect("a response"))
    }
}

fn of_driver() -> Value {
    objects(json!({ "csi": { "driver": "d", "volumeHandle": "h" } }))
}

fn record(driver: &str, target: &str, step: MountPhase) -> MountRecord {
    let driver = driver.to_owned();
    let handle = "h".to_owned();
    let target = target.to_owned();

    MountRecord {
        driver,
        handle,
        target,
        staging: String::new(),
        is_attached: false,
        repeats: false,
        step,
    }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };

    tokio::time::timeout(Duration::from_secs(30), wait)
        .await
        .expect(what);
}

/// Lets the pauses of background tasks end.
async fn skip(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn a_driver_gets_the_group_and_its_tokens_without_an_attachment() {
    for in_secrets in [false, true] {
        let bench = VolumeFixture::new().await;
        let mut objects = of_driver();

        let settings = json!({ "tokenRequests": [{ "audience": "vault" }], "serviceAccountTokenInSecrets": in_secrets,
            "fsGroupPolicy": "File" });

        let driver = Driver::start(&bench, "d", &[6], settings).await;

        // The target does not exist, so that the agent would fail to change its group.
        objects["pod"]["spec"]["securityContext"] = json!({ "fsGroup": 42 });
        assert_eq!(bench.set_up(&objects).await, Ok(()));
        let request = driver.published();

        assert_eq!(
            request.usage.and_then(|usage| usage.files).expect("files").group,
            "42"
        );

        let tokens = [&request.attributes, &request.secrets].map(|place| {
            place
                .get("csi.storage.k8s.io/serviceAccount.tokens")
                .is_some_and(|all| all.contains("a.b.c"))
        });

        assert_eq!(tokens, [!in_secrets, in_secrets]);
        assert_eq!(in_use(&bench.shared).expect("readable"), [""; 0]);
    }
}

#[tokio::test]
async fn a_volume_has_its_description_beside_its_mount_until_it_is_unpublished() {
    let bench = VolumeFixture::new().await;
    let _driver = Driver::start(&bench, "d", &[], json!({})).await;
    assert_eq!(bench.set_up(&of_driver()).await, Ok(()));
    let volumes = bench.shared.options.pod_dir("u").join("volumes");
    let text = std::fs::read(volumes.join("kubernetes.io~csi/disk/vol_data.json")).expect("the file");
    let data: Value = serde_json::from_slice(&text).expect("JSON");

    let fields =
        ["specVolID", "driverName", "nodeName", "volumeLifecycleMode"].map(|name| data[name].as_str());

    assert_eq!(fields, ["disk", "d", "node-a", "Persistent"].map(Some));
    assert_eq!(volumes.read_dir().expect("a list").count(), 1);
    release(&bench.shared, "u").await.expect("released");
    assert!(!volumes.join("kubernetes.io~csi/disk").exists());
}

#[tokio::test]
async fn a_mounted_volume_is_published_again_only_if_its_driver_requires_that() {
    let bench = VolumeFixture::new().await;
    let objects = of_driver();
    let driver = Driver::start(&bench, "d", &[1], json!({ "requiresRepublish": true })).await;
    let pod = json_tree::from_value(objects["pod"].clone()).expect("a pod");

    // The agent only looks this path up in the table of mounts.
    let source = CsiVolume {
        target: "/proc".into(),
        ..CsiVolume::persistent(&pod, &objects["volume"], &bench.shared.options)
    };

    for (repeats, expected) in [(false, ""), (true, "Publish")] {
        let known = MountRecord {
            repeats,
            ..record("d", "/proc", MountPhase::Ready)
        };

        bench
            .shared
            .state
            .put(&format!("u/{}", known.unique_name()), Some(&known))
            .await
            .expect("stored");

        mount::ensure(&bench.shared, &pod, &source)
            .await
            .expect("published");

        assert_eq!(driver.take_calls(), expected);
    }
}

#[tokio::test]
async fn a_call_is_undone_unless_the_driver_has_refused_to_stage() {
    let bench = VolumeFixture::new().await;
    let driver = Driver::start(&bench, "d", &[1], json!({})).await;

    for (verb, code, expected) in [
        ("Stage", Code::InvalidArgument, "Stage"),
        ("Stage", Code::DeadlineExceeded, "Stage Unstage"),
        ("Stage", Code::Unknown, "Stage Unstage"),
        (
            "Publish",
            Code::DeadlineExceeded,
            "Stage Publish Unpublish Unstage",
        ),
    ] {
        driver.ends_with(verb, code);
        assert!(bench.set_up(&of_driver()).await.is_err());
        release(&bench.shared, "u").await.expect("released");
        assert_eq!(driver.take_calls(), expected, "{code}");
        driver.ends_with(verb, Code::Ok);
    }
}

#[tokio::test]
async fn the_end_of_a_pod_waits_for_the_answer_to_a_call_in_progress() {
    let bench = VolumeFixture::new().await;
    let objects = of_driver();
    let driver = Driver::start(&bench, "d", &[1], json!({})).await;

    for (verb, code, afterwards) in [
        ("Stage", Code::InvalidArgument, ""),
        ("Stage", Code::Ok, "Unstage"),
        ("Publish", Code::Ok, "Unpublish Unstage"),
    ] {
        driver.ends_with(verb, code);
        driver.0.lock().expect("lock").delayed = format!("Node{verb}Volume");

        let has_arrived = || {
            driver
                .0
                .lock()
                .expect("lock")
                .calls
                .iter()
                .any(|(called, _)| called == verb)
        };

        tokio::select! {
            result = bench.set_up(&objects) => panic!("the driver has not answered: {result:?}"),
            () = until("the call arrives", has_arrived) => driver.take_calls(),
        };

        let mut releasing = std::pin::pin!(release(&bench.shared, "u"));
        let early = tokio::time::timeout(Duration::from_millis(200), &mut releasing).await;

        assert!(
            early.is_err() && driver.take_calls().is_empty(),
            "{verb} was overtaken"
        );

        driver.0.lock().expect("lock").delayed.clear();
        releasing.await.expect("released");
        assert_eq!(driver.take_calls(), afterwards, "{verb} {code}");
    }
}

#[tokio::test]
async fn a_pod_ends_although_its_volume_cannot_be_unstaged_yet() {
    let bench = VolumeFixture::new().await;
    let mut objects = of_driver();
    let driver = Driver::start(&bench, "d", &[1], json!({})).await;
    driver.ends_with("Unstage", Code::InvalidArgument);

    for uid in ["first", "second"] {
        objects["pod"]["metadata"]["uid"] = uid.into();
        assert_eq!(bench.set_up(&objects).await, Ok(()));
        release(&bench.shared, uid).await.expect("released");
        assert_eq!(driver.take_calls(), "Stage Publish Unpublish Unstage");
    }

    let records = || bench.shared.state.all::<MountRecord>("").expect("readable");

    assert_eq!(
        records()
            .into_iter()
            .map(|(_, left)| left.step)
            .collect::<Vec<_>>(),
        [MountPhase::Staging]
    );

    driver.ends_with("Unstage", Code::Ok);
    let shared = Arc::clone(&bench.shared);
    tokio::spawn(async move { unstage_left(&shared).await });
    tokio::task::yield_now().await;
    skip(2).await;
    until("the volume is unstaged", || records().is_empty()).await;
    assert_eq!(driver.take_calls(), "Unstage");
}

#[tokio::test]
async fn a_volume_that_cannot_be_unpublished_keeps_no_other() {
    let bench = VolumeFixture::new().await;
    let driver = Driver::start(&bench, "d", &[], json!({})).await;
    driver.ends_with("Unpublish", Code::Internal);
    let target = bench.folder.path().join("a/mount").display().to_string();

    for known in [
        record("d", &target, MountPhase::Ready),
        record("e", "", MountPhase::Attaching),
    ] {
        bench
            .shared
            .state
            .put(&format!("u/{}", known.unique_name()), Some(&known))
            .await
            .expect("stored");
    }

    assert!(release(&bench.shared, "u").await.is_err());
    let left = bench.shared.state.all::<MountRecord>("").expect("readable");

    assert_eq!(
        left.into_iter().map(|(_, one)| one.driver).collect::<Vec<_>>(),
        ["d"]
    );
}

#[tokio::test]
async fn a_failed_expansion_is_reported_and_keeps_only_a_new_pod_from_starting() {
    let bench = VolumeFixture::new().await;
    let driver = Driver::start(&bench, "d", &[3], json!({})).await;
    let status = || bench.api.get(&format!("{CLAIMS}/web-v")).expect("the claim")["status"].take();
    let mut objects = of_driver();
    objects["volume"]["spec"]["capacity"]["storage"] = "2".into();
    objects["claim"]["status"]["allocatedResourceStatuses"]["storage"] = "NodeResizePending".into();

    for (code, starts, phase) in [
        (Code::Unavailable, false, json!("NodeResizeInProgress")),
        (Code::OutOfRange, false, json!("NodeResizeInfeasible")),
        (Code::FailedPrecondition, true, json!("NodeResizeInProgress")),
        (Code::OutOfRange, true, json!("NodeResizeInfeasible")),
        (Code::Ok, true, Value::Null),
    ] {
        driver.ends_with("Expand", code);
        assert_eq!(bench.set_up(&objects).await.is_ok(), starts, "{code}");
        assert_eq!(status()["allocatedResourceStatuses"]["storage"], phase, "{code}");
        let is_final = ![Code::Unavailable, Code::Ok].contains(&code);

        assert_eq!(
            status()["conditions"][0]["type"] == "NodeResizeError",
            is_final,
            "{code}"
        );
    }

    assert_eq!(status()["capacity"]["storage"], "2");
    driver.take_calls();
    objects["pod"]["spec"]["volumes"][0]["persistentVolumeClaim"]["readOnly"] = true.into();
    assert_eq!(bench.set_up(&objects).await, Ok(()));
    assert_eq!(driver.take_calls(), "Publish");
}

#[tokio::test]
async fn a_shared_volume_is_enlarged_once_after_another_node_has_reported_its_size() {
    let bench = VolumeFixture::new().await;
    let mut objects = of_driver();
    let driver = Driver::start(&bench, "d", &[3], json!({})).await;
    objects["claim"]["spec"]["accessModes"] = json!(["ReadWriteMany"]);

    for (size, expected) in [("1", false), ("2", true), ("2", false)] {
        objects["volume"]["spec"]["capacity"]["storage"] = size.into();
        objects["claim"]["status"]["capacity"]["storage"] = size.into();
        assert_eq!(bench.update(&objects).await, Ok(()));
        assert_eq!(driver.take_calls().contains("Expand"), expected);
    }
}

#[tokio::test]
async fn an_update_collects_the_figures_of_the_driver() {
    let bench = VolumeFixture::new().await;
    let driver = Driver::start(&bench, "d", &[2], json!({})).await;

    // 5 of 9 bytes are available and 4 are used; 2 of 3 inodes are available.
    let amounts = [
        [10, 8, 8, 5, 16, 9, 24, 4, 32, 1],
        [10, 8, 8, 2, 16, 3, 24, 1, 32, 2],
    ];

    driver.answer("NodeGetVolumeStats", Code::Ok, amounts.concat());
    assert_eq!(bench.update(&of_driver()).await, Ok(()));
    let sizes = bench.shared.options.metrics.sizes();
    let target = driver.published().target;

    let found = sizes
        .reported(target.as_ref(), std::time::Instant::now())
        .expect("figures");

    assert_eq!(
        [
            found.capacity,
            found.available,
            found.used,
            found.inodes,
            found.inodes_free
        ],
        [9, 5, 4, 3, 2]
    );
}

#[tokio::test]
async fn the_volume_limit_follows_a_driver_that_has_a_period() {
    let bench = VolumeFixture::new().await;

    let driver = Driver::start(
        &bench,
        "d",
        &[],
        json!({ "nodeAllocatableUpdatePeriodSeconds": 10 }),
    )
    .await;

    // The API in memory answers a request for this collection with the object at its path.
    let items = bench.api.all(&format!("{STORAGE}/csidrivers"));

    bench.api.put(
        STORAGE,
        json!({ "metadata": { "name": "csidrivers" }, "items": items }),
    );

    let facts = StorageNode {
        volumes_max: 8,
        ..StorageNode::default()
    };

    driver.answer("NodeGetInfo", Code::Ok, facts.encode_to_vec());
    let shared = Arc::clone(&bench.shared);
    tokio::spawn(async move { csi_node::follow_limits(&shared).await });

    let node = || {
        bench
            .api
            .get(&format!("{STORAGE}/csinodes/node-a"))
            .expect("the CSINode")
    };

    for _ in 0..1000 {
        if node()["spec"]["drivers"][0]["allocatable"]["count"] == 8 {
            return;
        }

        skip(2).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    panic!("{}", node());
}

#[tokio::test]
async fn an_attachment_beyond_a_changing_limit_ends_the_wait_of_the_pod() {
    let bench = VolumeFixture::new().await;
    tokio::time::pause();

    for (period, code, is_limit) in [(10, 8, true), (0, 8, false), (10, 13, false)] {
        let metadata = json!({ "name": values::csi::attachment_name("d", "h", "node-a") });
        let attachment = json!({ "metadata": metadata, "status": { "attachError": { "errorCode": code } } });
        bench.api.put(&format!("{STORAGE}/volumeattachments"), attachment);
        let settings = json!({ "nodeAllocatableUpdatePeriodSeconds": period });

        let waited =
            mount::attachment(&bench.shared, &record("d", "", MountPhase::Attaching), &settings).await;

        let failure = crate::volumes::MountFailure {
            name: "v".into(),
            error: waited.expect_err("no attachment"),
        };

        assert_eq!(failure.is_attach_limit(), is_limit, "{failure}");
    }
}
