//! Serves Ingresses and the Gateway API.
//!
//! `control` runs on the leader. It resolves the references of each object, writes its status, and compiles it to a
//! `config::CompiledConfig`, which it stores as a Secret in one namespace. It also creates an *entrance* there for each Gateway,
//! and one for all Ingresses: a Service of type LoadBalancer. `proxy` runs on every node, listens on the node ports of the
//! entrances, and routes requests by the compiled configurations.
//!
//! *Invariant:* for this purpose, a node reads no Secret outside that namespace.
//!
//! Upstream: `k8s.io/api/networking/v1`, `sigs.k8s.io/gateway-api/apis/v1`.

mod certificates;
mod config;
mod control;
mod offline;
mod passwords;
mod proxy;
mod template;

pub use certificates::{CertificateValidity, check_pair, validity};
pub use control::{
    CONTROLLER, CompiledIngress, NO_LONGER_SERVED, NOT_SERVED_SINCE, STATUS_MANAGER, compiled, control,
    foreign_because, held_hosts, ingress_class, remove,
};
pub use offline::{OfflineIngress, ReportedStatus};
pub use proxy::{IngressProxyOptions, decode_response, serve};
