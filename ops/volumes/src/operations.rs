//! Moves, restores, recoveries, clones and backups on request. Each is a [`record`] in the store, which any server can continue.
//!
//! 1. The leader admits a pending operation. It chooses the nodes, the id of the new data, and the server that executes it.
//! 2. That server fills the new dataset of each volume while the pods run.
//! 3. It locks the volumes, deletes their pods, waits until the nodes have released the old data, and completes the new data.
//! 4. One transaction changes all volumes and the record. It requires the versions that the server has read, so a server whose
//!    attempt was ended meanwhile changes nothing.
//! 5. The leader creates the pods without a controller again, and tells the nodes which data to retire.
//!
//! Any failure before step 4 leads to one transaction that unlocks the volumes and lists the new data for removal.
//!
//! No step writes into data that a pod may use. A restore in place would need less room, but an interruption would leave neither
//! the old data nor the new.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `record`, `objects` | the record, and the other objects as the decisions see them |
//! | `plan` | all decisions, as pure functions |
//! | `environment`, `live` | what the decisions act on, and its implementation in a server |
//! | `dispatcher`, `executor`, `transfer` | follow all records, execute one attempt, and send its volume commands to the nodes |
//! | `hosts` | whether the host of a silent node is still up |
//! | `restore`, `foreign_password` | execute `kontiki restore` in a running cluster, also with the backups of another one |
//! | `triggers`, `restored` | create operations for clones, for nodes that are out of service, and for a restored cluster |

mod dispatcher;
mod environment;
mod executor;
#[cfg(test)]
mod fixtures;
mod foreign_password;
mod hosts;
mod live;
#[cfg(test)]
mod model;
pub mod objects;
mod plan;
pub mod record;
pub mod restore;
pub mod restored;
mod transfer;
mod triggers;

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
pub use plan::pods::claims_of_each;
pub use plan::volumes::{claims_on, leave_replicas, left_on};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::context::{SchedulerFilters, VolumeOpsContext};
use live::LiveOperationEnv;

/// Takes the part of this server in all operations, until `stop`. `server_dir` is the directory of its store.
pub fn run(
    context: VolumeOpsContext,
    filters: Arc<SchedulerFilters<'static>>,
    server_dir: PathBuf,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let live = Arc::new(LiveOperationEnv::new(context, filters));
        let changed = Notify::new();

        let working = async {
            let restore = restored::begin(&live, &server_dir).await;

            tokio::join!(
                restored::finish(&live, &server_dir, restore),
                live.report_changes(&changed),
                dispatcher::run(live.clone(), &changed),
                triggers::run(&live, &stop),
            )
        };

        stop.run_until_cancelled(working).await;
    })
}
