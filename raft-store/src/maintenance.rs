//! The periodic work of a store: it executes the decisions of `housekeeping` and `space`.

use std::sync::Arc;
use std::time::Duration;

use mvcc::{Command, CommandBody, RecentHistory};
use tokio::time::Instant;

use crate::env::Env;
use crate::error::ProposeError;
use crate::history::History;
use crate::housekeeping::{CompactionPlanner, MARK_INTERVAL, StoreLimits};
use crate::machine::PublishedState;
use crate::proposal::{ProposalPatience, proposal_id};
use crate::replica::Replica;
use crate::space::DiskSpace;

/// How long housekeeping waits after a write, so that it handles many writes at once.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(250);

/// A compaction for age waits this part of that age for the next write, to share its sync: 75 seconds of ten minutes. An
/// idle cluster of one host writes once a minute.
const PATIENCE_PARTS: u32 = 8;

/// How often a full disk is checked for free space.
const SPACE_INTERVAL: Duration = Duration::from_secs(2);

/// The task that compacts the history and takes snapshots.
pub(crate) struct StoreMaintenance {
    pub(crate) replica: Replica,
    pub(crate) shared: Arc<PublishedState>,
    pub(crate) space: Option<Arc<DiskSpace>>,
    pub(crate) history: Arc<History>,
}

impl StoreMaintenance {
    /// Compacts history, takes snapshots and purges the log when that is due. Checks shortly after each write, and at
    /// long intervals otherwise.
    pub(crate) async fn run(self, env: Env, limits: StoreLimits) {
        let Self {
            replica,
            shared,
            space,
            history,
        } = self;

        let mut retention = CompactionPlanner::default();
        let mut applied = shared.applied();
        let mut snapshot = None::<Instant>;

        loop {
            // Without writes nothing grows. The history still gets older, so it is checked at intervals.
            let _ = tokio::time::timeout(MARK_INTERVAL, applied.changed()).await;
            tokio::time::sleep(HOUSEKEEPING_INTERVAL).await;
            applied.mark_unchanged();
            let limits = limits.for_state(shared.state().view());
            let waits_for_space = history.waits_for_space();
            let due = retention.plan(
                env.clock.now(),
                shared.state().history(),
                &limits,
                waits_for_space,
            );

            if let Some(at) = due.filter(|_| replica.leads().is_some()) {
                let command = Command::new(proposal_id(&env), CommandBody::Compact(at));

                // Other members forward writes, which would not end the wait.
                let may_wait = replica.is_alone() && !is_crowded(shared.state().history(), &limits);

                let patience = if may_wait {
                    ProposalPatience::WhenQuiet(limits.history_age_max / PATIENCE_PARTS)
                } else {
                    ProposalPatience::None
                };

                let written = replica.submitter().submit(command, None, patience).await;

                if let Err(error) = written.unwrap_or(Err(ProposeError::Unknown)) {
                    tracing::warn!(%error, %at, "failed to compact history");
                }
            }

            // A snapshot that does not fit on the disk would stop the engine.
            let has_room = || {
                space
                    .as_ref()
                    .is_none_or(|space| space.make_room(replica.snapshot_bytes_max()))
            };

            let now = snapshot.map_or(limits, |taken| limits.after_snapshot(taken.elapsed()));

            if replica.wants_snapshot(&now) && has_room() {
                if let Err(error) = replica.snapshot(&limits).await {
                    tracing::warn!(%error, "failed to take a snapshot");
                }

                snapshot = Some(Instant::now());
            }
        }
    }
}

fn is_crowded(history: &RecentHistory, limits: &StoreLimits) -> bool {
    history.bytes() > limits.history_bytes_max || history.len() > limits.history_changes_max
}

/// Finds out whether the disk is full. Checks shortly after each write, at long intervals without writes, and at short
/// ones while the disk is full. A leader whose disk becomes full transfers its leadership.
pub(crate) async fn watch_space(space: Arc<DiskSpace>, replica: Replica, shared: Arc<PublishedState>) {
    let mut applied = shared.applied();
    let mut was_full = false;
    let mut checked = Instant::now();

    loop {
        if !was_full {
            let _ = tokio::time::timeout(MARK_INTERVAL, applied.changed()).await;
        }

        // After a single write, together with housekeeping, so that an idle server wakes up once.
        tokio::time::sleep_until((checked + SPACE_INTERVAL).max(Instant::now() + HOUSEKEEPING_INTERVAL))
            .await;

        applied.mark_unchanged();
        checked = Instant::now();

        if !space.is_settled() {
            let space = space.clone();

            // On another thread, because reserving space blocks on the disk.
            let checking = tasks::spawn_blocking(move || space.check());

            checking
                .await
                .expect("checking does not panic and is not aborted");
        }

        let is_full = space.shortage().is_some();

        if is_full && !was_full {
            replica.hand_over().await;
        }

        was_full = is_full;
    }
}
