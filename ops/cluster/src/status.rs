//! Evaluates the facts that `kontiki status` has collected about a cluster, and returns findings with a fix for each.

mod custom_dns;
mod report;
mod volumes;
mod workers;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use kontiki_backup::request::Report;
use serde::Serialize;

use crate::certificates;
use crate::manifests::{FileState, manifest_states};
use crate::peers::{ListedMember, Membership};

pub use report::Reporter;
pub use volumes::{Volumes, age};
pub use workers::failing_pods;

/// The advice for a server whose log has the cause.
pub const LOG: &str = "journalctl -u kontiki";
/// The advice without a quorum. Every other command that changes the servers needs one.
pub const RECOVER: &str =
    "start or connect the other servers; only if the majority has lost its data: kontiki recover";

/// A server that lacks more entries of the log is not keeping up.
const BEHIND_MAX: u64 = 1000;
/// Tokens and certificates tolerate more, but the times in the history and in logs become misleading.
const SKEW_MS_MAX: u64 = 2000;
const API_ANSWER_MAX: Duration = Duration::from_secs(15);
const BACKUP_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);

/// The state of a cluster, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// Nothing needs attention.
    Healthy,
    /// The cluster works, but something needs attention.
    Degraded,
    /// The cluster has no quorum, or its API does not respond.
    Unavailable,
}

/// What one server knows about its cluster.
#[derive(Debug, Default, Serialize)]
pub struct Facts {
    /// The servers as this one reaches them.
    #[serde(flatten)]
    pub servers: Membership,
    /// The backups of this server.
    pub backups: Report,
    /// Those of this host, the next to expire first.
    pub certificates: Vec<certificates::CertificateInfo>,
    /// `None` if the API does not answer.
    pub workers: Option<Workers>,
    /// The report of `/kontiki/v1/store`, if the server has one.
    pub store: Option<Value>,
    /// The report of `/kontiki/v1/unreadable`, if the server has one.
    pub unreadable: Option<Value>,
    /// The files in the directories `manifests` of all servers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub manifests: Vec<FileState>,
    /// The parts of the ConfigMap coredns-custom that have no effect.
    #[serde(skip)]
    pub unused_dns: Vec<String>,
    /// The Ingresses whose protecting annotations are not applied, and the fixes.
    #[serde(skip)]
    pub ingresses: Vec<(String, &'static str)>,
    /// The volumes, with their nodes, claims and operations.
    #[serde(skip)]
    pub volumes: Volumes,
    /// What the API has answered in the place of the nodes and pods.
    #[serde(skip)]
    pub refusal: Option<String>,
}

/// The nodes of a cluster, and the nodes and pods that need attention.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Workers {
    /// The number of Node objects.
    pub nodes: usize,
    pub(crate) unready_nodes: Vec<UnhealthyObject>,
    pub(crate) pending_pods: Vec<UnhealthyObject>,
    /// The pods with a container that keeps failing; `None` if they were not listed in time.
    pub failing_pods: Option<Vec<UnhealthyObject>>,
}

/// A node that is not Ready, or a pod that is pending or keeps failing.
#[derive(Clone, Debug, Serialize)]
pub struct UnhealthyObject {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) reason: String,
}

/// Something that needs attention. With [`Health::Healthy`], it is a recommendation.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// The state of the cluster because of this finding.
    pub health: Health,
    /// What is wrong.
    pub what: String,
    /// What the user can do.
    pub fix: String,
    /// The name of the server that is unreachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
}

fn finding(health: Health, what: impl Into<String>, fix: impl Into<String>) -> Finding {
    Finding { health, what: what.into(), fix: fix.into(), server: None }
}

