//! Encodes OpenAPI documents in protobuf with the message definitions of the gnostic project.
//!
//! The tables in [`v2`] and [`v3`] describe the messages that the documents use. Keys that are not in a table are left
//! out. There is no decoder, because clients do not send such documents.
//!
//! Upstream: `github.com/google/gnostic-models/openapiv2`, `github.com/google/gnostic-models/openapiv3`.

mod v2;
mod v3;

use crate::protobuf::wire::{put_bytes, put_double, put_number};
use crate::{JsonObject, Tree};

/// Encodes an OpenAPI v2 document.
pub fn v2(document: &Tree) -> Vec<u8> {
    message(&v2::DOCUMENT, document)
}

/// Encodes an OpenAPI v3 document.
pub fn v3(document: &Tree) -> Vec<u8> {
    message(&v3::DOCUMENT, document)
}

/// A message for a JSON object. If `$ref` is a field and extensions have the number 31, `{"$ref": "#/a", "x-b": 1}`
/// becomes `1: "#/a", 31: {1: "x-b", 2: {2: "1"}}`.
struct GnosticMessage {
    /// The key, the number and the form of each field.
    fields: &'static [(&'static str, u32, ValueEncoding)],
    /// The number of the repeated pairs `{1: key, 2: value}` for keys that are not fields, and the form of their
    /// values.
    others: Option<(u32, ValueEncoding)>,
    /// The number of the repeated pairs for keys that begin with `x-`.
    extensions: Option<u32>,
}

/// The encoding of a JSON value.
enum ValueEncoding {
    Text,
    Flag,
    Number,
    /// Any JSON, as a YAML text.
    Any,
    Message(&'static GnosticMessage),
    /// A message whose only field has this number and contains the value.
    Within(u32, &'static ValueEncoding),
    /// A repeated field with the items of a list.
    Each(&'static ValueEncoding),
    /// The encoding depends on the value.
    Choice(fn(&Tree) -> &'static ValueEncoding),
}

/// Returns a message that consists of repeated pairs only.
const fn map(shape: ValueEncoding) -> GnosticMessage {
    GnosticMessage {
        fields: &[],
        others: Some((1, shape)),
        extensions: None,
    }
}

fn message(layout: &GnosticMessage, tree: &Tree) -> Vec<u8> {
    let mut out = Vec::new();

    let Some(object) = tree.as_object() else {
        return out;
    };

    for (key, number, shape) in layout.fields {
        if let Some(value) = object.get(key) {
            field(*number, shape, value, &mut out);
        }
    }

    for (key, value) in unnamed(layout, object) {
        if let Some(number) = layout.extensions.filter(|_| key.starts_with("x-")) {
            pair(number, key, &ValueEncoding::Any, value, &mut out);
        } else if let Some((number, shape)) = &layout.others {
            pair(*number, key, shape, value, &mut out);
        }
    }

    out
}

/// Returns the entries that are not fields of the message.
fn unnamed<'a>(
    layout: &GnosticMessage,
    object: &'a JsonObject,
) -> impl Iterator<Item = (&'a String, &'a Tree)> {
    object
        .iter()
        .filter(|(key, _)| !layout.fields.iter().any(|(name, ..)| name == key))
}

fn pair(number: u32, key: &str, shape: &ValueEncoding, value: &Tree, out: &mut Vec<u8>) {
    let mut nested = Vec::new();
    put_bytes(&mut nested, 1, key.as_bytes());
    field(2, shape, value, &mut nested);
    put_bytes(out, number, &nested);
}

fn field(number: u32, shape: &ValueEncoding, value: &Tree, out: &mut Vec<u8>) {
    match shape {
        ValueEncoding::Text => put_bytes(out, number, value.as_str().unwrap_or_default().as_bytes()),
        ValueEncoding::Flag => put_number(out, number, u64::from(value.as_bool().unwrap_or_default())),
        ValueEncoding::Number => put_double(out, number, value.as_f64().unwrap_or_default()),
        ValueEncoding::Any => {
            let mut nested = Vec::new();
            put_bytes(&mut nested, 2, format!("{value}\n").as_bytes());
            put_bytes(out, number, &nested);
        }
        ValueEncoding::Message(layout) => put_bytes(out, number, &message(layout, value)),
        ValueEncoding::Within(inner, shape) => {
            let mut nested = Vec::new();
            field(*inner, shape, value, &mut nested);
            put_bytes(out, number, &nested);
        }
        ValueEncoding::Each(shape) => {
            for item in value.as_array().into_iter().flatten() {
                field(number, shape, item, out);
            }
        }
        ValueEncoding::Choice(choose) => field(number, choose(value), value, out),
    }
}

#[cfg(test)]
mod tests;
