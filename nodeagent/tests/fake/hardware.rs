//! Devices, their drivers, and the memory of NUMA nodes. The plugins run in this process, and the machine is made up.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use json_tree::{Value, json};
use nodeagent::grpc;
use prost::Message;
use proto::plugins::stock::Item;
use proto::plugins::{Identity, Stock};
use tokio::task::{JoinHandle, JoinSet};

use super::{Bench, PODS, is_ready, pass, pod, single_threaded, until};

const SLICES: &str = "/apis/resource.k8s.io/v1/resourceslices";

/// Of the response of GetAllocatableResources, only the memory.
#[derive(Clone, PartialEq, Message)]
struct Allocatable {
    #[prost(message, repeated, tag = "3")]
    memory: Vec<MemoryBlock>,
}

#[derive(Clone, PartialEq, Message)]
struct MemoryBlock {
    #[prost(string, tag = "1")]
    resource: String,
    #[prost(uint64, tag = "2")]
    bytes: u64,
}

/// Starts a plugin with two devices, and waits until the agent has accepted it. Its socket outlasts its task.
async fn plugin(bench: &Bench, kind: &str, name: &str, version: &str) -> JoinHandle<()> {
    let folder = bench.options().pods_dir.join("plugins_registry");
    std::fs::create_dir_all(&folder).expect("a directory");
    let listener = tokio::net::UnixListener::bind(folder.join(name.replace('/', "-"))).expect("bound");
    let is_accepted = Arc::new(AtomicBool::new(false));
    let accepted = Arc::clone(&is_accepted);

    let identity = Identity {
        kind: kind.to_owned(),
        name: name.to_owned(),
        endpoint: String::new(),
        versions: vec![version.to_owned()],
    };

    let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default();
        accepted.fetch_or(method == "NotifyRegistrationStatus", Ordering::Relaxed);
        std::future::ready(Ok::<_, Infallible>(http::Response::new(StreamBody::new(answer(
            &identity, method,
        )))))
    });

    let task = tokio::spawn(async move {
        let mut connections = JoinSet::new();

        while let Ok((stream, _)) = listener.accept().await {
            let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            connections.spawn(builder.serve_connection(TokioIo::new(stream), service.clone()));
        }
    });

    until("the plugin is registered", || is_accepted.load(Ordering::Relaxed)).await;
    task
}

/// The frames of a gRPC response. Most methods may return an empty message.
fn answer(
    identity: &Identity,
    method: &str,
) -> futures::stream::BoxStream<'static, Result<Frame<Bytes>, Infallible>> {
    let device = |id: &str| Item {
        id: id.to_owned(),
        health: "Healthy".to_owned(),
        place: None,
    };

    let message = match method {
        "GetInfo" => identity.encode_to_vec(),
        "ListAndWatch" => Stock {
            devices: vec![device("a"), device("b")],
        }
        .encode_to_vec(),
        _ => Vec::new(),
    };

    let length = u32::try_from(message.len())
        .expect("a short message")
        .to_be_bytes();
    let data = Frame::data([&[0][..], &length, &message].concat().into());
    let first = futures::stream::iter([Ok(data)]);

    if method == "ListAndWatch" {
        return first.chain(futures::stream::pending()).boxed();
    }

    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", http::HeaderValue::from(0));
    first
        .chain(futures::stream::iter([Ok(Frame::trailers(trailers))]))
        .boxed()
}

/// The pod and its container have the same name.
fn limited(name: &str, limits: Value) -> Value {
    let mut pod = pod(name, "Always", &[name]);
    pod["spec"]["containers"][0]["resources"] = json!({"requests": limits, "limits": limits});
    pod
}

#[test]
fn a_critical_pod_takes_the_device_of_another_pod() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        let _plugin = plugin(&bench, "DevicePlugin", "x.io/card", "v1beta1").await;

        until("the node has the devices", || {
            let node = bench.api.get("/api/v1/nodes/node-a").unwrap_or_default();
            node["status"]["allocatable"]["x.io/card"] == "2"
        })
        .await;

        let put = |name: &str, cards: &str, priority: i32| {
            let mut user = limited(name, json!({"x.io/card": cards}));
            user["spec"]["priority"] = json!(priority);
            bench.api.put(PODS, user);
        };

        for (name, cards, priority) in [
            ("none", "0", 0),
            ("holder", "1", 0),
            ("first", "1", 2_000_000_000),
        ] {
            put(name, cards, priority);
            bench.until(name, "it runs", is_ready).await;
        }

        assert!(
            !bench
                .runtime
                .take_calls()
                .iter()
                .any(|call| call.starts_with("stop"))
        );
        put("second", "1", 2_000_000_000);
        bench.until("second", "it runs", is_ready).await;

        let is_preempted = |pod: &Value| pod["status"]["reason"] == "Preempting";
        bench.until("holder", "it has ended", is_preempted).await;

        let mut calls = bench.runtime.take_calls();
        calls.retain(|call| !call.contains("sandbox"));
        assert_eq!(calls, ["stop holder within 7s", "create second", "start second"]);
        agent.stop().await;
    });
}

