//! The names, labels and volumes that a pod of a StatefulSet keeps when it is replaced.

use controller_runtime::{ObjectMetadata, OwnerReference};
use json_tree::{Map, Value, json};

use crate::ownership::pod_of;
use crate::resources;
use crate::views::StatefulSet;

/// Label with the name of the pod.
pub(super) const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
/// Label with the ordinal of the pod.
pub(super) const POD_INDEX: &str = "apps.kubernetes.io/pod-index";
/// Label with the name of the pod's revision.
pub(super) const REVISION: &str = "controller-revision-hash";

/// The ordinal of a pod of this set, from its name.
pub(super) fn ordinal(set: &str, pod: &str) -> Option<i64> {
    let digits = pod.strip_prefix(set)?.strip_prefix('-')?;

    let ordinal: i32 = digits
        .parse()
        .ok()
        .filter(|_| digits.bytes().all(|digit| digit.is_ascii_digit()))?;

    Some(i64::from(ordinal))
}

pub(super) fn pod_name(set: &str, ordinal: i64) -> String {
    format!("{set}-{ordinal}")
}

pub(super) fn claim_name(template: &str, set: &str, ordinal: i64) -> String {
    format!("{template}-{set}-{ordinal}")
}

/// The names of all sets that could have a claim of this name. Templates and sets may both contain hyphens.
pub(super) fn sets_of_claim(claim: &str) -> impl Iterator<Item = &str> {
    let numbered = claim
        .rsplit_once('-')
        .filter(|(_, ordinal)| ordinal.parse::<u32>().is_ok());

    let prefix = numbered.map_or("", |(prefix, _)| prefix);
    prefix.match_indices('-').map(move |(at, _)| &prefix[at + 1..])
}

/// The labels that distinguish a pod from the others of its set.
pub(super) fn labels(set: &str, ordinal: i64) -> Value {
    json!({ POD_NAME: pod_name(set, ordinal), POD_INDEX: ordinal.to_string() })
}

/// The pod with this ordinal. `tree` is the whole set with the template of the revision.
pub(super) fn pod(set: &StatefulSet, tree: &Value, revision: &str, ordinal: i64) -> Value {
    let name = pod_name(&set.metadata.name, ordinal);
    let mut pod = pod_of(tree, &resources::STATEFUL_SETS, &set.metadata);

    // `generateName` stays, as upstream: tools such as service meshes find the workload of a pod by it.
    pod["metadata"]["name"] = name.clone().into();

    for (label, value) in labels(&set.metadata.name, ordinal)
        .as_object()
        .into_iter()
        .flatten()
    {
        pod["metadata"]["labels"][label] = value.clone();
    }

    pod["metadata"]["labels"][REVISION] = revision.into();
    pod["spec"]["hostname"] = name.into();

    if let Some(service) = tree["spec"]["serviceName"]
        .as_str()
        .filter(|service| !service.is_empty())
    {
        pod["spec"]["subdomain"] = service.into();
    }

    let templates: Vec<&str> = set
        .spec
        .volume_claim_templates
        .iter()
        .map(|claim| claim.metadata.name.as_str())
        .collect();

    if !templates.is_empty() {
        let own = templates.iter().map(|template| {
            let claim = claim_name(template, &set.metadata.name, ordinal);
            json!({ "name": template, "persistentVolumeClaim": { "claimName": claim } })
        });

        let others = pod["spec"]["volumes"].as_array().into_iter().flatten();
        let others = others.filter(|volume| !templates.iter().any(|template| volume["name"] == *template));
        pod["spec"]["volumes"] = own.chain(others.cloned()).collect();
    }

    pod
}

/// The claim that a template describes for the pod with this ordinal.
pub(super) fn claim(set: &StatefulSet, template: &Value, ordinal: i64) -> Value {
    let mut claim = template.clone();
    claim["apiVersion"] = "v1".into();
    claim["kind"] = "PersistentVolumeClaim".into();
    let name = template["metadata"]["name"].as_str().unwrap_or_default();
    claim["metadata"]["name"] = claim_name(name, &set.metadata.name, ordinal).into();
    claim["metadata"]["namespace"] = set.metadata.namespace.clone().into();

    let mut labels = template["metadata"]["labels"]
        .as_object()
        .cloned()
        .unwrap_or_else(Map::new);

    for (label, value) in set
        .spec
        .selector
        .iter()
        .flat_map(|selector| &selector.match_labels)
    {
        labels.insert(label.clone(), value.clone().into());
    }

    claim["metadata"]["labels"] = labels.into();
    claim
}

/// Returns the owners that a claim must have according to the retention policy, or `None` if it has them. A claim is
/// deleted with its owner: with the set, or with its pod if the set is scaled down.
pub(super) fn claim_owners(
    set: &StatefulSet,
    pod: &ObjectMetadata,
    is_condemned: bool,
    claim: &ObjectMetadata,
) -> Option<Vec<OwnerReference>> {
    let sets = &resources::STATEFUL_SETS;
    let pods = &resources::PODS;

    let names = |owner: &OwnerReference, kind: &str, version: &str, object: &ObjectMetadata| {
        owner.kind == kind && owner.api_version == version && owner.name == object.name
    };

    let is_set = |owner: &OwnerReference| names(owner, &sets.kind, &sets.api_version(), &set.metadata);
    let is_pod = |owner: &OwnerReference| names(owner, &pods.kind, &pods.api_version(), pod);
    let owners = &claim.owner_references;

    // The garbage collector is about to delete a claim of an earlier set or pod with this name.
    let is_stale = |owner: &OwnerReference| {
        is_set(owner) && owner.uid != set.metadata.uid || is_pod(owner) && owner.uid != pod.uid
    };

    if owners.iter().any(is_stale) {
        return None;
    }

    let mut wanted: Vec<OwnerReference> = owners
        .iter()
        .filter(|owner| !is_set(owner) && !is_pod(owner))
        .cloned()
        .collect();

    let is_managed = wanted.iter().any(|owner| owner.controller == Some(true));
    let goes_with_pod = set.spec.retention.when_scaled == "Delete" && is_condemned;

    if !is_managed && goes_with_pod {
        wanted.push(OwnerReference::controlled_by(
            &pods.api_version(),
            &pods.kind,
            pod,
        ));
    } else if !is_managed && set.spec.retention.when_deleted == "Delete" {
        wanted.push(OwnerReference::controlled_by(
            &sets.api_version(),
            &sets.kind,
            &set.metadata,
        ));
    }

    let sorted = |owners: &[OwnerReference]| {
        let mut owners = owners.to_vec();
        owners.sort();
        owners
    };

    (sorted(&wanted) != sorted(owners)).then_some(wanted)
}
