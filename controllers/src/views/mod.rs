//! The fields of each kind that the controllers read. Everything else is dropped when an object is decoded.

pub(crate) mod batch;
pub(crate) mod binding;
mod core;
pub(crate) mod node;
pub(crate) mod pod;
pub(crate) mod service;
pub(crate) mod sets;
pub(crate) mod taint_rule;
pub(crate) mod tree;
mod with_text;
mod with_tree;
pub(crate) mod workload;

pub(crate) use self::binding::StorageBinding;
pub(crate) use self::core::{ConfigMap, MetadataOnly, Namespace};
pub(crate) use self::node::{Lease, Node};
pub(crate) use self::pod::Pod;
pub(crate) use self::service::{EndpointSlice, Endpoints, Service};
pub(crate) use self::sets::{DaemonSet, StatefulSet};
pub(crate) use self::with_text::WithText;
pub(crate) use self::with_tree::WithTree;
pub(crate) use self::workload::{Deployment, ReplicaSet};
