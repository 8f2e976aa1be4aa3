//! The status of a cluster, and the notifications about its findings.
//!
//! A finding is one problem with a stable name, a severity and a next step. Start with [`status::HealthReporter`].
//!
//! | Module | Responsibility |
//! |---|---|
//! | `status` | the findings, for `kontiki status`, the web UI and the metrics |
//! | `notify` | sends findings and heartbeats to the URLs in the settings |

pub mod notify;
pub mod status;
