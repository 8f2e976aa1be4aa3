//! The objects that a pod or a volume refers to.

use std::collections::BTreeSet;

use super::RelatedKind;
use crate::Tree;

/// Marks a mirror pod, which represents a static pod from a file on the node.
pub(super) const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

/// Volume types with a `secretRef.name` that the node's agent reads.
const VOLUMES_WITH_SECRET_REF: [&str; 7] = [
    "cephfs",
    "cinder",
    "flexVolume",
    "rbd",
    "scaleIO",
    "iscsi",
    "storageos",
];

/// Returns the objects in the pod's namespace that its node may read because of this pod. For a mirror pod these are
/// none; otherwise a node could create one to get access to any Secret.
pub(super) fn of_pod(pod: &Tree) -> BTreeSet<(RelatedKey, String)> {
    of_kinds(
        pod,
        &[
            RelatedKey::Secret,
            RelatedKey::VolumeClaim,
            RelatedKey::ResourceClaim,
        ],
    )
}

/// At least the objects of these kinds. Secrets and ConfigMaps are found together.
fn of_kinds(pod: &Tree, kinds: &[RelatedKey]) -> BTreeSet<(RelatedKey, String)> {
    if is_mirror(pod) {
        return BTreeSet::new();
    }

    let spec = &pod["spec"];
    let mut found = PodReferences::default();
    found.add(RelatedKind::ServiceAccount, &spec["serviceAccountName"]);

    if kinds.contains(&RelatedKey::Secret) || kinds.contains(&RelatedKey::ConfigMap) {
        for secret in items(&spec["imagePullSecrets"]) {
            found.add(RelatedKind::Secret, &secret["name"]);
        }

        for list in ["initContainers", "containers", "ephemeralContainers"] {
            items(&spec[list])
                .iter()
                .for_each(|container| found.container(container));
        }

        items(&spec["volumes"])
            .iter()
            .for_each(|volume| found.volume(volume));
    }

    if kinds.contains(&RelatedKey::VolumeClaim) {
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();

        items(&spec["volumes"])
            .iter()
            .for_each(|volume| found.claim(volume, name));
    }

    if kinds.contains(&RelatedKey::ResourceClaim) {
        found.resource_claims(pod);
    }

    found.0
}

/// Returns the names of the objects of one kind among those of [`of_pod`]. It looks only at the fields that can name one.
pub(super) fn of_kind(pod: &Tree, kind: RelatedKey) -> impl Iterator<Item = String> {
    of_kinds(pod, &[kind])
        .into_iter()
        .filter_map(move |(found, name)| (found == kind).then_some(name))
}

/// Returns whether the pod represents a static pod.
pub(super) fn is_mirror(pod: &Tree) -> bool {
    pod["metadata"]["annotations"].get(MIRROR_ANNOTATION).is_some()
}

/// Returns the Secrets that the driver of a volume needs on the node, as (namespace, name).
pub(super) fn secrets_of_volume(volume: &Tree) -> Vec<(String, String)> {
    let spec = &volume["spec"];
    let claim_namespace = text(&spec["claimRef"]["namespace"]);

    let mut references: Vec<&Tree> = VOLUMES_WITH_SECRET_REF
        .iter()
        .map(|source| &spec[*source]["secretRef"])
        .collect();

    for field in [
        "nodePublishSecretRef",
        "nodeStageSecretRef",
        "nodeExpandSecretRef",
    ] {
        references.push(&spec["csi"][field]);
    }

    let azure = &spec["azureFile"];
    let azure = (text(&azure["secretNamespace"]), text(&azure["secretName"]));

    let named = references
        .into_iter()
        .map(|reference| (text(&reference["namespace"]), text(&reference["name"])));

    named
        .chain([azure])
        .filter(|(_, name)| !name.is_empty())
        .map(|(namespace, name)| {
            (
                if namespace.is_empty() {
                    claim_namespace.clone()
                } else {
                    namespace
                },
                name,
            )
        })
        .collect()
}

/// The kinds that a pod can refer to, in the order of the set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum RelatedKey {
    Secret,
    ConfigMap,
    ServiceAccount,
    VolumeClaim,
    ResourceClaim,
}

