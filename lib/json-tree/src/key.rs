//! The keys of maps. The process has one copy of each name of a field, so that such a key needs no allocation.
//!
//! A key holds its first four bytes. They decide most comparisons without a look at the text.

use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{BuildHasher as _, Hash, Hasher};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use wide::u8x16;

use crate::text::write_str;

/// Number of names that are interned. The built-in kinds have about 1,500 fields, and each also occurs with the prefix `f:`.
/// Names are never removed, and one that finds no place is allocated like any other key.
const NAMES_MAX: usize = 8192;
const NAME_BYTES_MAX: usize = 56;
/// Number of places that a name may have. It bounds the time of a lookup for any input.
const PROBES: usize = 6;
/// Size of the block in which a name is printed. Nearly all names fit.
const PRINTED_BYTES: usize = 32;

static NAMES: [OnceLock<Box<KeyText>>; NAMES_MAX] = [const { OnceLock::new() }; NAMES_MAX];

static NO_NAME: KeyText = KeyText {
    text: String::new(),
    head: KeyPrefix(0),
    printed: [0; PRINTED_BYTES],
};

/// A key of a [`Map`](crate::Map).
#[derive(Clone)]
pub struct JsonKey(KeyRepr);

/// A text has the same form for the life of the process. Both forms repeat `head`, so that a key has 16 bytes.
#[derive(Clone)]
#[repr(u32)]
enum KeyRepr {
    Interned { head: KeyPrefix, name: &'static KeyText },
    Allocated { head: KeyPrefix, text: Arc<String> },
}

struct KeyText {
    text: String,
    head: KeyPrefix,
    /// The start of `"text":`. A block of a fixed size is copied without a call.
    printed: [u8; PRINTED_BYTES],
}

/// The first four bytes of a key, filled with zeros. The first byte is the lowest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyPrefix(u32);

impl KeyText {
    #[inline]
    fn key(&'static self) -> JsonKey {
        JsonKey(KeyRepr::Interned {
            head: self.head,
            name: self,
        })
    }
}

impl KeyPrefix {
    #[inline]
    pub(crate) fn of(text: &[u8]) -> Self {
        let byte = |at: usize| u32::from(text[at]) << (8 * at);

        Self(match text.first_chunk() {
            Some(bytes) => u32::from_le_bytes(*bytes),
            None if text.is_empty() => 0,
            None => byte(0) | byte(text.len() / 2) | byte(text.len() - 1),
        })
    }

    /// The head of the first name in a path with dots.
    #[inline]
    pub(crate) fn of_path(path: &[u8]) -> Self {
        let Self(bytes) = Self::of(path);
        let others = bytes ^ u32::from_le_bytes([b'.'; 4]);

        // The lowest bit that is set is the top bit of the first dot.
        match others.wrapping_sub(0x0101_0101) & !others & 0x8080_8080 {
            0 => Self(bytes),
            dots => Self(bytes & ((1 << (dots.trailing_zeros() - 7)) - 1)),
        }
    }

    /// The bit that stands for this head in the filter of a map.
    #[inline]
    pub(crate) fn bit(self) -> u32 {
        1 << (self.0.wrapping_mul(0x9e37_79b1) >> 27)
    }
}

impl JsonKey {
    /// The key of a free place in a map. It is never compared or printed.
    pub(crate) const NONE: Self = Self(KeyRepr::Interned {
        head: KeyPrefix(0),
        name: &NO_NAME,
    });

    /// Appends the key as a string of JSON, and a colon.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>) {
        match self.0 {
            KeyRepr::Interned { name, .. } if name.text.len() + 3 <= PRINTED_BYTES => {
                let end = out.len() + name.text.len() + 3;
                out.extend_from_slice(&name.printed);
                out.truncate(end);
            }
            _ => {
                write_str(self, out);
                out.push(b':');
            }
        }
    }

