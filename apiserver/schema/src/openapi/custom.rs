//! OpenAPI documents of custom resources, from the schemas in their definitions.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/controller/openapi/builder`.

use std::sync::LazyLock;

use json_tree::json;
use k8s::tables::{ApiRelease, Descriptions};

use super::components::{self, META, reference};
use super::operations::DocumentedResource;
use super::v2;
use crate::{JsonObject, Tree};

const SCALE: &str = "io.k8s.api.autoscaling.v1.Scale";

/// The descriptions of the fields that every object has.
static TEXTS: LazyLock<MetaDescriptions> = LazyLock::new(|| {
    let descriptions = Descriptions::unpack();

    let text = |kind: &str, field: &str| {
        descriptions
            .of(&format!("io.k8s.api.core.v1.{kind}"), field)
            .unwrap_or_default()
    };

    MetaDescriptions {
        api_version: text("ConfigMap", "apiVersion"),
        kind: text("ConfigMap", "kind"),
        object: text("ConfigMap", "metadata"),
        list: text("ConfigMapList", "metadata"),
    }
});

struct MetaDescriptions {
    api_version: String,
    kind: String,
    /// The field `metadata` of an object, and that of a list.
    object: String,
    list: String,
}

/// A version of a custom resource.
#[derive(Debug)]
#[allow(missing_docs, reason = "the names are those of the definition")]
pub struct CustomResource<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub plural: &'a str,
    pub kind: &'a str,
    pub list_kind: &'a str,
    pub namespaced: bool,
    pub status: bool,
    pub scale: bool,
    /// The selectable fields (`spec.size`).
    pub selectable: &'a [String],
    /// The schema in the definition (`openAPIV3Schema`).
    pub schema: Tree,
}

/// Adds resources to a document of version 3.
pub fn add<'a>(document: &mut Tree, resources: impl Iterator<Item = CustomResource<'a>>) {
    let (paths, schemas) = parts(resources, object_schema);
    extend(&mut document["paths"], paths);
    extend(&mut document["components"]["schemas"], schemas);
}

/// Adds resources to the document of version 2.
pub fn add_to_v2<'a>(document: &mut Tree, resources: impl Iterator<Item = CustomResource<'a>>) {
    let (paths, schemas) = parts(resources, simple_object_schema);
    extend(&mut document["paths"], v2::each(paths, v2::path_item));
    extend(&mut document["definitions"], v2::each(schemas, v2::schema));
}

fn extend(tree: &mut Tree, more: JsonObject) {
    if let Tree::Object(object) = tree {
        object.extend(more);
    }
}

/// The paths and the schemas. `convert` converts the schema of an object.
fn parts<'a>(
    resources: impl Iterator<Item = CustomResource<'a>>,
    convert: fn(&Tree) -> Tree,
) -> (JsonObject, JsonObject) {
    let mut all_paths = JsonObject::new();
    let mut own = JsonObject::new();
    let mut wanted = Vec::new();

    for resource in resources {
        let reversed: Vec<&str> = resource.group.split('.').rev().collect();
        let name = |kind: &str| format!("{}.{}.{kind}", reversed.join("."), resource.version);
        let one = name(resource.kind);
        let list = name(resource.list_kind);
        paths(&resource, &one, &list, &mut all_paths, &mut wanted);
        let mut schema = convert(&resource.schema);
        schema["x-kubernetes-group-version-kind"] = gvk(&resource, resource.kind);

        if !resource.selectable.is_empty() {
            let fields = resource
                .selectable
                .iter()
                .map(|field| json!({"fieldPath": field}));

            schema["x-kubernetes-selectable-fields"] = fields.collect();
        }

        own.insert(list, list_schema(&resource, &one));
        own.insert(one, schema);
    }

    if !own.is_empty() {
        wanted.extend([format!("{META}.ObjectMeta"), format!("{META}.ListMeta")]);
    }

    wanted.retain(|name| !own.contains_key(name));
    let mut schemas = components::closure(ApiRelease::Served, wanted);
    schemas.extend(own);
    (all_paths, schemas)
}

fn gvk(resource: &CustomResource<'_>, kind: &str) -> Tree {
    json!([{"group": resource.group, "kind": kind, "version": resource.version}])
}

