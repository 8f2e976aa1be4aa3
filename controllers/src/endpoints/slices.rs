//! Decides the EndpointSlices of a Service, with as few writes as possible.
//!
//! Endpoints stay in their slice. New ones are added first to slices that must be written anyway, then to
//! other slices with room, and then to new slices.
//!
//! Upstream: `k8s.io/endpointslice`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use controller_runtime::{ObjectMetadata, OwnerReference};
use jiff::Timestamp;
use json_tree::{Value, json};

use super::TRIGGER_TIME;
use super::hints::{self, ZoneShares};
use super::ports::{PORTS_MAX, address_of, has_hostname, is_endpoint, numbers, report_excess};
use crate::views::service::SERVICE_NAME;
use crate::views::{EndpointSlice, Pod, Service, WithTree};

/// Number of endpoints in a slice, as upstream.
const ENDPOINTS_MAX: usize = 100;
/// Label with the controller that manages a slice.
pub(super) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Value of [`MANAGED_BY`] for this controller.
pub(super) const MANAGER: &str = "endpointslice-controller.k8s.io";
const HEADLESS: &str = "service.kubernetes.io/headless";

/// The input of a plan.
pub(crate) struct EndpointSliceView<'a> {
    pub(crate) service: &'a Service,
    /// The pods that the Service selects.
    pub(crate) pods: &'a [Arc<Pod>],
    /// The zones of the nodes.
    pub(crate) zones: &'a BTreeMap<String, String>,
    /// The shares of the zones in the CPUs, if the Service wants hints by them.
    pub(crate) shares: &'a ZoneShares,
    /// The slices of the Service that this controller manages.
    pub(crate) slices: &'a [Arc<WithTree<EndpointSlice>>],
    /// The time of the change that causes the writes.
    pub(crate) trigger: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum EndpointSliceAction {
    Create(Value),
    Update { name: String, tree: Value },
    Delete { name: String, uid: String },
}

/// Whether the endpoints have hints by the CPUs of the zones, or why not.
pub(crate) type HintOutcome = Result<(), String>;

/// The plan for one IP family. Its writes depend on their order, and not on those of another family.
#[derive(Debug, Default)]
pub(crate) struct FamilyPlan {
    pub(crate) family: &'static str,
    pub(crate) actions: Vec<EndpointSliceAction>,
    /// `None` if the Service does not ask for them.
    pub(crate) hints: Option<HintOutcome>,
    /// Number of endpoints after the writes, and of those that come and go.
    pub(crate) endpoints: usize,
    pub(crate) added: usize,
    pub(crate) removed: usize,
    /// Number of slices if each were filled.
    pub(crate) slices_needed: usize,
}

/// Endpoints by pod uid.
type DesiredEndpoints = BTreeMap<String, Value>;

/// Whether this controller manages a slice.
pub(super) fn is_managed(slice: &ObjectMetadata) -> bool {
    slice
        .labels
        .get(MANAGED_BY)
        .is_some_and(|manager| manager == MANAGER)
}

/// The writes that update the slices.
pub(crate) fn plan(view: &EndpointSliceView<'_>) -> Vec<FamilyPlan> {
    let is_wanted = |family: &str| view.service.spec.ip_families.iter().any(|have| have == family);

    let mut plans = Vec::new();

    for family in ["IPv4", "IPv6"] {
        if is_wanted(family) {
            plans.push(plan_family(view, family));
        }
    }

    // The slices of other families go after those of the last one are written.
    let others = view.slices.iter().filter(|slice| !is_wanted(&slice.address_type));

    if let Some(last) = plans.last_mut() {
        last.actions.extend(others.map(|slice| delete(slice)));
    }

    plans
}

/// Whether the Service owns a slice. The garbage collector deletes those of an earlier Service with this name.
fn is_own(view: &EndpointSliceView<'_>, slice: &EndpointSlice) -> bool {
    slice
        .metadata
        .owner_references
        .iter()
        .any(|owner| owner.uid == view.service.metadata.uid)
}