    /// The position after the colon, if the key is a short name that a text has at `at`.
    #[inline]
    pub(crate) fn after_name(&self, text: &[u8], at: usize) -> Option<usize> {
        let KeyRepr::Interned { name, .. } = self.0 else {
            return None;
        };

        let block = text.get(at..)?.first_chunk::<PRINTED_BYTES>()?;
        let length = name.text.len() + 3;

        let half = |half: usize| {
            let [own, other] =
                [&name.printed, block].map(|bytes| u8x16::from_array(bytes.as_chunks().0[half]));
            own.simd_eq(other).to_bitmask()
        };

        let equal = half(0) | half(1) << 16;
        (equal.trailing_ones() as usize >= length).then_some(at + length)
    }

    #[inline]
    pub(crate) fn head(&self) -> KeyPrefix {
        let (KeyRepr::Interned { head, .. } | KeyRepr::Allocated { head, .. }) = self.0;
        head
    }

    /// Whether the key is `text`, which has the same head.
    #[inline]
    pub(crate) fn continues_as(&self, text: &[u8]) -> bool {
        same_after_head(self.as_bytes(), text)
    }

    /// The length of the key, if it is the first name in a path with dots. That name has the same head.
    #[inline]
    pub(crate) fn length_in(&self, path: &[u8]) -> Option<usize> {
        match &self.0 {
            // The only interned name with a dot starts with it, and so has another head.
            KeyRepr::Interned { name, .. } => {
                let (first, rest) = path.split_at_checked(name.text.len())?;
                let is_whole = matches!(rest, [] | [b'.', ..]);
                (is_whole && same_after_head(name.text.as_bytes(), first)).then_some(first.len())
            }
            KeyRepr::Allocated { text, .. } => is_first_name(text.as_bytes(), path).then_some(text.len()),
        }
    }

    pub(crate) fn into_string(self) -> String {
        match self.0 {
            KeyRepr::Interned { name, .. } => name.text.clone(),
            KeyRepr::Allocated { text, .. } => Arc::unwrap_or_clone(text),
        }
    }

    fn allocated(text: String) -> Self {
        Self(KeyRepr::Allocated {
            head: KeyPrefix::of(text.as_bytes()),
            text: Arc::new(text),
        })
    }
}

/// Whether two texts with the same head are equal. Names are too short for a call of `memcmp` to pay.
#[inline]
fn same_after_head(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && match one.len() {
            0..=4 => true,
            5..=8 => one.last_chunk::<4>() == other.last_chunk(),
            9..=12 => one.last_chunk::<8>() == other.last_chunk(),
            length => {
                let word = |text: &[u8], at: usize| text[at..].first_chunk::<8>().copied();
                let mut at = 4;

                while at + 8 < length && word(one, at) == word(other, at) {
                    at += 8;
                }

                at + 8 >= length && one.last_chunk::<8>() == other.last_chunk()
            }
        }
}

#[cold]
fn is_first_name(name: &[u8], path: &[u8]) -> bool {
    path.split(|byte| *byte == b'.').next() == Some(name)
}

/// The first place that a name may have.
#[inline]
fn first_place(text: &[u8]) -> usize {
    let mut hasher = foldhash::fast::FixedState::default().build_hasher();
    hasher.write(text);
    hasher.finish() as usize % NAMES_MAX
}

#[inline]
fn interned(text: &str) -> Option<JsonKey> {
    let bytes = text.as_bytes();

    if bytes.len() > NAME_BYTES_MAX {
        return None;
    }

    let first = first_place(bytes);
    let head = KeyPrefix::of(bytes);

    for place in first..first + PROBES {
        let Some(name) = NAMES[place % NAMES_MAX].get() else {
            return intern(text);
        };

        if name.head == head && same_after_head(name.text.as_bytes(), bytes) {
            return Some(name.key());
        }
    }

    None
}

