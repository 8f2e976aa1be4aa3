//! `tree["name"]` and `tree[0]`. A missing part reads as null. A write adds a missing member, turns null into a map, and panics
//! for a value of another type or a missing item.

use std::ops;

use crate::{Map, Value};

/// A key of a map, or a position in a list.
pub trait Index {
    /// The part of a value.
    fn find<'a>(&self, parent: &'a Value) -> Option<&'a Value>;
    /// The part of a value, for a change.
    fn find_mut<'a>(&self, parent: &'a mut Value) -> Option<&'a mut Value>;
    /// The place for a write.
    fn place<'a>(&self, parent: &'a mut Value) -> &'a mut Value;
}

impl Index for str {
    fn find<'a>(&self, parent: &'a Value) -> Option<&'a Value> {
        parent.as_object()?.get(self)
    }

    fn find_mut<'a>(&self, parent: &'a mut Value) -> Option<&'a mut Value> {
        parent.as_object_mut()?.get_mut(self)
    }

    fn place<'a>(&self, parent: &'a mut Value) -> &'a mut Value {
        if parent.is_null() {
            *parent = Map::new().into();
        }
        let Value::Object(members) = parent else { panic!("cannot set {self:?} in a value that is no map") };
        members.entry(self).or_insert(Value::Null)
    }
}

impl Index for usize {
    fn find<'a>(&self, parent: &'a Value) -> Option<&'a Value> {
        parent.as_array()?.get(*self)
    }

    fn find_mut<'a>(&self, parent: &'a mut Value) -> Option<&'a mut Value> {
        parent.as_array_mut()?.get_mut(*self)
    }

    fn place<'a>(&self, parent: &'a mut Value) -> &'a mut Value {
        self.find_mut(parent).unwrap_or_else(|| panic!("cannot set item {self}, which does not exist"))
    }
}

/// The methods of a type that points to an index.
macro_rules! forward {
    () => {
        fn find<'a>(&self, parent: &'a Value) -> Option<&'a Value> {
            Index::find(&**self, parent)
        }

        fn find_mut<'a>(&self, parent: &'a mut Value) -> Option<&'a mut Value> {
            Index::find_mut(&**self, parent)
        }

        fn place<'a>(&self, parent: &'a mut Value) -> &'a mut Value {
            Index::place(&**self, parent)
        }
    };
}

impl Index for String {
    forward!();
}

impl<T: Index + ?Sized> Index for &T {
    forward!();
}

impl<I: Index> ops::Index<I> for Value {
    type Output = Value;

    fn index(&self, index: I) -> &Value {
        index.find(self).unwrap_or(&Value::Null)
    }
}

impl<I: Index> ops::IndexMut<I> for Value {
    fn index_mut(&mut self, index: I) -> &mut Value {
        index.place(self)
    }
}

impl ops::Index<&str> for Map {
    type Output = Value;

    fn index(&self, key: &str) -> &Value {
        self.get(key).unwrap_or_else(|| panic!("the map has no key {key:?}"))
    }
}
