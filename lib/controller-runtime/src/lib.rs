//! Follows collections of the API, caches them, and runs controllers over the caches.
//!
//! A change passes through these modules, which are best read in this order:
//!
//! 1. `reflector` lists and watches the objects that a [`WatchSource`] selects.
//! 2. [`cache`] keeps and indexes them, and calls its listeners with each [`CacheChange`].
//! 3. [`queue`] holds the keys that the listeners add, and gives each key to one worker at a time.
//! 4. [`controller`] runs the workers, which call [`Reconcile::reconcile`] and requeue the key as its [`Action`] says.
//!
//! A reconcile function writes through [`client`], classifies errors with [`failure`] and reports through [`events`].
//! With [`expectations`] it waits until its caches contain its own writes. [`watch`] is for callers that need no cache.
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
pub mod controller;
mod decoded;
pub mod events;
mod exact;
pub mod expectations;
pub mod failure;
pub mod fair_queue;
mod interned;
mod items;
mod json;
mod lease_pace;
mod lines;
mod listeners;
pub mod metadata;
mod object;
mod pace;
pub mod queue;
mod reflector;
pub mod resource;
pub mod undecoded;
pub mod watch;

#[cfg(test)]
mod tests;

pub use api_objects::selector::LabelSelector;
pub use cache::{Cache, CacheChange};
pub use client::{Client, DeleteOptions, PatchKind};
pub use controller::{Action, Reconcile};
pub use decoded::DecodeCache;
pub use events::{EventRecorder, EventType, ObjectReference};
pub use exact::exact;
pub use expectations::Expectations;
pub use interned::{Internable, Interned};
pub use json::RawJson;
pub use lease_pace::LeasePace;
pub use metadata::{Labels, ObjectKey, ObjectMetadata, OwnerReference};
pub use object::{ObjectView, ReflectedObject, TypedObject};
pub use pace::WritePacer;
pub use panics;
pub use queue::WorkQueue;
pub use reflector::WatchSource;
pub use resource::{ObjectPath, ResourceType};
pub use watch::{TypedWatcher, WatcherEvent};
