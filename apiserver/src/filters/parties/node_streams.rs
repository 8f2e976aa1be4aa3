//! Counts the streams of each party to each node. A node sees all of them as streams of the API server, so it cannot share its
//! places itself.

use super::shares::{PartyShares, ShareGuard};
use crate::remote::tunnel;
use std::sync::Arc;

/// Number of streams of one party to a node without a tunnel. Three servers stay below the 8,192 connections of its agent.
const DIRECT_MAX: usize = 2048;
/// The counters have no common total, because each belongs to one node.
const TOTAL: usize = usize::MAX / 2;

pub(crate) struct NodeStreams(Arc<PartyShares>);

impl Default for NodeStreams {
    fn default() -> Self {
        Self(PartyShares::new(TOTAL))
    }
}

impl NodeStreams {
    /// Counts a stream until the result is dropped. Fails with the limit. A party gets half of a tunnel.
    pub(crate) fn add(&self, party: &str, node: &str, has_tunnel: bool) -> Result<ShareGuard, usize> {
        let count_max = if has_tunnel {
            tunnel::STREAMS_MAX as usize / 2
        } else {
            DIRECT_MAX
        };

        self.0
            .take_within(format!("{node} {party}"), 1, count_max)
            .ok_or(count_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_party_leaves_half_of_a_tunnel() {
        let streams = NodeStreams::default();

        let fill =
            |(party, node)| std::iter::from_fn(|| streams.add(party, node, true).ok()).collect::<Vec<_>>();

        let all = [("eve", "a"), ("ann", "a"), ("eve", "b")].map(fill);
        assert_eq!(all.map(|streams| streams.len()), [125; 3]);

        assert!(
            streams.add("eve", "a", true).is_ok(),
            "streams that have ended no longer count"
        );
    }
}