#[test]
fn the_slices_of_absent_drivers_are_deleted() {
    single_threaded().block_on(async {
        let bench = Bench::new();

        for driver in ["absent.io", "ends.io", "stays.io"] {
            let spec = json!({"driver": driver, "nodeName": "node-a"});
            bench
                .api
                .put(SLICES, json!({"metadata": {"name": driver}, "spec": spec}));
        }

        let left = || {
            let mut slices = bench.api.all(SLICES);
            slices.retain(|slice| slice["metadata"]["deletionTimestamp"].is_null());
            Value::from(
                slices
                    .iter()
                    .map(|slice| slice["spec"]["driver"].clone())
                    .collect::<Vec<_>>(),
            )
        };

        let agent = bench.start();

        let (ending, _staying) = tokio::join!(
            plugin(&bench, "DRAPlugin", "ends.io", "v1.DRAPlugin"),
            plugin(&bench, "DRAPlugin", "stays.io", "v1.DRAPlugin"),
        );

        pass(45).await;
        until("one driver has never come", || {
            left() == json!(["ends.io", "stays.io"])
        })
        .await;

        ending.abort();
        pass(45).await;
        until("one driver has left its socket", || left() == json!(["stays.io"])).await;
        agent.stop().await;
    });
}

/// Two NUMA nodes with 1 GiB each. The first has two huge pages of 2 MiB, and the second has eight.
fn make_up_machine(folder: &Path) {
    let write = |path: &str, text: &str| {
        let path = folder.join(path);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        std::fs::write(path, text).expect("written");
    };

    write("cpu/online", "0-1\n");
    write("node/online", "0-1\n");

    for (node, pages) in [("0", "2"), ("1", "8")] {
        write(&format!("node/node{node}/cpulist"), node);
        write(
            &format!("node/node{node}/meminfo"),
            &format!("Node {node} MemTotal: 1048576 kB\n"),
        );
        write(
            &format!("node/node{node}/hugepages/hugepages-2048kB/nr_hugepages"),
            pages,
        );
    }
}

#[test]
fn a_container_gets_the_numa_node_with_its_huge_pages() {
    single_threaded().block_on(async {
        let bench = Bench::new();

        let mut options = bench.options_with(
            "memoryManagerPolicy: Static\ntopologyManagerPolicy: single-numa-node
reservedMemory: [{numaNode: 1, limits: {memory: 8Mi, hugepages-2Mi: 4Mi}}]",
        );

        options.topology_dir = bench.dir.path().join("system");
        make_up_machine(&options.topology_dir);
        let socket = options.pods_dir.join("pod-resources/kubelet.sock");
        let agent = bench.start_with(options);

        // The host of this test has no huge pages, so only critical pods pass the admission.
        let put = |name: &str, pages: &str| {
            let mut user = limited(
                name,
                json!({"cpu": "10m", "memory": "8Mi", "hugepages-2Mi": pages}),
            );
            user["spec"]["priority"] = json!(2_000_000_000);
            bench.api.put(PODS, user);
        };

        for (name, pages, node) in [("large", "10Mi", "1"), ("small", "2Mi", "0")] {
            put(name, pages);
            bench.until(name, "it runs", is_ready).await;
            assert_eq!(bench.runtime.limits_of(name).expect("limits").cpuset_mems, node);
        }

        // Each node has one page left.
        put("split", "4Mi");
        let is_refused = |pod: &Value| pod["status"]["reason"] == "TopologyAffinityError";
        bench.until("split", "it is refused", is_refused).await;

        let method = "/v1.PodResourcesLister/GetAllocatableResources";
        let response = grpc::unary(grpc::unix(socket), method, Vec::new(), Duration::from_secs(100)).await;
        let Allocatable { memory } = grpc::decode(response.expect("a response")).expect("a message");
        let blocks = memory
            .iter()
            .map(|block| format!("{}={}Mi", block.resource, block.bytes >> 20));

        assert_eq!(
            blocks.collect::<Vec<_>>(),
            [
                "hugepages-2Mi=4Mi",
                "memory=1020Mi",
                "hugepages-2Mi=12Mi",
                "memory=1000Mi"
            ]
        );

        agent.stop().await;
    });
}
