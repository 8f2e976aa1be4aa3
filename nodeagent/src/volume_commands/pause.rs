//! Keeps the files of volumes from changing for a moment: runs the pre hooks of their pods, freezes the pods, and undoes both.
//!
//! No failure leaves a pod frozen. The pause is a task of its own, which outlasts its volume command. A shell thaws the pods
//! when the agent dies or hangs. The next agent thaws them too, and runs the post hooks that are due. After the post hooks,
//! volume files are thawed as well: a pod that has ended since its pre hook cannot undo an `fsfreeze`.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use api_objects::datasets::Dataset;
use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use volume_data::jobs::PAUSE_MAX;

use super::error::VolumeCommandError;
use super::hooks::{self, BackupHook, RunningContainers};
use crate::cgroups::Freezer;
use crate::context::AgentContext;
use crate::events::EventType;
use crate::locks::KeyedGuard;
use crate::model::spec;
use crate::pod_table::PodTable;
use crate::volumes;
use crate::volumes::datasets::{self, FreezableMount};

/// How long the processes of a pod may take to stop. Each first completes its system call, which may be a sync.
const FREEZE_MAX: Duration = Duration::from_secs(10);
/// The same after a pre hook. If that has frozen the file system, a process that writes stops only inside its system call.
const FREEZE_AFTER_HOOK_MAX: Duration = Duration::from_secs(2);
const FREEZE_POLL: Duration = Duration::from_millis(2);
/// The time by which the limit of the agent exceeds that of the worker, and the limit of the shell that of the agent.
const MARGIN: Duration = Duration::from_secs(5);

/// Waits for the end of its input, at most for `$1` seconds, and writes `$2` to the files that follow. It ignores the signals
/// with which a service manager ends the remaining processes of a service.
const WATCHDOG: &str = r#"trap '' HUP INT TERM
if command -v timeout; then timeout -s KILL "$1" cat; else cat; fi
value=$2; shift 2
for file; do echo "$value" >"$file"; done"#;

/// The volumes that a pause is for.
#[derive(Clone)]
pub(super) struct PauseTarget {
    pub(super) shared: Arc<AgentContext>,
    pub(super) pods: PodTable,
    /// In ascending order, which is the order of their locks.
    pub(super) places: Vec<Dataset>,
}

/// The pause of one volume command. Dropping it ends the pause.
pub(super) struct VolumePause {
    subject: PauseTarget,
    /// Whether the worker expects a pre hook, and therefore writes nothing to the file systems of the volumes.
    expects_hook: bool,
    released: CancellationToken,
    task: Option<JoinHandle<Result<PauseReport, VolumeCommandError>>>,
}

/// What the user learns about a pause.
#[derive(Debug, Default)]
pub(super) struct PauseReport {
    pub(super) frozen_for: Duration,
    pub(super) warnings: Vec<String>,
}

/// A pod of the volumes.
struct PausedPod {
    uid: String,
    /// `None` if the agent has no task for the pod.
    pod: Option<Arc<Pod>>,
    freezer: Option<Freezer>,
    /// The pre hook has succeeded.
    is_prepared: bool,
    post: Option<BackupHook>,
    /// Suspends the probes of the pod, and keeps another volume command from pausing it.
    _guard: KeyedGuard,
}

/// Thaws the pods when it is dropped.
struct FreezeGuard {
    freezers: Vec<(String, Freezer)>,
    watchdog: Child,
}

impl PauseTarget {
    /// The uids of the pods that have the data of one of the volumes.
    pub(super) async fn uids(&self) -> Result<BTreeSet<String>, VolumeCommandError> {
        let shared = Arc::clone(&self.shared);
        let places = self.places.clone();

        let search = move || {
            places
                .iter()
                .map(|place| volumes::pods_with(&shared, place))
                .collect::<std::io::Result<Vec<_>>>()
        };

        let found = tasks::spawn_blocking(search)
            .await?
            .map_err(VolumeCommandError::Pods)?;

        Ok(found.into_iter().flatten().collect())
    }
}

