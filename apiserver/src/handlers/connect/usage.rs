//! metrics.k8s.io: the current usage of nodes and pods, for `kubectl top` and autoscalers. Each request reads it from the
//! node agents.
//!
//! A group of custom resources with this name replaces it.
//!
//! Upstream: `k8s.io/metrics/pkg/apis/metrics/v1beta1`.

use super::location::agent;
use crate::filters::metrics::trends::{NODES_MAX, NodeUsage};
use crate::handlers::registry::propose::linearizable;
use crate::resources::encoding::negotiate::PLAIN;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::request::options::ListOptions;
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use axum::body::Body;
use futures::StreamExt as _;
use http::Request;
use json_tree::json;
use kinds::tree;
use mvcc::Entry;
use schema::Tree;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) const GROUP: &str = "metrics.k8s.io";
pub(crate) const VERSION: &str = "v1beta1";
const SUMMARY: &str = "/stats/summary?only_cpu_and_memory=true";
/// Without the pods. A kubelet ignores the parameter.
const NODE_SUMMARY: &str = "/stats/summary?only_cpu_and_memory=true&only_node=true";
/// Number of agents that are asked at the same time for one request.
const AGENTS_MAX: usize = 50;
/// Time after which an agent's node is left out, so that a silent node does not delay the others.
const ANSWER_SECONDS_MAX: u64 = 5;
/// Time over which the agents measure the use of CPU.
const WINDOW: &str = "10s";

/// Whether this server answers for the group.
pub(crate) fn is_served(context: &RequestContext) -> bool {
    context.server.config.resource_metrics && !context.catalog.has_group(GROUP)
}

/// The served versions, starting with the preferred one. They have the same fields.
pub(crate) fn versions(context: &RequestContext) -> &'static [&'static str] {
    if context.catalog.gates.is_preview {
        &["v1", VERSION]
    } else {
        &[VERSION]
    }
}

/// The resources of the group as name, kind and scope.
pub(crate) const RESOURCES: [(&str, &str, bool); 2] =
    [("nodes", "NodeMetrics", false), ("pods", "PodMetrics", true)];

/// Answers a request for the group.
pub(crate) async fn serve(context: &RequestContext) -> ApiResult<ApiResponse> {
    let info = &context.info;

    let known = RESOURCES
        .iter()
        .find(|(name, ..)| *name == info.resource && info.subresource.is_empty());

    let (_, kind, namespaced) = known
        .filter(|_| versions(context).contains(&info.version.as_str()))
        .ok_or(ApiError::NoSuchResource)?;

    if !matches!(info.verb.as_str(), "get" | "list") {
        return Err(ApiError::MethodNotAllowed);
    }

    let objects = chosen(context).await?;

    let node_of = |object: &Tree| {
        let path = if *namespaced {
            "spec.nodeName"
        } else {
            "metadata.name"
        };

        tree::str_at(object, path).to_owned()
    };

    let nodes: BTreeSet<String> = objects
        .iter()
        .map(node_of)
        .filter(|node| !node.is_empty())
        .collect();

    let asked = futures::stream::iter(nodes).map(|node| async move {
        let summary = summary(context, &node, if *namespaced { SUMMARY } else { NODE_SUMMARY }).await?;
        Some((node, summary))
    });

    let summaries: BTreeMap<String, Tree> = asked
        .buffer_unordered(AGENTS_MAX)
        .filter_map(std::future::ready)
        .collect()
        .await;

    let items = objects.iter().filter_map(|object| {
        let summary = summaries.get(&node_of(object))?;

        if *namespaced {
            pod_metrics(object, summary)
        } else {
            node_metrics(object, summary)
        }
    });

    let mut items = items.collect::<Vec<Tree>>();
    let api_version = format!("{GROUP}/{}", info.version);

    items
        .iter_mut()
        .for_each(|item| item["apiVersion"] = api_version.as_str().into());

    if info.path_name.is_empty() {
        let list = json!({
            "kind": format!("{kind}List"),
            "apiVersion": api_version,
            "metadata": {},
            "items": items,
        });

        return Ok(reply::tree(200, PLAIN, &list));
    }

    let one = items.pop().ok_or_else(|| {
        let resource = GroupResource::new(GROUP, info.resource.as_str());
        ApiError::not_found(&resource, &info.path_name)
    })?;

    Ok(reply::tree(200, PLAIN, &one))
}

