//! Decides which claims are created and released, and when a tainted device evicts its pods.

use api_objects::tree::{at, list_at, str_at, strings_at};
use controller_runtime::{ObjectMetadata, OwnerReference};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};

use crate::views::pod::tolerates_device;
use crate::views::tree::{IndexedTree, TreeIndexer};

/// Keeps an allocated claim until its devices are released.
pub(crate) const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// Annotation of a claim that the scheduler created for extended resources.
pub(crate) const EXTENDED: &str = "resource.kubernetes.io/extended-resource-claim";
/// Annotation of a claim from a template: its name in the pod.
pub(super) const NAME_IN_POD: &str = "resource.kubernetes.io/pod-claim-name";
/// Length of the start of a generated name, so that the whole name has at most 63 characters.
const PREFIX_MAX: usize = 57;

/// A claim, found by the uid of a pod that owns or uses it, and by [`pool`].
pub(super) type IndexedResourceClaim = IndexedTree<ResourceClaimIndex>;

pub(super) struct ResourceClaimIndex;

impl TreeIndexer for ResourceClaimIndex {
    fn groups(tree: &Value) -> Vec<String> {
        let results = list_at(tree, "status.allocation.devices.results").iter();
        let pools = results.map(|result| pool(str_at(result, "driver"), str_at(result, "pool")));

        users(tree)
            .chain(owner(tree))
            .map(|pod| str_at(pod, "uid").to_owned())
            .chain(pools)
            .collect()
    }
}

pub(super) fn pool(driver: &str, name: &str) -> String {
    format!("{driver}/{name}")
}

/// The references to the pods for which the claim is reserved.
pub(super) fn users(claim: &Value) -> impl Iterator<Item = &Value> {
    list_at(claim, "status.reservedFor")
        .iter()
        .filter(|user| user["resource"] == "pods" && str_at(user, "apiGroup").is_empty())
}

/// The reference to the pod for which the claim was created.
pub(super) fn owner(claim: &Value) -> Option<&Value> {
    let mut owners = list_at(claim, "metadata.ownerReferences").iter();
    owners.find(|owner| owner["controller"] == true && owner["apiVersion"] == "v1" && owner["kind"] == "Pod")
}

/// The `generateName` of a pod's claim. Long names are shortened in proportion; both are ASCII.
pub(crate) fn generated_name(pod: &str, claim: &str) -> String {
    let length = (pod.len() + claim.len() + 2).max(PREFIX_MAX);

    let [pod, claim] =
        [pod, claim].map(|name| name[..(name.len() * PREFIX_MAX / length).max(1)].trim_end_matches('.'));

    format!("{pod}-{claim}-")
}

/// The owners of a claim that is created for a pod. It does not delay the deletion of the pod, which must end first.
pub(crate) fn owned_by(pod: &ObjectMetadata) -> Value {
    json!([OwnerReference {
        block_owner_deletion: None,
        ..OwnerReference::controlled_by("v1", "Pod", pod)
    }])
}

pub(super) fn from_template(template: &Value, pod: &ObjectMetadata, name: &str) -> Value {
    let mut metadata = template["spec"]["metadata"].clone();
    metadata["generateName"] = generated_name(&pod.name, name).into();
    metadata["annotations"][NAME_IN_POD] = name.into();
    metadata["ownerReferences"] = owned_by(pod);
    json!({ "apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "metadata": metadata, "spec": template["spec"]["spec"] })
}

/// The next write to release a claim. Its result causes the one after it.
#[derive(Debug, PartialEq)]
pub(super) enum ClaimReleaseAction {
    WriteStatus(Value),
    /// Writes the status, and removes [`FINALIZER`] afterwards.
    Deallocate,
    RemoveFinalizer,
    Delete,
}

/// `ended` has the uids of the claim's pods that will not run any more.
pub(super) fn release(claim: &Value, ended: &[&str]) -> Option<ClaimReleaseAction> {
    let reserved = list_at(claim, "status.reservedFor");

    let remaining: Vec<Value> = reserved
        .iter()
        .filter(|user| !ended.contains(&str_at(user, "uid")))
        .cloned()
        .collect();

    let has_shrunk = remaining.len() < reserved.len();
    let is_deleted = at(claim, "metadata.deletionTimestamp").is_some();

    // An allocation without the finalizer was not made by a scheduler.
    let is_protected = strings_at(claim, "metadata.finalizers").contains(&FINALIZER);

    if remaining.is_empty() && is_protected && (has_shrunk || is_deleted) {
        return Some(if at(claim, "status.allocation").is_some() {
            ClaimReleaseAction::Deallocate
        } else {
            ClaimReleaseAction::RemoveFinalizer
        });
    }

    if has_shrunk {
        let mut status = claim["status"].clone();
        status["reservedFor"] = remaining.into();
        return Some(ClaimReleaseAction::WriteStatus(status));
    }

    let is_orphan = owner(claim).is_some_and(|owner| ended.contains(&str_at(owner, "uid")));
    (remaining.is_empty() && is_orphan && !is_deleted).then_some(ClaimReleaseAction::Delete)
}

/// The device of an allocation in the slices of its pool. Slices of an earlier generation may have outdated taints.
pub(super) fn device<'a>(result: &Value, slices: &[&'a Value]) -> Option<&'a Value> {
    let generation = |slice: &Value| slice["spec"]["pool"]["generation"].as_i64().unwrap_or(0);
    let latest = slices.iter().copied().map(generation).max()?;
    let current = slices.iter().copied().filter(|slice| generation(slice) == latest);

    current
        .flat_map(|slice| list_at(slice, "spec.devices"))
        .find(|device| device["name"] == result["device"])
}

