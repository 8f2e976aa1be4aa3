//! What all commands of `kontiki` share: failures with exit codes, output for a terminal, private files, and other programs.
//!
//! It contains nothing about clusters, and defines no flags.

pub mod disk_identity;
pub mod failure;
pub mod machine;
pub mod output;
pub mod private_file;
pub mod process;
pub mod progress;
pub mod shell;
pub mod terminal;
