//! A runtime in memory for tests: it applies every call to its state and records the calls.
//!
//! Tests compare the resulting state, which `dump` prints.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proto::containerd::FileSystem;
use proto::cri as api;
use tokio::sync::watch;

use crate::cgroups::CgroupDriver;

use super::exits::ExitQueue;
use super::{ContainerRuntime, ExecOutput, RuntimeError, RuntimeFuture, RuntimeInventory};

/// The only image that is imported.
const PAUSE_IMAGE: &str = "pause:fake";

/// The in-memory runtime.
#[derive(Default)]
pub struct FakeRuntime {
    state: Mutex<FakeRuntimeState>,
    ends: ExitQueue,
    panics: AtomicBool,
    /// Whether lists have to wait.
    is_held: watch::Sender<bool>,
    are_starts_held: watch::Sender<bool>,
}

#[derive(Default)]
struct FakeRuntimeState {
    next: u32,
    /// The newest timestamp. All timestamps differ, so that containers sort by age.
    clock: i64,
    sandboxes: BTreeMap<String, (api::PodSandboxConfig, bool, i64)>,
    containers: BTreeMap<String, FakeContainer>,
    images: BTreeSet<String>,
    /// Images that can be pulled, with the password that this takes.
    registry: BTreeMap<String, String>,
    calls: Vec<String>,
    /// The number of lists, by the key of the label that they select.
    lists: BTreeMap<String, u64>,
    stream_url: Option<String>,
    status: api::StatusResponse,
    /// The handler of the newest sandbox.
    handler: String,
    /// The name that the runtime reports instead of `fake`.
    name: Option<String>,
    /// How many of the next removals of sandboxes fail.
    failing_removals: u32,
}

struct FakeContainer {
    sandbox: String,
    config: api::ContainerConfig,
    state: api::ContainerState,
    created: i64,
    started: i64,
    finished: i64,
    exit_code: i32,
}

impl FakeRuntime {
    /// Creates a runtime that has these images.
    pub fn with_images(images: &[&str]) -> Self {
        let images = images.iter().map(|&image| image.to_owned()).collect();

        FakeRuntime {
            state: Mutex::new(FakeRuntimeState {
                images,
                ..FakeRuntimeState::default()
            }),
            ..FakeRuntime::default()
        }
    }

    /// Makes an image available to pulls with this password. An empty one stands for pulls without credentials.
    pub fn publish(&self, image: &str, password: &str) {
        self.lock().registry.insert(image.to_owned(), password.to_owned());
    }

    /// Makes the runtime report this name.
    pub fn rename(&self, name: &str) {
        self.lock().name = Some(name.to_owned());
    }

    /// Makes the next removal of a sandbox fail.
    pub fn fail_one_removal(&self) {
        self.lock().failing_removals += 1;
    }

    /// Ends the newest running container of this name.
    pub fn exit(&self, name: &str, code: i32) {
        let mut state = self.lock();
        let now = state.tick();
        let running = api::ContainerState::ContainerRunning;

        let held = state
            .containers
            .iter_mut()
            .filter(|(_, held)| held.state == running && held.name() == name);

        if let Some((id, held)) = held.last() {
            held.end(code, now);
            self.ends.push(id.clone());
        }
    }

    /// Makes the next request for the details of a container panic, like a failed assertion in its caller.
    pub fn panic_once(&self) {
        self.panics.store(true, Ordering::Relaxed);
    }

    /// Makes lists of sandboxes and containers wait until this is called with `false`, like a busy runtime.
    pub fn hold_lists(&self, hold: bool) {
        self.is_held.send_replace(hold);
    }

    /// Makes the start of containers wait until this is called with `false`.
    pub fn hold_starts(&self, hold: bool) {
        self.are_starts_held.send_replace(hold);
    }

    /// Whether the panic of [`FakeRuntime::panic_once`] is still to come.
    pub fn will_panic(&self) -> bool {
        self.panics.load(Ordering::Relaxed)
    }

    /// Answers exec, attach and port-forward with this URL. Without one they fail.
    pub fn stream_from(&self, url: &str) {
        self.lock().stream_url = Some(url.to_owned());
    }

    /// Reports these handlers and features.
    pub fn report(&self, status: api::StatusResponse) {
        self.lock().status = status;
    }

