//! The iterators over the members of a map.

use std::collections::btree_map;
use std::{slice, vec};

use crate::value::map::MapMember;
use crate::{JsonKey, Map, Value};

/// See [`Map::members`].
#[derive(Clone)]
pub enum MemberIter<'a> {
    #[doc(hidden)]
    Few(slice::Iter<'a, MapMember>),
    #[doc(hidden)]
    Many(btree_map::Iter<'a, JsonKey, Value>),
}

/// See [`Map::iter_mut`].
pub enum IterMut<'a> {
    #[doc(hidden)]
    Few(slice::IterMut<'a, MapMember>),
    #[doc(hidden)]
    Many(btree_map::IterMut<'a, JsonKey, Value>),
}

/// See [`Map::iter`].
#[derive(Clone)]
pub struct Iter<'a>(pub(super) MemberIter<'a>);

/// The members of a map that is consumed.
pub type IntoIter = std::iter::Map<vec::IntoIter<MapMember>, fn(MapMember) -> (String, Value)>;

impl<'a> Iterator for MemberIter<'a> {
    type Item = (&'a JsonKey, &'a Value);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Few(rest) => rest.next().map(|(key, value)| (key, value)),
            Self::Many(rest) => next_of_many(rest),
        }
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Few(rest) => rest.size_hint(),
            Self::Many(rest) => rest.size_hint(),
        }
    }
}

/// Large maps are rare, so this code is not repeated in each loop of the program.
#[inline(never)]
fn next_of_many<'a>(rest: &mut btree_map::Iter<'a, JsonKey, Value>) -> Option<(&'a JsonKey, &'a Value)> {
    rest.next()
}

impl DoubleEndedIterator for MemberIter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Self::Few(rest) => rest.next_back().map(|(key, value)| (key, value)),
            Self::Many(rest) => rest.next_back(),
        }
    }
}

impl ExactSizeIterator for MemberIter<'_> {}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a String, &'a Value);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(key, value)| (&**key, value))
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|(key, value)| (&**key, value))
    }
}

impl ExactSizeIterator for Iter<'_> {}

impl<'a> Iterator for IterMut<'a> {
    type Item = (&'a String, &'a mut Value);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Few(rest) => rest.next().map(|(key, value)| (&**key, value)),
            Self::Many(rest) => rest.next().map(|(key, value)| (&**key, value)),
        }
    }
}

impl<'a> IntoIterator for &'a Map {
    type Item = (&'a String, &'a Value);
    type IntoIter = Iter<'a>;

    #[inline]
    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl<'a> IntoIterator for &'a mut Map {
    type Item = (&'a String, &'a mut Value);
    type IntoIter = IterMut<'a>;

    fn into_iter(self) -> IterMut<'a> {
        self.iter_mut()
    }
}

impl IntoIterator for Map {
    type Item = (String, Value);
    type IntoIter = IntoIter;

    fn into_iter(self) -> IntoIter {
        self.into_members()
            .into_iter()
            .map(|(key, value)| (key.into_string(), value))
    }
}
