//! The fields of a message. They are read from the table when a message is first used, and kept.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock, RwLock};

use k8s::tables::{self, ApiRelease, Omission};

use super::wire::WireValue;
use crate::node::{NAMES_MAX, NameIndex, Schema};

/// A message.
#[derive(Debug)]
pub(super) struct MessageDescriptor {
    /// The name without the package, for errors.
    pub(super) name: &'static str,
    /// The fields in ascending order of their numbers.
    pub(super) fields: Vec<FieldDescriptor>,
    members: OnceLock<JsonMembers>,
    pub(super) layout: OnceLock<Option<MessageLayout>>,
}

/// Where the fields of a message belong in the struct of its definition.
#[derive(Debug)]
pub(super) struct MessageLayout {
    pub(super) schema: &'static Schema,
    /// One for each field of the message.
    pub(super) slots: Box<[FieldSlot]>,
}

#[derive(Debug)]
pub(super) enum FieldSlot {
    /// The index of a field of the struct, and the zero value if Go writes it in protobuf and not in JSON.
    Member {
        position: usize,
        omitted: Option<WireValue<'static>>,
    },
    /// An inlined message, with the slots of its fields.
    Inline(&'static MessageDescriptor, Box<[FieldSlot]>),
    /// The struct has no such field.
    Unusual,
}

/// The members of the JSON object that corresponds to a message, in the order of their numbers. Members of an inlined message
/// are at the position of that message.
#[derive(Debug)]
pub(super) struct JsonMembers {
    pub(super) fields: Vec<&'static FieldDescriptor>,
    names: NameIndex,
}

impl MessageDescriptor {
    pub(super) fn members(&'static self) -> &'static JsonMembers {
        self.members.get_or_init(|| {
            let mut fields = Vec::new();
            self.collect_members(&mut fields);

            assert!(
                fields.len() <= NAMES_MAX,
                "{} has too many fields for an index",
                self.name
            );

            JsonMembers {
                names: NameIndex::new(fields.iter().map(|field| field.name)),
                fields,
            }
        })
    }

    fn collect_members(&'static self, members: &mut Vec<&'static FieldDescriptor>) {
        for field in &self.fields {
            match field.ty {
                FieldType::Message(link) if field.cardinality == Cardinality::Inline => {
                    link.get()
                        .into_iter()
                        .for_each(|inner| inner.collect_members(members));
                }
                _ => members.push(field),
            }
        }
    }
}

impl JsonMembers {
    /// Returns the position of the member with this name.
    #[inline]
    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        self.names.find(name, |at| self.fields[at].name)
    }
}

/// A field of a message.
#[derive(Debug)]
pub(super) struct FieldDescriptor {
    pub(super) number: u32,
    /// The name in JSON. It is not used for inlined messages.
    pub(super) name: &'static str,
    pub(super) cardinality: Cardinality,
    pub(super) ty: FieldType,
    pub(super) omission: Omission,
    /// The bytes that Go writes if the field is not set.
    pub(super) unset: OnceLock<Box<[u8]>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cardinality {
    One,
    /// The fields of the message are part of the parent's JSON object.
    Inline,
    List,
    /// A map with string keys. The type of the field is that of the values.
    Map,
    /// A message with one field, which has the number 1 and contains the items of a list.
    WrappedList,
    /// A map whose values are wrapped lists.
    MapOfWrappedLists,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum FieldType {
    String,
    Bytes,
    Bool,
    Int32,
    Int64,
    Double,
    Quantity,
    IntOrString,
    Time,
    MicroTime,
    /// A message whose field 1 contains JSON text.
    RawJson,
    /// A message that contains either a schema (the link) or an alternative. Parts of CustomResourceDefinition schemas
    /// have this form.
    Either(SchemaAlternative, &'static MessageRef),
    Message(&'static MessageRef),
}

/// The alternative to a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SchemaAlternative {
    /// A boolean in field 1, which is always written. The schema is in field 2.
    Bool,
    /// A list of schemas in field 2. A single schema is in field 1.
    Schemas,
    /// A list of strings in field 2. The schema is in field 1.
    Texts,
}

impl SchemaAlternative {
    /// Returns the number of the field with the schema.
    pub(super) fn schema_number(self) -> u32 {
        if self == SchemaAlternative::Bool { 2 } else { 1 }
    }
}

/// A message by name. It is looked up when it is first needed, because messages can contain themselves.
pub(super) struct MessageRef {
    name: &'static str,
    release: ApiRelease,
    message: OnceLock<Option<&'static MessageDescriptor>>,
}

impl MessageRef {
    pub(super) fn get(&self) -> Option<&'static MessageDescriptor> {
        *self
            .message
            .get_or_init(|| message(self.release, self.name.strip_prefix("k8s.io.")?))
    }
}

/// Prints only the name, because a message can contain itself.
impl std::fmt::Debug for MessageRef {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(self.name)
    }
}

/// Returns the message of a definition (`io.k8s.api.core.v1.Pod`).
pub(super) fn of_definition(release: ApiRelease, definition: &str) -> Option<&'static MessageDescriptor> {
    message(release, definition.strip_prefix("io.k8s.")?)
}

/// Returns a message by its name without the domain (`api.core.v1.Pod`).
fn message(release: ApiRelease, path: &str) -> Option<&'static MessageDescriptor> {
    type KnownMessages = LazyLock<RwLock<HashMap<String, &'static MessageDescriptor>>>;
    static SERVED: KnownMessages = LazyLock::new(RwLock::default);
    static PREVIEW: KnownMessages = LazyLock::new(RwLock::default);

