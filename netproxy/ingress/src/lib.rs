//! Serves Ingresses and the Gateway API.
//!
//! The crate has two halves, which communicate only through the API:
//!
//! 1. The controller, [`control()`], runs on the leader. It resolves the references of each object, writes its status, and
//!    compiles it to a `CompiledConfig`, which it stores as a Secret in one namespace. It also creates an *entrance* there for
//!    each Gateway, and one for all Ingresses: a Service of type LoadBalancer, unless the Gateway is only for the cluster.
//! 2. The proxy, [`serve`], runs on each node that is not excluded from load balancers. It listens on the node ports of the entrances, and routes requests by the
//!    compiled configurations.
//!
//! Start at `config`, which defines what the controller tells the proxy.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `config` | defines the compiled configuration |
//! | `control` | compiles Ingresses, Gateways and routes, and writes their status |
//! | `proxy` | accepts connections, selects a rule for each request, and forwards the request to a backend |
//! | `certificates` | reads certificates and keys for both halves |
//! | `passwords` | verifies the hashes of `htpasswd` |
//! | `template` | expands the variables of nginx, such as `$host` |
//! | `exclusion` | keeps the proxy off nodes that are excluded from load balancers |
//! | `review` | says before an upgrade or an import which Ingresses will be served differently |
//! | `offline` | runs both halves without an API server or sockets, for tests and fuzzing |
//!
//! *Invariant:* for this purpose, a node reads no Secret outside that namespace.
//!
//! Upstream: `k8s.io/api/networking/v1`, `sigs.k8s.io/gateway-api/apis/v1`.

mod certificates;
mod config;
mod control;
mod exclusion;
mod offline;
mod passwords;
mod proxy;
mod review;
mod template;

pub use certificates::{CertificateValidity, check_pair, validity};
pub use control::traits::SHARED_WITH;
pub use control::{
    CONTROLLER, ConfigState, NO_LONGER_SERVED, NOT_SERVED_SINCE, STATUS_MANAGER, control, foreign_because,
    held_hosts, ingress_class, remove,
};
pub use exclusion::serve;
pub use offline::{OfflineIngress, ReportedStatus};
pub use proxy::{IngressProxyOptions, decode_response};
pub use review::{IngressPredecessor, IngressReview, review};