/// One finding for each object that the report names, and one for the others.
fn unreadable_findings(report: &Value) -> Vec<Finding> {
    let items = report["items"].as_array().map_or(&[][..], Vec::as_slice);
    let named = items.iter().map(|item| {
        let [resource, namespace, name, reason] =
            ["resource", "namespace", "name", "reason"].map(|field| item[field].as_str().unwrap_or_default());
        let place = if namespace.is_empty() { String::new() } else { format!(" in {namespace}") };
        let what = format!("{resource}/{name}{place} cannot be read whole: {reason}");
        finding(Health::Degraded, what, "see \"Unreadable objects\" in docs/reference/limits.md")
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

impl Workers {
    /// Pods belong to the users of the cluster, so they are listed but do not change its health.
    fn findings(&self) -> Vec<Finding> {
        let nodes = self.unready_nodes.iter().map(|UnhealthyObject { name, reason, .. }| {
            finding(
                Health::Degraded,
                format!("node {name} is not Ready: {reason}"),
                format!("kubectl describe node {name}"),
            )
        });
        let failing = self.failing_pods.as_deref().unwrap_or_default();
        let listed: BTreeSet<_> = failing.iter().map(|pod| (&pod.namespace, &pod.name)).collect();
        let pending = self.pending_pods.iter().filter(|pod| !listed.contains(&(&pod.namespace, &pod.name)));
        let pods =
            failing.iter().map(|pod| (pod, "keeps failing")).chain(pending.map(|pod| (pod, "is pending")));
        let pods = pods.map(|(UnhealthyObject { namespace, name, reason }, state)| {
            let what = format!("pod {namespace}/{name} {state}: {reason}");
            finding(Health::Healthy, what, format!("kubectl -n {namespace} describe pod {name}"))
        });
        let unknown = self.failing_pods.is_none().then(|| {
            finding(
                Health::Healthy,
                "the running pods were not listed in time, and may be failing",
                "kubectl get pods -A",
            )
        });
        nodes.chain(pods).chain(unknown).collect()
    }
}

impl Facts {
    /// Adds what the API knows, if the servers have a quorum. `failing` returns the pods that keep failing.
    pub async fn ask_api(
        &mut self,
        client: &runtime::Client,
        failing: impl Future<Output = Option<Vec<UnhealthyObject>>>,
    ) {
        let asking = async {
            self.store = client.get_path("/kontiki/v1/store").await.ok();
            self.unreadable = client.get_path("/kontiki/v1/unreadable").await.ok();
            if self.servers.may_fail().is_none() {
                return;
            }
            match workers::workers(client).await {
                Ok((workers, nodes)) => {
                    let workers = self.workers.insert(workers);
                    match manifest_states(client).await {
                        Ok(states) => self.manifests = states,
                        Err(error) => tracing::warn!(%error, "cannot read the state of the manifests"),
                    }
                    self.unused_dns = custom_dns::unused(client).await;
                    // A user who may not read the compiled rules does not get these findings.
                    self.ingresses = ingress::unprotected(client).await.unwrap_or_default();
                    match Volumes::read(client, nodes).await {
                        Ok(volumes) => self.volumes = volumes,
                        Err(error) => tracing::warn!(%error, "cannot read the state of the volumes"),
                    }
                    workers.failing_pods = failing.await;
                }
                Err(error) => self.refusal = Some(runtime::failure::message(&error)),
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
        let mut found = Vec::from_iter(self.outage());
        found.extend(self.servers.members.iter().filter_map(|member| self.server_finding(member)));
        for certificate in self.certificates.iter().filter(|certificate| certificate.state != "ok") {
            let health = if certificate.state == "expired" { Health::Degraded } else { Health::Healthy };
            let fix = if certificate.next_renewal.is_some() {
                "kontiki cert rotate"
            } else {
                "kontiki cert rotate-ca"
            };
            found.push(finding(
                health,
                format!("the certificate of {} expires {:.0}", certificate.identity, certificate.expires),
                fix,
            ));
        }
        found.extend(self.backup_finding(now));
        found.extend(self.limit_findings());
        found.extend(self.unreadable.iter().flat_map(unreadable_findings));
        found.extend(self.volumes.findings(self.backups.schedule.is_some(), now));
        found.extend(self.content_findings());
        found.extend(self.workers.iter().flat_map(Workers::findings));
        found.sort_by_key(|finding| std::cmp::Reverse(finding.health));
        found
    }

    /// Like pods, manifests belong to the users of the cluster, and do not change its health.
    fn content_findings(&self) -> impl Iterator<Item = Finding> {
        let manifests = self.manifests.iter().flat_map(|FileState { file, findings, .. }| {
            findings
                .iter()
                .map(move |(what, fix)| finding(Health::Healthy, format!("manifest {file}: {what}"), *fix))
        });
        let ingresses = self.ingresses.iter().map(|(what, fix)| finding(Health::Healthy, what.clone(), *fix));
        manifests.chain(ingresses).chain(self.unused_dns.iter().map(|what| {
            finding(Health::Healthy, format!("coredns-custom: {what}"), "see docs/operate/dns.md")
        }))
    }

    /// Whether the cluster can commit a write, as far as the asked server knows.
    fn can_write(&self) -> bool {
        self.servers.may_fail().is_some()
            && self.store.as_ref().is_none_or(|store| store["hasQuorum"] != false)
    }

    /// Why the asked server cannot serve the API.
    fn outage(&self) -> Option<Finding> {
        let (what, fix) = match &self.refusal {
            _ if self.servers.may_fail().is_none() => {
                ("this server reaches no majority of the servers".to_owned(), RECOVER)
            }
            _ if self.workers.is_some() => return None,
            _ if !self.can_write() => (
                "this server reaches a majority of the servers, but has no contact with a leader".to_owned(),
                "an election takes some seconds; if it lasts, check that each server reaches the peer port of each other",
            ),
            Some(refusal) => (format!("cannot list nodes and pods: {refusal}"), LOG),
            None => (format!("the API has not listed nodes and pods within {API_ANSWER_MAX:?}"), LOG),
        };
        Some(finding(Health::Unavailable, what, fix))
    }

    fn server_finding(&self, member: &ListedMember) -> Option<Finding> {
        let label = member.label();
        if member.reachable == Some(false) {
            let fix = match self.can_write() {
                true => format!(
                    "start or connect it; if it is lost: kontiki member remove {}",
                    self.servers.handle(member)
                ),
                false => "start it, or repair the network to it".to_owned(),
            };
            let found = finding(Health::Degraded, format!("server {label} is unreachable"), fix);
            return Some(Finding { server: member.name.clone(), ..found });
        }
        member.behind.filter(|behind| *behind >= BEHIND_MAX).map(|behind| {
            let what = format!("server {label} lacks {behind} entries of the log");
            finding(Health::Degraded, what, "check its disk and network: kontiki check")
        })
    }

    fn limit_findings(&self) -> Vec<Finding> {
        let skewed = self
            .servers
            .members
            .iter()
            .filter(|member| member.skew_ms.is_some_and(|ms| ms.unsigned_abs() > SKEW_MS_MAX));
        let clock = |member: &ListedMember| {
            let what = format!(
                "the clock of server {} differs by {} ms",
                member.label(),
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
        skewed.map(clock).chain(memory).chain(self.store.as_ref().and_then(host_memory_finding)).collect()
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

/// Only a warning: the server works until the memory is used up.
fn host_memory_finding(store: &json_tree::Value) -> Option<Finding> {
    let memory = Some(&store["memory"]).filter(|memory| memory["isShort"] == true)?;
    let percent = (memory["processBytes"].as_u64()? * 100).checked_div(memory["hostBytes"].as_u64()?)?;
    let what =
        format!("server {} takes {percent} % of the memory that its host allows", store["host"].as_str()?);
    Some(finding(Health::Healthy, what, "add memory, or delete objects: kontiki top objects"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::Role;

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
            let member = |letter| ListedMember {
                id: String::new(),
                name: None,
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

    /// The findings for servers that are reachable or not, with whether the asked one has contact with a leader.
    fn advice(reachable: &[bool], has_leader: bool) -> String {
        let member = |(reachable, number): (&bool, u8)| json!({"id": number.to_string(), "name": format!("s{number}"), "address": format!("h{number}:1"), "role": "voter", "reachable": reachable});
        let members: Value = reachable.iter().zip(1..).map(member).collect();
        let facts = Facts {
            servers: Membership { members: json_tree::from_value(members).expect("valid") },
            workers: has_leader.then(Workers::default),
            store: Some(json!({"hasQuorum": has_leader})),
            ..Facts::default()
        };
        let findings = facts.findings(Timestamp::UNIX_EPOCH);
        let urgent = findings.iter().filter(|finding| finding.health != Health::Healthy);
        urgent.map(|Finding { what, fix, .. }| format!("{what} -> {fix}\n")).collect()
    }

    #[test]
    fn a_removal_is_recommended_only_if_it_can_work() {
        let degraded = advice(&[true, true, false], true);
        assert_eq!(
            degraded,
            "server s3 (h3:1) is unreachable -> start or connect it; if it is lost: kontiki member remove s3\n"
        );
        let (minority, leaderless) =
            (advice(&[true, false, false], false), advice(&[true, true, false], false));
        assert!(minority.contains("kontiki recover"), "{minority}");
        assert!(leaderless.contains("no contact with a leader"), "{leaderless}");
        assert!(!leaderless.contains("recover"), "{leaderless}");
        for text in [minority, leaderless] {
            assert!(!text.contains("member remove") && !text.contains("does not answer"), "{text}");
        }
    }

    #[test]
    fn a_pod_that_is_pending_because_it_fails_is_listed_once() {
        let pod =
            |name: &str| UnhealthyObject { namespace: "n".into(), name: name.into(), reason: "r".into() };
        let workers = Workers {
            pending_pods: vec![pod("a"), pod("b")],
            failing_pods: Some(vec![pod("b")]),
            ..Workers::default()
        };
        let found: Vec<String> = workers.findings().into_iter().map(|finding| finding.what).collect();
        assert_eq!(found, ["pod n/b keeps failing: r", "pod n/a is pending: r"]);
    }

    #[test]
    fn a_server_that_fills_its_host_is_named() {
        let found = |is_short: bool| {
            let memory = json_tree::json!({"processBytes": 8, "hostBytes": 10, "isShort": is_short});
            host_memory_finding(&json_tree::json!({"host": "a", "memory": memory}))
                .map(|finding| finding.what)
        };
        assert_eq!(found(true).as_deref(), Some("server a takes 80 % of the memory that its host allows"));
        assert_eq!(found(false), None);
    }
}
