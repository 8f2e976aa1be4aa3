//! Turns the results of the pods into findings: the step that failed, its cause, and the fix.

use std::collections::BTreeSet;
use std::fmt;

use command::failure::{Failure, FailureCode};
use command::terminal::line;
use nodeagent::check::{CheckPodState, NetworkCheckKind, NetworkCheckStep};
use serde::Serialize;

use crate::finding::HostCheckResult;

/// Failed targets that a message names.
const NAMED_MAX: usize = 3;

/// What the check has found about a node.
#[derive(Debug, Serialize)]
pub struct ConnectivityFinding {
    node: String,
    #[serde(flatten)]
    pub(super) finding: crate::finding::HostFinding,
    /// The nodes whose pods or Services were not reached.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    peers: BTreeSet<String>,
}

impl fmt::Display for ConnectivityFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.finding.fmt(f)
    }
}

/// The findings about a node, from its result in each of its groups.
pub(super) fn findings(node: &str, states: Vec<CheckPodState>) -> Vec<ConnectivityFinding> {
    let about = |finding| ConnectivityFinding {
        node: node.to_owned(),
        finding,
        peers: BTreeSet::new(),
    };

    let fail = |step, what: &str, why: &str, fix: String| {
        vec![about(crate::finding::HostFinding::fail(
            step,
            format!("{node}: {what}: {}", line(why)),
            fix,
        ))]
    };

    let log = format!(
        "check that the service kontiki runs on {node}, and read its log there: journalctl -u kontiki"
    );

    let mut failures = Vec::new();
    let mut unchecked = None;

    for state in states {
        match state {
            CheckPodState::Ended(more) => failures.extend(more),
            CheckPodState::Unchecked(why) => unchecked = Some(why),
            CheckPodState::NotReady(why) => return fail("node", "the node is not Ready", &why, log),
            CheckPodState::Starting(why) if !why.is_empty() => {
                return fail("pod", "a pod does not start", &why, log);
            }
            CheckPodState::Starting(_) => {
                return fail(
                    "pod",
                    "a pod does not start",
                    "the node reports no reason in time",
                    log,
                );
            }
            CheckPodState::Running => {
                return fail(
                    "pod",
                    "a pod does not finish",
                    "the node reports no result in time",
                    log,
                );
            }
            CheckPodState::Broken(why) => return fail("pod", "a pod cannot run", &why, log),
        }
    }

    match unchecked {
        _ if !failures.is_empty() => of_steps(node, failures),
        Some(why) => {
            let fix = "change that, and then run: kontiki check cluster";

            vec![about(crate::finding::HostFinding::warn(
                "pod",
                format!("{node}: not checked: {why}"),
                fix,
            ))]
        }
        None => vec![about(crate::finding::HostFinding::ok(
            "pod",
            format!("{node}: a pod resolved names and reached Services"),
        ))],
    }
}

/// One finding for each kind of step, without the failures that follow from another one.
fn of_steps(node: &str, mut failures: Vec<(NetworkCheckStep, String)>) -> Vec<ConnectivityFinding> {
    let unreached: BTreeSet<String> = failures
        .iter()
        .filter(|(step, _)| step.kind == NetworkCheckKind::Pod)
        .map(|(step, _)| step.peer.clone())
        .collect();

    failures.retain(|(step, _)| step.kind != NetworkCheckKind::Service || !unreached.contains(&step.peer));
    failures.sort_by_key(|(step, _)| step.kind);

    let of_kind = |failures: &[(NetworkCheckStep, String)]| {
        let peers: BTreeSet<String> = failures
            .iter()
            .filter(|(step, _)| matches!(step.kind, NetworkCheckKind::Pod | NetworkCheckKind::Service))
            .map(|(step, _)| step.peer.clone())
            .collect();

        let (name, what, fix) = advice(failures[0].0.kind, node, peers.contains(node));

        let target = |(step, error): &(NetworkCheckStep, String)| match peers.contains(&step.peer) {
            true => format!("{} on {} ({})", step.target, step.peer, line(error)),
            false => format!("{} ({})", step.target, line(error)),
        };

        let mut targets: Vec<String> = failures.iter().take(NAMED_MAX).map(target).collect();

        targets
            .extend((failures.len() > NAMED_MAX).then(|| format!("and {} more", failures.len() - NAMED_MAX)));

        let finding = crate::finding::HostFinding::fail(
            name,
            format!("{node}: a pod cannot {what} {}", targets.join(", ")),
            fix,
        );

        ConnectivityFinding {
            node: node.to_owned(),
            finding,
            peers,
        }
    };

    failures
        .chunk_by(|a, b| a.0.kind == b.0.kind)
        .map(of_kind)
        .collect()
}

