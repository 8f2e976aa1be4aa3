//! The transport between servers: gRPC over mutual TLS.
//!
//! A client is a member if its certificate was issued by the peer authority. That authority issues no other
//! certificates, so those of users and nodes are refused. All members have the same name in their certificate,
//! [`PEER_NAME`], because only the issuer matters and not the host.

mod chunks;
mod client;
mod rights;
mod server;
mod streams;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use client::GrpcTransport;
pub use server::{IsRemoved, serve};

/// The name in every member's certificate.
pub const PEER_NAME: &str = "peer.kontiki";

/// A further name in the certificate of a witness, which limits its requests.
pub const WITNESS_NAME: &str = "witness.kontiki";

/// Maximum size of a message: log entries of 32 MiB and the overhead.
const MESSAGE_BYTES_MAX: usize = 40 << 20;

/// Size of the part of a snapshot that one message contains.
const CHUNK_BYTES: usize = 256 << 10;

/// Maximum number of chunks that are buffered between the disk and the connection.
const CHUNKS_MAX: usize = 8;

/// How long it may take to open a connection, including TLS.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// An idle connection is tested at this interval, and closed if the other side does not answer for as long.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
