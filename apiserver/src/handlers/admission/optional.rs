//! Small plugins that are off by default. Only a server for tests enables them.
//!
//! Upstream: `plugin/pkg/admission/alwayspullimages`, `plugin/pkg/admission/antiaffinity`,
//! `plugin/pkg/admission/extendedresourcetoleration`, `plugin/pkg/admission/network/denyserviceexternalips`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use json_tree::json;
use kinds::core::pod::is_extended;
use kinds::{field, tree};
use schema::Tree;
use std::collections::BTreeSet;

/// The lists of containers in the specification of a pod.
const CONTAINERS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
const ALWAYS: &str = "Always";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// AlwaysPullImages: a pod with a new image pulls all of its images. Webhooks run before, so they cannot undo that.
pub(super) fn pull_always(request: &PluginRequest<'_>, pod: &mut Tree, old: Option<&Tree>) {
    if !writes(request, "pods") || old.is_some_and(|old| images(pod).is_subset(&images(old))) {
        return;
    }

    for list in CONTAINERS {
        for container in tree::list_at_mut(&mut pod["spec"], list) {
            container["imagePullPolicy"] = json!(ALWAYS);
        }
    }

    for image in tree::list_at_mut(pod, "spec.volumes")
        .iter_mut()
        .filter_map(|volume| volume.get_mut("image"))
    {
        image["pullPolicy"] = json!(ALWAYS);
    }
}

/// ExtendedResourceToleration: a pod tolerates the taints that are named like the extended resources that it requests.
pub(super) fn tolerate_resources(request: &PluginRequest<'_>, pod: &mut Tree) {
    if !writes(request, "pods") {
        return;
    }

    let containers = ["spec.containers", "spec.initContainers"].map(|list| tree::list_at(pod, list));

    let requests = containers
        .into_iter()
        .flatten()
        .filter_map(|one| tree::map_at(one, "resources.requests"));

    let names: BTreeSet<&String> = requests
        .flat_map(|all| all.keys())
        .filter(|name| is_extended(name))
        .collect();

    let wanted = names
        .iter()
        .map(|name| json!({"key": name, "operator": "Exists", "effect": "NoSchedule"}));

    let present = tree::list_at(pod, "spec.tolerations");

    let added: Vec<Tree> = wanted
        .filter(|toleration| !present.contains(toleration))
        .collect();

    if !added.is_empty() {
        let all = [present, &added].concat();
        tree::set(pod, "spec.tolerations", all);
    }
}

/// LimitPodHardAntiAffinityTopology: a pod can keep others only from its own node.
pub(super) fn limit_anti_affinity(request: &PluginRequest<'_>, pod: &Tree) -> ApiResult<()> {
    const TERMS: &str = "spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution";

    if !writes(request, "pods") {
        return Ok(());
    }

    let mut keys = tree::list_at(pod, TERMS)
        .iter()
        .map(|term| tree::str_at(term, "topologyKey"));

    match keys.find(|key| *key != HOSTNAME) {
        None => Ok(()),
        Some(key) => {
            let text = format!(
                "affinity.PodAntiAffinity.RequiredDuringScheduling has TopologyKey {key} but only key {HOSTNAME} is allowed"
            );

            Err(forbidden(request, pod, text))
        }
    }
}

/// DenyServiceExternalIPs: a Service keeps its external addresses, and gets no new ones.
pub(super) fn deny_external_ips(
    request: &PluginRequest<'_>,
    service: &Tree,
    old: Option<&Tree>,
) -> ApiResult<()> {
    let before = old
        .map(|old| tree::strings_at(old, "spec.externalIPs"))
        .unwrap_or_default();

    let adds = || {
        tree::strings_at(service, "spec.externalIPs")
            .iter()
            .any(|ip| !before.contains(ip))
    };

    if writes(request, "services") && adds() {
        return Err(forbidden(
            request,
            service,
            "Use of external IPs is denied by admission control".into(),
        ));
    }

    Ok(())
}

/// Refuses privileged containers in pods and in templates, as upstream's validation does without `--allow-privileged`.
pub(super) fn refuse_privileged(request: &PluginRequest<'_>, object: &Tree) -> ApiResult<()> {
    let resource = &request.kind.resource;

    let place = match (resource.group.as_str(), resource.plural.as_str()) {
        ("", "pods") => "spec",
        ("", "podtemplates") => "template.spec",
        ("batch", "cronjobs") => "spec.jobTemplate.spec.template.spec",
        ("", "replicationcontrollers") | ("apps" | "batch", _) => "spec.template.spec",
        _ => return Ok(()),
    };

    if request.sub == kinds::Subresource::Status {
        return Ok(());
    }

    let Some(spec) = tree::at(object, place) else {
        return Ok(());
    };

    let mut errors = Vec::new();

    for list in CONTAINERS {
        for (index, container) in tree::list_at(spec, list).iter().enumerate() {
            if tree::bool_at(container, "securityContext.privileged") == Some(true) {
                let path = field::FieldPath::new(place);
                let path = path.item(list, index);
                let path = path.child("securityContext");

                errors.push(field::forbidden(
                    &path.child("privileged"),
                    "disallowed by cluster policy",
                ));
            }
        }
    }

    if errors.is_empty() {
        return Ok(());
    }

    Err(ApiError::invalid(
        &resource.group,
        &resource.kind,
        tree::str_at(object, "metadata.name"),
        &errors,
    ))
}

/// Whether an object of this core resource is created or updated.
fn writes(request: &PluginRequest<'_>, plural: &str) -> bool {
    request.is_core(plural)
        && matches!(
            request.operation,
            AdmissionOperation::Create | AdmissionOperation::Update
        )
}

fn images(pod: &Tree) -> BTreeSet<&str> {
    let containers = CONTAINERS
        .into_iter()
        .flat_map(|list| tree::list_at(&pod["spec"], list));

    containers
        .map(|container| tree::str_at(container, "image"))
        .collect()
}

fn forbidden(request: &PluginRequest<'_>, object: &Tree, text: String) -> ApiError {
    ApiError::forbidden(
        &request.kind.group_resource,
        tree::str_at(object, "metadata.name"),
        text,
    )
}
