//! Everything that the asked server has collected about its cluster, and the status that follows from it.

use jiff::Timestamp;
use json_tree::{Value, json};
use kontiki_backup::request::BackupReport;

use super::advice::{LOG, RECOVER};
use super::catalog::{ClusterHealth, FindingName};
use super::error::FactError;
use super::finding::{HealthFinding, merged};
use super::served::{ObjectInspection, SEVERAL_CHECKS};
use super::servers::MemberFacts;
use super::summary::ServerSummary;
use super::{backups, content, incidents};
use kontiki_cluster::certificates::ListedCertificate;
use kontiki_cluster::manifests::ManifestStatus;
use kontiki_cluster::peers::ListedMember;

/// What one server knows about its cluster. A server of `kontiki dev` has no members.
#[derive(Default)]
pub(super) struct ClusterFacts {
    pub(super) servers: MemberFacts,
    /// Those of the asked server, the next to expire first.
    pub(super) certificates: Vec<ListedCertificate>,
    /// The reports of the asked server at `/kontiki/v1/store` and `/kontiki/v1/unreadable`.
    pub(super) store: Option<Value>,
    pub(super) unreadable: Option<Value>,
    /// `None` without contact with a leader.
    pub(super) objects: Option<ApiFacts>,
    /// The cluster of which this one is a copy.
    pub(super) copy_of: Option<String>,
}

/// What the API has answered.
pub(super) struct ApiFacts {
    pub(super) inspection: ObjectInspection,
    /// The files in the directories `manifests` of all servers.
    pub(super) manifests: Result<Vec<ManifestStatus>, FactError>,
    pub(super) writers: Vec<HealthFinding>,
}

/// The status of a cluster.
pub(super) struct ClusterStatus {
    /// The worst incident comes first.
    pub(super) findings: Vec<HealthFinding>,
    /// The findings with the facts, as `kontiki status -o json` prints them.
    pub(super) json: Value,
}

impl ClusterStatus {
    /// The status if its evaluation has panicked.
    pub(super) fn interrupted() -> Self {
        let findings = vec![HealthFinding::unchecked(
            "cluster",
            "the evaluation was interrupted",
            LOG,
        )];

        Self {
            json: json!({"health": ClusterHealth::Unknown, "members": [], "findings": findings}),
            findings,
        }
    }
}

impl ClusterFacts {
    pub(super) fn status(&self, now: Timestamp) -> ClusterStatus {
        let findings = self.findings(now);
        let membership = &self.servers.membership;

        let workers = self
            .objects
            .as_ref()
            .and_then(|objects| objects.inspection.workers.as_ref());

        let mut json = json!({
            "health": ClusterHealth::of(&findings), "findings": findings, "members": membership.members,
            "certificates": self.certificates, "workers": workers, "store": self.store, "unreadable": self.unreadable,
            "servers": membership.members.iter().map(|member| self.server(member)).collect::<Value>(),
        });

        if self.is_member() {
            json["mayFail"] = json!(membership.may_fail());
            json["backups"] = json!(self.backups());
        }

        if let Some(ApiFacts {
            manifests: Ok(manifests),
            ..
        }) = &self.objects
            && !manifests.is_empty()
        {
            json["manifests"] = json!(manifests);
        }

        if let Some(volumes) = self
            .objects
            .as_ref()
            .and_then(|objects| objects.inspection.volume_backups.as_ref())
        {
            json["volumeBackups"] = json!(volumes);
        }

        if let Some(original) = &self.copy_of {
            json["copyOf"] = json!(original);
        }

        ClusterStatus { findings, json }
    }

    fn is_member(&self) -> bool {
        !self.servers.membership.members.is_empty()
    }

    fn findings(&self, now: Timestamp) -> Vec<HealthFinding> {
        let mut found: Vec<_> = self.outage().into_iter().collect();
        found.extend(self.servers.findings());

        if let Some(original) = &self.copy_of {
            let what = format!(
                "this cluster is a copy of {original}, and makes no backups and sends no notifications"
            );

            found.push(HealthFinding::new(
                FindingName::ClusterIsCopy,
                "",
                what,
                "delete it after the rehearsal; see docs/operate/rehearsal.md",
            ));
        } else if self.is_member() {
            found.extend(backups::recommendation(&self.reports().collect::<Vec<_>>(), now));
        }

        if let Some(ApiFacts {
            inspection,
            manifests,
            writers,
        }) = &self.objects
        {
            found.extend(inspection.findings.iter().chain(writers).cloned());

            // A fault that fails several checks also keeps the manifests from being read.
            let is_explained = inspection.workers.is_none()
                || inspection
                    .findings
                    .iter()
                    .any(|finding| finding.subject == SEVERAL_CHECKS);

            match manifests {
                Ok(files) => found.extend(content::of_manifests(files)),
                Err(why) if !is_explained => found.push(HealthFinding::unchecked("manifests", why, LOG)),
                Err(_) => {}
            }
        }

        let mut found = incidents::arranged(merged(found));

        if let Some(objects) = &self.objects
            && !objects.inspection.planned.is_none()
        {
            objects
                .inspection
                .planned
                .quieten(&mut found, &self.servers.membership.members);
            found = incidents::arranged(found);
        }

        found
    }

