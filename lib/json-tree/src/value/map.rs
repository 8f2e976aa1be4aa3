//! A JSON object: members in the order of their keys, which clones share until one of them changes.

pub(crate) mod iter;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::{Iter, IterMut, Key, Value};

/// Number of members in an array. A larger map is a B-tree, so that no order of insertions takes quadratic time.
const FEW_MAX: usize = 32;

pub(crate) type Member = (Key, Value);
/// The content of a free place of the array.
const FREE: Member = (Key::EMPTY, Value::Null);

/// A JSON object.
#[derive(Clone, Default)]
pub struct Map(Members);

#[derive(Clone, Default)]
enum Members {
    #[default]
    None,
    /// The places, and the number of those in use, which come first.
    Few(Arc<[Member]>, u8),
    Many(Arc<BTreeMap<Key, Value>>),
}

/// The place of a key in a map.
pub struct Entry<'a> {
    map: &'a mut Map,
    key: Key,
}

impl Map {
    /// An empty map. It allocates nothing.
    pub const fn new() -> Self {
        Self(Members::None)
    }

    /// Takes the members from position `first` on, in any order. Of those with the same key, the last one counts.
    pub fn split_off(members: &mut Vec<(Key, Value)>, first: usize) -> Self {
        let own = &mut members[first..];
        let is_sorted = |own: &[Member]| own.is_sorted_by(|one, next| one.0 < next.0);
        if (1..=FEW_MAX).contains(&own.len()) {
            let used = own.len() as u8;
            let is_distinct = is_sorted(own) || {
                own.sort_by(|one, other| one.0.cmp(&other.0));
                is_sorted(own)
            };
            if is_distinct {
                return Self(Members::Few(members.drain(first..).collect(), used));
            }
        }
        let mut map = Self::new();
        for (key, value) in members.drain(first..) {
            map.put(key, value);
        }
        map
    }

