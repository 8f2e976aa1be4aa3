//! Parts of views that many objects have in common, such as the labels and containers of the pods of one template.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hash, Hasher};
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde::de::{DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::json;

/// Number of values that can be found again. A value displaces an earlier one at its place, which only costs another copy.
const PLACES: usize = 8192;

static RECENT: [Mutex<Option<Weak<dyn Any + Send + Sync>>>; PLACES] = [const { Mutex::new(None) }; PLACES];

/// Number and length of the texts that are remembered with their values. The next version of an object, and the next pod of a
/// template, have mostly the same ones, which are then compared instead of decoded.
const TEXTS: usize = 1024;
const TEXT_BYTES_MAX: usize = 4096;

type DecodedText = (Box<str>, Weak<dyn Any + Send + Sync>);

static DECODED: [Mutex<Option<DecodedText>>; TEXTS] = [const { Mutex::new(None) }; TEXTS];

/// Clears the next few places if their values are no longer used. [`TEXTS`] calls visit all places.
///
/// A weak reference keeps the memory of its value. Left until another value displaces them, such references fill the tables
/// over hours, and each keeps the allocator from returning a page.
fn sweep() {
    static TURNS: AtomicUsize = AtomicUsize::new(0);

    let turn = TURNS.fetch_add(1, Ordering::Relaxed) % TEXTS;
    DECODED[turn]
        .lock()
        .take_if(|(_, value)| value.strong_count() == 0);

    for place in RECENT[turn..].iter().step_by(TEXTS) {
        place.lock().take_if(|value| value.strong_count() == 0);
    }
}

/// A value that can be [`Interned`].
pub trait Internable: Hash + PartialEq + Send + Sync + 'static {
    /// The value of a missing field. Most parts of most objects are missing, and then cost nothing.
    fn empty() -> &'static Self;
}

/// A value that is decoded into the memory of an equal one, if that is still in use. A change copies it first.
#[derive(Debug, Clone)]
pub struct Interned<T>(Option<Arc<T>>);

impl<T: Hash + PartialEq + Send + Sync + 'static> Internable for Vec<T> {
    fn empty() -> &'static Self {
        const { &Vec::new() }
    }
}

impl Internable for BTreeMap<String, String> {
    fn empty() -> &'static Self {
        const { &BTreeMap::new() }
    }
}

impl<T: Internable> From<T> for Interned<T> {
    fn from(value: T) -> Self {
        let hash = foldhash::fast::FixedState::default().hash_one((TypeId::of::<T>(), &value));

        let mut place = RECENT[hash as usize % PLACES].lock();

        let known = place
            .as_ref()
            .and_then(Weak::upgrade)
            .and_then(|known| known.downcast::<T>().ok());

        if let Some(known) = known.filter(|known| **known == value) {
            return Self(Some(known));
        }

        let new = Arc::new(value);
        *place = Some(Arc::<T>::downgrade(&new));
        drop(place);
        sweep();
        Self(Some(new))
    }
}

impl<T> Default for Interned<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<'de, T: DeserializeOwned + Internable> Deserialize<'de> for Interned<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(json::TEXT, InternedVisitor(PhantomData))
    }
}

struct InternedVisitor<T>(PhantomData<T>);

impl<'de, T: DeserializeOwned + Internable> Visitor<'de> for InternedVisitor<T> {
    type Value = Interned<T>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a part of an object")
    }

    fn visit_borrowed_str<E: serde::de::Error>(self, text: &str) -> Result<Interned<T>, E> {
        let hash = foldhash::fast::FixedState::default().hash_one((TypeId::of::<T>(), text));

        let place = || DECODED[hash as usize % TEXTS].lock();

        let known = place()
            .as_ref()
            .filter(|(known, _)| **known == *text)
            .and_then(|(_, value)| value.upgrade());

        if let Some(known) = known.and_then(|known| known.downcast().ok()) {
            return Ok(Interned(Some(known)));
        }

        let shared = Interned::from(json::part::<T>(text).map_err(E::custom)?);

        if let Some(value) = shared.0.as_ref().filter(|_| text.len() <= TEXT_BYTES_MAX) {
            *place() = Some((text.into(), Arc::<T>::downgrade(value)));
        }

        Ok(shared)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<Interned<T>, D::Error> {
        T::deserialize(deserializer).map(Interned::from)
    }
}

impl<T: Serialize + Internable> Serialize for Interned<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize(self, serializer)
    }
}

impl<T: Internable> Deref for Interned<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or_else(|| T::empty())
    }
}

impl<T: Clone + Internable> DerefMut for Interned<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(self.0.get_or_insert_with(|| Arc::new(T::empty().clone())))
    }
}

impl<T: Internable> PartialEq for Interned<T> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq::<T>(&**self, &**other) || **self == **other
    }
}

impl<T: Internable + Eq> Eq for Interned<T> {}

impl<T: Internable> Hash for Interned<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        T::hash(self, state);
    }
}

impl<T: Internable> PartialEq<T> for Interned<T> {
    fn eq(&self, other: &T) -> bool {
        **self == *other
    }
}

impl<'a, T: Hash + PartialEq + Send + Sync + 'static> IntoIterator for &'a Interned<Vec<T>> {
    type Item = &'a T;
    type IntoIter = std::slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[test]
fn equal_values_are_kept_once_and_only_while_they_are_used() {
    let pairs: Vec<[Interned<Vec<usize>>; 2]> = (0..2 * PLACES)
        .map(|number| [(); 2].map(|()| vec![number].into()))
        .collect();

    assert!(
        pairs
            .iter()
            .enumerate()
            .all(|(number, pair)| pair.iter().all(|one| **one == [number]))
    );

    // Another test may use the same place between the two.
    let [mut one, other] = pairs
        .into_iter()
        .rfind(|[one, other]| std::ptr::eq(&**one, &**other))
        .expect("a shared value");

    one.clear();

    assert_eq!(
        (one.len(), other.len(), other.0.as_ref().map(Arc::strong_count)),
        (0, 1, Some(1))
    );

    assert!(one == Interned::default() && other != Interned::default());
}

#[test]
fn the_tables_forget_values_that_are_no_longer_used() {
    let (used, _) = json::first::<Interned<Vec<u16>>>("[7]").expect("numbers");
    let dropped = Arc::downgrade(&used.0.expect("a decoded value"));

    // More than one pass, because other tests take some of the turns.
    for _ in 0..8 * TEXTS {
        drop(Interned::from(vec![0_u32]));
    }

    let values = RECENT.iter().filter_map(|place| place.lock().clone());
    let texts = DECODED.iter().filter_map(|place| place.lock().clone());
    let mut known = values.chain(texts.map(|(_, value)| value));

    assert!(!known.any(|value| std::ptr::addr_eq(value.as_ptr(), dropped.as_ptr())));
}

#[test]
fn a_known_text_gives_its_own_value_of_the_wanted_type() {
    let mut kept = Vec::new();

    for number in (0..3 * TEXTS).flat_map(|number| [number, number, number / 2]) {
        let text = format!("[{number}]");
        let (mut whole, _) = json::first::<Interned<Vec<usize>>>(&text).expect("numbers");
        let (signed, _) = json::first::<Interned<Vec<isize>>>(&text).expect("numbers");
        assert_eq!((whole[0], signed[0].cast_unsigned()), (number, number));
        assert!(json::first::<Interned<Vec<String>>>(&text).is_err());

        // A change of the only reference must not reach the next reader of the text.
        if number % 2 == 0 {
            whole[0] += 1;
        }

        kept.push((whole, signed));
    }
}
