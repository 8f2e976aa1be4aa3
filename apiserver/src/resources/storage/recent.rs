//! The checksums of the texts that this server has printed for the store lately. When such a text comes back as a stored version,
//! its first reader knows it by its checksum, and no reader has to check it.

use std::hash::{BuildHasher as _, Hasher as _};
use std::sync::atomic::{AtomicU64, Ordering};

/// A version is first read for the answer to its write, so this has to exceed the number of concurrent writes. A text whose
/// checksum has been replaced is checked like any other.
const PLACES: usize = 1024;

pub(super) struct RecentTexts {
    hasher: foldhash::fast::RandomState,
    checksums: [AtomicU64; PLACES],
}

impl Default for RecentTexts {
    fn default() -> Self {
        Self {
            hasher: foldhash::fast::RandomState::default(),
            checksums: [const { AtomicU64::new(0) }; PLACES],
        }
    }
}

impl RecentTexts {
    pub(super) fn add(&self, text: &[u8]) {
        let (place, checksum) = self.place(text);
        place.store(checksum, Ordering::Relaxed);
    }

    pub(super) fn contains(&self, text: &[u8]) -> bool {
        let (place, checksum) = self.place(text);
        place.load(Ordering::Relaxed) == checksum
    }

    fn place(&self, text: &[u8]) -> (&AtomicU64, u64) {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(text);
        let hash = hasher.finish();

        // No checksum is zero, which is the content of an unused place.
        (&self.checksums[hash as usize % PLACES], hash | 1)
    }
}

#[test]
fn only_added_texts_are_known() {
    let recent = RecentTexts::default();
    assert!(!recent.contains(b""));

    for number in 0..4 * PLACES {
        let text = format!(r#"{{"a":"{}","b":{number}}}"#, "x".repeat(number % 300));
        assert!(!recent.contains(text.as_bytes()));
        recent.add(text.as_bytes());
        assert!(recent.contains(text.as_bytes()));
    }
}
