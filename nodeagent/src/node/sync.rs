//! Registers the node and keeps its status up to date. A node whose object is deleted registers again, and its pods
//! continue to run.

use std::sync::Arc;
use std::time::Duration;

use ::controller_runtime::failure::{is_already_exists, is_not_found};
use ::controller_runtime::{PatchKind, ResourceType};
use api_objects::datasets::SPACE;
use api_objects::directories::KEPT;
use controller_runtime::ObjectPath;
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus};
use tasks::retry;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::object::{self, NodeObservation};
use super::{cni, extended, handlers, labels, lease};
use crate::context::AgentContext;
use crate::events::EventType;
use crate::registration::csi_node;
use crate::request;
use crate::runtime::report::RuntimeReport;
use crate::runtime::shaping;
use crate::runtime::support::RuntimeSupport;
use crate::volumes;

/// Time between two computations of the status.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// The same while the node is not ready.
const CHECK_EARLY: Duration = Duration::from_millis(250);
/// Time without a list of the containers after which the node is not ready; upstream's value.
const LIST_AGE_MAX: Duration = Duration::from_secs(180);
/// Time after which an unchanged status is sent again.
const SEND_EVERY: Duration = Duration::from_mins(5);

/// Registers the node and returns its object. Retries until it succeeds.
pub async fn register(context: &AgentContext, port: Option<u16>) -> Node {
    let node = retry::until_ok(
        retry::doubling(Duration::from_millis(100), Duration::from_secs(7)),
        || request::within(request::LONG, register_once(context, port)),
        |error| tracing::debug!(%error, "failed to register node, retrying"),
    )
    .await;

    // The first pods may arrive before the watch of the Node.
    labels::note_taints(context, &node);
    node
}

async fn register_once(context: &AgentContext, port: Option<u16>) -> Result<Node, kube::Error> {
    match get(context).await {
        Ok(node) => return relabel(context, node).await,
        Err(error) if is_not_found(&error) => {}
        Err(error) => return Err(error),
    }

    let network = (&mut cni::CniConflist::default(), &context.options.pod_cidrs[..]);
    let observation = observe(context, port, network, false).await;
    let mut fresh = object::fresh(&context.options, &context.facts, &observation);
    let space = volumes::reclaim::first_space(context).await;

    fresh
        .metadata
        .annotations
        .get_or_insert_default()
        .insert(SPACE.to_owned(), space);

    // Without this list, an undelete would give a claim an empty volume although the node has its data.
    if let Ok(Some(kept)) = volumes::datasets::deleted::listing().await {
        fresh
            .metadata
            .annotations
            .get_or_insert_default()
            .insert(KEPT.to_owned(), kept);
    }

    // Without this list, the controllers would detach the mounted volumes of pods that were deleted in the meantime.
    let used = volumes::in_use(context).map_err(|error| kube::Error::Service(error.into()))?;
    fresh.status.get_or_insert_default().volumes_in_use = Some(used).filter(|used| !used.is_empty());
    let fresh = json_tree::to_value(fresh).map_err(kube::Error::SerdeError)?;

    match context
        .objects
        .client()
        .create(&ResourceType::of::<Node>(), ObjectPath::COLLECTION, &fresh)
        .await
    {
        Ok(_) => {}
        // Another agent registered this name in the meantime; its object is used.
        Err(error) if is_already_exists(&error) => {}
        Err(error) => return Err(error),
    }

    get(context).await
}

/// Reads the Node object.
pub async fn get(context: &AgentContext) -> Result<Node, kube::Error> {
    let client = context.objects.client();
    let nodes = ResourceType::of::<Node>();
    request::within(request::SHORT, client.get(&nodes, "", &context.options.node_name)).await
}