/// The usage of the first nodes by name, if they are ready and have announced the port of an agent.
pub(crate) async fn of_nodes(context: &RequestContext) -> BTreeMap<String, NodeUsage> {
    let asked = futures::stream::iter(measurable(context)).map(|node| async move {
        let stats = summary(context, &node, NODE_SUMMARY).await?;
        let cores = stats["node"]["cpu"]["usageNanoCores"].as_u64()? as f64 / 1e9;

        Some((
            node,
            NodeUsage {
                cores,
                memory_bytes: stats["node"]["memory"]["workingSetBytes"].as_u64()?,
            },
        ))
    });

    asked
        .buffer_unordered(AGENTS_MAX)
        .filter_map(std::future::ready)
        .collect()
        .await
}

fn measurable(context: &RequestContext) -> Vec<String> {
    let view = context.server.store.view();

    let names = view
        .list("nodes", None, None)
        .take(NODES_MAX)
        .filter_map(|entry| {
            let node = context.server.codec.stored_tree(&entry.object).ok()?;
            tree::int_at(&node, "status.daemonEndpoints.kubeletEndpoint.Port").filter(|port| *port > 0)?;
            let is_ready = |condition: &Tree| condition["type"] == "Ready" && condition["status"] == "True";

            tree::list_at(&node, "status.conditions")
                .iter()
                .any(is_ready)
                .then(|| entry.object.key.name.to_string())
        });

    names.collect()
}

/// The used space of the claims of a namespace that are mounted on the node of one of its pods.
pub(crate) async fn of_claims(context: &RequestContext) -> ApiResult<Tree> {
    let [namespace, name] = ["namespace", "pod"].map(|key| context.query.text(key));

    context.check(
        &RequestAttributes::resource("get", "", "pods")
            .in_namespace(namespace)
            .named(name),
    )?;

    context
        .check(&RequestAttributes::resource("list", "", "persistentvolumeclaims").in_namespace(namespace))?;

    let pod = context
        .objects(&context.server.store.view())
        .core("pods", namespace, name);

    let pod = pod.ok_or_else(|| ApiError::not_found(&GroupResource::new("", "pods"), name))?;
    let stats = summary(context, tree::str_at(&pod, "spec.nodeName"), "/stats/summary").await;
    let stats = stats.ok_or_else(|| ApiError::Unavailable("the node of this pod does not answer".into()))?;

    let volumes = tree::list_at(&stats, "pods")
        .iter()
        .flat_map(|pod| tree::list_at(pod, "volume"));

    let claims = volumes.filter(|volume| volume["pvcRef"]["namespace"] == namespace).map(|volume| {
        json!({ "name": volume["pvcRef"]["name"], "usedBytes": volume["usedBytes"], "availableBytes": volume["availableBytes"] })
    });

    Ok(json!({ "claims": claims.collect::<Tree>() }))
}

/// The nodes or pods that the request selects.
async fn chosen(context: &RequestContext) -> ApiResult<Vec<Tree>> {
    let info = &context.info;
    let options = ListOptions::parse(&context.query, false)?;
    let view = linearizable(context).await?;

    let kind = context
        .catalog
        .find("", "v1", &info.resource)
        .ok_or(ApiError::NoSuchResource)?;

    let selected = |entry: &&std::sync::Arc<Entry>| {
        let namespace = &*entry.object.key.namespace;
        let name = &*entry.object.key.name;

        options
            .labels
            .matches(|key| entry.object.label(key).map(|value| &**value))
            && options.fields.matches(|field| match field {
                "metadata.name" => Some(name),
                "metadata.namespace" => Some(namespace),
                _ => None,
            })
    };

    let namespace = info.in_namespace.then_some(info.namespace.as_str());
    let tree = |entry: &std::sync::Arc<Entry>| context.server.codec.tree(kind, entry, entry.revision).ok();

    if !info.path_name.is_empty() {
        let found = view.find(&kind.stored_as, namespace.unwrap_or_default(), &info.path_name);
        return Ok(found.and_then(tree).into_iter().collect());
    }

    Ok(view
        .list(&kind.stored_as, namespace, None)
        .filter(selected)
        .filter_map(tree)
        .collect())
}

