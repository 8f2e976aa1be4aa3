//! When the other servers of the cluster last answered this one. Every server knows this, whether there is a leader or
//! not.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_store::{MemberId, MemberLevel, Store};

/// How often the other servers are asked.
const INTERVAL: Duration = Duration::from_secs(5);

/// A server with the time since it last answered.
pub type LastContact = (MemberLevel, Option<Duration>);

/// The last answers of the other members.
#[derive(Default)]
pub struct PeerContacts {
    /// The time of the last answer of each server.
    times: Mutex<BTreeMap<MemberId, Instant>>,
    last: Mutex<Vec<LastContact>>,
}

impl PeerContacts {
    /// Asks all servers of the cluster now. Returns their answers, each with the time since the server last answered;
    /// `None` if it has not answered since this process started.
    pub async fn ask(&self, store: &Store) -> Vec<LastContact> {
        let answers = store.member_levels().await;
        let now = Instant::now();
        let mut last = self.times.lock();
        last.retain(|id, _| answers.iter().any(|answer| answer.member.id == *id));
        let answered = answers.iter().filter(|answer| answer.supported.is_ok());
        last.extend(answered.map(|answer| (answer.member.id, now)));

        let answers: Vec<LastContact> = answers
            .into_iter()
            .map(|answer| {
                let since = last.get(&answer.member.id).map(|last| now.duration_since(*last));
                (answer, since)
            })
            .collect();

        self.last.lock().clone_from(&answers);

        answers
    }

    /// When a server last answered.
    pub fn answered(&self, member: MemberId) -> Option<Instant> {
        self.times.lock().get(&member).copied()
    }

    /// The result of the last [`Self::ask`].
    pub fn last(&self) -> Vec<LastContact> {
        self.last.lock().clone()
    }

    /// Asks the other servers regularly, if there are any. Never returns.
    pub(super) async fn keep(&self, store: &Store) {
        let mut membership = store.membership();

        loop {
            let has_others = membership.borrow_and_update().len() > 1;
            self.ask(store).await;

            if has_others {
                tokio::time::sleep(INTERVAL).await;
            } else {
                // The sender lives as long as `store`.
                let _ = membership.changed().await;
            }
        }
    }
}
