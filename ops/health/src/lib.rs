//! The health of a cluster, and who is told about it.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `status` | the findings, for `kontiki status`, the web UI and the metrics |
//! | `notify` | sends findings and heartbeats to the URLs in the settings |

pub mod notify;
pub mod status;
