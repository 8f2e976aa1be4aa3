//! Conversion between API objects and the objects in the store, and state that supports writes and lists.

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