/// What an agent measures. `None` if it does not answer.
async fn summary(context: &RequestContext, node: &str, path: &'static str) -> Option<Tree> {
    let ask = async {
        let location = agent(context, node, path.to_owned())?;

        let request = Request::get(path)
            .body(Body::empty())
            .expect("a constant path is valid");

        let answer = context.server.agents.forward(&location, request).await?;
        let read = axum::body::to_bytes(answer.into_body(), crate::filters::bodies::BYTES_MAX).await;
        read.map_err(|error| ApiError::Internal(error.to_string()))
    };

    let answer = tokio::time::timeout(Duration::from_secs(ANSWER_SECONDS_MAX), ask).await;
    let read = answer.map_err(|_| "no answer in time".to_owned());
    let read = read.and_then(|answer| answer.map_err(|error| error.to_string()));

    let parsed = read.and_then(|bytes| {
        schema::decode::json(&bytes)
            .map(|(tree, _)| tree)
            .map_err(|error| error.to_string())
    });

    parsed
        .inspect_err(|why| tracing::debug!(node, why, "cannot read the usage of the node"))
        .ok()
}

/// CPU and memory in the units of metrics-server. `None` before the agent has measured twice.
fn usage(stats: &Tree) -> Option<Tree> {
    let cpu = stats["cpu"]["usageNanoCores"].as_u64()?;
    let memory = stats["memory"]["workingSetBytes"].as_u64()?;
    Some(json!({ "cpu": format!("{cpu}n"), "memory": format!("{}Ki", memory / 1024) }))
}

fn metrics(object: &Tree, kind: &str, stats: &Tree) -> Tree {
    let metadata = &object["metadata"];
    let mut own = json!({ "name": metadata["name"], "creationTimestamp": stats["cpu"]["time"] });

    for field in ["namespace", "labels"] {
        if !metadata[field].is_null() {
            own[field] = metadata[field].clone();
        }
    }

    json!({
        "kind": kind,
        "apiVersion": format!("{GROUP}/{VERSION}"),
        "metadata": own,
        "timestamp": stats["cpu"]["time"],
        "window": WINDOW,
    })
}

fn node_metrics(node: &Tree, summary: &Tree) -> Option<Tree> {
    let stats = &summary["node"];
    let mut all = metrics(node, "NodeMetrics", stats);
    all["usage"] = usage(stats)?;
    Some(all)
}

fn pod_metrics(pod: &Tree, summary: &Tree) -> Option<Tree> {
    let uid = &pod["metadata"]["uid"];

    let stats = summary["pods"]
        .as_array()?
        .iter()
        .find(|stats| stats["podRef"]["uid"] == *uid)?;

    let containers = stats["containers"].as_array()?.iter();

    let used = containers
        .map(|container| Some(json!({ "name": container["name"], "usage": usage(container)? })))
        .collect::<Option<Vec<Tree>>>()
        .filter(|containers| !containers.is_empty())?;

    let mut all = metrics(pod, "PodMetrics", stats);
    all["containers"] = json!(used);
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_has_metrics_when_all_its_containers_have() {
        let pod = json!({ "metadata": { "name": "web", "namespace": "a", "uid": "u" } });
        let container = |cpu: Tree| json!({ "name": "c", "cpu": { "usageNanoCores": cpu }, "memory": { "workingSetBytes": 2048 } });

        let summary = |containers: Tree| {
            json!({ "pods": [{
                "podRef": { "uid": "u" },
                "cpu": { "time": "2026-01-01T00:00:00Z" },
                "containers": containers,
            }] })
        };

        let metrics = pod_metrics(&pod, &summary(json!([container(json!(1500))]))).unwrap();

        assert_eq!(
            metrics["containers"][0]["usage"],
            json!({ "cpu": "1500n", "memory": "2Ki" })
        );

        assert_eq!(metrics["metadata"]["namespace"], "a");
        let both = json!([container(json!(1500)), container(Tree::Null)]);
        assert_eq!(pod_metrics(&pod, &summary(both)), None);
    }
}
