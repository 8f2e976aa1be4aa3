//! Memory and slots that connections and requests hold. One party may use all of them. When they run out, the namespace or the
//! client that holds the most loses some, so that the others always get theirs.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The positions in the arrays of amounts.
const BYTES: usize = 0;
const SLOTS: usize = 1;
/// An eviction looks at all holders, so it frees one of this many parts at once.
const PARTS: usize = 32;

/// A limited amount of memory and of slots. Clones share it.
#[derive(Clone, Debug)]
pub struct CapacityPool(Arc<CapacityTotals>);

/// What one connection or request holds, until all clones and charges are dropped.
#[derive(Clone)]
pub struct CapacityHold(Arc<HolderRegistration>);

/// Bytes that count until this is dropped.
pub struct MemoryCharge(CapacityHold, usize);

#[derive(Debug, Default)]
struct CapacityTotals {
    limits: [AtomicUsize; 2],
    used: [AtomicUsize; 2],
    /// The bytes of evicted holders whose tasks have not ended yet.
    leaving: AtomicUsize,
    /// The bytes of the holder that has last made room.
    evicted_bytes: AtomicUsize,
    entered: AtomicU64,
    holders: Mutex<HashMap<u64, Arc<CapacityHolder>>>,
}

struct HolderRegistration(CapacityPool, Arc<CapacityHolder>);

#[derive(Debug)]
struct CapacityHolder {
    number: u64,
    client: IpAddr,
    state: Mutex<HolderState>,
    eviction: CancellationToken,
    /// Ends the connection that the holder is a part of.
    connection: Option<CancellationToken>,
    is_stalled: AtomicBool,
}

#[derive(Debug, Default)]
struct HolderState {
    namespace: Option<Arc<str>>,
    amounts: [usize; 2],
    is_evicted: bool,
}

impl CapacityPool {
    /// An empty pool.
    pub fn new(bytes_max: usize, slots_max: usize) -> Self {
        Self(Arc::new(CapacityTotals {
            limits: [bytes_max, slots_max].map(AtomicUsize::new),
            ..CapacityTotals::default()
        }))
    }

    /// The bytes and the slots in use.
    pub fn used(&self) -> [usize; 2] {
        self.0.used.each_ref().map(|used| used.load(SeqCst))
    }

    /// Changes the limit of memory. It applies from the next charge on.
    pub fn limit_bytes(&self, bytes_max: usize) {
        self.0.limits[BYTES].store(bytes_max, SeqCst);
    }

    /// Registers a holder of a client. It is evicted together with its `connection`.
    pub fn enter(&self, client: IpAddr, connection: Option<&CapacityHold>) -> CapacityHold {
        let connection = connection.map(|hold| hold.eviction().clone());

        let holder = Arc::new(CapacityHolder {
            number: self.0.entered.fetch_add(1, SeqCst),
            client,
            state: Mutex::default(),
            eviction: connection
                .as_ref()
                .map_or_else(CancellationToken::new, CancellationToken::child_token),
            connection,
            is_stalled: AtomicBool::new(false),
        });

        self.0.holders.lock().insert(holder.number, holder.clone());
        CapacityHold(Arc::new(HolderRegistration(self.clone(), holder)))
    }

    /// Ends the connections of the holders that were evicted before the previous call and have not left since.
    pub fn expel(&self) {
        for holder in self
            .0
            .holders
            .lock()
            .values()
            .filter(|holder| holder.state.lock().is_evicted)
        {
            if holder.is_stalled.swap(true, SeqCst) {
                holder.connection.iter().for_each(CancellationToken::cancel);
            }
        }
    }

    fn make_room(&self, measure: usize) {
        let limit = self.0.limits[measure].load(SeqCst);
        let used = || self.0.used[measure].load(SeqCst);

        if used() <= limit {
            return;
        }

        let holders = self.0.holders.lock();

        if used() <= limit {
            return;
        }

        for holder in in_order_of_eviction(holders.values(), measure) {
            if used() <= limit - limit / PARTS {
                break;
            }

            self.0
                .evicted_bytes
                .store(holder.state.lock().amounts[BYTES], SeqCst);

            self.evict(holder);
        }
    }

