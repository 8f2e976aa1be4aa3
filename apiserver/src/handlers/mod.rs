//! The handlers, which execute a request after the filters have accepted it. `server::chain` selects one by the path:
//!
//! - [`registry`] executes the verbs of all resources. It calls [`admission`] to change and check a write, [`history`]
//!   to read the past, and [`custom`] to convert custom resources.
//! - [`connect`] forwards a request to a node agent, a pod, a Service or an aggregated API server.
//! - [`endpoints`] serves Kontiki's additions to the API. [`transaction`] executes those that write, and [`credentials`]
//!   writes the records of certificates and revocations.
//! - [`discovery`] serves all other paths: discovery, OpenAPI, health and metrics.

pub(crate) mod admission;
pub(crate) mod connect;
pub(crate) mod credentials;
pub(crate) mod custom;
pub(crate) mod discovery;
pub(crate) mod endpoints;
pub(crate) mod history;
pub(crate) mod registry;
pub(crate) mod transaction;
