//! Parts of views that many objects have in common, such as the labels and containers of the pods of one template.

use std::any::{Any, TypeId};
use std::hash::{BuildHasher as _, Hash};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Number of values that can be found again. A value displaces an earlier one at its place, which only costs another copy.
const PLACES: usize = 8192;

static RECENT: [Mutex<Option<Weak<dyn Any + Send + Sync>>>; PLACES] = [const { Mutex::new(None) }; PLACES];

/// A value that is decoded into the memory of an equal one, if that is still in use. A change copies it first.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Shared<T>(Arc<T>);

impl<T: Hash + PartialEq + Send + Sync + 'static> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        let hash = foldhash::fast::FixedState::default().hash_one((TypeId::of::<T>(), &value));
        let mut place = RECENT[hash as usize % PLACES].lock().unwrap_or_else(PoisonError::into_inner);
        let known = place.as_ref().and_then(Weak::upgrade).and_then(|known| known.downcast::<T>().ok());
        Self(known.filter(|known| **known == value).unwrap_or_else(|| {
            let new = Arc::new(value);
            *place = Some(Arc::<T>::downgrade(&new));
            new
        }))
    }
}

impl<T: Default + Hash + PartialEq + Send + Sync + 'static> Default for Shared<T> {
    fn default() -> Self {
        T::default().into()
    }
}

impl<'de, T: Deserialize<'de> + Hash + PartialEq + Send + Sync + 'static> Deserialize<'de> for Shared<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}

impl<T: Serialize> Serialize for Shared<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize(self, serializer)
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}

impl<T: PartialEq> PartialEq<T> for Shared<T> {
    fn eq(&self, other: &T) -> bool {
        **self == *other
    }
}

impl<'a, T> IntoIterator for &'a Shared<Vec<T>> {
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
        pairs.into_iter().rfind(|[one, other]| Arc::ptr_eq(&one.0, &other.0)).expect("a shared value");
    one.clear();
    assert_eq!((one.len(), other.len(), Arc::strong_count(&other.0)), (0, 1, 1));
}
