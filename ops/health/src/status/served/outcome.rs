//! The result of a check, and the wording that all checks share.
//!
//! Nodes and users write the messages that findings quote, so these are cut to one short line and never appear in a fix. A name
//! appears in a fix only if a shell reads it as one word.

use std::collections::BTreeMap;

use controller_runtime::ObjectMetadata;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use values::command_line;
use values::shell::CommandLine;

use crate::status::catalog::FindingName;
use crate::status::finding::{FindingItem, HealthFinding, in_turns};

/// The grace period of a state that has a stated cause, such as a pod that fits no node.
pub(super) const SHORT_GRACE: SignedDuration = SignedDuration::from_secs(10);
/// The grace period of a state that is normal while something starts.
pub(super) const GRACE: SignedDuration = SignedDuration::from_secs(30);
/// Subjects with findings of one name. A further finding counts the rest.
const SUBJECTS_MAX: usize = 50;
/// Items that one finding names.
pub(super) const NAMED_MAX: usize = 10;
/// Items that one finding carries for the notifications.
const ITEMS_MAX: usize = 200;
const QUOTED_CHARS_MAX: usize = 400;

#[derive(Clone, Default)]
pub(super) struct CheckOutput {
    pub(super) findings: Vec<HealthFinding>,
    pub(super) nodes: Option<usize>,
    pub(super) unready_nodes: Vec<UnhealthyObject>,
    pub(super) pending_pods: Vec<UnhealthyObject>,
    pub(super) failing_pods: Vec<UnhealthyObject>,
    pub(super) unready_workloads: Vec<UnhealthyObject>,
    pub(super) volume_backups: Option<VolumeBackupCoverage>,
}

/// What the loss of all hosts would cost of the built-in volumes that pods have used.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeBackupCoverage {
    /// The earliest of their last backups.
    pub(super) oldest: Option<Timestamp>,
    /// The number of those without a backup.
    pub(super) without: usize,
    /// The number of those whose last backup has a failed hook. Such a backup does not count for `oldest`.
    pub(super) hook_failed: usize,
}

/// A node that is not Ready, a pod that is pending or keeps failing, or a workload without a ready pod.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UnhealthyObject {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    namespace: String,
    name: String,
    reason: String,
}

/// The object that a finding is about. `kind` is its singular name in kubectl.
#[derive(Clone, Copy)]
pub(super) struct FindingObject<'a> {
    pub(super) kind: &'a str,
    pub(super) metadata: &'a ObjectMetadata,
}

impl CheckOutput {
    pub(super) fn of(findings: impl IntoIterator<Item = HealthFinding>) -> Self {
        Self {
            findings: findings.into_iter().collect(),
            ..Self::default()
        }
    }

    pub(super) fn append(&mut self, other: Self) {
        self.findings.extend(other.findings);
        self.nodes = self.nodes.or(other.nodes);
        self.unready_nodes.extend(other.unready_nodes);
        self.pending_pods.extend(other.pending_pods);
        self.failing_pods.extend(other.failing_pods);
        self.unready_workloads.extend(other.unready_workloads);
        self.volume_backups = self.volume_backups.take().or(other.volume_backups);
    }
}

impl UnhealthyObject {
    pub(super) fn new(metadata: &ObjectMetadata, reason: &str) -> Self {
        Self {
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            reason: quoted(reason),
        }
    }
}

impl<'a> FindingObject<'a> {
    pub(super) fn new(kind: &'a str, metadata: &'a ObjectMetadata) -> Self {
        Self { kind, metadata }
    }

    pub(super) fn subject(self) -> String {
        format!("{}/{}", self.kind, self.metadata.key())
    }

    /// A finding that says `KIND NAME STATE`.
    pub(super) fn finding(
        self,
        name: FindingName,
        state: impl AsRef<str>,
        fix: impl Into<String>,
    ) -> HealthFinding {
        let what = format!("{} {} {}", self.kind, self.metadata.key(), state.as_ref());
        HealthFinding::new(name, self.subject(), what, fix)
    }

    /// The command that applies a verb of kubectl to the object.
    pub(super) fn kubectl(self, verb: &str) -> String {
        let name = word(&self.metadata.name);
        command_line!("{} {} {} {}", self.kubectl_alone(), verb, self.kind, name).into()
    }

    /// The command that waits for the rollout of a workload.
    pub(super) fn rollout_status(self) -> String {
        let name = word(&self.metadata.name);
        command_line!("{} rollout status {} {}", self.kubectl_alone(), self.kind, name).into()
    }

    /// `kubectl` with the namespace of the object.
    pub(super) fn kubectl_alone(self) -> CommandLine {
        match self.metadata.namespace.as_str() {
            "" => command_line!("kubectl"),
            namespace => command_line!("kubectl -n {}", word(namespace)),
        }
    }

    pub(super) fn describe(self) -> String {
        self.kubectl("describe")
    }
}

/// The finding for what could not be checked.
pub(super) fn incomplete(subject: String, what: String, fix: impl Into<String>) -> HealthFinding {
    HealthFinding::new(FindingName::CheckIncomplete, subject, what, fix)
}

