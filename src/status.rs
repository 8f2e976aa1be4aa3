//! Judges what is known about a cluster, and says what to do.

mod workers;

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde_json::{Value, json};

use crate::backup::request::Report;
use crate::certificates;
use crate::compose::Membership;

/// A server that lacks more entries of the log is not keeping up.
const BEHIND_MAX: u64 = 1000;
/// Tokens and certificates tolerate more, but the times in the history and in logs become misleading.
const SKEW_MS_MAX: u64 = 2000;
const API_ANSWER_MAX: Duration = Duration::from_secs(15);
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
    /// The report of `/kontiki/v1/store`, if the server has one.
    pub store: Option<Value>,
    /// The report of `/kontiki/v1/unreadable`, if the server has one.
    pub unreadable: Option<Value>,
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

/// One finding for each object that the report names, and one for the others.
fn unreadable_findings(report: &Value) -> Vec<Finding> {
    let items = report["items"].as_array().map_or(&[][..], Vec::as_slice);
    let named = items.iter().map(|item| {
        let [resource, namespace, name, reason] =
            ["resource", "namespace", "name", "reason"].map(|field| item[field].as_str().unwrap_or_default());
        let place = if namespace.is_empty() { String::new() } else { format!(" in {namespace}") };
        let what = format!("{resource}/{name}{place} cannot be read whole: {reason}");
        finding(Health::Degraded, what, "see \"Unreadable objects\" in docs/limits.md")
    });
    let others = report["count"].as_u64().unwrap_or(0).saturating_sub(items.len() as u64);
    let others = (others > 0).then(|| {
        finding(
            Health::Degraded,
            format!("{others} more objects cannot be read"),
            "deal with the others first",
        )
    });
    named.chain(others).collect()
}

impl Health {
    /// The health that findings amount to.
    pub fn of(findings: &[Finding]) -> Self {
        findings.iter().map(|finding| finding.health).max().unwrap_or(Self::Healthy)
    }
}

impl Facts {
    /// Adds what the API knows, if the servers have a quorum.
    pub async fn ask_api(&mut self, client: runtime::Client) {
        let asking = async {
            self.store = client.get_path("/kontiki/v1/store").await.ok();
            self.unreadable = client.get_path("/kontiki/v1/unreadable").await.ok();
            if self.servers.may_fail().is_some() {
                let found = workers::workers(&client).await;
                self.workers =
                    found.inspect_err(|error| tracing::warn!(%error, "cannot list nodes and pods")).ok();
            }
        };
        // What is missing then becomes a finding.
        let _ = tokio::time::timeout(API_ANSWER_MAX, asking).await;
    }

    /// The facts with the conclusions.
    pub fn json(&self, now: Timestamp) -> Value {
        let (mut json, findings) = (json!(self), self.findings(now));
        json["health"] = json!(Health::of(&findings));
        json["mayFail"] = json!(self.servers.may_fail());
        json["findings"] = json!(findings);
        json
    }

    /// The worst come first.
    pub fn findings(&self, now: Timestamp) -> Vec<Finding> {
        let mut found = Vec::new();
        if self.servers.may_fail().is_none() {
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
        found.extend(self.limit_findings());
        found.extend(self.unreadable.iter().flat_map(unreadable_findings));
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

    fn limit_findings(&self) -> Vec<Finding> {
        let skewed = self
            .servers
            .members
            .iter()
            .filter(|member| member.skew_ms.is_some_and(|ms| ms.unsigned_abs() > SKEW_MS_MAX));
        let clock = |member: &crate::compose::Listed| {
            let what = format!(
                "the clock of server {} differs by {} ms",
                member.address,
                member.skew_ms.unwrap_or(0)
            );
            finding(Health::Healthy, what, "synchronize the clocks: timedatectl set-ntp true")
        };
        let percent = self
            .store
            .as_ref()
            .and_then(|store| (store["bytes"].as_u64()? * 100).checked_div(store["limitBytes"].as_u64()?));
        let memory = percent.filter(|percent| *percent >= 90).map(|percent| {
            finding(
                Health::Degraded,
                format!("the objects take {percent} % of the memory limit"),
                "kontiki top objects",
            )
        });
        skewed.map(clock).chain(memory).collect()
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
    use crate::compose::{Listed, Role};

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
                version: None,
                skew_ms: None,
            };
            let facts = Facts {
                servers: Membership { members: letters.chars().map(member).collect() },
                workers: Some(Workers::default()),
                ..Facts::default()
            };
            assert_eq!(
                (facts.servers.may_fail(), facts.findings(Timestamp::UNIX_EPOCH)[0].health),
                (may_fail, health),
                "{letters}"
            );
        }
    }
}