/// Corrects the labels and the annotations of a node that was registered earlier.
async fn relabel(context: &AgentContext, node: Node) -> Result<Node, kube::Error> {
    let own = object::own_labels(&context.options, &context.facts);
    let present = node.metadata.labels.clone().unwrap_or_default();

    let missing: std::collections::BTreeMap<_, _> = own
        .into_iter()
        .filter(|(key, value)| present.get(key) != Some(value))
        .collect();

    let annotation = |key: &str| node.metadata.annotations.as_ref()?.get(key);
    let provided = object::provided_addresses(&context.options);
    let has_provided = annotation(object::PROVIDED_ADDRESSES) == provided.as_ref();

    if missing.is_empty() && annotation(object::MANAGED).is_some() && has_provided {
        return Ok(node);
    }

    let mut metadata = json!({ "labels": missing, "annotations": { object::MANAGED: "true" } });

    if !has_provided {
        metadata["annotations"][object::PROVIDED_ADDRESSES] = json!(provided);
    }

    if annotation(SPACE).is_none() {
        metadata["annotations"][SPACE] = volumes::reclaim::first_space(context).await.into();
    }

    patch(context, "", PatchKind::Merge, &json!({ "metadata": metadata })).await
}

/// Patches the Node object and reads the result.
async fn patch(
    context: &AgentContext,
    subresource: &str,
    kind: PatchKind,
    patch: &Value,
) -> Result<Node, kube::Error> {
    let path = ObjectPath::cluster(&context.options.node_name).subresource(subresource);
    let client = context.objects.client();
    let nodes = ResourceType::of::<Node>();
    request::within(request::SHORT, client.patch(&nodes, path, kind, patch)).await?;
    get(context).await
}

/// The tasks that belong to one Node object. The garbage collector deletes what names an earlier one as its owner.
struct NodeTasks {
    uid: Option<String>,
    _task: AbortOnDropHandle<()>,
}

impl NodeTasks {
    /// Renews the lease. For the successor of a deleted object, also writes again what the agent has added to that.
    fn start(context: &Arc<AgentContext>, node: &Node, is_successor: bool, stop: &CancellationToken) -> Self {
        let uid = node.metadata.uid.clone();
        let context = Arc::clone(context);
        let node = node.clone();
        let stop = stop.clone();

        let task = tasks::spawn(async move {
            let renewing = ::controller_runtime::panics::retrying("node-lease", || {
                lease::run(
                    context.objects.client().clone(),
                    node.clone(),
                    context.options.lease_pace.clone(),
                    context.options.until_renewal,
                    stop.clone(),
                )
            });

            let restoring = async {
                while is_successor && let Err(error) = restore(&context).await {
                    tracing::warn!(error, "failed to complete the new Node object, retrying");
                    tokio::time::sleep(CHECK_EVERY).await;
                }
            };

            tokio::join!(renewing, restoring);
        });

        NodeTasks {
            uid,
            _task: AbortOnDropHandle::new(task),
        }
    }
}

async fn restore(context: &AgentContext) -> Result<(), String> {
    let node = get(context).await.map_err(|error| error.to_string())?;
    relabel(context, node).await.map_err(|error| error.to_string())?;
    csi_node::restore(context).await
}

/// Corrects the list of the volumes in use, which is outdated in an object from a backup or from another client.
async fn correct_volumes(context: &AgentContext, node: &Node) {
    let listed = node
        .status
        .as_ref()
        .and_then(|status| status.volumes_in_use.as_deref())
        .unwrap_or_default();

    if volumes::in_use(context).is_ok_and(|used| used != listed)
        && let Ok(Err(error)) = tokio::time::timeout(request::SHORT, volumes::report_in_use(context)).await
    {
        tracing::debug!(
            error = error.to_string(),
            "failed to report the volumes in use, retrying"
        );
    }
}

