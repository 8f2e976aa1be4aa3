//! Enforces new revocations on open connections, keeps the lease of this server, and writes and removes records.

use crate::credentials::{self, CredentialRecord, Revocation};
use crate::filters::revocation::USE_PRECISION;
use crate::handlers::credentials::{recording, revoking, unchanged, write};
use crate::resources::clock;
use crate::resources::status::ApiResult;
use crate::state::ApiServerState;
use api_objects::credentials::{CREDENTIALS, REVOCATIONS};
use jiff::{SignedDuration, Timestamp};
use mvcc::{Entry, Interest, View, WriteOperation};
use raft_store::WatchEnd;
use std::sync::Arc;
use std::time::Duration;

const RENEW_EVERY: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Outdated records are removed only from a resource that has more. A clock that jumps ahead makes a revocation look outdated,
/// and its certificate would be valid again once the clock is corrected.
const KEPT_RECORDS_MIN: usize = 2000;
/// How long a record is kept after all that it describes has expired, for the same reason.
const KEPT_AFTER_END: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Enforces and confirms each revocation, until the server stops.
pub(super) async fn follow(server: Arc<ApiServerState>) {
    loop {
        let interest = Interest::Resource(REVOCATIONS.into());

        let Ok(mut watcher) = server.store.watch(interest, server.store.revision()) else {
            continue;
        };

        let confirming = async {
            while let Err(error) = confirm(&server).await {
                tracing::debug!(%error, "cannot confirm the revocations, retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
            }

            std::future::pending::<()>().await;
        };

        tokio::select! {
            () = server.stopping.cancelled() => return,
            () = confirming => {}
            changes = watcher.next() => {
                if matches!(changes, Err(WatchEnd::Stopped)) {
                    return;
                }
            }
        }
    }
}

async fn confirm(server: &ApiServerState) -> ApiResult<()> {
    let newest = server
        .store
        .view()
        .list(REVOCATIONS, None, None)
        .map(|entry| entry.revision)
        .max();

    let Some(newest) = newest else {
        return Ok(());
    };

    revoking::enforce(server).await;

    if let Some(own) = server.store.own_member()
        && server.store.servers().len() > 1
        && credentials::confirmed_by(&server.store.view(), own.id.0) < newest
    {
        let confirmation = CredentialRecord::Confirmation {
            member: own.id.0,
            revision: newest.0,
        };

        write(
            server,
            Vec::new(),
            vec![WriteOperation::Put(confirmation.to_object())],
        )
        .await?;
    }

    Ok(())
}

/// Renews the lease while connections depend on it, and closes them when it ends.
pub(super) async fn keep_lease(server: Arc<ApiServerState>) {
    let gate = &server.revocations;

    let keeping = async {
        loop {
            if !gate.needs_lease() {
                gate.lease_needed.notified().await;
                continue;
            }

            let renewing = async {
                tokio::time::sleep(RENEW_EVERY).await;
                gate.renew_lease().await;
            };

            // The only server knows every revocation, also after its process was paused.
            if server.store.servers().len() == 1 {
                renewing.await;
            } else if gate.lease_left().is_zero() {
                tracing::warn!(
                    "no contact with the cluster leader, closing the connections of users with certificates"
                );
                gate.close_leased();
                renewing.await;
            } else {
                // The next round sees whether the lease has ended.
                let _ = tokio::time::timeout(gate.lease_left(), renewing).await;
            }
        }
    };

    server.stopping.run_until_cancelled(keeping).await;
}

/// Writes the noted records. The leader also removes the outdated ones.
pub(super) async fn keep_records(server: Arc<ApiServerState>) {
    let interval = USE_PRECISION.unsigned_abs();
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + interval, interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    let keeping = async {
        loop {
            while let Err(error) = recording::flush(&server).await {
                tracing::debug!(%error, "cannot write the uses of certificates, retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
            }

            tokio::select! {
                () = server.revocations.noted.notified() => continue,
                _ = ticks.tick() => {}
            }

            let now = clock::now(&server.env);
            server.revocations.note_open(now);

            if server.store.term().is_some()
                && let Err(error) = remove_outdated(&server, now).await
            {
                tracing::warn!(%error, "cannot remove the records of expired certificates");
            }
        }
    };

    server.stopping.run_until_cancelled(keeping).await;
}

async fn remove_outdated(server: &ApiServerState, now: Timestamp) -> ApiResult<()> {
    let view = server.store.view();

    let outdated: Vec<_> = [CREDENTIALS, REVOCATIONS]
        .into_iter()
        .filter(|resource| view.count(resource, None) > KEPT_RECORDS_MIN)
        .flat_map(|resource| view.list(resource, None, None))
        .filter(|entry| is_outdated(&view, entry, now))
        .map(|entry| entry.object.key.clone())
        .collect();

    for keys in outdated.chunks(recording::BATCH_MAX) {
        let preconditions = keys.iter().map(|key| unchanged(&view, key.clone())).collect();
        let operations = keys.iter().cloned().map(WriteOperation::Delete).collect();
        write(server, preconditions, operations).await?;
    }

    Ok(())
}

/// A record that cannot be read is kept.
fn is_outdated(view: &View, entry: &Entry, now: Timestamp) -> bool {
    let is_long_past = |end: Timestamp| now.duration_since(end) > KEPT_AFTER_END;

    if &*entry.object.key.resource == REVOCATIONS {
        let until = credentials::read::<Revocation>(entry).and_then(|revocation| revocation.until);
        return until.is_some_and(is_long_past);
    }

    match credentials::read(entry) {
        Some(CredentialRecord::Certificate(record)) => is_long_past(record.certificate.expires),
        Some(CredentialRecord::Grant(grant)) => !grant.is_in_force(view, now),
        // Its server writes it again with the next revocation.
        Some(CredentialRecord::Confirmation { .. }) => true,
        None => false,
    }
}
