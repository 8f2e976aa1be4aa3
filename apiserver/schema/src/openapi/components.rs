//! Converts definitions to OpenAPI schemas, including all definitions that they refer to.

use std::collections::BTreeSet;

use json_tree::json;
use k8s::tables::{self, ApiRelease, Descriptions, FieldRow};

use super::enums;
use crate::{JsonObject, Tree};

/// The package of the definitions that all groups share.
pub(super) const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
/// The definition of the response of `/version`.
pub(super) const VERSION_INFO: &str = "io.k8s.apimachinery.pkg.version.Info";

/// Returns the schemas of the definitions in `wanted` and of all definitions that they refer to.
pub(super) fn closure(release: ApiRelease, wanted: Vec<String>) -> JsonObject {
    let mut schemas = JsonObject::new();
    let mut open = wanted;
    let mut seen = BTreeSet::new();
    let descriptions = Descriptions::unpack();

    while let Some(name) = open.pop() {
        if !seen.insert(name.clone()) {
            continue;
        }

        let schema = schema(release, &name, &descriptions, &mut open);
        schemas.insert(name, schema);
    }

    schemas
}

fn schema(release: ApiRelease, name: &str, descriptions: &Descriptions, reached: &mut Vec<String>) -> Tree {
    let mut rows = release.definition(name);

    let Some(own) = rows.next() else {
        return of_root_path(name, reached);
    };

    let mut schema = typed(own.ty, reached);
    let mut properties = JsonObject::new();
    let mut required = Vec::new();

    for row in rows {
        if row.required {
            required.push(Tree::from(row.name));
        }

        let description = of_list(name, row.name).or_else(|| descriptions.of(name, row.name));
        properties.insert(row.name.to_owned(), property(name, row, description, reached));
    }

    if let Some(description) = of_list(name, own.name).or_else(|| descriptions.of(name, own.name)) {
        schema.insert("description".to_owned(), description.into());
    }

    if !properties.is_empty() {
        schema.insert("properties".to_owned(), Tree::Object(properties));
    }

    if !required.is_empty() {
        schema.insert("required".to_owned(), Tree::Array(required));
    }

    extend(&mut schema, own.extensions);
    Tree::Object(schema)
}

/// Describes the list of a resource, or its items, with the names of the resource.
fn of_list(definition: &str, field: &str) -> Option<String> {
    let kind = definition.rsplit_once('.')?.1.strip_suffix("List")?;

    let resource = tables::resources()
        .iter()
        .find(|resource| resource.kind == kind)?;

    match field {
        "-" => Some(format!("A list of {kind} objects.")),
        "items" => Some(format!("List of {}.", resource.plural)),
        _ => None,
    }
}

/// The schemas of the responses of `/version`, `/api` and `/apis`. The tables have only the definitions that groups use.
fn of_root_path(name: &str, reached: &mut Vec<String>) -> Tree {
    let short = name.strip_prefix(META).unwrap_or(name);
    let addresses = format!("[]{META}.ServerAddressByClientCIDR");
    let groups = format!("[]{META}.APIGroup");

    let (description, required, optional): (_, Vec<(&str, &str)>, _) = match short {
        ".APIGroupList" => (
            "The groups of the API.",
            vec![("groups", &groups)],
            "apiVersion kind",
        ),
        ".APIVersions" => (
            "The versions of the core group.",
            vec![
                ("versions", "[]string"),
                ("serverAddressByClientCIDRs", &addresses),
            ],
            "apiVersion kind",
        ),
        VERSION_INFO => (
            "The version of the server, and how it was built.",
            texts("major minor gitVersion gitCommit gitTreeState buildDate goVersion compiler platform")
                .collect(),
            "emulationMajor emulationMinor minCompatibilityMajor minCompatibilityMinor",
        ),
        _ => return json!({"type": "object"}),
    };

    let names: Vec<&str> = required.iter().map(|(field, _)| *field).collect();
    let mut schema = json!({"type": "object", "description": description, "required": names});

    for (field, ty) in required.into_iter().chain(texts(optional)) {
        schema["properties"][field] = Tree::Object(typed(ty, reached));
    }

    if let Some(own) = short.strip_prefix('.') {
        schema["x-kubernetes-group-version-kind"] = json!([kind(&format!("v1/{own}"))]);
    }

    schema
}

