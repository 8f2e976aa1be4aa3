//! Parses the verb, the resource and the options of a request from its method, path and query. Pure: it uses neither
//! the store nor the catalog.

pub(crate) mod info;
pub(crate) mod options;
pub(crate) mod query;
