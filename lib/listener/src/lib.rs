//! The limits that all listening sockets share.
//!
//! A connection passes through these modules:
//!
//! 1. `connections`: [`ConnectionTracker`] limits the number of connections. `pool` decides which one makes room for a new one.
//! 2. `socket`: a [`TrackedStream`] fails as soon as its [`TrackedConnection`] is closed, whichever task and protocol use it by then.
//! 3. `serving`: [`serve`] limits the time and size of what a client sends over HTTP. `heads` measures the heads of requests.
//! 4. `relay`: [`relay()`] and [`linger`] end an upgraded connection after its last byte.
//!
//! `tls` reads the certificates of clients. The crate knows neither routes nor permissions.

mod connections;
mod heads;
mod pool;
mod relay;
mod serving;
mod socket;
#[cfg(test)]
mod tests;
mod tls;

pub use connections::{BusyGuard, ConnectionTracker, TrackedConnection, WeakConnection, share_of_files};
pub use pool::client_network;
pub use relay::{linger, relay, relay_to_server};
pub use serving::{ConnectionLimits, serve, serve_http1, serve_with};
pub use socket::{TrackedStream, widen_backlog};
pub use tls::{common_name, expiry, forbid_resumption};