    /// Holders can arrive faster than the tasks of the evicted ones end. Only much smaller ones than those are then admitted.
    fn is_flooded_by(&self, bytes: usize) -> bool {
        self.0.leaving.load(SeqCst) > self.0.limits[BYTES].load(SeqCst) / 2
            && bytes > self.0.evicted_bytes.load(SeqCst) / 2
    }

    fn evict(&self, holder: &CapacityHolder) {
        let mut state = holder.state.lock();

        if std::mem::replace(&mut state.is_evicted, true) {
            return;
        }

        self.0.leaving.fetch_add(state.amounts[BYTES], SeqCst);

        for (used, amount) in self.0.used.iter().zip(state.amounts) {
            used.fetch_sub(amount, SeqCst);
        }

        drop(state);
        holder.eviction.cancel();

        if holder.is_stalled.load(SeqCst) {
            holder.connection.iter().for_each(CancellationToken::cancel);
        }
    }
}

/// The holders of the largest namespace or client come first. Among them, those of the pair of a client and a namespace that has
/// the most come first, so that a namespace does not pay for one of its clients, nor a load balancer for one namespace. Of equal
/// holders, the newest request comes first, and the oldest connection.
fn in_order_of_eviction<'a>(
    holders: impl Iterator<Item = &'a Arc<CapacityHolder>>,
    measure: usize,
) -> impl Iterator<Item = &'a CapacityHolder> {
    let mut all = Vec::new();
    let mut of_client = HashMap::new();
    let mut of_namespace = HashMap::new();

    for holder in holders {
        let state = holder.state.lock();
        let amount = state.amounts[measure];

        if amount > 0 && !state.is_evicted {
            *of_client.entry(holder.client).or_insert(0) += amount;
            *of_namespace.entry(state.namespace.clone()).or_insert(0) += amount;

            let rank = if state.amounts[SLOTS] > 0 {
                holder.number
            } else {
                u64::MAX - holder.number
            };

            all.push((amount, rank, state.namespace.clone(), &**holder));
        }
    }

    of_namespace.remove(&None);
    all.sort_unstable_by_key(|(amount, rank, ..)| (*amount, *rank));
    let mut of_pair = HashMap::new();
    let mut ranked = Vec::new();

    for (amount, _, namespace, holder) in all {
        let largest = of_client[&holder.client].max(of_namespace.get(&namespace).copied().unwrap_or(0));
        let so_far = of_pair.entry((holder.client, namespace)).or_insert(0);
        *so_far += amount;
        ranked.push((Reverse((largest, *so_far)), holder));
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, holder)| holder)
}

impl CapacityHold {
    /// The address of its client.
    pub fn client(&self) -> IpAddr {
        self.0.1.client
    }

    /// Counts it against a namespace too.
    pub fn assign(&self, namespace: &Arc<str>) {
        self.0.1.state.lock().namespace = Some(namespace.clone());
    }

    /// Counts bytes. This can evict any holder, also this one.
    pub fn charge(&self, bytes: usize) -> MemoryCharge {
        self.change(BYTES, 0, bytes);
        MemoryCharge(self.clone(), bytes)
    }

    /// Counts a slot for the rest of its life. This can evict any holder, also this one.
    pub fn take_slot(&self) {
        self.change(SLOTS, 0, 1);
    }

    /// Is cancelled when the holder has to free what it holds.
    pub fn eviction(&self) -> &CancellationToken {
        &self.0.1.eviction
    }

    /// Says whether the holder cannot notice an eviction now. An eviction then ends its connection.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.0.1.is_stalled.store(is_stalled, SeqCst);
    }

    fn change(&self, measure: usize, old: usize, new: usize) {
        let HolderRegistration(pool, holder) = &*self.0;
        let mut state = holder.state.lock();
        state.amounts[measure] = state.amounts[measure] + new - old;

        let total = match (state.is_evicted, measure) {
            (false, _) => &pool.0.used[measure],
            (true, BYTES) => &pool.0.leaving,
            (true, _) => return,
        };

        // The sum wraps, which subtracts.
        total.fetch_add(new.wrapping_sub(old), SeqCst);
        let bytes = state.amounts[BYTES];
        drop(state);

        if new > old && pool.is_flooded_by(bytes) {
            pool.evict(holder);
        } else if new > old {
            pool.make_room(measure);
        }
    }
}

