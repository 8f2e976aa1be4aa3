//! The messages of containerd's services for content, leases, snapshots and layers, with the fields that the agent uses.
//!
//! Upstream: `github.com/containerd/containerd/api/services`.

use std::collections::HashMap;

use bytes::Bytes;
use prost::Message;

pub type ContentLabels = HashMap<String, String>;

/// Values of [`WriteRequest::action`].
pub const STAT: i32 = 0;
pub const WRITE: i32 = 1;
pub const COMMIT: i32 = 2;

/// A response whose fields are not needed.
#[derive(Clone, PartialEq, Message)]
pub struct IgnoredResponse {}

/// A request for one blob or lease.
#[derive(Clone, PartialEq, Message)]
pub struct IdRequest {
    #[prost(string, tag = "1")]
    pub id: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ContentInfo {
    #[prost(string, tag = "1")]
    pub digest: String,
    #[prost(uint64, tag = "2")]
    pub size: u64,
    #[prost(map = "string, string", tag = "5")]
    pub labels: ContentLabels,
}

/// The response of Info, and the request of Update.
#[derive(Clone, PartialEq, Message)]
pub struct ContentInfoMessage {
    #[prost(message, optional, tag = "1")]
    pub info: Option<ContentInfo>,
    #[prost(message, optional, tag = "2")]
    pub update_mask: Option<StringList>,
}

/// A field mask, or the filters of a list.
#[derive(Clone, PartialEq, Message)]
pub struct StringList {
    #[prost(string, repeated, tag = "1")]
    pub items: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReadResponse {
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct WriteRequest {
    #[prost(int32, tag = "1")]
    pub action: i32,
    #[prost(string, tag = "2")]
    pub reference: String,
    #[prost(uint64, tag = "3")]
    pub total: u64,
    #[prost(string, tag = "4")]
    pub expected: String,
    #[prost(uint64, tag = "5")]
    pub offset: u64,
    #[prost(bytes = "vec", tag = "6")]
    pub data: Vec<u8>,
}

/// A lease, and the request that creates one.
#[derive(Clone, PartialEq, Message)]
pub struct ContainerdLease {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(map = "string, string", tag = "3")]
    pub labels: ContentLabels,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListLeasesResponse {
    #[prost(message, repeated, tag = "1")]
    pub leases: Vec<ContainerdLease>,
}

#[derive(Clone, PartialEq, Message)]
pub struct DeleteLeaseRequest {
    #[prost(string, tag = "1")]
    pub id: String,
    /// Whether the call waits for a garbage collection.
    #[prost(bool, tag = "2")]
    pub sync: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct LeaseResource {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub kind: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct AddResourceRequest {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub resource: Option<LeaseResource>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListResourcesResponse {
    #[prost(message, repeated, tag = "1")]
    pub resources: Vec<LeaseResource>,
}

/// The request of Prepare, and without a parent that of Stat.
#[derive(Clone, PartialEq, Message)]
pub struct PrepareSnapshotRequest {
    #[prost(string, tag = "1")]
    pub snapshotter: String,
    #[prost(string, tag = "2")]
    pub key: String,
    #[prost(string, tag = "3")]
    pub parent: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct CommitSnapshotRequest {
    #[prost(string, tag = "1")]
    pub snapshotter: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub key: String,
}

/// Encoded mounts, which are passed on with all their fields.
#[derive(Clone, PartialEq, Message)]
pub struct EncodedMounts {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub mounts: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub struct LayerDescriptor {
    #[prost(string, tag = "1")]
    pub media_type: String,
    #[prost(string, tag = "2")]
    pub digest: String,
    #[prost(uint64, tag = "3")]
    pub size: u64,
}

/// The request of Apply with a layer, and its response with the layer without compression.
#[derive(Clone, PartialEq, Message)]
pub struct ApplyLayerMessage {
    #[prost(message, optional, tag = "1")]
    pub layer: Option<LayerDescriptor>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub mounts: Vec<Vec<u8>>,
}

impl From<&api_objects::images::manifest::OciDescriptor> for LayerDescriptor {
    fn from(part: &api_objects::images::manifest::OciDescriptor) -> Self {
        Self {
            media_type: part.media_type.clone(),
            digest: part.digest.clone(),
            size: part.size,
        }
    }
}
