//! Executes what a server asks of the built-in volumes of this node: backups, restores, and the steps of a move.
//!
//! Each order has a stream of its own, and ends with it. `execute` checks an order and prepares the data of its volumes, a
//! `Worker` process copies the files, and `relay` passes the frames between that process and the server. `pause` stops the pods
//! of the volumes for the instant that a backup shows, and `hooks` runs their commands before and after that.
//!
//! A node never opens such a stream, and has no credentials for the destination of backups. It therefore reaches only the
//! repositories that a server offers with an order.

mod error;
mod execute;
mod hooks;
mod pause;
mod relay;
mod stream;
#[cfg(test)]
mod tests;

pub use self::execute::VolumeCommandExecutor;
pub use self::pause::recover;