impl MemoryCharge {
    /// Changes the number of bytes.
    pub fn set(&mut self, bytes: usize) {
        let old = std::mem::replace(&mut self.1, bytes);

        if old != bytes {
            self.0.change(BYTES, old, bytes);
        }
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Drop for HolderRegistration {
    fn drop(&mut self) {
        let Self(pool, holder) = self;
        let mut holders = pool.0.holders.lock();
        holders.remove(&holder.number);
        let state = holder.state.lock();

        if !state.is_evicted {
            pool.0.used[SLOTS].fetch_sub(state.amounts[SLOTS], SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A request for a slot, and what is expected to become of it.
    struct SlotRequest {
        namespace: &'static str,
        client: u8,
        is_evicted: bool,
    }

    fn kept(namespace: &'static str, client: u8) -> SlotRequest {
        SlotRequest {
            namespace,
            client,
            is_evicted: false,
        }
    }

    fn evicted(namespace: &'static str, client: u8) -> SlotRequest {
        SlotRequest {
            namespace,
            client,
            is_evicted: true,
        }
    }

    /// Makes the requests in order, in a pool of six slots.
    #[track_caller]
    fn check(requests: &[SlotRequest]) {
        let pool = CapacityPool::new(usize::MAX, 6);
        let mut holds = Vec::new();

        for request in requests {
            let hold = pool.enter([127, 0, 0, request.client].into(), None);
            hold.assign(&request.namespace.into());
            hold.take_slot();
            holds.push(hold);
        }

        let found: Vec<bool> = holds
            .into_iter()
            .map(|hold| hold.eviction().is_cancelled())
            .collect();
        let expected: Vec<bool> = requests.iter().map(|request| request.is_evicted).collect();
        assert_eq!(found, expected);

        assert_eq!(pool.used(), [0, 0]);
    }

    #[test]
    fn the_party_that_holds_the_most_makes_room() {
        check(&[
            kept("a", 1),
            kept("a", 1),
            kept("a", 1),
            kept("a", 1),
            kept("a", 1),
            kept("a", 1),
            evicted("a", 1),
        ]);

        check(&[
            kept("a", 1),
            kept("a", 1),
            kept("a", 1),
            kept("a", 1),
            evicted("a", 1),
            evicted("a", 1),
            kept("b", 2),
            kept("a", 3),
        ]);

        check(&[
            kept("a", 1),
            kept("a", 1),
            evicted("a", 1),
            evicted("a", 1),
            evicted("a", 1),
            evicted("a", 1),
            kept("b", 1),
            kept("b", 1),
            kept("c", 1),
            kept("c", 1),
        ]);

        check(&[
            kept("a", 1),
            kept("a", 2),
            kept("a", 3),
            kept("a", 4),
            kept("a", 5),
            evicted("a", 5),
            kept("b", 6),
        ]);

        check(&[
            kept("a", 1),
            kept("b", 1),
            kept("c", 1),
            kept("d", 1),
            kept("e", 1),
            evicted("e", 1),
            kept("e", 2),
        ]);
    }

    #[test]
    fn a_stalled_holder_loses_its_connection_and_its_bytes_count_until_they_are_free() {
        let pool = CapacityPool::new(100, 0);
        let client = IpAddr::from([127, 0, 0, 1]);
        let connection = pool.enter(client, None);
        let small = pool.enter(client, None);
        let large = pool.enter(client, Some(&connection));
        large.set_stalled(true);
        let charges = (large.charge(90), small.charge(20));
        let is_evicted = |hold: &CapacityHold| hold.eviction().is_cancelled();
        assert_eq!([&small, &large, &connection].map(is_evicted), [false, true, true]);
        let is_admitted = |bytes| !is_evicted(&pool.enter(client, None).charge(bytes).0);
        assert_eq!([60, 10].map(is_admitted), [false, true]);
        drop(charges);
        assert!(is_admitted(60));
        assert_eq!(pool.used(), [0, 0]);
    }
}
