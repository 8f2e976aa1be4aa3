//! A JSON object: members in the order of their keys, which clones share until one of them changes.

pub(crate) mod iter;
pub(crate) mod lazy;
mod small;

use std::collections::{BTreeMap, btree_map};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::key::KeyPrefix;
use crate::{JsonKey, TreeOutline, Value};
use iter::{Iter, IterMut, MemberIter};
use lazy::LazyMap;
use small::{FEW_MAX, SmallMap};

pub(crate) type MapMember = (JsonKey, Value);

/// A JSON object.
#[derive(Clone, Default)]
pub struct Map(MapRepr);

#[derive(Clone, Default)]
enum MapRepr {
    #[default]
    None,
    Few(SmallMap),
    Many(Arc<BTreeMap<JsonKey, Value>>),
    Lazy(Arc<LazyMap>),
}

/// The place of a key in a map.
pub struct MapEntry<'a> {
    map: &'a mut Map,
    key: JsonKey,
}

impl Map {
    /// An empty map. It allocates nothing.
    pub const fn new() -> Self {
        Self(MapRepr::None)
    }

    /// An empty map with room for members.
    pub fn with_capacity(members: usize) -> Self {
        Self(if members == 0 {
            MapRepr::None
        } else {
            MapRepr::Few(SmallMap::with_capacity(members))
        })
    }

    /// A map of members whose keys ascend, with room for `spare` more.
    pub fn from_sorted(mut members: impl ExactSizeIterator<Item = (JsonKey, Value)>, spare: usize) -> Self {
        Self(match members.len() {
            0 if spare == 0 => MapRepr::None,
            count @ 0..=FEW_MAX => MapRepr::Few(SmallMap::from_fn(count, spare, || {
                members.next().expect("the length is exact")
            })),
            _ => many(members.collect()),
        })
    }

    /// Takes the members from position `first` on, in any order. Of those with the same key, the last one counts.
    pub fn split_off(members: &mut Vec<(JsonKey, Value)>, first: usize) -> Self {
        let own = &mut members[first..];
        let is_sorted = |own: &[MapMember]| own.is_sorted_by(|one, next| one.0 < next.0);

        let is_distinct = is_sorted(own) || {
            own.sort_by(|one, other| one.0.cmp(&other.0));
            is_sorted(own)
        };

        if is_distinct {
            return Self::from_sorted(members.drain(first..), 0);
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
            MapRepr::None => 0,
            MapRepr::Few(few) => few.len(),
            MapRepr::Many(all) => all.len(),
            MapRepr::Lazy(lazy) => lazy.len(),
        }
    }