    /// Returns the security context and the handler of the newest sandbox.
    pub fn newest_sandbox(&self) -> Option<(api::LinuxSandboxSecurityContext, String)> {
        let state = self.lock();
        let (config, _, _) = state.sandboxes.values().next_back()?;
        Some((config.linux.clone()?.security_context?, state.handler.clone()))
    }

    /// Returns the names of the variables of the newest container.
    pub fn newest_variables(&self) -> Vec<String> {
        let state = self.lock();
        let newest = state.containers.values().next_back().into_iter();

        newest
            .flat_map(|held| held.config.envs.iter().map(|variable| variable.key.clone()))
            .collect()
    }

    /// Returns the limits with which the newest container of this name was created.
    pub fn limits_of(&self, name: &str) -> Option<api::LinuxContainerResources> {
        let state = self.lock();
        let held = state.containers.values().rfind(|held| held.name() == name)?;
        held.config.linux.clone()?.resources
    }

    /// Returns how often the whole node was listed, and how often one pod.
    pub fn lists(&self) -> [u64; 2] {
        let state = self.lock();
        let of_pods = state.lists.get("io.kubernetes.pod.uid").copied().unwrap_or(0);
        [state.lists.values().sum::<u64>() - of_pods, of_pods]
    }

    /// Returns the mounts of all containers.
    pub fn mounts(&self) -> Vec<api::Mount> {
        self.lock()
            .containers
            .values()
            .flat_map(|held| held.config.mounts.clone())
            .collect()
    }

    /// Returns the calls since the last time that changed something, in order.
    pub fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().calls)
    }

    /// Returns the state: `sandbox ready|stopped` and `name#attempt created|running|exited(code)`.
    pub fn dump(&self) -> String {
        let state = self.lock();

        let sandboxes = state.sandboxes.values().map(|(_, ready, _)| match ready {
            true => "sandbox ready".to_owned(),
            false => "sandbox stopped".to_owned(),
        });

        let containers = state.containers.values().map(FakeContainer::dump);
        sandboxes.chain(containers).collect::<Vec<_>>().join(", ")
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, FakeRuntimeState> {
        self.state.lock().expect("no panic while held")
    }

    fn apply<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut FakeRuntimeState) -> Result<T, RuntimeError>,
    ) -> RuntimeFuture<'_, T> {
        let mut state = self.lock();
        let before = state.running();
        let result = change(&mut state);

        for id in before.difference(&state.running()) {
            self.ends.push(id.clone());
        }

        Box::pin(std::future::ready(result))
    }
}

impl FakeRuntimeState {
    fn running(&self) -> BTreeSet<String> {
        let sandboxes = self
            .sandboxes
            .iter()
            .filter(|(_, (_, ready, _))| *ready)
            .map(|(id, _)| id);

        let containers = self
            .containers
            .iter()
            .filter(|(_, held)| held.state == api::ContainerState::ContainerRunning);

        sandboxes.chain(containers.map(|(id, _)| id)).cloned().collect()
    }

    fn tick(&mut self) -> i64 {
        let now = i64::try_from(jiff::Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX);
        self.clock = now.max(self.clock + 1);
        self.clock
    }

    fn id(&mut self, kind: &str) -> String {
        self.next += 1;
        format!("{kind}{:03}", self.next)
    }

    fn container(&mut self, id: &str) -> Result<&mut FakeContainer, RuntimeError> {
        self.containers.get_mut(id).ok_or_else(|| not_found(id))
    }

    fn image(&self, name: &str) -> Option<api::Image> {
        self.images.contains(name).then(|| api::Image {
            id: name.to_owned(),
            size: 1,
            ..Default::default()
        })
    }
}

impl FakeContainer {
    fn name(&self) -> &str {
        self.config
            .metadata
            .as_ref()
            .map(|metadata| metadata.name.as_str())
            .unwrap_or_default()
    }

    fn end(&mut self, code: i32, now: i64) {
        self.state = api::ContainerState::ContainerExited;
        self.exit_code = code;
        self.finished = now;
    }

