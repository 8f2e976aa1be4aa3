//! Brings images to the nodes without a registry. The servers decide what a name means and who may have a blob; the nodes only
//! store blobs. docs/decisions/0018-images.md gives the reasons.
//!
//! A pushed image has a record in the store and a replica on each of two nodes. A replica is a complete set of its blobs. The
//! leader replaces lost replicas from the remaining one, or from the backups.
//!
//! Start at [`ImageDistribution`] in `endpoints`, and follow a request into `push` or `pull`.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `endpoints` | finds the handler of a request |
//! | `push`, `pull` | the requests of users, and those of nodes |
//! | `replicas`, `orphans` | keep each pushed image on two nodes, also for a while after its namespace |
//! | `saving`, `restore` | copy pushed images into the backups, and from there to a node if none has them |
//! | `records`, `answers` | what is stored about pushed images, and about the answers of registries |
//! | `agents`, `registry`, `addresses` | requests to node agents and to registries, and where those may lead |
//! | `cluster`, `refusal` | the objects in the store, and errors |

mod addresses;
mod agents;
mod answers;
mod cluster;
mod endpoints;
mod orphans;
mod pull;
mod push;
mod records;
mod refusal;
mod registry;
mod replicas;
mod restore;
mod saving;

pub use cluster::ClusterAccess;
pub use dialer::proxy::Proxies;
pub use endpoints::ImageDistribution;
pub use registry::DigestResolver;
