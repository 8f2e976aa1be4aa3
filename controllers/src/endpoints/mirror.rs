//! Copies Endpoints objects that users or other components write to EndpointSlices, for Services without a
//! selector.
//!
//! Upstream: `pkg/controller/endpointslicemirroring`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use controller_runtime::{ObjectMetadata, OwnerReference};
use json_tree::{Value, json};

use super::TRIGGER_TIME;
use super::slices::{EndpointSliceAction, MANAGED_BY};
use crate::views::service::SERVICE_NAME;
use crate::views::{EndpointSlice, Endpoints, Service, WithTree};

/// Value of [`MANAGED_BY`] for this controller.
const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// Number of addresses of a subset that are mirrored, as upstream.
pub(super) const ADDRESSES_MAX: usize = 1000;
/// Number of addresses that are merged for one object. An address counts once for each set of ports that it has.
const MERGED_MAX: usize = 50_000;
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Length limit of a name that gets a dash and a generated suffix.
const PREFIX_MAX: usize = 252;

/// The writes, and the number of addresses that are not mirrored.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct MirrorPlan {
    pub(super) actions: Vec<EndpointSliceAction>,
    /// Addresses beyond the limit per subset.
    pub(super) skipped: usize,
    /// Addresses that are not valid IP addresses.
    pub(super) invalid: usize,
}

/// Whether this controller manages a slice.
pub(super) fn is_managed(slice: &ObjectMetadata) -> bool {
    slice
        .labels
        .get(MANAGED_BY)
        .is_some_and(|manager| manager == MANAGER)
}

/// The writes that copy the Endpoints object to slices.
pub(super) fn plan(
    endpoints: Option<&Endpoints>,
    service: Option<&Service>,
    slices: &[Arc<WithTree<EndpointSlice>>],
) -> MirrorPlan {
    let wanted = endpoints.filter(|endpoints| {
        is_mirrored(endpoints) && service.is_some_and(|service| service.spec.selector.is_empty())
    });

    let Some(endpoints) = wanted else {
        return MirrorPlan {
            actions: slices.iter().map(|slice| delete(slice)).collect(),
            ..MirrorPlan::default()
        };
    };

    let mut plan = MirrorPlan::default();
    let wanted = wanted_slices(endpoints, &mut plan);
    let mut spare: Vec<&Arc<WithTree<EndpointSlice>>> = Vec::new();
    let mut kept: BTreeMap<String, &Arc<WithTree<EndpointSlice>>> = BTreeMap::new();

    for slice in slices {
        let key = key_of(&slice.address_type, slice.ports.as_deref().unwrap_or_default());

        if wanted.contains_key(&key) && !kept.contains_key(&key) {
            kept.insert(key, slice);
        } else {
            spare.push(slice);
        }
    }

    for (key, wanted) in wanted {
        let family = wanted.family;

        // A slice that is no longer needed is updated, which saves a deletion and a creation.
        let reused = spare.iter().position(|slice| slice.address_type == family);

        let old = kept.get(&key).copied().or_else(|| {
            reused
                .filter(|_| !kept.contains_key(&key))
                .map(|index| spare.swap_remove(index))
        });

        plan.actions
            .extend(write(endpoints, &wanted, old.map(Arc::as_ref)));
    }

    plan.actions.extend(spare.into_iter().map(|slice| delete(slice)));
    plan
}

fn is_mirrored(endpoints: &Endpoints) -> bool {
    let metadata = &endpoints.metadata;
    metadata.labels.get(SKIP).is_none_or(|skip| skip != "true") && !metadata.annotations.contains_key(LEADER)
}

/// The desired state of a slice.
struct DesiredSlice {
    family: &'static str,
    ports: Vec<Value>,
    /// By address and target, so that a comparison does not depend on their order.
    endpoints: BTreeMap<String, Value>,
}

fn wanted_slices(endpoints: &Endpoints, plan: &mut MirrorPlan) -> BTreeMap<String, DesiredSlice> {
    let mut slices = BTreeMap::<String, DesiredSlice>::new();

    for (ports, mut addresses) in subsets(endpoints, plan) {
        // The limit is for ready addresses first.
        addresses.sort_by_key(|(_, ready)| !ready);
        let mut added = 0;
        let keys = ["IPv4", "IPv6"].map(|family| key_of(family, &ports));

        for (address, ready) in addresses {
            let Ok(ip) = text(address, "ip").parse::<IpAddr>() else {
                plan.invalid += 1;
                continue;
            };

            if added == ADDRESSES_MAX {
                plan.skipped += 1;
                continue;
            }

            added += 1;
            let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
            let key = &keys[usize::from(ip.is_ipv6())];

            if !slices.contains_key(key) {
                slices.insert(
                    key.clone(),
                    DesiredSlice {
                        family,
                        ports: ports.clone(),
                        endpoints: BTreeMap::new(),
                    },
                );
            }

            let slice = slices.get_mut(key).expect("inserted above");
            let endpoint = endpoint(address, &ip.to_string(), ready);
            slice.endpoints.insert(identity(&endpoint), endpoint);
        }
    }

    slices
}

