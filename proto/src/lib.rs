//! The wire formats: replicated commands, stored records, messages between members and the interfaces of container
//! runtimes.
//!
//! This crate only defines messages. `mvcc` applies the commands, and `raft-store` exchanges the messages with other
//! members. The code in `src/generated` comes from the .proto files: `UPDATE=1 cargo test -p proto` generates it.

/// The first byte of each stored record. A record with another value is refused, so that a downgrade fails with an
/// error instead of misinterpreting data.
pub const FORMAT_VERSION: u8 = 1;

pub use kontiki::peer::v1 as peer;
pub use kontiki::store::v1 as store;

/// The generated packages. Their module paths follow the package names, because the messages of one package refer to
/// those of another by relative paths.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    reason = "generated; documented in the .proto files"
)]
pub mod kontiki {
    /// Replicated commands and stored records.
    pub mod store {
        /// The first and so far only version.
        pub mod v1 {
            include!("generated/kontiki.store.v1.inc");
        }
    }

    /// Messages between the members of a cluster.
    pub mod peer {
        /// The first and so far only version.
        pub mod v1 {
            include!("generated/kontiki.peer.v1.inc");
        }
    }
}

/// The container runtime interface, `runtime.v1`.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    reason = "generated; documented in cri.proto"
)]
pub mod cri {
    include!("generated/runtime.v1.inc");
}

/// The parts of containerd's own API that the node agent uses.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    reason = "generated; documented in containerd.proto"
)]
pub mod containerd {
    include!("generated/containerd.services.events.v1.inc");
}

/// The standard gRPC health check.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    reason = "generated; documented in health.proto"
)]
pub mod health {
    include!("generated/grpc.health.v1.inc");
}

/// The messages for storage drivers, device plugins and drivers for ResourceClaims.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    reason = "generated; documented in plugins.proto"
)]
pub mod plugins {
    include!("generated/plugins.inc");
}

/// The messages for providers that hold encryption keys.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    reason = "generated; documented in kms.proto"
)]
pub mod kms {
    include!("generated/kms.inc");
}
