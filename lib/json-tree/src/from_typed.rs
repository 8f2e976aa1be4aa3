//! Builds a tree from a typed value.

use serde::ser::{self, Error as _, Serialize};
use serde_json::{Error, Result};

use crate::{JsonKey, Map, Value};

/// The tree of a typed value.
///
/// # Errors
/// A map has a key that is no scalar, or the value refuses to be serialized.
pub fn to_value<T: Serialize>(typed: T) -> Result<Value> {
    typed.serialize(ValueSerializer)
}

impl Value {
    /// Like [`to_value`], for types that cannot fail.
    pub fn of<T: Serialize + ?Sized>(typed: &T) -> Value {
        typed
            .serialize(ValueSerializer)
            .expect("the type has a form in JSON")
    }
}

struct ValueSerializer;

/// The items of a list or the members of a map, which may be the content of a variant.
struct CompoundSerializer<T> {
    variant: Option<&'static str>,
    parts: Vec<T>,
}

type SeqSerializer = CompoundSerializer<Value>;
type MapSerializer = CompoundSerializer<(JsonKey, Value)>;

fn parts<T>(variant: Option<&'static str>, length: usize) -> Result<CompoundSerializer<T>> {
    Ok(CompoundSerializer {
        variant,
        parts: Vec::with_capacity(length),
    })
}

fn tagged(variant: Option<&str>, content: Value) -> Result<Value> {
    Ok(match variant {
        Some(variant) => Value::from_iter([(variant, content)]),
        None => content,
    })
}

macro_rules! scalars {
    ($($method:ident: $scalar:ty),*) => {$(
        fn $method(self, scalar: $scalar) -> Result<Value> {
            Ok(scalar.into())
        }
    )*};
}

impl ser::Serializer for ValueSerializer {
    type Ok = Value;
    type Error = Error;
    type SerializeSeq = SeqSerializer;
    type SerializeTuple = SeqSerializer;
    type SerializeTupleStruct = SeqSerializer;
    type SerializeTupleVariant = SeqSerializer;
    type SerializeMap = MapSerializer;
    type SerializeStruct = MapSerializer;
    type SerializeStructVariant = MapSerializer;

    scalars!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_f32: f32);
    scalars!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_f64: f64);
    scalars!(serialize_bool: bool, serialize_str: &str, serialize_bytes: &[u8]);

    fn serialize_i128(self, number: i128) -> Result<Value> {
        serde_json::Number::from_i128(number)
            .map(Value::Number)
            .ok_or_else(|| Error::custom("number out of range"))
    }

    fn serialize_u128(self, number: u128) -> Result<Value> {
        self.serialize_i128(number.try_into().unwrap_or(i128::MAX))
    }

    fn serialize_char(self, character: char) -> Result<Value> {
        Ok(character.to_string().into())
    }

    fn serialize_none(self) -> Result<Value> {
        Ok(Value::Null)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, content: &T) -> Result<Value> {
        content.serialize(self)
    }

    fn serialize_unit(self) -> Result<Value> {
        Ok(Value::Null)
    }

    fn serialize_unit_struct(self, _: &str) -> Result<Value> {
        Ok(Value::Null)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<Value> {
        Ok(variant.into())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, content: &T) -> Result<Value> {
        content.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        content: &T,
    ) -> Result<Value> {
        tagged(Some(variant), content.serialize(self)?)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<SeqSerializer> {
        parts(None, length.unwrap_or(0))
    }

    fn serialize_tuple(self, length: usize) -> Result<SeqSerializer> {
        parts(None, length)
    }

    fn serialize_tuple_struct(self, _: &str, length: usize) -> Result<SeqSerializer> {
        parts(None, length)
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<SeqSerializer> {
        parts(Some(variant), length)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<MapSerializer> {
        parts(None, length.unwrap_or(0))
    }

    fn serialize_struct(self, name: &str, length: usize) -> Result<MapSerializer> {
        if name.starts_with('$') {
            return Err(Error::custom("unparsed JSON cannot be a part of a tree"));
        }

        parts(None, length)
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        length: usize,
    ) -> Result<MapSerializer> {
        parts(Some(variant), length)
    }
}

macro_rules! lists {
    ($($form:ident: $method:ident),*) => {$(
        impl ser::$form for SeqSerializer {
            type Ok = Value;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<()> {
                item.serialize(ValueSerializer).map(|item| self.parts.push(item))
            }

            fn end(self) -> Result<Value> {
                tagged(self.variant, Value::Array(self.parts))
            }
        }
    )*};
}

lists!(SerializeSeq: serialize_element, SerializeTuple: serialize_element);
lists!(SerializeTupleStruct: serialize_field, SerializeTupleVariant: serialize_field);

macro_rules! structs {
    ($($form:ident),*) => {$(
        impl ser::$form for MapSerializer {
            type Ok = Value;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<()> {
                value.serialize(ValueSerializer).map(|value| self.parts.push((name.into(), value)))
            }

            fn end(self) -> Result<Value> {
                ser::SerializeMap::end(self)
            }
        }
    )*};
}

structs!(SerializeStruct, SerializeStructVariant);

impl ser::SerializeMap for MapSerializer {
    type Ok = Value;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<()> {
        key_of(key.serialize(ValueSerializer)?).map(|key| self.parts.push((key, Value::Null)))
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        self.parts.last_mut().expect("a value follows its key").1 = value.serialize(ValueSerializer)?;
        Ok(())
    }

    fn end(mut self) -> Result<Value> {
        tagged(self.variant, Map::split_off(&mut self.parts, 0).into())
    }
}

fn key_of(value: Value) -> Result<JsonKey> {
    match value {
        Value::String(text) => Ok(text.into()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string().into()),
        _ => Err(Error::custom("the key of a map is no scalar")),
    }
}
