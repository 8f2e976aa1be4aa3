//! Everything that the asked server has collected about its cluster, and the status that follows from it.

use jiff::Timestamp;
use json_tree::{Value, json};
use kontiki_backup::request::Report;

use super::advice::{LOG, RECOVER};
use super::catalog::{Health, Name};
use super::finding::{Finding, merged};
use super::served::Inspection;
use super::servers::Servers;
use super::summary::Summary;
use super::{backups, content, incidents};
use kontiki_cluster::certificates::CertificateInfo;
use kontiki_cluster::manifests::FileState;
use kontiki_cluster::peers::ListedMember;

/// What one server knows about its cluster. A server of `kontiki dev` has no members.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) servers: Servers,
    /// Those of the asked server, the next to expire first.
    pub(super) certificates: Vec<CertificateInfo>,
    /// The reports of the asked server at `/kontiki/v1/store` and `/kontiki/v1/unreadable`.
    pub(super) store: Option<Value>,
    pub(super) unreadable: Option<Value>,
    /// `None` without contact with a leader.
    pub(super) objects: Option<Objects>,
    /// The cluster of which this one is a copy.
    pub(super) copy_of: Option<String>,
}

/// What the API has answered.
pub(super) struct Objects {
    pub(super) inspection: Inspection,
    /// The files in the directories `manifests` of all servers.
    pub(super) manifests: Result<Vec<FileState>, String>,
    pub(super) writers: Vec<Finding>,
}

/// The status of a cluster.
pub(super) struct Status {
    /// The worst incident comes first.
    pub(super) findings: Vec<Finding>,
    /// The findings with the facts, as `kontiki status -o json` prints them.
    pub(super) json: Value,
}

impl Status {
    /// The status if its evaluation has panicked.
    pub(super) fn interrupted() -> Self {
        let findings = vec![Finding::unchecked("cluster", "the evaluation was interrupted", LOG)];
        Self { json: json!({"health": Health::Unknown, "members": [], "findings": findings}), findings }
    }
}

impl Facts {
    pub(super) fn status(&self, now: Timestamp) -> Status {
        let (findings, membership) = (self.findings(now), &self.servers.membership);
        let workers = self.objects.as_ref().and_then(|objects| objects.inspection.workers.as_ref());
        let mut json = json!({
            "health": Health::of(&findings), "findings": findings, "members": membership.members,
            "certificates": self.certificates, "workers": workers, "store": self.store, "unreadable": self.unreadable,
            "servers": membership.members.iter().map(|member| self.server(member)).collect::<Value>(),
        });
        if self.is_member() {
            json["mayFail"] = json!(membership.may_fail());
            json["backups"] = json!(self.backups());
        }
        if let Some(Objects { manifests: Ok(manifests), .. }) = &self.objects
            && !manifests.is_empty()
        {
            json["manifests"] = json!(manifests);
        }
        if let Some(volumes) =
            self.objects.as_ref().and_then(|objects| objects.inspection.volume_backups.as_ref())
        {
            json["volumeBackups"] = json!(volumes);
        }
        if let Some(original) = &self.copy_of {
            json["copyOf"] = json!(original);
        }
        Status { findings, json }
    }

    fn is_member(&self) -> bool {
        !self.servers.membership.members.is_empty()
    }

    fn findings(&self, now: Timestamp) -> Vec<Finding> {
        let mut found = Vec::from_iter(self.outage());
        found.extend(self.servers.findings());
        if let Some(original) = &self.copy_of {
            let what = format!(
                "this cluster is a copy of {original}, and makes no backups and sends no notifications"
            );
            found.push(Finding::new(
                Name::ClusterIsCopy,
                "",
                what,
                "delete it after the rehearsal; see docs/operate/rehearsal.md",
            ));
        } else if self.is_member() {
            found.extend(backups::recommendation(&Vec::from_iter(self.reports()), now));
        }
        if let Some(Objects { inspection, manifests, writers }) = &self.objects {
            found.extend(inspection.findings.iter().chain(writers).cloned());
            match manifests {
                Ok(files) => found.extend(content::of_manifests(files)),
                Err(why) if inspection.workers.is_some() => {
                    found.push(Finding::unchecked("manifests", why, LOG))
                }
                Err(_) => {}
            }
        }
        incidents::arranged(merged(found))
    }

