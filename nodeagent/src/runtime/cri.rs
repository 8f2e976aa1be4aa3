//! The CRI client, for containerd and CRI-O.
//!
//! Every call has a timeout, and the channel reconnects at the next call. CRI's event stream is missing before
//! containerd 1.7. [`ContainerRuntime::ended`] therefore subscribes to containerd's Events service on the same socket. If
//! that fails, the caller polls once a second.
//!
//! Upstream: `k8s.io/cri-client/pkg`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message;
use proto::containerd::{Envelope, FileSystem, SubscribeRequest, TaskExit};
use proto::cri as api;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::Channel;

use super::containerd::NAMESPACE;
use super::exits::ExitQueue;
use super::{
    ContainerRuntime, ExecOutput, RuntimeError, RuntimeFuture, RuntimeInventory, containerd, crio, snapshots,
};
use crate::cgroups::CgroupDriver;
use crate::{AgentMetrics, grpc};

/// Timeout of ordinary calls. Upstream's default for runtime requests.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout of calls that return at once if the runtime works.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a pull, which may transfer gigabytes.
const PULL_TIMEOUT: Duration = Duration::from_secs(3600);
/// Time between two attempts to subscribe, and so between two lists of a runtime without events.
const POLL: Duration = Duration::from_secs(1);

/// A client of the runtime service and the image service of one socket.
pub struct CriClient {
    channel: Channel,
    socket: PathBuf,
    events: Arc<EventStreamState>,
    /// Ends the subscription when the client is dropped.
    _subscription: DropGuard,
    metrics: AgentMetrics,
}

#[derive(Clone, PartialEq, Message)]
struct CheckpointContainerRequest {
    #[prost(string, tag = "1")]
    container_id: String,
    #[prost(string, tag = "2")]
    location: String,
    /// Seconds.
    #[prost(int64, tag = "3")]
    timeout: i64,
}

/// State of the event stream.
#[derive(Default)]
struct EventStreamState {
    changed: Notify,
    ends: ExitQueue,
    /// The name of the pause image. containerd reads it at its start, so it holds as long as the subscription.
    pause_image: Mutex<Option<Option<String>>>,
}

impl CriClient {
    /// Creates a client for `endpoint`, a path or a `unix://` URL. It connects at the first call.
    pub fn new(endpoint: &str) -> Self {
        let socket = PathBuf::from(endpoint.strip_prefix("unix://").unwrap_or(endpoint));
        let channel = grpc::unix(socket.clone());
        let events = Arc::new(EventStreamState::default());
        let stop = CancellationToken::new();

        tasks::spawn(
            stop.clone()
                .run_until_cancelled_owned(listen(channel.clone(), Arc::clone(&events))),
        );

        CriClient {
            channel,
            socket,
            events,
            _subscription: stop.drop_guard(),
            metrics: AgentMetrics::default(),
        }
    }

    /// Counts the calls in `metrics`.
    #[must_use]
    pub fn counting(self, metrics: AgentMetrics) -> Self {
        CriClient { metrics, ..self }
    }
}

/// Keeps a subscription to containerd's events.
async fn listen(channel: Channel, events: Arc<EventStreamState>) {
    repeat(&events, || subscribe(channel.clone(), &events)).await;
}

/// Subscribes again after each end of a subscription, also after a panic. Each end makes the caller list.
async fn repeat<F: Future<Output = Result<(), tonic::Status>>>(
    events: &EventStreamState,
    subscribe: impl Fn() -> F,
) {
    let mut panics = 0_u32;

    loop {
        let ended = ::controller_runtime::panics::contained("runtime-events", "", subscribe()).await;

        panics = if ended.is_some() {
            0
        } else {
            panics.saturating_add(1)
        };

        if let Some(Err(error)) = ended {
            tracing::debug!(%error, "no event stream from containerd, polling");
        }

        *events.pause_image.lock() = None;

        // Events between two subscriptions are lost, so the caller has to look.
        events.changed.notify_one();
        tokio::time::sleep(POLL.max(::controller_runtime::panics::pause(panics))).await;
    }
}

