//! Shares memory, slots and threads among namespaces and clients, for the ingress proxy, its controller and the cluster DNS.

mod capacity;
mod fair_semaphore;

use std::net::IpAddr;

pub use capacity::{CapacityHold, CapacityPool, MemoryCharge};
pub use fair_semaphore::{FairPermit, FairSemaphore};

use crate::model::IpRange;

/// The address that a client outside the cluster counts as. A client with IPv6 has a whole network.
pub fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        client if client.is_ipv4() => client,
        client => IpRange::around(client, 64).first(),
    }
}
