//! The interface to the container runtime, with the CRI client and an in-memory runtime for tests.
//!
//! The messages are those of CRI, so that no information is lost in a translation. [`crate::pod`] decides what they
//! mean for a pod.
//!
//! Upstream: `k8s.io/cri-api/pkg/apis`.

pub(crate) mod containerd;
pub mod cri;
pub(crate) mod crio;
mod exits;
pub mod fake;
pub mod report;
pub(crate) mod shaping;
mod snapshots;
pub(crate) mod support;

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use proto::containerd::FileSystem;
use proto::cri as api;

use crate::cgroups::CgroupDriver;

/// The future of a call to the runtime. It is boxed, so that the trait can be used as an object.
pub type RuntimeFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, RuntimeError>> + Send + 'a>>;

/// An error of the runtime.
#[derive(Debug, Clone, thiserror::Error)]
#[error("rpc error: code = {code:?} desc = {message}")]
pub struct RuntimeError {
    /// The gRPC status code.
    pub code: tonic::Code,
    /// The message of the runtime.
    pub message: String,
}

impl RuntimeError {
    /// Whether the object of the call does not exist.
    pub fn is_not_found(&self) -> bool {
        self.code == tonic::Code::NotFound
    }
}

impl From<tonic::Status> for RuntimeError {
    fn from(status: tonic::Status) -> Self {
        RuntimeError {
            code: status.code(),
            message: status.message().to_owned(),
        }
    }
}

/// The result of a command in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecOutput {
    /// Exit code of the command.
    pub exit_code: i32,
    /// Standard output, at most 16 MiB.
    pub stdout: Vec<u8>,
    /// Standard error, at most 16 MiB.
    pub stderr: Vec<u8>,
}

/// The sandboxes and containers with a certain label.
#[derive(Debug, Clone, Default)]
pub struct RuntimeInventory {
    /// Includes those that have stopped.
    pub sandboxes: Vec<api::PodSandbox>,
    /// Includes those that have exited.
    pub containers: Vec<api::Container>,
}

/// The calls that the agent makes to a container runtime. [`cri::CriClient`] sends them to a socket, and [`fake::FakeRuntime`]
/// applies them to a state in memory.
pub trait ContainerRuntime: Send + Sync + 'static {
    /// Returns name and version.
    fn version(&self) -> RuntimeFuture<'_, api::VersionResponse>;

    /// Returns the conditions RuntimeReady and NetworkReady, the handlers, the features and the details.
    fn status(&self) -> RuntimeFuture<'_, api::StatusResponse>;

    /// Returns how the runtime creates cgroups.
    fn cgroup_driver(&self) -> RuntimeFuture<'_, CgroupDriver>;

    /// Lists all sandboxes and containers with this label.
    fn inventory(&self, label: (String, String)) -> RuntimeFuture<'_, RuntimeInventory>;

    /// Returns the details of a sandbox. Only they contain its addresses.
    fn sandbox_status(&self, id: String) -> RuntimeFuture<'_, api::PodSandboxStatus>;

    /// Creates a sandbox: starts the pause process and connects it to the network. Returns the id. The default handler
    /// has an empty name.
    fn run_sandbox(&self, config: api::PodSandboxConfig, handler: String) -> RuntimeFuture<'_, String>;

    /// Kills the processes of a sandbox and disconnects it from the network.
    fn stop_sandbox(&self, id: String) -> RuntimeFuture<'_, ()>;

    /// Deletes a sandbox and its containers.
    fn remove_sandbox(&self, id: String) -> RuntimeFuture<'_, ()>;

    /// Creates a container. Returns the id.
    fn create_container(
        &self,
        sandbox: String,
        config: api::ContainerConfig,
        sandbox_config: api::PodSandboxConfig,
    ) -> RuntimeFuture<'_, String>;

    /// Starts the process of a created container. A container runs only once: a restart creates a new one.
    fn start_container(&self, id: String) -> RuntimeFuture<'_, ()>;

    /// Sends the stop signal to a container, and kills it after `grace`.
    fn stop_container(&self, id: String, grace: Duration) -> RuntimeFuture<'_, ()>;

    /// Deletes a container with its writable layer.
    fn remove_container(&self, id: String) -> RuntimeFuture<'_, ()>;

    /// Returns the details of a container.
    fn container_status(&self, id: String) -> RuntimeFuture<'_, api::ContainerStatus>;

    /// Changes the limits of a running container.
    fn resize_container(&self, id: String, limits: api::LinuxContainerResources) -> RuntimeFuture<'_, ()>;

    /// Reopens the log file of a container after a rotation.
    fn reopen_log(&self, id: String) -> RuntimeFuture<'_, ()>;

    /// Runs a command and waits for its end. Fails with DeadlineExceeded after `timeout`.
    fn exec(&self, id: String, command: Vec<String>, timeout: Duration) -> RuntimeFuture<'_, ExecOutput>;

    /// Writes the state of a running container into an archive at this path. The container keeps running.
    fn checkpoint(&self, id: String, archive: String, timeout: Duration) -> RuntimeFuture<'_, ()>;

    /// Returns the URL for the streams of a new process.
    fn exec_url(&self, request: api::ExecRequest) -> RuntimeFuture<'_, String>;

    /// Returns the URL for the streams of the main process.
    fn attach_url(&self, request: api::AttachRequest) -> RuntimeFuture<'_, String>;

    /// Returns the URL for connections to the ports of a sandbox.
    fn port_forward_url(&self, sandbox: String) -> RuntimeFuture<'_, String>;

    /// Lists all images.
    fn images(&self) -> RuntimeFuture<'_, Vec<api::Image>>;

    /// Returns an image, if the runtime has it.
    fn image(&self, name: String) -> RuntimeFuture<'_, Option<api::Image>>;

    /// Deletes an image with all its names.
    fn remove_image(&self, id: String) -> RuntimeFuture<'_, ()>;

    /// Pulls an image. Returns its reference.
    fn pull(&self, name: String, auth: Option<api::AuthConfig>) -> RuntimeFuture<'_, String>;

    /// Keeps the files of an image, given by its id, until [`ContainerRuntime::release_files`] is called with the same key. Returns
    /// how to mount them, or `None` if the runtime mounts images itself and expects them in `Mount.image`.
    fn image_files(&self, image: String, key: String) -> RuntimeFuture<'_, Option<Vec<FileSystem>>>;

    /// Ends the use of files that have been unmounted.
    fn release_files(&self, key: String) -> RuntimeFuture<'_, ()>;

    /// Returns the size of all images and the directory that contains them, if the runtime knows it.
    fn image_disk(&self) -> RuntimeFuture<'_, Option<api::FilesystemUsage>>;

    /// Returns what the containers with this label have written, by container id.
    fn written(&self, label: (String, String)) -> RuntimeFuture<'_, Vec<(String, api::FilesystemUsage)>>;

    /// Returns the name of the image that holds a pod's namespaces, if the runtime's configuration says it.
    fn pause_image(&self) -> RuntimeFuture<'_, Option<String>>;

    /// Imports an image from an archive.
    fn import(&self, archive: Vec<u8>) -> RuntimeFuture<'_, ()>;

    /// Waits for the end of a sandbox or a container, and returns its id. Supports one caller.
    fn ended(&self) -> Pin<Box<dyn Future<Output = String> + Send + '_>>;

    /// Waits until there may have been a change that [`ContainerRuntime::ended`] has missed. Supports one caller: a change while no
    /// caller waits ends the next wait at once.
    fn changed(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;
}
