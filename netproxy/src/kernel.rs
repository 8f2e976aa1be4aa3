//! The interfaces of the kernel: netlink for addresses, IPVS, set elements and connection tracking, the program `nft` for rules,
//! and /proc/sys for settings. These modules make no decisions.

pub(crate) mod addresses;
mod chains;
mod flows;
mod ipvs;
pub(crate) mod netlink;
mod nft;
pub(crate) mod settings;
mod tables;

pub use addresses::{AddressWatch, DeviceIndex};
pub(crate) use chains::EmptyChain;
pub(crate) use flows::delete_flows;
pub use ipvs::Ipvs;
pub use nft::Nft;
pub(crate) use nft::{feed, tool};
pub use settings::tune_connection_tracking;
pub use tables::NftTables;
pub(crate) use tables::{TableMonitor, generation_with, has_rules};
