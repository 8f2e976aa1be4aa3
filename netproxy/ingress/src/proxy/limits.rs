//! The rate limits of the Ingresses of one namespace on one node.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use netproxy::shares::network;
use parking_lot::{Mutex, MutexGuard};

use crate::config::RateLimit;

/// A client is forgotten after this number of other clients, or twice this number at the latest. They take 9 MiB.
const CLIENTS_MAX: usize = 57_000;

/// The number of a policy, and the network of a client.
type LimiterKey = (u64, IpAddr);

#[derive(Default)]
pub struct ClientLimiter(Arc<Mutex<LimiterState>>);

#[derive(Default)]
struct LimiterState {
    /// For each rate, the time at which the next request of a client is not early. The recent clients are in the first map.
    due: [HashMap<LimiterKey, [Instant; 2]>; 2],
    running: HashMap<LimiterKey, u32>,
}

/// Counts a request until it is dropped.
pub struct RequestPermit(ClientLimiter, LimiterKey);

impl ClientLimiter {
    fn clients(&self) -> MutexGuard<'_, LimiterState> {
        self.0.lock()
    }

    /// Whether a request is within the rates, of which there are two at most. A refused request does not count.
    pub fn admits(&self, (policy, client): LimiterKey, rates: &[RateLimit], now: Instant) -> bool {
        let client = (policy, network(client));
        let mut clients = self.clients();
        let [recent, earlier] = &mut clients.due;

        if recent.len() >= CLIENTS_MAX {
            *earlier = std::mem::take(recent);
        }

        let due = recent
            .entry(client)
            .or_insert_with(|| earlier.remove(&client).unwrap_or([now; 2]));

        let is_within = |(rate, due): (&RateLimit, &Instant)| {
            due.saturating_duration_since(now)
                <= Duration::from_nanos(rate.interval_ns.saturating_mul(rate.burst))
        };

        let admits = rates.iter().zip(&*due).all(is_within);

        for (rate, due) in rates.iter().zip(due).filter(|_| admits) {
            *due = now.max(*due) + Duration::from_nanos(rate.interval_ns);
        }

        admits
    }

    pub fn begin(&self, (policy, client): LimiterKey, requests_max: u32) -> Option<RequestPermit> {
        let client = (policy, network(client));
        let mut clients = self.clients();
        *Some(clients.running.entry(client).or_default()).filter(|count| **count < requests_max)? += 1;
        Some(RequestPermit(Self(self.0.clone()), client))
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let running = &mut self.0.clients().running;
        let others = running.remove(&self.1).filter(|count| *count > 1);
        running.extend(others.map(|count| (self.1, count - 1)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_its_burst_and_then_its_rate_among_many_others() {
        let limiter = ClientLimiter::default();

        let rates = [RateLimit {
            interval_ns: 500_000_000,
            burst: 10,
        }];

        let start = Instant::now();

        let admitted = |seconds| {
            let hosts = (0..50).map(|host| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, host]));

            hosts
                .filter(|client| limiter.admits((0, *client), &rates, start + Duration::from_secs(seconds)))
                .count()
        };

        assert_eq!([0, 0, 1, 100].map(admitted), [11, 0, 2, 11]);

        for other in 0..120_000_u32 {
            assert!(limiter.admits((other.into(), [0; 4].into()), &rates, start));
            assert!(other % 30_000 > 0 || admitted(100) == 0);
        }

        assert!(
            limiter
                .clients()
                .due
                .iter()
                .all(|clients| clients.len() <= CLIENTS_MAX)
        );
    }
}
