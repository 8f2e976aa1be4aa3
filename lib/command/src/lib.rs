//! What all commands of `kontiki` share: failures with exit codes, output for a terminal, private files, and other programs.
//!
//! It contains nothing about clusters, and defines no flags. Start with [`failure::Failure`], which every command returns.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `failure` | what failed, why, how to fix it, and the exit code |
//! | `output`, `progress`, `terminal` | print results and steps, and make the text of other users safe to print |
//! | `process` | runs the asynchronous part of a command, and receives the signals that stop it |
//! | `shell` | runs the tools of the operating system |
//! | `private_file` | writes files with secrets |
//! | `disk_identity` | tells a directory whose disk is not mounted from a new one |
//! | `machine` | reaches the user's files from within a local cluster |

pub mod disk_identity;
pub mod failure;
pub mod machine;
pub mod output;
pub mod private_file;
pub mod process;
pub mod progress;
pub mod shell;
pub mod terminal;
