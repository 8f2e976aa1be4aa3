//! Images that nodes get from each other: the messages between commands, servers and nodes, and the records of pushed images.
//!
//! docs/decisions/0018-images.md describes the design, and docs/reference/endpoints.md the requests.

pub mod manifest;

use std::collections::BTreeSet;
use std::path::PathBuf;

use jiff::Timestamp;
use json_tree::{Value, json};
use serde::{Deserialize, Serialize};

/// The path of the endpoints in the API.
pub const PATH: &str = "/kontiki/v1/images";
/// The path under which a node agent serves its content store to the servers.
pub const AGENT_PATH: &str = "/kontiki/images";
/// The group of the resource `images` in roles.
pub const GROUP: &str = "kontiki.local";
/// The label of the ConfigMaps in kube-system that are records of pushed images.
pub const LABEL: &str = "kontiki.local/image";
/// The value of this label after the deletion of the namespace. Before, it is `pushed`.
pub const ORPHANED: &str = "orphaned";
/// The beginning of the names of these ConfigMaps.
pub const PUSHED: &str = "kontiki-pushed-image-";
/// The beginning of the names of the Secrets in kube-system with the answers of registries.
pub const SHARED: &str = "kontiki-shared-image-";
/// The setting that lets nodes get the images of registries from each other, and its default.
pub const SHARING: (&str, &str) = ("share-images", "false");
/// The setting with the size of the pushed images of one namespace, and its default.
pub const SIZE: (&str, &str) = ("pushed-images-size", "20Gi");
/// Number of nodes that keep a pushed image.
pub const REPLICAS: usize = 2;
/// Number of blobs of one image. containerd mounts about 125 layers.
pub const BLOBS_MAX: usize = 512;
/// Number of undeletes of a namespace that a restore can go back with its images.
const FORMER_UIDS_MAX: usize = 16;
/// Number of earlier images that a name can go back to without a backup.
const REPLACED_MAX: usize = 16;

/// A manifest, a configuration or a layer.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ImageBlob {
    /// `sha256:` and 64 hexadecimal digits.
    pub digest: String,
    /// Its size in bytes.
    pub size: u64,
}

/// The request that begins a push, and the one that makes a node keep an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushRequest {
    /// All blobs of the image.
    pub blobs: Vec<ImageBlob>,
}

/// The response to [`PushRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushResponse {
    /// The name with its registry and its tag.
    pub name: String,
    /// The node that takes the blobs.
    pub node: String,
    /// The digests of the blobs that the client has to send.
    pub missing: Vec<String>,
}

/// A pushed image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PushedImage {
    /// The namespace whose pods get it; empty for all namespaces.
    pub namespace: String,
    /// The name with its registry and its tag.
    pub name: String,
    /// The digest of its manifest or index.
    pub digest: String,
    /// The size of all its blobs.
    pub size: u64,
    /// Its platforms, such as `linux/amd64`.
    pub platforms: Vec<String>,
    /// The time of the push.
    pub pushed: Timestamp,
    /// The user who has pushed it.
    pub pushed_by: String,
    /// The nodes that keep it. A response names only those that are Ready.
    pub nodes: Vec<String>,
}

/// The response with the pushed images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushedImageList {
    /// The images, ordered by namespace and name.
    pub items: Vec<PushedImage>,
}

/// What the servers store about a pushed image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PushedImageRecord {
    /// What users see.
    pub image: PushedImage,
    /// The uid of the namespace. A later namespace of the same name does not get the image.
    pub namespace_uid: String,
    /// The uids that the namespace had before it was undeleted, the latest first. A restore gives it one of them again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_uids: Vec<String>,
    /// When the leader saw that the namespace was deleted. The image comes back with the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub orphaned: Option<Timestamp>,
    /// All its blobs.
    pub blobs: Vec<ImageBlob>,
    /// The directory or URL of backups that have all its blobs. If no node has the image, a server takes it from there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<PathBuf>,
    /// What the name meant before the last pushes and restores, the latest first. The nodes keep these for a way back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<ReplacedImage>,
}

