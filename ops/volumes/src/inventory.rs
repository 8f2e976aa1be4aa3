//! Reads the built-in volumes, their nodes and their pods from one state of the store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use access::seal::Keyring;
use api_objects::datasets::{self, Dataset, VolumeSpace};
use api_objects::directories::{self, HOSTNAME, annotation};
use api_objects::ids::{ClaimUid, VolumeName};
use api_objects::tree::{at, list_at, str_at};
use api_objects::volume_backups::VolumeBackupStatus;
use controller_runtime::ResourceType;
use json_tree::Value;
use raft_store::{Entry, Revision, StoredObject, View};

/// The resource of volumes in the store.
pub const VOLUMES: &str = "persistentvolumes";
/// The resource of claims in the store.
pub const CLAIMS: &str = "persistentvolumeclaims";
/// The resource with which a client requests PersistentVolumes from the API.
pub const PERSISTENT_VOLUMES: ResourceType = ResourceType::cluster("", "v1", VOLUMES, "PersistentVolume");

/// All objects at one revision, with the keys for those that are encrypted.
#[derive(Clone)]
pub struct DecryptingView {
    view: View,
    keyring: Option<Arc<Keyring>>,
}

/// A PersistentVolume of the built-in provisioner.
#[derive(Clone, Debug)]
pub struct BuiltInVolume {
    /// The name of the PersistentVolume, which also names its directory on the node and its backups.
    pub name: VolumeName,
    /// Tells it from a volume that was created again with this name.
    pub uid: String,
    /// The dataset that pods get.
    pub place: Dataset,
    /// The host name label of its node.
    pub hostname: String,
    /// The namespace of its claim, or empty.
    pub namespace: String,
    /// The name of its claim, or empty.
    pub claim: String,
    /// The uid of its claim, or empty.
    pub claim_uid: ClaimUid,
    /// The resource version of the PersistentVolume when it was read.
    pub revision: Revision,
    /// The object, without the resource version.
    pub object: Value,
}

/// A node, as far as volumes depend on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeNode {
    /// The name of the Node, by which a volume refers to it.
    pub name: String,
    /// Whether it has the condition Ready.
    pub is_ready: bool,
    /// `None` if its agent takes no volume commands.
    pub space: Option<VolumeSpace>,
}

impl DecryptingView {
    /// Without keys, encrypted objects cannot be decoded.
    pub fn new(view: View, keyring: Option<Arc<Keyring>>) -> Self {
        Self { view, keyring }
    }

    pub(crate) fn keyring(&self) -> Option<&Keyring> {
        self.keyring.as_deref()
    }

    /// An object without its resource version.
    pub fn object(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        self.decode(self.view.find(resource, namespace, name)?)
    }

    /// The object of an entry, without its resource version.
    pub fn decode(&self, entry: &Entry) -> Option<Value> {
        self.open(&entry.object)
    }

    /// Decrypts and decodes a stored object. The result has no resource version.
    pub fn open(&self, object: &StoredObject) -> Option<Value> {
        kontiki_backup::request::open(object, self.keyring.as_deref())
    }
}

impl Deref for DecryptingView {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

impl BuiltInVolume {
    /// The volume with this name, if it is a built-in one.
    pub fn read(state: &DecryptingView, name: &str) -> Option<Self> {
        Self::of(state, state.find(VOLUMES, "", name)?)
    }

    /// All built-in volumes, by name.
    pub fn all(state: &DecryptingView) -> impl Iterator<Item = Self> + '_ {
        state
            .list(VOLUMES, None, None)
            .filter_map(|entry| Self::of(state, entry))
    }

    /// The volume in an entry, if it is a built-in one.
    pub fn of(state: &DecryptingView, entry: &Entry) -> Option<Self> {
        let object = state.decode(entry)?;
        let text = |path| str_at(&object, path).to_owned();

        Some(Self {
            name: VolumeName::new(&*entry.object.key.name),
            uid: entry.object.uid.to_string(),
            place: Dataset::of(&object)?,
            hostname: directories::hostname(&object).to_owned(),
            namespace: text("spec.claimRef.namespace"),
            claim: text("spec.claimRef.name"),
            claim_uid: ClaimUid::new(directories::claim_uid(&object)),
            revision: entry.revision,
            object,
        })
    }

