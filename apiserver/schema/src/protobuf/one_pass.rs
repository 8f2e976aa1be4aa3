//! The source of [`crate::decode::one_pass`] for messages whose fields are in the order of their numbers, as encoders write them.

use json_tree::JsonKey;

use super::message::{
    self, Cardinality, FieldDescriptor, FieldSlot, FieldType, MessageDescriptor, MessageLayout,
};
use super::scalar;
use super::wire::{WireReader, WireValue};
use crate::Tree;
use crate::decode::one_pass::{self, ConformedObject, DefaultsMode, ObjectAssembler, OpenStruct};
use crate::node::{Schema, SchemaShape, StructSchema};

/// The general steps count the name of a field, which is not in the input, and can count its map again.
const FIELD_WEIGHT: usize = 3;

/// Decodes the message of a built-in kind, conforms it and sets the defaults of the schema. Returns `None` if anything is
/// unusual; [`super::decode`] and the general steps then have the result or the error.
pub fn ordinary(schema: &Schema, bytes: &[u8]) -> Option<ConformedObject> {
    let mut assembly = ObjectAssembler::new(DefaultsMode::Set, bytes.len())?;

    let tree = structure(
        &mut assembly,
        Some(message::of_definition(schema.release, &schema.name)?),
        schema,
        bytes,
    )?;

    assembly.finish(tree)
}

/// A message without fields has no rows in the table.
fn structure(
    assembly: &mut ObjectAssembler,
    message: Option<&'static MessageDescriptor>,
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
    assembly: &mut ObjectAssembler,
    (open, inner): (&mut OpenStruct<'_>, &StructSchema),
    (message, slots): (&'static MessageDescriptor, &[FieldSlot]),
    bytes: &[u8],
) -> Option<()> {
    let mut reader = WireReader::new(bytes, message.name);
    let mut at = 0;
    let mut last = 0;

    while let Some((number, value)) = reader.field().ok()? {
        if std::mem::replace(&mut last, number) > number {
            return None;
        }

        assembly.count(FIELD_WEIGHT)?;

        while message.fields.get(at).is_some_and(|field| field.number < number) {
            at += 1;
        }

        // Clients of other releases write fields that the table lacks.
        let Some(field) = message.fields.get(at).filter(|field| field.number == number) else {
            continue;
        };

        match (&slots[at], value) {
            (&FieldSlot::Member { position, omitted }, _) => {
                open.claim(position)?;

                if omitted != Some(value) {
                    let member = member(assembly, field, &inner.fields[position].child, value, &mut reader)?;
                    assembly.set(open, position, member)?;
                }
            }
            (FieldSlot::Inline(part, slots), WireValue::Bytes(bytes)) => {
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
    assembly: &mut ObjectAssembler,
    field: &FieldDescriptor,
    schema: &Schema,
    first: WireValue<'a>,
    reader: &mut WireReader<'a>,
) -> Option<Tree> {
    let mut next = Some(first);

    match (field.cardinality, &schema.shape) {
        (Cardinality::One, _) => single(assembly, field, schema, first),
        (Cardinality::List, SchemaShape::List(list)) => {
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
        (Cardinality::Map, SchemaShape::Map(map)) => {
            let open = assembly.open_map()?;

            while let Some(value) = next {
                assembly.count(1)?;
                let (key, value) = entry(value)?;
                let value = single(assembly, field, &map.value, value).filter(|value| !value.is_null())?;
                assembly.put(JsonKey::from(key), value);
                next = reader.repetition(field.number);
            }

            assembly.close_map(open)
        }
        _ => None,
    }
}

fn entry(entry: WireValue<'_>) -> Option<(&str, WireValue<'_>)> {
    let WireValue::Bytes(bytes) = entry else {
        return None;
    };

    let mut reader = WireReader::new(bytes, "");

    match (reader.field().ok()?, reader.field().ok()?, reader.field().ok()?) {
        (Some((1, WireValue::Bytes(key))), Some((2, value)), None) => {
            Some((std::str::from_utf8(key).ok()?, value))
        }
        _ => None,
    }
}

/// Returns null for a time or a raw value that is not set.
fn single(
    assembly: &mut ObjectAssembler,
    field: &FieldDescriptor,
    schema: &Schema,
    value: WireValue<'_>,
) -> Option<Tree> {
    match (field.ty, &schema.shape, value) {
        (FieldType::String, SchemaShape::String, WireValue::Bytes(bytes)) => {
            Some(Tree::String(std::str::from_utf8(bytes).ok()?.to_owned()))
        }
        (FieldType::Message(link), _, WireValue::Bytes(bytes)) => {
            structure(assembly, link.get(), schema, bytes)
        }
        (FieldType::RawJson, SchemaShape::Any | SchemaShape::Embedded, WireValue::Bytes(bytes)) => {
            match scalar::only_field(bytes, 1, "").ok()? {
                Some(WireValue::Bytes(text)) => assembly.untyped(text),
                _ => Some(Tree::Null),
            }
        }
        (FieldType::Message(_) | FieldType::RawJson | FieldType::Either(..), ..) => None,
        (ty, shape, _) => match scalar::decode(ty, value, "", "").ok()? {
            None | Some(Tree::Null) => Some(Tree::Null),
            Some(tree) if is_canonical(ty, shape) => Some(tree),
            Some(tree) => one_pass::scalar(schema, tree),
        },
    }
}

/// Whether the decoder of a type prints the form that a shape requires.
fn is_canonical(ty: FieldType, shape: &SchemaShape) -> bool {
    matches!(
        (ty, shape),
        (FieldType::Bytes, SchemaShape::Bytes)
            | (FieldType::Time, SchemaShape::Time)
            | (FieldType::MicroTime, SchemaShape::MicroTime)
    )
}

fn layout(message: &'static MessageDescriptor, schema: &Schema) -> Option<MessageLayout> {
    let schema = crate::definition_in(schema.release, &schema.name)?;

    Some(MessageLayout {
        schema,
        slots: slots(message, schema.as_struct()?),
    })
}

fn slots(message: &'static MessageDescriptor, inner: &StructSchema) -> Box<[FieldSlot]> {
    let slot = |field: &FieldDescriptor| {
        if let (Cardinality::Inline, FieldType::Message(link)) = (field.cardinality, field.ty) {
            return link.get().map(|part| FieldSlot::Inline(part, slots(part, inner)));
        }

        let position = inner.position(field.name)?;
        let member = &inner.fields[position];
        let is_omitted = member.omission.omit_empty && !member.omission.pointer;

        let omitted = match (field.ty, field.cardinality) {
            (FieldType::String, Cardinality::One) if matches!(member.child.shape, SchemaShape::String) => {
                Some(WireValue::Bytes(&[]))
            }
            (FieldType::Bool, Cardinality::One) if matches!(member.child.shape, SchemaShape::Boolean) => {
                Some(WireValue::Varint(0))
            }
            _ => None,
        };

        Some(FieldSlot::Member {
            position,
            omitted: omitted.filter(|_| is_omitted),
        })
    };

    message
        .fields
        .iter()
        .map(|field| slot(field).unwrap_or(FieldSlot::Unusual))
        .collect()
}