/// An image whose name a push or a restore has given to another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedImage {
    /// The digest of its manifest or index.
    pub digest: String,
    /// The nodes that keep it.
    pub nodes: Vec<String>,
    /// When it was replaced.
    pub since: Timestamp,
    /// The size of all its blobs. The records of earlier releases lack it.
    #[serde(default)]
    pub size: u64,
}

/// An image that other nodes have, as a server describes it to a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageOffer {
    /// The digest of its manifest or index.
    pub digest: String,
    /// The nodes to ask, in this order.
    pub nodes: Vec<String>,
    /// The hash of the credential with which the pod may use it; `None` if every pod that gets this offer may.
    pub credential: Option<String>,
    /// The digests of the blobs of a pushed image. Its index may name others, which the user has not sent.
    pub blobs: Option<Vec<String>>,
}

/// What a server says about the image of a pod before a container starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageLookup {
    /// The pushed image that the name means.
    pub pushed: Option<ImageOffer>,
    /// Whether the cluster has any pushed image.
    pub has_pushed: bool,
    /// Whether nodes share the images of registries.
    pub is_sharing: bool,
}

impl PushedImageRecord {
    /// Reads a ConfigMap. `None` if it is no record.
    pub fn of(map: &Value) -> Option<Self> {
        map["metadata"]["name"].as_str()?.strip_prefix(PUSHED)?;
        serde_json::from_str(map["data"]["record"].as_str()?).ok()
    }

    /// The ConfigMap with this name.
    pub fn config_map(&self, name: &str) -> Value {
        // A directory whose name is no UTF-8 cannot come from JSON.
        let text = serde_json::to_string(self).expect("a record is plain data");

        let label = if self.orphaned.is_some() {
            ORPHANED
        } else {
            "pushed"
        };

        let metadata = json!({"namespace": "kube-system", "name": name, "labels": {LABEL: label}});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"record": text}})
    }

    /// The images that nodes keep for this record, each as its digest and these nodes.
    pub fn kept(&self) -> impl Iterator<Item = (&str, &[String])> {
        let replaced = self
            .replaced
            .iter()
            .map(|one| (one.digest.as_str(), one.nodes.as_slice()));

        [(self.image.digest.as_str(), self.image.nodes.as_slice())]
            .into_iter()
            .chain(replaced)
    }

    /// Takes the place of `earlier` at this time. The nodes then keep the image of that too, and those that it has replaced.
    pub fn replace(&mut self, earlier: &Self, time: Timestamp) {
        let newest = ReplacedImage {
            digest: earlier.image.digest.clone(),
            nodes: earlier.image.nodes.clone(),
            since: time,
            size: earlier.image.size,
        };

        self.replaced = [newest]
            .into_iter()
            .chain(earlier.replaced.iter().cloned())
            .filter(|one| one.digest != self.image.digest)
            .take(REPLACED_MAX)
            .collect();
    }

    /// Gives up the oldest replaced images until the others have at most this size. The newest one always stays.
    pub fn limit_replaced(&mut self, bytes_max: u64) {
        while self.replaced.len() > 1 && self.replaced_bytes() > bytes_max {
            self.replaced.pop();
        }
    }

    /// The size of the replaced images. A layer that several have counts for each.
    pub fn replaced_bytes(&self) -> u64 {
        self.replaced
            .iter()
            .fold(0, |sum, one| sum.saturating_add(one.size))
    }

    /// Whether the namespace with this uid gets the image.
    pub fn belongs_to(&self, uid: &str) -> bool {
        self.namespace_uid == uid || self.former_uids.iter().any(|former| former == uid)
    }

    /// Its namespace and name, for a message.
    pub fn label(&self) -> String {
        let PushedImage { namespace, name, .. } = &self.image;
        format!("{}/{name}", if namespace.is_empty() { "*" } else { namespace })
    }

    /// Whether one of the results of [`named_in`] means this image, by its tag or by its digest.
    pub fn is_among(&self, names: &BTreeSet<String>) -> bool {
        names
            .iter()
            .any(|name| *name == self.image.name || name.ends_with(&format!("@{}", self.image.digest)))
    }

    /// Gives the image to the undeleted form of its namespace.
    pub fn pass_to(&mut self, uid: &str) {
        if self.namespace_uid != uid {
            self.former_uids
                .insert(0, std::mem::replace(&mut self.namespace_uid, uid.to_owned()));

            self.former_uids.truncate(FORMER_UIDS_MAX);
        }
    }

    /// Gives the record in a ConfigMap to the undeleted form of its namespace. `None` if it is no record.
    pub fn pass_on(map: &mut Value, uid: &str) -> Option<()> {
        let mut record = Self {
            orphaned: None,
            ..Self::of(map)?
        };

        record.pass_to(uid);
        map["data"]["record"] = serde_json::to_string(&record).ok()?.into();
        map["metadata"]["labels"][LABEL] = "pushed".into();
        Some(())
    }
}

