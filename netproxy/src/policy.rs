//! Enforces NetworkPolicies for the pods of this node, in an nftables table of its own and beside either proxy mode.
//!
//! `input` reads the objects, `state` finds what a change affects, and `rules` compiles that; these three are pure. `run` follows
//! the API and commits the result. `gate` lets the node agent wait for the rules of a pod before its first container starts.
//! `ingress` identifies the ingress proxies of other nodes.
//!
//! Upstream: `k8s.io/api/networking/v1`.

mod gate;
mod ingress;
mod input;
mod rules;
mod run;
mod state;

pub use gate::PolicyGate;
pub(crate) use ingress::local_ingress_packets;
pub use ingress::{connect_as_ingress, udp_socket_of_ingress};
pub use input::{NetworkPolicy, POLICIES, Pod};
pub use rules::{TABLE, base};
pub use run::enforce;
pub use state::PolicyState;
