//! Fetches the older part of the history from the other members, after this member has joined, received a snapshot or lost
//! its files. It runs in the background; until it is done, the history of this member is shorter.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mvcc::Revision;
use proto::peer::{HistoryReply, HistoryRequest, KeptRequest};

use crate::history::{History, IncomingGeneration, IncomingKept, PageOutcome};
use crate::replica::transport::{PeerRefusal, PeerReply, PeerRequest};
use crate::replica::{PeerClient, Replica};

/// The pause before the first attempt, in which a new member learns who the others are. It doubles up to the maximum while
/// a member does not answer, or runs a version that does not hand out its history.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(300);
const PAGE_WAIT_MAX: Duration = Duration::from_secs(60);

/// Completes the history whenever it has begun anew. Never returns.
pub(crate) async fn keep_complete(history: Arc<History>, replica: Replica) {
    loop {
        history.shortened().await;
        let mut pause = PAUSE_MIN;

        loop {
            tokio::time::sleep(pause).await;

            if ask_all(&history, &replica).await {
                break;
            }

            pause = (2 * pause).min(PAUSE_MAX);
        }
    }
}

/// Answers the request of another member.
pub(crate) async fn answer(
    history: Arc<History>,
    request: &HistoryRequest,
) -> Result<HistoryReply, PeerRefusal> {
    let until = Revision(request.until);
    let kept = request.kept;

    let page = blocking(move || {
        if let Some(kept) = kept {
            return Ok(HistoryReply {
                kept: history.kept_page(kept)?.into(),
                ..HistoryReply::default()
            });
        }

        let reader = history.reader();

        if reader.now().revision() < until {
            return Err(io::Error::other(format!("revision {until} is not applied yet")));
        }

        reader.page(until)
    });

    page.await.map_err(|error| PeerRefusal::History {
        what: error.to_string(),
    })
}

/// Returns whether every other member has given what it has.
async fn ask_all(history: &Arc<History>, replica: &Replica) -> bool {
    let before = history.oldest().revision;
    let mut is_done = true;

    for other in replica.other_servers() {
        if let Err(error) = copy_from(history, &other).await {
            tracing::debug!(%error, "failed to copy the history of another server, retrying");
            is_done = false;
        }
    }

    let oldest = history.oldest().revision;

    if oldest < before {
        tracing::info!(%oldest, "copied older history from other servers");
    }

    is_done
}

async fn copy_from(history: &Arc<History>, other: &PeerClient) -> io::Result<()> {
    copy_generations(history, other).await?;

    for incoming in IncomingKept::missing(history) {
        let mut unfinished = Some(incoming);

        while let Some(copy) = unfinished {
            let page = fetch(other, Revision::ZERO, Some(copy.wanted())).await?;
            unfinished = blocking(move || copy.take(&page.kept)).await?;
        }
    }

    Ok(())
}

async fn copy_generations(history: &Arc<History>, other: &PeerClient) -> io::Result<()> {
    let mut unfinished = None;

    loop {
        let history = history.clone();
        let next = blocking(move || Ok(unfinished.or_else(|| IncomingGeneration::begin(&history))));
        let Some(copy) = next.await? else { return Ok(()) };

        let page = fetch(other, copy.wanted(), None).await?;

        unfinished = match blocking(move || copy.take(page)).await? {
            PageOutcome::Incomplete(copy) => Some(copy),
            PageOutcome::Complete => None,
            PageOutcome::NotNeeded => return Ok(()),
        };
    }
}

async fn fetch(other: &PeerClient, until: Revision, kept: Option<KeptRequest>) -> io::Result<HistoryReply> {
    let request = HistoryRequest {
        envelope: other.envelope(),
        until: until.0,
        kept,
    };

    let reply = other
        .call(PeerRequest::History(request), PAGE_WAIT_MAX)
        .await
        .map_err(io::Error::other)?;

    match reply {
        PeerReply::History(page) => Ok(page),
        _ => Err(io::Error::other("the reply is no history")),
    }
}

/// A panic counts as an error, because sled panics on some damaged files.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tasks::spawn_blocking(work).await?
}
