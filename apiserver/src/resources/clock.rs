//! Time, uids and name suffixes from the injected clock and random source. Only
//! this module reads either of them for such values.

use jiff::Timestamp;
use raft_store::Env;
use std::cell::RefCell;
use std::time::Duration;
use uuid::Uuid;

/// Characters of the suffixes of generated names: no vowels, and none that look alike.
const SUFFIX: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

thread_local! {
    /// The last second that was printed, and its text.
    static LAST_SECOND: RefCell<Option<(i64, String)>> = const { RefCell::new(None) };
}

/// The current time.
pub fn now(env: &Env) -> Timestamp {
    timestamp(env.clock.now())
}

/// A reading of the clock as a time.
pub fn timestamp(since: Duration) -> Timestamp {
    let seconds = i64::try_from(since.as_secs()).unwrap_or(i64::MAX);
    Timestamp::new(seconds, since.subsec_nanos().cast_signed()).unwrap_or(Timestamp::MAX)
}

/// A time as metadata shows it: whole seconds in UTC.
pub fn seconds(time: Timestamp) -> String {
    with_second(time.as_second(), str::to_owned)
}

/// Appends a time in UTC with six digits after the second.
pub fn write_microseconds(time: Timestamp, out: &mut Vec<u8>) {
    let micros = time.as_microsecond();

    with_second(micros.div_euclid(1_000_000), |text| {
        out.extend_from_slice(&text.as_bytes()[..text.len() - 1])
    });

    let mut fraction = micros.rem_euclid(1_000_000) as u32;
    let mut text = *b".000000Z";

    for digit in text[1..7].iter_mut().rev() {
        *digit += (fraction % 10) as u8;
        fraction /= 10;
    }

    out.extend_from_slice(&text);
}

fn with_second<T>(second: i64, read: impl FnOnce(&str) -> T) -> T {
    LAST_SECOND.with_borrow_mut(|last| {
        last.take_if(|(known, _)| *known != second);

        let print = || {
            Timestamp::from_second(second)
                .expect("whole seconds of a timestamp are valid")
                .to_string()
        };

        read(&last.get_or_insert_with(|| (second, print())).1)
    })
}

/// A random UID (version 4).
pub fn uid(env: &Env) -> String {
    String::from(&*uuid(env).hyphenated().encode_lower(&mut Uuid::encode_buffer()))
}

/// A version 4 uid as a number.
pub fn uuid(env: &Env) -> Uuid {
    let bits = u128::from(env.random.next()) << 64 | u128::from(env.random.next());
    uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid()
}

/// A random suffix for a generated name.
pub fn suffix(env: &Env, length: usize) -> String {
    let mut bits = env.random.next();
    let mut out = String::with_capacity(length);

    for _ in 0..length {
        let size = SUFFIX.len() as u64;

        out.push(char::from(
            SUFFIX[usize::try_from(bits % size).expect("below the alphabet's size")],
        ));

        bits /= size;
    }

    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_printed_as_jiff_prints_them() {
        let random = Env::seeded(1).random;

        for number in 0..1000 {
            // Every second time lies in the first two seconds, so that texts are also found again.
            let since = Duration::from_nanos(random.next() >> (number % 2 * 33));
            let time = timestamp(since);
            let mut text = Vec::new();
            assert_eq!(time.as_nanosecond().cast_unsigned(), since.as_nanos());
            write_microseconds(time, &mut text);
            assert_eq!(String::from_utf8(text).unwrap(), format!("{time:.6}"));
            assert_eq!(seconds(time), format!("{time:.0}"));
        }
    }
}