/// Makes one update of each pair of a creation and a deletion. No client then sees the old slice beside the new one.
fn reused(view: &EndpointSliceView<'_>, actions: Vec<EndpointSliceAction>) -> Vec<EndpointSliceAction> {
    let (mut deletions, mut writes): (Vec<EndpointSliceAction>, Vec<EndpointSliceAction>) = actions
        .into_iter()
        .partition(|action| matches!(action, EndpointSliceAction::Delete { .. }));

    let mut creations = writes
        .iter_mut()
        .filter(|action| matches!(action, EndpointSliceAction::Create(_)));

    deletions.retain(|deletion| {
        let old = view
            .slices
            .iter()
            .find(|slice| is_own(view, slice) && delete(slice) == *deletion);

        let Some(old) = old else {
            return true;
        };

        let Some(creation) = creations.next() else {
            return true;
        };

        let EndpointSliceAction::Create(new) = creation else {
            return true;
        };

        let mut tree = old.tree.clone();
        tree["metadata"]["labels"] = new["metadata"]["labels"].take();
        tree["endpoints"] = new["endpoints"].take();
        tree["ports"] = new["ports"].take();
        set_trigger(view, &mut tree);

        *creation = EndpointSliceAction::Update {
            name: old.metadata.name.clone(),
            tree,
        };

        false
    });

    writes.append(&mut deletions);
    writes
}

fn plan_family(view: &EndpointSliceView<'_>, family: &'static str) -> FamilyPlan {
    let mut groups = desired_endpoints(view, family);
    let mut actions = Vec::new();

    let slices: Vec<&WithTree<EndpointSlice>> = view
        .slices
        .iter()
        .map(Arc::as_ref)
        .filter(|slice| slice.address_type == family && !slice.metadata.deleting())
        .collect();

    let before = served_zones(&slices);

    let hints = if view.service.wants_zone_hints() {
        let all = groups
            .values_mut()
            .flat_map(|(_, endpoints)| endpoints.iter_mut());

        let ready = all.filter(|(_, endpoint)| endpoint["conditions"]["ready"] == true);
        Some(hints::assign(view.shares, ready.collect(), &before))
    } else {
        None
    };

    let uids = || groups.values().flat_map(|(_, endpoints)| endpoints.keys());
    let endpoints = uids().count();
    let kept = uids().filter(|uid| before.contains_key(uid.as_str())).count();

    let slices_needed: usize = groups
        .values()
        .map(|(_, all)| all.len().div_ceil(ENDPOINTS_MAX))
        .sum();

    if groups.is_empty() {
        // A Service without endpoints has one empty slice.
        let ports = slices
            .iter()
            .map(|slice| slice.ports.clone().unwrap_or_default())
            .find(Vec::is_empty);

        groups.insert(
            key_of(&ports.unwrap_or_default()),
            (Vec::new(), DesiredEndpoints::new()),
        );
    }

    let mut used = BTreeSet::new();

    for (key, (ports, endpoints)) in groups {
        let own: Vec<&WithTree<EndpointSlice>> = slices
            .iter()
            .copied()
            .filter(|slice| is_own(view, slice))
            .filter(|slice| key_of(slice.ports.as_deref().unwrap_or_default()) == key)
            .collect();

        used.extend(own.iter().map(|slice| slice.metadata.name.clone()));
        plan_group(view, family, &ports, endpoints, &own, &mut actions);
    }

    actions.extend(
        slices
            .iter()
            .filter(|slice| !used.contains(&slice.metadata.name))
            .map(|slice| delete(slice)),
    );

    let mut actions = reused(view, actions);

    // A Service with a finalizer still has clients, but a new slice would prolong its deletion.
    if view.service.metadata.deleting() {
        actions.retain(|action| !matches!(action, EndpointSliceAction::Create(_)));
    }

    let added = endpoints - kept;
    let removed = before.len().saturating_sub(kept);

    FamilyPlan {
        family,
        actions,
        hints,
        endpoints,
        added,
        removed,
        slices_needed: slices_needed.max(1),
    }
}

/// The zone in the hint of each endpoint, by pod uid. It is empty for an endpoint without a hint.
fn served_zones<'a>(slices: &[&'a WithTree<EndpointSlice>]) -> BTreeMap<&'a str, &'a str> {
    let endpoints = slices
        .iter()
        .copied()
        .flat_map(|slice| slice.endpoints.iter().flatten());

    let text = |value: &'a Value| value.as_str().unwrap_or_default();

    endpoints
        .map(|one| {
            (
                text(&one["targetRef"]["uid"]),
                text(&one["hints"]["forZones"][0]["name"]),
            )
        })
        .collect()
}

