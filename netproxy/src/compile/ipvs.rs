//! Compiles frontends to IPVS virtual servers, and changes to commands.
//!
//! A virtual server handles packets that are addressed to this node. Therefore the cluster IPs and the addresses of the pool
//! are assigned to a dummy device. The kernel finds the virtual server with a hash lookup, whose cost does not depend on the number
//! of Services. A few nftables rules, which are the same for all Services, look into sets to decide which packets get
//! another source address.
//!
//! ```text
//! address of kube-ipvs0   10.96.0.7
//! virtual server          tcp 10.96.0.7:80, round robin → 10.244.0.5:8080, 10.244.1.7:8080
//! virtual server          tcp 192.0.2.1:30080           → …   (node port, at every address of the node)
//! set elements            cluster-ips 10.96.0.7 · own-ips 10.96.0.7 · loops 10.244.0.5 . 10.244.0.5
//! ```
//! IPVS cannot give clients inside the cluster other backends than clients outside, which `externalTrafficPolicy:
//! Local` requires at external addresses and node ports. nftables rules for the Service redirect such packets before
//! IPVS handles them. Source ranges of load balancers are rules of the Service too.
//!
//! *Invariant:* an address that Kontiki has not allocated is never assigned to the device. It gets the same rules as in nftables
//! mode. On the device, an address of this host would refuse all other ports, and that of another machine would hide that machine.
//!
//! Upstream: `pkg/proxy/ipvs`.

mod base;
mod element;
mod ledger;
mod objects;

pub use base::base;
pub use element::SetElement;
pub use ledger::{InstalledObjects, IpvsCommand, IpvsLedger};
pub use objects::{IpvsObjects, VirtualServer, VirtualServerKey, objects};

/// The dummy device that has the cluster IPs and the addresses of the pool. kube-proxy uses the same name.
pub const DEVICE: &str = "kube-ipvs0";
