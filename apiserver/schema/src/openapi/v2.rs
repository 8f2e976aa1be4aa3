//! Converts OpenAPI v3 to v2: one document with all paths, `definitions` instead of components, bodies as parameters,
//! and media types separate from the schemas.
//!
//! As in upstream, there are no defaults, because v2 clients misinterpret a default next to a reference. Features that
//! v2 does not have are replaced: an int-or-string is a string with that format.
//!
//! Upstream: `k8s.io/kube-openapi/pkg/builder`.

use json_tree::json;
use k8s::tables::{ApiRelease, ResourceRow};

use super::operations::{MEDIA_TYPES, PATCH_TYPES};
use super::{components, info, operations, plain, security};
use crate::{JsonObject, Tree};

/// Returns the document with all served resources, and with the paths in `plain`, which belong to no resource.
pub fn document(release: ApiRelease, resources: &[&ResourceRow], plain: &[&str]) -> Tree {
    let mut wanted = Vec::new();
    let mut paths = each(plain::paths(plain, &mut wanted), path_item);

    for resource in resources {
        // A path needs less memory in this version, so those of each resource are converted at once.
        let mut own = JsonObject::new();
        operations::paths(resource, &mut own, &mut wanted);
        paths.extend(each(own, path_item));
    }

    let mut document = json!({"swagger": "2.0", "info": info(), "securityDefinitions": security(), "security": [{"BearerToken": []}]});

    // The macro would copy these large parts.
    document["paths"] = Tree::Object(paths);
    document["definitions"] = Tree::Object(each(components::closure(release, wanted), schema));
    document
}

pub(super) fn each(object: JsonObject, convert: fn(Tree) -> Tree) -> JsonObject {
    values::object(object.into_iter().map(|(name, value)| (name, convert(value))))
}

pub(super) fn path_item(tree: Tree) -> Tree {
    let Tree::Object(item) = tree else { return tree };

    let item = item.into_iter().map(|(key, value)| {
        let value = if key == "parameters" {
            parameters(value)
        } else {
            operation(value)
        };

        (key, value)
    });

    Tree::Object(values::object(item))
}

fn operation(tree: Tree) -> Tree {
    let Tree::Object(mut operation) = tree else {
        return tree;
    };

    let mut list = Vec::new();

    if let Some(body) = operation.remove("requestBody") {
        let (types, schema) = content(&body["content"]);
        operation.insert("consumes".to_owned(), types);
        list.push(json!({"name": "body", "in": "body", "schema": schema}));

        if let Some(required) = body.get("required") {
            list[0]["required"] = required.clone();
        }
    } else {
        operation.insert("consumes".to_owned(), json!(["*/*"]));
    }

    if let Some(Tree::Array(rest)) = operation.remove("parameters").map(parameters) {
        list.extend(rest);
    }

    if !list.is_empty() {
        operation.insert("parameters".to_owned(), Tree::Array(list));
    }

    operation.insert("schemes".to_owned(), json!(["https"]));

    if let Some(Tree::Object(responses)) = operation.get_mut("responses") {
        let produces = responses.values_mut().filter_map(response).last();

        operation.insert(
            "produces".to_owned(),
            produces.unwrap_or_else(|| json!(["application/json"])),
        );
    }

    Tree::Object(operation)
}

/// Moves the schema of a response up and returns its media types.
fn response(response: &mut Tree) -> Option<Tree> {
    let (types, schema) = content(&response.as_object_mut()?.remove("content")?);
    response["schema"] = schema;
    Some(types)
}

/// Returns the media types of a content, with the preferred one first, and their common schema.
fn content(content: &Tree) -> (Tree, Tree) {
    let content = content.as_object();

    let mut types: Vec<Tree> = content
        .into_iter()
        .flat_map(JsonObject::keys)
        .map(|name| name.as_str().into())
        .collect();

    types.sort_by_key(|name| {
        MEDIA_TYPES
            .iter()
            .chain(&PATCH_TYPES)
            .position(|known| name == known)
    });

    let shared = content
        .and_then(|content| content.values().next())
        .map(|media| media["schema"].clone());

    (Tree::Array(types), shared.map_or_else(|| json!({}), schema))
}

/// Moves the type of each parameter out of its schema.
fn parameters(tree: Tree) -> Tree {
    let Tree::Array(mut list) = tree else { return tree };

    for parameter in list.iter_mut().filter_map(Tree::as_object_mut) {
        if let Some(Tree::Object(schema)) = parameter.remove("schema") {
            parameter.extend(schema);
        }
    }

    Tree::Array(list)
}

