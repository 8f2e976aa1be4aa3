//! Communicates with the kernel. The nftables plane uses it through a trait, so that tests can record the commands.

pub(crate) mod addresses;
mod ipvs;
pub(crate) mod netlink;
mod nft;
mod settings;

pub use addresses::{Device, Watch};
pub use ipvs::Ipvs;
pub use nft::Nft;
pub(crate) use nft::tool;
pub use settings::tune_connection_tracking;

use std::future::Future;
use std::io;

use crate::diff::StaleFlow;

/// The operations that the nftables plane needs.
pub trait Kernel: Send {
    /// Executes a script of nftables commands in one transaction.
    ///
    /// # Errors
    /// The script was rejected; nothing was changed.
    fn apply(&mut self, script: &str) -> impl Future<Output = io::Result<()>> + Send;

    /// Deletes the connection tracking entries that match `flow`.
    ///
    /// # Errors
    /// `conntrack` cannot be run. It is not an error if no entry matches.
    fn delete_flow(&mut self, flow: &StaleFlow) -> impl Future<Output = io::Result<()>> + Send;
}
