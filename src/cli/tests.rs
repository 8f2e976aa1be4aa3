//! Tests, also of other crates, that need the definition of the whole command line.

mod files;
mod help;
mod install;
mod k3s;
mod released;