/// Addresses with their readiness.
type MirroredAddresses<'a> = Vec<(&'a Value, bool)>;

/// Merges subsets with the same addresses, so that each set of addresses has all its ports. An address is
/// ready for a port unless a subset with the port contains it as not ready.
fn subsets<'a>(endpoints: &'a Endpoints, plan: &mut MirrorPlan) -> Vec<(Vec<Value>, MirroredAddresses<'a>)> {
    let all = endpoints.subsets.as_deref().unwrap_or_default();
    let list = |at: usize, field: &str| all[at][field].as_array().map_or(&[][..], Vec::as_slice);
    let mut by_port = BTreeMap::<String, (Option<Value>, Vec<usize>)>::new();

    for at in 0..all.len() {
        let ports = list(at, "ports");

        for port in ports
            .iter()
            .map(|port| Some(slice_port(port)))
            .chain(ports.is_empty().then_some(None))
        {
            let key = port.as_ref().map(port_key).unwrap_or_default();

            by_port
                .entry(key)
                .or_insert_with(|| (port, Vec::new()))
                .1
                .push(at);
        }
    }

    let mut by_subsets = BTreeMap::<Vec<usize>, Vec<Value>>::new();

    for (port, subsets) in by_port.into_values() {
        by_subsets.entry(subsets).or_default().extend(port);
    }

    let mut by_addresses = BTreeMap::<String, (Vec<Value>, MirroredAddresses<'a>)>::new();
    let mut room = MERGED_MAX;

    for (subsets, ports) in by_subsets {
        let mut addresses = BTreeMap::new();

        for (at, (field, ready)) in subsets
            .iter()
            .flat_map(|at| [("addresses", true), ("notReadyAddresses", false)].map(|list| (*at, list)))
        {
            let (taken, skipped) = list(at, field).split_at(list(at, field).len().min(room));
            room -= taken.len();
            plan.skipped += skipped.len();

            for address in taken {
                let target = address["targetRef"]["uid"].as_str().unwrap_or_default();

                addresses
                    .entry(format!("{}|{target}", text(address, "ip")))
                    .or_insert((address, ready))
                    .1 &= ready;
            }
        }

        let key: Vec<String> = addresses
            .iter()
            .map(|(key, (_, ready))| format!("{key}={ready}"))
            .collect();

        let group = by_addresses
            .entry(key.join(","))
            .or_insert_with(|| (Vec::new(), addresses.into_values().collect()));

        group.0.extend(ports);
    }

    by_addresses
        .values_mut()
        .for_each(|(ports, _)| ports.sort_by_cached_key(port_key));

    by_addresses.into_values().collect()
}

fn text<'a>(tree: &'a Value, name: &str) -> &'a str {
    tree[name].as_str().unwrap_or_default()
}

fn slice_port(port: &Value) -> Value {
    let mut tree = json!({ "name": text(port, "name"), "port": port["port"], "protocol": port["protocol"] });

    if let Some(protocol) = port["appProtocol"].as_str() {
        tree["appProtocol"] = protocol.into();
    }

    tree
}

fn port_key(port: &Value) -> String {
    format!(
        "{}|{}|{}|{}",
        text(port, "name"),
        port["port"],
        text(port, "protocol"),
        text(port, "appProtocol")
    )
}

fn key_of(family: &str, ports: &[Value]) -> String {
    let mut keys: Vec<String> = ports.iter().map(port_key).collect();
    keys.sort();
    format!("{family} {}", keys.join(","))
}

fn endpoint(address: &Value, ip: &str, ready: bool) -> Value {
    let mut endpoint = json!({ "addresses": [ip], "conditions": { "ready": ready } });

    for name in ["targetRef", "nodeName", "hostname"] {
        if !address[name].is_null() && address[name] != "" {
            endpoint[name] = address[name].clone();
        }
    }

    endpoint
}

fn identity(endpoint: &Value) -> String {
    format!("{}|{}", endpoint["addresses"], endpoint["targetRef"]["uid"])
}

/// The labels and annotations that a slice gets from the Endpoints object.
fn labels_and_annotations(endpoints: &Endpoints) -> (BTreeMap<String, String>, BTreeMap<String, String>) {
    let mut labels = (*endpoints.metadata.labels).clone();
    labels.insert(SERVICE_NAME.to_owned(), endpoints.metadata.name.clone());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    let mut annotations = endpoints.metadata.annotations.clone();
    annotations.retain(|name, _| name != TRIGGER_TIME && name != LAST_APPLIED);
    (labels, annotations)
}