/// Updates the status and the lease until `shutdown`.
pub async fn run(context: Arc<AgentContext>, node: Node, port: Option<u16>, shutdown: CancellationToken) {
    let mut dependents = NodeTasks::start(&context, &node, false, &shutdown);

    context
        .recorder
        .node(&node, EventType::Normal, "Starting", "Starting kubelet.");

    let mut stored = node.status.clone().unwrap_or_default();
    let mut cidrs = pod_cidrs(&context, &node);
    let mut repeat_at: Option<Timestamp> = None;
    let mut accepted = NodeStatus::default();
    let mut conflist = cni::CniConflist::default();
    let mut node_pressure = context.node_pressure.subscribe();
    let mut devices = context.devices.offers.subscribe();
    let mut gates = context.gates.subscribe();

    loop {
        // The controllers change the conditions of a node that was silent for a while, and only the node can correct them.
        match get(&context).await {
            Ok(node) => {
                cidrs = pod_cidrs(&context, &node);
                stored = merged(stored, &node);

                if own_part(&node, &stored) != accepted {
                    repeat_at = None;
                }

                if node.metadata.uid != dependents.uid {
                    dependents = NodeTasks::start(&context, &node, true, &shutdown);
                    repeat_at = None;
                }

                correct_volumes(&context, &node).await;
                offer_extended(&context, &node).await;
                label_handlers(&context, &node).await;
            }
            Err(error) if is_not_found(&error) => repeat_at = None,
            Err(error) => tracing::debug!(%error, "failed to read the node, retrying"),
        }

        let observation = observe(&context, port, (&mut conflist, &cidrs), is_ready(&stored)).await;
        let now = observation.now;
        let status = object::status(&context.options, &context.facts, &observation, &stored);
        let due = repeat_at.is_none_or(|at| now >= at);

        if due || object::differs(&stored, &status) {
            match send(&context, &status).await {
                Ok(node) => {
                    announce(&context, &node, &stored, &status);
                    cidrs = pod_cidrs(&context, &node);
                    accepted = own_part(&node, &status);
                    stored = merged(status, &node);
                    repeat_at = Some(now + until_repeat(context.options.until_renewal));
                }
                // The object was deleted while the agent runs, so it is registered again.
                Err(error) if is_not_found(&error) => {
                    tracing::warn!("the Node object was deleted, registering again");
                    stored = register(&context, port).await.status.unwrap_or_default();
                    repeat_at = None;
                }
                Err(error) => tracing::debug!(%error, "failed to update node status, retrying"),
            }
        }

        let pause = if observation.not_ready.is_some() || repeat_at.is_none() {
            CHECK_EARLY
        } else {
            (context.options.until_renewal)(CHECK_EVERY)
        };

        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            _ = node_pressure.changed() => {}
            _ = gates.changed() => repeat_at = None,
            _ = devices.changed() => tokio::time::sleep(CHECK_EARLY).await,
        }
    }
}

/// The time until an unchanged status is due. For the node of a server, that is at a full minute, when even a cluster of one
/// host writes to its disk anyway.
fn until_repeat(until_renewal: fn(Duration) -> Duration) -> Duration {
    let minute = Duration::from_mins(1);

    // The check at that time may come slightly early.
    SEND_EVERY - minute + until_renewal(minute) - CHECK_EARLY
}

/// Makes the extended resources in the capacity allocatable. A failure is repeated with the next check.
async fn offer_extended(context: &AgentContext, node: &Node) {
    let devices = context.devices.counts();
    let changes = extended::allocatable_patch(node, |name| devices.iter().any(|(known, ..)| known == name));

    if !changes.is_empty()
        && let Err(error) = patch(
            context,
            "status",
            PatchKind::Merge,
            &json!({"status": {"allocatable": changes}}),
        )
        .await
    {
        tracing::debug!(%error, "failed to update the extended resources of the node, retrying");
    }
}

/// Labels the node with the handlers of its runtime, if that names them. A failure is repeated with the next check.
async fn label_handlers(context: &AgentContext, node: &Node) {
    let known = context.support.read().report.handlers.clone();

    let changes = known
        .map(|known| handlers::labels_patch(node, &context.options.runtime_endpoint, &known))
        .unwrap_or_default();

    if !changes.is_empty()
        && let Err(error) = patch(
            context,
            "",
            PatchKind::Merge,
            &json!({"metadata": {"labels": changes}}),
        )
        .await
    {
        tracing::debug!(%error, "failed to label the node with its runtime handlers, retrying");
    }
}

/// Replaces the agent's conditions by the stored ones, which other clients may have changed.
fn merged(mut status: NodeStatus, node: &Node) -> NodeStatus {
    let stored = node.status.as_ref().and_then(|status| status.conditions.as_ref());

    for own in status.conditions.iter_mut().flatten() {
        if let Some(known) = stored
            .into_iter()
            .flatten()
            .find(|known| known.type_ == own.type_)
        {
            own.clone_from(known);
        }
    }

    status
}

