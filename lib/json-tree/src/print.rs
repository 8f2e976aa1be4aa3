//! Writes a tree as JSON.

use std::fmt;

use serde::{Serialize, Serializer};

use crate::{Map, Value};

impl Value {
    /// Appends the same text as `serde_json` writes, without searching the names of fields for characters to escape.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Array(items) if !items.is_empty() => {
                for (at, item) in items.iter().enumerate() {
                    out.push(if at == 0 { b'[' } else { b',' });
                    item.write(out);
                }
                out.push(b']');
            }
            Self::Object(members) if members.is_empty() => out.extend_from_slice(b"{}"),
            Self::Object(members) if !members.few().is_empty() => {
                for (at, (key, value)) in members.few().iter().enumerate() {
                    out.push(if at == 0 { b'{' } else { b',' });
                    if key.is_interned() {
                        out.push(b'"');
                        out.extend_from_slice(key.as_bytes());
                        out.push(b'"');
                    } else {
                        write(key.as_str(), out);
                    }
                    out.push(b':');
                    value.write(out);
                }
                out.push(b'}');
            }
            other => write(other, out),
        }
    }
}

fn write(value: impl Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(out, &value).expect("writing into memory does not fail");
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => out.serialize_unit(),
            Self::Bool(flag) => flag.serialize(out),
            Self::Number(number) => number.serialize(out),
            Self::String(text) => text.serialize(out),
            Self::Array(items) => items.serialize(out),
            Self::Object(members) => members.serialize(out),
        }
    }
}

impl Serialize for Map {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_map(self)
    }
}

/// `{:#}` indents.
impl fmt::Display for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let print = if formatter.alternate() { serde_json::to_string_pretty } else { serde_json::to_string };
        formatter.write_str(&print(self).map_err(|_| fmt::Error)?)
    }
}
