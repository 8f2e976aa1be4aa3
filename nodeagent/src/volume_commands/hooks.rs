//! The commands that a pod wants to run before and after the instant of a backup. The annotations are those of Velero.
//!
//! Upstream: `github.com/vmware-tanzu/velero/internal/hook`, `github.com/vmware-tanzu/velero/pkg/podexec`.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use proto::cri::ContainerState;
use serde::{Deserialize, Serialize};

use super::error::VolumeCommandError;
use crate::container::{NODE_LABEL, labels};
use crate::context::AgentContext;
use crate::model::spec;
use crate::state::StateRecord;

/// Velero's default.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Velero has no limit. A hook keeps one of the few turns of the node, for which the backups of other pods wait.
const TIMEOUT_MAX: Duration = Duration::from_mins(10);
/// Bytes at the end of a failed command's output that are reported.
const OUTPUT_MAX: usize = 256;

/// The ids of the running containers of a pod, by their names.
pub(super) type RunningContainers = BTreeMap<String, String>;

/// One command. As a record with the uid of its pod as the key, it is a post hook that has not run yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BackupHook {
    pub(super) container: String,
    pub(super) command: Vec<String>,
    pub(super) timeout: Duration,
    /// Whether a failure ends the backup. As in Velero, that takes an explicit `Fail`; otherwise it is only reported.
    pub(super) is_required: bool,
}

impl StateRecord for BackupHook {
    const KIND: &'static str = "post-hook";
}

impl BackupHook {
    /// The annotations without a phase are the older form of this hook.
    pub(super) fn pre(pod: &Pod) -> Option<BackupHook> {
        BackupHook::of(pod, "pre.").or_else(|| BackupHook::of(pod, ""))
    }

    pub(super) fn post(pod: &Pod) -> Option<BackupHook> {
        BackupHook::of(pod, "post.")
    }

    fn of(pod: &Pod, phase: &str) -> Option<BackupHook> {
        let value = |key: &str| {
            spec::annotation(pod, &format!("{phase}hook.backup.velero.io/{key}"))
                .filter(|text| !text.is_empty())
        };

        let text = value("command")?;

        let words = Some(text)
            .filter(|text| text.starts_with('['))
            .and_then(|text| serde_json::from_str(text).ok());

        let first = spec::main_containers(pod)
            .first()
            .map(|container| container.name.as_str());

        let timeout = match value("timeout").and_then(|text| values::duration::parse(text).ok()) {
            Some(given) if !given.is_zero() => Duration::try_from(given).unwrap_or(TIMEOUT_MAX),
            _ => TIMEOUT,
        };

        // The runtime counts whole seconds, and takes zero for no limit.
        let seconds = timeout.as_secs() + u64::from(timeout.subsec_nanos() > 0);

        Some(BackupHook {
            container: value("container").or(first).unwrap_or_default().to_owned(),
            command: words.unwrap_or_else(|| vec![text.to_owned()]),
            timeout: Duration::from_secs(seconds).min(TIMEOUT_MAX),
            is_required: value("on-error") == Some("Fail"),
        })
    }

    /// Runs the command. The error says why it has failed.
    pub(super) async fn run(&self, shared: &AgentContext, running: &RunningContainers) -> Result<(), String> {
        let id = running.get(&self.container);
        let id = id.ok_or_else(|| format!("no container with the name {:?} is running", self.container))?;

        if self.command.is_empty() {
            return Err("its command is empty".to_owned());
        }

        match shared
            .runtime
            .exec(id.clone(), self.command.clone(), self.timeout)
            .await
        {
            Ok(output) if output.exit_code == 0 => Ok(()),
            Ok(output) => {
                let printed = if output.stderr.is_empty() {
                    output.stdout
                } else {
                    output.stderr
                };

                let end = String::from_utf8_lossy(&printed[printed.len().saturating_sub(OUTPUT_MAX)..]);

                Err(format!(
                    "its command exited with {} and printed {:?}",
                    output.exit_code,
                    end.trim()
                ))
            }
            Err(error) if error.code == tonic::Code::DeadlineExceeded => Err(format!(
                "its command has not ended within {} s",
                self.timeout.as_secs()
            )),
            Err(error) => Err(error.message),
        }
    }
}

/// Asks the runtime for the running containers, by the uid of their pod.
pub(super) async fn running(
    shared: &AgentContext,
) -> Result<BTreeMap<String, RunningContainers>, VolumeCommandError> {
    let inventory = shared
        .runtime
        .inventory((NODE_LABEL.to_owned(), shared.options.node_name.clone()))
        .await;

    let mut pods: BTreeMap<String, RunningContainers> = BTreeMap::new();

    for container in inventory.map_err(VolumeCommandError::Containers)?.containers {
        let label = |key: &str| container.labels.get(key).cloned().unwrap_or_default();

        if container.state == ContainerState::ContainerRunning as i32 {
            pods.entry(label(labels::POD_UID))
                .or_default()
                .insert(label(labels::CONTAINER_NAME), container.id.clone());
        }
    }

    Ok(pods)
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};

    use super::*;

    fn pre(phase: &str, fields: &[(&str, &str)]) -> String {
        let mut pod = json!({ "spec": { "containers": [{ "name": "first" }, { "name": "second" }] } });

        for (key, value) in fields {
            pod["metadata"]["annotations"][format!("{phase}hook.backup.velero.io/{key}")] =
                Value::from(*value);
        }

        let hook = BackupHook::pre(&json_tree::from_value(pod).expect("a pod"));

        hook.map(|hook| {
            format!(
                "{} {:?} {:?} {}",
                hook.container, hook.command, hook.timeout, hook.is_required
            )
        })
        .unwrap_or_default()
    }

    #[test]
    fn annotations_have_the_meaning_and_the_defaults_of_velero() {
        let all = [
            ("command", r#"["a", "b"]"#),
            ("container", "second"),
            ("on-error", "Fail"),
            ("timeout", "1m"),
        ];

        assert_eq!(
            [pre("pre.", &all), pre("", &all)],
            [r#"second ["a", "b"] 60s true"#; 2]
        );

        assert_eq!(
            [
                pre("post.", &all),
                pre("pre.", &all[1..]),
                pre("pre.", &[("command", "")])
            ],
            [""; 3]
        );

        assert_eq!(
            pre("pre.", &[("command", "a b"), ("on-error", "fail")]),
            r#"first ["a b"] 30s false"#
        );

        assert_eq!(pre("pre.", &[("command", "[a")]), r#"first ["[a"] 30s false"#);

        for (given, seconds) in [("5", 30), ("0s", 30), ("10ms", 1), ("99h", 600), ("-1s", 600)] {
            let expected = format!(r#"first ["a"] {seconds}s false"#);

            assert_eq!(
                pre("pre.", &[("command", "a"), ("timeout", given)]),
                expected,
                "{given}"
            );
        }
    }
}