/// Gives the name of a field a free place, unless another thread is faster.
#[inline(never)]
fn intern(text: &str) -> Option<JsonKey> {
    if !is_field_name(text) {
        return None;
    }

    let new = || {
        let mut printed = [0; PRINTED_BYTES];

        printed
            .iter_mut()
            .zip(format!("\"{text}\":").bytes())
            .for_each(|(place, byte)| *place = byte);

        Box::new(KeyText {
            text: text.to_owned(),
            head: KeyPrefix::of(text.as_bytes()),
            printed,
        })
    };

    let first = first_place(text.as_bytes());
    let mut names = (first..first + PROBES).map(|place| NAMES[place % NAMES_MAX].get_or_init(new));
    names.find(|name| name.text == text).map(|name| name.key())
}

/// Keys with digits or punctuation are mostly data, such as uids and names of files, and would fill the table.
fn is_field_name(text: &str) -> bool {
    matches!(text, "." | "fieldsV1")
        || text
            .strip_prefix("f:")
            .unwrap_or(text)
            .bytes()
            .all(|byte| byte.is_ascii_alphabetic())
}

impl From<&str> for JsonKey {
    fn from(text: &str) -> Self {
        interned(text).unwrap_or_else(|| Self::allocated(text.to_owned()))
    }
}

impl From<String> for JsonKey {
    fn from(text: String) -> Self {
        interned(&text).unwrap_or_else(|| Self::allocated(text))
    }
}

impl From<&String> for JsonKey {
    #[inline]
    fn from(text: &String) -> Self {
        text.as_str().into()
    }
}

impl From<Cow<'_, str>> for JsonKey {
    #[inline]
    fn from(text: Cow<'_, str>) -> Self {
        match text {
            Cow::Borrowed(text) => text.into(),
            Cow::Owned(text) => text.into(),
        }
    }
}

impl From<&JsonKey> for JsonKey {
    #[inline]
    fn from(key: &JsonKey) -> Self {
        key.clone()
    }
}

impl Deref for JsonKey {
    type Target = String;

    #[inline]
    fn deref(&self) -> &String {
        match &self.0 {
            KeyRepr::Interned { name, .. } => &name.text,
            KeyRepr::Allocated { text, .. } => text,
        }
    }
}

impl Borrow<str> for JsonKey {
    fn borrow(&self) -> &str {
        self
    }
}

impl PartialEq for JsonKey {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (KeyRepr::Interned { name: one, .. }, KeyRepr::Interned { name: other, .. }) => {
                std::ptr::eq(*one, *other)
            }
            (KeyRepr::Allocated { text: one, .. }, KeyRepr::Allocated { text: other, .. }) => one == other,
            _ => false,
        }
    }
}

impl Eq for JsonKey {}

impl Ord for JsonKey {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.head()
            .0
            .swap_bytes()
            .cmp(&other.head().0.swap_bytes())
            .then_with(|| {
                let one: &String = self;
                let other: &String = other;

                if std::ptr::eq(one, other) {
                    Ordering::Equal
                } else {
                    one.cmp(other)
                }
            })
    }
}

impl PartialOrd for JsonKey {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for JsonKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl fmt::Debug for JsonKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), formatter)
    }
}

impl fmt::Display for JsonKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self)
    }
}

#[test]
fn names_are_interned_until_the_table_is_full() {
    let is_interned = |key: &JsonKey| matches!(key.0, KeyRepr::Interned { .. });

    assert!(std::ptr::eq::<String>(
        &*JsonKey::from("f:metadata"),
        &*JsonKey::from("f:metadata".to_owned())
    ));

    assert!(
        ["pod-1", "a\"b", &"a".repeat(100)]
            .into_iter()
            .all(|text| !is_interned(&text.into()))
    );

    let name = |number: usize| {
        number
            .to_string()
            .bytes()
            .map(|digit| char::from(digit + 49))
            .collect::<String>()
    };

    let keys: Vec<JsonKey> = (0..3 * NAMES_MAX).map(|number| name(number).into()).collect();

    assert!(
        keys.iter()
            .enumerate()
            .all(|(number, key)| **key == name(number) && *key == name(number).into())
    );

    assert!((NAMES_MAX / 2..NAMES_MAX).contains(&keys.iter().filter(|key| is_interned(key)).count()));
    assert_eq!(size_of::<JsonKey>(), 16);
}
