//! Schemas of the built-in kinds, built from the tables of the `k8s` crate.
//!
//! A definition is built when it is first requested, and then kept until the process ends. The types with a custom
//! encoding in Go (quantities, times, int-or-string, raw JSON) are recognised by their names, and only in this module.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock, RwLock};

use k8s::tables::{self, ApiRelease, FieldRow, Omission};

use super::{
    ChildSchema, ListSchema, MapSchema, PatchStrategy, Schema, SchemaShape, StructField, StructSchema,
};
use crate::list_kind::ListKind;
use crate::{JsonObject, Tree};

type BuiltDefinitions = LazyLock<RwLock<HashMap<&'static str, &'static Schema>>>;

static SERVED: BuiltDefinitions = LazyLock::new(RwLock::default);
static PREVIEW: BuiltDefinitions = LazyLock::new(RwLock::default);

/// Returns the schema of a built-in kind.
pub fn kind(group: &str, version: &str, kind: &str) -> Option<&'static Schema> {
    kind_in(ApiRelease::Served, group, version, kind)
}

/// Like [`kind`], with the fields of a release.
pub fn kind_in(release: ApiRelease, group: &str, version: &str, kind: &str) -> Option<&'static Schema> {
    definition_in(release, tables::definition_of_kind(group, version, kind)?)
}

/// Returns the schema of a definition by its OpenAPI name (`io.k8s.api.core.v1.Pod`).
pub fn definition(name: &str) -> Option<&'static Schema> {
    definition_in(ApiRelease::Served, name)
}

/// Like [`definition`], with the fields of a release.
pub fn definition_in(release: ApiRelease, name: &str) -> Option<&'static Schema> {
    let built = match release {
        ApiRelease::Served => &SERVED,
        ApiRelease::Preview => &PREVIEW,
    };

    if let Some(schema) = built.read().expect("no writer panics").get(name) {
        return Some(schema);
    }

    let (name, schema) = build(release, name)?;

    // Two threads may build the same definition. Both get the address of the one that is inserted first.
    Some(
        built
            .write()
            .expect("no writer panics")
            .entry(name)
            .or_insert_with(|| Box::leak(Box::new(schema))),
    )
}

fn build(release: ApiRelease, name: &str) -> Option<(&'static str, Schema)> {
    let name = release.static_name(name)?;
    let mut rows = release.definition(name);
    let own = rows.next()?;
    let shape = special(name).unwrap_or_else(|| structure(release, name, own, rows));

    Some((
        name,
        Schema {
            name: name.into(),
            go: go_of(name).into(),
            shape,
            custom: None,
            release,
        },
    ))
}

/// Returns the shape of a definition with a custom encoding.
fn special(name: &str) -> Option<SchemaShape> {
    const APIEXTENSIONS: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.";
    const PROPS: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";
    let props = || ChildSchema::Named(PROPS, ApiRelease::Served, OnceLock::new());

    if let Some(last) = name.strip_prefix(APIEXTENSIONS) {
        return match last {
            "JSON" => Some(SchemaShape::Any),
            "JSONSchemaPropsOrBool" => Some(SchemaShape::Either {
                object: props(),
                other: plain("bool", SchemaShape::Boolean),
            }),
            "JSONSchemaPropsOrArray" => Some(SchemaShape::Either {
                object: props(),
                other: list("[]v1.JSONSchemaProps", props()),
            }),
            "JSONSchemaPropsOrStringArray" => Some(SchemaShape::Either {
                object: props(),
                other: list("[]string", plain("string", SchemaShape::String)),
            }),
            _ => None,
        };
    }

    match name.strip_prefix("io.k8s.apimachinery.pkg.")? {
        "api.resource.Quantity" => Some(SchemaShape::Quantity),
        "apis.meta.v1.Time" => Some(SchemaShape::Time),
        "apis.meta.v1.MicroTime" => Some(SchemaShape::MicroTime),
        "apis.meta.v1.FieldsV1" => Some(SchemaShape::Any),
        "runtime.RawExtension" => Some(SchemaShape::Embedded),
        "util.intstr.IntOrString" => Some(SchemaShape::IntOrString),
        _ => None,
    }
}

