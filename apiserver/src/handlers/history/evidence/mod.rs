//! Reads [evidence](crate::resources::evidence): the report about an object, and the part of the status on what has recovered.

mod permissions;
mod recovered;
mod report;

pub(crate) use recovered::add_recovered;
pub(super) use report::report;
