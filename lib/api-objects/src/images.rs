//! Images that nodes get from each other: the messages between commands, servers and nodes, and the records of pushed images.
//!
//! docs/decisions/0018-images.md describes the design, and docs/reference/endpoints.md the requests.

pub mod manifest;

use jiff::Timestamp;
use json_tree::Value;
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
pub const COPIES: usize = 2;
/// Number of blobs of one image. containerd mounts about 125 layers.
pub const BLOBS_MAX: usize = 512;
/// Number of undeletes of a namespace that a restore can go back with its images.
const FORMER_UIDS_MAX: usize = 16;

/// A manifest, a configuration or a layer.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Blob {
    /// `sha256:` and 64 hexadecimal digits.
    pub digest: String,
    /// Its size in bytes.
    pub size: u64,
}

/// The request that begins a push, and the one that makes a node keep an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begin {
    /// All blobs of the image.
    pub blobs: Vec<Blob>,
}

/// The response to [`Begin`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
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
pub struct Image {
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
pub struct List {
    /// The images, ordered by namespace and name.
    pub items: Vec<Image>,
}

/// What the servers store about a pushed image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// What users see.
    pub image: Image,
    /// The uid of the namespace. A later namespace of the same name does not get the image.
    pub namespace_uid: String,
    /// The uids that the namespace had before it was undeleted, the latest first. A restore gives it one of them again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_uids: Vec<String>,
    /// When the leader saw that the namespace was deleted. The image comes back with the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub orphaned: Option<Timestamp>,
    /// All its blobs.
    pub blobs: Vec<Blob>,
}

/// An image that other nodes have, as a server describes it to a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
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
pub struct Lookup {
    /// The pushed image that the name means.
    pub pushed: Option<Offer>,
    /// Whether the cluster has any pushed image.
    pub has_pushed: bool,
    /// Whether nodes share the images of registries.
    pub is_sharing: bool,
}

impl Record {
    /// Reads a ConfigMap. `None` if it is no record.
    pub fn of(map: &Value) -> Option<Self> {
        map["metadata"]["name"].as_str()?.strip_prefix(PUSHED)?;
        serde_json::from_str(map["data"]["record"].as_str()?).ok()
    }

    /// Whether the namespace with this uid gets the image.
    pub fn belongs_to(&self, uid: &str) -> bool {
        self.namespace_uid == uid || self.former_uids.iter().any(|former| former == uid)
    }

    /// Gives the record in a ConfigMap to the undeleted form of its namespace. `None` if it is no record.
    pub fn pass_on(map: &mut Value, uid: &str) -> Option<()> {
        let mut record = Self { orphaned: None, ..Self::of(map)? };
        record.former_uids.insert(0, std::mem::replace(&mut record.namespace_uid, uid.to_owned()));
        record.former_uids.truncate(FORMER_UIDS_MAX);
        map["data"]["record"] = serde_json::to_string(&record).ok()?.into();
        map["metadata"]["labels"][LABEL] = "pushed".into();
        Some(())
    }
}

/// The beginning of the names of the records of a namespace, or of those for all namespaces if the name is empty.
pub fn prefix(namespace: &str) -> String {
    if namespace.is_empty() { format!("{PUSHED}all.") } else { format!("{PUSHED}in-{namespace}.") }
}

/// Whether a text is a digest in the only form that is accepted.
pub fn is_digest(text: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.strip_prefix("sha256:").is_some_and(|hex| hex.len() == 64 && hex.bytes().all(is_digit))
}

/// Reads a value of [`SIZE`].
pub fn size(value: &str) -> Option<u64> {
    values::quantity::whole(value.trim()).and_then(|bytes| u64::try_from(bytes).ok())
}
