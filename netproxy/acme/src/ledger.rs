//! Remembers the orders of the last week, and keeps new ones within the rate limits of Let's Encrypt: 300 orders in 3 hours,
//! 5 failed validations in an hour, and 5 certificates for the same hosts in a week.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::certificate::digest;

pub const WEEK: SignedDuration = SignedDuration::from_hours(7 * 24);
const WINDOW: SignedDuration = SignedDuration::from_hours(3);
/// Orders of the cluster and of one namespace within [`WINDOW`].
const ORDERS_MAX: (usize, usize) = (200, 50);
/// The same if the order is a renewal, which new hosts therefore cannot keep waiting.
const RENEWALS_MAX: (usize, usize) = (280, 100);
const DUPLICATES_MAX: usize = 5;
/// The ledger has to fit into a Secret.
const ENTRIES_MAX: usize = 2048;

/// The oldest order is the first. Servers of other versions read this format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OrderLedger(Vec<OrderRecord>);

/// An order is recorded before it is sent, so one that a crash interrupts counts as failed.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderRecord {
    time: Timestamp,
    namespace: String,
    /// A digest of the hosts.
    hosts: String,
    /// When the certificate is due, if one was issued.
    pub renewal: Option<Timestamp>,
    /// Whether a certificate was stored that was not due at once.
    pub has_succeeded: bool,
    /// The time that the authority has named for the next order.
    pub retry: Option<Timestamp>,
}

impl OrderRecord {
    pub fn new(namespace: &str, hosts: &BTreeSet<String>, time: Timestamp) -> Self {
        let hosts = digest(
            hosts
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>()
                .join(" ")
                .as_bytes(),
        );

        Self {
            time,
            namespace: namespace.to_owned(),
            hosts: format!("{hosts:.16}"),
            ..Self::default()
        }
    }
}

impl OrderLedger {
    /// Until when an order has to wait, and why.
    pub fn delay(&self, order: &OrderRecord, is_renewal: bool) -> Option<(Timestamp, &'static str)> {
        // An entry from a leader whose clock was far ahead must not stop the renewals.
        let newest = || {
            self.0
                .iter()
                .rev()
                .filter(|entry| entry.time < order.time + WINDOW)
        };

        let same = || newest().filter(|entry| entry.hosts == order.hosts);
        let failures = same().take_while(|entry| !entry.has_succeeded).count();
        let (of_cluster, of_namespace) = if is_renewal { RENEWALS_MAX } else { ORDERS_MAX };
        let mut own = newest().filter(|entry| entry.namespace == order.namespace);

        // A certificate that is due is no duplicate: some authorities issue them for hours.
        let mut duplicates = same().filter_map(|entry| Some(entry.renewal?.min(entry.time + WEEK)));

        let delays = [
            (
                same()
                    .next()
                    .filter(|_| failures > 0)
                    .map(|last| last.time + pause(failures)),
                "the last order has failed",
            ),
            (
                same().next().and_then(|last| last.retry),
                "the authority has asked for a pause",
            ),
            (
                duplicates.nth(DUPLICATES_MAX - 1),
                "these hosts have got too many certificates in a week",
            ),
            (
                own.nth(of_namespace - 1).map(|entry| entry.time + WINDOW),
                "this namespace has sent too many orders",
            ),
            (
                newest().nth(of_cluster - 1).map(|entry| entry.time + WINDOW),
                "the cluster has sent too many orders",
            ),
        ];

        delays
            .into_iter()
            .filter_map(|(until, why)| Some((until.filter(|until| *until > order.time)?, why)))
            .max()
    }

    /// Adds an order, or replaces the last one by its outcome.
    pub fn record(&mut self, order: &OrderRecord) {
        self.0
            .pop_if(|last| last.time == order.time && last.hosts == order.hosts);

        self.0
            .retain(|entry| entry.time.duration_since(order.time).abs() < WEEK);

        while self.0.len() >= ENTRIES_MAX {
            self.0.remove(self.dispensable(order.time));
        }

        self.0.push(order.clone());
    }

