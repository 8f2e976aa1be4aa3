//! Conversion between API objects and the objects in the store, and state that supports writes and lists.
//!
//! Start at [`codec`], which turns a tree into stored bytes and back. These modules help it:
//!
//! - `layout` prints a tree in the stored order, and [`exact`] keeps the bytes without unused capacity.
//! - `recent` recognizes the texts that this server has printed, so that no reader has to check them.
//! - [`empties`] reads empty lists back as upstream does.
//! - [`depth`] and [`without_managed_fields`] read objects that an earlier release has stored too deeply nested.
//!
//! The handlers and the filters use the others:
//!
//! - [`objects`] reads the objects of one view as trees, and [`node_ports`] finds the ports in use.
//! - [`managed`] writes the managedFields of objects that the server updates on its own.
//! - [`staging`] collects the writes of several requests into one transaction, and `journals` serves those that need several.
//! - [`locks`] queues writers whose preconditions have failed.
//! - [`ages`] decides when a continue token expires.

pub(crate) mod ages;
pub(crate) mod codec;
pub(crate) mod depth;
pub(crate) mod empties;
pub(crate) mod exact;
mod layout;
pub(crate) mod locks;
pub(crate) mod managed;
pub(crate) mod node_ports;
pub(crate) mod objects;
mod recent;
pub(crate) mod staging;
pub(crate) mod without_managed_fields;
