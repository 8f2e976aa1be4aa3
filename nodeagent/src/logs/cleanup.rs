//! Removes the files of containers and pods that no longer exist: logs, links to them, and termination messages.
//!
//! Upstream: `pkg/kubelet/kuberuntime`.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;

use crate::AgentOptions;
use crate::model::spec;

/// Returns the attempt that a file belongs to: 3 for the log `3.log`, its rotated files, and the termination message `3`.
pub fn attempt(file: &Path) -> Option<u32> {
    file.file_name()?.to_str()?.split('.').next()?.parse().ok()
}

/// Returns the entries of a directory; none if it cannot be read.
pub fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Removes the files of the earlier runs of a container, except the `existing` ones that the runtime has. The files of the
/// run before the `newest` stay in any case, because the logs count the restarts when the runtime has no container.
pub fn remove_runs(options: &AgentOptions, pod: &Pod, container: &str, newest: u32, existing: &[u32]) {
    let logs = options
        .pod_log_dir(spec::namespace(pod), spec::name(pod), spec::uid(pod))
        .join(container);

    let messages = options.pod_dir(spec::uid(pod)).join("containers").join(container);

    let is_obsolete = |file: &Path| {
        attempt(file)
            .is_some_and(|attempt| attempt < newest.saturating_sub(1) && !existing.contains(&attempt))
    };

    let files: Vec<PathBuf> = entries(&logs)
        .chain(entries(&messages))
        .filter(|file| is_obsolete(file))
        .collect();

    for file in &files {
        // The next restart tries again.
        if let Err(error) = std::fs::remove_file(file) {
            tracing::warn!(file = %file.display(), %error, "failed to remove a file of an earlier container");
        }
    }

    if !files.is_empty() {
        remove_links(options, |log| log.starts_with(&logs) && is_obsolete(log));
    }
}

/// Removes the logs of a pod, and all links to logs of pods that have been removed. Only the uid is known of a pod that an
/// earlier agent has left behind.
pub fn remove_logs(options: &AgentOptions, uid: &str) {
    let suffix = format!("_{uid}");

    for directory in
        entries(&options.logs_dir).filter(|directory| directory.to_string_lossy().ends_with(&suffix))
    {
        if let Err(error) = std::fs::remove_dir_all(&directory) {
            tracing::warn!(directory = %directory.display(), %error, "failed to remove logs");
        }
    }

    // The log of a running container is absent for a moment while it is rotated, but its directory is not.
    remove_links(options, |log| {
        log.parent()
            .is_some_and(|parent| matches!(parent.try_exists(), Ok(false)))
    });
}

/// Returns the uids of the pods that have a directory or logs.
pub fn owners(options: &AgentOptions) -> Vec<String> {
    let name = |directory: PathBuf| Some(directory.file_name()?.to_string_lossy().into_owned());
    let of_logs = entries(&options.logs_dir).filter_map(|directory| owner(&directory).map(str::to_owned));

    entries(&options.pods_dir.join("pods"))
        .filter_map(name)
        .chain(of_logs)
        .collect()
}

/// Returns the uid in the name of a pod's log directory, `NAMESPACE_NAME_UID`.
fn owner(directory: &Path) -> Option<&str> {
    let uid = directory.file_name()?.to_str()?.splitn(3, '_').nth(2)?;
    let is_uid = |character: char| character.is_ascii_alphanumeric() || character == '-';
    (!uid.is_empty() && uid.chars().all(is_uid) && directory.is_dir()).then_some(uid)
}

/// Removes the links for log collectors that point to obsolete logs of pods.
fn remove_links(options: &AgentOptions, is_obsolete: impl Fn(&Path) -> bool) {
    for link in options.log_links_dir.iter().flat_map(|links| entries(links)) {
        if std::fs::read_link(&link).is_ok_and(|log| log.starts_with(&options.logs_dir) && is_obsolete(&log))
        {
            // The removal of the next pod tries again.
            let _ = std::fs::remove_file(link);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(directory: &Path) -> String {
        let mut names: Vec<_> = entries(directory)
            .filter_map(|path| path.file_name()?.to_str().map(str::to_owned))
            .collect();

        names.sort();
        names.join(" ")
    }

    #[test]
    fn files_and_links_go_with_their_container_and_their_pod() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut options = AgentOptions::new("n", [10, 0, 0, 1].into());
        let links = folder.path().join("links");
        options.pods_dir = folder.path().to_owned();
        options.logs_dir = folder.path().join("logs");
        options.log_links_dir = Some(links.clone());
        let logs = options.logs_dir.join("x_p_u/c");
        let messages = options.pod_dir("u").join("containers/c");
        let others = ["x_q_v/c", "audit", "x_y_.."].map(|name| options.logs_dir.join(name));

        for directory in [&logs, &messages, &links].into_iter().chain(&others) {
            std::fs::create_dir_all(directory).expect("created");
        }

        let link =
            |log: PathBuf, name: &str| std::os::unix::fs::symlink(log, links.join(name)).expect("linked");

        for run in ["0", "1", "2", "9", "10"] {
            let log = logs.join(format!("{run}.log"));

            for file in [&log, &logs.join(format!("{run}.log.1")), &messages.join(run)] {
                std::fs::write(file, "").expect("written");
            }

            link(log, run);
        }

        link(others[0].join("0.log"), "rotating");
        link(folder.path().join("elsewhere/0.log"), "foreign");
        let pod = json_tree::json!({"metadata": {"namespace": "x", "name": "p", "uid": "u"}});

        remove_runs(
            &options,
            &json_tree::from_value(pod).expect("a pod"),
            "c",
            10,
            &[2],
        );

        assert_eq!(names(&logs), "10.log 10.log.1 2.log 2.log.1 9.log 9.log.1");
        assert_eq!(names(&messages), "10 2 9");
        assert_eq!(names(&links), "10 2 9 foreign rotating");
        remove_logs(&options, "u");
        assert_eq!(names(&options.logs_dir), "audit x_q_v x_y_..");
        assert_eq!(names(&links), "foreign rotating");
        assert_eq!(owners(&options), ["u", "v"]);
    }
}