/// The name of a step, what it does, and the fix. `is_own` says that a pod on the same node was not reached either.
fn advice(kind: NetworkCheckKind, node: &str, is_own: bool) -> (&'static str, &'static str, String) {
    match kind {
        NetworkCheckKind::Pod if is_own => {
            ("network", "reach the pod", format!("let the firewall of {node} forward the packets of pods; see: nft list ruleset"))
        }
        NetworkCheckKind::Pod => (
            "network",
            "reach the pod",
            "let the firewalls of the hosts and between them pass the packets of pods; if the network drops foreign addresses, \
             as clouds do, use --cni vxlan and open its UDP port; if large packets are lost, give all hosts the same MTU"
                .to_owned(),
        ),
        NetworkCheckKind::Service => (
            "service",
            "reach the Service",
            format!("the pod behind it answers, so the service proxy of {node} is at fault; see its log: journalctl -u kontiki"),
        ),
        NetworkCheckKind::Api => (
            "api",
            "reach the Service kubernetes at",
            format!(
                "let the firewalls of {node} and of the servers pass connections from pods to the port of the API; \
                 the log of the service proxy is in: journalctl -u kontiki"
            ),
        ),
        NetworkCheckKind::Name => (
            "dns",
            "resolve",
            format!(
                "let the firewall of {node} accept UDP and TCP from pods on port {}, where the node answers for the cluster DNS",
                kontiki_cluster::node::DNS_PORT
            ),
        ),
    }
}

/// Succeeds if no step has failed and at least one node was checked.
///
/// # Errors
/// The first step that failed.
pub fn verdict(findings: &[ConnectivityFinding]) -> Result<(), Failure> {
    let with = |result| {
        findings
            .iter()
            .map(|one| &one.finding)
            .find(move |finding| finding.result == result)
    };

    match (with(HostCheckResult::Fail), with(HostCheckResult::Ok)) {
        (Some(first), _) => Err(Failure::new(
            FailureCode::Degraded,
            format!("the step `{}` failed", first.check),
        )
        .why(&first.message)
        .fix(first.fix.clone().unwrap_or_default())),
        (None, Some(_)) => Ok(()),
        (None, None) if findings.is_empty() => Err(Failure::new(
            FailureCode::Degraded,
            "the cluster has no node to check",
        )
        .fix("add one with: kontiki install agent")),
        (None, None) => {
            Err(Failure::new(FailureCode::Degraded, "no node could be checked").fix("follow the fixes above"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(failures: &[(NetworkCheckKind, &str)]) -> CheckPodState {
        let failure = |(kind, peer): &(NetworkCheckKind, &str)| {
            (
                NetworkCheckStep {
                    kind: *kind,
                    peer: (*peer).to_owned(),
                    target: "T".into(),
                    expected: String::new(),
                },
                "E".to_owned(),
            )
        };

        CheckPodState::Ended(failures.iter().map(failure).collect())
    }

    fn check(states: Vec<CheckPodState>, expected: &[&str], code: u8) {
        let findings = findings("a", states);

        let lines: Vec<String> = findings
            .iter()
            .map(|one| format!("{} {}", one.finding.check, one.finding.message))
            .collect();

        assert_eq!(lines, expected);
        assert_eq!(verdict(&findings).err().map_or(0, |failure| failure.code()), code);
    }

    #[test]
    fn findings_name_the_step_and_leave_out_its_consequences() {
        check(
            vec![ended(&[]), ended(&[])],
            &["pod a: a pod resolved names and reached Services"],
            0,
        );

        check(
            vec![
                ended(&[
                    (NetworkCheckKind::Name, "b"),
                    (NetworkCheckKind::Service, "b"),
                    (NetworkCheckKind::Pod, "b"),
                ]),
                ended(&[(NetworkCheckKind::Service, "c")]),
            ],
            &[
                "network a: a pod cannot reach the pod T on b (E)",
                "service a: a pod cannot reach the Service T on c (E)",
                "dns a: a pod cannot resolve T (E)",
            ],
            3,
        );

        check(
            vec![ended(&[(NetworkCheckKind::Name, ""); 5])],
            &["dns a: a pod cannot resolve T (E), T (E), T (E), and 2 more"],
            3,
        );

        check(
            vec![ended(&[]), CheckPodState::Starting("no plugin".into())],
            &["pod a: a pod does not start: no plugin"],
            3,
        );

        check(
            vec![CheckPodState::NotReady("off".into())],
            &["node a: the node is not Ready: off"],
            3,
        );

        check(
            vec![CheckPodState::Unchecked("full".into())],
            &["pod a: not checked: full"],
            3,
        );

        assert!(verdict(&[]).is_err());
    }
}
