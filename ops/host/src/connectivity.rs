//! Tests the network of a cluster with pods that need no registry: between all nodes, or on the node of this host.
//!
//! [`group`] runs test pods on several nodes through the API. [`own`] asks the node agent of this host to run one. [`report`] turns
//! the results into findings with a cause and a fix.

mod group;
mod own;
mod report;

use std::collections::BTreeMap;
use std::time::Duration;

use command::failure::{Failure, FailureCode};
use controller_runtime::{Client, ResourceType, failure};
use futures::{StreamExt as _, stream};
use json_tree::Value;
use netproxy::views::text;
use nodeagent::check::{CheckPodState, unready};
use tokio_util::sync::CancellationToken;

pub use own::after_install;
pub use report::{ConnectivityFinding, verdict};

/// Nodes that all test each other. The errors of all steps of a pod must fit into its termination message.
const GROUP_MAX: usize = 16;
/// Groups that run at the same time. A group has two pods and one Service for each node.
const GROUPS_MAX: usize = 4;
static NODES: ResourceType = ResourceType::cluster("", "v1", "nodes", "Node");
/// How long a request may take.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// How long a check waits.
#[derive(Clone, Copy, Debug)]
pub struct ConnectivityTimeouts {
    /// The time that a test pod has to start.
    pub start: Duration,
    /// The time during which a test pod repeats a step that fails.
    pub retry: Duration,
}

/// Checks the named nodes, or all. When `stop` is cancelled, the check removes its objects and fails.
///
/// # Errors
/// The API does not answer or refuses an object, a named node does not exist, or the check was interrupted.
pub async fn check(
    client: &Client,
    named: &[String],
    limits: ConnectivityTimeouts,
    stop: &CancellationToken,
) -> Result<Vec<ConnectivityFinding>, Failure> {
    let listing = stop.run_until_cancelled(request(
        "cannot list the nodes",
        client.list::<Value>(&NODES, "", &[]),
    ));

    let (ready, mut results) = select(&listing.await.ok_or_else(interrupted)??.items, named)?;

    // The first failure ends the other groups too.
    let stop = &stop.child_token();

    let run = |nodes| async move {
        group::run(client, nodes, limits, stop)
            .await
            .inspect_err(|_| stop.cancel())
    };

    let outcomes: Vec<_> = stream::iter(groups(&ready))
        .map(run)
        .buffer_unordered(GROUPS_MAX)
        .collect()
        .await;

    // Groups that end because of another one say that they were interrupted.
    let failures = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());

    if let Some(failure) = failures.min_by_key(|failure| failure.code()) {
        return Err(failure.clone());
    }

    results.extend(outcomes.into_iter().flatten().flatten());
    let mut by_node: BTreeMap<String, Vec<CheckPodState>> = BTreeMap::new();

    for (node, state) in results {
        by_node.entry(node).or_default().push(state);
    }

    Ok(by_node
        .into_iter()
        .flat_map(|(node, states)| report::findings(&node, states))
        .collect())
}

/// Nodes with the last state of their pods.
type ProbeStates = Vec<(String, CheckPodState)>;

/// The nodes that can run the pods, and why the others cannot.
fn select(nodes: &[Value], named: &[String]) -> Result<(Vec<String>, ProbeStates), Failure> {
    let name = |node: &Value| text(&node["metadata"]["name"]).to_owned();

    if let Some(unknown) = named
        .iter()
        .find(|named| nodes.iter().all(|node| name(node) != **named))
    {
        return Err(Failure::new(
            FailureCode::NotFound,
            format!("no such node in this cluster: {unknown}"),
        )
        .fix("list them with: kubectl get nodes"));
    }

    let mut ready = Vec::new();
    let mut others = Vec::new();

    for node in nodes
        .iter()
        .filter(|node| named.is_empty() || named.contains(&name(node)))
    {
        let runtime = text(&node["status"]["nodeInfo"]["containerRuntimeVersion"]);

        match unready(node) {
            Some(why) => others.push((name(node), CheckPodState::NotReady(why))),
            None if runtime.starts_with("containerd:") => ready.push(name(node)),
            None => others.push((
                name(node),
                CheckPodState::Unchecked(format!(
                    "only containerd can import the image of the test pod, and this node runs {runtime}"
                )),
            )),
        }
    }

    Ok((ready, others))
}

/// The first node is in every group, which connects the groups. The work grows with the number of nodes, not its square.
fn groups(nodes: &[String]) -> Vec<Vec<String>> {
    match nodes {
        [] => Vec::new(),
        [only] => vec![vec![only.clone()]],
        [first, others @ ..] => others
            .chunks(GROUP_MAX - 1)
            .map(|chunk| [std::slice::from_ref(first), chunk].concat())
            .collect(),
    }
}

fn interrupted() -> Failure {
    Failure::new(FailureCode::Interrupted, "the check was interrupted")
}

/// Waits for the answer of the API. `what` is the text of a failure.
async fn request<T>(what: &str, answer: impl Future<Output = Result<T, kube::Error>>) -> Result<T, Failure> {
    let unavailable = |why: String| {
        Failure::new(FailureCode::Unavailable, what)
            .why(why)
            .fix("see: kontiki status")
    };

    let answer = tokio::time::timeout(ANSWER_MAX, answer).await;

    answer.map_err(|_| unavailable(format!("no answer within {ANSWER_MAX:?}")))?.map_err(|error| match &error {
        kube::Error::Api(status) if status.code == 401 || failure::is_refusal(&error) => {
            Failure::new(FailureCode::Permission, what).why(&status.message).fix(
                "run the check as an administrator, and exempt namespaces with the label kontiki.local/check from admission policies",
            )
        }
        _ => unavailable(failure::message(&error)),
    })
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn every_node_is_in_a_small_group_with_the_first_one() {
        for (count, expected) in [(0, 0), (1, 1), (2, 1), (16, 1), (17, 2), (5000, 334)] {
            let nodes: Vec<String> = (0..count).map(|number| format!("{number:04}")).collect();
            let groups = groups(&nodes);
            assert_eq!(groups.len(), expected);

            assert!(
                groups
                    .iter()
                    .all(|group| group.len() <= GROUP_MAX && group[0] == nodes[0])
            );

            let members: std::collections::BTreeSet<String> = groups.into_iter().flatten().collect();
            assert_eq!(members.into_iter().collect::<Vec<_>>(), nodes);
        }
    }

    #[test]
    fn nodes_that_cannot_run_the_pods_are_reported() {
        let node = |name: &str, ready: &str, runtime: &str| {
            let conditions = json!([{"type": "Ready", "status": ready, "message": "why"}]);
            let status = json!({"conditions": conditions, "nodeInfo": {"containerRuntimeVersion": runtime}});
            json!({"metadata": {"name": name}, "status": status})
        };

        let nodes = [
            node("a", "True", "containerd://2"),
            node("b", "Unknown", ""),
            node("c", "True", "cri-o://1"),
        ];

        let (ready, others) = select(&nodes, &[]).expect("no names");
        assert_eq!(ready, ["a"]);

        assert!(
            matches!(
                &others[..],
                [(_, CheckPodState::NotReady(_)), (_, CheckPodState::Unchecked(_))]
            ),
            "{others:?}"
        );

        assert_eq!(
            select(&nodes, &["a".into()]).expect("a known name"),
            (ready, Vec::new())
        );

        assert_eq!(
            select(&nodes, &["d".into()]).expect_err("unknown").code(),
            FailureCode::NotFound as u8
        );
    }
}