    /// The position of the oldest entry of the namespace that has the most. The entries of the current window still count.
    fn dispensable(&self, now: Timestamp) -> usize {
        let mut namespaces = BTreeMap::new();

        for (at, entry) in self
            .0
            .iter()
            .enumerate()
            .filter(|(_, entry)| entry.time + WINDOW <= now)
        {
            namespaces.entry(&entry.namespace).or_insert((0, at)).0 += 1;
        }

        namespaces
            .into_values()
            .max_by_key(|(count, _)| *count)
            .map_or(0, |(_, at)| at)
    }
}

/// The pause after this number of failures in a row.
fn pause(failures: usize) -> SignedDuration {
    SignedDuration::from_mins(match failures {
        ..=1 => 1,
        2 => 5,
        3 => 15,
        4..24 => 60,
        _ => 360,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(namespace: &str, host: impl ToString, minute: i64) -> OrderRecord {
        OrderRecord::new(
            namespace,
            &[host.to_string()].into(),
            Timestamp::from_second(minute * 60).unwrap(),
        )
    }

    /// The minutes of the first orders for a host that is ordered as often as the ledger allows.
    fn minutes(outcome: impl Fn(&mut OrderRecord)) -> Vec<i64> {
        let mut ledger = OrderLedger::default();

        let is_sent = |minute: &i64| {
            let mut order = order("shop", "a", *minute);
            let is_allowed = ledger.delay(&order, false).is_none();

            if is_allowed {
                ledger.record(&order);
                outcome(&mut order);
                ledger.record(&order);
            }

            is_allowed
        };

        (0..).filter(is_sent).take(6).collect()
    }

    #[test]
    fn orders_for_the_same_hosts_are_spaced() {
        assert_eq!(minutes(|_| ()), [0, 1, 6, 21, 81, 141]);

        assert_eq!(
            minutes(|order| order.retry = Some(order.time + WINDOW)),
            [0, 180, 360, 540, 720, 900]
        );

        let issued = |due: SignedDuration| {
            minutes(|order| (order.has_succeeded, order.renewal) = (true, Some(order.time + due)))
        };

        assert_eq!(issued(WEEK * 8), [0, 1, 2, 3, 4, WEEK.as_mins()]);
        assert_eq!(issued(SignedDuration::from_mins(1)), [0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn new_hosts_leave_room_for_other_namespaces_and_for_renewals() {
        let mut ledger = OrderLedger::default();
        let mut host = 0;

        let mut sent = |namespace: &str, minute, is_renewal| {
            let first = host;

            while ledger
                .delay(&order(namespace, host, minute), is_renewal)
                .is_none()
            {
                ledger.record(&order(namespace, host, minute));
                host += 1;
            }

            host - first
        };

        assert_eq!(
            ["a", "b", "c", "d", "e"].map(|name| sent(name, 0, false)),
            [50, 50, 50, 50, 0]
        );

        assert_eq!(["a", "e"].map(|name| sent(name, 0, true)), [50, 30]);
        assert_eq!([179, 180].map(|minute| sent("a", minute, false)), [0, 50]);
    }

    #[test]
    fn a_namespace_cannot_make_the_ledger_forget_the_orders_of_another() {
        let paused = OrderRecord {
            retry: Some(Timestamp::UNIX_EPOCH + WEEK),
            ..order("shop", "a", 0)
        };

        let mut ledger = OrderLedger([vec![paused], vec![order("busy", "b", 1); ENTRIES_MAX - 1]].concat());
        ledger.record(&order("busy", "c", 600));
        assert!(ledger.delay(&order("shop", "a", 601), false).is_some());
    }

    #[test]
    fn a_full_ledger_fits_into_a_secret() {
        let time = Some(Timestamp::MAX);

        let mut ledger = OrderLedger(vec![
            OrderRecord {
                renewal: time,
                retry: time,
                ..order(&"n".repeat(63), "a", 0)
            };
            ENTRIES_MAX
        ]);

        ledger.record(&order("shop", "b", 1));
        assert_eq!(ledger.0.len(), ENTRIES_MAX);
        assert!(serde_json::to_vec(&ledger).unwrap().len() < 600_000);
    }
}
