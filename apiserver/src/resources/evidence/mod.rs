//! Evidence: what has happened to pods and other objects, kept in the history when they and their Events are gone.
//!
//! The leader derives records from the changes of pods, Jobs, nodes and Events ([`story`]), and the nodes add the ends of logs
//! and the peaks of usage. [`budget`] bounds both. A record is encrypted like a Secret, and never is in the state.

pub(crate) mod budget;
pub(crate) mod owners;
pub(crate) mod record;
pub(crate) mod story;
