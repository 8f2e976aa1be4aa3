//! Parses a request from its method, path and query. These modules are pure: they use neither the store nor the catalog.
//!
//! - [`query`] decodes the parameters.
//! - [`info`] derives the verb and the resource, which every filter reads.
//! - [`options`] reads the parameters of one verb, for its handler.

pub(crate) mod info;
pub(crate) mod options;
pub(crate) mod query;