/// Keeps the first subjects of each name, and the first findings about each of them.
pub(super) fn capped(findings: Vec<HealthFinding>) -> Vec<HealthFinding> {
    let mut by_name = BTreeMap::<String, BTreeMap<String, Vec<HealthFinding>>>::new();

    for finding in findings {
        by_name
            .entry(finding.name.clone())
            .or_default()
            .entry(finding.subject.clone())
            .or_default()
            .push(finding);
    }

    let mut kept = Vec::new();

    for (name, subjects) in by_name {
        let mut subjects = in_turns(subjects.into_values(), |all| &all[0].subject).into_iter();

        kept.extend(
            subjects
                .by_ref()
                .take(SUBJECTS_MAX)
                .flat_map(|all| all.into_iter().take(NAMED_MAX)),
        );

        let Some(name) = FindingName::of(&name).filter(|_| subjects.len() > 0) else {
            continue;
        };

        let what = format!(
            "{} more findings with the name {} are not listed",
            subjects.len(),
            name.as_str()
        );

        let items = subjects.take(ITEMS_MAX).filter_map(|all| all.into_iter().next());

        let items = items
            .map(|HealthFinding { subject, what, .. }| FindingItem { subject, what })
            .collect();

        kept.push(HealthFinding {
            items,
            ..HealthFinding::new(name, "", what, "deal with the listed ones first")
        });
    }

    kept
}

/// One finding that says `STATE: TEXT, TEXT`, given the subject and the text of each item. `None` without items.
pub(super) fn listing(
    name: FindingName,
    state: &str,
    items: impl IntoIterator<Item = (String, String)>,
    fix: impl Into<String>,
) -> Option<HealthFinding> {
    let items = in_turns(items, |(subject, _)| subject);
    let what = format!("{state}: {}", named(items.iter().map(|(_, text)| text.clone()))?);

    let items = items
        .into_iter()
        .take(ITEMS_MAX)
        .map(|(subject, text)| FindingItem {
            subject,
            what: format!("{state}: {text}"),
        });

    Some(HealthFinding {
        items: items.collect(),
        ..HealthFinding::new(name, "", what, fix)
    })
}

/// A message of a node or a user, as one short line.
pub(super) fn quoted(message: &str) -> String {
    let mut chars = message.trim().chars();
    let line = command::terminal::line(&chars.by_ref().take(QUOTED_CHARS_MAX).collect::<String>());

    if chars.next().is_some() {
        line + "…"
    } else {
        line
    }
}

/// A name for a command line, or a placeholder if a shell or a program could read it as something else.
pub(super) fn word(name: &str) -> &str {
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte));

    if is_plain && name.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        name
    } else {
        "NAME"
    }
}

/// The first items, and the number of the others. `None` without items.
pub(super) fn named(items: impl IntoIterator<Item = String>) -> Option<String> {
    let mut items = items.into_iter();
    let first: Vec<String> = items.by_ref().take(NAMED_MAX).collect();

    let rest = Some(items.count())
        .filter(|count| *count > 0)
        .map(|count| format!(" and {count} more"));

    (!first.is_empty()).then(|| first.join(", ") + &rest.unwrap_or_default())
}

/// The time since an instant, in one unit.
pub fn age(since: Timestamp, now: Timestamp) -> String {
    let seconds = now.duration_since(since).as_secs().max(0);

    let unit = [(86_400, 'd'), (3600, 'h'), (60, 'm')]
        .into_iter()
        .find(|(size, _)| seconds >= 2 * size);

    unit.map_or(format!("{seconds}s"), |(size, unit)| {
        format!("{}{unit}", seconds / size)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_findings_of_one_name_are_bounded_and_the_rest_is_counted() {
        let pods = (0..60)
            .map(|number| HealthFinding::new(FindingName::PodGated, format!("pod/a/{number:02}"), "", ""));

        let kept = capped(
            pods.chain([HealthFinding::new(FindingName::NodeSilent, "node/n", "", "")])
                .collect(),
        );

        assert_eq!(kept.len(), SUBJECTS_MAX + 2);

        let rest = kept
            .iter()
            .find(|finding| finding.subject.is_empty())
            .expect("the rest");

        assert_eq!(
            rest.what,
            "10 more findings with the name PodGated are not listed"
        );
    }

    #[test]
    fn no_namespace_takes_the_places_of_another() {
        let subjects = || {
            (0..500)
                .map(|number| format!("pod/a/{number}"))
                .chain(["pod/z/db".to_owned()])
        };

        let kept = capped(
            subjects()
                .map(|subject| HealthFinding::new(FindingName::WorkloadDown, subject, "", ""))
                .collect(),
        );

        assert!(kept[1].subject == "pod/z/db" && kept.iter().all(HealthFinding::is_of_tenants));

        let list = listing(
            FindingName::VolumeFull,
            "full",
            subjects().map(|one| (one.clone(), one)),
            "",
        )
        .expect("items");

        assert!(list.what.starts_with("full: pod/a/0, pod/z/db, ") && list.what.ends_with(" and 491 more"));

        assert_eq!(
            list.items[1],
            FindingItem {
                subject: "pod/z/db".to_owned(),
                what: "full: pod/z/db".to_owned()
            }
        );
    }

    #[test]
    fn foreign_text_neither_controls_a_terminal_nor_becomes_a_command() {
        assert_eq!(quoted("a\n  next  \u{1b}[2Jb"), "a   next   [2Jb");
        assert_eq!(quoted(&"x".repeat(5000)).chars().count(), QUOTED_CHARS_MAX + 1);

        assert_eq!(
            ["web-0.a", "a;b", "$(a)", "--all", ""].map(word),
            ["web-0.a", "NAME", "NAME", "NAME", "NAME"]
        );
    }
}
