//! The versions in which upstream stores objects although it does not serve them.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1beta1`, `pkg/apis/discovery/v1beta1`,
//! `pkg/registry/core/service/storage`.

use json_tree::json;
use kinds::tree::{at, list_at, list_at_mut, remove, set, set_default, str_at};
use schema::Tree;
use schema::protobuf::{ProtobufError, renumbered};
use std::borrow::Cow;

/// Kubernetes 1.30 stores all EndpointSlices in this version, and later releases keep those that they have not written since.
const OLD_SLICES: &str = "discovery.k8s.io/v1beta1";

/// Earlier versions whose messages have the field numbers, the types and the meaning of the served version.
const SAME_FIELDS: [(&str, &[&str]); 13] = [
    (
        "admissionregistration.k8s.io/v1beta1",
        &[
            "MutatingAdmissionPolicy",
            "MutatingAdmissionPolicyBinding",
            "ValidatingAdmissionPolicy",
            "ValidatingAdmissionPolicyBinding",
        ],
    ),
    ("apiregistration.k8s.io/v1beta1", &["APIService"]),
    ("batch/v1beta1", &["CronJob"]),
    ("coordination.k8s.io/v1beta1", &["Lease"]),
    (
        "flowcontrol.apiserver.k8s.io/v1beta1",
        &["FlowSchema", "PriorityLevelConfiguration"],
    ),
    (
        "flowcontrol.apiserver.k8s.io/v1beta2",
        &["FlowSchema", "PriorityLevelConfiguration"],
    ),
    (
        "flowcontrol.apiserver.k8s.io/v1beta3",
        &["FlowSchema", "PriorityLevelConfiguration"],
    ),
    (
        "networking.k8s.io/v1beta1",
        &["IPAddress", "IngressClass", "ServiceCIDR"],
    ),
    ("node.k8s.io/v1beta1", &["RuntimeClass"]),
    ("resource.k8s.io/v1beta1", &["DeviceClass"]),
    (
        "resource.k8s.io/v1beta2",
        &[
            "DeviceClass",
            "ResourceClaim",
            "ResourceClaimTemplate",
            "ResourceSlice",
        ],
    ),
    ("scheduling.k8s.io/v1beta1", &["PriorityClass"]),
    (
        "storage.k8s.io/v1beta1",
        &[
            "CSIDriver",
            "CSINode",
            "CSIStorageCapacity",
            "StorageClass",
            "VolumeAttachment",
            "VolumeAttributesClass",
        ],
    ),
];

/// Fields that a definition of v1beta1 has once if all its versions agree, with their names in a version.
const SHARED: [(&str, &str); 4] = [
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
    ("subresources", "subresources"),
    ("validation", "schema"),
];

pub(super) fn is_readable(api_version: &str, kind: &str) -> bool {
    api_version == OLD_SLICES
        || SAME_FIELDS
            .iter()
            .any(|(version, kinds)| *version == api_version && kinds.contains(&kind))
}

/// A message with the field numbers of the served version.
pub(super) fn upgrade_message<'a>(
    api_version: &str,
    message: &'a [u8],
) -> Result<Cow<'a, [u8]>, ProtobufError> {
    // The hints (7) of the endpoints (2) have made room for the zone.
    if api_version == OLD_SLICES {
        renumbered(message, &[2, 7], 8).map(Cow::Owned)
    } else {
        Ok(message.into())
    }
}

/// Takes the zone and the node out of the topology of an EndpointSlice of v1beta1. Other objects stay as they are.
pub(super) fn upgrade_slice(tree: &mut Tree) {
    const HOST: &str = "kubernetes.io/hostname";

    if tree["apiVersion"] != OLD_SLICES {
        return;
    }

    for endpoint in list_at_mut(tree, "endpoints") {
        rename(endpoint, "topology", "deprecatedTopology");

        let Some(Tree::Object(mut topology)) = remove(endpoint, "deprecatedTopology") else {
            continue;
        };

        if let Some(zone) = topology.remove("topology.kubernetes.io/zone") {
            endpoint["zone"] = zone;
        }

        if topology.get(HOST) == endpoint.get("nodeName") {
            topology.remove(HOST);
        }

        if !topology.is_empty() {
            endpoint["deprecatedTopology"] = Tree::Object(topology);
        }
    }
}

/// Converts a CustomResourceDefinition of v1beta1, in which every release stores them. Other objects stay as they are.
pub(super) fn upgrade_definition(tree: &mut Tree) {
    if tree["apiVersion"] != "apiextensions.k8s.io/v1beta1" || !tree["spec"].is_object() {
        return;
    }

    tree["apiVersion"] = "apiextensions.k8s.io/v1".into();
    let spec = &mut tree["spec"];

    if let Some(only) = remove(spec, "version").filter(|_| list_at(spec, "versions").is_empty()) {
        spec["versions"] = json!([{"name": only, "served": true, "storage": true}]);
    }

    set_default(spec, "preserveUnknownFields", true);

    for (shared, own) in SHARED {
        let Some(value) = remove(spec, shared) else {
            continue;
        };

        for version in list_at_mut(spec, "versions")
            .iter_mut()
            .filter(|version| version.is_object())
        {
            set_default(version, own, value.clone());
        }
    }

    for version in list_at_mut(spec, "versions") {
        for column in list_at_mut(version, "additionalPrinterColumns") {
            rename(column, "JSONPath", "jsonPath");
        }
    }

    if let Some(conversion) = spec.get_mut("conversion") {
        rename(conversion, "webhookClientConfig", "webhook.clientConfig");

        rename(
            conversion,
            "conversionReviewVersions",
            "webhook.conversionReviewVersions",
        );
    }
}

/// Adds the fields for two address families to a Service that was last written before they existed.
pub(super) fn upgrade_service(service: &mut Tree) {
    let address = str_at(service, "spec.clusterIP").to_owned();

    if address.is_empty() || at(service, "spec.clusterIPs").is_some() {
        return;
    }

    set(service, "spec.clusterIPs", json!([address]));

    set_default(
        service,
        "spec.ipFamilies",
        json!([if address.contains(':') { "IPv6" } else { "IPv4" }]),
    );

    set_default(service, "spec.ipFamilyPolicy", "SingleStack");
}

fn rename(tree: &mut Tree, from: &str, to: &str) {
    if let Some(value) = remove(tree, from) {
        set(tree, to, value);
    }
}
