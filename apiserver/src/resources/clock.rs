//! Time, uids and name suffixes from the injected clock and random source. Only
//! this module reads either of them for such values.

use jiff::Timestamp;
use raft_store::Seams;
use uuid::Uuid;

/// Characters of the suffixes of generated names: no vowels, and none that look alike.
const SUFFIX: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// The current time.
pub fn now(seams: &Seams) -> Timestamp {
    let since = seams.clock.now();
    Timestamp::from_nanosecond(i128::try_from(since.as_nanos()).unwrap_or(i128::MAX))
        .unwrap_or(Timestamp::MAX)
}

/// A time as metadata shows it: whole seconds in UTC.
pub fn seconds(time: Timestamp) -> String {
    Timestamp::from_second(time.as_second()).expect("whole seconds of a timestamp are valid").to_string()
}

/// A random UID (version 4).
pub fn uid(seams: &Seams) -> String {
    uuid(seams).to_string()
}

/// A version 4 uid as a number.
pub fn uuid(seams: &Seams) -> Uuid {
    let bits = u128::from(seams.random.next()) << 64 | u128::from(seams.random.next());
    uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid()
}

/// A random suffix for a generated name.
pub fn suffix(seams: &Seams, length: usize) -> String {
    let mut bits = seams.random.next();
    let mut out = String::with_capacity(length);
    for _ in 0..length {
        let size = SUFFIX.len() as u64;
        out.push(char::from(SUFFIX[usize::try_from(bits % size).expect("below the alphabet's size")]));
        bits /= size;
    }
    out
}
