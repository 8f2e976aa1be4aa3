//! Finds the nodes whose agents this server cannot reach, so that logs and exec fail. One status connects to a bounded number of
//! nodes; in a larger cluster, each continues where the last one has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use controller_runtime::ObjectPath;
use futures::future::join_all;
use http_body_util::{BodyExt as _, Limited};
use json_tree::Value;
use netproxy::views::{NODES, UntypedObject, text};
use parking_lot::{Mutex, MutexGuard};

use super::outcome::{CheckOutput, FindingObject, GRACE, quoted};
use super::sources::{CheckError, CheckSources, has_lasted, is_ready, is_simulated};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

/// Nodes for one status. Half of them may be those that have failed before.
const PROBES_MAX: usize = 50;
const ANSWER_MAX: Duration = Duration::from_secs(4);
/// The pause after a refusal. An agent that restarts, or whose tunnel moves to another server, is back within [`ANSWER_MAX`].
const RETRY: Duration = Duration::from_millis(500);
/// A node that has answered is not asked again for this time.
const REUSED_FOR: Duration = Duration::from_secs(20);
/// After this time, a result says nothing about a node.
const KEPT_FOR: Duration = Duration::from_mins(10);
const BODY_BYTES_MAX: usize = 4096;

/// The last result for each node, with its time.
#[derive(Default)]
pub(super) struct AgentProbes(Mutex<AgentProbeResults>);

type AgentProbeResults = BTreeMap<String, (Instant, Option<String>)>;

pub(super) async fn check(sources: &CheckSources, probes: &AgentProbes) -> Result<CheckOutput, CheckError> {
    let renewals = sources.renewals().await?;
    let now = sources.now();

    // A new node waits for its certificate, and a silent one has its own finding. The nodes of other programs may have no agent.
    let is_expected = |node: &&UntypedObject| {
        let renewal = renewals.get(&node.metadata.name);

        is_ready(node)
            && !is_simulated(node)
            && text(&node.status["nodeInfo"]["kubeletVersion"]).contains("kontiki")
            && has_lasted(node.metadata.creation_timestamp, GRACE, now)
            && renewal.is_some_and(|renewal| !renewal.is_overdue(now))
    };

    let nodes: Vec<_> = sources.nodes().await?.iter().filter(is_expected).collect();
    let names: BTreeSet<_> = nodes.iter().map(|node| node.metadata.name.as_str()).collect();
    let due = due(&mut probes.results(), &names, Instant::now());
    let failures = join_all(due.iter().map(|name| failure(&sources.client, name))).await;
    let mut results = probes.results();

    results.extend(
        due.into_iter()
            .zip(failures)
            .map(|(name, failure)| (name, (Instant::now(), failure))),
    );

    let unreachable = nodes.iter().filter_map(|node| {
        let why = results.get(&node.metadata.name)?.1.as_ref()?;
        let state = format!("cannot be reached for logs and exec: {}", quoted(why));
        let fix = "start its process, and open its port 10250 for the servers; on its host: kontiki check";

        // The node of a server that is away is Ready for a while longer.
        let needs = vec![format!("server/{}", node.metadata.name)];

        let finding =
            FindingObject::new("node", &node.metadata).finding(FindingName::NodeUnreachable, state, fix);

        Some(HealthFinding { needs, ..finding })
    });

    let unprobed = names.iter().filter(|name| !results.contains_key(**name)).count();

    let unprobed = (unprobed > 0).then(|| {
        let what = format!("this server has not tried to reach {unprobed} nodes for logs and exec recently");

        HealthFinding::new(
            FindingName::NodesNotProbed,
            "",
            what,
            format!("ask again: each status tries {PROBES_MAX} more"),
        )
    });

    Ok(CheckOutput::of(unreachable.chain(unprobed)))
}

impl AgentProbes {
    fn results(&self) -> MutexGuard<'_, AgentProbeResults> {
        self.0.lock()
    }
}

/// Forgets old results, and selects the nodes whose results are the oldest.
fn due(results: &mut AgentProbeResults, names: &BTreeSet<&str>, now: Instant) -> Vec<String> {
    results.retain(|name, (at, _)| names.contains(name.as_str()) && now.duration_since(*at) < KEPT_FOR);
    let mut oldest: Vec<_> = names.iter().map(|name| (results.get(*name), *name)).collect();
    oldest.sort_by_key(|(result, _)| result.map(|(at, _)| *at));

    let (failed, mut others): (Vec<_>, Vec<_>) = oldest
        .into_iter()
        .partition(|(result, _)| result.is_some_and(|(_, failure)| failure.is_some()));

    others.retain(|(result, _)| result.is_none_or(|(at, _)| now.duration_since(*at) >= REUSED_FOR));
    let share = PROBES_MAX - others.len().min(PROBES_MAX / 2);

    failed
        .into_iter()
        .take(share)
        .chain(others)
        .take(PROBES_MAX)
        .map(|(_, name)| name.to_owned())
        .collect()
}

/// Why the agent of a node does not answer.
async fn failure(client: &kube::Client, node: &str) -> Option<String> {
    let mut last = format!("no response within {ANSWER_MAX:?}");

    let asking = async {
        while let Err(error) = ask(client, node).await {
            last = error.to_string();
            tokio::time::sleep(RETRY).await;
        }
    };

    let has_failed = tokio::time::timeout(ANSWER_MAX, asking).await.is_err();
    has_failed.then_some(last)
}

/// Why one request for the health endpoint of an agent has failed.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error(transparent)]
    Build(http::Error),
    #[error(transparent)]
    Send(kube::Error),
    /// The message of the Status with which the API server has answered.
    #[error("{0}")]
    Refused(String),
    #[error("status {0}")]
    Status(http::StatusCode),
}

async fn ask(client: &kube::Client, node: &str) -> Result<(), ProbeError> {
    let request = http::Request::get(NODES.path(ObjectPath::cluster(node).subresource("proxy")) + "/healthz")
        .body(kube::client::Body::empty());

    let response = client.send(request.map_err(ProbeError::Build)?).await;
    let (head, body) = response.map_err(ProbeError::Send)?.into_parts();

    // The node decides how long its response is.
    let body = Limited::new(body, BODY_BYTES_MAX)
        .collect()
        .await
        .ok()
        .map(|body| body.to_bytes());

    if head.status.is_success() {
        return Ok(());
    }

    let status: Value = body
        .and_then(|body| serde_json::from_slice(&body).ok())
        .unwrap_or_default();

    match status["message"].as_str() {
        Some(message) => Err(ProbeError::Refused(message.to_owned())),
        None => Err(ProbeError::Status(head.status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_status_asks_few_nodes_and_all_get_their_turn() {
        let all: Vec<_> = (0..500).map(|number| format!("n{number:04}")).collect();
        let names = all.iter().map(String::as_str).collect();
        let mut results = AgentProbeResults::new();
        let now = Instant::now();

        for round in 0..11 {
            let due = due(&mut results, &names, now);
            assert!(due.len() <= PROBES_MAX && due[0] == "n0000", "{round} {due:?}");

            results.extend(
                due.into_iter()
                    .map(|name| (name.clone(), (now, (name == "n0000").then(String::new)))),
            );
        }

        assert_eq!(results.len(), all.len());
    }
}
