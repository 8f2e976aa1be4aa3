//! Random numbers from a seed, so that a failed run can be repeated.

/// The seed in `KONTIKI_SEED`, or a new one.
pub fn seed() -> u64 {
    let given = std::env::var("KONTIKI_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());

    given.unwrap_or_else(|| {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        u64::try_from(since.unwrap_or_default().as_nanos() % u128::from(u64::MAX)).unwrap_or_default()
    })
}

/// A stream of random numbers (SplitMix64).
#[derive(Debug)]
pub struct Random(pub u64);

impl Random {
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A random number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.draw() % bound
    }

    /// Creates an independent stream.
    pub fn fork(&mut self) -> Self {
        Self(self.draw())
    }
}
