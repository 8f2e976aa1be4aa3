//! Decides which server holds the address of `--vip`: the leader, as long as a majority of the servers answers it.
//!
//! Another server can only become the leader after the followers have not heard from this one for 0.9 seconds. A leader that
//! has lost the majority gives up the address before. If its process has ended or is stopped, the kernel removes the address
//! at most 1.25 seconds after the last extension.

use std::time::Duration;

use kontiki_backup::schedule::is_copy;
use netproxy::VirtualIp;
use node_problems::{NodeProblem, NodeProblems};
use raft_store::Store;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Interval between two checks and extensions.
const CHECK: Duration = Duration::from_millis(150);
/// How long the majority may be silent. With the interval, this is less than the time after which another server can lead.
const SILENCE_MAX: Duration = Duration::from_millis(700);
/// How long a new holder repeats its announcement, in case that a packet is lost or the previous holder still answers.
const ANNOUNCED: Duration = Duration::from_secs(3);

/// Holds the address while this server leads, until `stop`.
pub(super) async fn keep(vip: VirtualIp, store: Store, problems: NodeProblems, stop: CancellationToken) {
    controller_runtime::panics::retrying("vip", || follow(&vip, &store, &problems, &stop)).await;
}

async fn follow(vip: &VirtualIp, store: &Store, problems: &NodeProblems, stop: &CancellationToken) {
    let mut leadership = store.leadership();
    let mut since = None;
    let mut was_copy = false;

    loop {
        let is_copy = is_copy(&store.view());

        if is_copy && !was_copy {
            tracing::warn!(address = %vip.address(), "this cluster is a copy, and does not hold the address of --vip");
        }

        was_copy = is_copy;

        let may_hold =
            !is_copy && store.term().is_some() && store.in_contact(SILENCE_MAX) && !stop.is_cancelled();

        since = if may_hold {
            hold(vip, problems, since)
        } else {
            release(vip, since)
        };

        if stop.is_cancelled() {
            return;
        }

        tokio::select! {
            () = stop.cancelled() => {}
            () = tokio::time::sleep(CHECK) => {}
            Ok(()) = leadership.changed() => {}
        }
    }
}

/// Returns since when this server holds the address.
fn hold(vip: &VirtualIp, problems: &NodeProblems, since: Option<Instant>) -> Option<Instant> {
    let address = vip.address();

    if let Err(error) = vip.hold() {
        tracing::warn!(%address, %error, "cannot hold the address of --vip, retrying");

        problems.note(
            NodeProblem::VirtualAddress,
            format_args!("it cannot hold {address}: {error}"),
        );

        return None;
    }

    if since.is_none() {
        tracing::info!(%address, "this server holds the address of --vip");
    }

    let began = since.unwrap_or_else(Instant::now);

    if began.elapsed() < ANNOUNCED
        && let Err(error) = vip.announce()
    {
        tracing::warn!(%address, %error, "cannot announce the address of --vip");
    }

    Some(began)
}

fn release(vip: &VirtualIp, since: Option<Instant>) -> Option<Instant> {
    since?;
    let address = vip.address();

    match vip.release() {
        Ok(()) => tracing::info!(%address, "this server has released the address of --vip"),
        // The kernel removes it soon.
        Err(error) => tracing::warn!(%address, %error, "cannot release the address of --vip"),
    }

    None
}
