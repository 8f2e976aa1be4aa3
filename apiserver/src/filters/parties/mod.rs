//! Shares what is limited among parties, so that one party cannot take it from the others.
//!
//! - A [`WeightedQueue`] orders requests by their weight, and [`FairSlots`] are a queue for work of unknown length.
//! - [`PartyShares`] count an amount that nothing waits for, such as memory.

mod node_streams;
mod queue;
mod shares;

pub(crate) use node_streams::NodeStreams;
pub(crate) use queue::{QueuePermit, WeightedQueue};
pub(crate) use shares::{PartyShares, ShareGuard};

use access::UserInfo;
use std::sync::Arc;

/// The weight of a slot in its queue. Any number will do that is large beside the number of waiting parties.
const SLOT_WEIGHT: usize = 1 << 20;

/// A number of places that parties take in turn. One party gets half of them at most, or one.
pub(crate) struct FairSlots(Arc<WeightedQueue>);

/// The party of a user. An editor of a namespace can create any number of service accounts, so those of one namespace are one
/// party.
pub(crate) fn party(user: &UserInfo) -> &str {
    party_of_name(&user.name)
}

pub(crate) fn party_of_name(name: &str) -> &str {
    if !name.starts_with("system:serviceaccount:") {
        return name;
    }

    let last_colon = memchr::memrchr(b':', name.as_bytes()).expect("the prefix has one");
    &name[..last_colon]
}

impl FairSlots {
    pub(crate) fn new(count: usize) -> Self {
        Self(WeightedQueue::new(count * SLOT_WEIGHT))
    }

    /// Waits for a place, which is free again when the result is dropped.
    pub(crate) async fn take(&self, party: &str) -> QueuePermit {
        self.0.enter(party, SLOT_WEIGHT).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn one_party_leaves_a_slot_to_the_others() {
        for (count, expected) in [(1, [1, 0]), (2, [1, 1]), (3, [1, 1]), (8, [4, 4])] {
            let slots = FairSlots::new(count);
            let take = |party| std::iter::from_fn(|| slots.take(party).now_or_never()).collect::<Vec<_>>();

            assert_eq!(
                ["eve", "ann"].map(take).map(|turns| turns.len()),
                expected,
                "{count}"
            );
        }
    }
}