fn plain(go: &str, shape: SchemaShape) -> ChildSchema {
    ChildSchema::Owned(Box::new(Schema {
        name: "".into(),
        go: go.to_owned().into(),
        shape,
        custom: None,
        release: ApiRelease::Served,
    }))
}

fn list(go: &str, item: ChildSchema) -> ChildSchema {
    plain(
        go,
        SchemaShape::List(ListSchema {
            item,
            kind: ListKind::Atomic,
        }),
    )
}

fn structure(
    release: ApiRelease,
    name: &str,
    own: FieldRow,
    rows: impl Iterator<Item = FieldRow>,
) -> SchemaShape {
    let omissions = omissions(release, name);
    let mut fields: Vec<StructField> = rows.map(|row| field(release, name, row, &omissions)).collect();
    fields.sort_by(|a, b| a.name.cmp(&b.name));

    let always = (0..fields.len())
        .filter(|&at| always_printed(&fields[at]))
        .collect();

    let atomic = extensions(own.extensions)
        .get("map-type")
        .is_some_and(|kind| kind == "atomic");

    SchemaShape::Struct(StructSchema {
        fields,
        atomic,
        always,
        ..StructSchema::default()
    })
}

/// Returns whether Go prints the field even if it is not set. Go leaves a field out only if its tag allows this and its
/// value can be empty, which a struct never is.
fn always_printed(field: &StructField) -> bool {
    let omission = field.omission;

    if omission.omit_zero {
        return false;
    }

    // Every definition is a struct in Go, including those with a custom encoding.
    !omission.omit_empty || (!omission.pointer && matches!(field.child, ChildSchema::Named(..)))
}

fn field(
    release: ApiRelease,
    definition: &str,
    row: FieldRow,
    omissions: &HashMap<&'static str, Omission>,
) -> StructField {
    let extensions = extensions(row.extensions);
    let named = tables::go_type(definition, row.name);
    let mut child = child_of(release, row.ty);

    if let ChildSchema::Owned(schema) = &mut child {
        if let Some(go) = named {
            rename(schema, go);
        }

        apply_extensions(schema, &extensions);
    }

    let omission = omissions.get(row.name).copied();

    StructField {
        name: row.name.into(),
        key: row.name.into(),
        child,
        required: row.required,
        default: static_default(row.default),
        // apiVersion and kind are not part of the protobuf message. Go leaves both out if they are empty.
        omission: omission.unwrap_or(Omission {
            omit_empty: true,
            ..Omission::default()
        }),
        strategy: strategy(&extensions),
        atomic: extensions.get("map-type").map(|kind| kind == "atomic"),
        is_preview: tables::preview_definition(definition).any(|added| added.name == row.name),
        zero: OnceLock::new(),
    }
}

/// Sets the Go type of a schema to the one in the table, and the types of its items or values accordingly.
fn rename(schema: &mut Schema, go: &str) {
    schema.go = go.to_owned().into();

    let (child, part) = match &mut schema.shape {
        SchemaShape::List(list) => (&mut list.item, go.strip_prefix("[]")),
        SchemaShape::Map(map) => (
            &mut map.value,
            go.strip_prefix("map[")
                .and_then(|rest| rest.split_once(']'))
                .map(|(_, value)| value),
        ),
        _ => return,
    };

    if let (ChildSchema::Owned(inner), Some(part)) = (child, part) {
        rename(inner, part);
    }
}

/// Returns when the fields of a message are left out, including the fields of embedded messages.
fn omissions(release: ApiRelease, definition: &str) -> HashMap<&'static str, Omission> {
    let mut found = HashMap::new();

    if let Some((package, name)) = tables::message_name(definition) {
        collect_omissions(release, &package, name, &mut found);
    }

    found
}