    /// Why the asked server cannot serve the API.
    fn outage(&self) -> Option<Finding> {
        let inspection = self.objects.as_ref().map(|objects| &objects.inspection);
        let is_unsound = self.store.as_ref().is_some_and(|store| store["isSound"] == false);
        let (name, what, fix) = match inspection.and_then(|inspection| inspection.refusal.as_ref()) {
            _ if self.is_member() && self.servers.membership.may_fail().is_none() => {
                (Name::NoQuorum, "this server reaches no majority of the servers".to_owned(), RECOVER)
            }
            _ if is_unsound => (
                Name::ApiUnavailable,
                "this server refuses requests while its state is replaced".to_owned(),
                LOG,
            ),
            _ if !self.servers.has_leader && self.is_led_elsewhere() => {
                let why = "this server has no contact with the leader, which the others have";
                return Some(Finding::unchecked("objects", why, "ask another server with --server"));
            }
            _ if !self.servers.has_leader => (
                Name::NoLeader,
                "this server reaches a majority of the servers, but has no contact with a leader".to_owned(),
                "an election takes some seconds; if it lasts, check that each server reaches the peer port of each other",
            ),
            _ if inspection.is_some_and(|inspection| inspection.workers.is_some()) => return None,
            Some(refusal) => (Name::ApiUnavailable, format!("cannot list nodes and pods: {refusal}"), LOG),
            None => (Name::ApiUnavailable, "the API has not listed nodes and pods in time".to_owned(), LOG),
        };
        Some(Finding::new(name, "", what, fix))
    }

    fn is_led_elsewhere(&self) -> bool {
        let mut others = self.servers.summaries.iter().filter(|(id, _)| **id != self.servers.own);
        others.any(|(_, summary)| summary.as_ref().is_ok_and(|summary| summary.has_leader))
    }

    fn reports(&self) -> impl Iterator<Item = &Report> {
        self.servers.summaries.values().flatten().filter_map(|summary| summary.backups.as_ref())
    }

    /// The backups of the asked server. The last backup and the failure are those of another one if it has none.
    fn backups(&self) -> Report {
        let own =
            self.summary(&self.servers.own).and_then(|summary| summary.backups.clone()).unwrap_or_default();
        let newest = || self.reports().filter_map(|report| report.last.clone()).max_by_key(|last| last.time);
        let failure = || self.reports().find_map(|report| report.failure.clone());
        Report { last: own.last.or_else(newest), failure: own.failure.or_else(failure), ..own }
    }

    fn summary(&self, id: &str) -> Option<&Summary> {
        self.servers.summaries.get(id)?.as_ref().ok()
    }

    fn server(&self, ListedMember { id, name, .. }: &ListedMember) -> Value {
        let Some(Summary { disks, links, backups, certificate_expires, .. }) = self.summary(id) else {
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
    use super::super::served::Workers;
    use super::*;
    use kontiki_cluster::peers::Membership;
    use kontiki_cluster::peers::links::Unreported;

    #[test]
    fn what_was_not_checked_is_not_healthy() {
        // Voters that answer (v), do not (x) or have an earlier version (e), and learners (l).
        for (letters, has_leader, has_listed, first, health) in [
            ("", true, true, None, Health::Healthy),
            ("v", true, true, Some("NoRecentBackup"), Health::Healthy),
            ("vve", true, true, Some("ServerNotChecked"), Health::Unknown),
            ("vvv", true, false, Some("ApiUnavailable"), Health::Unavailable),
            ("vvv", false, true, Some("NoLeader"), Health::Unavailable),
            ("vxll", true, true, Some("NoQuorum"), Health::Unavailable),
        ] {
            let member = |(index, letter): (usize, char)| {
                let role = if letter == 'l' { "learner" } else { "voter" };
                json!({"id": index.to_string(), "address": "", "role": role, "reachable": letter != 'x'})
            };
            let members =
                json_tree::from_value(letters.char_indices().map(member).collect::<Value>()).expect("valid");
            let summaries = letters
                .match_indices('e')
                .map(|(index, _)| (index.to_string(), Err(Unreported::EarlierVersion)));
            let servers = Servers {
                membership: Membership { members },
                summaries: summaries.collect(),
                has_leader,
                ..Servers::default()
            };
            let inspection = Inspection {
                workers: has_listed.then(Workers::default),
                refusal: None,
                findings: Vec::new(),
                volume_backups: None,
            };
            let objects = Some(Objects { inspection, manifests: Ok(Vec::new()), writers: Vec::new() });
            let Status { findings, json } =
                Facts { servers, objects, ..Facts::default() }.status(Timestamp::UNIX_EPOCH);
            assert_eq!(findings.first().map(|finding| &*finding.name), first, "{letters}");
            assert_eq!(json["health"], health.as_str(), "{letters}");
        }
    }
}
