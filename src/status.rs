//! Judges what is known about a cluster, and says what to do.

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;

use crate::backup::request::Report;
use crate::certificates;
use crate::compose::{Membership, Role};

/// A server that lacks more entries of the log is not keeping up.
const BEHIND_MAX: u64 = 1000;
const BACKUP_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Healthy,
    Degraded,
    Unavailable,
}

#[derive(Debug, Default, Serialize)]
pub struct Facts {
    #[serde(flatten)]
    pub servers: Membership,
    pub backups: Report,
    /// Those of this host, the next to expire first.
    pub certificates: Vec<certificates::Listed>,
    /// `None` if the API does not answer.
    pub workers: Option<Workers>,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Workers {
    pub nodes: usize,
    pub unready_nodes: Vec<Troubled>,
    pub pending_pods: Vec<Troubled>,
}

#[derive(Debug, Serialize)]
pub struct Troubled {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
    pub reason: String,
}

/// Something that needs attention. With [`Health::Healthy`], it is a recommendation.
#[derive(Debug, Serialize)]
pub struct Finding {
    pub health: Health,
    pub what: String,
    pub fix: String,
}

fn finding(health: Health, what: impl Into<String>, fix: impl Into<String>) -> Finding {
    Finding { health, what: what.into(), fix: fix.into() }
}

impl Facts {
    /// How many more servers may fail; `None` without a quorum.
    pub fn may_fail(&self) -> Option<usize> {
        let answering = self
            .servers
            .members
            .iter()
            .filter(|member| member.role != Role::Learner && member.reachable != Some(false));
        answering.count().checked_sub(self.servers.voters() / 2 + 1)
    }

    /// The worst come first.
    pub fn findings(&self, now: Timestamp) -> Vec<Finding> {
        let mut found = Vec::new();
        if self.may_fail().is_none() {
            found.push(finding(
                Health::Unavailable,
                "this server reaches no majority of the servers",
                "start or connect them; if they are lost: kontiki recover",
            ));
        } else if self.workers.is_none() {
            found.push(finding(Health::Unavailable, "the API does not answer", "journalctl -u kontiki"));
        }
        for member in &self.servers.members {
            let address = &member.address;
            if member.reachable == Some(false) {
                found.push(finding(
                    Health::Degraded,
                    format!("server {address} is unreachable"),
                    format!("start it; if it is lost: kontiki member remove {}", member.id),
                ));
            } else if let Some(behind @ BEHIND_MAX..) = member.behind {
                found.push(finding(
                    Health::Degraded,
                    format!("server {address} lacks {behind} entries of the log"),
                    "check its disk and network: kontiki check",
                ));
            }
        }
        for certificate in self.certificates.iter().filter(|certificate| certificate.state != "ok") {
            let health = if certificate.state == "expired" { Health::Degraded } else { Health::Healthy };
            let fix =
                if certificate.next_renewal.is_some() { "kontiki cert rotate" } else { "kontiki cert list" };
            found.push(finding(
                health,
                format!("the certificate of {} ends {:.0}", certificate.identity, certificate.expires),
                fix,
            ));
        }
        found.extend(self.backup_finding(now));
        for Troubled { name, reason, .. } in self.workers.iter().flat_map(|workers| &workers.unready_nodes) {
            found.push(finding(
                Health::Degraded,
                format!("node {name} is not Ready: {reason}"),
                format!("kubectl describe node {name}"),
            ));
        }
        for Troubled { namespace, name, reason } in
            self.workers.iter().flat_map(|workers| &workers.pending_pods)
        {
            found.push(finding(
                Health::Healthy,
                format!("pod {namespace}/{name} is pending: {reason}"),
                format!("kubectl -n {namespace} describe pod {name}"),
            ));
        }
        found.sort_by_key(|finding| std::cmp::Reverse(finding.health));
        found
    }

    fn backup_finding(&self, now: Timestamp) -> Option<Finding> {
        let Report { schedule, directory, last, failure, .. } = &self.backups;
        if let Some(failure) = failure {
            return Some(finding(
                Health::Degraded,
                format!("backups fail: {}", failure.summary()),
                "correct that, or: kontiki backup schedule DIR",
            ));
        }
        match last
            .as_ref()
            .filter(|last| schedule.is_some() || now.duration_since(last.time) < BACKUP_AGE_MAX)
            .zip(directory.as_ref())
        {
            None => {
                Some(finding(Health::Healthy, "there is no recent backup", "kontiki backup schedule DIR"))
            }
            Some((last, _)) if last.verified.is_some() => None,
            Some((_, dir)) => Some(finding(
                Health::Healthy,
                "the last backup is not verified",
                format!("kontiki backup verify --boot {}", dir.display()),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compose::Listed;

    #[test]
    fn health_follows_the_voters_that_answer() {
        // Voters that answer (v), do not (x) or lag (s), and learners (l).
        for (letters, may_fail, health) in [
            ("v", Some(0), Health::Healthy),
            ("vvvv", Some(1), Health::Healthy),
            ("vvs", Some(1), Health::Degraded),
            ("vvx", Some(0), Health::Degraded),
            ("vxll", None, Health::Unavailable),
        ] {
            let member = |letter| Listed {
                id: String::new(),
                address: String::new(),
                role: if letter == 'l' { Role::Learner } else { Role::Voter },
                silent_seconds: None,
                reachable: Some(letter != 'x'),
                behind: (letter == 's').then_some(BEHIND_MAX),
            };
            let facts = Facts {
                servers: Membership { members: letters.chars().map(member).collect() },
                workers: Some(Workers::default()),
                ..Facts::default()
            };
            assert_eq!(
                (facts.may_fail(), facts.findings(Timestamp::UNIX_EPOCH)[0].health),
                (may_fail, health),
                "{letters}"
            );
        }
    }
}
