//! The cluster DNS resolver of the node.
//!
//! Start at [`serve`]. A query passes through these modules:
//!
//! 1. `server` receives it, `clients` says who may ask, and `backlog` lets the clients take turns.
//! 2. `message` decodes the query and encodes the reply.
//! 3. `zone` answers for the names of the cluster. It is pure; `input` computes its records from Services and EndpointSlices.
//! 4. `forward` sends a query for any other name to other resolvers, and `cache` keeps their replies.
//!
//! `upstreams`, `settings` and `custom` say which resolvers these are, `silence` notices that they do not respond, and `loops`
//! that they send queries back. `counts` has the metrics.
//!
//! Upstream: `github.com/coredns/coredns/plugin/kubernetes`.

mod backlog;
mod cache;
mod clients;
mod counts;
mod custom;
mod forward;
mod input;
mod loops;
mod message;
mod server;
mod settings;
mod silence;
mod upstreams;
mod zone;

pub use clients::AllowedClients;
pub(crate) use counts::DnsMetrics;
pub use custom::CustomCorefile;
pub use forward::DnsRoutes;
pub use input::{records_of_service, records_of_slice};
pub use message::{AliasReply, QueryOutcome, answer};
pub use server::{DnsResolver, DnsSockets, serve};
pub(crate) use settings::follow_settings;
pub use upstreams::{DnsUpstreams, OwnDnsAddresses};
pub use zone::{DnsZone, EndpointRecord, QueryType, RecordData, ServiceRecords, ZoneAnswer};
