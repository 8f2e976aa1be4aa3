//! Follows collections of the API, caches them, and runs controllers over the caches.
//!
//! This crate decides when a key is due, how often a failure is retried and what a view of the cluster
//! contains. It does not decide what a controller does with a view, and it reaches the API server only
//! through the client it is given.
//!
//! Public functions that depend on a type are thin: they call one function without type parameters, so that
//! the loops and request stacks are compiled once, here, and not for each kind in each crate that uses them.

pub mod cache;
pub mod client;
pub mod clock;
mod decoded;
pub mod events;
mod exact;
pub mod expectations;
pub mod failure;
mod follow;
mod items;
mod json;
mod lines;
mod listeners;
pub mod metadata;
mod object;
mod pace;
pub mod queue;
pub mod resource;
mod shared;
pub mod shell;
pub mod turns;
pub mod undecoded;
pub mod watch;

#[cfg(test)]
mod tests;

pub use api_objects::selector::LabelSelector;
pub use cache::{Cache, Change};
pub use client::{Client, DeleteOptions, PatchKind};
pub use decoded::Decoded;
pub use events::{Recorder, Regarding, Severity};
pub use exact::exact;
pub use expectations::Expectations;
pub use follow::Source;
pub use json::Text;
pub use metadata::{Key, Labels, Metadata, OwnerReference};
pub use object::{Object, Typed, View};
pub use pace::Pace;
pub use panics;
pub use queue::Queue;
pub use resource::Resource;
pub use shared::{Part, Shared};
pub use shell::{Next, Reconcile};
pub use watch::{Event, Watch};