    let known = match release {
        ApiRelease::Served => &SERVED,
        ApiRelease::Preview => &PREVIEW,
    };

    if let Some(message) = known.read().expect("no reader panics").get(path) {
        return Some(message);
    }

    let (package, name) = path.rsplit_once('.')?;

    let mut fields: Vec<FieldDescriptor> = release
        .message(&format!("k8s.io.{package}"), name)
        .map(|row| field(release, row))
        .collect();

    if fields.is_empty() {
        return None;
    }

    fields.sort_by_key(|field| field.number);

    // Messages are kept until the process ends. Their number is limited by the table.
    let name: &'static str = name.to_owned().leak();

    let compiled: &'static MessageDescriptor = Box::leak(Box::new(MessageDescriptor {
        name,
        fields,
        members: OnceLock::new(),
        layout: OnceLock::new(),
    }));

    Some(
        known
            .write()
            .expect("no writer panics")
            .entry(path.to_owned())
            .or_insert(compiled),
    )
}

fn field(release: ApiRelease, row: tables::MessageRow) -> FieldDescriptor {
    let (cardinality, ty) = typed(release, row.ty);

    // An embedded struct without a JSON name is inlined, too.
    let inline = row.is_embedded();
    let cardinality = if inline { Cardinality::Inline } else { cardinality };

    FieldDescriptor {
        number: row.number,
        name: row.name,
        cardinality,
        ty,
        omission: row.omission,
        unset: OnceLock::new(),
    }
}

fn typed(release: ApiRelease, text: &'static str) -> (Cardinality, FieldType) {
    if let Some(values) = text
        .strip_prefix("map<string,")
        .and_then(|rest| rest.strip_suffix('>'))
    {
        return match values.split_once("=[]") {
            Some((_, item)) => (Cardinality::MapOfWrappedLists, scalar(release, item)),
            None => (Cardinality::Map, scalar(release, values)),
        };
    }

    if let Some(item) = text.strip_prefix("[]") {
        return (Cardinality::List, scalar(release, item));
    }

    match text.split_once("=[]") {
        // A named list of messages is a repeated field. A named list of strings is wrapped.
        Some((_, item)) if item.contains('.') => (Cardinality::List, scalar(release, item)),
        Some((_, item)) => (Cardinality::WrappedList, scalar(release, item)),
        None => (Cardinality::One, scalar(release, text)),
    }
}

fn scalar(release: ApiRelease, text: &'static str) -> FieldType {
    const EITHER: &str = "k8s.io.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";

    // Fields are kept until the process ends, and so are their links.
    let link = |name| -> &'static MessageRef {
        Box::leak(Box::new(MessageRef {
            name,
            release,
            message: OnceLock::new(),
        }))
    };

    match text.strip_prefix(EITHER) {
        Some("OrBool") => return FieldType::Either(SchemaAlternative::Bool, link(EITHER)),
        Some("OrArray") => return FieldType::Either(SchemaAlternative::Schemas, link(EITHER)),
        Some("OrStringArray") => return FieldType::Either(SchemaAlternative::Texts, link(EITHER)),
        _ => {}
    }

    match text {
        "string" => FieldType::String,
        "bytes" => FieldType::Bytes,
        "bool" => FieldType::Bool,
        "int32" => FieldType::Int32,
        "int64" | "uint32" | "uint64" => FieldType::Int64,
        "float64" | "double" => FieldType::Double,
        "k8s.io.apimachinery.pkg.api.resource.Quantity" => FieldType::Quantity,
        "k8s.io.apimachinery.pkg.util.intstr.IntOrString" => FieldType::IntOrString,
        "k8s.io.apimachinery.pkg.apis.meta.v1.Time" => FieldType::Time,
        "k8s.io.apimachinery.pkg.apis.meta.v1.MicroTime" => FieldType::MicroTime,
        "k8s.io.apimachinery.pkg.apis.meta.v1.FieldsV1"
        | "k8s.io.apimachinery.pkg.runtime.RawExtension"
        | "k8s.io.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSON" => FieldType::RawJson,
        name => FieldType::Message(link(name)),
    }
}
