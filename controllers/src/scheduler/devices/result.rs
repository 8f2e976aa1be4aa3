//! Describes chosen devices as `status.allocation` of their claim.

use api_objects::tree::list_at;
use json_tree::{Value, json};

use super::capacity;
use super::search::ChosenDevice;
use super::slice::NodeScope;

/// `owner` is the uid of the claim or its pod, and `configs` are the claim's configurations.
pub(super) fn allocation(picks: &[&ChosenDevice<'_>], owner: &str, configs: &[Value], node: &str) -> Value {
    let results: Vec<Value> = picks.iter().map(|pick| result(pick, owner)).collect();

    let mut allocation =
        json!({ "devices": { "results": results, "config": configuration(picks, configs) } });

    if let Some(term) = nodes(picks, node) {
        allocation["nodeSelector"] = json!({ "nodeSelectorTerms": [term] });
    }

    allocation
}

fn result(pick: &ChosenDevice<'_>, owner: &str) -> Value {
    let (driver, pool) = pick.offer.id;
    let device = pick.offer.device;
    let option = pick.option;
    let mut result = json!({ "request": option.name, "driver": driver, "pool": pool, "device": device.name });

    if option.is_admin {
        result["adminAccess"] = true.into();
    }

    if !option.tolerations.is_empty() {
        result["tolerations"] = option.tolerations.clone().into();
    }

    for field in ["bindingConditions", "bindingFailureConditions"] {
        if let Some(conditions) = device.tree.get(field) {
            result[field] = conditions.clone();
        }
    }

    if device.is_shared {
        result["shareID"] = share_id(&format!("{owner} {result}")).into();

        for (name, taken) in &pick.consumed {
            result["consumedCapacity"][name] = capacity::text(*taken, &device.tree["capacity"][name]).into();
        }
    }

    result
}

/// A text in the form of a UUID that differs for each share.
fn share_id(share: &str) -> String {
    let hex = values::csi::digest(share);
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..32]].join("-")
}

/// The configurations of the classes, and then those of the claim, which take precedence in drivers.
fn configuration(picks: &[&ChosenDevice<'_>], configs: &[Value]) -> Vec<Value> {
    let mut all = Vec::new();

    for (at, pick) in picks.iter().enumerate() {
        let same_class = |other: &&&ChosenDevice<'_>| std::ptr::eq(other.option.class, pick.option.class);

        if picks[..at].iter().any(|other| same_class(&other)) {
            continue;
        }

        let mut requests: Vec<&str> = picks
            .iter()
            .filter(same_class)
            .map(|pick| pick.option.name.as_str())
            .collect();

        requests.dedup();

        for config in list_at(&pick.option.class.tree, "spec.config") {
            all.push(json!({ "source": "FromClass", "requests": requests, "opaque": config["opaque"] }));
        }
    }

    for config in configs {
        if config.get("requests").is_none() || picks.iter().any(|pick| pick.option.is_named_by(config)) {
            let mut config = config.clone();
            config["source"] = "FromClaim".into();
            all.push(config);
        }
    }

    all
}

/// A term for the nodes that can use all devices. `None` if every node can.
fn nodes(picks: &[&ChosenDevice<'_>], node: &str) -> Option<Value> {
    let mut term = Value::Null;

    for device in picks.iter().map(|pick| pick.offer.device) {
        if matches!(device.reach, NodeScope::Node(_)) || device.tree["bindsToNode"] == true {
            return Some(
                json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [node] }] }),
            );
        }

        let NodeScope::Selected(_, selector) = &device.reach else {
            continue;
        };

        for field in ["matchExpressions", "matchFields"] {
            // The selector of a slice has exactly one term.
            for requirement in list_at(&selector["nodeSelectorTerms"][0], field) {
                let known = list_at(&term, field);

                if !known.contains(requirement) {
                    term[field] = [known, std::slice::from_ref(requirement)].concat().into();
                }
            }
        }
    }

    (!term.is_null()).then_some(term)
}
