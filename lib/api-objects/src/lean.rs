//! The form in which a server sends lists and watches to the caches in its own process.
//!
//! It is the usual JSON, with two differences: `metadata.managedFields` may be missing, and each item of a list begins a line. The
//! objects are printed by `json_tree`. Requests from the network cannot ask for this form.

/// The header with which a request asks for the form, and with which a response says that it has it.
pub const HEADER: &str = "kontiki-lean";