/// The stored values of what the agent reports in `own`, in the spelling of the API server. If they change between two
/// reports, another client has overwritten them. Of the conditions, only the types count, because [`merged`] compares them.
fn own_part(node: &Node, own: &NodeStatus) -> NodeStatus {
    let stored = node.status.clone().unwrap_or_default();
    let is_own = |name: &String| own.capacity.as_ref().is_some_and(|all| all.contains_key(name));

    let [capacity, allocatable] = [stored.capacity, stored.allocatable].map(|list| {
        Some(
            list.into_iter()
                .flatten()
                .filter(|(name, _)| is_own(name))
                .collect(),
        )
    });

    let is_stored = |kind: &String| {
        stored
            .conditions
            .iter()
            .flatten()
            .any(|known| known.type_ == *kind)
    };

    let kinds = own
        .conditions
        .iter()
        .flatten()
        .map(|condition| condition.type_.clone())
        .filter(is_stored);

    NodeStatus {
        conditions: Some(
            kinds
                .map(|type_| NodeCondition {
                    type_,
                    ..NodeCondition::default()
                })
                .collect(),
        ),
        addresses: stored.addresses,
        daemon_endpoints: stored.daemon_endpoints,
        node_info: stored.node_info,
        declared_features: stored.declared_features,
        capacity,
        allocatable,
        ..NodeStatus::default()
    }
}

fn pod_cidrs(context: &AgentContext, node: &Node) -> Vec<String> {
    if !context.options.pod_cidrs.is_empty() {
        return context.options.pod_cidrs.clone();
    }

    let spec = node.spec.clone().unwrap_or_default();

    spec.pod_cidrs
        .or(spec.pod_cidr.map(|cidr| vec![cidr]))
        .unwrap_or_default()
}

/// Sends the status. The API server replaces lists and merges conditions by type.
async fn send(context: &AgentContext, status: &NodeStatus) -> Result<Node, kube::Error> {
    let mut status = json_tree::to_value(status).map_err(kube::Error::SerdeError)?;

    if let (true, Some(status)) = (context.options.has_cloud_provider, status.as_object_mut()) {
        status.remove("addresses");
    }

    if context.gates().is_preview {
        status["nodeInfo"]["runningInUserNamespace"] = context.facts.is_in_user_namespace.into();
    }

    // Addresses are merged by type, and a node with two IP families has two addresses of one type.
    if let Some(Value::Array(addresses)) = status.get_mut("addresses") {
        addresses.insert(0, json!({ "$patch": "replace" }));
    }

    patch(
        context,
        "status",
        PatchKind::Strategic,
        &json!({ "status": status }),
    )
    .await
}

