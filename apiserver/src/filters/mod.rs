//! The steps that a request takes before its handler. `server::chain` calls them in this order:
//!
//! 1. [`authentication`] finds the user. For the web page, [`sessions`] supplies the credential. [`revocation`] refuses a revoked one.
//! 2. [`audit`] selects the audit level, and writes the events of the request.
//! 3. [`flow_control`] queues the request until its priority level has free seats.
//! 4. [`authorization`] provides the roles and webhooks that decide whether the user may make the request.
//! 5. [`bodies`] reads the body, and waits until there is memory for its trees.
//!
//! [`metrics`] and [`traces`] measure the request. [`scans`] limits its reads of the history, and [`parties`] divides limited
//! resources among the users. No filter imports `state` or a handler.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/filters`, `k8s.io/apiserver/pkg/server/filters`.

pub(crate) mod audit;
pub(crate) mod authentication;
pub(crate) mod authorization;
pub(crate) mod bodies;
pub(crate) mod flow_control;
pub(crate) mod metrics;
pub(crate) mod parties;
pub(crate) mod revocation;
pub(crate) mod scans;
pub(crate) mod sessions;
pub(crate) mod traces;
