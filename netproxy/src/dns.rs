//! The cluster DNS resolver of the node. `zone` computes the answers and is pure, `message` encodes and decodes DNS
//! messages, `server` listens for queries, and `forward` sends those for names outside the cluster to other resolvers.
//! `backlog` orders the datagrams of the clients, `cache` keeps the replies of the resolvers,
//! `settings` and `custom` say which resolvers they are, `silence` notices that they do not respond, and `counts` has the metrics.
//!
//! Upstream: `github.com/coredns/coredns/plugin/kubernetes`.

mod backlog;
mod cache;
mod clients;
mod counts;
mod custom;
mod forward;
mod input;
mod message;
mod server;
mod settings;
mod silence;
mod zone;

pub use clients::AllowedClients;
pub(crate) use counts::DnsMetrics;
pub use custom::CustomCorefile;
pub use forward::DnsRoutes;
pub use input::{records_of_service, records_of_slice};
pub use message::{AliasReply, QueryOutcome, answer};
pub use server::{DnsResolver, DnsSockets, serve, system_resolvers};
pub(crate) use settings::follow_settings;
pub use zone::{DnsZone, EndpointRecord, QueryType, RecordData, ServiceRecords, ZoneAnswer};
