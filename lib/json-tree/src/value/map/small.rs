//! The members of a small map, in one sorted array that clones share.

use std::sync::Arc;

use super::MapMember;
use crate::key::KeyPrefix;
use crate::{JsonKey, Value};

/// Number of members in an array. A larger map is a B-tree, so that no order of insertions takes quadratic time.
pub(super) const FEW_MAX: usize = 32;

/// The content of a free place.
const FREE: MapMember = (JsonKey::NONE, Value::Null);

#[derive(Clone)]
pub(super) struct SmallMap {
    places: Arc<[MapMember]>,
    /// The [bits](Head::bit) of all keys that were ever added. Most lookups are for absent fields, and end here.
    filter: u32,
    /// The number of places in use, which come first.
    used: u16,
    /// Its unused values distinguish the forms of a map, which so stays at 24 bytes.
    _niche: bool,
}

impl SmallMap {
    /// Takes up to [`FEW_MAX`] members whose keys ascend.
    #[inline]
    pub(super) fn from_fn(count: usize, spare: usize, mut next: impl FnMut() -> MapMember) -> Self {
        // An array is collected without a copy only from an iterator whose length the standard library trusts.
        let places = 0..count.saturating_add(spare).min(FEW_MAX);

        Self::of(
            places.map(|at| if at < count { next() } else { FREE }).collect(),
            count,
        )
    }

    pub(super) fn with_capacity(places: usize) -> Self {
        Self::from_fn(0, places, || FREE)
    }

    fn of(places: Arc<[MapMember]>, used: usize) -> Self {
        let members = &places[..used];

        debug_assert!(
            members.is_sorted_by(|one, next| one.0 < next.0),
            "the keys do not ascend"
        );

        let filter = members
            .iter()
            .fold(0, |filter, (key, _)| filter | key.head().bit());

        Self {
            places,
            filter,
            used: used as u16,
            _niche: false,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        usize::from(self.used)
    }

    #[inline]
    pub(super) fn is_shared_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.places, &other.places)
    }

    #[inline]
    pub(super) fn members(&self) -> &[MapMember] {
        &self.places[..self.len().min(self.places.len())]
    }

    pub(super) fn members_mut(&mut self) -> &mut [MapMember] {
        let used = self.len();
        &mut Arc::make_mut(&mut self.places)[..used]
    }

    pub(super) fn take_members(&mut self) -> Vec<MapMember> {
        let members = self.members_mut().iter_mut().map(take).collect();
        self.used = 0;
        members
    }

    #[inline]
    pub(super) fn find(&self, key: &str) -> Option<&MapMember> {
        let head = KeyPrefix::of(key.as_bytes());

        self.candidates(head)?
            .find(|(own, _)| own.head() == head && own.continues_as(key.as_bytes()))
    }

    #[inline]
    pub(super) fn position(&self, key: &str) -> Option<usize> {
        let head = KeyPrefix::of(key.as_bytes());

        self.candidates(head)?
            .position(|(own, _)| own.head() == head && own.continues_as(key.as_bytes()))
    }

    #[inline]
    pub(super) fn find_key(&self, key: &JsonKey) -> Option<&MapMember> {
        let head = key.head();

        self.candidates(head)?
            .find(|(own, _)| own.head() == head && own == key)
    }

    /// The value of the first name in a path with dots, and the length of that name, which has this head.
    #[inline]
    pub(super) fn find_first_of(&self, head: KeyPrefix, path: &[u8]) -> Option<(&Value, usize)> {
        let mut alike = self.candidates(head)?.filter(|(own, _)| own.head() == head);
        alike.find_map(|(own, value)| Some((value, own.length_in(path)?)))
    }

    /// Whether it is certain that no key has this head.
    #[inline]
    pub(super) fn lacks(&self, head: KeyPrefix) -> bool {
        self.filter & head.bit() == 0
    }

    #[inline]
    fn candidates(&self, head: KeyPrefix) -> Option<std::slice::Iter<'_, MapMember>> {
        (!self.lacks(head)).then(|| self.members().iter())
    }

    /// The value of a key, and whether it has just been added as null. A new key must not exceed [`FEW_MAX`].
    pub(super) fn place(&mut self, key: JsonKey) -> (&mut Value, bool) {
        // Most keys are added in their order.
        let found = match self.members() {
            all @ [.., last] if last.0 < key => Err(all.len()),
            all => all.binary_search_by(|member| member.0.cmp(&key)),
        };

        let at = match found {
            Ok(at) => return (&mut self.members_mut()[at].1, false),
            Err(at) => at,
        };

        if self.len() == self.places.len() {
            self.grow();
        }

        self.used += 1;
        self.filter |= key.head().bit();
        let rest = &mut self.members_mut()[at..];

        if rest.len() > 1 {
            rest.rotate_right(1);
        }

        rest[0].0 = key;
        (&mut rest[0].1, true)
    }

    fn grow(&mut self) {
        let free = (0..(self.len() / 2 + 3).min(FEW_MAX - self.len())).map(|_| FREE);

        self.places = match Arc::get_mut(&mut self.places) {
            Some(own) => own.iter_mut().map(take).chain(free).collect(),
            None => self.places.iter().cloned().chain(free).collect(),
        };
    }

    pub(super) fn remove(&mut self, at: usize) -> Value {
        let rest = &mut self.members_mut()[at..];
        let (_, value) = take(&mut rest[0]);
        rest.rotate_left(1);
        self.used -= 1;
        value
    }

    pub(super) fn retain(&mut self, keeps: &mut dyn FnMut(&String, &mut Value) -> bool) {
        let places = Arc::make_mut(&mut self.places);
        let mut at = 0;

        // The map is valid after each step, in case `keeps` panics.
        while let rest @ [_, ..] = &mut places[at..usize::from(self.used)] {
            if keeps(&rest[0].0, &mut rest[0].1) {
                at += 1;
            } else {
                rest[0] = FREE;
                rest.rotate_left(1);
                self.used -= 1;
            }
        }
    }
}

fn take(member: &mut MapMember) -> MapMember {
    std::mem::replace(member, FREE)
}
