//! The health of a cluster: findings with a stable name, a severity and a next step. docs/reference/findings.md lists them.
//!
//! The server that is asked checks itself, fetches the summaries of the other servers and reads the objects, all at the same
//! time and each with a deadline. A check that could not be made gives a finding with the health `unknown`.
//!
//! Start with [`HealthReporter`]: it collects the facts, and `facts` turns them into findings.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `catalog`, `finding`, `advice` | the names and severities of findings, their fields, and the commands that they recommend |
//! | `incidents` | groups each symptom with the finding that causes it |
//! | `planned` | lowers the warnings that follow from the work on a drained host |
//! | `report`, `facts`, `metrics`, `cached`, `error` | collect the facts, and turn them into the status and the metrics |
//! | `own`, `witness`, `summary` | run the checks of one server or witness, and carry their results to the others |
//! | `storage`, `disks`, `backups`, `keys`, `process` | the checks that `own` and `witness` run |
//! | `servers` | compares the servers: reachability, links, clocks and versions |
//! | `served`, `content` | check nodes, volumes, what the cluster serves, and what users write |

mod advice;
mod backups;
mod cached;
mod catalog;
mod content;
mod disks;
mod error;
mod facts;
mod finding;
mod incidents;
mod keys;
mod kubeconfigs;
mod metrics;
mod own;
mod planned;
mod process;
mod report;
mod served;
mod servers;
mod storage;
mod summary;
mod witness;

pub use advice::{LOG, RECOVER, RENEW, RESTART};
pub use catalog::{ClusterHealth, FindingName, FindingSeverity};
pub(crate) use finding::namespace;
pub use finding::{FindingCause, FindingItem, HealthFinding, PrecedingChange};
pub use own::ServerParts;
pub use report::HealthReporter;
pub use served::age;
pub use witness::WitnessChecks;
