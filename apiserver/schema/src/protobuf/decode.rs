//! Decodes protobuf messages.

use json_tree::{Map, Value as Tree};
use k8s::tables::ApiRelease;

use super::message::{
    self, Cardinality, FieldDescriptor, FieldType, MessageDescriptor, MessageRef, SchemaAlternative,
};
use super::wire::{WireReader, WireValue};
use super::{ProtobufError, scalar};
use crate::budget::{DOCUMENT, MAP, TreeBudget};

/// Maximum nesting depth of messages. The built-in kinds need about 20.
pub(super) const DEPTH_MAX: usize = 64;

/// Decodes the message of a definition (`io.k8s.api.core.v1.Pod`). The tree has no kind and no apiVersion, because
/// these are in the envelope.
///
/// # Errors
/// The table has no such message, or the bytes are malformed.
pub fn decode(definition: &str, bytes: &[u8]) -> Result<Tree, ProtobufError> {
    decode_in(ApiRelease::Served, definition, bytes)
}

/// Like [`decode`], with the fields of a release.
///
/// # Errors
/// The table has no such message, or the bytes are malformed.
pub fn decode_in(release: ApiRelease, definition: &str, bytes: &[u8]) -> Result<Tree, ProtobufError> {
    let message = message::of_definition(release, definition)
        .ok_or_else(|| ProtobufError::UnknownMessage(definition.to_owned()))?;

    let mut object = Map::new();

    read(
        message,
        bytes,
        &mut object,
        &mut Nesting {
            depth: 0,
            budget: &mut TreeBudget::new(DOCUMENT),
        },
    )?;

    let tree = Tree::Object(object);

    // Lists and raw JSON add levels that are no messages.
    DOCUMENT.check(&tree)?;
    Ok(tree)
}

/// The level of a message, and the budget of the whole document.
struct Nesting<'a> {
    depth: usize,
    budget: &'a mut TreeBudget,
}

impl Nesting<'_> {
    fn below(&mut self) -> Nesting<'_> {
        Nesting {
            depth: self.depth + 1,
            budget: self.budget,
        }
    }
}

fn read(
    message: &'static MessageDescriptor,
    bytes: &[u8],
    into: &mut Map,
    at: &mut Nesting<'_>,
) -> Result<(), ProtobufError> {
    if at.depth > DEPTH_MAX {
        return Err(ProtobufError::TooDeep);
    }

    let mut reader = WireReader::new(bytes, message.name);

    while let Some((number, value)) = reader.field()? {
        let Ok(index) = message.fields.binary_search_by_key(&number, |field| field.number) else {
            continue;
        };

        at.budget.spend(if into.is_empty() { MAP - 1 } else { 0 }, 0)?;
        take(message, &message.fields[index], value, into, at)?;
    }

    Ok(())
}

fn take(
    message: &'static MessageDescriptor,
    field: &FieldDescriptor,
    value: WireValue<'_>,
    into: &mut Map,
    at: &mut Nesting<'_>,
) -> Result<(), ProtobufError> {
    let malformed = ProtobufError::Malformed {
        message: message.name,
    };

    match field.cardinality {
        Cardinality::Inline => {
            let FieldType::Message(link) = field.ty else {
                return Err(malformed);
            };

            let WireValue::Bytes(bytes) = value else {
                return Err(malformed);
            };

            let inner = link.get().ok_or(malformed)?;
            read(inner, bytes, into, &mut at.below())
        }
        Cardinality::One => {
            if let Some(tree) = single(message, field, value, at)? {
                into.insert(field.name.to_owned(), tree);
            }

            Ok(())
        }
        Cardinality::List => {
            let item = single(message, field, value, at)?.unwrap_or(Tree::Null);

            match into.entry(field.name).or_insert_with(|| Tree::Array(Vec::new())) {
                Tree::Array(items) => items.push(item),
                _ => return Err(malformed),
            }

            Ok(())
        }
        Cardinality::WrappedList => {
            let WireValue::Bytes(bytes) = value else {
                return Err(malformed);
            };

            into.insert(
                field.name.to_owned(),
                Tree::Array(wrapped(message, field, bytes, at)?),
            );

            Ok(())
        }
        Cardinality::Map | Cardinality::MapOfWrappedLists => {
            let WireValue::Bytes(bytes) = value else {
                return Err(malformed);
            };

            let (key, tree) = entry(message, field, bytes, at)?;

            match into.entry(field.name).or_insert_with(|| Tree::Object(Map::new())) {
                Tree::Object(entries) => entries.insert(key, tree),
                _ => return Err(malformed),
            };

            Ok(())
        }
    }
}

