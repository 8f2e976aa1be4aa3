//! Comparisons with Kubernetes. All but `replayed` need its programs or those of other projects, which the variables
//! `UPSTREAM` and `PROJECTS` name.
//!
//! The filter `NAME::` selects a module.

mod projects;
mod replayed;
mod swap;
