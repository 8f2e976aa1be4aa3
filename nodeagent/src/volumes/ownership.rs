//! fsGroup: a volume's files belong to a group that all containers of the pod are members of.
//!
//! Upstream: `pkg/volume`.

use std::fs::Permissions;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, chownat, fstat, openat};
use rustix::io::Errno;

use crate::events::{EventType, NodeEventRecorder};
use crate::model::spec;
use crate::tree::{self, WalkEntry, WalkVisitor};

/// Time after which a change that has not ended is reported, and the time between further reports, as upstream.
const FIRST_REPORT: Duration = Duration::from_secs(30);
const REPORT_EVERY: Duration = Duration::from_secs(60);

/// Permissions that the group gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupAccess {
    ReadOnly,
    ReadWrite,
}

/// Gives a persistent volume to the pod's group, if it has one. With the policy `OnRootMismatch`, a correct top directory
/// stands for all files.
pub async fn give_to_pod(recorder: &NodeEventRecorder, path: &Path, pod: &Pod) -> io::Result<()> {
    let files = Arc::<AtomicU64>::default();
    let report = |text| recorder.pod(pod, EventType::Warning, "VolumePermissionChangeInProgress", text);

    tokio::select! {
        result = apply_policy(path, pod, Arc::clone(&files)) => result,
        never = report_progress(path, &files, report) => match never {},
    }
}

async fn report_progress(
    path: &Path,
    files: &AtomicU64,
    report: impl Fn(String),
) -> std::convert::Infallible {
    let subject = format!("Setting volume ownership for {}", path.display());
    tokio::time::sleep(FIRST_REPORT).await;

    report(format!(
        "{subject} is taking longer than expected, consider using OnRootMismatch"
    ));

    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        report(format!("{subject}, processed {} files.", files.load(Relaxed)));
    }
}

async fn apply_policy(path: &Path, pod: &Pod, files: Arc<AtomicU64>) -> io::Result<()> {
    let Some(group) = spec::fs_group(pod) else {
        return Ok(());
    };

    let policy = spec::spec(pod)
        .security_context
        .as_ref()
        .and_then(|context| context.fs_group_change_policy.as_deref());

    let path = path.to_owned();
    let trusts_top = policy == Some("OnRootMismatch");

    let change = move || {
        let top = std::fs::metadata(&path)?;
        let is_done = trusts_top && i64::from(top.gid()) == group && top.mode() & 0o2770 == 0o2770;

        if is_done {
            Ok(())
        } else {
            walk(&path, group, GroupAccess::ReadWrite, files)
        }
    };

    tasks::spawn_blocking(change).await?
}

/// Whether the pod has an fsGroup, or says that a container does not run as root.
pub fn names_user(pod: &Pod) -> bool {
    let is_other =
        |user: Option<i64>, is_not_root| user.is_some_and(|user| user != 0) || is_not_root == Some(true);

    let mut own = spec::containers(pod).filter_map(|(_, container)| container.security_context.as_ref());
    let shared = spec::spec(pod).security_context.as_ref();

    shared.is_some_and(|shared| {
        shared.fs_group.is_some() || is_other(shared.run_as_user, shared.run_as_non_root)
    }) || own.any(|own| is_other(own.run_as_user, own.run_as_non_root))
}

/// Changes the group of a directory and of everything in it. New files inherit the group.
pub fn change_group(path: &Path, group: i64, access: GroupAccess) -> io::Result<()> {
    walk(path, group, access, Arc::default())
}

fn walk(path: &Path, group: i64, access: GroupAccess, files: Arc<AtomicU64>) -> io::Result<()> {
    let group = i32::try_from(group)
        .and_then(u32::try_from)
        .map_err(io::Error::other)?;

    tree::walk(
        path,
        &mut GroupChange {
            group: Gid::from_raw(group),
            access,
            files,
        },
    )
}

struct GroupChange {
    group: Gid,
    access: GroupAccess,
    /// The number of files so far.
    files: Arc<AtomicU64>,
}

impl WalkVisitor for GroupChange {
    /// A directory is changed last, so that an interrupted change does not look complete. The file is opened first, because
    /// another pod with the same volume may replace it with a link to a file of the node.
    fn leave(&mut self, found: &WalkEntry<'_>) -> io::Result<()> {
        self.files.fetch_add(1, Relaxed);
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;

        let file = match openat(found.parent, found.name, flags, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(()),
            other => other?,
        };

        let mode = fstat(&file)?.st_mode;

        unless_refused(
            chownat(&file, "", None, Some(self.group), AtFlags::EMPTY_PATH).map_err(io::Error::from),
        )?;

        let added = match (FileType::from_raw_mode(mode), self.access) {
            (FileType::Symlink, _) => return Ok(()),
            (FileType::Directory, GroupAccess::ReadOnly) => 0o2550,
            (FileType::Directory, GroupAccess::ReadWrite) => 0o2770,
            (_, GroupAccess::ReadOnly) => 0o440,
            (_, GroupAccess::ReadWrite) => 0o660,
        };

        // fchmod does not accept a file that was opened as a path.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());

        unless_refused(std::fs::set_permissions(
            path,
            Permissions::from_mode(mode & 0o7777 | added),
        ))
    }
}

