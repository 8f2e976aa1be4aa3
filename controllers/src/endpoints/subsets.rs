//! Decides the Endpoints object of a Service. It is the older form of the slices, which some clients still
//! read.
//!
//! Upstream: `pkg/controller/endpoint`.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller_runtime::ObjectMetadata;
use jiff::Timestamp;
use json_tree::{Map, Value, json};

use super::TRIGGER_TIME;
use super::ports::{PORTS_MAX, address_of, has_hostname, is_endpoint, numbers};
use crate::views::service::ServicePort;
use crate::views::{Endpoints, Pod, Service, WithTree};

/// Number of addresses in an object. If there are more, an annotation marks the object as truncated.
const ADDRESSES_MAX: usize = 1000;
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";
const HEADLESS: &str = "service.kubernetes.io/headless";

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum EndpointsAction {
    Create(Value),
    Update(Value),
}

/// Whether this controller manages an object.
pub(super) fn is_managed(endpoints: &ObjectMetadata) -> bool {
    endpoints
        .labels
        .get(MANAGED_BY)
        .is_some_and(|manager| manager == MANAGER)
}

/// The write that updates the object, if one is needed.
pub(crate) fn plan(
    service: &Service,
    pods: &[Arc<Pod>],
    current: Option<&WithTree<Endpoints>>,
    trigger: Option<Timestamp>,
) -> Option<EndpointsAction> {
    let (subsets, truncated) = truncated(service, pods);
    let labels = labels(service);

    if let Some(current) = current {
        let is_marked = current.metadata.annotations.contains_key(OVER_CAPACITY);
        let same = current.subsets.as_deref().unwrap_or_default() == subsets.as_slice();

        if same && current.metadata.labels == labels && is_marked == truncated {
            return None;
        }
    }

    let mut tree = match current {
        Some(current) => current.tree.clone(),
        None => json!({
            "apiVersion": "v1",
            "kind": "Endpoints",
            "metadata": { "name": service.metadata.name, "namespace": service.metadata.namespace },
        }),
    };

    tree["metadata"]["labels"] = json!(labels);
    tree["subsets"] = subsets.into();
    annotate(&mut tree, truncated, trigger);

    Some(if current.is_some() {
        EndpointsAction::Update(tree)
    } else {
        EndpointsAction::Create(tree)
    })
}

fn annotate(tree: &mut Value, truncated: bool, trigger: Option<Timestamp>) {
    if let Some(trigger) = trigger {
        tree["metadata"]["annotations"][TRIGGER_TIME] = values::time::format(trigger).into();
    } else if let Some(annotations) = tree["metadata"]
        .get_mut("annotations")
        .and_then(Value::as_object_mut)
    {
        annotations.remove(TRIGGER_TIME);
    }

    if truncated {
        tree["metadata"]["annotations"][OVER_CAPACITY] = "truncated".into();
    } else if let Some(annotations) = tree["metadata"]
        .get_mut("annotations")
        .and_then(Value::as_object_mut)
    {
        annotations.remove(OVER_CAPACITY);
    }
}

fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = (*service.metadata.labels).clone();
    labels.remove(HEADLESS);

    if service.headless() {
        labels.insert(HEADLESS.to_owned(), String::new());
    }

    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    labels
}

/// The position of a port in the Service and its number on a pod. A headless Service without ports has `None`.
type SubsetPort = Option<(usize, i32)>;

/// The ports of each subset, and the positions of its pods. Ports with the same pods belong to one subset.
fn subsets(service: &Service, pods: &[Arc<Pod>]) -> Vec<(Vec<SubsetPort>, Vec<usize>)> {
    // Pods with the same ports form a group, so that no list has an entry for each pod and port.
    let mut groups = Vec::<Vec<usize>>::new();
    let mut known = BTreeMap::<Vec<SubsetPort>, usize>::new();
    let mut order = Vec::new();
    let mut by_port = BTreeMap::<SubsetPort, Vec<usize>>::new();
    let mut count = 0;

    for (at, pod) in pods.iter().enumerate() {
        let ports = ports_of(service, pod);

        if let Some(group) = known.get(&ports) {
            groups[*group].push(at);
        } else if count < PORTS_MAX {
            count += ports.len();

            for port in &ports {
                order.extend((!by_port.contains_key(port)).then_some(*port));
                by_port.entry(*port).or_default().push(groups.len());
            }

            known.insert(ports, groups.len());
            groups.push(vec![at]);
        }
    }

    let mut merged = Vec::<(Vec<SubsetPort>, Vec<usize>)>::new();
    let mut places = BTreeMap::new();

    for port in order {
        let place = *places.entry(&by_port[&port]).or_insert_with(|| {
            merged.push((
                Vec::new(),
                by_port[&port]
                    .iter()
                    .flat_map(|group| &groups[*group])
                    .copied()
                    .collect(),
            ));

            merged.len() - 1
        });

        merged[place].0.push(port);
    }

    merged
}

