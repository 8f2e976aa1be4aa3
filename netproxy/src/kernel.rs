//! Communicates with the kernel.

pub(crate) mod addresses;
mod ipvs;
pub(crate) mod netlink;
mod nft;
pub(crate) mod settings;
mod tables;

pub use addresses::{Device, Watch};
pub use ipvs::Ipvs;
pub use nft::Nft;
pub(crate) use nft::tool;
pub use settings::tune_connection_tracking;
pub(crate) use tables::Presence;
pub use tables::Tables;