/// The endpoints of an IP family, grouped by the ports of their pods.
fn desired_endpoints(
    view: &EndpointSliceView<'_>,
    family: &str,
) -> BTreeMap<String, (Vec<Value>, DesiredEndpoints)> {
    let mut groups = BTreeMap::<Vec<Option<i32>>, DesiredEndpoints>::new();
    let service = view.service;
    let mut is_complete = true;

    let ipv6 = family == "IPv6";
    let with_terminating = true;

    for pod in view.pods.iter().filter(|pod| is_endpoint(pod, with_terminating)) {
        let Some(address) = address_of(pod, ipv6) else {
            continue;
        };

        // A pod that defines none of the named ports stays, so that its name resolves.
        let numbers = numbers(service, pod);

        if groups.len() * numbers.len() >= PORTS_MAX && !groups.contains_key(&numbers) {
            is_complete = false;
            continue;
        }

        groups
            .entry(numbers)
            .or_default()
            .insert(pod.metadata.uid.clone(), endpoint(view, pod, &address));
    }

    if !is_complete {
        report_excess(service);
    }

    let with_ports = groups
        .into_iter()
        .map(|(numbers, wanted)| (ports_of(service, &numbers), wanted));

    with_ports
        .map(|(ports, wanted)| (key_of(&ports), (ports, wanted)))
        .collect()
}

fn ports_of(service: &Service, numbers: &[Option<i32>]) -> Vec<Value> {
    let found = service
        .spec
        .ports
        .iter()
        .zip(numbers)
        .filter_map(|(port, number)| Some((port, (*number)?)));

    found
        .map(|(port, number)| {
            let mut tree = json!({ "name": port.name, "port": number, "protocol": port.protocol });

            if let Some(protocol) = &port.app_protocol {
                tree["appProtocol"] = protocol.as_str().into();
            }

            tree
        })
        .collect()
}

/// A key for a set of ports, which does not depend on their order.
fn key_of(ports: &[Value]) -> String {
    let mut keys: Vec<String> = ports
        .iter()
        .map(|port| {
            let text = |field: &str| port[field].as_str().unwrap_or_default();

            format!(
                "{}|{}|{}|{}",
                text("name"),
                port["port"],
                text("protocol"),
                text("appProtocol")
            )
        })
        .collect();

    keys.sort();
    keys.join(",")
}

fn endpoint(view: &EndpointSliceView<'_>, pod: &Pod, address: &str) -> Value {
    let serving = pod.ready();
    let terminating = pod.metadata.deleting();
    let ready = view.service.spec.publish_not_ready_addresses || (serving && !terminating);
    let metadata = &pod.metadata;

    let mut endpoint = json!({
        "addresses": [address],
        "conditions": { "ready": ready, "serving": serving, "terminating": terminating },
        "targetRef": { "kind": "Pod", "namespace": metadata.namespace, "name": metadata.name, "uid": metadata.uid },
    });

    let node = &pod.spec.node_name;

    if !node.is_empty() {
        endpoint["nodeName"] = node.as_str().into();
    }

    if let Some(zone) = view.zones.get(node) {
        endpoint["zone"] = zone.as_str().into();
    }

    if has_hostname(pod, view.service) {
        endpoint["hostname"] = json!(pod.spec.hostname);
    }

    let distribution = view.service.spec.traffic_distribution.as_str();
    let is_preferring = matches!(distribution, "PreferClose" | "PreferSameZone" | "PreferSameNode");

    if ready && is_preferring && !view.service.wants_zone_hints() {
        if let Some(zone) = view.zones.get(node) {
            endpoint["hints"]["forZones"] = json!([{ "name": zone }]);
        }

        if distribution == "PreferSameNode" && !node.is_empty() {
            endpoint["hints"]["forNodes"] = json!([{ "name": node }]);
        }
    }

    endpoint
}

struct SliceDraft<'a> {
    slice: &'a WithTree<EndpointSlice>,
    endpoints: Vec<Value>,
    changed: bool,
}

