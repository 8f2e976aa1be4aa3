//! Orders and renews the certificates of Ingresses by ACME (RFC 8555), with the challenge HTTP-01. It runs on the leader.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `inputs` | follows the Ingresses, the hosts of each namespace and the settings |
//! | `plan` | decides whether a Secret needs a certificate, and for which hosts |
//! | `ledger` | decides when the rate limits allow an order |
//! | `control` | executes both, for one Secret at a time |
//! | `order`, `transport` | talk to the authority |
//! | `solver` | passes challenges to the ingress proxies |
//! | `certificate`, `state` | the forms of the Secrets with a certificate, and with the account and the ledger |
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