impl VolumePause {
    /// Prepares a pause. Nothing happens to the pods yet.
    pub(super) async fn new(subject: PauseTarget) -> Result<VolumePause, VolumeCommandError> {
        subject.pods.listed().await;

        let has_hook = |uid: &String| {
            subject
                .pods
                .get(uid)
                .is_some_and(|pod| BackupHook::pre(&pod).is_some())
        };

        let expects_hook = subject.uids().await?.iter().any(has_hook);

        Ok(VolumePause {
            subject,
            expects_hook,
            released: CancellationToken::new(),
            task: None,
        })
    }

    pub(super) fn expects_hook(&self) -> bool {
        self.expects_hook
    }

    /// Returns when the pods are frozen.
    pub(super) async fn begin(&mut self) -> Result<(), VolumeCommandError> {
        let (held, is_held) = oneshot::channel();

        self.task = Some(tasks::spawn(run(
            self.subject.clone(),
            self.expects_hook,
            held,
            self.released.clone(),
        )));

        match is_held.await {
            Ok(()) => Ok(()),
            Err(_) => self.end().await.and(Err(VolumeCommandError::Lost)),
        }
    }

    /// Lets the pods continue.
    pub(super) fn release(&self) {
        self.released.cancel();
    }

    /// Lets the pods continue, and waits for their post hooks. Fails unless they were frozen until their release.
    pub(super) async fn end(&mut self) -> Result<PauseReport, VolumeCommandError> {
        self.release();

        let Some(task) = &mut self.task else {
            return Ok(PauseReport::default());
        };

        let result = task.await;
        self.task = None;
        result?
    }
}

impl Drop for VolumePause {
    fn drop(&mut self) {
        self.release();
    }
}

/// Thaws all pods at once. The result runs the post hooks that an earlier agent has left. Call it before the first volume command.
pub fn recover(shared: &AgentContext) -> impl Future<Output = ()> {
    for pod_dir in std::fs::read_dir(shared.options.pods_dir.join("pods"))
        .into_iter()
        .flatten()
        .flatten()
    {
        if let Some(freezer) = shared.cgroups.freezer(&pod_dir.file_name().to_string_lossy())
            && !freezer.is_thawed().unwrap_or(false)
        {
            thaw(&pod_dir.file_name().to_string_lossy(), &freezer);
        }
    }

    let due = shared.state.all::<BackupHook>("").unwrap_or_default();

    let is_affected = |place: &Dataset| {
        due.iter()
            .any(|(uid, _)| volumes::pods_with(shared, place).is_ok_and(|uids| uids.contains(uid)))
    };

    let places = datasets::list()
        .unwrap_or_default()
        .into_iter()
        .map(|dataset| dataset.place);

    let images: Vec<FreezableMount> = places
        .filter(is_affected)
        .filter_map(|place| FreezableMount::of(&place))
        .collect();

    let complete = move |(uid, _): (String, BackupHook)| async move {
        let _guard = shared.pauses.lock(&uid).await;

        // A new pause may have come first, and has run the hook.
        if let Ok(Some(hook)) = shared.state.get::<BackupHook>(&uid)
            && let Err(error) = run_post(shared, &uid, &hook).await
        {
            tracing::warn!(uid, error, "failed to run the post hook of an interrupted backup");
        }
    };

    async move {
        join_all(due.into_iter().map(complete)).await;
        join_all(images.into_iter().map(FreezableMount::thaw)).await;
    }
}

async fn run(
    subject: PauseTarget,
    expects_hook: bool,
    held: oneshot::Sender<()>,
    released: CancellationToken,
) -> Result<PauseReport, VolumeCommandError> {
    let shared = subject.shared.as_ref();
    let mut members = Vec::new();
    let mut report = PauseReport::default();

    let images: Vec<FreezableMount> = subject
        .places
        .iter()
        .filter(|_| expects_hook)
        .filter_map(FreezableMount::of)
        .collect();

    let preparing = async {
        // No further pod gets the volumes while these are held.
        let mut locks = Vec::new();

        for place in &subject.places {
            locks.push(datasets::lock(shared, place).await);
        }

        for uid in subject.uids().await? {
            let _guard = shared.pauses.lock(&uid).await;
            let pod = subject.pods.get(&uid);
            let freezer = shared.cgroups.freezer(&uid);

            members.push(PausedPod {
                uid,
                pod,
                freezer,
                is_prepared: false,
                post: None,
                _guard,
            });
        }

        prepare(shared, &mut members, expects_hook, &mut report.warnings)
            .await
            .map(|()| locks)
    };

    let result = match released.run_until_cancelled(preparing).await {
        Some(Ok(_locks)) => hold(&members, held, &released, &mut report).await,
        Some(Err(error)) => Err(error),
        None => Err(VolumeCommandError::Lost),
    };

    let completions = members.iter().map(|member| async move {
        let error = run_post(shared, &member.uid, member.post.as_ref()?).await.err()?;
        Some(member.report(shared, "post", &error))
    });

    report
        .warnings
        .extend(join_all(completions).await.into_iter().flatten());

    if members
        .iter()
        .any(|member| member.pod.as_deref().and_then(BackupHook::pre).is_some())
    {
        join_all(images.into_iter().map(FreezableMount::thaw)).await;
    }

    result.map(|()| report)
}

