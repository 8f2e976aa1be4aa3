//! Moves a cluster between Kontiki and upstream's control plane: `kontiki import` and `kontiki export`.
//!
//! No server depends on this crate. Start with [`import`] or [`export`].
//!
//! | Module | Responsibility |
//! |---|---|
//! | `import` | reads another cluster, and creates the data directory of a server from it |
//! | `export` | writes the objects and the keys of a server in the form that upstream reads |
//! | `etcd` | upstream's storage for both: snapshots, the client of etcd, and encryption at rest |

pub mod etcd;
pub mod export;
pub mod import;
