//! Node ports in use. The store indexes the ports of each Service; admission uses the index to find a free
//! one.

use kinds::core::service::allocation;
use schema::Tree;
use std::sync::Arc;

/// Value of the attribute for a port in use.
pub(crate) const HELD: &str = "1";

/// Name of the attribute for a port in use.
pub(crate) fn attribute(port: i64) -> String {
    format!("held.port.{port}")
}

/// The attributes for all ports of a Service.
pub(super) fn attributes(service: &Tree) -> Vec<(Arc<str>, Arc<str>)> {
    let held = allocation::held(service);

    held.ports
        .iter()
        .map(|port| (attribute(*port).into(), HELD.into()))
        .collect()
}