/// Fields of the type string.
fn texts(names: &str) -> impl Iterator<Item = (&str, &str)> {
    names.split(' ').map(|name| (name, "string"))
}

fn property(owner: &str, row: FieldRow, description: Option<String>, reached: &mut Vec<String>) -> Tree {
    let mut schema = typed(row.ty, reached);

    if !row.default.is_empty() {
        let default = serde_json::from_str(row.default).unwrap_or_else(|_| Tree::from(row.default));
        schema.insert("default".to_owned(), default);

        // OpenAPI 3.0 ignores fields next to a reference. The reference therefore moves into `allOf`.
        if let Some(reference) = schema.remove("$ref") {
            schema.insert("allOf".to_owned(), json!([{"$ref": reference}]));
        }
    }

    extend(&mut schema, row.extensions);
    let values = enums::possible_values(owner, row.name, schema.get("enum"));

    if description.is_some() || !values.is_empty() {
        schema.insert(
            "description".to_owned(),
            (description.unwrap_or_default() + &values).into(),
        );
    }

    if schema.len() > 1
        && let Some(reference) = schema.remove("$ref")
    {
        schema.insert("allOf".to_owned(), json!([{"$ref": reference}]));
    }

    Tree::Object(schema)
}

fn typed(ty: &str, reached: &mut Vec<String>) -> JsonObject {
    let tree = match ty {
        "any" => json!({}),
        "string" | "boolean" | "object" => json!({ "type": ty }),
        "integer|string" => {
            json!({"oneOf": [{"type": "integer"}, {"type": "string"}], "format": "int-or-string"})
        }
        "string|number" => json!({"oneOf": [{"type": "string"}, {"type": "number"}]}),
        _ => match (ty.strip_prefix("[]"), ty.strip_prefix("map:")) {
            (Some(item), _) => json!({"type": "array", "items": nested(item, reached)}),
            (_, Some(value)) => json!({"type": "object", "additionalProperties": nested(value, reached)}),
            _ => match ty.split_once(':') {
                Some((base, format)) => json!({"type": base, "format": format}),
                None => {
                    reached.push(ty.to_owned());
                    json!({"$ref": reference(ty)})
                }
            },
        },
    };

    let Tree::Object(object) = tree else {
        unreachable!("every arm is an object")
    };

    object
}

/// Returns the schema of an item or a map value. Its default is an empty object for a struct and the zero value for a
/// scalar.
fn nested(ty: &str, reached: &mut Vec<String>) -> Tree {
    let mut schema = typed(ty, reached);

    if let Some(reference) = schema.remove("$ref") {
        let pointer = reference
            .as_str()
            .is_some_and(|reference| reference.ends_with(".JSONSchemaProps"));

        return if pointer {
            json!({"$ref": reference})
        } else {
            json!({"allOf": [{"$ref": reference}], "default": {}})
        };
    }

    match ty {
        "string" => schema.insert("default".to_owned(), "".into()),
        "integer:int32" | "integer:int64" => schema.insert("default".to_owned(), 0.into()),
        _ => None,
    };

    Tree::Object(schema)
}

/// Returns the reference to a definition within the document.
pub(super) fn reference(name: &str) -> String {
    format!("#/components/schemas/{name}")
}

fn extend(schema: &mut JsonObject, extensions: &str) {
    let Ok(Tree::Object(extensions)) = serde_json::from_str(extensions) else {
        return;
    };

    for (name, value) in extensions {
        match name.as_str() {
            "enum" => {
                schema.insert(name, value);
            }
            "item-enum" => {
                let key = if schema.contains_key("items") {
                    "items"
                } else {
                    "additionalProperties"
                };

                if let Some(item) = schema.get_mut(key) {
                    item["enum"] = value;
                }
            }
            "gvk" => {
                let kinds: Vec<Tree> = value
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Tree::as_str)
                    .map(kind)
                    .collect();

                schema.insert("x-kubernetes-group-version-kind".to_owned(), Tree::Array(kinds));
            }
            name => {
                schema.insert(format!("x-kubernetes-{name}"), value);
            }
        }
    }
}

fn kind(text: &str) -> Tree {
    let parts: Vec<&str> = text.split('/').collect();

    match parts.as_slice() {
        [group, version, kind] => json!({"group": group, "version": version, "kind": kind}),
        [version, kind] => json!({"group": "", "version": version, "kind": kind}),
        _ => json!({"group": "", "version": "", "kind": text}),
    }
}