/// Receives events until the stream ends. containerd answers only with the first event, so silence counts as a subscription.
async fn subscribe(channel: Channel, events: &EventStreamState) -> Result<(), tonic::Status> {
    let filters = ["exit", "delete"]
        .map(|what| format!("topic==\"/tasks/{what}\",namespace=={NAMESPACE}"))
        .to_vec();

    let request = SubscribeRequest { filters }.encode_to_vec();
    let method = "/containerd.services.events.v1.Events/Subscribe";
    let mut stream = grpc::server_streaming(channel, method, request).await?;

    while let Some(envelope) = stream.message().await? {
        if ended_id(&grpc::decode(envelope)?).is_some_and(|id| !events.ends.push(id)) {
            events.changed.notify_one();
        }
    }

    Ok(())
}

/// The sandbox or container that has ended, unless the event is the end of an exec, of which each exec probe causes one. CRI
/// shows an end only after the deletion of the task, which a busy node reports seconds after the exit.
fn ended_id(envelope: &Envelope) -> Option<String> {
    let event = envelope.event.as_ref()?.value.as_slice();

    if envelope.topic == "/tasks/delete" {
        // The id is the first field, as in protobuf's wrapper of a string.
        return String::decode(event).ok();
    }

    let exit = TaskExit::decode(event).ok()?;
    (exit.id == exit.container_id).then_some(exit.id)
}

impl CriClient {
    /// Calls `method` with CRI's usual timeout.
    fn call<'a, Q: Message, A: Message + Default + 'a, T: 'a>(
        &self,
        method: &'static str,
        request: Q,
        result: fn(A) -> Result<T, RuntimeError>,
    ) -> RuntimeFuture<'a, T> {
        self.call_within(CALL_TIMEOUT, method, request, result)
    }

    fn call_within<'a, Q: Message, A: Message + Default + 'a, T: 'a>(
        &self,
        timeout: Duration,
        method: &'static str,
        request: Q,
        result: fn(A) -> Result<T, RuntimeError>,
    ) -> RuntimeFuture<'a, T> {
        let response = grpc::unary(self.channel.clone(), method, request.encode_to_vec(), timeout);
        let metrics = self.metrics.clone();

        Box::pin(async move {
            let began = Instant::now();
            let response = response.await;
            metrics.called(method, response.is_err(), began.elapsed());
            result(grpc::decode(response?)?)
        })
    }
}

fn missing(what: &str) -> RuntimeError {
    RuntimeError {
        code: tonic::Code::Internal,
        message: format!("the response of the runtime has no {what}"),
    }
}