impl RelatedKey {
    /// Returns `None` for a kind that a pod cannot refer to.
    pub(super) fn of(kind: RelatedKind) -> Option<RelatedKey> {
        match kind {
            RelatedKind::Secret => Some(RelatedKey::Secret),
            RelatedKind::ConfigMap => Some(RelatedKey::ConfigMap),
            RelatedKind::ServiceAccount => Some(RelatedKey::ServiceAccount),
            RelatedKind::VolumeClaim => Some(RelatedKey::VolumeClaim),
            RelatedKind::ResourceClaim => Some(RelatedKey::ResourceClaim),
            RelatedKind::Pod
            | RelatedKind::Volume
            | RelatedKind::VolumeAttachment
            | RelatedKind::CertificateRequest
            | RelatedKind::ResourceSlice => None,
        }
    }
}

#[derive(Default)]
struct PodReferences(BTreeSet<(RelatedKey, String)>);

impl PodReferences {
    fn add(&mut self, kind: RelatedKind, name: &Tree) {
        let key = RelatedKey::of(kind);

        if let (Some(key), Some(name)) = (key, name.as_str().filter(|name| !name.is_empty())) {
            self.0.insert((key, name.to_owned()));
        }
    }

    fn container(&mut self, container: &Tree) {
        for source in items(&container["envFrom"]) {
            self.add(RelatedKind::Secret, &source["secretRef"]["name"]);
            self.add(RelatedKind::ConfigMap, &source["configMapRef"]["name"]);
        }

        for variable in items(&container["env"]) {
            self.add(
                RelatedKind::Secret,
                &variable["valueFrom"]["secretKeyRef"]["name"],
            );

            self.add(
                RelatedKind::ConfigMap,
                &variable["valueFrom"]["configMapKeyRef"]["name"],
            );
        }
    }

    fn volume(&mut self, volume: &Tree) {
        self.add(RelatedKind::Secret, &volume["secret"]["secretName"]);
        self.add(RelatedKind::Secret, &volume["azureFile"]["secretName"]);

        self.add(
            RelatedKind::Secret,
            &volume["csi"]["nodePublishSecretRef"]["name"],
        );

        self.add(RelatedKind::ConfigMap, &volume["configMap"]["name"]);

        for source in VOLUMES_WITH_SECRET_REF {
            self.add(RelatedKind::Secret, &volume[source]["secretRef"]["name"]);
        }

        for source in items(&volume["projected"]["sources"]) {
            self.add(RelatedKind::Secret, &source["secret"]["name"]);
            self.add(RelatedKind::ConfigMap, &source["configMap"]["name"]);
        }
    }

    /// Adds the claims of a volume. The claim of an ephemeral volume is named after the pod and the volume.
    fn claim(&mut self, volume: &Tree, pod: &str) {
        self.add(
            RelatedKind::VolumeClaim,
            &volume["persistentVolumeClaim"]["claimName"],
        );

        if volume["ephemeral"].is_object() {
            let name = format!("{pod}-{}", text(&volume["name"]));
            self.add(RelatedKind::VolumeClaim, &name.into());
        }
    }

    /// Adds the device claims. The name of a claim created from a template is in the pod's status.
    fn resource_claims(&mut self, pod: &Tree) {
        for claim in items(&pod["spec"]["resourceClaims"]) {
            self.add(RelatedKind::ResourceClaim, &claim["resourceClaimName"]);

            let made = items(&pod["status"]["resourceClaimStatuses"])
                .iter()
                .find(|status| status["name"] == claim["name"]);

            if let Some(status) = made.filter(|_| claim["resourceClaimTemplateName"].is_string()) {
                self.add(RelatedKind::ResourceClaim, &status["resourceClaimName"]);
            }
        }

        self.add(
            RelatedKind::ResourceClaim,
            &pod["status"]["extendedResourceClaimStatus"]["resourceClaimName"],
        );
    }
}

pub(super) fn items(tree: &Tree) -> &[Tree] {
    tree.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(tree: &Tree) -> String {
    tree.as_str().unwrap_or_default().to_owned()
}
