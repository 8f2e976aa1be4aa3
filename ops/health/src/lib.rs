//! The status of a cluster, and the notifications about its findings.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `status` | the findings, for `kontiki status`, the web UI and the metrics |
//! | `notify` | sends findings and heartbeats to the URLs in the settings |

pub mod notify;
pub mod status;