fn paths(
    resource: &CustomResource<'_>,
    one: &str,
    list: &str,
    paths: &mut JsonObject,
    wanted: &mut Vec<String>,
) {
    let CustomResource {
        group,
        version,
        plural,
        kind,
        ..
    } = *resource;

    let subject = DocumentedResource {
        group,
        version,
        plural,
        kind,
        is_namespaced: resource.namespaced,
        subresource: "",
        verbs: &[
            "create",
            "delete",
            "deletecollection",
            "get",
            "list",
            "patch",
            "update",
        ],
        body_kind: (group, version, kind),
        definition: Some(one),
        list: Some(list),
        is_custom: true,
    };

    subject.add_to(paths, wanted);
    let verbs = &["get", "patch", "update"];

    if resource.status {
        DocumentedResource {
            subresource: "status",
            verbs,
            ..subject
        }
        .add_to(paths, wanted);
    }

    if resource.scale {
        DocumentedResource {
            subresource: "scale",
            verbs,
            definition: Some(SCALE),
            ..subject
        }
        .add_to(paths, wanted);
    }
}

/// Adds the fields that every object has.
fn add_meta(schema: &mut Tree, description: &str, definition: &str) {
    if !schema.is_object() {
        *schema = json!({"type": "object"});
    }

    schema["properties"]["apiVersion"] = json!({"type": "string", "description": TEXTS.api_version});
    schema["properties"]["kind"] = json!({"type": "string", "description": TEXTS.kind});
    let reference = reference(&format!("{META}.{definition}"));
    schema["properties"]["metadata"] = json!({"allOf": [{"$ref": reference}], "description": description});
}

fn list_schema(resource: &CustomResource<'_>, one: &str) -> Tree {
    let mut schema = json!({
        "description": format!("{} is a list of {}", resource.list_kind, resource.kind),
        "type": "object",
        "required": ["items"],
        "properties": {"items": {
            "description": format!("List of {}.", resource.plural),
            "type": "array",
            "items": {"$ref": reference(one)},
        }},
        "x-kubernetes-group-version-kind": gvk(resource, resource.list_kind),
    });

    add_meta(&mut schema, &TEXTS.list, "ListMeta");
    schema
}

/// Applies a function to the schemas directly below a schema.
fn below(schema: &mut JsonObject, convert: fn(&Tree) -> Tree) {
    for name in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get_mut(name).filter(|inner| inner.is_object()) {
            *inner = convert(inner);
        }
    }

    if let Some(Tree::Object(properties)) = schema.get_mut("properties") {
        properties
            .values_mut()
            .for_each(|property| *property = convert(property));
    }
}

fn object_schema(schema: &Tree) -> Tree {
    let mut schema = complete(schema);
    add_meta(&mut schema, &TEXTS.object, "ObjectMeta");
    schema
}

/// Clients of version 2 reject every field beside the listed ones. An object with unknown fields therefore lists none.
fn simple_object_schema(schema: &Tree) -> Tree {
    if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Tree::Bool(true)) {
        return json!({"type": "object"});
    }

    let mut schema = simple(schema);
    add_meta(&mut schema, &TEXTS.object, "ObjectMeta");
    schema
}

/// The schema for version 3: that of the definition, with the fields of embedded objects.
fn complete(schema: &Tree) -> Tree {
    let Tree::Object(schema) = schema else {
        return schema.clone();
    };

    let mut schema = schema.clone();
    below(&mut schema, complete);
    let is_embedded = schema.get("x-kubernetes-embedded-resource") == Some(&Tree::Bool(true));

    if schema.get("x-kubernetes-int-or-string") == Some(&Tree::Bool(true)) && !schema.contains_key("anyOf") {
        schema.insert(
            "anyOf".to_owned(),
            json!([{"type": "integer"}, {"type": "string"}]),
        );
    }

    let mut schema = Tree::Object(schema);

    if is_embedded {
        add_meta(&mut schema, &TEXTS.object, "ObjectMeta");
    }

    schema
}

