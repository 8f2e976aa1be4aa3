//! The datagrams that wait for an answer. The clients take turns, which they would not in the buffer of the socket.

use std::net::{IpAddr, SocketAddr};

use controller_runtime::fair_queue::FairQueue;

/// At most 8 MiB. The buffer of a socket holds about 250 queries.
const QUERIES_MAX: usize = 2048;
/// A longer queue of one client would only delay its answers until it has repeated the queries.
const OF_CLIENT_MAX: usize = 512;

#[derive(Default)]
pub struct QueryBacklog(FairQueue<(SocketAddr, Vec<u8>), IpAddr>);

impl QueryBacklog {
    /// Drops the query if its client has more queries than there are free places.
    pub fn push(&mut self, from: SocketAddr, query: &[u8]) {
        if self.0.count_of(&from.ip()) < OF_CLIENT_MAX.min(QUERIES_MAX - self.0.count()) {
            self.0.push_for(from.ip(), (from, query.to_vec()));
        }
    }

    pub fn pop(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.0.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_neither_displaces_nor_precedes_the_query_of_another_client() {
        let mut backlog = QueryBacklog::default();

        for client in [[1; 3000], [2; 3000], [3; 3000], [4; 3000]]
            .concat()
            .into_iter()
            .chain([5])
        {
            backlog.push(([127, 0, 0, client], 53).into(), &[client]);
        }

        let answered: Vec<u8> = std::iter::from_fn(|| backlog.pop())
            .map(|(_, query)| query[0])
            .collect();

        assert_eq!(answered[..6], [1, 2, 3, 4, 5, 1]);
        assert!(answered.len() <= QUERIES_MAX);
    }
}
