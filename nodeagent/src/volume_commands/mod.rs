//! Executes the volume commands that servers send to this node: backups, restores, and the steps of a move.
//!
//! Each command has a stream of its own, and ends with it. A node never opens such a stream, and has no credentials for the
//! destination of backups. It therefore reaches only the repositories that a server offers with a command.
//!
//! Start with `execute`. The files are copied by a worker process, whose code is in the crate `volume-data`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `stream` | reads the command, sends its result, and notices when the server is gone |
//! | `execute` | checks the command, and prepares the datasets of its volumes |
//! | `relay` | passes the frames between the worker and the server |
//! | `pause` | freezes the pods of the volumes for the instant that a backup shows |
//! | `hooks` | runs the commands of these pods before and after the pause |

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
