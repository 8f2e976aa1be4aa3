//! Rules about API objects on which the API server, the controllers and the node agent must agree: access to fields by
//! path, label and node selectors, the resources of a pod, and the annotations of the built-in volumes.
//!
//! Every function is pure. The defaults and the validation of a kind belong to the crate `kinds`.

pub mod datasets;
pub mod directories;
pub mod ids;
pub mod images;
pub mod kept;
pub mod lean;
pub mod node_affinity;
pub mod pem;
pub mod pod_resources;
pub mod provisioning;
pub mod rehearsal;
pub mod selector;
pub mod simulated;
pub mod tree;
pub mod unschedulable;
pub mod volume_backups;
pub mod volume_operations;
