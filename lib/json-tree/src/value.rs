//! A JSON value, and the access to its content.

pub(crate) mod index;
pub(crate) mod map;

use serde_json::Number;

use crate::Map;

/// A JSON value.
#[allow(missing_docs, reason = "the types of JSON")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
// With a tag of one byte, a value would be moved in many small pieces.
#[repr(u64)]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    Array(Vec<Value>),
    Object(Map),
}

/// Defines the test for a type, and the getter of its content.
macro_rules! getters {
    ($($is:ident, $get:ident -> $output:ty: $variant:ident($content:ident) => $result:expr;)*) => {$(
        /// The content, if the value has this type.
        #[inline]
        pub fn $get(&self) -> Option<$output> {
            if let Self::$variant($content) = self { $result } else { None }
        }

        /// Whether the value has this type.
        #[inline]
        pub fn $is(&self) -> bool {
            self.$get().is_some()
        }
    )*};
}

impl Value {
    getters! {
        is_boolean, as_bool -> bool: Bool(flag) => Some(*flag);
        is_number, as_number -> &Number: Number(number) => Some(number);
        is_i64, as_i64 -> i64: Number(number) => number.as_i64();
        is_u64, as_u64 -> u64: Number(number) => number.as_u64();
        is_string, as_str -> &str: String(text) => Some(text);
        is_array, as_array -> &Vec<Value>: Array(items) => Some(items);
        is_object, as_object -> &Map: Object(members) => Some(members);
    }

    /// Whether the value is null.
    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// Any number as a double.
    pub fn as_f64(&self) -> Option<f64> {
        self.as_number()?.as_f64()
    }

    /// Whether the value is a number that is kept as a double.
    pub fn is_f64(&self) -> bool {
        self.as_number().is_some_and(Number::is_f64)
    }

    /// The items of a list, for changes.
    #[inline]
    pub fn as_array_mut(&mut self) -> Option<&mut Vec<Value>> {
        if let Self::Array(items) = self {
            Some(items)
        } else {
            None
        }
    }

    /// The members of a map, for changes.
    #[inline]
    pub fn as_object_mut(&mut self) -> Option<&mut Map> {
        if let Self::Object(members) = self {
            Some(members)
        } else {
            None
        }
    }

    /// A copy that shares no map and keeps no text. A small part of a [lazy](crate::parse_lazily) tree then needs little memory.
    #[must_use]
    pub fn detached(&self) -> Value {
        match self {
            Self::Array(items) => Self::Array(items.iter().map(Self::detached).collect()),
            Self::Object(map) => Self::Object(Map::from_sorted(
                map.members().map(|(key, value)| (key.clone(), value.detached())),
                0,
            )),
            scalar => scalar.clone(),
        }
    }

    /// Returns the value, and leaves null in its place.
    pub fn take(&mut self) -> Value {
        std::mem::take(self)
    }
}
