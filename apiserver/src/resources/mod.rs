//! The served resources, and their forms in requests, in the store and in responses. This folder imports no other
//! folder.
//!
//! - [`request`] parses the verb, the resource and the options of a request.
//! - [`catalog`] finds the kind of a resource, with its strategy and its schema. [`manifests`] tells clients which
//!   versions are served.
//! - [`storage`] converts objects to and from their stored bytes. [`settings`] parses the settings of the cluster, such
//!   as the resources to encrypt.
//! - [`encoding`] writes a response in the format that the client accepts, and [`status`] turns an error into a Status.
//! - [`evidence`] puts the failures of pods into words, and into records for the history.
//! - [`clock`] generates the times, uids and name suffixes of objects.

pub(crate) mod catalog;
pub(crate) mod clock;
pub(crate) mod encoding;
pub(crate) mod evidence;
pub(crate) mod manifests;
pub(crate) mod request;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod storage;
