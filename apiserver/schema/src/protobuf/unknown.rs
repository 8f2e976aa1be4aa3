//! Finds the fields that decoding ignores, for a caller that must not lose data.

use std::collections::BTreeSet;

use k8s::tables::ApiRelease;

use super::decode::DEPTH_MAX;
use super::message::{self, Cardinality, FieldType, MessageDescriptor};
use super::wire::{WireReader, WireValue};

/// The number of paths that one object reports. No release has removed this many fields of a kind.
const PATHS_MAX: usize = 32;

/// The fields of a decodable message whose numbers are not in the table, as paths such as `spec.containers.#99`. Zero values
/// do not count, because Go writes them for fields that are not set.
pub fn unknown_fields(definition: &str, bytes: &[u8]) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();

    search(
        message::of_definition(ApiRelease::Served, definition),
        bytes,
        &mut Vec::new(),
        &mut paths,
    );

    paths
}

/// A message without fields has no rows in the table. `above` has an empty name for each inlined message.
fn search(
    message: Option<&MessageDescriptor>,
    bytes: &[u8],
    above: &mut Vec<&str>,
    paths: &mut BTreeSet<String>,
) {
    let known = message.map_or(&[][..], |message| &message.fields);

    for (number, value) in fields(bytes) {
        if above.len() > DEPTH_MAX || paths.len() >= PATHS_MAX {
            return;
        }

        let Ok(index) = known.binary_search_by_key(&number, |field| field.number) else {
            if !is_zero(value, above.len()) {
                let path: String = above
                    .iter()
                    .filter(|name| !name.is_empty())
                    .flat_map(|name| [*name, "."])
                    .collect();

                paths.insert(format!("{path}#{number}"));
            }

            continue;
        };

        let field = &known[index];

        let content = match (field.cardinality, field.ty, value) {
            (Cardinality::Map, FieldType::Message(_), WireValue::Bytes(entry)) => {
                fields(entry).find_map(|(number, value)| (number == 2).then_some(value))
            }
            _ => Some(value),
        };

        if let (FieldType::Message(link), Some(WireValue::Bytes(inner))) = (field.ty, content) {
            above.push(if field.cardinality == Cardinality::Inline {
                ""
            } else {
                field.name
            });

            search(link.get(), inner, above, paths);
            above.pop();
        }
    }
}

fn fields(bytes: &[u8]) -> impl Iterator<Item = (u32, WireValue<'_>)> {
    let mut reader = WireReader::new(bytes, "");
    std::iter::from_fn(move || reader.field().ok().flatten())
}

/// Whether a value is zero, empty, or a message of such values.
fn is_zero(value: WireValue<'_>, depth: usize) -> bool {
    let WireValue::Bytes(bytes) = value else {
        return matches!(value, WireValue::Varint(0) | WireValue::Fixed64(0));
    };

    let mut reader = WireReader::new(bytes, "");

    std::iter::from_fn(|| reader.field().transpose())
        .all(|field| field.is_ok_and(|(_, inner)| depth < DEPTH_MAX && is_zero(inner, depth + 1)))
}