fn plan_group(
    view: &EndpointSliceView<'_>,
    family: &str,
    ports: &[Value],
    mut wanted: DesiredEndpoints,
    slices: &[&WithTree<EndpointSlice>],
    actions: &mut Vec<EndpointSliceAction>,
) {
    let mut drafts: Vec<SliceDraft<'_>> = slices
        .iter()
        .map(|slice| draft(view, slice, &mut wanted))
        .collect();

    // Slices that must be written anyway are filled first, beginning with the fullest.
    drafts.sort_by_key(|draft| (!draft.changed, usize::MAX - draft.endpoints.len()));
    let mut rest: Vec<Value> = wanted.into_values().collect();

    for draft in &mut drafts {
        let room = ENDPOINTS_MAX.saturating_sub(draft.endpoints.len());
        let take = room.min(rest.len());
        draft.changed |= take > 0;
        draft.endpoints.extend(rest.drain(..take));
    }

    let mut left = drafts.iter().filter(|draft| !draft.endpoints.is_empty()).count();

    for draft in drafts {
        if draft.endpoints.is_empty() && (left > 0 || !rest.is_empty()) {
            actions.push(delete(draft.slice));
        } else {
            // One of several empty slices stays.
            left += usize::from(draft.endpoints.is_empty());

            if draft.changed {
                actions.push(update(view, &draft));
            }
        }
    }

    let nothing = rest.is_empty() && slices.is_empty();

    for chunk in rest.chunks(ENDPOINTS_MAX) {
        actions.push(create(view, family, ports, chunk));
    }

    if nothing {
        actions.push(create(view, family, ports, &[]));
    }
}

/// Updates the endpoints of a slice and removes them from `wanted`.
fn draft<'a>(
    view: &EndpointSliceView<'_>,
    slice: &'a WithTree<EndpointSlice>,
    wanted: &mut DesiredEndpoints,
) -> SliceDraft<'a> {
    let mut changed = slice.metadata.labels != labels(view.service);
    let mut endpoints = Vec::new();

    for old in slice.endpoints.iter().flatten() {
        let uid = old["targetRef"]["uid"].as_str().unwrap_or_default();

        match wanted.remove(uid) {
            Some(new) => {
                changed |= new != *old;
                endpoints.push(new);
            }
            None => changed = true,
        }
    }

    SliceDraft {
        slice,
        endpoints,
        changed,
    }
}

fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = (*service.metadata.labels).clone();
    labels.remove(HEADLESS);

    if service.headless() {
        labels.insert(HEADLESS.to_owned(), String::new());
    }

    labels.insert(SERVICE_NAME.to_owned(), service.metadata.name.clone());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    labels
}

fn create(
    view: &EndpointSliceView<'_>,
    family: &str,
    ports: &[Value],
    endpoints: &[Value],
) -> EndpointSliceAction {
    let service = &view.service.metadata;

    let mut tree = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "generateName": format!("{}-", service.name),
            "namespace": service.namespace,
            "labels": labels(view.service),
            "ownerReferences": [OwnerReference::controlled_by("v1", "Service", service)],
        },
        "addressType": family,
        "ports": ports,
    });

    tree["endpoints"] = endpoints.to_vec().into();
    set_trigger(view, &mut tree);
    EndpointSliceAction::Create(tree)
}

fn update(view: &EndpointSliceView<'_>, draft: &SliceDraft<'_>) -> EndpointSliceAction {
    let mut tree = draft.slice.tree.clone();
    tree["metadata"]["labels"] = json!(labels(view.service));
    tree["endpoints"] = draft.endpoints.clone().into();
    set_trigger(view, &mut tree);

    EndpointSliceAction::Update {
        name: draft.slice.metadata.name.clone(),
        tree,
    }
}

fn set_trigger(view: &EndpointSliceView<'_>, tree: &mut Value) {
    if let Some(trigger) = view.trigger {
        tree["metadata"]["annotations"][TRIGGER_TIME] = values::time::format(trigger).into();
    } else if let Some(annotations) = tree["metadata"]
        .get_mut("annotations")
        .and_then(Value::as_object_mut)
    {
        annotations.remove(TRIGGER_TIME);
    }
}

fn delete(slice: &WithTree<EndpointSlice>) -> EndpointSliceAction {
    EndpointSliceAction::Delete {
        name: slice.metadata.name.clone(),
        uid: slice.metadata.uid.clone(),
    }
}