    /// The number of members.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.0 {
            Members::None => 0,
            Members::Few(_, used) => usize::from(*used),
            Members::Many(all) => all.len(),
        }
    }

    /// Whether there is no member.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether both are unchanged clones of one map, and therefore equal.
    pub fn is_shared_with(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Members::Few(one, _), Members::Few(other, _)) => Arc::ptr_eq(one, other),
            (Members::Many(one), Members::Many(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<&Value> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// The member with a key.
    #[inline]
    pub fn get_key_value(&self, key: &str) -> Option<(&String, &Value)> {
        match &self.0 {
            Members::Many(all) => all.get_key_value(key).map(|(key, value)| (&**key, value)),
            _ => self.few().iter().find(|member| *member.0 == key).map(|(key, value)| (&**key, value)),
        }
    }

    /// Whether a key has a value.
    pub fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// The value of a key, for a change. If there is none, the map stays shared.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut Value> {
        let at = self.position(key);
        match &mut self.0 {
            Members::None => None,
            Members::Few(places, _) => at.map(|at| &mut Arc::make_mut(places)[at].1),
            Members::Many(all) => all.contains_key(key).then(|| Arc::make_mut(all).get_mut(key))?,
        }
    }

    /// Sets the value of a key, and returns the previous one.
    pub fn insert(&mut self, key: String, value: Value) -> Option<Value> {
        self.put(key.into(), value)
    }

    /// Like [`Map::insert`], without the allocation of a `String`.
    pub fn put(&mut self, key: Key, value: Value) -> Option<Value> {
        let (place, is_new) = self.place(key);
        Some(std::mem::replace(place, value)).filter(|_| !is_new)
    }

    /// The place of a key, which may be missing.
    pub fn entry(&mut self, key: impl Into<Key>) -> Entry<'_> {
        Entry { map: self, key: key.into() }
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &str) -> Option<Value> {
        let at = self.position(key);
        match &mut self.0 {
            Members::None => None,
            Members::Few(places, used) => at.map(|at| {
                let rest = &mut Arc::make_mut(places)[at..usize::from(*used)];
                let (_, value) = std::mem::replace(&mut rest[0], FREE);
                rest.rotate_left(1);
                *used -= 1;
                value
            }),
            Members::Many(all) => all.contains_key(key).then(|| Arc::make_mut(all).remove(key))?,
        }
    }

    /// Removes all members.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Removes the members for which `keeps` is false. It is called in the order of the keys.
    pub fn retain(&mut self, mut keeps: impl FnMut(&String, &mut Value) -> bool) {
        self.retain_with(&mut keeps);
    }

    fn retain_with(&mut self, keeps: &mut dyn FnMut(&String, &mut Value) -> bool) {
        match &mut self.0 {
            Members::None => {}
            Members::Many(all) => Arc::make_mut(all).retain(|key, value| keeps(key, value)),
            Members::Few(places, used) => {
                let (places, mut at) = (Arc::make_mut(places), 0);
                // The map is valid after each step, in case `keeps` panics.
                while let rest @ [_, ..] = &mut places[at..usize::from(*used)] {
                    if keeps(&rest[0].0, &mut rest[0].1) {
                        at += 1;
                    } else {
                        rest[0] = FREE;
                        rest.rotate_left(1);
                        *used -= 1;
                    }
                }
            }
        }
    }

    /// The members in the order of their keys.
    #[inline]
    pub fn iter(&self) -> Iter<'_> {
        match &self.0 {
            Members::Many(all) => Iter::Many(all.iter()),
            _ => Iter::Few(self.few().iter()),
        }
    }

    /// The members in the order of their keys, for changes.
    pub fn iter_mut(&mut self) -> IterMut<'_> {
        match &mut self.0 {
            Members::None => IterMut::Few([].iter_mut()),
            Members::Few(places, used) => {
                IterMut::Few(Arc::make_mut(places)[..usize::from(*used)].iter_mut())
            }
            Members::Many(all) => IterMut::Many(Arc::make_mut(all).iter_mut()),
        }
    }

    /// The keys in their order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &String> + ExactSizeIterator + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// The values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Value> + ExactSizeIterator + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// The values in the order of their keys, for changes.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub(crate) fn into_members(self) -> Vec<Member> {
        match self.0 {
            Members::None => Vec::new(),
            Members::Few(mut places, used) => {
                Arc::make_mut(&mut places)[..usize::from(used)].iter_mut().map(take).collect()
            }
            Members::Many(all) => Arc::unwrap_or_clone(all).into_iter().collect(),
        }
    }

    /// The members, if they are in an array.
    #[inline]
    pub(crate) fn few(&self) -> &[Member] {
        if let Members::Few(places, used) = &self.0 { &places[..usize::from(*used)] } else { &[] }
    }

    fn position(&self, key: &str) -> Option<usize> {
        self.few().iter().position(|member| *member.0 == key)
    }

    /// The value of a key, and whether it has just been added as null.
    fn place(&mut self, key: Key) -> (&mut Value, bool) {
        // Most keys are added in their order.
        let found = match self.few() {
            few @ [.., last] if last.0 < key => Err(few.len()),
            few => few.binary_search_by(|member| member.0.cmp(&key)),
        };
        if found.is_err() {
            self.reserve_one();
        }
        match (&mut self.0, found) {
            (Members::None, _) => unreachable!("a place was reserved"),
            (Members::Many(all), _) => {
                let entry = Arc::make_mut(all).entry(key);
                let is_new = matches!(entry, std::collections::btree_map::Entry::Vacant(_));
                (entry.or_default(), is_new)
            }
            (Members::Few(places, _), Ok(at)) => (&mut Arc::make_mut(places)[at].1, false),
            (Members::Few(places, used), Err(at)) => {
                *used += 1;
                let rest = &mut Arc::make_mut(places)[at..usize::from(*used)];
                rest.rotate_right(1);
                rest[0].0 = key;
                (&mut rest[0].1, true)
            }
        }
    }

    fn reserve_one(&mut self) {
        match &mut self.0 {
            Members::None => self.0 = Members::Few(Arc::new([FREE; 3]), 0),
            Members::Few(places, used) if usize::from(*used) == places.len() => {
                let added = (places.len() + 2).min(FEW_MAX - places.len());
                let members = Arc::make_mut(places).iter_mut().map(take);
                self.0 = match added {
                    0 => Members::Many(Arc::new(members.collect())),
                    _ => Members::Few(members.chain((0..added).map(|_| FREE)).collect(), *used),
                };
            }
            _ => {}
        }
    }
}

fn take(member: &mut Member) -> Member {
    std::mem::replace(member, FREE)
}

impl<'a> Entry<'a> {
    /// The value of the key, which is `value` if it had none.
    pub fn or_insert(self, value: Value) -> &'a mut Value {
        self.or_insert_with(|| value)
    }

    /// The value of the key, which `make` returns if it had none.
    pub fn or_insert_with(self, make: impl FnOnce() -> Value) -> &'a mut Value {
        let (place, is_new) = self.map.place(self.key);
        if is_new {
            *place = make();
        }
        place
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Self) -> bool {
        let is_same = |(one, other): ((&String, &Value), (&String, &Value))| {
            (std::ptr::eq(one.0, other.0) || one.0 == other.0) && one.1 == other.1
        };
        self.len() == other.len() && (self.is_shared_with(other) || self.iter().zip(other).all(is_same))
    }
}

impl Eq for Map {}

impl Hash for Map {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.iter().for_each(|member| member.hash(state));
    }
}

impl std::fmt::Debug for Map {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_map().entries(self).finish()
    }
}

impl Extend<(String, Value)> for Map {
    fn extend<I: IntoIterator<Item = (String, Value)>>(&mut self, members: I) {
        for (key, value) in members {
            self.insert(key, value);
        }
    }
}

impl FromIterator<(String, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (String, Value)>>(members: I) -> Self {
        let mut map = Self::new();
        map.extend(members);
        map
    }
}