/// A file system may not let root change a file: a share that maps root to another user, or a directory of snapshots. The
/// pod starts nevertheless, as in upstream.
fn unless_refused(result: io::Result<()>) -> io::Result<()> {
    match result.as_ref().err().and_then(Errno::from_io_error) {
        Some(Errno::PERM | Errno::ACCESS | Errno::ROFS | Errno::NOTSUP) => Ok(()),
        _ => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replaces the file with a link between its discovery and its change.
    struct Swap<'a>(GroupChange, &'a Path);

    impl WalkVisitor for Swap<'_> {
        fn leave(&mut self, found: &WalkEntry<'_>) -> io::Result<()> {
            if found.name == c"swapped" {
                rustix::fs::unlinkat(found.parent, found.name, AtFlags::empty())?;
                rustix::fs::symlinkat(self.1, found.parent, found.name)?;
            }

            self.0.leave(found)
        }
    }

    #[test]
    fn a_link_that_replaces_a_file_is_not_followed() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let [volume, outside] = ["volume", "outside"].map(|name| folder.path().join(name));
        std::fs::create_dir(&volume).expect("created");

        for path in [&outside, &volume.join("swapped"), &volume.join("plain")] {
            std::fs::write(path, "").expect("written");
            std::fs::set_permissions(path, Permissions::from_mode(0o600)).expect("changed");
        }

        let change = GroupChange {
            group: rustix::process::getegid(),
            access: GroupAccess::ReadWrite,
            files: Arc::default(),
        };

        tree::walk(&volume, &mut Swap(change, &outside)).expect("changed");
        let mode = |path: &Path| std::fs::metadata(path).expect("exists").mode() & 0o7777;

        assert_eq!(
            [
                mode(&outside),
                mode(&volume.join("plain")),
                mode(&volume) & 0o2770
            ],
            [0o600, 0o660, 0o2770]
        );
    }

    #[test]
    fn a_refusal_of_the_file_system_is_no_failure() {
        let passes = |error: Errno| unless_refused(Err(error.into())).is_ok();

        assert_eq!(
            [Errno::PERM, Errno::ROFS, Errno::NOTSUP, Errno::IO].map(passes),
            [true, true, true, false]
        );
    }

    #[tokio::test]
    async fn a_correct_top_directory_stands_for_its_files_only_with_on_root_mismatch() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let file = folder.path().join("file");
        std::fs::write(&file, "").expect("written");

        for (policy, expected) in [
            ("OnRootMismatch", 0o660),
            ("OnRootMismatch", 0o600),
            ("Always", 0o660),
        ] {
            std::fs::set_permissions(&file, Permissions::from_mode(0o600)).expect("changed");
            let context = json_tree::json!({"fsGroup": rustix::process::getegid().as_raw(), "fsGroupChangePolicy": policy});
            let pod = json_tree::json!({"spec": {"containers": [], "securityContext": context}});

            apply_policy(
                folder.path(),
                &json_tree::from_value(pod).expect("a pod"),
                Arc::default(),
            )
            .await
            .expect("changed");

            assert_eq!(
                file.metadata().expect("exists").mode() & 0o7777,
                expected,
                "{policy}"
            );
        }
    }

    #[test]
    fn a_pod_names_a_user_in_any_of_its_security_contexts() {
        for (shared, own, expected) in [
            ("{}", r#"{"runAsUser": 0}"#, false),
            (r#"{"fsGroup": 5}"#, "{}", true),
            (r#"{"runAsUser": 5}"#, "{}", true),
            ("{}", r#"{"runAsNonRoot": true}"#, true),
        ] {
            let container = format!(r#"{{"name": "a", "securityContext": {own}}}"#);
            let pod = format!(r#"{{"spec": {{"securityContext": {shared}, "containers": [{container}]}}}}"#);

            assert_eq!(
                names_user(&serde_json::from_str(&pod).expect("a pod")),
                expected,
                "{pod}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_change_is_reported_after_half_a_minute_and_then_every_minute() {
        let files = AtomicU64::new(7);
        let texts = std::cell::RefCell::new(Vec::new());

        for (seconds, count) in [(29, 0), (31, 1), (151, 3)] {
            texts.take();
            let reports = report_progress(Path::new("/v"), &files, |text| texts.borrow_mut().push(text));

            assert!(
                tokio::time::timeout(Duration::from_secs(seconds), reports)
                    .await
                    .is_err()
            );

            assert_eq!(texts.borrow().len(), count);
        }

        assert_eq!(
            texts.borrow()[2],
            "Setting volume ownership for /v, processed 7 files."
        );
    }
}
