//! The paths of a resource, with their operations, parameters and bodies.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints`.

use k8s::tables::{self, Resource, Subresource};
use serde_json::json;

use super::components::{PATCH, reference};
use crate::{Object, Tree};

/// An operation of the API. It exists if the resource supports its verb.
pub(super) struct Operation {
    method: &'static str,
    /// The verb in the operation's id.
    word: &'static str,
    /// The value of `x-kubernetes-action`.
    action: &'static str,
    verb: &'static str,
    parameters: &'static [(&'static str, &'static str)],
    body: Body,
}

#[derive(Clone, Copy, PartialEq)]
enum Body {
    None,
    Object,
    Patch,
    Options,
}

const WRITE: &[(&str, &str)] =
    &[("dryRun", "string"), ("fieldManager", "string"), ("fieldValidation", "string")];
const PATCHING: &[(&str, &str)] =
    &[("dryRun", "string"), ("fieldManager", "string"), ("fieldValidation", "string"), ("force", "boolean")];
const DELETING: &[(&str, &str)] = &[
    ("dryRun", "string"),
    ("gracePeriodSeconds", "integer"),
    ("ignoreStoreReadErrorWithClusterBreakingPotential", "boolean"),
    ("orphanDependents", "boolean"),
    ("propagationPolicy", "string"),
];
const LISTING: &[(&str, &str)] = &[
    ("allowWatchBookmarks", "boolean"),
    ("continue", "string"),
    ("fieldSelector", "string"),
    ("labelSelector", "string"),
    ("limit", "integer"),
    ("resourceVersion", "string"),
    ("resourceVersionMatch", "string"),
    ("sendInitialEvents", "boolean"),
    ("timeoutSeconds", "integer"),
    ("watch", "boolean"),
];
const PATCH_TYPES: [&str; 4] = [
    "application/apply-patch+yaml",
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
];
const MEDIA_TYPES: [&str; 3] =
    ["application/json", "application/vnd.kubernetes.protobuf", "application/yaml"];
const CUSTOM_MEDIA_TYPES: [&str; 2] = ["application/json", "application/yaml"];
const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";
const STATUS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";

pub(super) const COLLECTION: [Operation; 3] = [
    Operation {
        method: "get",
        word: "list",
        action: "list",
        verb: "list",
        parameters: LISTING,
        body: Body::None,
    },
    Operation {
        method: "post",
        word: "create",
        action: "post",
        verb: "create",
        parameters: WRITE,
        body: Body::Object,
    },
    Operation {
        method: "delete",
        word: "delete",
        action: "deletecollection",
        verb: "deletecollection",
        parameters: DELETING,
        body: Body::Options,
    },
];
pub(super) const ITEM: [Operation; 4] = [
    Operation { method: "get", word: "read", action: "get", verb: "get", parameters: &[], body: Body::None },
    Operation {
        method: "put",
        word: "replace",
        action: "put",
        verb: "update",
        parameters: WRITE,
        body: Body::Object,
    },
    Operation {
        method: "patch",
        word: "patch",
        action: "patch",
        verb: "patch",
        parameters: PATCHING,
        body: Body::Patch,
    },
    Operation {
        method: "delete",
        word: "delete",
        action: "delete",
        verb: "delete",
        parameters: DELETING,
        body: Body::Options,
    },
];
/// The operation of a subresource that supports only POST (binding, eviction, token).
const POSTED: Operation = Operation {
    method: "post",
    word: "create",
    action: "post",
    verb: "create",
    parameters: WRITE,
    body: Body::Object,
};

/// The object of an operation.
pub(super) struct Subject<'a> {
    /// The group and the version of the resource.
    pub(super) place: (&'a str, &'a str),
    /// The group, the version and the kind of the object in the body.
    pub(super) kind: (&'a str, &'a str, &'a str),
    pub(super) definition: Option<&'a str>,
    pub(super) list: Option<&'a str>,
    /// The kind and the subresource in the operation's id: `DeploymentScale`.
    pub(super) suffix: String,
    /// Custom resources have neither protobuf nor strategic merge patches.
    pub(super) is_custom: bool,
}

