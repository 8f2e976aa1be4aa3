//! Compiles frontends to nftables objects, and changes to atomic transactions.
//!
//! Most Services are only elements of shared sets and maps, see `slots`. Neither their changes nor the first packet of a
//! connection cost more in a larger cluster.
//!
//! Client affinity, source ranges and `externalTrafficPolicy: Local` need chains for each Service, which the kernel finds in
//! a verdict map. The chain of the Service selects a backend, and the chain of the backend rewrites the destination:
//!
//! ```text
//! service-ips        10.96.0.7 . tcp . 80 : goto service/default/web/tcp/http
//! service/…          ip daddr 10.96.0.7 ip saddr != 10.244.0.0/16 jump mark-for-masquerade
//!                    meta random vmap { 0-2147483647 : goto endpoint/…/10.244.0.5/8080, 2147483648-4294967295 : … }
//! endpoint/…         ip saddr 10.244.0.5 jump mark-for-masquerade
//!                    meta l4proto tcp dnat to 10.244.0.5:8080
//! ```
//!
//! Upstream: `pkg/proxy/nftables`.

mod base;
mod element;
mod node;
mod objects;
mod slots;
mod transaction;

pub use base::{
    ANNOUNCED, ClusterNetworks, FamilySyntax, MASQUERADE_MARK, POD_SET, TABLE, address_definitions, base,
    loopback_guard, prerouting, syntax,
};
pub use element::{NftElement, NftField, bytes};
pub use node::{NodeAddress, node_objects};
pub use objects::{CLUSTER_IPS, LOOPS, ipvs_exceptions, table_objects};
pub use transaction::{ElementChange, NftTransaction, TableObjects};