/// The schema for version 2, whose clients know neither alternatives nor nulls. A part that they would misunderstand accepts
/// everything.
fn simple(schema: &Tree) -> Tree {
    let Tree::Object(schema) = schema else {
        return schema.clone();
    };

    let mut schema = schema.clone();
    let is_set = |name: &str| schema.get(name) == Some(&Tree::Bool(true));
    let is_open = is_set("nullable") || is_set("x-kubernetes-preserve-unknown-fields");
    let has_no_type = is_open || is_set("x-kubernetes-int-or-string");

    for name in ["allOf", "anyOf", "oneOf", "not", "nullable", "default"] {
        schema.remove(name);
    }

    if has_no_type {
        schema.remove("type");
    }

    if is_open {
        for name in ["items", "properties", "additionalProperties", "required"] {
            schema.remove(name);
        }
    }

    below(&mut schema, simple);
    Tree::Object(schema)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn widget() -> CustomResource<'static> {
        CustomResource {
            group: "example.com",
            version: "v1",
            plural: "widgets",
            kind: "Widget",
            list_kind: "WidgetList",
            namespaced: true,
            status: true,
            scale: true,
            selectable: &[],
            schema: json!({"type": "object", "description": "A widget.", "properties": {"spec": {"type": "object", "properties": {
                "memo": {"type": "string", "nullable": true},
                "port": {"x-kubernetes-int-or-string": true},
                "size": {"type": "integer", "default": 1, "oneOf": [{"minimum": 1}]}}}}}),
        }
    }

    #[test]
    fn version_3_has_the_schema_of_the_definition() {
        let mut document = super::super::document(ApiRelease::Served, &[], &[]);
        add(&mut document, std::iter::once(widget()));
        let schemas = &document["components"]["schemas"];
        let spec = &schemas["com.example.v1.Widget"]["properties"]["spec"]["properties"];
        assert_eq!(spec["size"]["default"], 1);
        assert_eq!(spec["port"]["anyOf"][1]["type"], "string");
        let item = "/apis/example.com/v1/namespaces/{namespace}/widgets/{name}";

        for part in ["", "/status", "/scale"] {
            assert!(
                document["paths"][format!("{item}{part}")]["patch"].is_object(),
                "{part}"
            );
        }

        for reference in document.to_string().split("#/components/schemas/").skip(1) {
            let name = reference.split('"').next().expect("a closing quote");
            assert!(schemas[name].is_object(), "{name}");
        }
    }

    #[test]
    fn version_2_has_a_simpler_schema() {
        let mut document = v2::document(ApiRelease::Served, &[], &[]);
        add_to_v2(&mut document, std::iter::once(widget()));
        let widget = &document["definitions"]["com.example.v1.Widget"]["properties"];
        let spec = &widget["spec"]["properties"];
        assert_eq!(spec["memo"], json!({}));
        assert_eq!(spec["port"], json!({"x-kubernetes-int-or-string": true}));
        assert_eq!(spec["size"], json!({"type": "integer"}));

        assert_eq!(
            widget["metadata"]["$ref"],
            "#/definitions/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"
        );
    }

    #[test]
    fn version_2_lists_no_fields_of_an_object_with_unknown_ones() {
        let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let mut document = v2::document(ApiRelease::Served, &[], &[]);

        add_to_v2(
            &mut document,
            std::iter::once(CustomResource { schema, ..widget() }),
        );

        let mut widget = document["definitions"]["com.example.v1.Widget"].clone();
        widget["x-kubernetes-group-version-kind"].take();

        assert_eq!(
            widget,
            json!({"type": "object", "x-kubernetes-group-version-kind": null})
        );
    }

    /// `kubectl explain` shows them.
    #[test]
    fn common_fields_have_the_descriptions_of_built_in_kinds() {
        let mut document = super::super::document(ApiRelease::Served, &[], &[]);
        add(&mut document, std::iter::once(widget()));
        let schemas = &document["components"]["schemas"];

        let starts = |kind: &str, field: &str, start: &str| {
            let text = schemas[format!("com.example.v1.{kind}")]["properties"][field]["description"].as_str();

            assert!(
                text.is_some_and(|text| text.starts_with(start)),
                "{kind} {field}: {text:?}"
            );
        };

        starts("Widget", "apiVersion", "APIVersion defines");
        starts("Widget", "kind", "Kind is a string value");
        starts("Widget", "metadata", "Standard object's metadata.");
        starts("WidgetList", "metadata", "Standard list metadata.");
    }
}