    /// Why the asked server cannot serve the API.
    fn outage(&self) -> Option<HealthFinding> {
        let inspection = self.objects.as_ref().map(|objects| &objects.inspection);
        let is_unsound = self.store.as_ref().is_some_and(|store| store["isSound"] == false);

        let (name, what, fix) = match inspection.and_then(|inspection| inspection.refusal.as_ref()) {
            _ if self.is_member() && !self.servers.membership.reaches_majority() => (
                FindingName::NoQuorum,
                "this server reaches no majority of the servers".to_owned(),
                RECOVER,
            ),
            _ if is_unsound => (
                FindingName::ApiUnavailable,
                "this server refuses requests while its state is replaced".to_owned(),
                LOG,
            ),
            _ if !self.servers.has_leader && self.is_led_elsewhere() => {
                let why = "this server has no contact with the leader, which the others have";

                return Some(HealthFinding::unchecked(
                    "objects",
                    why,
                    "ask another server with --server",
                ));
            }
            _ if !self.servers.has_leader => (
                FindingName::NoLeader,
                "this server reaches a majority of the servers, but has no contact with a leader".to_owned(),
                "an election takes some seconds; if it lasts, check that each server reaches the peer port of each other",
            ),
            _ if inspection.is_some_and(|inspection| inspection.workers.is_some()) => return None,
            Some(refusal) => (
                FindingName::ApiUnavailable,
                format!("cannot list nodes and pods: {refusal}"),
                LOG,
            ),
            None => (
                FindingName::ApiUnavailable,
                "the API has not listed nodes and pods in time".to_owned(),
                LOG,
            ),
        };

        Some(HealthFinding::new(name, "", what, fix))
    }

    fn is_led_elsewhere(&self) -> bool {
        let mut others = self
            .servers
            .summaries
            .iter()
            .filter(|(id, _)| **id != self.servers.own);

        others.any(|(_, summary)| summary.as_ref().is_ok_and(|summary| summary.has_leader))
    }

    fn reports(&self) -> impl Iterator<Item = &BackupReport> {
        self.servers
            .summaries
            .values()
            .flatten()
            .filter_map(|summary| summary.backups.as_ref())
    }

    /// The backups of the asked server. The last backup and the failure are those of another one if it has none.
    fn backups(&self) -> BackupReport {
        let own = self
            .summary(&self.servers.own)
            .and_then(|summary| summary.backups.clone())
            .unwrap_or_default();

        let newest = || {
            self.reports()
                .filter_map(|report| report.last.clone())
                .max_by_key(|last| last.time)
        };

        let failure = || self.reports().find_map(|report| report.failure.clone());

        BackupReport {
            last: own.last.or_else(newest),
            failure: own.failure.or_else(failure),
            ..own
        }
    }

    fn summary(&self, id: &str) -> Option<&ServerSummary> {
        self.servers.summaries.get(id)?.as_ref().ok()
    }

    fn server(&self, ListedMember { id, name, .. }: &ListedMember) -> Value {
        let Some(ServerSummary {
            disks,
            links,
            backups,
            certificate_expires,
            ..
        }) = self.summary(id)
        else {
            return json!({"id": id, "name": name, "checked": false});
        };

        json!({
            "id": id, "name": name, "checked": true, "disks": disks, "links": links, "backups": backups,
            "certificateExpires": certificate_expires,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::served::WorkerSummary;
    use super::*;
    use kontiki_cluster::peers::MemberList;
    use kontiki_cluster::peers::links::SummaryError;

    #[test]
    fn what_was_not_checked_is_not_healthy() {
        // Voters that answer (v), do not (x) or send an empty report (e), and learners (l).
        for (letters, has_leader, has_listed, first, health) in [
            ("", true, true, None, ClusterHealth::Healthy),
            ("v", true, true, Some("NoRecentBackup"), ClusterHealth::Healthy),
            (
                "vve",
                true,
                true,
                Some("ServerNotChecked"),
                ClusterHealth::Unknown,
            ),
            (
                "vvv",
                true,
                false,
                Some("ApiUnavailable"),
                ClusterHealth::Unavailable,
            ),
            ("vvv", false, true, Some("NoLeader"), ClusterHealth::Unavailable),
            ("vxll", true, true, Some("NoQuorum"), ClusterHealth::Unavailable),
        ] {
            let member = |(index, letter): (usize, char)| {
                let role = if letter == 'l' { "learner" } else { "voter" };
                json!({"id": index.to_string(), "address": "", "role": role, "reachable": letter != 'x'})
            };

            let members =
                json_tree::from_value(letters.char_indices().map(member).collect::<Value>()).expect("valid");

            let summaries = letters
                .match_indices('e')
                .map(|(index, _)| (index.to_string(), Err(SummaryError::NotRunning)));

            let servers = MemberFacts {
                membership: MemberList { members },
                summaries: summaries.collect(),
                has_leader,
                ..MemberFacts::default()
            };

            let inspection = ObjectInspection {
                workers: has_listed.then(WorkerSummary::default),
                ..ObjectInspection::default()
            };

            let objects = Some(ApiFacts {
                inspection,
                manifests: Ok(Vec::new()),
                writers: Vec::new(),
            });

            let ClusterStatus { findings, json } = ClusterFacts {
                servers,
                objects,
                ..ClusterFacts::default()
            }
            .status(Timestamp::UNIX_EPOCH);

            assert_eq!(findings.first().map(|finding| &*finding.name), first, "{letters}");
            assert_eq!(json["health"], health.as_str(), "{letters}");
        }
    }
}
