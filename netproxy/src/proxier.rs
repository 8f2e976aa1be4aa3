//! Implements Services in the kernel, with IPVS or with nftables. A proxier records what the kernel has and turns changes into commands.
//!
//! A proxier makes no decisions: `compile` computes what the kernel must have, and `kernel` communicates with it.
//!
//! Upstream: `pkg/proxy/ipvs`, `pkg/proxy/nftables`.

mod ipvs;
mod nftables;
mod node_sets;

use std::future::Future;
use std::io;

pub use ipvs::IpvsProxier;
pub use nftables::NftablesProxier;

use crate::diff::FrontendChange;
use crate::model::Frontend;

/// Programs the kernel to implement Services.
///
/// After an error, the state of the kernel is unknown and the caller has to call `reset` before anything else.
pub trait Proxier: Send {
    /// Whether the proxier has an nftables table and uses connection tracking. One that only simulates a kernel does not.
    const HAS_TABLE: bool = true;

    /// Replaces everything that the kernel has by the `fixed` frontends, which belong to no Service object, and by the
    /// new state of `changes`.
    ///
    /// # Errors
    /// The kernel rejected a command. `reset` can be called again.
    fn reset(
        &mut self,
        fixed: &[Frontend],
        changes: &[FrontendChange],
    ) -> impl Future<Output = io::Result<()>> + Send;

    /// Applies changes of Services.
    ///
    /// # Errors
    /// The kernel rejected a command.
    fn change(&mut self, changes: &[FrontendChange]) -> impl Future<Output = io::Result<()>> + Send;

    /// Checks whether the kernel accepts the objects that do not depend on any Service, and leaves the Services as they are.
    /// After an error of another method, this tells a fault of the host from one of a Service.
    ///
    /// # Errors
    /// This host cannot implement any Service.
    fn probe(&mut self) -> impl Future<Output = io::Result<()>> + Send;

    /// Waits until `maintain` has something to do. The future can be dropped at any time.
    fn wait_for_work(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Does the work that is not caused by a change of a Service but by time or by a change of the node's addresses.
    ///
    /// # Errors
    /// The kernel rejected a command.
    fn maintain(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        std::future::ready(Ok(()))
    }

    /// Returns the number of bytes that were sent to the kernel.
    fn sent_bytes(&self) -> u64;

    /// Returns the number of UDP flows that were deleted from connection tracking since the last call.
    fn take_deleted_flows(&mut self) -> u64;
}

/// Whether the kernel has exactly what a proxier recorded.
#[derive(Debug, Default, PartialEq, Eq)]
enum KernelState {
    /// No reset has succeeded yet, a command is running, or one has failed.
    #[default]
    Unknown,
    InSync,
}

impl KernelState {
    /// Begins to change what the kernel has. `confirm` has to follow when the kernel has accepted all commands.
    fn begin(&mut self) {
        assert!(
            *self == Self::InSync,
            "the kernel's state is known when a change begins: a proxier is reset first and after an error"
        );

        *self = Self::Unknown;
    }

    /// Begins to replace all that the kernel has, which is possible in any state.
    fn begin_reset(&mut self) {
        *self = Self::Unknown;
    }

    fn confirm(&mut self) {
        assert!(*self == Self::Unknown, "each confirmation belongs to one change");
        *self = Self::InSync;
    }
}
