//! Conversions of Rust's types to values, and comparisons with them.

use std::borrow::Cow;

use serde_json::Number;

use crate::{JsonKey, Map, Value};

macro_rules! from {
    ($($source:ty),* => $make:expr) => {$(
        impl From<$source> for Value {
            fn from(source: $source) -> Self {
                $make(source.into())
            }
        }
    )*};
}

from!(bool => Value::Bool);
from!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize, Number => Value::Number);
from!(f32, f64 => double);
from!(&str, String, Cow<'_, str> => Value::String);
from!(Map => Value::Object);

/// JSON has neither infinity nor NaN.
fn double(number: f64) -> Value {
    Number::from_f64(number).map_or(Value::Null, Value::Number)
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(optional: Option<T>) -> Self {
        optional.map_or(Self::Null, Into::into)
    }
}

impl<T: Into<Value>> From<Vec<T>> for Value {
    fn from(items: Vec<T>) -> Self {
        items.into_iter().collect()
    }
}

impl<T: Into<Value>, const N: usize> From<[T; N]> for Value {
    fn from(items: [T; N]) -> Self {
        items.into_iter().collect()
    }
}

impl<T: Into<Value> + Clone> From<&[T]> for Value {
    fn from(items: &[T]) -> Self {
        items.iter().cloned().collect()
    }
}

impl<T: Into<Value>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }
}

impl<K: Into<JsonKey>, V: Into<Value>> FromIterator<(K, V)> for Value {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(members: I) -> Self {
        let mut map = Map::new();

        for (key, value) in members {
            map.put(key.into(), value.into());
        }

        map.into()
    }
}

macro_rules! equal {
    ($($plain:ty),* => |$value:ident, $other:ident| $test:expr) => {$(
        impl PartialEq<$plain> for Value {
            fn eq(&self, $other: &$plain) -> bool {
                let $value = self;
                $test
            }
        }

        impl PartialEq<Value> for $plain {
            fn eq(&self, value: &Value) -> bool {
                value == self
            }
        }
    )*};
}

equal!(str, &str, String => |value, text| matches!(value, Value::String(own) if own == text));
equal!(bool => |value, flag| value.as_bool() == Some(*flag));
equal!(i32, i64, u16, u32, u64, usize => |value, number| value.as_number() == Some(&Number::from(*number)));
equal!(f64 => |value, number| value.as_f64() == Some(*number));

macro_rules! equal_by_reference {
    ($($plain:ty),*) => {$(
        impl PartialEq<$plain> for &Value {
            fn eq(&self, other: &$plain) -> bool {
                **self == *other
            }
        }
    )*};
}

equal_by_reference!(bool, i32, i64, u16, u32, u64, usize, f64);