    /// Whether there is no member.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !matches!(self.0, MapRepr::Lazy(_)) && self.len() == 0
    }

    /// Whether both are unchanged clones of one map, and therefore equal.
    #[inline]
    pub fn is_shared_with(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (MapRepr::None, MapRepr::None) => true,
            (MapRepr::Few(one), MapRepr::Few(other)) => one.is_shared_with(other),
            (MapRepr::Many(one), MapRepr::Many(other)) => Arc::ptr_eq(one, other),
            (MapRepr::Lazy(one), MapRepr::Lazy(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    /// Whether both are shared or have the same text, and are therefore equal.
    pub fn is_copy_of(&self, other: &Self) -> bool {
        self.is_shared_with(other) || self.text().is_some_and(|text| Some(text) == other.text())
    }

    /// The text of a map that was [read lazily](crate::parse_lazily) and is unchanged. It is what [`Map::write`] appends.
    #[inline]
    pub fn text(&self) -> Option<&[u8]> {
        if let MapRepr::Lazy(lazy) = &self.0 {
            Some(lazy.text())
        } else {
            None
        }
    }

    /// What a map that has its [text](Map::text) may contain.
    #[inline]
    pub fn outline(&self) -> Option<TreeOutline> {
        if let MapRepr::Lazy(lazy) = &self.0 {
            Some(lazy.outline())
        } else {
            None
        }
    }

    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<&Value> {
        if let MapRepr::Few(few) = &self.0 {
            few.find(key).map(|(_, value)| value)
        } else {
            self.get_indirectly(key)
        }
    }

    /// A function of its own, so that the usual case saves no registers.
    #[inline(never)]
    fn get_indirectly(&self, key: &str) -> Option<&Value> {
        match &self.0 {
            MapRepr::Lazy(lazy) => lazy.members().get(key),
            MapRepr::Many(all) => all.get(key),
            _ => None,
        }
    }

    /// The member with a key.
    pub fn get_key_value(&self, key: &str) -> Option<(&String, &Value)> {
        match self.parsed() {
            MapRepr::Few(few) => few.find(key).map(|(key, value)| (&**key, value)),
            MapRepr::Many(all) => all.get_key_value(key).map(|(key, value)| (&**key, value)),
            _ => None,
        }
    }

    /// Like [`Map::get`], without a comparison of texts if the key is the name of a field.
    pub fn get_key(&self, key: &JsonKey) -> Option<&Value> {
        match self.parsed() {
            MapRepr::Few(few) => few.find_key(key).map(|(_, value)| value),
            MapRepr::Many(all) => all.get(key),
            _ => None,
        }
    }

    /// The value at a path with dots. The path is not split: the key that matches tells where the next name starts.
    #[inline]
    pub(crate) fn at(&self, path: &[u8]) -> Option<&Value> {
        let head = KeyPrefix::of_path(path);

        if matches!(&self.0, MapRepr::Few(few) if few.lacks(head)) {
            None
        } else {
            self.follow(head, path)
        }
    }

    /// A function of its own, so that a miss saves no registers.
    #[inline(never)]
    fn follow(&self, mut head: KeyPrefix, mut path: &[u8]) -> Option<&Value> {
        let mut map = self;

        loop {
            let (value, length) = if let MapRepr::Few(few) = &map.0 {
                few.find_first_of(head, path)?
            } else if let MapRepr::Lazy(lazy) = &map.0 {
                map = lazy.members();
                continue;
            } else {
                map.first_of_many(path)?
            };

            let Some(rest) = path.get(length + 1..) else {
                return Some(value);
            };

            map = value.as_object()?;
            head = KeyPrefix::of_path(rest);
            path = rest;
        }
    }

    #[inline(never)]
    fn first_of_many(&self, path: &[u8]) -> Option<(&Value, usize)> {
        let MapRepr::Many(all) = &self.0 else {
            return None;
        };

        let name = std::str::from_utf8(path).ok()?.split('.').next()?;
        Some((all.get(name)?, name.len()))
    }

    /// Whether a key has a value.
    #[inline]
    pub fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// The value of a key, for a change. If there is none, the map stays shared.
    pub fn get_mut(&mut self, key: &str) -> Option<&mut Value> {
        let at = self.position(key)?;

        match self.without_text(0) {
            MapRepr::Few(few) => Some(&mut few.members_mut()[at].1),
            MapRepr::Many(all) => Arc::make_mut(all).get_mut(key),
            _ => None,
        }
    }

    /// Like [`Map::get_mut`].
    #[inline]
    pub fn get_key_mut(&mut self, key: &JsonKey) -> Option<&mut Value> {
        self.get_mut(key)
    }

    /// Sets the value of a key, and returns the previous one.
    pub fn insert(&mut self, key: String, value: Value) -> Option<Value> {
        self.put(key.into(), value)
    }

    /// Like [`Map::insert`], without the allocation of a `String`.
    pub fn put(&mut self, key: JsonKey, value: Value) -> Option<Value> {
        let (place, is_new) = self.place(key);
        let previous = std::mem::replace(place, value);
        (!is_new).then_some(previous)
    }

    /// The place of a key, which may be missing.
    pub fn entry(&mut self, key: impl Into<JsonKey>) -> MapEntry<'_> {
        MapEntry {
            map: self,
            key: key.into(),
        }
    }

    /// Removes a key, and returns its value. If there is none, the map stays shared.
    pub fn remove(&mut self, key: &str) -> Option<Value> {
        let at = self.position(key)?;

        match self.without_text(0) {
            MapRepr::Few(few) => Some(few.remove(at)),
            MapRepr::Many(all) => Arc::make_mut(all).remove(key),
            _ => None,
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
        match self.without_text(0) {
            MapRepr::Few(few) => few.retain(keeps),
            MapRepr::Many(all) => Arc::make_mut(all).retain(|key, value| keeps(key, value)),
            _ => {}
        }
    }

    /// The members in the order of their keys.
    #[inline]
    pub fn members(&self) -> MemberIter<'_> {
        match self.parsed() {
            MapRepr::Few(few) => MemberIter::Few(few.members().iter()),
            MapRepr::Many(all) => MemberIter::Many(all.iter()),
            _ => MemberIter::Few([].iter()),
        }
    }

    /// Like [`Map::members`], with the keys as strings.
    #[inline]
    pub fn iter(&self) -> Iter<'_> {
        Iter(self.members())
    }

    /// The members in the order of their keys, for changes.
    pub fn iter_mut(&mut self) -> IterMut<'_> {
        match self.without_text(0) {
            MapRepr::Few(few) => IterMut::Few(few.members_mut().iter_mut()),
            MapRepr::Many(all) => IterMut::Many(Arc::make_mut(all).iter_mut()),
            _ => IterMut::Few([].iter_mut()),
        }
    }

    /// The keys in their order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &String> + ExactSizeIterator + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// The values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Value> + ExactSizeIterator + Clone {
        self.members().map(|(_, value)| value)
    }

    /// The values in the order of their keys, for changes.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|(_, value)| value)
    }

    fn into_members(mut self) -> Vec<(JsonKey, Value)> {
        match std::mem::take(self.without_text(0)) {
            MapRepr::Few(mut few) => few.take_members(),
            MapRepr::Many(all) => Arc::unwrap_or_clone(all).into_iter().collect(),
            _ => Vec::new(),
        }
    }

    /// The form that has the members. It is not lazy.
    #[inline]
    fn parsed(&self) -> &MapRepr {
        if let MapRepr::Lazy(lazy) = &self.0 {
            &lazy.members().0
        } else {
            &self.0
        }
    }

    /// The same for a change.
    #[inline]
    fn without_text(&mut self, spare: usize) -> &mut MapRepr {
        if let MapRepr::Lazy(lazy) = &mut self.0 {
            *self = lazy.take_members(spare);
        }

        &mut self.0
    }

    /// The position of a key in the array, or zero if it is in a B-tree.
    fn position(&self, key: &str) -> Option<usize> {
        match self.parsed() {
            MapRepr::Few(few) => few.position(key),
            MapRepr::Many(all) => all.contains_key(key).then_some(0),
            _ => None,
        }
    }

    /// The value of a key, and whether it has just been added as null.
    fn place(&mut self, key: JsonKey) -> (&mut Value, bool) {
        let form = self.without_text(1);

        match form {
            MapRepr::None => *form = MapRepr::Few(SmallMap::with_capacity(3)),
            MapRepr::Few(few) if few.len() == FEW_MAX && few.find_key(&key).is_none() => {
                *form = many(few.take_members());
            }
            _ => {}
        }

        match form {
            MapRepr::Few(few) => few.place(key),
            MapRepr::Many(all) => {
                let entry = Arc::make_mut(all).entry(key);
                let is_new = matches!(entry, btree_map::Entry::Vacant(_));
                (entry.or_default(), is_new)
            }
            _ => unreachable!("the map has got places"),
        }
    }
}

fn many(members: Vec<MapMember>) -> MapRepr {
    MapRepr::Many(Arc::new(members.into_iter().collect()))
}

impl<'a> MapEntry<'a> {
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
        match (&self.0, &other.0) {
            _ if self.is_shared_with(other) => true,
            _ if self.len() != other.len() => false,
            (MapRepr::Lazy(lazy), _) => lazy.equals(other),
            (_, MapRepr::Lazy(lazy)) => lazy.equals(self),
            (MapRepr::Few(one), MapRepr::Few(other)) => one.members() == other.members(),
            _ => self.members().eq(other.members()),
        }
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
