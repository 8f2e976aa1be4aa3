//! Decides which objects are related to a node.
//!
//! Pods are not indexed: a question reads the pods of its node, which are few, so a change of a pod costs nothing here. A volume is
//! related to a node through its claim (`volume → claim → pod → node`), and the Secrets of a volume through the volume. The maps are
//! persistent data structures, so that a clone is a pinned view of them.

use std::sync::Arc;

use imbl::{HashMap, HashSet};

use super::references::{self, RelatedKey};
use super::{RelatedKind, RelationGraph};
use crate::Tree;

/// The prefix of the names that the built-in provisioner gives to volumes.
const PROVISIONED: &str = "pvc-";

/// Namespace and name.
type NamespacedName = (Arc<str>, Arc<str>);

/// A key in the text of each pod that has the claim of an ephemeral volume, whose name is not in that text.
const EPHEMERAL: &str = "ephemeral";
/// A key in the text of each pod that names a claim.
const CLAIM_NAME: &str = "claimName";

/// The present pods.
pub trait PodLookup {
    /// Whether the pod exists and is bound to the node.
    fn is_bound(&self, node: &str, namespace: &str, name: &str) -> bool;

    /// Whether one of the pods that are bound to the node passes the test.
    fn any(&self, node: &str, filter: PodFilter<'_>, test: &dyn Fn(&Tree) -> bool) -> bool;
}

/// The pods that can pass a test.
#[derive(Clone, Copy)]
pub struct PodFilter<'a> {
    /// Only those of this namespace must be tested.
    pub namespace: Option<&'a str>,
    /// A pod that has none of these strings as a key or a value does not pass, and need not be decoded.
    pub strings: &'a [&'a str],
}

/// The relations that the node authorizer reads besides the pods. As a [`RelationGraph`], it is a cluster without pods.
#[derive(Clone, Default)]
pub struct NodeRelations {
    /// Volume names with the claim and the Secrets.
    volumes: HashMap<Arc<str>, Arc<VolumeRelations>>,
    /// The volumes with such a name that the built-in provisioner has not created.
    foreign: HashSet<Arc<str>>,
    /// Secrets with the claims of the volumes that need them, and the number of these volumes.
    claims_by_secret: HashMap<NamespacedName, HashMap<NamespacedName, u32>>,
    /// Attachment names with the node.
    attachments: HashMap<Arc<str>, Arc<str>>,
    /// ResourceSlice names with the node.
    slices: HashMap<Arc<str>, Arc<str>>,
}

struct VolumeRelations {
    claim: NamespacedName,
    secrets: Vec<NamespacedName>,
}

impl NodeRelations {
    /// Adds or updates a PersistentVolume, VolumeAttachment or ResourceSlice.
    pub fn upsert(&mut self, object: &Tree) {
        let key = key_of(object);
        self.remove(object);

        match object["kind"].as_str().unwrap_or_default() {
            "PersistentVolume" => self.add_volume(key.1, object),
            "VolumeAttachment" => add_to(&mut self.attachments, key.1, &object["spec"]["nodeName"]),
            "ResourceSlice" => add_to(&mut self.slices, key.1, &object["spec"]["nodeName"]),
            _ => {}
        }
    }

    /// Removes a deleted object. Only its kind, namespace and name are used.
    pub fn remove(&mut self, object: &Tree) {
        let key = key_of(object);

        match object["kind"].as_str().unwrap_or_default() {
            "PersistentVolume" => self.remove_volume(&key.1),
            "VolumeAttachment" => drop(self.attachments.remove(&key.1)),
            "ResourceSlice" => drop(self.slices.remove(&key.1)),
            _ => {}
        }
    }

    /// Returns whether the object is related to the node. The namespace is empty for cluster-scoped kinds.
    pub fn relates_with(
        &self,
        pods: &dyn PodLookup,
        node: &str,
        kind: RelatedKind,
        (namespace, name): (&str, &str),
    ) -> bool {
        match kind {
            RelatedKind::Pod => pods.is_bound(node, namespace, name),
            RelatedKind::Volume => self.may_have_copy(name) || self.has_volume(pods, node, name),
            RelatedKind::VolumeAttachment => self.attachments.get(name).is_some_and(|on| &**on == node),
            // The server reads these from its store.
            RelatedKind::CertificateRequest => false,
            RelatedKind::ResourceSlice => self.slices.get(name).is_some_and(|on| &**on == node),
            RelatedKind::Secret => {
                is_named(pods, node, RelatedKey::Secret, (namespace, name))
                    || self.has_volume_with(pods, node, &(namespace.into(), name.into()))
            }
            RelatedKind::ConfigMap
            | RelatedKind::ServiceAccount
            | RelatedKind::VolumeClaim
            | RelatedKind::ResourceClaim => {
                let kind = RelatedKey::of(kind).expect("a kind that pods name");
                is_named(pods, node, kind, (namespace, name))
            }
        }
    }

