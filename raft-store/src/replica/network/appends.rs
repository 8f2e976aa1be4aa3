//! Sends the engine's appends to one member, one at a time and at the times that [`AppendPacer`] allows.

use std::pin::{Pin, pin};
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::{BoxStream, Fuse};
use openraft::errors::RPCError;
use openraft::network::{RPCOption, RaftNetworkV2 as _};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep};

use super::PeerClient;
use crate::replica::pace::{AppendPacer, COMMIT_HOLD, REST};
use crate::replica::types::TypeConfig;

type EngineAppend = AppendEntriesRequest<TypeConfig>;
pub(super) type EngineAppendResult = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

struct AppendSender<'a> {
    client: &'a mut PeerClient,
    /// The engine makes a request when it is asked for one, with the entries that it has then.
    requests: Fuse<BoxStream<'static, EngineAppend>>,
    option: RPCOption,
    pace: Arc<AppendPacer>,
    member: u64,
    wake: Arc<Notify>,
    /// One timer for all waits: moving it to a later time does not wake the runtime, as starting a new one would.
    timer: Pin<Box<Sleep>>,
    rests_until: Option<Instant>,
    /// Whether entries have been acknowledged. A heartbeat is a stream without any.
    has_sent: bool,
}

/// The replies to a stream of requests. It ends after a request that was not accepted as a whole.
pub(super) fn replies<'a>(
    client: &'a mut PeerClient,
    member: u64,
    pace: Arc<AppendPacer>,
    requests: BoxStream<'static, EngineAppend>,
    option: RPCOption,
) -> BoxStream<'a, EngineAppendResult> {
    let requests = requests.fuse();
    let wake = pace.wake_of(member);
    let timer = Box::pin(tokio::time::sleep(REST));

    let appends = AppendSender {
        client,
        requests,
        option,
        pace,
        member,
        wake,
        timer,
        rests_until: None,
        has_sent: false,
    };

    let step = |appends: Option<Box<AppendSender<'a>>>| async move {
        let mut appends = appends?;
        let request = appends.next().await?;
        let (reply, is_whole) = appends.send(request).await;
        Some((reply, is_whole.then_some(appends)))
    };

    futures::stream::unfold(Some(Box::new(appends)), step).boxed()
}

impl AppendSender<'_> {
    async fn next(&mut self) -> Option<EngineAppend> {
        if let Some(until) = self.rests_until.take() {
            self.timer.as_mut().reset(until);
            wait(&self.pace, self.member, &self.wake, self.timer.as_mut()).await;
        }

        let mut request = self.requests.next().await?;

        if !request.entries.is_empty() || !self.has_sent {
            return Some(request);
        }

        self.timer.as_mut().reset(Instant::now() + COMMIT_HOLD);
        let mut waiting = pin!(wait(&self.pace, self.member, &self.wake, self.timer.as_mut()));

        while request.entries.is_empty() {
            tokio::select! {
                biased;
                next = self.requests.next() => match next {
                    // It follows the same position and has a commit index that is at least as new, so its reply answers both.
                    Some(next) => request = next,
                    None => break,
                },
                () = &mut waiting => break,
            }
        }

        Some(request)
    }

    /// Returns the reply, and whether the member has accepted the whole request.
    async fn send(&mut self, request: EngineAppend) -> (EngineAppendResult, bool) {
        let last = request.last_log_id();
        let newest = request.entries.last().map(|entry| entry.log_id);
        let began = Instant::now();
        let is_behind = newest < request.leader_commit;

        let response = match self.client.append_entries(request, self.option.clone()).await {
            Ok(response) => response,
            Err(error) => return (Err(error), false),
        };

        let is_whole = response == Ok(last);

        if let Some(newest) = newest.filter(|_| is_whole) {
            self.has_sent = true;
            let rests = self.pace.acknowledge(self.member, newest.index()) && !is_behind;
            self.rests_until = Some(began + REST).filter(|until| rests && *until > Instant::now());
        }

        (Ok(response), is_whole)
    }
}

impl Drop for AppendSender<'_> {
    fn drop(&mut self) {
        if self.has_sent {
            self.pace.forget(self.member);
        }
    }
}

/// Waits for the timer, unless or until the member is urgent.
async fn wait(pace: &AppendPacer, member: u64, wake: &Notify, timer: Pin<&mut Sleep>) {
    let woken = wake.notified();

    if pace.may_wait(member) {
        tokio::select! {
            biased;
            () = woken => {}
            () = timer => {}
        }
    }
}
