//! A bounded cache of values that can be computed again. Entries are evicted oldest
//! first, but an entry that was used since it was last considered is kept for
//! another round. A sweep removes the entries that are no longer used.

use bytes::Bytes;
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::{Mutex, MutexGuard};

/// Number of locks, so that readers of different objects rarely wait for each other.
const SHARDS: u64 = 16;

/// Bytes of an entry besides its content: the key twice, its slots in map and queue.
const OVERHEAD: usize = 160;

/// The size of a value in bytes.
pub(crate) trait CacheWeight {
    fn weight(&self) -> usize;
}

impl CacheWeight for Bytes {
    fn weight(&self) -> usize {
        self.len()
    }
}

/// A cache with a limit in bytes, divided into shards.
pub(crate) struct ShardedCache<K, V = Bytes> {
    shards: Vec<Mutex<Shard<K, V>>>,
    /// Size limit of a shard.
    bytes_max: usize,
}

struct Shard<K, V> {
    entries: HashMap<K, ShardEntry<V>, foldhash::fast::RandomState>,
    order: VecDeque<K>,
    bytes: usize,
}

struct ShardEntry<V> {
    value: V,
    used: bool,
    /// Whether the entry was added or used since the last sweep.
    is_recent: bool,
}

impl<K: Hash + Eq + Copy, V: Clone + CacheWeight> ShardedCache<K, V> {
    /// An empty cache with a bound in bytes.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let shard = || Shard {
            entries: HashMap::default(),
            order: VecDeque::new(),
            bytes: 0,
        };

        let shards = (0..SHARDS).map(|_| Mutex::new(shard())).collect();

        Self {
            shards,
            bytes_max: bytes_max / usize::try_from(SHARDS).expect("the number of shards is small"),
        }
    }

    /// The value of a key, computed if they are not cached. Keys are distributed over the shards by their revision.
    pub(crate) fn get<E>(&self, revision: u64, key: K, make: impl FnOnce() -> Result<V, E>) -> Result<V, E> {
        if let Some(entry) = self.shard(revision).entries.get_mut(&key) {
            entry.used = true;
            entry.is_recent = true;
            return Ok(entry.value.clone());
        }

        // Computed without the lock: two concurrent requests both compute it, and one result is kept.
        let value = make()?;
        self.shard(revision).put(key, value.clone(), self.bytes_max);
        Ok(value)
    }

    /// Removes the entries that were not used since the last call. Most belong to objects that have changed or are gone.
    pub(crate) fn sweep(&self) {
        (0..SHARDS).for_each(|number| self.shard(number).sweep());
    }

    fn shard(&self, revision: u64) -> MutexGuard<'_, Shard<K, V>> {
        let index = usize::try_from(revision % SHARDS).expect("below the number of shards");

        self.shards[index]
            .lock()
            .expect("no panic while the lock is held")
    }
}

impl<K: Hash + Eq + Copy, V: CacheWeight> Shard<K, V> {
    fn put(&mut self, key: K, value: V, bytes_max: usize) {
        self.bytes += value.weight() + OVERHEAD;

        if let Some(replaced) = self.entries.insert(
            key,
            ShardEntry {
                value,
                used: false,
                is_recent: true,
            },
        ) {
            self.bytes -= replaced.value.weight() + OVERHEAD;
        } else {
            self.order.push_back(key);
        }

        while self.bytes > bytes_max {
            let Some(oldest) = self.order.pop_front() else {
                return;
            };

            let entry = self
                .entries
                .get_mut(&oldest)
                .expect("every key in order has an entry");

            if std::mem::take(&mut entry.used) {
                self.order.push_back(oldest);
            } else {
                self.bytes -= entry.value.weight() + OVERHEAD;
                self.entries.remove(&oldest);
            }
        }
    }

    fn sweep(&mut self) {
        self.entries
            .retain(|_, entry| std::mem::take(&mut entry.is_recent));

        self.order.retain(|key| self.entries.contains_key(key));

        self.bytes = self
            .entries
            .values()
            .map(|entry| entry.value.weight() + OVERHEAD)
            .sum();

        self.entries.shrink_to_fit();
        self.order.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    fn get(cache: &ShardedCache<u64>, key: u64, made: &mut usize) -> usize {
        let make = || {
            *made += 1;
            Ok::<_, Infallible>(Bytes::from(vec![0; 1000]))
        };

        // All keys go into one shard, so that its bound is known.
        let Ok(bytes) = cache.get(0, key, make);
        bytes.len()
    }

    #[test]
    fn used_entries_survive_and_the_bound_holds() {
        let entries_max = 8;
        let cache = ShardedCache::new(16 * entries_max * (1000 + OVERHEAD));
        let mut made = 0;

        for key in 0..100 {
            assert_eq!(get(&cache, key, &mut made), 1000);

            // The first entry is used in between, so it outlives all later ones.
            assert_eq!(get(&cache, 0, &mut made), 1000);
        }

        assert_eq!(made, 100);
        let shard = cache.shard(0);
        assert_eq!(shard.entries.len(), entries_max);
        assert_eq!(shard.order.len(), entries_max);
        assert_eq!(shard.bytes, entries_max * (1000 + OVERHEAD));
    }

    /// The forms of deleted objects stayed until the cache was full.
    #[test]
    fn only_entries_in_use_outlive_two_sweeps() {
        let cache = ShardedCache::new(usize::MAX);
        let mut made = 0;

        for key in 1..100 {
            get(&cache, key, &mut made);
            get(&cache, 0, &mut made);
            cache.sweep();
            let shard = cache.shard(0);

            assert_eq!(
                (shard.entries.len(), shard.order.len(), shard.bytes),
                (2, 2, 2 * (1000 + OVERHEAD))
            );
        }

        assert_eq!(made, 100);
        cache.sweep();
        assert_eq!((cache.shard(0).order.capacity(), made), (0, 100));
    }
}