/// The write that gives a slice its desired state, if it differs.
fn write(
    endpoints: &Endpoints,
    wanted: &DesiredSlice,
    old: Option<&WithTree<EndpointSlice>>,
) -> Option<EndpointSliceAction> {
    let (labels, annotations) = labels_and_annotations(endpoints);
    let owner = OwnerReference::controlled_by("v1", "Endpoints", &endpoints.metadata);

    if let Some(old) = old {
        let have: BTreeMap<String, Value> = old
            .endpoints
            .iter()
            .flatten()
            .map(|endpoint| (identity(endpoint), endpoint.clone()))
            .collect();

        let is_owned = old
            .metadata
            .owner_references
            .iter()
            .all(|have| have.uid == endpoints.metadata.uid);

        let same_ports = key_of(&old.address_type, old.ports.as_deref().unwrap_or_default())
            == key_of(wanted.family, &wanted.ports);

        if have == wanted.endpoints
            && same_ports
            && is_owned
            && old.metadata.labels == labels
            && old.metadata.annotations == annotations
        {
            return None;
        }
    }

    // No slice is created for an object that is being deleted.
    if old.is_none() && endpoints.metadata.deleting() {
        return None;
    }

    let mut tree = match old {
        Some(old) => old.tree.clone(),
        None => json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": { "generateName": prefix(&endpoints.metadata.name), "namespace": endpoints.metadata.namespace },
            "addressType": wanted.family,
        }),
    };

    tree["metadata"]["labels"] = json!(labels);
    tree["metadata"]["annotations"] = json!(annotations);
    tree["metadata"]["ownerReferences"] = json!([owner]);
    tree["endpoints"] = wanted.endpoints.values().cloned().collect();
    tree["ports"] = json!(wanted.ports);

    Some(match old {
        Some(old) => EndpointSliceAction::Update {
            name: old.metadata.name.clone(),
            tree,
        },
        None => EndpointSliceAction::Create(tree),
    })
}

fn prefix(name: &str) -> String {
    if name.len() > PREFIX_MAX {
        name.to_owned()
    } else {
        format!("{name}-")
    }
}

