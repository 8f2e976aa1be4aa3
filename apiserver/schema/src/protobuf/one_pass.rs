//! The source of [`crate::decode::one_pass`] for messages whose fields are in the order of their numbers, as encoders write them.

use json_tree::Key;

use super::message::{self, Cardinality, Field, Layout, Message, Slot, Type};
use super::scalar;
use super::wire::{Reader, Value};
use crate::Tree;
use crate::decode::one_pass::{self, Assembly, Defaults, OpenStruct, Ordinary};
use crate::node::{Schema, Shape, Struct};

/// The general steps count the name of a field, which is not in the input, and can count its map again.
const FIELD_WEIGHT: usize = 3;

/// Decodes the message of a built-in kind, conforms it and sets the defaults of the schema. Returns `None` if anything is
/// unusual; [`super::decode`] and the general steps then have the result or the error.
pub fn ordinary(schema: &Schema, bytes: &[u8]) -> Option<Ordinary> {
    let mut assembly = Assembly::new(Defaults::Set, bytes.len())?;
    let tree = structure(&mut assembly, Some(message::of_definition(&schema.name)?), schema, bytes)?;
    assembly.finish(tree)
}

/// A message without fields has no rows in the table.
fn structure(
    assembly: &mut Assembly,
    message: Option<&'static Message>,
    schema: &Schema,
    bytes: &[u8],
) -> Option<Tree> {
    let inner = schema.as_struct()?;
    let mut open = assembly.open_struct(inner)?;
    if let Some(message) = message {
        let layout = message.layout.get_or_init(|| layout(message, schema)).as_ref()?;
        if !std::ptr::eq(layout.schema, schema) {
            return None;
        }
        fields(assembly, (&mut open, inner), (message, &layout.slots), bytes)?;
    }
    Some(assembly.close_struct(schema, &mut open))
}

fn fields(
    assembly: &mut Assembly,
    (open, inner): (&mut OpenStruct<'_>, &Struct),
    (message, slots): (&'static Message, &[Slot]),
    bytes: &[u8],
) -> Option<()> {
    let mut reader = Reader::new(bytes, message.name);
    let (mut at, mut last) = (0, 0);
    while let Some((number, value)) = reader.field().ok()? {
        if std::mem::replace(&mut last, number) > number {
            return None;
        }
        assembly.count(FIELD_WEIGHT)?;
        while message.fields.get(at).is_some_and(|field| field.number < number) {
            at += 1;
        }
        // Clients of other releases write fields that the table lacks.
        let Some(field) = message.fields.get(at).filter(|field| field.number == number) else { continue };
        match (&slots[at], value) {
            (&Slot::Member { position, omitted }, _) => {
                open.claim(position)?;
                if omitted != Some(value) {
                    let member = member(assembly, field, &inner.fields[position].child, value, &mut reader)?;
                    assembly.set(open, position, member)?;
                }
            }
            (Slot::Inline(part, slots), Value::Bytes(bytes)) => {
                assembly.enter()?;
                fields(assembly, (open, inner), (part, slots), bytes)?;
                assembly.leave();
            }
            _ => return None,
        }
    }
    Some(())
}

/// Reads a field that begins with `first`. The further items of a list or a map follow in `reader`.
fn member<'a>(
    assembly: &mut Assembly,
    field: &Field,
    schema: &Schema,
    first: Value<'a>,
    reader: &mut Reader<'a>,
) -> Option<Tree> {
    let mut next = Some(first);
    match (field.cardinality, &schema.shape) {
        (Cardinality::One, _) => single(assembly, field, schema, first),
        (Cardinality::List, Shape::List(list)) => {
            assembly.enter()?;
            let mut items = Vec::new();
            while let Some(value) = next {
                assembly.count(1)?;
                items.push(single(assembly, field, &list.item, value).filter(|item| !item.is_null())?);
                next = reader.repetition(field.number);
            }
            assembly.leave();
            Some(Tree::Array(items))
        }
        (Cardinality::Map, Shape::Map(map)) => {
            let open = assembly.open_map()?;
            while let Some(value) = next {
                assembly.count(1)?;
                let (key, value) = entry(value)?;
                let value = single(assembly, field, &map.value, value).filter(|value| !value.is_null())?;
                assembly.put(Key::from(key), value);
                next = reader.repetition(field.number);
            }
            assembly.close_map(open)
        }
        _ => None,
    }
}

fn entry(entry: Value<'_>) -> Option<(&str, Value<'_>)> {
    let Value::Bytes(bytes) = entry else { return None };
    let mut reader = Reader::new(bytes, "");
    match (reader.field().ok()?, reader.field().ok()?, reader.field().ok()?) {
        (Some((1, Value::Bytes(key))), Some((2, value)), None) => {
            Some((std::str::from_utf8(key).ok()?, value))
        }
        _ => None,
    }
}

/// Returns null for a time or a raw value that is not set.
fn single(assembly: &mut Assembly, field: &Field, schema: &Schema, value: Value<'_>) -> Option<Tree> {
    match (field.ty, &schema.shape, value) {
        (Type::String, Shape::String, Value::Bytes(bytes)) => {
            Some(Tree::String(std::str::from_utf8(bytes).ok()?.to_owned()))
        }
        (Type::Message(link), _, Value::Bytes(bytes)) => structure(assembly, link.get(), schema, bytes),
        (Type::RawJson, Shape::Any | Shape::Embedded, Value::Bytes(bytes)) => {
            match scalar::only_field(bytes, 1, "").ok()? {
                Some(Value::Bytes(text)) => assembly.untyped(text),
                _ => Some(Tree::Null),
            }
        }
        (Type::Message(_) | Type::RawJson | Type::Either(..), ..) => None,
        (ty, shape, _) => match scalar::decode(ty, value, "", "").ok()? {
            None | Some(Tree::Null) => Some(Tree::Null),
            Some(tree) if is_canonical(ty, shape) => Some(tree),
            Some(tree) => one_pass::scalar(schema, tree),
        },
    }
}

/// Whether the decoder of a type prints the form that a shape requires.
fn is_canonical(ty: Type, shape: &Shape) -> bool {
    matches!(
        (ty, shape),
        (Type::Bytes, Shape::Bytes) | (Type::Time, Shape::Time) | (Type::MicroTime, Shape::MicroTime)
    )
}

fn layout(message: &'static Message, schema: &Schema) -> Option<Layout> {
    let schema = crate::definition(&schema.name)?;
    Some(Layout { schema, slots: slots(message, schema.as_struct()?) })
}

fn slots(message: &'static Message, inner: &Struct) -> Box<[Slot]> {
    let slot = |field: &Field| {
        if let (Cardinality::Inline, Type::Message(link)) = (field.cardinality, field.ty) {
            return link.get().map(|part| Slot::Inline(part, slots(part, inner)));
        }
        let position = inner.position(field.name)?;
        let member = &inner.fields[position];
        let is_omitted = member.omission.omit_empty && !member.omission.pointer;
        let omitted = match (field.ty, field.cardinality) {
            (Type::String, Cardinality::One) if matches!(member.child.shape, Shape::String) => {
                Some(Value::Bytes(&[]))
            }
            (Type::Bool, Cardinality::One) if matches!(member.child.shape, Shape::Boolean) => {
                Some(Value::Varint(0))
            }
            _ => None,
        };
        Some(Slot::Member { position, omitted: omitted.filter(|_| is_omitted) })
    };
    message.fields.iter().map(|field| slot(field).unwrap_or(Slot::Unusual)).collect()
}