/// Runs the pre hooks. A pod without a running container changes no file, and runs no hook.
async fn prepare(
    shared: &AgentContext,
    members: &mut [PausedPod],
    expects_hook: bool,
    warnings: &mut Vec<String>,
) -> Result<(), VolumeCommandError> {
    let running = hooks::running(shared).await?;

    let mut active: Vec<(&mut PausedPod, &RunningContainers)> = members
        .iter_mut()
        .filter_map(|member| running.get(&member.uid).map(|own| (member, own)))
        .collect();

    for (member, _) in &active {
        if member.freezer.is_none() {
            return Err(VolumeCommandError::NoFreezer { pod: member.name() });
        }

        if !expects_hook && member.pod.as_deref().and_then(BackupHook::pre).is_some() {
            return Err(VolumeCommandError::LateHook { pod: member.name() });
        }
    }

    let results = join_all(active.iter_mut().map(|(member, own)| member.run_pre(shared, own))).await;

    results
        .into_iter()
        .try_for_each(|result| result.map(|warning| warnings.extend(warning)))
}

/// Freezes the pods until they are released.
async fn hold(
    members: &[PausedPod],
    held: oneshot::Sender<()>,
    released: &CancellationToken,
    report: &mut PauseReport,
) -> Result<(), VolumeCommandError> {
    let Some(mut frozen) = FreezeGuard::watch(members)? else {
        let _ = held.send(());
        released.cancelled().await;
        return Ok(());
    };

    let began = Instant::now();

    let holding = async {
        freeze(members, &mut report.warnings).await?;

        // The volume command may have ended.
        let _ = held.send(());
        tokio::time::sleep(PAUSE_MAX + MARGIN).await;
        Err(VolumeCommandError::PauseEnded(PAUSE_MAX))
    };

    let result = released
        .run_until_cancelled(holding)
        .await
        .unwrap_or_else(|| frozen.check());

    frozen.thaw();
    report.frozen_for = began.elapsed();

    // This closes the input of the shell. It must have ended before another volume command freezes the same pods.
    let _ = timeout(MARGIN, frozen.watchdog.wait()).await;
    result
}

async fn freeze(members: &[PausedPod], warnings: &mut Vec<String>) -> Result<(), VolumeCommandError> {
    let began = Instant::now();

    loop {
        let mut late = Vec::new();

        for member in members {
            let is_frozen = member.freezer.as_ref().map_or(Ok(true), Freezer::freeze);

            if !is_frozen.map_err(|error| VolumeCommandError::Freeze {
                pod: member.name(),
                error,
            })? {
                late.push(member);
            }
        }

        match late.iter().find(|member| !member.is_prepared) {
            Some(member) if began.elapsed() > FREEZE_MAX => {
                return Err(VolumeCommandError::NotFrozen {
                    pod: member.name(),
                    limit: FREEZE_MAX,
                });
            }
            None if late.is_empty() || began.elapsed() > FREEZE_AFTER_HOOK_MAX => {
                let text =
                    "was still in a system call, which is expected if its pre hook freezes the file system";

                warnings.extend(
                    late.iter()
                        .map(|member| format!("a process of the pod {} {text}", member.name())),
                );

                return Ok(());
            }
            _ => tokio::time::sleep(FREEZE_POLL).await,
        }
    }
}

