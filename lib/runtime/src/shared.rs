//! Parts of views that many objects have in common, such as the labels and containers of the pods of one template.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hash, Hasher};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Number of values that can be found again. A value displaces an earlier one at its place, which only costs another copy.
const PLACES: usize = 8192;

static RECENT: [Mutex<Option<Weak<dyn Any + Send + Sync>>>; PLACES] = [const { Mutex::new(None) }; PLACES];

/// A value that can be [`Shared`].
pub trait Part: Hash + PartialEq + Send + Sync + 'static {
    /// The value of a missing field. Most parts of most objects are missing, and then cost nothing.
    fn empty() -> &'static Self;
}

/// A value that is decoded into the memory of an equal one, if that is still in use. A change copies it first.
#[derive(Debug, Clone)]
pub struct Shared<T>(Option<Arc<T>>);

impl<T: Hash + PartialEq + Send + Sync + 'static> Part for Vec<T> {
    fn empty() -> &'static Self {
        const { &Vec::new() }
    }
}

impl Part for BTreeMap<String, String> {
    fn empty() -> &'static Self {
        const { &BTreeMap::new() }
    }
}

impl<T: Part> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        let hash = foldhash::fast::FixedState::default().hash_one((TypeId::of::<T>(), &value));
        let mut place = RECENT[hash as usize % PLACES].lock().unwrap_or_else(PoisonError::into_inner);
        let known = place.as_ref().and_then(Weak::upgrade).and_then(|known| known.downcast::<T>().ok());
        Self(Some(known.filter(|known| **known == value).unwrap_or_else(|| {
            let new = Arc::new(value);
            *place = Some(Arc::<T>::downgrade(&new));
            new
        })))
    }
}

impl<T> Default for Shared<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<'de, T: Deserialize<'de> + Part> Deserialize<'de> for Shared<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}

impl<T: Serialize + Part> Serialize for Shared<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize(self, serializer)
    }
}

impl<T: Part> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or_else(|| T::empty())
    }
}

impl<T: Clone + Part> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(self.0.get_or_insert_with(|| Arc::new(T::empty().clone())))
    }
}

impl<T: Part> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq::<T>(&**self, &**other) || **self == **other
    }
}

impl<T: Part + Eq> Eq for Shared<T> {}

impl<T: Part> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        T::hash(self, state);
    }
}

impl<T: Part> PartialEq<T> for Shared<T> {
    fn eq(&self, other: &T) -> bool {
        **self == *other
    }
}

impl<'a, T: Hash + PartialEq + Send + Sync + 'static> IntoIterator for &'a Shared<Vec<T>> {
    type Item = &'a T;
    type IntoIter = std::slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[test]
fn equal_values_are_kept_once_and_only_while_they_are_used() {
    let pairs: Vec<[Shared<Vec<usize>>; 2]> =
        (0..2 * PLACES).map(|number| [(); 2].map(|()| vec![number].into())).collect();
    assert!(pairs.iter().enumerate().all(|(number, pair)| pair.iter().all(|one| **one == [number])));
    // Another test may use the same place between the two.
    let [mut one, other] =
        pairs.into_iter().rfind(|[one, other]| std::ptr::eq(&**one, &**other)).expect("a shared value");
    one.clear();
    assert_eq!((one.len(), other.len(), other.0.as_ref().map(Arc::strong_count)), (0, 1, Some(1)));
    assert!(one == Shared::default() && other != Shared::default());
}
