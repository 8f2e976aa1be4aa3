//! A finding: something that needs attention, with a stable name, a severity and a next step.

use std::collections::BTreeMap;
use std::fmt::Display;

use controller_runtime::fair_queue::FairQueue;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::catalog::{ClusterHealth, FindingName, FindingSeverity};

/// Length of the text of a finding. Texts contain what users and other programs have written.
const TEXT_BYTES_MAX: usize = 2000;
/// Number of texts in a finding that was found several times, such as for several certificates of one server.
const TEXTS_MAX: usize = 4;

/// Something that needs attention. `name` and `subject` identify it over time and at every server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthFinding {
    /// A [`FindingName`]. It is text, because a server of a later version may report names that this one does not know.
    pub name: String,
    /// The urgency that the catalog assigns to the name.
    pub severity: FindingSeverity,
    /// What it is about, such as `server/s2` or `ingress/shop/web`; empty for the cluster.
    pub subject: String,
    /// The state of the cluster because of this finding.
    pub health: ClusterHealth,
    /// Describes the problem to the user. It may quote text that users or other programs have written.
    pub what: String,
    /// What the user can do.
    pub fix: String,
    /// The name of the server that is unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// What a finding without a subject lists. Notifications treat each as a finding of its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub items: Vec<FindingItem>,
    /// The finding of which this one is a symptom. In a status, symptoms directly follow their cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<FindingCause>,
    /// What was changed before a workload failed, the best fit first. All that comes from the history of objects is only here,
    /// because the API server decides for each reader. Notifications and metrics never have it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<PrecedingChange>,
    /// The subjects whose failure would explain this finding, such as the node of a pod.
    #[serde(skip)]
    pub(crate) needs: Vec<String>,
    /// The subjects that fail because of this finding, such as the pods of a workload.
    #[serde(skip)]
    pub(crate) explains: Vec<String>,
}

/// One of the subjects of a finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindingItem {
    /// Names one affected object, in the same form as [`HealthFinding::subject`].
    pub subject: String,
    /// What is wrong with this one.
    pub what: String,
}

/// A change that came before a finding. It need not be the cause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrecedingChange {
    /// The resource with its group, such as `deployments.apps`.
    pub resource: String,
    /// Empty for an object of the cluster.
    pub namespace: String,
    /// The name of the object or of the pushed image.
    pub name: String,
    /// The revision that the change has written.
    pub revision: u64,
    /// The revision to which its undo returns.
    pub before: u64,
    /// When it was made.
    pub time: Timestamp,
    /// Empty if the author is unknown.
    pub user: String,
    /// The field manager or the program.
    pub client: String,
    /// `created`, `updated` or `deleted`.
    pub change: String,
    /// One line with the fields and their values. It has no value of a Secret.
    pub what: String,
    /// The command that takes the change back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<String>,
    /// The file or the application from which a program has made the change, and would make it again.
    #[serde(rename = "managedBy", skip_serializing_if = "Option::is_none")]
    pub managed_by: Option<String>,
    /// Replaces the `fix` of the finding for a reader who may see this change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) repair: Option<String>,
}

/// Refers to the first finding of an incident, or to one of its items.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FindingCause {
    /// The name of the finding that explains the other one, such as `NodeNotReady`.
    pub name: String,
    /// The subject of that finding. Together with the name, it identifies the incident.
    pub subject: String,
    /// Whether the next step of the symptom replaces that of the cause.
    pub has_next_step: bool,
}

impl HealthFinding {
    /// A finding with the severity and the health that the catalog has for its name.
    pub fn new(
        name: FindingName,
        subject: impl Into<String>,
        what: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self {
            name: name.as_str().to_owned(),
            severity: name.severity(),
            subject: subject.into(),
            health: name.health(),
            what: shortened(what.into()),
            fix: fix.into(),
            server: None,
            items: Vec::new(),
            cause: None,
            changes: Vec::new(),
            needs: Vec::new(),
            explains: Vec::new(),
        }
    }