fn is_ready(status: &NodeStatus) -> bool {
    status
        .conditions
        .iter()
        .flatten()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

fn announce(context: &AgentContext, node: &Node, old: &NodeStatus, new: &NodeStatus) {
    let name = &context.options.node_name;

    match (is_ready(old), is_ready(new)) {
        (false, true) => {
            context.recorder.node(
                node,
                EventType::Normal,
                "NodeReady",
                format!("Node {name} status is now: NodeReady"),
            );
        }
        (true, false) => {
            let message = format!("Node {name} status is now: NodeNotReady");

            context
                .recorder
                .node(node, EventType::Normal, "NodeNotReady", message);
        }
        _ => {}
    }
}

/// Observes the node. Writes the CNI configuration as soon as the pod ranges are known.
async fn observe(
    context: &AgentContext,
    port: Option<u16>,
    (conflist, pod_cidrs): (&mut cni::CniConflist, &[String]),
    is_ready: bool,
) -> NodeObservation {
    let options = &context.options;
    let mut not_ready = None;

    let is_found = context.support.read().report.finds("bandwidth");

    let has_bandwidth = if shaping::missing_modules().is_empty() {
        is_found
    } else {
        Some(false)
    };

    let network = cni::CniNetwork {
        pod_cidrs,
        state_dir: &options.cni_state_dir,
        mtu: options.pod_mtu,
        has_bandwidth,
    };

    if let Some(dir) = options.cni_conf_dir.as_ref().filter(|_| !pod_cidrs.is_empty())
        && let Err(error) = conflist.sync(dir, network).await
    {
        not_ready = Some(format!("cannot write the CNI configuration: {error}"));
    }

    match context.runtime.status().await {
        Err(error) => not_ready = Some(format!("container runtime is down: {}", error.message)),
        Ok(status) => {
            let support = RuntimeSupport::of(&status);
            let complaint = complaint(&status.status.unwrap_or_default().conditions);

            not_ready = explained(
                complaint,
                &support.report,
                context.options.cni_conf_dir.as_deref(),
            )
            .or(not_ready);

            *context.support.write() = support;
        }
    }

    let not_ready = not_ready.or_else(|| stalled(context.options.metrics.since_list()?));
    let not_ready = not_ready.or_else(|| context.options.host_check.as_ref()?.0(is_ready));
    let version = context.runtime.version().await.unwrap_or_default();
    let node_pressure = context.node_pressure.borrow().clone();

    NodeObservation {
        not_ready: not_ready.or_else(|| {
            node_pressure
                .is_shutting_down
                .then(|| "node is shutting down".to_owned())
        }),
        devices: context.devices.counts(),
        pressure: node_pressure.conditions,
        images: context.runtime.images().await.unwrap_or_default(),
        runtime_version: format!(
            "{}://{}",
            version.runtime_name,
            version.runtime_version.trim_start_matches('v')
        ),
        port,
        support: context.support.read().clone(),
        now: Timestamp::now(),
    }
}

/// A runtime that answers for its status but lists no containers hides the end of every container.
fn stalled(since_list: Duration) -> Option<String> {
    (since_list > LIST_AGE_MAX)
        .then(|| "PLEG is not healthy: the runtime has not listed its containers for 3m0s".to_owned())
}

/// Why the runtime cannot run pods. Its other conditions are advice, such as containerd's about deprecated settings.
fn complaint(conditions: &[proto::cri::RuntimeCondition]) -> Option<String> {
    let required = [
        ("RuntimeReady", "container runtime"),
        ("NetworkReady", "container runtime network"),
    ];

    required.into_iter().find_map(|(kind, what)| {
        let bad = conditions
            .iter()
            .find(|condition| condition.r#type == kind && !condition.status)?;

        Some(format!(
            "{what} not ready: {kind}=false reason:{} message:{}",
            bad.reason, bad.message
        ))
    })
}

/// Adds what keeps the runtime from using the network that the agent configures in `written`. A runtime that reads another
/// folder may have a working network there.
fn explained(
    complaint: Option<String>,
    report: &RuntimeReport,
    written: Option<&std::path::Path>,
) -> Option<String> {
    let Some(written) = written else { return complaint };

    match (report.other_networks(written), complaint) {
        (Some(problem), complaint) => complaint.map(|complaint| format!("{complaint}: {problem}")),
        (None, complaint) => report
            .missing_plugins()
            .map(|problem| problem.to_string())
            .or(complaint),
    }
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, from_value, json};
    use proto::cri::RuntimeCondition;

    #[test]
    fn only_the_runtime_and_its_network_decide_readiness() {
        let bad = |kind: &str| RuntimeCondition {
            r#type: kind.to_owned(),
            ..RuntimeCondition::default()
        };

        let deprecated = bad("ContainerdHasNoDeprecationWarnings");
        assert_eq!(super::complaint(std::slice::from_ref(&deprecated)), None);
        let complaint = super::complaint(&[deprecated, bad("NetworkReady")]).unwrap_or_default();

        assert!(
            complaint.starts_with("container runtime network not ready: NetworkReady=false"),
            "{complaint}"
        );
    }

    #[test]
    fn a_status_that_another_client_has_overwritten_is_noticed() {
        let condition = |kind: &str| json!({"type": kind, "status": "True"});

        let own = json!({"capacity": {"cpu": "2"}, "allocatable": {"cpu": "2"}, "conditions": [condition("Ready")],
            "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]});

        let part = |status: &Value| {
            let node = from_value(json!({ "status": status })).expect("a node");
            super::own_part(&node, &from_value(own.clone()).expect("a status"))
        };

        for (field, value, is_noticed) in [
            ("addresses", json!([]), true),
            ("allocatable", json!({"cpu": "0"}), true),
            ("conditions", json!([]), true),
            ("capacity", json!({"cpu": "2", "example.com/dongle": "1"}), false),
            (
                "conditions",
                json!([condition("Ready"), condition("KernelDeadlock")]),
                false,
            ),
        ] {
            let mut changed = own.clone();
            changed[field] = value;
            assert_eq!(part(&changed) != part(&own), is_noticed, "{changed}");
        }
    }

    #[test]
    fn a_runtime_that_lists_nothing_makes_the_node_not_ready() {
        let after = |seconds| super::stalled(std::time::Duration::from_secs(seconds)).is_some();
        assert!(!after(180) && after(181));
    }
}
