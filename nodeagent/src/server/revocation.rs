//! Ends the connection of a client whose certificate is revoked, with its logs, exec or port forward.
//!
//! The agent repeats the review of the client, and serves it only for [`REVIEW_VALID`] after it has sent one that succeeded. The
//! API server waits for the end of that time before it acknowledges a revocation, so a node that is cut off needs no message.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api_objects::credentials::REVIEW_VALID;
use listener::{TrackedConnection, WeakConnection};
use tokio::time::Instant;

use super::access::DelegatedAuth;
use super::identity::AuthenticatedClient;

/// Leaves time for a second attempt while a review is valid.
const REVIEW_PAUSE: Duration = Duration::from_millis(1500);

/// The connection of a request, in its extensions.
#[derive(Clone)]
pub struct ReviewedConnection {
    connection: WeakConnection,
    is_followed: Arc<AtomicBool>,
}

/// A review that has succeeded.
pub struct GrantedReview {
    pub client: AuthenticatedClient,
    pub verb: &'static str,
    pub subresources: Vec<&'static str>,
    pub sent: Instant,
}

impl ReviewedConnection {
    pub fn new(connection: &TrackedConnection) -> Self {
        Self {
            connection: connection.downgrade(),
            is_followed: Arc::default(),
        }
    }

    /// Repeats the first review of the connection for as long as that is open.
    pub fn follow(&self, access: Arc<DelegatedAuth>, review: GrantedReview) {
        if self.is_followed.swap(true, Ordering::AcqRel) {
            return;
        }

        let connection = self.connection.clone();

        tasks::spawn(async move {
            let mut valid_until = review.sent + REVIEW_VALID;

            while connection.upgrade().is_some() {
                match tokio::time::timeout_at(valid_until, repeat(&access, &review)).await {
                    Ok(Some(sent)) => valid_until = sent + REVIEW_VALID,
                    Ok(None) | Err(_) => break,
                }
            }

            if let Some(connection) = connection.upgrade() {
                connection.close();
            }
        });
    }
}

/// Returns when the review was sent that has succeeded; `None` if it is denied.
async fn repeat(access: &DelegatedAuth, review: &GrantedReview) -> Option<Instant> {
    loop {
        tokio::time::sleep(REVIEW_PAUSE).await;
        let sent = Instant::now();

        match access
            .allows(&review.client, review.verb, &review.subresources)
            .await
        {
            Ok(is_allowed) => return is_allowed.then_some(sent),
            Err(error) => {
                tracing::debug!(%error, "cannot authorize a client of the node agent again, retrying")
            }
        }
    }
}