/// Runs a post hook, unless its pod has no running container any more, and removes its record.
async fn run_post(shared: &AgentContext, uid: &str, hook: &BackupHook) -> Result<(), String> {
    let running = hooks::running(shared).await.map_err(|error| error.to_string())?;

    let result = match running.get(uid) {
        Some(own) => hook.run(shared, own).await,
        None => Ok(()),
    };

    result.and(
        shared
            .state
            .put::<BackupHook>(uid, None)
            .await
            .map_err(|error| error.to_string()),
    )
}

fn thaw(pod: &str, freezer: &Freezer) {
    if let Err(error) = freezer.thaw() {
        tracing::error!(pod, %error, "cannot end the pause of a pod");
    }
}

impl PausedPod {
    fn name(&self) -> String {
        let name = |pod: &Pod| format!("{}/{}", spec::namespace(pod), spec::name(pod));
        self.pod.as_deref().map_or_else(|| self.uid.clone(), name)
    }

    /// Makes the post hook due, and runs the pre hook. Returns a warning if that has failed and was allowed to.
    async fn run_pre(
        &mut self,
        shared: &AgentContext,
        running: &RunningContainers,
    ) -> Result<Option<String>, VolumeCommandError> {
        self.post = self.pod.as_deref().and_then(BackupHook::post);

        // A full disk must not prevent a backup.
        if let Some(post) = &self.post
            && let Err(error) = shared.state.put(&self.uid, Some(post)).await
        {
            tracing::warn!(pod = self.name(), %error, "cannot record a post hook, so a crash would skip it");
        }

        let Some(hook) = self.pod.as_deref().and_then(BackupHook::pre) else {
            return Ok(None);
        };

        let failure = hook
            .run(shared, running)
            .await
            .err()
            .map(|error| self.report(shared, "pre", &error));

        self.is_prepared = failure.is_none();

        match failure {
            Some(text) if hook.is_required => Err(VolumeCommandError::Hook(text)),
            other => Ok(other),
        }
    }

    /// Records the failure of a hook as an event, and returns its text.
    fn report(&self, shared: &AgentContext, phase: &str, error: &str) -> String {
        let text = format!("the {phase} hook of the pod {} failed: {error}", self.name());

        if let Some(pod) = &self.pod {
            shared
                .recorder
                .pod(pod, EventType::Warning, "FailedBackupHook", text.clone());
        }

        text
    }
}

impl FreezeGuard {
    /// Starts the shell for the pods that are about to be frozen; `None` if there are none.
    fn watch(members: &[PausedPod]) -> Result<Option<FreezeGuard>, VolumeCommandError> {
        let freezers: Vec<(String, Freezer)> = members
            .iter()
            .filter_map(|member| Some((member.name(), member.freezer.clone()?)))
            .collect();

        let Some((_, first)) = freezers.first() else {
            return Ok(None);
        };

        let limit = (FREEZE_MAX + PAUSE_MAX + MARGIN * 2).as_secs().to_string();
        let mut command = Command::new("/bin/sh");
        command.args(["-c", WATCHDOG, "kontiki-thaw", &limit, first.switch().1]);
        command.args(freezers.iter().map(|(_, freezer)| freezer.switch().0));

        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0);

        Ok(Some(FreezeGuard {
            watchdog: command.spawn().map_err(VolumeCommandError::Watchdog)?,
            freezers,
        }))
    }

    /// Fails if the shell or another program has thawed a pod.
    fn check(&self) -> Result<(), VolumeCommandError> {
        self.freezers
            .iter()
            .try_for_each(|(pod, freezer)| match freezer.is_thawed() {
                Ok(false) => Ok(()),
                Ok(true) => Err(VolumeCommandError::PauseEnded(PAUSE_MAX)),
                Err(error) => Err(VolumeCommandError::Freeze {
                    pod: pod.clone(),
                    error,
                }),
            })
    }

    fn thaw(&mut self) {
        self.freezers
            .drain(..)
            .for_each(|(pod, freezer)| thaw(&pod, &freezer));
    }
}

impl Drop for FreezeGuard {
    fn drop(&mut self) {
        self.thaw();
    }
}

#[cfg(test)]
mod tests;