fn ports_of(service: &Service, pod: &Pod) -> Vec<SubsetPort> {
    if service.spec.ports.is_empty() {
        return if service.headless() {
            vec![None]
        } else {
            Vec::new()
        };
    }

    numbers(service, pod)
        .into_iter()
        .enumerate()
        .filter_map(|(at, number)| Some(Some((at, number?))))
        .collect()
}

fn port(port: &ServicePort, number: i32) -> Value {
    let mut tree = json!({ "port": number, "protocol": port.protocol });

    if !port.name.is_empty() {
        tree["name"] = port.name.as_str().into();
    }

    if let Some(protocol) = &port.app_protocol {
        tree["appProtocol"] = protocol.as_str().into();
    }

    tree
}

fn address(service: &Service, pod: &Pod, ip: &str) -> Value {
    let metadata = &pod.metadata;

    let mut address = json!({
        "ip": ip,
        "targetRef": { "kind": "Pod", "namespace": metadata.namespace, "name": metadata.name, "uid": metadata.uid },
    });

    if !pod.spec.node_name.is_empty() {
        address["nodeName"] = pod.spec.node_name.as_str().into();
    }

    if has_hostname(pod, service) {
        address["hostname"] = json!(pod.spec.hostname);
    }

    address
}

/// Returns the subsets, and whether addresses beyond the limit are left out. Those that are not ready go first, and
/// each subset keeps its share, so that no port loses all of its addresses to another.
fn truncated(service: &Service, pods: &[Arc<Pod>]) -> (Vec<Value>, bool) {
    let ipv6 = service
        .spec
        .ip_families
        .first()
        .is_some_and(|family| family == "IPv6");

    let publishes = service.spec.publish_not_ready_addresses;
    let located = pods.iter().filter(|pod| is_endpoint(pod, publishes));

    let (ips, pods): (Vec<String>, Vec<Arc<Pod>>) = located
        .filter_map(|pod| Some((address_of(pod, ipv6)?, Arc::clone(pod))))
        .unzip();

    let mut subsets = subsets(service, &pods);

    subsets
        .iter_mut()
        .for_each(|(_, members)| members.sort_by_key(|at| (&ips[*at], &pods[*at].metadata.uid)));

    let mut trees = vec![Map::new(); subsets.len()];
    let mut room = ADDRESSES_MAX;

    for (field, is_ready) in [("addresses", true), ("notReadyAddresses", false)] {
        let fits = |at: &&usize| (pods[**at].ready() || publishes) == is_ready;
        let count = |members: &[usize]| members.iter().filter(fits).count();
        let total = subsets.iter().map(|(_, members)| count(members)).sum::<usize>();
        let shared = room;

        for ((_, members), tree) in subsets.iter().zip(&mut trees) {
            let share = (count(members) * shared).div_ceil(total.max(1)).min(room);

            let list: Vec<Value> = members
                .iter()
                .filter(fits)
                .take(share)
                .map(|at| address(service, &pods[*at], &ips[*at]))
                .collect();

            room -= list.len();
            tree.extend((!list.is_empty()).then(|| (field.to_owned(), list.into())));
        }
    }

    let is_truncated = subsets.iter().map(|(_, members)| members.len()).sum::<usize>() > ADDRESSES_MAX;
    let used = subsets.iter().zip(trees).filter(|(_, tree)| !tree.is_empty());

    let trees = used.map(|((ports, _), mut tree)| {
        let ports: Vec<Value> = ports
            .iter()
            .flatten()
            .map(|(at, number)| port(&service.spec.ports[*at], *number))
            .collect();

        tree.extend((!ports.is_empty()).then(|| ("ports".to_owned(), ports.into())));
        tree.into()
    });

    (trees.collect(), is_truncated)
}