/// Adds the paths of a resource and its subresources. The definitions that they use are added to `wanted`.
pub(super) fn paths(resource: &Resource, paths: &mut Object, wanted: &mut Vec<String>) {
    let root = if resource.group.is_empty() { "/api" } else { "/apis" };
    let base = format!("{root}/{}", resource.api_version());
    let place = if resource.namespaced() { format!("{base}/namespaces/{{namespace}}") } else { base.clone() };
    let collection = format!("{place}/{}", resource.plural);
    let item = format!("{collection}/{{name}}");
    let subject = Subject {
        place: (resource.group, resource.version),
        kind: (resource.group, resource.version, resource.kind),
        definition: tables::definition_of_kind(resource.group, resource.version, resource.kind),
        list: tables::definition_of_kind(resource.group, resource.version, &format!("{}List", resource.kind)),
        suffix: resource.kind.to_owned(),
        is_custom: false,
    };
    insert(paths, collection, &COLLECTION, &resource.verbs, &subject, wanted);
    insert(paths, item.clone(), &ITEM, &resource.verbs, &subject, wanted);
    if resource.namespaced() {
        insert(
            paths,
            format!("{base}/{}", resource.plural),
            &COLLECTION[..1],
            &resource.verbs,
            &subject,
            wanted,
        );
    }
    for subresource in &resource.subresources {
        let subject = of_subresource(resource, subresource);
        let path = format!("{item}/{}", subresource.name);
        insert(paths, path.clone(), &ITEM[..3], &subresource.verbs, &subject, wanted);
        insert(paths, path, std::slice::from_ref(&POSTED), &subresource.verbs, &subject, wanted);
    }
}

fn of_subresource<'a>(resource: &'a Resource, subresource: &'a Subresource) -> Subject<'a> {
    let mut letters = subresource.name.chars();
    let word: String = letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect();
    Subject {
        place: (resource.group, resource.version),
        kind: (subresource.group, subresource.version, subresource.kind),
        definition: tables::definition_of_kind(subresource.group, subresource.version, subresource.kind),
        list: None,
        suffix: format!("{}{word}", resource.kind),
        is_custom: false,
    }
}

pub(super) fn insert(
    paths: &mut Object,
    path: String,
    operations: &[Operation],
    verbs: &[&str],
    subject: &Subject<'_>,
    wanted: &mut Vec<String>,
) {
    let named = path.contains("{name}");
    let namespaced = path.contains("{namespace}");
    let mut item = Object::new();
    for operation in operations.iter().filter(|operation| verbs.contains(&operation.verb)) {
        let id = operation_id(operation, subject, &path, paths);
        item.insert(operation.method.to_owned(), write(operation, subject, &id, wanted));
    }
    if item.is_empty() {
        return;
    }
    let mut parameters = Vec::new();
    if named {
        parameters.push(path_parameter("name"));
    }
    if namespaced {
        parameters.push(path_parameter("namespace"));
    }
    parameters.push(query_parameter("pretty", "string"));
    let entry = paths.entry(path).or_insert_with(|| Tree::Object(Object::new()));
    if let Tree::Object(entry) = entry {
        entry.extend(item);
        entry.insert("parameters".to_owned(), Tree::Array(parameters));
    }
}

/// Returns the id from which generated clients take the name of a method: `deleteAppsV1CollectionNamespacedDeployment`.
/// `known` has the namespaced paths of the resource, if there are any.
fn operation_id(operation: &Operation, subject: &Subject<'_>, path: &str, known: &Object) -> String {
    let (base, last) = path.rsplit_once('/').unwrap_or_default();
    let connects = base.ends_with("{name}") && matches!(last, "attach" | "exec" | "portforward" | "proxy");
    let (verb, detail) = match operation.verb {
        _ if connects => ("connect", identifier(operation.method, true)),
        "deletecollection" => (operation.word, "Collection".to_owned()),
        _ => (operation.word, String::new()),
    };
    let scope = if path.contains("{namespace}") { "Namespaced" } else { "" };
    let is_everywhere = known.contains_key(&format!("{base}/namespaces/{{namespace}}/{last}"));
    let end = if is_everywhere { "ForAllNamespaces" } else { "" };
    let (group, version) = subject.place;
    let place = identifier(&format!("{}.{version}", short_group(group)), true);
    format!("{verb}{place}{detail}{scope}{}{end}", subject.suffix)
}

fn description(operation: &Operation, kind: &str) -> String {
    match operation.verb {
        "list" => format!("Lists or watches {kind} objects."),
        "create" => format!("Creates one {kind}."),
        "deletecollection" => format!("Deletes all selected {kind} objects."),
        "get" => format!("Returns the {kind}."),
        "update" => format!("Replaces the {kind}."),
        "patch" => format!("Changes a part of the {kind}."),
        _ => format!("Deletes the {kind}."),
    }
}