fn collect_omissions(
    release: ApiRelease,
    package: &str,
    name: &str,
    found: &mut HashMap<&'static str, Omission>,
) {
    for row in release.message(package, name) {
        if row.is_embedded() {
            if let Some((package, name)) = row.ty.rsplit_once('.') {
                collect_omissions(release, package, name, found);
            }
        } else {
            found.insert(row.name, row.omission);
        }
    }
}

fn extensions(json: &str) -> JsonObject {
    if json.len() <= 2 {
        JsonObject::new()
    } else {
        serde_json::from_str(json).expect("extensions in the table are JSON")
    }
}

/// Parses a default value. The table contains JSON, or a string without quotes.
fn static_default(text: &str) -> Option<Tree> {
    if text.is_empty() {
        return None;
    }

    Some(serde_json::from_str(text).unwrap_or_else(|_| Tree::String(text.to_owned())))
}

fn strategy(extensions: &JsonObject) -> PatchStrategy {
    let named = extensions
        .get("patch-strategy")
        .and_then(Tree::as_str)
        .unwrap_or("");

    let has = |word| named.split(',').any(|part| part == word);

    PatchStrategy {
        merge: has("merge"),
        replace: has("replace"),
        retain_keys: has("retainKeys"),
        merge_key: extensions
            .get("patch-merge-key")
            .and_then(Tree::as_str)
            .map(Into::into),
    }
}

fn apply_extensions(schema: &mut Schema, extensions: &JsonObject) {
    match &mut schema.shape {
        SchemaShape::Map(map) => map.atomic = extensions.get("map-type").is_some_and(|kind| kind == "atomic"),
        SchemaShape::List(list) => {
            list.kind = match extensions.get("list-type").and_then(Tree::as_str) {
                Some("set") => ListKind::Set,
                Some("map") => ListKind::Map(list_keys(extensions)),
                _ => ListKind::Atomic,
            }
        }
        _ => {}
    }
}

fn list_keys(extensions: &JsonObject) -> Vec<Box<str>> {
    let keys = extensions.get("list-map-keys").and_then(Tree::as_array);

    keys.into_iter()
        .flatten()
        .filter_map(Tree::as_str)
        .map(Into::into)
        .collect()
}

fn child_of(release: ApiRelease, ty: &'static str) -> ChildSchema {
    if ty.starts_with("io.") {
        return ChildSchema::Named(ty, release, OnceLock::new());
    }

    let shape = if let Some(item) = ty.strip_prefix("[]") {
        SchemaShape::List(ListSchema {
            item: child_of(release, item),
            kind: ListKind::Atomic,
        })
    } else if let Some(value) = ty.strip_prefix("map:") {
        SchemaShape::Map(MapSchema {
            value: child_of(release, value),
            atomic: false,
        })
    } else {
        match ty {
            "string" => SchemaShape::String,
            "string:byte" => SchemaShape::Bytes,
            "boolean" => SchemaShape::Boolean,
            "integer:int32" => SchemaShape::Integer { bits: 32 },
            "integer:int64" => SchemaShape::Integer { bits: 64 },
            "number:double" => SchemaShape::Number,
            _ => SchemaShape::Any,
        }
    };

    plain(&go_of(ty), shape)
}

/// Returns the Go type for a value of the table's type column.
fn go_of(ty: &str) -> String {
    if let Some(item) = ty.strip_prefix("[]") {
        return format!("[]{}", go_of(item));
    }

    if let Some(value) = ty.strip_prefix("map:") {
        return format!("map[string]{}", go_of(value));
    }

    match ty {
        "string:byte" => "[]uint8".to_owned(),
        "boolean" => "bool".to_owned(),
        "integer:int32" => "int32".to_owned(),
        "integer:int64" => "int64".to_owned(),
        "number:double" => "float64".to_owned(),
        _ if ty.starts_with("io.") => {
            let mut parts = ty.rsplitn(3, '.');
            let name = parts.next().unwrap_or("");
            let package = parts.next().unwrap_or("");
            format!("{package}.{name}")
        }
        _ => ty.to_owned(),
    }
}