fn single(
    message: &'static MessageDescriptor,
    field: &FieldDescriptor,
    value: WireValue<'_>,
    at: &mut Nesting<'_>,
) -> Result<Option<Tree>, ProtobufError> {
    let malformed = ProtobufError::Malformed {
        message: message.name,
    };

    match (field.ty, value) {
        (FieldType::Message(link), WireValue::Bytes(bytes)) => object(link, bytes, at).map(Some),
        (FieldType::Either(other, link), WireValue::Bytes(bytes)) => {
            either(message, field, (other, link), bytes, at).map(Some)
        }
        (FieldType::Message(_) | FieldType::Either(..), _) => Err(malformed),
        (ty, value) => {
            let scalar = scalar::decode(ty, value, message.name, field.name)?;
            at.budget.tree(scalar.as_ref().unwrap_or(&Tree::Null), at.depth)?;
            Ok(scalar)
        }
    }
}

fn object(link: &'static MessageRef, bytes: &[u8], at: &mut Nesting<'_>) -> Result<Tree, ProtobufError> {
    at.budget.spend(1, 0)?;
    let mut object = Map::new();

    // A message without fields has no rows in the table.
    if let Some(inner) = link.get() {
        read(inner, bytes, &mut object, &mut at.below())?;
    }

    Ok(Tree::Object(object))
}

/// Decodes a schema or its alternative. As in Go's output, a list with items takes precedence over the schema.
fn either(
    message: &'static MessageDescriptor,
    field: &FieldDescriptor,
    (other, link): (SchemaAlternative, &'static MessageRef),
    bytes: &[u8],
    at: &mut Nesting<'_>,
) -> Result<Tree, ProtobufError> {
    at.budget.spend(1, 0)?;
    let mut schema = None;
    let mut allows = false;
    let mut items = Vec::new();
    let mut reader = WireReader::new(bytes, message.name);

    while let Some((number, value)) = reader.field()? {
        match (other, number, value) {
            (SchemaAlternative::Bool, 1, WireValue::Varint(value)) => allows = value != 0,
            (SchemaAlternative::Texts, 2, WireValue::Bytes(bytes)) => {
                let text = std::str::from_utf8(bytes);

                let not_text = |_| ProtobufError::NotText {
                    message: message.name,
                    field: field.name,
                };

                at.budget.spend(1, 0)?;
                items.push(Tree::from(text.map_err(not_text)?));
            }
            (SchemaAlternative::Schemas, 2, WireValue::Bytes(bytes)) => items.push(object(link, bytes, at)?),
            (_, number, WireValue::Bytes(bytes)) if number == other.schema_number() => {
                schema = Some(object(link, bytes, at)?);
            }
            _ => {}
        }
    }

    let instead = if other == SchemaAlternative::Bool {
        Tree::Bool(allows)
    } else {
        Tree::Null
    };

    Ok(if items.is_empty() {
        schema.unwrap_or(instead)
    } else {
        Tree::Array(items)
    })
}

fn wrapped(
    message: &'static MessageDescriptor,
    field: &FieldDescriptor,
    bytes: &[u8],
    at: &mut Nesting<'_>,
) -> Result<Vec<Tree>, ProtobufError> {
    let mut items = Vec::new();
    let mut reader = WireReader::new(bytes, message.name);

    while let Some((number, value)) = reader.field()? {
        if number == 1 {
            items.push(single(message, field, value, at)?.unwrap_or(Tree::Null));
        }
    }

    Ok(items)
}

fn entry(
    message: &'static MessageDescriptor,
    field: &FieldDescriptor,
    bytes: &[u8],
    at: &mut Nesting<'_>,
) -> Result<(String, Tree), ProtobufError> {
    let mut key = String::new();
    let mut tree = None;
    let mut reader = WireReader::new(bytes, message.name);

    while let Some((number, value)) = reader.field()? {
        match (number, value) {
            (1, WireValue::Bytes(bytes)) => {
                let text = std::str::from_utf8(bytes);

                key = text
                    .map_err(|_| ProtobufError::NotText {
                        message: message.name,
                        field: field.name,
                    })?
                    .to_owned();
            }
            (2, WireValue::Bytes(bytes)) if field.cardinality == Cardinality::MapOfWrappedLists => {
                tree = Some(Tree::Array(wrapped(message, field, bytes, at)?));
            }
            (2, value) => tree = single(message, field, value, at)?,
            _ => {}
        }
    }

    Ok((key, tree.unwrap_or_else(|| empty(field))))
}

/// Returns the value of a map entry whose bytes are missing.
fn empty(field: &FieldDescriptor) -> Tree {
    match field.ty {
        FieldType::String | FieldType::Bytes => Tree::String(String::new()),
        FieldType::Message(_) => Tree::Object(Map::new()),
        _ => Tree::Null,
    }
}
