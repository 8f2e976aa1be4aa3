//! Protobuf messages by package and name, and when Go's JSON encoder leaves out their fields.

use super::text::block;

static FIELDS: &str = include_str!("../../tables/proto-fields.tsv");
static PREVIEW_FIELDS: &str = include_str!("../../tables/preview/proto-fields.tsv");

/// A field of a protobuf message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageRow {
    /// The name in JSON. For an embedded message, whose fields are part of the parent's JSON object, it is `(inline)x`
    /// or empty. `-` stands for the complete value.
    pub name: &'static str,
    /// The number of the field.
    pub number: u32,
    /// The wire format: `bytes` (with a length prefix), `varint` or `fixed64` (doubles).
    pub wire: &'static str,
    /// The type: `string`, `int32`, `[]T`, `map<string,T>` or `package.Message`.
    pub ty: &'static str,
    /// Whether the field is repeated, as lists and maps are.
    pub repeated: bool,
    /// When the field is left out of the JSON object.
    pub omission: Omission,
}

/// When Go's JSON encoder leaves out a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Omission {
    /// If it is empty: a zero number, an empty string, list or map, or a nil pointer. Structs are never empty.
    pub omit_empty: bool,
    /// If its type reports that it is zero, which structs can do, too.
    pub omit_zero: bool,
    /// The field is a pointer, so that a missing value differs from zero.
    pub pointer: bool,
}

/// Returns the fields of a message (`k8s.io.api.core.v1`, `Pod`) in the order of the table. There are none for an
/// unknown message.
pub fn message(package: &str, name: &str) -> impl Iterator<Item = MessageRow> + use<> {
    block(FIELDS, &format!("{package}\t{name}"))
        .lines()
        .filter_map(row)
}

/// Returns the fields that the next release adds to a message.
pub(super) fn preview_message(package: &str, name: &str) -> impl Iterator<Item = MessageRow> + use<> {
    block(PREVIEW_FIELDS, &format!("{package}\t{name}"))
        .lines()
        .filter_map(row)
}

/// Converts the OpenAPI name of a definition (`io.k8s.api.core.v1.Pod`) to the protobuf package (`k8s.io.api.core.v1`)
/// and the message.
pub fn message_name(definition: &str) -> Option<(String, &str)> {
    let (package, name) = definition.strip_prefix("io.k8s.")?.rsplit_once('.')?;
    Some((format!("k8s.io.{package}"), name))
}

/// Returns the embedded Go structs that contain a field of a definition, from the outside in. There are none if the
/// definition itself has the field.
pub fn embedded_in(definition: &str, field: &str) -> Vec<&'static str> {
    let found = message_name(definition).and_then(|(package, name)| embedding(&package, name, field));

    match found {
        Some(structs) => structs,
        // The kind of an object is not part of its message.
        None if matches!(field, "apiVersion" | "kind") => vec!["TypeMeta"],
        None => Vec::new(),
    }
}

fn embedding(package: &str, name: &str, field: &str) -> Option<Vec<&'static str>> {
    let rows: Vec<MessageRow> = message(package, name).collect();

    if rows.iter().any(|row| row.name == field) {
        return Some(Vec::new());
    }

    rows.iter().filter(|row| row.is_embedded()).find_map(|row| {
        let (package, name) = row.ty.rsplit_once('.')?;
        let inner = embedding(package, name, field)?;
        Some(std::iter::once(name).chain(inner).collect())
    })
}

impl MessageRow {
    /// Returns whether the fields of this message are part of the parent's JSON object.
    pub fn is_embedded(&self) -> bool {
        self.name.is_empty() || self.name.starts_with("(inline)")
    }
}

fn row(line: &'static str) -> Option<MessageRow> {
    let mut columns = line.split('\t').skip(2);
    let name = columns.next()?;
    let number = columns.next()?.parse().expect("field numbers are numbers");
    columns.next();
    let wire = columns.next()?;
    let ty = columns.next()?;
    let omit = columns.next().unwrap_or("");

    Some(MessageRow {
        name,
        number,
        wire,
        ty,
        repeated: ty.starts_with("[]") || ty.starts_with("map<"),
        omission: Omission {
            omit_empty: omit.contains("omitempty"),
            omit_zero: omit.contains("omitzero"),
            pointer: omit.contains("pointer"),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_have_numbers_and_omissions() {
        let (package, name) = message_name("io.k8s.api.core.v1.ServicePort").expect("a definition name");
        let rows: Vec<_> = message(&package, name).collect();

        let port = rows
            .iter()
            .find(|row| row.name == "port")
            .expect("ports have a port");

        assert_eq!(
            (port.number, port.wire, port.omission.omit_empty),
            (3, "varint", false)
        );

        assert!(message(&package, "Nothing").next().is_none());
    }

    #[test]
    fn embedded_fields_have_the_embedding_structs() {
        let check = |kind: &str, field: &str, structs: &[&str]| {
            assert_eq!(embedded_in(&format!("io.k8s.api.core.v1.{kind}"), field), structs);
        };

        check("Volume", "nfs", &["VolumeSource"]);
        check("Volume", "name", &[]);
        check("Probe", "httpGet", &["ProbeHandler"]);
        check("EphemeralContainer", "image", &["EphemeralContainerCommon"]);
        check("Volume", "none", &[]);
        check("PersistentVolumeClaim", "kind", &["TypeMeta"]);
        check("ObjectReference", "kind", &[]);
    }
}
