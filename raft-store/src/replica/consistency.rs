//! Whether this member's state agrees with that of the other members, as far as it has been compared.

use std::sync::{Mutex, MutexGuard};

use proto::peer as wire;
use tokio::sync::watch;

use super::ledger::{ConsistencyLedger, StateMark};

/// The marks of the members' states, and the result for this member.
pub(crate) struct ConsistencyCheck {
    me: u64,
    ledger: Mutex<ConsistencyLedger>,
    /// The index at which this member's state differs from that of the majority.
    wrong: watch::Sender<Option<u64>>,
}

impl ConsistencyCheck {
    pub(crate) fn new(me: u64) -> Self {
        Self {
            me,
            ledger: Mutex::default(),
            wrong: watch::Sender::new(None),
        }
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, ConsistencyLedger> {
        self.ledger.lock().expect("no panic while the lock is held")
    }

    /// The marks that this member sends to the leader.
    pub(super) fn own_marks(&self) -> Vec<wire::StateMark> {
        self.ledger().own().map(StateMark::to_wire).collect()
    }

    /// The mark that this member sends to the others while it leads.
    pub(super) fn agreed(&self) -> Option<wire::StateMark> {
        self.ledger().agreed(self.me).map(StateMark::to_wire)
    }

    /// Compares the marks that the leader has received from a follower.
    pub(super) fn hear_of(&self, member: u64, marks: &[wire::StateMark]) {
        if marks.is_empty() {
            return;
        }

        let mut ledger = self.ledger();
        ledger.receive(member, marks.iter().filter_map(StateMark::read).collect());
        let agreed = ledger.agreed(self.me);
        let disputed = ledger.disputes(self.me);
        let differs = agreed.filter(|agreed| ledger.differs(agreed));
        drop(ledger);

        for member in disputed {
            tracing::error!(
                member,
                "state differs from that of another server, and there is no majority for either"
            );
        }

        self.judge(differs);
    }

    /// Compares this follower's state with the mark on which most voters agree.
    pub(super) fn hear(&self, agreed: Option<&wire::StateMark>) {
        let Some(agreed) = agreed.and_then(StateMark::read) else {
            return;
        };

        let differs = self.ledger().differs(&agreed);
        self.judge(differs.then_some(agreed));
    }

    fn judge(&self, differs: Option<StateMark>) {
        let Some(agreed) = differs else { return };

        let is_new = self
            .wrong
            .send_if_modified(|wrong| wrong.is_none() && wrong.replace(agreed.index).is_none());

        if is_new {
            let index = agreed.index;

            tracing::error!(
                index,
                "state differs from that of the majority, refusing requests until it is replaced"
            );
        }
    }

    /// Whether no difference from the majority has been found.
    pub(crate) fn is_sound(&self) -> bool {
        self.wrong.borrow().is_none()
    }

    /// Returns once a difference from the majority has been found.
    pub(super) async fn found_wrong(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.wrong.subscribe().wait_for(Option::is_some).await;
    }

    /// Must be called after the wrong state has been replaced.
    pub(super) fn restored(&self) {
        self.wrong.send_replace(None);
    }
}
