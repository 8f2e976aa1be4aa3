//! Orders and renews the certificates of Ingresses by ACME (RFC 8555), with the challenge HTTP-01. It runs on the leader.
//!
//! Start at [`control()`]. It takes one Secret at a time through these modules:
//!
//! 1. `inputs` follows the Ingresses, the hosts of each namespace and the settings.
//! 2. `plan` decides whether the Secret needs a certificate, and for which hosts.
//! 3. `ledger` decides when the rate limits allow an order.
//! 4. `order` requests the certificate from the authority, over the connection of `transport`.
//! 5. `solver` passes the challenges of the order to the ingress proxies, which answer them.
//!
//! Two modules define what is stored: `certificate` the Secret with a certificate, and `state` the Secret with the account and
//! the ledger.
//!
//! *Invariants:* a Secret is replaced only if it contains the certificate that this controller has stored there, and a
//! certificate names only hosts that the namespace of its Secret holds.

mod certificate;
mod control;
mod inputs;
mod ledger;
mod order;
mod plan;
mod solver;
mod state;
mod transport;

pub use control::control;
