//! `tree["name"]` and `tree[0]`. A missing part reads as null. A write adds a missing member, turns null into a map, and panics
//! for a value of another type or a missing item. The methods `get` and `pointer` return `None` for a missing part.

use std::ops;

use crate::{Map, Value};

/// A key of a map, or a position in a list.
pub trait ValueIndex {
    /// The part of a value.
    fn find<'a>(&self, parent: &'a Value) -> Option<&'a Value>;
    /// The part of a value, for a change.
    fn find_mut<'a>(&self, parent: &'a mut Value) -> Option<&'a mut Value>;
    /// The place for a write.
    fn place<'a>(&self, parent: &'a mut Value) -> &'a mut Value;
}

impl Value {
    /// A member of a map, or an item of a list.
    pub fn get(&self, index: impl ValueIndex) -> Option<&Value> {
        index.find(self)
    }

    /// Like [`Value::get`], for a change.
    pub fn get_mut(&mut self, index: impl ValueIndex) -> Option<&mut Value> {
        index.find_mut(self)
    }

    /// The value at a path of keys with dots between them, such as `spec.nodeName`.
    pub fn at(&self, path: &str) -> Option<&Value> {
        self.as_object()?.at(path.as_bytes())
    }

    /// The value at a JSON pointer (RFC 6901).
    pub fn pointer(&self, pointer: &str) -> Option<&Value> {
        steps(pointer)?.try_fold(self, |parent, step| match parent {
            Self::Array(items) => items.get(position(&step)?),
            _ => parent.get(&*step),
        })
    }

    /// Like [`Value::pointer`], for a change.
    pub fn pointer_mut(&mut self, pointer: &str) -> Option<&mut Value> {
        steps(pointer)?.try_fold(self, |parent, step| match parent {
            Self::Array(items) => items.get_mut(position(&step)?),
            _ => parent.get_mut(&*step),
        })
    }
}

impl ValueIndex for str {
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

        let Value::Object(members) = parent else {
            panic!("cannot set {self:?} in a value that is no map")
        };

        members.entry(self).or_insert(Value::Null)
    }
}

impl ValueIndex for usize {
    fn find<'a>(&self, parent: &'a Value) -> Option<&'a Value> {
        parent.as_array()?.get(*self)
    }

    fn find_mut<'a>(&self, parent: &'a mut Value) -> Option<&'a mut Value> {
        parent.as_array_mut()?.get_mut(*self)
    }

    fn place<'a>(&self, parent: &'a mut Value) -> &'a mut Value {
        self.find_mut(parent)
            .unwrap_or_else(|| panic!("cannot set item {self}, which does not exist"))
    }
}

/// The methods of a type that points to an index.
macro_rules! forward {
    () => {
        fn find<'a>(&self, parent: &'a Value) -> Option<&'a Value> {
            ValueIndex::find(&**self, parent)
        }

        fn find_mut<'a>(&self, parent: &'a mut Value) -> Option<&'a mut Value> {
            ValueIndex::find_mut(&**self, parent)
        }

        fn place<'a>(&self, parent: &'a mut Value) -> &'a mut Value {
            ValueIndex::place(&**self, parent)
        }
    };
}

impl ValueIndex for String {
    forward!();
}

impl<T: ValueIndex + ?Sized> ValueIndex for &T {
    forward!();
}

impl<I: ValueIndex> ops::Index<I> for Value {
    type Output = Value;

    fn index(&self, index: I) -> &Value {
        index.find(self).unwrap_or(&Value::Null)
    }
}

impl<I: ValueIndex> ops::IndexMut<I> for Value {
    fn index_mut(&mut self, index: I) -> &mut Value {
        index.place(self)
    }
}

impl ops::Index<&str> for Map {
    type Output = Value;

    fn index(&self, key: &str) -> &Value {
        self.get(key)
            .unwrap_or_else(|| panic!("the map has no key {key:?}"))
    }
}

fn steps(pointer: &str) -> Option<impl Iterator<Item = std::borrow::Cow<'_, str>>> {
    let mut steps = pointer.split('/');
    steps.next().filter(|before| before.is_empty())?;

    Some(steps.map(|step| {
        if step.contains('~') {
            step.replace("~1", "/").replace("~0", "~").into()
        } else {
            step.into()
        }
    }))
}

/// A position in a list has no sign and no leading zero.
fn position(step: &str) -> Option<usize> {
    step.parse()
        .ok()
        .filter(|_| step == "0" || !step.starts_with(['0', '+']))
}