/// When the taints of a device evict the pods that use it with this allocation. `None` if they may stay.
/// A toleration begins again when an outage has ended.
pub(super) fn evict_at(result: &Value, device: &Value, outage_ended: Timestamp) -> Option<Timestamp> {
    list_at(device, "taints")
        .iter()
        .filter_map(|taint| taint_evicts_at(result, taint, outage_ended))
        .min()
}

/// Like [`evict_at`], for one taint.
pub(super) fn taint_evicts_at(result: &Value, taint: &Value, outage_ended: Timestamp) -> Option<Timestamp> {
    if taint["effect"] != "NoExecute" {
        return None;
    }

    let added: Timestamp = str_at(taint, "timeAdded")
        .parse()
        .unwrap_or(Timestamp::UNIX_EPOCH);

    let mut limits = Vec::new();

    for toleration in list_at(result, "tolerations")
        .iter()
        .filter(|toleration| tolerates_device(toleration, taint))
    {
        limits.push(toleration["tolerationSeconds"].as_i64()?);
    }

    let shortest = limits.into_iter().min().unwrap_or(0).max(0);

    let start = if shortest > 0 {
        added.max(outage_ended)
    } else {
        added
    };

    start.checked_add(SignedDuration::from_secs(shortest)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_released_after_the_last_pod_and_then_its_claim_is_deleted() {
        let owner = json!({ "controller": true, "apiVersion": "v1", "kind": "Pod", "uid": "a" });

        let mut claim = json!({
            "metadata": { "finalizers": [FINALIZER], "ownerReferences": [owner] },
            "status": { "allocation": {}, "reservedFor": [{ "uid": "a" }, { "uid": "b" }] },
        });

        assert_eq!(release(&claim, &[]), None);

        assert_eq!(
            release(&claim, &["a"]),
            Some(ClaimReleaseAction::WriteStatus(
                json!({ "allocation": {}, "reservedFor": [{ "uid": "b" }] })
            ))
        );

        assert_eq!(release(&claim, &["a", "b"]), Some(ClaimReleaseAction::Deallocate));
        claim["status"] = json!({});

        // The scheduler adds the finalizer before it writes the status.
        assert_eq!(release(&claim, &[]), None);
        assert_eq!(release(&claim, &["a"]), Some(ClaimReleaseAction::Delete));
        claim["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert_eq!(release(&claim, &[]), Some(ClaimReleaseAction::RemoveFinalizer));
    }

    #[test]
    fn a_toleration_delays_or_prevents_the_eviction() {
        let check = |effect: &str, tolerations: Value, second: Option<i64>| {
            let device = json!({ "taints": [{ "key": "hot", "effect": effect, "timeAdded": "1970-01-01T00:01:00Z" }] });

            assert_eq!(
                evict_at(
                    &json!({ "tolerations": tolerations }),
                    &device,
                    Timestamp::UNIX_EPOCH
                )
                .map(Timestamp::as_second),
                second
            );
        };

        check("NoSchedule", json!([]), None);
        check("NoExecute", json!([{ "key": "cold" }]), Some(60));

        check(
            "NoExecute",
            json!([{ "key": "hot", "tolerationSeconds": 5 }]),
            Some(65),
        );

        check("NoExecute", json!([{ "operator": "Exists" }]), None);
        let during = |seconds: i64| json!({ "key": "hot", "tolerationSeconds": seconds });
        check("NoExecute", json!([during(9), during(5)]), Some(65));
        check("NoExecute", json!([during(-5)]), Some(60));
        check("NoExecute", json!([during(5), { "key": "hot" }]), None);
        let device = json!({ "taints": [{ "key": "hot", "effect": "NoExecute", "timeAdded": "1970-01-01T00:01:00Z" }] });
        let result = json!({ "tolerations": [{ "key": "hot", "tolerationSeconds": 5 }] });
        let after_outage = evict_at(&result, &device, Timestamp::from_second(900).unwrap());
        assert_eq!(after_outage.map(Timestamp::as_second), Some(905));
    }

    #[test]
    fn only_the_latest_generation_of_a_pool_describes_a_device() {
        let slice = |generation: i64, device: &Value| json!({ "spec": { "pool": { "generation": generation }, "devices": [device] } });
        let tainted = json!({ "name": "d", "taints": [{}] });
        let repaired = json!({ "name": "d" });
        let result = json!({ "device": "d" });
        let old = slice(1, &tainted);
        assert_eq!(device(&result, &[&old]), Some(&tainted));
        assert_eq!(device(&result, &[&old, &slice(2, &repaired)]), Some(&repaired));

        assert_eq!(
            device(&result, &[&old, &slice(2, &json!({ "name": "other" }))]),
            None
        );
    }

    #[test]
    fn an_allocation_of_another_client_and_other_consumers_stay() {
        let mut claim = json!({ "status": { "allocation": {}, "reservedFor": [{ "uid": "a" }] } });

        assert_eq!(
            release(&claim, &["a"]),
            Some(ClaimReleaseAction::WriteStatus(
                json!({ "allocation": {}, "reservedFor": [] })
            ))
        );

        claim["metadata"] = json!({ "finalizers": [FINALIZER], "deletionTimestamp": "2026-01-01T00:00:00Z" });
        assert_eq!(release(&claim, &[]), None);
    }

    #[test]
    fn generated_names_are_valid() {
        assert_eq!(generated_name("web", "gpu"), "web-gpu-");

        assert_eq!(
            generated_name(&format!("{}a", "a.".repeat(100)), "g"),
            format!("{}a-g-", "a.".repeat(27))
        );
    }
}