    fn dump(&self) -> String {
        let attempt = self
            .config
            .metadata
            .as_ref()
            .map_or(0, |metadata| metadata.attempt);

        let state = match self.state {
            api::ContainerState::ContainerCreated => "created".to_owned(),
            api::ContainerState::ContainerRunning => "running".to_owned(),
            api::ContainerState::ContainerExited => format!("exited({})", self.exit_code),
            api::ContainerState::ContainerUnknown => "unknown".to_owned(),
        };

        format!("{}#{attempt} {state}", self.name())
    }

    fn listed(&self, id: &str) -> api::Container {
        api::Container {
            id: id.to_owned(),
            pod_sandbox_id: self.sandbox.clone(),
            metadata: self.config.metadata.clone(),
            state: self.state.into(),
            created_at: self.created,
            labels: self.config.labels.clone(),
            annotations: self.config.annotations.clone(),
            ..Default::default()
        }
    }
}

fn not_found(id: &str) -> RuntimeError {
    RuntimeError {
        code: tonic::Code::NotFound,
        message: format!("{id} does not exist"),
    }
}

fn unimplemented(what: &str) -> RuntimeError {
    RuntimeError {
        code: tonic::Code::Unimplemented,
        message: format!("{what} needs a real runtime"),
    }
}

impl ContainerRuntime for FakeRuntime {
    fn version(&self) -> RuntimeFuture<'_, api::VersionResponse> {
        self.apply(|state| {
            Ok(api::VersionResponse {
                runtime_name: state.name.as_deref().unwrap_or("fake").into(),
                runtime_version: "1".into(),
                ..Default::default()
            })
        })
    }

    fn status(&self) -> RuntimeFuture<'_, api::StatusResponse> {
        self.apply(|state| Ok(state.status.clone()))
    }

    fn cgroup_driver(&self) -> RuntimeFuture<'_, CgroupDriver> {
        Box::pin(std::future::ready(Ok(CgroupDriver::Cgroupfs)))
    }

    fn inventory(&self, (key, value): (String, String)) -> RuntimeFuture<'_, RuntimeInventory> {
        let mut state = self.lock();
        *state.lists.entry(key.clone()).or_default() += 1;
        let has = |labels: &std::collections::HashMap<String, String>| labels.get(&key) == Some(&value);

        let sandboxes = state
            .sandboxes
            .iter()
            .filter(|(_, (config, ..))| has(&config.labels));

        let sandboxes = sandboxes.map(|(id, (config, ready, created))| api::PodSandbox {
            id: id.clone(),
            metadata: config.metadata.clone(),
            state: i32::from(!ready),
            created_at: *created,
            labels: config.labels.clone(),
            annotations: Default::default(),
        });

        let containers = state
            .containers
            .iter()
            .filter(|(_, held)| has(&held.config.labels));

        let inventory = RuntimeInventory {
            sandboxes: sandboxes.collect(),
            containers: containers.map(|(id, held)| held.listed(id)).collect(),
        };

        Box::pin(async move {
            // The sender lives as long as this borrow of it.
            let _ = self.is_held.subscribe().wait_for(|held| !held).await;
            Ok(inventory)
        })
    }

    fn sandbox_status(&self, id: String) -> RuntimeFuture<'_, api::PodSandboxStatus> {
        let state = self.lock();

        let status = state
            .sandboxes
            .get(&id)
            .map(|(config, ready, created)| api::PodSandboxStatus {
                id: id.clone(),
                metadata: config.metadata.clone(),
                state: i32::from(!ready),
                created_at: *created,
                network: Some(api::PodSandboxNetworkStatus {
                    ip: "10.0.0.1".into(),
                    additional_ips: Vec::new(),
                }),
                ..Default::default()
            });

        Box::pin(std::future::ready(status.ok_or_else(|| not_found(&id))))
    }

    fn run_sandbox(&self, config: api::PodSandboxConfig, handler: String) -> RuntimeFuture<'_, String> {
        self.apply(|state| {
            let id = state.id("sandbox");
            let now = state.tick();
            state.calls.push("run sandbox".into());
            state.handler = handler;
            state.sandboxes.insert(id.clone(), (config, true, now));
            Ok(id)
        })
    }

    fn stop_sandbox(&self, id: String) -> RuntimeFuture<'_, ()> {
        self.apply(|state| {
            let now = state.tick();
            state.calls.push("stop sandbox".into());
            state.sandboxes.get_mut(&id).ok_or_else(|| not_found(&id))?.1 = false;
            let running = api::ContainerState::ContainerRunning;

            let inside = state
                .containers
                .values_mut()
                .filter(|held| held.sandbox == id && held.state == running);

            inside.for_each(|held| held.end(137, now));
            Ok(())
        })
    }

    fn remove_sandbox(&self, id: String) -> RuntimeFuture<'_, ()> {
        self.apply(|state| {
            state.calls.push("remove sandbox".into());

            if state.failing_removals > 0 {
                state.failing_removals -= 1;

                return Err(RuntimeError {
                    code: tonic::Code::Unknown,
                    message: "an injected fault".into(),
                });
            }

            state.sandboxes.remove(&id);
            state.containers.retain(|_, held| held.sandbox != id);
            Ok(())
        })
    }

    fn create_container(
        &self,
        sandbox: String,
        config: api::ContainerConfig,
        _: api::PodSandboxConfig,
    ) -> RuntimeFuture<'_, String> {
        self.apply(|state| {
            let id = state.id("container");
            let now = state.tick();

            let held = FakeContainer {
                sandbox,
                config,
                state: api::ContainerState::ContainerCreated,
                created: now,
                started: 0,
                finished: 0,
                exit_code: 0,
            };

            let images = held.config.mounts.iter().filter_map(|mount| {
                let image = &mount.image.as_ref()?.image;
                Some(format!(" with {image} on {}", mount.container_path))
            });

            state
                .calls
                .push(format!("create {}{}", held.name(), images.collect::<String>()));

            state.containers.insert(id.clone(), held);
            Ok(id)
        })
    }

    fn start_container(&self, id: String) -> RuntimeFuture<'_, ()> {
        let start = move |state: &mut FakeRuntimeState| {
            let now = state.tick();
            let held = state.container(&id)?;
            held.state = api::ContainerState::ContainerRunning;
            held.started = now;
            let call = format!("start {}", held.name());
            state.calls.push(call);
            Ok(())
        };

        Box::pin(async move {
            let _ = self.are_starts_held.subscribe().wait_for(|held| !held).await;
            self.apply(start).await
        })
    }

    fn stop_container(&self, id: String, grace: Duration) -> RuntimeFuture<'_, ()> {
        self.apply(|state| {
            let now = state.tick();
            let held = state.container(&id)?;
            held.end(143, now);
            let call = format!("stop {} within {}s", held.name(), grace.as_secs());
            state.calls.push(call);
            Ok(())
        })
    }

    fn remove_container(&self, id: String) -> RuntimeFuture<'_, ()> {
        self.apply(|state| {
            let call = format!("remove {}", state.container(&id)?.name());
            state.calls.push(call);
            state.containers.remove(&id);
            Ok(())
        })
    }

    fn container_status(&self, id: String) -> RuntimeFuture<'_, api::ContainerStatus> {
        // Before the lock, which would be unusable after a panic.
        assert!(!self.panics.swap(false, Ordering::Relaxed), "requested by a test");

        self.apply(|state| {
            let held = state.container(&id)?;

            Ok(api::ContainerStatus {
                id: id.clone(),
                metadata: held.config.metadata.clone(),
                state: held.state.into(),
                created_at: held.created,
                started_at: held.started,
                finished_at: held.finished,
                exit_code: held.exit_code,
                reason: match (held.state, held.exit_code) {
                    (api::ContainerState::ContainerExited, 0) => "Completed".into(),
                    (api::ContainerState::ContainerExited, _) => "Error".into(),
                    _ => String::new(),
                },
                annotations: held.config.annotations.clone(),
                ..Default::default()
            })
        })
    }

    fn resize_container(&self, id: String, limits: api::LinuxContainerResources) -> RuntimeFuture<'_, ()> {
        self.apply(|state| {
            let name = state.container(&id)?.name().to_owned();
            let shares = limits.cpu_shares;
            let quota = limits.cpu_quota;
            let memory = limits.memory_limit_in_bytes;

            state.calls.push(format!(
                "resize {name}: shares {shares}, quota {quota}, memory {memory}"
            ));

            Ok(())
        })
    }

    fn reopen_log(&self, id: String) -> RuntimeFuture<'_, ()> {
        self.apply(|state| {
            state.calls.push(format!("reopen {id}"));
            state.container(&id).map(drop)
        })
    }

    fn exec(&self, id: String, command: Vec<String>, _: Duration) -> RuntimeFuture<'_, ExecOutput> {
        self.apply(|state| {
            let call = format!("exec in {}: {}", state.container(&id)?.name(), command.join(" "));
            state.calls.push(call);

            let exit_code = match command.first().map(String::as_str) {
                Some("false") => 1,
                Some("hang") => return Err(tonic::Status::deadline_exceeded("hang").into()),
                Some("broken") => return Err(unimplemented("this command")),
                _ => 0,
            };

            Ok(ExecOutput {
                exit_code,
                stdout: Vec::new(),
                stderr: Vec::new(),
            })
        })
    }

    fn checkpoint(&self, id: String, archive: String, timeout: Duration) -> RuntimeFuture<'_, ()> {
        self.apply(|state| {
            let call = format!(
                "checkpoint {} within {timeout:?} to {archive}",
                state.container(&id)?.name()
            );
            state.calls.push(call);
            Ok(())
        })
    }

    fn exec_url(&self, _: api::ExecRequest) -> RuntimeFuture<'_, String> {
        self.apply(|state| state.stream_url.clone().ok_or_else(|| unimplemented("exec")))
    }

    fn attach_url(&self, _: api::AttachRequest) -> RuntimeFuture<'_, String> {
        self.apply(|state| state.stream_url.clone().ok_or_else(|| unimplemented("attach")))
    }

    fn port_forward_url(&self, _: String) -> RuntimeFuture<'_, String> {
        self.apply(|state| {
            state
                .stream_url
                .clone()
                .ok_or_else(|| unimplemented("port-forward"))
        })
    }

    fn remove_image(&self, id: String) -> RuntimeFuture<'_, ()> {
        self.apply(|state| {
            state.images.remove(&id);
            Ok(())
        })
    }

    fn images(&self) -> RuntimeFuture<'_, Vec<api::Image>> {
        self.apply(|state| Ok(state.images.iter().filter_map(|name| state.image(name)).collect()))
    }

    fn image(&self, name: String) -> RuntimeFuture<'_, Option<api::Image>> {
        self.apply(|state| Ok(state.image(&name)))
    }

    fn pull(&self, name: String, auth: Option<api::AuthConfig>) -> RuntimeFuture<'_, String> {
        self.apply(|state| {
            // containerd would give such a login to every mirror.
            if auth.as_ref().is_some_and(|auth| auth.server_address.is_empty()) {
                return Err(not_found(&name));
            }

            let password = auth.map(|auth| auth.password).unwrap_or_default();

            if state.registry.get(&name) != Some(&password) {
                return Err(not_found(&name));
            }

            state.calls.push(format!("pull {name}"));
            state.images.insert(name.clone());
            Ok(name)
        })
    }

    fn image_files(&self, _: String, _: String) -> RuntimeFuture<'_, Option<Vec<FileSystem>>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    fn release_files(&self, _: String) -> RuntimeFuture<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn image_disk(&self) -> RuntimeFuture<'_, Option<api::FilesystemUsage>> {
        self.apply(|_| Ok(None))
    }

    fn written(&self, _: (String, String)) -> RuntimeFuture<'_, Vec<(String, api::FilesystemUsage)>> {
        self.apply(|_| Ok(Vec::new()))
    }

    fn pause_image(&self) -> RuntimeFuture<'_, Option<String>> {
        Box::pin(std::future::ready(Ok(Some(PAUSE_IMAGE.to_owned()))))
    }

    fn import(&self, _archive: Vec<u8>) -> RuntimeFuture<'_, ()> {
        self.apply(|state| {
            state.calls.push(format!("import {PAUSE_IMAGE}"));
            state.images.insert(PAUSE_IMAGE.to_owned());
            Ok(())
        })
    }

    fn changed(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::pending())
    }

    fn ended(&self) -> Pin<Box<dyn Future<Output = String> + Send + '_>> {
        Box::pin(self.ends.next())
    }
}
