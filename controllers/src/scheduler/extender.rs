//! Asks extenders: HTTP servers that reject and score nodes, approve evictions, or bind pods.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api_objects::tree::str_at;
use controller_runtime::{Client, failure};
use futures::future::BoxFuture;
use json_tree::{Value, json};

use super::cycle::{CandidateNodes, ExtenderResults};
use super::victims::PreemptionVictims;
use super::view::Pod;
use crate::resources;

/// The highest score of an extender. It counts as 100 points of a plugin.
const SCORE_MAX: i64 = 10;

/// The connection to one extender.
pub trait ExtenderTransport: std::fmt::Debug + Send + Sync {
    /// Posts a JSON document to the path `verb` below the extender's URL, and returns the answer.
    fn post<'a>(&'a self, verb: &'a str, body: &'a Value) -> BoxFuture<'a, Result<Value, String>>;
}

/// Creates the transport for an entry of `extenders` in the configuration.
pub type ExtenderConnector = dyn Fn(&Value) -> Result<Arc<dyn ExtenderTransport>, String>;

/// An extender. The verb of a call that it does not offer is empty.
#[derive(Debug, Clone)]
pub(super) struct SchedulerExtender {
    pub(super) url: String,
    pub(super) transport: Arc<dyn ExtenderTransport>,
    pub(super) filter: String,
    pub(super) prioritize: String,
    pub(super) preempt: String,
    pub(super) bind: String,
    pub(super) weight: i64,
    pub(super) timeout: Duration,
    /// Whether it gets names instead of objects.
    pub(super) knows_nodes: bool,
    /// Whether pods are scheduled while it fails.
    pub(super) is_ignorable: bool,
    /// If there are any, it is asked only about pods that request one of them.
    pub(super) resources: Vec<String>,
}

/// Asks the extenders, in their order, about what the scheduler would choose from.
pub(super) async fn advise(
    extenders: &[&SchedulerExtender],
    client: &Client,
    pod: &Pod,
    survey: CandidateNodes,
) -> Result<ExtenderResults, String> {
    let mut advice = ExtenderResults {
        scores: survey.nodes.into_iter().map(|node| (node, 0)).collect(),
        rejected: BTreeMap::new(),
        victims: survey.victims,
    };

    let pod = whole(client, pod).await?;

    for extender in extenders {
        let asked = if advice.scores.is_empty() {
            extender.review(client, &pod, &mut advice.victims).await
        } else {
            extender.reject(client, &pod, &mut advice).await
        };

        match asked {
            Err(error) if extender.is_ignorable => {
                tracing::warn!(url = extender.url, error, "skipping failed extender")
            }
            asked => asked?,
        }
    }

    for extender in extenders {
        if let Err(error) = extender.score(client, &pod, &mut advice).await {
            tracing::warn!(
                url = extender.url,
                error,
                "ignoring the scores of a failed extender"
            );
        }
    }

    Ok(advice)
}

impl SchedulerExtender {
    pub(super) fn is_interested(&self, pod: &Pod) -> bool {
        let mut containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);