fn delete(slice: &WithTree<EndpointSlice>) -> EndpointSliceAction {
    EndpointSliceAction::Delete {
        name: slice.metadata.name.clone(),
        uid: slice.metadata.uid.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(labels: Value, subsets: Value) -> Endpoints {
        let metadata = json!({ "name": "s", "namespace": "n", "uid": "e", "labels": labels });
        json_tree::from_value(json!({ "metadata": metadata, "subsets": subsets })).expect("endpoints")
    }

    fn service(selector: Value) -> Service {
        json_tree::from_value(json!({ "metadata": { "name": "s" }, "spec": { "selector": selector } }))
            .expect("a service")
    }

    fn plain() -> Service {
        service(json!({}))
    }

    /// The slice as the server stores it.
    fn stored(tree: &Value, name: &str) -> Arc<WithTree<EndpointSlice>> {
        let mut tree = tree.clone();
        tree["metadata"]["name"] = name.into();
        tree["metadata"]["uid"] = name.into();
        Arc::new(json_tree::from_value(tree).expect("a slice"))
    }

    fn created(plan: &MirrorPlan) -> Vec<&Value> {
        let trees = plan.actions.iter().map(|action| match action {
            EndpointSliceAction::Create(tree) => tree,
            other => panic!("no creation: {other:?}"),
        });

        trees.collect()
    }

    fn subset() -> Value {
        json!([{
            "addresses": [{ "ip": "10.0.0.1" }, { "ip": "fd00::1" }], "notReadyAddresses": [{ "ip": "10.0.0.2" }],
            "ports": [{ "name": "web", "port": 80, "protocol": "TCP" }],
        }])
    }

    #[test]
    fn each_ip_family_has_a_slice_that_is_written_once() {
        let endpoints = endpoints(json!({ "a": "b" }), subset());
        let first = plan(Some(&endpoints), Some(&plain()), &[]);
        let trees = created(&first);
        assert_eq!(trees.len(), 2);
        assert_eq!(trees[0]["addressType"], "IPv4");

        assert_eq!(
            trees[0]["endpoints"][0],
            json!({ "addresses": ["10.0.0.1"], "conditions": { "ready": true } })
        );

        assert_eq!(trees[0]["endpoints"][1]["conditions"]["ready"], false);
        assert_eq!(trees[0]["metadata"]["labels"]["a"], "b");
        assert_eq!(trees[0]["metadata"]["generateName"], "s-");
        let slices = [stored(trees[0], "x"), stored(trees[1], "y")];

        assert_eq!(
            plan(Some(&endpoints), Some(&plain()), &slices),
            MirrorPlan::default()
        );

        assert!(is_managed(&slices[0].metadata));
    }

    #[test]
    fn services_with_a_selector_and_skipped_objects_are_not_mirrored() {
        let some = endpoints(json!({}), subset());
        let skipped = endpoints(json!({ SKIP: "true" }), subset());
        let tree = created(&plan(Some(&some), Some(&plain()), &[]))[0].clone();
        let slices = [stored(&tree, "x")];

        let deleted = vec![EndpointSliceAction::Delete {
            name: "x".to_owned(),
            uid: "x".to_owned(),
        }];

        let selecting = service(json!({ "a": "b" }));

        for (endpoints, service) in [
            (Some(&some), Some(&selecting)),
            (Some(&skipped), Some(&plain())),
            (Some(&some), None),
            (None, None),
        ] {
            assert_eq!(plan(endpoints, service, &slices).actions, deleted);
        }
    }

    #[test]
    fn locks_and_deleted_objects_get_no_slice() {
        let mut lock = endpoints(json!({}), subset());
        let mut deleted = endpoints(json!({}), subset());
        lock.metadata.annotations.insert(LEADER.to_owned(), String::new());
        deleted.metadata.deletion_timestamp = Some(jiff::Timestamp::UNIX_EPOCH);

        for endpoints in [lock, deleted] {
            assert_eq!(plan(Some(&endpoints), Some(&plain()), &[]), MirrorPlan::default());
        }
    }

    #[test]
    fn the_annotations_of_users_are_copied() {
        let mut endpoints = endpoints(json!({}), subset());

        endpoints.metadata.annotations = ["own", TRIGGER_TIME, LAST_APPLIED]
            .map(|name| (name.to_owned(), "x".to_owned()))
            .into();

        let plan = plan(Some(&endpoints), Some(&plain()), &[]);

        assert_eq!(
            created(&plan)[0]["metadata"]["annotations"],
            json!({ "own": "x" })
        );
    }

    #[test]
    fn a_slice_is_updated_when_the_ports_change() {
        let old = endpoints(
            json!({}),
            json!([{ "addresses": [{ "ip": "10.0.0.1" }], "ports": [{ "port": 80, "protocol": "TCP" }] }]),
        );

        let new = endpoints(
            json!({}),
            json!([{ "addresses": [{ "ip": "10.0.0.1" }], "ports": [{ "port": 81, "protocol": "TCP" }] }]),
        );

        let first = plan(Some(&old), Some(&plain()), &[]);
        let slices = [stored(created(&first)[0], "x")];
        let second = plan(Some(&new), Some(&plain()), &slices);

        let [EndpointSliceAction::Update { name, tree }] = &second.actions[..] else {
            panic!("{second:?}")
        };

        assert_eq!((name.as_str(), &tree["ports"][0]["port"]), ("x", &json!(81)));
    }

    #[test]
    fn subsets_with_the_same_addresses_are_merged() {
        let port = |number: i32| json!({ "port": number, "protocol": "TCP" });

        let endpoints = endpoints(
            json!({}),
            json!([
                { "addresses": [{ "ip": "10.0.0.1" }], "ports": [port(80)] },
                { "addresses": [{ "ip": "10.0.0.1" }], "ports": [port(81)] },
                { "notReadyAddresses": [{ "ip": "10.0.0.1" }], "ports": [port(80), port(81)] },
            ]),
        );

        let plan = plan(Some(&endpoints), Some(&plain()), &[]);
        let trees = created(&plan);
        assert_eq!(trees.len(), 1);
        assert_eq!(trees[0]["ports"].as_array().map(Vec::len), Some(2));
        assert_eq!(trees[0]["endpoints"][0]["conditions"]["ready"], false);
    }

    #[test]
    fn addresses_beyond_the_limit_are_skipped() {
        let addresses: Vec<Value> = (0..ADDRESSES_MAX + 5)
            .map(|at| json!({ "ip": format!("10.0.{}.{}", at / 250, at % 250) }))
            .collect();

        let subset = json!({ "addresses": addresses, "notReadyAddresses": [{ "ip": "1.0.0.1" }] });
        let plan = plan(Some(&endpoints(json!({}), json!([subset]))), Some(&plain()), &[]);
        assert_eq!(plan.skipped, 6);
        assert_eq!(created(&plan)[0]["endpoints"][0]["conditions"]["ready"], true);

        assert_eq!(
            created(&plan)[0]["endpoints"].as_array().map(Vec::len),
            Some(ADDRESSES_MAX)
        );
    }
}
