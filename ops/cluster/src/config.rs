//! The configuration of a server: its files, the addresses at which it is reached, and the settings of its cluster.

pub mod address;
pub mod cluster;
pub mod features;
pub mod files;
pub mod joined_network;
pub mod k3s;
pub mod own_url;
pub mod proxy;
pub mod ranges;