fn write(operation: &Operation, subject: &Subject<'_>, id: &str, wanted: &mut Vec<String>) -> Tree {
    let (group, version, kind) = subject.kind;
    let parameters: Vec<Tree> =
        operation.parameters.iter().map(|(name, ty)| query_parameter(name, ty)).collect();
    let answer = match operation.action {
        "list" => subject.list.or(subject.definition),
        "deletecollection" => Some(STATUS),
        _ => subject.definition,
    };
    let media: &[&str] = if subject.is_custom { &CUSTOM_MEDIA_TYPES } else { &MEDIA_TYPES };
    let patches: &[&str] = if subject.is_custom { &PATCH_TYPES[..3] } else { &PATCH_TYPES };
    let mut written = json!({
        "description": description(operation, kind),
        "operationId": id,
        "responses": {
            "200": {"description": "OK", "content": content(media, answer, wanted)},
            "401": {"description": "Unauthorized"},
        },
        "tags": [tag(subject.place)],
        "x-kubernetes-action": operation.action,
        "x-kubernetes-group-version-kind": {"group": group, "version": version, "kind": kind},
    });
    if !parameters.is_empty() {
        written["parameters"] = Tree::Array(parameters);
    }
    let body = match operation.body {
        Body::None => None,
        Body::Object => Some(content(&["*/*"], subject.definition, wanted)),
        Body::Patch => Some(content(patches, Some(PATCH), wanted)),
        Body::Options => Some(content(&["*/*"], Some(DELETE_OPTIONS), wanted)),
    };
    if let Some(content) = body {
        written["requestBody"] = json!({ "content": content });
    }
    written
}

fn content(types: &[&str], definition: Option<&str>, wanted: &mut Vec<String>) -> Tree {
    let schema = match definition {
        Some(definition) => {
            wanted.push(definition.to_owned());
            json!({"$ref": reference(definition)})
        }
        None => json!({"type": "string"}),
    };
    let fields = types.iter().map(|media| ((*media).to_owned(), json!({ "schema": schema })));
    Tree::Object(values::object(fields))
}

fn path_parameter(name: &str) -> Tree {
    json!({"name": name, "in": "path", "required": true, "schema": {"type": "string", "uniqueItems": true}})
}

fn query_parameter(name: &str, ty: &str) -> Tree {
    json!({"name": name, "in": "query", "schema": {"type": ty, "uniqueItems": true}})
}

fn short_group(group: &str) -> &str {
    if group.is_empty() { "core" } else { group.trim_end_matches(".k8s.io") }
}

/// Joins the words of a name in camel case: `rbac.authorization` becomes `rbacAuthorization`.
fn identifier(name: &str, begins_upper: bool) -> String {
    let mut is_upper = begins_upper;
    let mut joined = String::new();
    for (index, letter) in name.chars().enumerate() {
        let is_kept = letter.is_ascii_alphabetic() || (index > 0 && letter.is_ascii_digit());
        if is_kept {
            joined.push(if is_upper { letter.to_ascii_uppercase() } else { letter });
        }
        is_upper = !is_kept;
    }
    joined
}

fn tag((group, version): (&str, &str)) -> String {
    format!("{}_{}", identifier(short_group(group), false), identifier(version, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_named_as_generated_clients_expect() {
        let mut all = Object::new();
        tables::resources().iter().for_each(|resource| paths(resource, &mut all, &mut Vec::new()));
        let pods = "/api/v1/namespaces/{namespace}/pods";
        let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
        for (path, rest, method, id) in [
            (pods, "", "get", "listCoreV1NamespacedPod"),
            (pods, "", "delete", "deleteCoreV1CollectionNamespacedPod"),
            (pods, "/{name}/status", "put", "replaceCoreV1NamespacedPodStatus"),
            (pods, "/{name}/exec", "post", "connectCoreV1PostNamespacedPodExec"),
            ("/api/v1/pods", "", "get", "listCoreV1PodForAllNamespaces"),
            (roles, "", "get", "listRbacAuthorizationV1ClusterRole"),
        ] {
            assert_eq!(all[&format!("{path}{rest}")][method]["operationId"], id);
        }
        assert_eq!(all[roles]["get"]["tags"], json!(["rbacAuthorization_v1"]));
        assert_eq!(identifier("cert-manager.io.v1", true), "CertManagerIoV1");
    }
}