    /// The built-in volume that a claim is bound to.
    pub fn of_claim(state: &DecryptingView, claim: &Value) -> Option<Self> {
        let volume = Self::read(state, str_at(claim, "spec.volumeName"))?;
        (volume.claim_uid.as_str() == str_at(claim, "metadata.uid")).then_some(volume)
    }

    /// The claim that it is bound to. A claim that was created again with the same name does not count.
    pub fn bound_claim(&self, state: &DecryptingView) -> Option<Value> {
        let entry = state.find(CLAIMS, &self.namespace, &self.claim)?;

        state
            .decode(entry)
            .filter(|_| *entry.object.uid == *self.claim_uid)
    }

    /// The capacity in the PersistentVolume, not the space in use.
    pub fn bytes(&self) -> u64 {
        datasets::bytes(&self.object)
    }

    /// Whether an operation has stopped its pods.
    pub fn is_locked(&self) -> bool {
        annotation(&self.object, datasets::LOCK).is_some()
    }

    /// Whether a pod has run with it, or an operation has filled it.
    pub fn is_used(&self) -> bool {
        annotation(&self.object, directories::USED).is_some()
    }

    /// What the servers have recorded in the PersistentVolume about its backups.
    pub fn status(&self) -> VolumeBackupStatus {
        VolumeBackupStatus::of(&self.object)
    }

    /// `NAMESPACE/CLAIM`, or its own name if it has no claim.
    pub fn label(&self) -> String {
        if self.claim.is_empty() {
            self.name.to_string()
        } else {
            format!("{}/{}", self.namespace, self.claim)
        }
    }
}

impl VolumeNode {
    /// The node with this host name label. That is its name, except on a few nodes for which all labels are searched.
    pub fn of_host(state: &DecryptingView, hostname: &str) -> Option<Self> {
        let is_it = |entry: &&Arc<Entry>| {
            let label = entry.object.labels.iter().find(|(key, _)| &**key == HOSTNAME);
            &**label.map_or(&entry.object.key.name, |(_, value)| value) == hostname
        };

        let named = state.find("nodes", "", hostname).filter(is_it);
        let node = state.decode(named.or_else(|| state.list("nodes", None, None).find(is_it))?)?;
        let is_ready = |one: &Value| str_at(one, "type") == "Ready" && str_at(one, "status") == "True";

        Some(Self {
            name: str_at(&node, "metadata.name").to_owned(),
            is_ready: list_at(&node, "status.conditions").iter().any(is_ready),
            space: VolumeSpace::of(&node),
        })
    }
}

/// The names of the claims of a pod, with those of its ephemeral volumes.
pub fn claims_of(pod: &Value) -> Vec<String> {
    let claim = |volume: &Value| match at(volume, "ephemeral") {
        Some(_) => Some(format!(
            "{}-{}",
            str_at(pod, "metadata.name"),
            str_at(volume, "name")
        )),
        None => volume["persistentVolumeClaim"]["claimName"]
            .as_str()
            .map(str::to_owned),
    };

    list_at(pod, "spec.volumes").iter().filter_map(claim).collect()
}

