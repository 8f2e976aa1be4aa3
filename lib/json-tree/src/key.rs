//! The keys of maps. The process has one copy of each name of a field, so that such a key needs no allocation.

use std::borrow::{Borrow, Cow};
use std::hash::BuildHasher as _;
use std::ops::Deref;
use std::sync::OnceLock;

/// Number of names that are interned. The built-in kinds have about 1,500 fields, and each also occurs with the prefix `f:`.
/// Names are never removed, and one that finds no place is allocated like any other key.
const NAMES_MAX: usize = 8192;
const NAME_BYTES_MAX: usize = 56;
/// Number of places that a name may have. It bounds the time of a lookup for any input.
const PROBES: usize = 6;

static NAMES: [OnceLock<String>; NAMES_MAX] = [const { OnceLock::new() }; NAMES_MAX];

/// A key of a [`Map`](crate::Map).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::owned_cow, reason = "the iterators of maps return `&String`")]
pub struct Key(Cow<'static, String>);

impl Key {
    pub(crate) const EMPTY: Self = Self(Cow::Owned(String::new()));

    /// An interned key has no character that JSON escapes.
    pub(crate) fn is_interned(&self) -> bool {
        matches!(self.0, Cow::Borrowed(_))
    }

    pub(crate) fn into_string(self) -> String {
        self.0.into_owned()
    }
}

fn interned(text: &str) -> Option<Key> {
    if text.len() > NAME_BYTES_MAX {
        return None;
    }
    let first = foldhash::fast::FixedState::default().hash_one(text) as usize % (NAMES_MAX - PROBES);
    for place in &NAMES[first..first + PROBES] {
        let name = match place.get() {
            Some(name) => name,
            None if is_field_name(text) => place.get_or_init(|| text.to_owned()),
            None => return None,
        };
        if name == text {
            return Some(Key(Cow::Borrowed(name)));
        }
    }
    None
}

/// Keys with digits or punctuation are mostly data, such as uids and names of files, and would fill the table.
fn is_field_name(text: &str) -> bool {
    matches!(text, "." | "fieldsV1")
        || text.strip_prefix("f:").unwrap_or(text).bytes().all(|byte| byte.is_ascii_alphabetic())
}

impl From<&str> for Key {
    fn from(text: &str) -> Self {
        interned(text).unwrap_or_else(|| Self(Cow::Owned(text.to_owned())))
    }
}

impl From<String> for Key {
    fn from(text: String) -> Self {
        interned(&text).unwrap_or(Self(Cow::Owned(text)))
    }
}

impl From<&String> for Key {
    fn from(text: &String) -> Self {
        text.as_str().into()
    }
}

impl From<Cow<'_, str>> for Key {
    fn from(text: Cow<'_, str>) -> Self {
        interned(&text).unwrap_or_else(|| Self(Cow::Owned(text.into_owned())))
    }
}

impl Deref for Key {
    type Target = String;

    #[inline]
    fn deref(&self) -> &String {
        &self.0
    }
}

impl Borrow<str> for Key {
    fn borrow(&self) -> &str {
        self
    }
}

#[test]
fn names_are_interned_until_the_table_is_full() {
    assert!(std::ptr::eq::<String>(&*Key::from("f:metadata"), &*Key::from("f:metadata".to_owned())));
    assert!(["pod-1", "a\"b", &"a".repeat(100)].into_iter().all(|text| !Key::from(text).is_interned()));
    let name =
        |number: usize| String::from_iter(number.to_string().bytes().map(|digit| char::from(digit + 49)));
    let keys: Vec<Key> = (0..3 * NAMES_MAX).map(|number| name(number).into()).collect();
    assert!(keys.iter().enumerate().all(|(number, key)| **key == name(number)));
    assert!((NAMES_MAX / 2..NAMES_MAX).contains(&keys.iter().filter(|key| key.is_interned()).count()));
}
