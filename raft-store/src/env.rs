//! The injected dependencies: clock, randomness and hash seeds. With them a simulation can be repeated from a seed.

use std::cell::RefCell;
use std::fmt;
use std::hash::{BuildHasher, DefaultHasher, Hasher};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The wall clock. Only the leader's housekeeping uses it; apply never does.
pub trait Clock: Send + Sync {
    /// Time since the Unix epoch.
    fn now(&self) -> Duration;

    /// Time since some instant in the life of this process. Unless the clock is a simulated one, setting the date does not
    /// change it.
    fn steady(&self) -> Duration {
        self.now()
    }
}

/// A source of random numbers.
pub trait RandomSource: Send + Sync {
    /// Sixty-four random bits.
    fn next(&self) -> u64;
}

/// The seed of the store's hash maps. It prevents a client from choosing names that collide. The maps are never
/// iterated where the order matters.
#[derive(Debug, Clone, Copy, Default)]
pub struct HashSeed(pub u64);

impl BuildHasher for HashSeed {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.0);
        hasher
    }
}

/// The external dependencies of the store besides its disk and its peers.
#[derive(Clone)]
pub struct Env {
    /// The clock for the age of the history.
    pub clock: Arc<dyn Clock>,
    /// The source of proposal ids.
    pub random: Arc<dyn RandomSource>,
    /// The seed of the hash maps.
    pub hash_seed: HashSeed,
}

impl Env {
    /// The system clock and the randomness of the operating system.
    pub fn system() -> Self {
        let seed = HashSeed(RandomSource::next(&SystemRandom));

        Self {
            clock: Arc::new(SystemClock),
            random: Arc::new(SystemRandom),
            hash_seed: seed,
        }
    }

    /// A clock that never advances, and random numbers that are derived from a seed.
    pub fn seeded(seed: u64) -> Self {
        let random = SeededRandom {
            state: Mutex::new(seed),
        };

        Self {
            clock: Arc::new(FrozenClock),
            random: Arc::new(random),
            hash_seed: HashSeed(seed),
        }
    }
}

impl fmt::Debug for Env {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Env").finish_non_exhaustive()
    }
}

struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn steady(&self) -> Duration {
        static FIRST_READ: LazyLock<Instant> = LazyLock::new(Instant::now);
        FIRST_READ.elapsed()
    }
}

struct SystemRandom;

/// How many numbers a thread generates at once. Generating one would take as long as generating all of these.
const RANDOM_BATCH: usize = 64;

thread_local! {
    /// The generated numbers that have not been used yet.
    static RANDOM: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

impl RandomSource for SystemRandom {
    fn next(&self) -> u64 {
        RANDOM.with_borrow_mut(|numbers| {
            if numbers.is_empty() {
                let mut bytes = [0; 8 * RANDOM_BATCH];
                aws_lc_rs::rand::fill(&mut bytes).expect("the operating system has randomness");
                let (chunks, _) = bytes.as_chunks();
                numbers.extend(chunks.iter().map(|bytes| u64::from_le_bytes(*bytes)));
            }

            numbers.pop().expect("filled above")
        })
    }
}

struct FrozenClock;

impl Clock for FrozenClock {
    fn now(&self) -> Duration {
        Duration::ZERO
    }
}

/// SplitMix64. Its numbers are equidistributed, and its state is a single number.
struct SeededRandom {
    state: Mutex<u64>,
}

impl RandomSource for SeededRandom {
    fn next(&self) -> u64 {
        let mut state = self.state.lock().expect("no panic while the lock is held");
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = *state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}