/// A volume and the included ones that share unfinished pods with it or with each other, by name. It reads the pods that the
/// volume's namespace has on one node.
pub fn group(
    state: &DecryptingView,
    volume: &BuiltInVolume,
    includes: &dyn Fn(&BuiltInVolume) -> bool,
) -> Vec<BuiltInVolume> {
    let node = VolumeNode::of_host(state, &volume.hostname).map(|node| node.name);

    let pods = node
        .iter()
        .flat_map(|node| state.by_attribute("pods", "spec.nodeName", node));

    let pods: Vec<Vec<String>> = pods
        .filter(|entry| *entry.object.key.namespace == *volume.namespace)
        .filter_map(|entry| state.decode(entry))
        .filter(|pod| !matches!(str_at(pod, "status.phase"), "Succeeded" | "Failed"))
        .map(|pod| claims_of(&pod))
        .collect();

    let mut found = BTreeMap::from([(volume.name.clone(), volume.clone())]);

    // A later claim may have the name of the one that the volume had.
    if volume.bound_claim(state).is_some() {
        visit_linked(&pods, &volume.claim, &mut |claim| {
            let other = state
                .object(CLAIMS, &volume.namespace, claim)
                .and_then(|claim| BuiltInVolume::of_claim(state, &claim))
                .filter(|other| other.hostname == volume.hostname && includes(other));

            other
                .map(|other| found.insert(other.name.clone(), other))
                .is_some()
        });
    }

    found.into_values().collect()
}

/// Divides volumes into those that must be backed up at one instant.
pub fn groups(state: &DecryptingView, volumes: Vec<BuiltInVolume>) -> Vec<Vec<BuiltInVolume>> {
    let mut left: BTreeSet<VolumeName> = volumes.iter().map(|volume| volume.name.clone()).collect();
    let mut groups = Vec::new();

    for volume in volumes {
        if left.contains(&volume.name) {
            let members = group(state, &volume, &|other| left.contains(&other.name));

            for member in &members {
                left.remove(&member.name);
            }

            groups.push(members);
        }
    }

    groups
}

/// Visits once each other claim that shares a pod with the first one, or with one that `accepts` has accepted.
fn visit_linked(pods: &[Vec<String>], first: &str, accepts: &mut dyn FnMut(&str) -> bool) {
    let mut seen = BTreeSet::from([first]);
    let mut open = vec![first];

    while let Some(claim) = open.pop() {
        for other in pods
            .iter()
            .filter(|claims| claims.iter().any(|own| own == claim))
            .flatten()
        {
            if seen.insert(other) && accepts(other) {
                open.push(other);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    /// Each pod is the list of its claims. The claim `excluded` belongs to no group.
    fn linked(pods: &[Vec<&str>], first: &str) -> Vec<String> {
        let pods: Vec<Vec<String>> = pods
            .iter()
            .map(|claims| claims.iter().copied().map(String::from).collect())
            .collect();

        let mut found = BTreeSet::from([first.to_owned()]);

        visit_linked(&pods, first, &mut |claim| {
            claim != "excluded" && found.insert(claim.to_owned())
        });

        found.into_iter().collect()
    }

    #[test]
    fn every_member_of_a_group_finds_the_same_group() {
        for (pods, groups) in [
            (vec![vec!["a"], vec!["b"]], vec![vec!["a"], vec!["b"], vec!["c"]]),
            (vec![vec!["a", "b"]], vec![vec!["a", "b"]]),
            (
                vec![vec!["c", "d"], vec!["a", "b"], vec!["b", "c"], vec!["e"]],
                vec![vec!["a", "b", "c", "d"], vec!["e"]],
            ),
            (
                vec![vec!["a", "b"], vec!["b", "a"], vec!["a", "a"]],
                vec![vec!["a", "b"]],
            ),
            (
                vec![vec!["a", "excluded", "b"], vec!["excluded", "c"]],
                vec![vec!["a", "b"], vec!["c"]],
            ),
        ] {
            for group in groups {
                for first in &group {
                    assert_eq!(linked(&pods, first), group, "{pods:?} from {first}");
                }
            }
        }
    }

    #[test]
    fn a_pod_has_the_claims_of_its_ephemeral_volumes() {
        let volumes = json!([
            {"name": "a", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "b", "ephemeral": {}},
            {"name": "c", "emptyDir": {}},
        ]);

        assert_eq!(
            claims_of(&json!({"metadata": {"name": "p"}, "spec": {"volumes": volumes}})),
            ["data", "p-b"]
        );
    }
}
