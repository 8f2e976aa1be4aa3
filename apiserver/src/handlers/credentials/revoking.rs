//! Writes a revocation, and waits until it holds everywhere.
//!
//! Each server confirms in the store that it enforces the revocation. One that does not has lost its lease after [`SILENCE_MAX`],
//! and the nodes that have asked it have lost their reviews.

use super::recording;
use crate::credentials::{self, Revocation};
use crate::filters::revocation::LEASE;
use crate::resources::clock;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use crate::state::context::RequestContext;
use api_objects::credentials::REVIEW_VALID;
use mvcc::{CommandOutcome, Revision, Transaction, WriteOperation};
use raft_store::MemberInfo;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a revocation waits for a server. The last second allows for clocks that run at different rates.
pub(crate) const SILENCE_MAX: Duration = LEASE
    .saturating_add(REVIEW_VALID)
    .saturating_add(Duration::from_secs(1));
/// How long a server waits for the steps that only inform: its notes, and the new kubeconfig of its administrator.
const COURTESY_MAX: Duration = Duration::from_secs(3);
const POLL_PAUSE: Duration = Duration::from_millis(10);

/// Revokes what `name` stands for. Returns the servers that have not confirmed that within `wait_max`.
pub(crate) async fn revoke(
    context: &RequestContext,
    name: &str,
    revocation: &Revocation,
    wait_max: Duration,
) -> ApiResult<Vec<MemberInfo>> {
    let server = &context.server;

    let _spared = context
        .sender
        .connection
        .as_ref()
        .map(|connection| server.revocations.spare(connection));

    let transaction = Transaction {
        operations: vec![WriteOperation::Put(
            revocation.to_object(name, &clock::uid(&server.env)),
        )],
        origin: Some(Arc::new(context.origin())),
        ..Transaction::default()
    };

    let revision = match server.store.propose(transaction).await {
        Ok(CommandOutcome::Applied { last, .. }) => last,
        Ok(CommandOutcome::Refused { .. }) => return Err(crate::state::saved::abandoned()),
        Err(error) => {
            return Err(ApiError::Unavailable(format!(
                "cannot store the revocation: {error}"
            )));
        }
    };

    let deadline = Instant::now() + wait_max;

    server
        .store
        .at_least(revision)
        .await
        .map_err(|error| ApiError::Unavailable(error.to_string()))?;

    enforce(server).await;

    loop {
        let silent = unconfirmed(server, revision);

        if silent.is_empty() || Instant::now() >= deadline {
            return Ok(silent);
        }

        tokio::time::sleep(POLL_PAUSE).await;
    }
}

/// Returns when neither this server nor a node that has asked it serves a credential that is revoked in its state.
pub(crate) async fn enforce(server: &ApiServerState) {
    let gate = &server.revocations;
    gate.close_revoked();

    if let Some(end) = gate.reviews_end() {
        tokio::time::sleep_until(end).await;
    }

    let informing = async {
        if let Err(error) = recording::flush(server).await {
            tracing::debug!(%error, "cannot write the uses of certificates");
        }

        let mut administrator = gate.administrator.subscribe();

        let replaced = administrator.wait_for(|own| {
            own.as_ref()
                .is_none_or(|own| !credentials::is_revoked(&server.store.view(), own))
        });

        drop(replaced.await);
    };

    // Background tasks complete both steps.
    let _ = tokio::time::timeout(COURTESY_MAX, informing).await;
}

/// The other servers that have not confirmed the revocations up to a revision.
fn unconfirmed(server: &ApiServerState, revision: Revision) -> Vec<MemberInfo> {
    let Some(own) = server.store.own_member() else {
        return Vec::new();
    };

    let view = server.store.view();
    let mut servers = server.store.servers();
    servers.retain(|member| member.id != own.id && credentials::confirmed_by(&view, member.id.0) < revision);
    servers
}
