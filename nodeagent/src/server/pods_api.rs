//! The Pods API: tells programs on the node about its pods over gRPC, with the status that the node has computed last. It
//! needs the gate `PodsAPI`. Only root reaches its socket.
//!
//! Upstream: `pkg/kubelet/apis/pods`.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use prost::Message;
use tonic::Status;

use crate::context::AgentContext;
use crate::grpc::server::{self, ResponseStream, StreamingService};
use crate::pod_table::{CurrentPod, PodTable};

/// The socket and its directory, below that of the agent.
const DIRECTORY: &str = "pods-api";
const SOCKET: &str = "pods-api.sock";
/// How long a call waits for the pods after a start.
const START_MAX: Duration = Duration::from_secs(5);

/// The response of ListPods. That of GetPod has the same encoding, with one pod.
#[derive(Clone, PartialEq, Message)]
struct ListPodsResponse {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pods: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct GetPodRequest {
    #[prost(string, tag = "1")]
    uid: String,
}

#[derive(Clone, PartialEq, Message)]
struct WatchPodsEvent {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(bytes = "vec", tag = "2")]
    pod: Vec<u8>,
}

enum PodWatchChange {
    Added(CurrentPod),
    Modified(CurrentPod),
    Deleted(CurrentPod),
    InitialSyncComplete,
}

/// One call of WatchPods. It compares the pods only when the client has taken all earlier events, so a slow client misses
/// states in between, and has at most one event for each pod in the queue.
struct PodWatchCall {
    pods: PodTable,
    /// What the client knows after the queued events, by uid.
    known: BTreeMap<String, CurrentPod>,
    queue: VecDeque<PodWatchChange>,
}

/// Serves the socket whenever the gate is on, until it is dropped.
pub async fn serve(context: &AgentContext, pods: &PodTable) {
    let directory = context.options.pods_dir.join(DIRECTORY);
    let mut gates = context.gates.subscribe();

    // The sender lives as long as `context`.
    loop {
        let _ = std::fs::remove_file(directory.join(SOCKET));
        let _ = gates.wait_for(|gates| gates.serves_pods).await.is_ok();
        let turned_off = async { gates.wait_for(|gates| !gates.serves_pods).await.is_ok() };

        tokio::select! {
            () = listen(&directory, pods.clone()) => {}
            _ = turned_off => {}
        }
    }
}

/// Never returns.
async fn listen(directory: &Path, pods: PodTable) {
    let methods: StreamingService =
        Arc::new(move |method, request| call(pods.clone(), method, request).boxed());

    let error = match crate::tree::private_directory(directory) {
        Ok(()) => server::listen(&directory.join(SOCKET), methods).await,
        Err(error) => error,
    };

    tracing::warn!(%error, directory = %directory.display(), "cannot serve the Pods API");
    std::future::pending().await
}

async fn call(pods: PodTable, method: String, request: Bytes) -> Result<ResponseStream, Status> {
    // A client would take a pod that is missing from a partial list for deleted.
    tokio::time::timeout(START_MAX, pods.listed())
        .await
        .map_err(|_| {
            Status::failed_precondition("the node has not received its pods from an API server yet")
        })?;

    let selected: Vec<CurrentPod> = match method.as_str() {
        "/v1alpha1.Pods/ListPods" => pods.current().into_values().collect(),
        "/v1alpha1.Pods/GetPod" => {
            let GetPodRequest { uid } = GetPodRequest::decode(request)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;

            let missing = || Status::not_found(format!("pod with UID {uid} not found"));
            vec![pods.current().remove(&uid).ok_or_else(missing)?]
        }
        "/v1alpha1.Pods/WatchPods" => return Ok(PodWatchCall::start(pods)),
        _ => return Err(server::unknown(&method)),
    };

    let encoded: Result<_, Status> = selected.iter().map(|pod| encode(&pod.whole())).collect();
    Ok(server::single(
        ListPodsResponse { pods: encoded? }.encode_to_vec(),
    ))
}

impl PodWatchCall {
    fn start(pods: PodTable) -> ResponseStream {
        let mut call = PodWatchCall {
            pods,
            known: BTreeMap::new(),
            queue: VecDeque::new(),
        };

        call.compare();
        call.queue.push_back(PodWatchChange::InitialSyncComplete);

        let events = futures::stream::unfold(call, |mut call| async move {
            let event = call.next().await.encode();
            Some((event, call))
        });

        events.boxed()
    }

    async fn next(&mut self) -> PodWatchChange {
        loop {
            if let Some(change) = self.queue.pop_front() {
                return change;
            }

            let changed = self.pods.changed();
            self.compare();

            if self.queue.is_empty() {
                changed.await;
            }
        }
    }

    fn compare(&mut self) {
        let current = self.pods.current();

        for (_, pod) in self.known.iter().filter(|(uid, _)| !current.contains_key(*uid)) {
            self.queue.push_back(PodWatchChange::Deleted(pod.clone()));
        }

        for (uid, pod) in &current {
            match self.known.get(uid) {
                None => self.queue.push_back(PodWatchChange::Added(pod.clone())),
                Some(known) if known.is_same(pod) => {}
                Some(_) => self.queue.push_back(PodWatchChange::Modified(pod.clone())),
            }
        }

        self.known = current;
    }
}

impl PodWatchChange {
    /// The numbers are those of the published interface.
    fn encode(self) -> Result<Vec<u8>, Status> {
        let (kind, pod) = match self {
            PodWatchChange::Added(pod) => (1, encode(&pod.whole())?),
            PodWatchChange::Modified(pod) => (2, encode(&pod.whole())?),
            PodWatchChange::Deleted(pod) => (3, encode(&identity(pod.whole().metadata))?),
            PodWatchChange::InitialSyncComplete => (4, Vec::new()),
        };

        Ok(WatchPodsEvent { kind, pod }.encode_to_vec())
    }
}

/// A pod with only its name, namespace and uid.
fn identity(metadata: ObjectMeta) -> Pod {
    Pod {
        metadata: ObjectMeta {
            name: metadata.name,
            namespace: metadata.namespace,
            uid: metadata.uid,
            ..ObjectMeta::default()
        },
        ..Pod::default()
    }
}

/// Encodes a pod in protobuf, without the envelope of the API server.
fn encode(pod: &Pod) -> Result<Vec<u8>, Status> {
    let tree = json_tree::to_value(pod).map_err(|error| Status::internal(error.to_string()))?;
    schema::protobuf::encode("io.k8s.api.core.v1.Pod", &tree)
        .map_err(|error| Status::internal(error.to_string()))
}