    /// A check of the cluster that could not be made. `check` is a plural such as `pods`.
    pub fn unchecked(check: &str, why: impl Display, fix: impl Into<String>) -> Self {
        Self::new(
            FindingName::CheckIncomplete,
            format!("check/{check}"),
            format!("cannot check the {check}: {why}"),
            fix,
        )
    }

    /// Whether the finding has this name.
    pub fn is(&self, name: FindingName) -> bool {
        self.name == name.as_str()
    }

    /// Its own subject, or those of its items.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = &str> {
        let own = self.items.is_empty().then_some(self.subject.as_str());

        own.into_iter()
            .chain(self.items.iter().map(|item| item.subject.as_str()))
    }

    /// Whether it is only about objects that the users of a namespace can break.
    pub(crate) fn is_of_tenants(&self) -> bool {
        self.subjects()
            .all(|subject| namespace(subject).is_some_and(|namespace| namespace != "kube-system"))
    }

    /// Whether this finding means that the check behind another one may not have been made. The absence of the other one then
    /// does not mean that it is resolved.
    pub fn hides(&self, name: &str, subject: &str) -> bool {
        let Some(own) = FindingName::of(&self.name) else {
            return self.health == ClusterHealth::Unknown;
        };

        let other = FindingName::of(name);
        let is_of_servers = other.is_none_or(FindingName::is_reported_by_servers);
        let is_of_objects = other.is_none_or(FindingName::is_read_from_objects);

        match own {
            FindingName::NoQuorum | FindingName::NoLeader | FindingName::ApiUnavailable => is_of_objects,
            // A server also reports about the cluster and about its clients, under other subjects than its own.
            FindingName::ServerNotChecked | FindingName::ServerCheckIncomplete => {
                is_of_servers && (subject == self.subject || !subject.starts_with("server/"))
            }
            // The Leases of nodes are not judged meanwhile.
            FindingName::ClockSkew => {
                matches!(other, Some(FindingName::NodeSilent | FindingName::NodeClockSkew))
            }
            FindingName::CheckIncomplete => is_of_objects && other != Some(FindingName::CheckIncomplete),
            FindingName::NamespacePartlyChecked => {
                let partial = self.subject.strip_prefix("namespace/");
                is_of_objects && partial.is_some() && namespace(subject) == partial
            }
            FindingName::NodeNotReady | FindingName::NodeSilent | FindingName::NodeUnreachable => {
                // Only these two are judged without the help of the node.
                subject == self.subject
                    && !matches!(other, Some(FindingName::NodeNotReady | FindingName::NodeSilent))
            }
            // The volumes of such a node are neither measured nor backed up.
            FindingName::VolumeLost => self.explains.iter().any(|claim| claim == subject),
            _ => false,
        }
    }
}

/// The namespace in a subject of the form `KIND/NAMESPACE/NAME`. An image for all namespaces has none.
pub(crate) fn namespace(subject: &str) -> Option<&str> {
    let mut parts = subject.split('/').skip(1);

    parts
        .next()
        .filter(|namespace| parts.next().is_some() && *namespace != "*")
}

/// Takes one item of each namespace in turn, so that a limit lets no namespace hide another one.
pub(crate) fn in_turns<T>(items: impl IntoIterator<Item = T>, subject: impl Fn(&T) -> &str) -> Vec<T> {
    let mut turns = FairQueue::<T>::default();

    for item in items {
        turns.push_for(namespace(subject(&item)).unwrap_or_default().into(), item);
    }

    std::iter::from_fn(|| turns.pop()).collect()
}

impl ClusterHealth {
    /// The health that findings amount to.
    pub fn of(findings: &[HealthFinding]) -> Self {
        findings
            .iter()
            .map(|finding| finding.health)
            .max()
            .unwrap_or(Self::Healthy)
    }
}