        self.resources.is_empty()
            || containers.any(|container| {
                self.resources
                    .iter()
                    .any(|name| container.resources.requests.contains_key(name))
            })
    }

    pub(super) async fn bind(&self, pod: &Pod, node: &str) -> Result<(), String> {
        let pod = &pod.metadata;

        let body =
            json!({ "PodName": pod.name, "PodNamespace": pod.namespace, "PodUID": pod.uid, "Node": node });

        self.post(&self.bind, &body).await.map(drop)
    }

    async fn reject(&self, client: &Client, pod: &Value, advice: &mut ExtenderResults) -> Result<(), String> {
        if self.filter.is_empty() {
            return Ok(());
        }

        let answer = self
            .post(&self.filter, &self.arguments(client, pod, advice).await?)
            .await?;

        let names = items(field(&answer, "NodeNames")).filter_map(Value::as_str);

        let objects =
            items(field(field(&answer, "Nodes"), "items")).map(|node| str_at(node, "metadata.name"));

        let kept: std::collections::BTreeSet<&str> = names.chain(objects).collect();

        for (node, _) in advice
            .scores
            .extract_if(.., |node, _| !kept.contains(node.as_str()))
        {
            let reason = ["FailedAndUnresolvableNodes", "FailedNodes"]
                .iter()
                .find_map(|list| field(&answer, list)[&node].as_str());

            advice.rejected.insert(
                node,
                reason
                    .unwrap_or("node(s) were rejected by an extender")
                    .to_owned(),
            );
        }

        Ok(())
    }

    async fn score(&self, client: &Client, pod: &Value, advice: &mut ExtenderResults) -> Result<(), String> {
        if self.prioritize.is_empty() || advice.scores.len() < 2 {
            return Ok(());
        }

        let answer = self
            .post(&self.prioritize, &self.arguments(client, pod, advice).await?)
            .await?;

        for entry in items(&answer) {
            if let Some(sum) = field(entry, "Host")
                .as_str()
                .and_then(|node| advice.scores.get_mut(node))
            {
                let score = field(entry, "Score").as_i64().unwrap_or(0);
                *sum = sum.saturating_add(score.saturating_mul(self.weight * (100 / SCORE_MAX)));
            }
        }

        Ok(())
    }

    /// Keeps the evictions that the extender approves.
    async fn review(
        &self,
        client: &Client,
        pod: &Value,
        candidates: &mut Vec<Arc<PreemptionVictims>>,
    ) -> Result<(), String> {
        if self.preempt.is_empty() || candidates.is_empty() {
            return Ok(());
        }

        let mut body = json!({ "Pod": pod });

        let list = if self.knows_nodes {
            "NodeNameToMetaVictims"
        } else {
            "NodeNameToVictims"
        };

        for victims in candidates.iter() {
            let mut pods = Vec::new();

            for pod in &victims.pods {
                pods.push(if self.knows_nodes {
                    json!({ "UID": pod.metadata.uid })
                } else {
                    whole(client, pod).await?
                });
            }

            body[list][&victims.node] = json!({ "Pods": pods, "NumPDBViolations": victims.violations });
        }

        let answer = self.post(&self.preempt, &body).await?;

        candidates.retain_mut(|victims| {
            let approved = field(&field(&answer, "NodeNameToMetaVictims")[&victims.node], "Pods");

            Arc::make_mut(victims)
                .pods
                .retain(|pod| items(approved).any(|one| *field(one, "UID") == pod.metadata.uid));

            !victims.pods.is_empty()
        });

        Ok(())
    }

    async fn arguments(
        &self,
        client: &Client,
        pod: &Value,
        advice: &ExtenderResults,
    ) -> Result<Value, String> {
        if self.knows_nodes {
            return Ok(json!({ "Pod": pod, "NodeNames": advice.scores.keys().collect::<Vec<_>>() }));
        }

        let mut nodes = Vec::<Value>::new();

        for name in advice.scores.keys() {
            nodes.push(
                client
                    .get(&resources::NODES, "", name)
                    .await
                    .map_err(|error| failure::message(&error))?,
            );
        }

        Ok(json!({ "Pod": pod, "Nodes": { "metadata": {}, "items": nodes } }))
    }

    async fn post(&self, verb: &str, body: &Value) -> Result<Value, String> {
        let answer = tokio::time::timeout(self.timeout, self.transport.post(verb, body)).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("no response within {:?}", self.timeout)));

        let answer =
            answer.map_err(|why| format!("failed {verb} with extender at URL {}: {why}", self.url))?;

        match field(&answer, "Error").as_str() {
            None | Some("") => Ok(answer),
            Some(error) => Err(error.to_owned()),
        }
    }
}

/// The snapshot has only the fields that the scheduler reads.
async fn whole(client: &Client, pod: &Pod) -> Result<Value, String> {
    let read = client
        .get(&resources::PODS, &pod.metadata.namespace, &pod.metadata.name)
        .await;

    read.map_err(|error| failure::message(&error))
}

/// Go reads the names of fields in any case, and extenders rely on that.
fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();

    fields
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map_or(&Value::Null, |(_, value)| value)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
