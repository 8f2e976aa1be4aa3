//! The usage of a ResourceClaim: the devices that it may be allocated, by class and as extended resources.

use std::collections::BTreeMap;

use jiff::Timestamp;
use json_tree::Value;

use super::{QuotaAmounts, RelatedObjects, pod};
use crate::meta::annotation;
use crate::quantity::{self, Quantity};
use crate::tree::{bool_at, int_at, list_at, str_at};

const COUNT: &str = "count/resourceclaims.resource.k8s.io";
/// Follows the name of a class in the resource for its devices.
const OF_CLASS: &str = ".deviceclass.resource.k8s.io/devices";
/// Precedes the name of a class in the extended resource that every class provides.
const IMPLICIT: &str = "requests.deviceclass.resource.kubernetes.io/";
/// Marks the claim that the scheduler creates for the extended resources of a pod.
const EXTENDED: &str = "resource.kubernetes.io/extended-resource-claim";
/// The most devices of an allocation. A request for all devices counts as this many.
const DEVICES_MAX: i64 = 32;

pub(super) fn tracks(name: &str) -> bool {
    name == COUNT || name.ends_with(OF_CLASS) || pod::is_extended_request(name)
}

pub(super) fn usage(claim: &Value, related: &dyn RelatedObjects, now: Timestamp) -> QuotaAmounts {
    let number = |count| Quantity::new(count, quantity::DECIMAL);
    let mut used = QuotaAmounts::from([(COUNT.to_owned(), number(1))]);
    let mut extended: BTreeMap<String, i64> = BTreeMap::new();

    for (class, count) in devices(claim) {
        used.insert(format!("{class}{OF_CLASS}"), number(count));

        let named = related
            .extended_resource(class)
            .map(|name| format!("requests.{name}"));

        for name in named.into_iter().chain([format!("{IMPLICIT}{class}")]) {
            let sum = extended.entry(name).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    let of_pod = paying_pod(claim, related)
        .map(|owner| pod::usage(&owner, now))
        .unwrap_or_default();

    for (name, count) in extended {
        let rest = count.saturating_sub(of_pod.get(&name).map_or(0, Quantity::value));

        if rest > 0 {
            used.insert(name, number(rest));
        }
    }

    used
}

/// The most devices of each class. Of the alternatives of a request, the largest of each class counts.
fn devices(claim: &Value) -> BTreeMap<&str, i64> {
    let mut total: BTreeMap<&str, i64> = BTreeMap::new();

    for request in list_at(claim, "spec.devices.requests") {
        let mut largest: BTreeMap<&str, i64> = BTreeMap::new();
        let exact = request.get("exactly").filter(|exact| exact.is_object());

        for choice in list_at(request, "firstAvailable").iter().chain(exact) {
            let count = match str_at(choice, "allocationMode") {
                "" | "ExactCount" => int_at(choice, "count").unwrap_or(1),
                _ => DEVICES_MAX,
            };

            let most = largest.entry(str_at(choice, "deviceClassName")).or_default();
            *most = count.max(*most);
        }

        for (class, count) in largest {
            let sum = total.entry(class).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    total
}

/// The pod whose own requests already count for the devices of a claim. A pod pays for one claim only: that which its status
/// names, or else the oldest.
fn paying_pod(claim: &Value, related: &dyn RelatedObjects) -> Option<Value> {
    let owner = extended_owner(claim)?;

    let pod = related
        .pod(str_at(owner, "name"))
        .filter(|pod| pod["metadata"]["uid"] == owner["uid"])?;

    let stored = related.claims_of(str_at(owner, "uid"));

    let all = stored
        .iter()
        .filter(|other| extended_owner(other).is_some_and(|of| of["uid"] == owner["uid"]));

    let named = str_at(&pod, "status.extendedResourceClaimStatus.resourceClaimName");

    let paid = all.chain([claim]).map(|one| {
        let name = str_at(one, "metadata.name");
        (name != named, str_at(one, "metadata.creationTimestamp"), name)
    });

    let is_paid = paid
        .min()
        .is_some_and(|(_, _, name)| name == str_at(claim, "metadata.name"));

    is_paid.then_some(pod)
}

/// The reference to the pod for whose extended resources a claim was created.
pub(super) fn extended_owner(claim: &Value) -> Option<&Value> {
    let owner = list_at(claim, "metadata.ownerReferences")
        .iter()
        .find(|owner| bool_at(owner, "controller") == Some(true))?;

    (annotation(claim, EXTENDED) == Some("true") && owner["apiVersion"] == "v1" && owner["kind"] == "Pod")
        .then_some(owner)
}
