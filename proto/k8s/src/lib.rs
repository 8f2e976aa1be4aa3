//! The types of one Kubernetes release, its [`version`], and tables with facts about its API.
//!
//! The types come from `k8s-openapi`. The [`tables`] contain what the types lack: the semantics of lists and maps,
//! protobuf field numbers, when empty fields are left out, and the served resources. This crate depends on no other
//! crate of the workspace and does no I/O.
//!
//! Upstream: `k8s.io/api`, `k8s.io/apimachinery/pkg/apis/meta/v1`.

pub use k8s_openapi;

pub mod gates;
pub mod tables;
pub mod version;