pub(super) fn schema(tree: Tree) -> Tree {
    let Tree::Object(mut object) = tree else {
        return tree;
    };

    object.remove("default");

    if object.remove("oneOf").is_some() {
        object.insert("type".to_owned(), "string".into());
    }

    // In v3, a reference with fields next to it is in `allOf`. In v2, the reference and the fields are next to each
    // other.
    if let Some(only) = object
        .remove("allOf")
        .and_then(|mut all| all.get_mut(0).map(Tree::take))
        && let Tree::Object(only) = only
    {
        object.extend(only);
    }

    if let Some(Tree::String(reference)) = object.get_mut("$ref") {
        *reference = reference.replace("#/components/schemas/", "#/definitions/");
    }

    for key in ["items", "additionalProperties"] {
        if let Some(nested) = object.get_mut(key) {
            *nested = schema(nested.take());
        }
    }

    if let Some(Tree::Object(properties)) = object.get_mut("properties") {
        *properties = each(std::mem::take(properties), schema);
    }

    Tree::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s::tables;

    fn all() -> Tree {
        document(
            ApiRelease::Served,
            &tables::resources().iter().collect::<Vec<_>>(),
            &["/version/", "/api/", "/apis/"],
        )
    }

    #[test]
    fn every_reference_has_a_definition() {
        let document = all();
        let text = document.to_string();

        assert!(
            !text.contains("#/components"),
            "there are no references of version 3"
        );

        for reference in text.split("#/definitions/").skip(1) {
            let name = reference.split('"').next().expect("a closing quote");
            assert!(document["definitions"][name].is_object(), "{name}");
            let known = tables::definition(name).next().is_some();

            assert!(
                known || document["definitions"][name]["properties"].is_object(),
                "{name}"
            );
        }
    }

    #[test]
    fn there_are_no_features_of_version_3() {
        let text = all().to_string();

        for word in [
            "\"oneOf\":[",
            "\"allOf\":[",
            "\"requestBody\"",
            "\"content\":",
            "\"default\":\"",
        ] {
            assert!(!text.contains(word), "{word}");
        }
    }

    #[test]
    fn references_keep_the_fields_next_to_them() {
        let strategy = &all()["definitions"]["io.k8s.api.apps.v1.DeploymentSpec"]["properties"]["strategy"];

        assert_eq!(
            *strategy,
            json!({
                "description": "The deployment strategy to use to replace existing pods with new ones.",
                "$ref": "#/definitions/io.k8s.api.apps.v1.DeploymentStrategy",
                "x-kubernetes-patch-strategy": "retainKeys",
            })
        );
    }

    /// Upstream's suite for kubectl searches for these words.
    #[test]
    fn parameters_and_lists_have_descriptions() {
        let text = all().to_string();

        for words in [
            "list of returned",
            "List of services",
            "Watch for changes to the described resources",
        ] {
            assert!(text.contains(words), "{words}");
        }
    }

    #[test]
    fn int_or_string_is_a_string() {
        let definitions = &all()["definitions"];
        let port = &definitions["io.k8s.apimachinery.pkg.util.intstr.IntOrString"];

        assert_eq!(
            (&port["type"], &port["format"]),
            (&json!("string"), &json!("int-or-string"))
        );

        let quantity = &definitions["io.k8s.apimachinery.pkg.api.resource.Quantity"];

        assert_eq!(
            (&quantity["type"], &quantity["oneOf"]),
            (&json!("string"), &Tree::Null)
        );
    }

    #[test]
    fn bodies_are_parameters() {
        let patch = &all()["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];

        let names: Vec<&str> = patch["parameters"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|one| one["name"].as_str())
            .collect();

        assert_eq!(
            names,
            ["body", "dryRun", "fieldManager", "fieldValidation", "force"]
        );

        assert_eq!(patch["parameters"][4]["type"], "boolean");

        assert_eq!(
            (&patch["parameters"][0]["required"], &patch["consumes"]),
            (&json!(true), &json!(PATCH_TYPES))
        );

        assert_eq!(
            patch["responses"]["200"]["schema"],
            json!({"$ref": "#/definitions/io.k8s.api.apps.v1.Deployment"})
        );
    }
}