/// The beginning of the names of the records of a namespace, or of those for all namespaces if the name is empty.
pub fn prefix(namespace: &str) -> String {
    if namespace.is_empty() {
        format!("{PUSHED}all.")
    } else {
        format!("{PUSHED}in-{namespace}.")
    }
}

/// The name with which containerd stores an image: with its registry and its tag.
pub fn complete(name: &str) -> String {
    let (first, rest) = name.split_once('/').unwrap_or(("", name));
    let tag = if rest.contains([':', '@']) { "" } else { ":latest" };

    match first {
        "" | "docker.io" | "index.docker.io" if !rest.contains('/') => {
            format!("docker.io/library/{rest}{tag}")
        }
        "index.docker.io" => format!("docker.io/{rest}{tag}"),
        _ if first.contains(['.', ':']) || first == "localhost" => format!("{name}{tag}"),
        _ => format!("docker.io/{name}{tag}"),
    }
}

/// The complete names of the images in a pod, or in the template of pods that any other object has.
pub fn named_in(object: &Value) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut open = vec![&object["spec"]];

    while let Some(value) = open.pop() {
        names.extend(
            value["image"]
                .as_str()
                .or(value["image"]["reference"].as_str())
                .map(complete),
        );

        open.extend(value.as_array().into_iter().flatten());
        open.extend(value.as_object().into_iter().flatten().map(|(_, inner)| inner));
    }

    names
}

/// Whether a text is a digest in the only form that is accepted.
pub fn is_digest(text: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');

    text.strip_prefix("sha256:")
        .is_some_and(|hex| hex.len() == 64 && hex.bytes().all(is_digit))
}

/// Reads a value of [`SIZE`].
pub fn size(value: &str) -> Option<u64> {
    values::quantity::whole(value.trim()).and_then(|bytes| u64::try_from(bytes).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The digests that the nodes keep after these pushes of one name. Each image has 10 bytes.
    fn kept_after(digests: &str, room: u64) -> String {
        let mut last = None::<PushedImageRecord>;

        for digest in digests.split(' ') {
            let mut record = PushedImageRecord::default();
            digest.clone_into(&mut record.image.digest);
            record.image.size = 10;

            if let Some(earlier) = &last {
                record.replace(earlier, Timestamp::UNIX_EPOCH);
                record.limit_replaced(room);
            }

            last = Some(record);
        }

        let last = last.unwrap();
        last.kept()
            .map(|(digest, _)| digest)
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn a_name_keeps_its_earlier_images_as_far_as_they_have_room() {
        assert_eq!(kept_after("a b c", 100), "c b a");
        assert_eq!(kept_after("a b a a", 100), "a b");
        assert_eq!(kept_after("a b c d", 20), "d c b");
        assert_eq!(kept_after("a b c", 0), "c b");
    }
}