/// Leaves one finding for each name and subject, and puts the worst first. Others keep their order.
pub(super) fn merged(findings: Vec<HealthFinding>) -> Vec<HealthFinding> {
    let mut places = BTreeMap::new();
    let mut unique: Vec<(HealthFinding, Vec<String>)> = Vec::new();

    for finding in findings {
        let place = *places
            .entry((finding.name.clone(), finding.subject.clone()))
            .or_insert(unique.len());

        match unique.get_mut(place) {
            Some((first, others)) if first.what == finding.what || others.contains(&finding.what) => {}
            Some((_, others)) => others.push(finding.what),
            None => unique.push((finding, Vec::new())),
        }
    }

    let joined = |(mut first, others): (HealthFinding, Vec<String>)| {
        for other in others.iter().take(TEXTS_MAX - 1) {
            first.what = format!("{}; {other}", first.what);
        }

        if others.len() >= TEXTS_MAX {
            first.what = format!("{}; and {} more", first.what, others.len() + 1 - TEXTS_MAX);
        }

        first
    };

    let mut all: Vec<HealthFinding> = unique.into_iter().map(joined).collect();
    all.sort_by_key(|finding| std::cmp::Reverse((finding.health, finding.severity)));
    all
}

fn shortened(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push('…');
    }

    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_and_a_subject_occur_once() {
        let of = |subject: &str, what: &str| {
            HealthFinding::new(FindingName::CertificateExpiring, subject, what, "")
        };

        let mut all = Vec::from(["a", "a", "b", "c", "d", "e", "f"].map(|what| of("server/1", what)));

        all.extend([
            of("server/2", "g"),
            HealthFinding::new(FindingName::NoQuorum, "", "h", ""),
        ]);

        let texts: Vec<String> = merged(all).into_iter().map(|finding| finding.what).collect();
        assert_eq!(texts, ["h", "a; b; c; d; and 2 more", "g"]);

        assert_eq!(
            of("", &"ä".repeat(TEXT_BYTES_MAX)).what.len(),
            TEXT_BYTES_MAX + '…'.len_utf8()
        );
    }

    #[test]
    fn a_check_that_was_not_made_hides_its_findings() {
        for (present, subject, absent, about, hides) in [
            (
                FindingName::ServerNotChecked,
                "server/a",
                "BackupFailing",
                "server/a",
                true,
            ),
            (
                FindingName::ServerNotChecked,
                "server/a",
                "BackupFailing",
                "server/b",
                false,
            ),
            (
                FindingName::ServerNotChecked,
                "server/a",
                "ServerUnreachable",
                "server/a",
                false,
            ),
            (
                FindingName::ServerNotChecked,
                "server/a",
                "NodeNotReady",
                "node/a",
                false,
            ),
            (
                FindingName::CheckIncomplete,
                "check/ingresses",
                "IngressNoLongerServed",
                "ingress/a/b",
                true,
            ),
            (
                FindingName::CheckIncomplete,
                "check/ingresses",
                "BackupFailing",
                "server/a",
                false,
            ),
            (
                FindingName::ServerCheckIncomplete,
                "server/a",
                "WritesRefused",
                "",
                true,
            ),
            (FindingName::ClockSkew, "server/a", "NodeSilent", "node/a", true),
            (FindingName::NoLeader, "", "NodeNotReady", "node/a", true),
            (
                FindingName::NodeNotReady,
                "node/a",
                "NodeDiskFull",
                "node/a",
                true,
            ),
            (FindingName::NodeNotReady, "node/a", "NodeSilent", "node/a", false),
            (
                FindingName::NodeNotReady,
                "node/a",
                "NodeUnreachable",
                "node/a",
                true,
            ),
            (
                FindingName::DiskFull,
                "server/a",
                "DiskSpaceLow",
                "server/a",
                false,
            ),
        ] {
            assert_eq!(
                HealthFinding::new(present, subject, "", "").hides(absent, about),
                hides,
                "{present:?} {absent}"
            );
        }
    }
}