    fn add_volume(&mut self, name: Arc<str>, object: &Tree) {
        if name.starts_with(PROVISIONED) && !is_built_in(object) {
            self.foreign.insert(name.clone());
        }

        let claim = &object["spec"]["claimRef"];

        if !claim.is_object() {
            return;
        }

        let field = |name: &str| Arc::from(claim[name].as_str().unwrap_or_default());
        let secrets = references::secrets_of_volume(object).into_iter();

        let secrets: Vec<NamespacedName> = secrets
            .map(|(namespace, name)| (namespace.into(), name.into()))
            .collect();

        let volume = VolumeRelations {
            claim: (field("namespace"), field("name")),
            secrets,
        };

        for secret in &volume.secrets {
            *self
                .claims_by_secret
                .entry(secret.clone())
                .or_default()
                .entry(volume.claim.clone())
                .or_default() += 1;
        }

        self.volumes.insert(name, Arc::new(volume));
    }

    fn remove_volume(&mut self, name: &Arc<str>) {
        self.foreign.remove(name);

        let Some(volume) = self.volumes.remove(name) else {
            return;
        };

        for secret in &volume.secrets {
            let claims = self
                .claims_by_secret
                .get_mut(secret)
                .expect("counted when the volume was added");

            let count = claims
                .remove(&volume.claim)
                .expect("counted when the volume was added");

            claims.extend((count > 1).then(|| (volume.claim.clone(), count - 1)));

            if claims.is_empty() {
                self.claims_by_secret.remove(secret);
            }
        }
    }

    /// A node reads a volume before it replaces or removes a copy, and has to learn that the volume is on another node or no
    /// longer exists. A refusal would not prove that, because this index lags behind. The name contains a random uid, which a
    /// node learns only from a pod or an order.
    fn may_have_copy(&self, name: &str) -> bool {
        name.starts_with(PROVISIONED) && !self.foreign.contains(name)
    }

    fn has_volume(&self, pods: &dyn PodLookup, node: &str, name: &str) -> bool {
        let claim = self.volumes.get(name).map(|volume| &volume.claim);

        claim
            .is_some_and(|(namespace, name)| is_named(pods, node, RelatedKey::VolumeClaim, (namespace, name)))
    }

    /// Thousands of volumes can have one Secret, so the search starts at the pods.
    fn has_volume_with(&self, pods: &dyn PodLookup, node: &str, secret: &NamespacedName) -> bool {
        let Some(claims) = self.claims_by_secret.get(secret) else {
            return false;
        };

        pods.any(
            node,
            PodFilter {
                namespace: None,
                strings: &[CLAIM_NAME, EPHEMERAL],
            },
            &|pod| {
                references::of_kind(pod, RelatedKey::VolumeClaim)
                    .any(|claim| claims.contains_key(&(key_of(pod).0, claim.into())))
            },
        )
    }
}

impl RelationGraph for NodeRelations {
    fn relates(&self, node: &str, kind: RelatedKind, namespace: &str, name: &str) -> bool {
        self.relates_with(&NoPods, node, kind, (namespace, name))
    }

    fn serves_ingresses(&self, _: &str) -> bool {
        false
    }
}

struct NoPods;

impl PodLookup for NoPods {
    fn is_bound(&self, _: &str, _: &str, _: &str) -> bool {
        false
    }

    fn any(&self, _: &str, _: PodFilter<'_>, _: &dyn Fn(&Tree) -> bool) -> bool {
        false
    }
}

/// Whether a pod of the node refers to the object.
fn is_named(pods: &dyn PodLookup, node: &str, kind: RelatedKey, (namespace, name): (&str, &str)) -> bool {
    let strings: &[&str] = if kind == RelatedKey::VolumeClaim {
        &[name, EPHEMERAL]
    } else {
        &[name]
    };

    let filter = PodFilter {
        namespace: Some(namespace),
        strings,
    };

    pods.any(node, filter, &|pod| {
        references::of_kind(pod, kind).any(|found| found == name)
    })
}

/// The rule of `api_objects::directories::is_own`.
fn is_built_in(volume: &Tree) -> bool {
    volume["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"] == "kontiki.local/directory"
}

fn add_to(map: &mut HashMap<Arc<str>, Arc<str>>, name: Arc<str>, node: &Tree) {
    if let Some(node) = node.as_str().filter(|node| !node.is_empty()) {
        map.insert(name, node.into());
    }
}

fn key_of(object: &Tree) -> NamespacedName {
    let field = |name: &str| Arc::from(object["metadata"][name].as_str().unwrap_or_default());
    (field("namespace"), field("name"))
}