impl ContainerRuntime for CriClient {
    fn version(&self) -> RuntimeFuture<'_, api::VersionResponse> {
        let request = api::VersionRequest { version: "v1".into() };
        self.call_within(STATUS_TIMEOUT, "/runtime.v1.RuntimeService/Version", request, Ok)
    }

    fn status(&self) -> RuntimeFuture<'_, api::StatusResponse> {
        let request = api::StatusRequest { verbose: true };

        let reported = self.call_within(
            STATUS_TIMEOUT,
            "/runtime.v1.RuntimeService/Status",
            request,
            |answer: api::StatusResponse| match answer.status {
                Some(_) => Ok(answer),
                None => Err(missing("status")),
            },
        );

        Box::pin(async move {
            let mut status = reported.await?;

            if crio::has_written(&status.info)
                && let Some(folders) = crio::cni_folders(&self.socket).await
            {
                status.info.insert("cniconfig".to_owned(), folders);
            }

            Ok(status)
        })
    }

    fn cgroup_driver(&self) -> RuntimeFuture<'_, CgroupDriver> {
        let configured = self.call_within(
            STATUS_TIMEOUT,
            "/runtime.v1.RuntimeService/RuntimeConfig",
            api::RuntimeConfigRequest {},
            |answer: api::RuntimeConfigResponse| {
                Ok(
                    match answer
                        .linux
                        .ok_or_else(|| missing("configuration for Linux"))?
                        .cgroup_driver()
                    {
                        api::CgroupDriver::Systemd => CgroupDriver::Systemd,
                        api::CgroupDriver::Cgroupfs => CgroupDriver::Cgroupfs,
                    },
                )
            },
        );

        // containerd has this call since version 2, and reported its configuration with its status before.
        let reported = self.call_within(
            STATUS_TIMEOUT,
            "/runtime.v1.RuntimeService/Status",
            api::StatusRequest { verbose: true },
            |answer: api::StatusResponse| {
                containerd::cgroup_driver_of_status(&answer.info).ok_or_else(|| missing("cgroup driver"))
            },
        );

        Box::pin(async move {
            match configured.await {
                Err(error) if error.code == tonic::Code::Unimplemented => reported.await,
                answer => answer,
            }
        })
    }

    fn inventory(&self, label: (String, String)) -> RuntimeFuture<'_, RuntimeInventory> {
        let labels = std::collections::HashMap::from([label]);

        let filter = api::PodSandboxFilter {
            label_selector: labels.clone(),
            ..Default::default()
        };

        let sandboxes = self.call(
            "/runtime.v1.RuntimeService/ListPodSandbox",
            api::ListPodSandboxRequest { filter: Some(filter) },
            |answer: api::ListPodSandboxResponse| Ok(answer.items),
        );

        let filter = api::ContainerFilter {
            label_selector: labels,
            ..Default::default()
        };

        let containers = self.call(
            "/runtime.v1.RuntimeService/ListContainers",
            api::ListContainersRequest { filter: Some(filter) },
            |answer: api::ListContainersResponse| Ok(answer.containers),
        );

        Box::pin(async move {
            Ok(RuntimeInventory {
                sandboxes: sandboxes.await?,
                containers: containers.await?,
            })
        })
    }

    fn sandbox_status(&self, id: String) -> RuntimeFuture<'_, api::PodSandboxStatus> {
        self.call(
            "/runtime.v1.RuntimeService/PodSandboxStatus",
            api::PodSandboxStatusRequest {
                pod_sandbox_id: id,
                verbose: false,
            },
            |answer: api::PodSandboxStatusResponse| answer.status.ok_or_else(|| missing("status")),
        )
    }

    fn run_sandbox(&self, config: api::PodSandboxConfig, handler: String) -> RuntimeFuture<'_, String> {
        let request = api::RunPodSandboxRequest {
            config: Some(config),
            runtime_handler: handler,
        };

        self.call_within(
            2 * CALL_TIMEOUT,
            "/runtime.v1.RuntimeService/RunPodSandbox",
            request,
            |answer: api::RunPodSandboxResponse| Ok(answer.pod_sandbox_id),
        )
    }

    fn stop_sandbox(&self, id: String) -> RuntimeFuture<'_, ()> {
        let request = api::StopPodSandboxRequest { pod_sandbox_id: id };

        self.call(
            "/runtime.v1.RuntimeService/StopPodSandbox",
            request,
            |_: api::StopPodSandboxResponse| Ok(()),
        )
    }

    fn remove_sandbox(&self, id: String) -> RuntimeFuture<'_, ()> {
        let request = api::RemovePodSandboxRequest { pod_sandbox_id: id };

        self.call(
            "/runtime.v1.RuntimeService/RemovePodSandbox",
            request,
            |_: api::RemovePodSandboxResponse| Ok(()),
        )
    }

    fn create_container(
        &self,
        sandbox: String,
        config: api::ContainerConfig,
        sandbox_config: api::PodSandboxConfig,
    ) -> RuntimeFuture<'_, String> {
        let request = api::CreateContainerRequest {
            pod_sandbox_id: sandbox,
            config: Some(config),
            sandbox_config: Some(sandbox_config),
        };

        self.call(
            "/runtime.v1.RuntimeService/CreateContainer",
            request,
            |answer: api::CreateContainerResponse| Ok(answer.container_id),
        )
    }

    fn start_container(&self, id: String) -> RuntimeFuture<'_, ()> {
        let request = api::StartContainerRequest { container_id: id };

        self.call(
            "/runtime.v1.RuntimeService/StartContainer",
            request,
            |_: api::StartContainerResponse| Ok(()),
        )
    }

    fn stop_container(&self, id: String, grace: Duration) -> RuntimeFuture<'_, ()> {
        let timeout = i64::try_from(grace.as_secs()).unwrap_or(i64::MAX);

        let request = api::StopContainerRequest {
            container_id: id,
            timeout,
        };

        self.call_within(
            grace.saturating_add(CALL_TIMEOUT),
            "/runtime.v1.RuntimeService/StopContainer",
            request,
            |_: api::StopContainerResponse| Ok(()),
        )
    }

    fn remove_container(&self, id: String) -> RuntimeFuture<'_, ()> {
        let request = api::RemoveContainerRequest { container_id: id };

        self.call(
            "/runtime.v1.RuntimeService/RemoveContainer",
            request,
            |_: api::RemoveContainerResponse| Ok(()),
        )
    }

    fn container_status(&self, id: String) -> RuntimeFuture<'_, api::ContainerStatus> {
        self.call(
            "/runtime.v1.RuntimeService/ContainerStatus",
            api::ContainerStatusRequest {
                container_id: id,
                verbose: false,
            },
            |answer: api::ContainerStatusResponse| answer.status.ok_or_else(|| missing("status")),
        )
    }

    fn resize_container(&self, id: String, limits: api::LinuxContainerResources) -> RuntimeFuture<'_, ()> {
        self.call(
            "/runtime.v1.RuntimeService/UpdateContainerResources",
            api::UpdateContainerResourcesRequest {
                container_id: id,
                linux: Some(limits),
            },
            |_: api::UpdateContainerResourcesResponse| Ok(()),
        )
    }

    fn reopen_log(&self, id: String) -> RuntimeFuture<'_, ()> {
        self.call(
            "/runtime.v1.RuntimeService/ReopenContainerLog",
            api::ReopenContainerLogRequest { container_id: id },
            |_: api::ReopenContainerLogResponse| Ok(()),
        )
    }

    fn exec(&self, id: String, command: Vec<String>, timeout: Duration) -> RuntimeFuture<'_, ExecOutput> {
        let request = api::ExecSyncRequest {
            container_id: id,
            cmd: command,
            timeout: i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX),
        };

        // The runtime ends the command. A slow runtime alone must not fail a probe.
        self.call_within(
            timeout.saturating_add(CALL_TIMEOUT),
            "/runtime.v1.RuntimeService/ExecSync",
            request,
            |answer: api::ExecSyncResponse| {
                let stdout = answer.stdout.to_vec();
                let stderr = answer.stderr.to_vec();

                Ok(ExecOutput {
                    exit_code: answer.exit_code,
                    stdout,
                    stderr,
                })
            },
        )
    }

    fn checkpoint(&self, id: String, archive: String, timeout: Duration) -> RuntimeFuture<'_, ()> {
        let request = CheckpointContainerRequest {
            container_id: id,
            location: archive,
            timeout: i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX),
        };

        self.call_within(
            timeout,
            "/runtime.v1.RuntimeService/CheckpointContainer",
            request,
            |(): ()| Ok(()),
        )
    }

    fn exec_url(&self, request: api::ExecRequest) -> RuntimeFuture<'_, String> {
        self.call(
            "/runtime.v1.RuntimeService/Exec",
            request,
            |answer: api::ExecResponse| Ok(answer.url),
        )
    }

    fn attach_url(&self, request: api::AttachRequest) -> RuntimeFuture<'_, String> {
        self.call(
            "/runtime.v1.RuntimeService/Attach",
            request,
            |answer: api::AttachResponse| Ok(answer.url),
        )
    }

    fn port_forward_url(&self, sandbox: String) -> RuntimeFuture<'_, String> {
        let request = api::PortForwardRequest {
            pod_sandbox_id: sandbox,
            port: Vec::new(),
        };

        self.call(
            "/runtime.v1.RuntimeService/PortForward",
            request,
            |answer: api::PortForwardResponse| Ok(answer.url),
        )
    }

    fn remove_image(&self, id: String) -> RuntimeFuture<'_, ()> {
        let request = api::RemoveImageRequest {
            image: Some(api::ImageSpec {
                image: id,
                ..Default::default()
            }),
        };

        self.call("/runtime.v1.ImageService/RemoveImage", request, |(): ()| Ok(()))
    }

    fn images(&self) -> RuntimeFuture<'_, Vec<api::Image>> {
        let request = api::ListImagesRequest {};

        self.call(
            "/runtime.v1.ImageService/ListImages",
            request,
            |answer: api::ListImagesResponse| Ok(answer.images),
        )
    }

    fn image(&self, name: String) -> RuntimeFuture<'_, Option<api::Image>> {
        let image = api::ImageSpec {
            image: name,
            ..Default::default()
        };

        let request = api::ImageStatusRequest {
            image: Some(image),
            verbose: false,
        };

        self.call(
            "/runtime.v1.ImageService/ImageStatus",
            request,
            |answer: api::ImageStatusResponse| Ok(answer.image),
        )
    }

    fn pull(&self, name: String, auth: Option<api::AuthConfig>) -> RuntimeFuture<'_, String> {
        let image = api::ImageSpec {
            image: name,
            ..Default::default()
        };

        let request = api::PullImageRequest {
            image: Some(image),
            auth,
            sandbox_config: None,
        };

        self.call_within(
            PULL_TIMEOUT,
            "/runtime.v1.ImageService/PullImage",
            request,
            |answer: api::PullImageResponse| Ok(answer.image_ref),
        )
    }

    fn image_files(&self, image: String, key: String) -> RuntimeFuture<'_, Option<Vec<FileSystem>>> {
        let chain = self.call(
            "/runtime.v1.ImageService/ImageStatus",
            api::ImageStatusRequest {
                image: Some(api::ImageSpec {
                    image,
                    ..Default::default()
                }),
                verbose: true,
            },
            |answer: api::ImageStatusResponse| Ok(snapshots::chain(&answer.info)),
        );

        Box::pin(async move {
            match chain.await? {
                Some(chain) => snapshots::view(&self.channel, &chain, &key).await,
                None => Ok(None),
            }
        })
    }

    fn release_files(&self, key: String) -> RuntimeFuture<'_, ()> {
        Box::pin(async move { snapshots::remove(&self.channel, &key).await })
    }

    fn image_disk(&self) -> RuntimeFuture<'_, Option<api::FilesystemUsage>> {
        let request = api::ImageFsInfoRequest {};

        self.call(
            "/runtime.v1.ImageService/ImageFsInfo",
            request,
            |answer: api::ImageFsInfoResponse| Ok(answer.image_filesystems.into_iter().next()),
        )
    }

    fn written(&self, label: (String, String)) -> RuntimeFuture<'_, Vec<(String, api::FilesystemUsage)>> {
        let label_selector = std::collections::HashMap::from([label]);

        let filter = api::ContainerStatsFilter {
            label_selector,
            ..Default::default()
        };

        self.call(
            "/runtime.v1.RuntimeService/ListContainerStats",
            api::ListContainerStatsRequest { filter: Some(filter) },
            |answer: api::ListContainerStatsResponse| {
                let known = answer.stats.into_iter();

                Ok(known
                    .filter_map(|stats| Some((stats.attributes?.id, stats.writable_layer?)))
                    .collect())
            },
        )
    }

    fn pause_image(&self) -> RuntimeFuture<'_, Option<String>> {
        let reported = self.call_within(
            STATUS_TIMEOUT,
            "/runtime.v1.RuntimeService/Status",
            api::StatusRequest { verbose: true },
            |answer: api::StatusResponse| Ok(containerd::pause_image_of_status(&answer.info)),
        );

        Box::pin(async move {
            let known = || self.events.pause_image.lock();

            if let Some(name) = known().clone() {
                return Ok(name);
            }

            let name = match reported.await? {
                Some(name) => Some(name),
                None => containerd::configured_pause_image(&self.socket).await,
            };

            *known() = Some(name.clone());
            Ok(name)
        })
    }

    fn import(&self, archive: Vec<u8>) -> RuntimeFuture<'_, ()> {
        Box::pin(async move {
            let runtime = self.version().await?.runtime_name;

            if let Some(why) = containerd::needed_to("import an image", &runtime) {
                return Err(RuntimeError::from(tonic::Status::unimplemented(why)));
            }

            containerd::import(&self.socket, archive).await
        })
    }

    fn ended(&self) -> std::pin::Pin<Box<dyn Future<Output = String> + Send + '_>> {
        Box::pin(self.events.ends.next())
    }

    fn changed(&self) -> std::pin::Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(self.events.changed.notified())
    }
}

#[tokio::test(start_paused = true)]
async fn each_failed_subscription_causes_one_list_and_a_silent_one_none() {
    let events = EventStreamState::default();
    let attempts = std::cell::Cell::new(0);
    let mut lists = 0;

    let repeating = repeat(&events, || async {
        match attempts.replace(attempts.get() + 1) {
            0 | 1 => panic!("an injected fault"),
            2 => Err(tonic::Status::unimplemented("")),
            _ => std::future::pending().await,
        }
    });

    let listing = async {
        while tokio::time::timeout(30 * POLL, events.changed.notified())
            .await
            .is_ok()
        {
            lists += 1;
        }
    };

    tokio::select! {
        () = repeating => unreachable!("it never ends"),
        () = listing => {}
    }

    assert_eq!((attempts.get(), lists), (4, 3));
}
