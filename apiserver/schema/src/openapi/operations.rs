//! The paths of a resource, with their operations, parameters and bodies. Generators of clients take the name, the
//! arguments and the result of each method from them, so these are upstream's, in upstream's order.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints`.

use std::collections::BTreeSet;

use json_tree::json;
use k8s::tables::{self, ResourceRow};

use super::components::{META, reference};
use super::parameters::OperationParameter;
use crate::{JsonObject, Tree};

/// An operation of the API.
#[derive(Clone, Copy, PartialEq)]
enum ApiOperation {
    List,
    Create,
    DeleteCollection,
    Get,
    Update,
    Patch,
    Delete,
    /// A watch of a collection at its deprecated path.
    WatchList,
    /// A watch of one object at its deprecated path.
    Watch,
    Log,
    /// A request with this method that the server passes on.
    Connect(&'static str),
}

use ApiOperation::{
    Connect, Create, Delete, DeleteCollection, Get, List, Log, Patch, Update, Watch, WatchList,
};

const WRITING: &str = "dryRun fieldManager fieldValidation";
const DELETING: &str = "dryRun gracePeriodSeconds ignoreStoreReadErrorWithClusterBreakingPotential orphanDependents propagationPolicy";

const SELECTING: &str = "continue fieldSelector labelSelector limit resourceVersion resourceVersionMatch \
    sendInitialEvents shardSelector timeoutSeconds";

const WATCHING: &str = "allowWatchBookmarks watch";
const LOGGING: &str = "container follow insecureSkipTLSVerifyBackend limitBytes previous sinceSeconds stream tailLines timestamps";
const ATTACHING: &str = "container stderr stdin stdout tty";
const PROXIED: [&str; 7] = ["get", "put", "post", "delete", "options", "head", "patch"];

/// The media types of responses. A generated client prefers the first one that an operation has.
pub(super) const MEDIA_TYPES: [&str; 6] = [
    "text/plain",
    "application/json",
    "application/yaml",
    "application/vnd.kubernetes.protobuf",
    "application/json;stream=watch",
    "application/vnd.kubernetes.protobuf;stream=watch",
];

/// The media types of patches, in the order of that preference.
pub(super) const PATCH_TYPES: [&str; 4] = [
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];

const CUSTOM_PATCH_TYPES: [&str; 3] = [PATCH_TYPES[0], PATCH_TYPES[1], PATCH_TYPES[3]];

/// The built-in resources whose deletion is described as returning the object instead of a Status.
const RETURNED_WHEN_DELETED: &str = "csidrivers csinodes deviceclasses persistentvolumeclaims persistentvolumes pods \
    podtemplates resourceclaims resourceclaimtemplates resourcequotas resourceslices serviceaccounts services \
    storageclasses volumeattachments volumeattributesclasses";

/// A resource or one of its subresources.
#[derive(Clone, Copy)]
pub(super) struct DocumentedResource<'a> {
    pub(super) group: &'a str,
    pub(super) version: &'a str,
    pub(super) plural: &'a str,
    pub(super) kind: &'a str,
    pub(super) is_namespaced: bool,
    /// Empty for the resource itself.
    pub(super) subresource: &'a str,
    pub(super) verbs: &'a [&'a str],
    /// The group, the version and the kind of the object in the body.
    pub(super) body_kind: (&'a str, &'a str, &'a str),
    pub(super) definition: Option<&'a str>,
    pub(super) list: Option<&'a str>,
    /// Custom resources have neither protobuf, strategic merge patches nor the deprecated paths of watches.
    pub(super) is_custom: bool,
}

/// Adds the paths of a built-in resource and its subresources. The definitions that they use are added to `wanted`.
pub(super) fn paths(resource: &ResourceRow, paths: &mut JsonObject, wanted: &mut Vec<String>) {
    let ResourceRow {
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
        is_namespaced: resource.namespaced(),
        subresource: "",
        verbs: &resource.verbs,
        body_kind: (group, version, kind),
        definition: tables::definition_of_kind(group, version, kind),
        list: tables::definition_of_kind(group, version, &format!("{kind}List")),
        is_custom: false,
    };

    subject.add_to(paths, wanted);

    for sub in &resource.subresources {
        let body_kind = (sub.group, sub.version, sub.kind);
        let definition = tables::definition_of_kind(sub.group, sub.version, sub.kind);

        DocumentedResource {
            subresource: sub.name,
            verbs: &sub.verbs,
            body_kind,
            definition,
            ..subject
        }
        .add_to(paths, wanted);
    }
}

impl DocumentedResource<'_> {
    /// Adds the paths, and the definitions that they use.
    pub(super) fn add_to(&self, paths: &mut JsonObject, wanted: &mut Vec<String>) {
        let root = if self.group.is_empty() {
            "/api".to_owned()
        } else {
            format!("/apis/{}", self.group)
        };

        for (rest, mut operations) in self.routes() {
            operations.retain(|operation| operation.verb().is_none_or(|verb| self.verbs.contains(&verb)));

            if !operations.is_empty() {
                let path = format!("{root}/{}/{rest}", self.version);
                let item = self.path_item(&path, &operations, wanted);
                paths.insert(path, item);
            }
        }
    }

    /// The paths below the group version, with the operations that they have if the verbs allow them.
    fn routes(&self) -> Vec<(String, Vec<ApiOperation>)> {
        let plural = self.plural;
        let subresource = self.subresource;

        let collection = if self.is_namespaced {
            format!("namespaces/{{namespace}}/{plural}")
        } else {
            plural.to_owned()
        };

        let item = format!("{collection}/{{name}}");
        let below = format!("{item}/{subresource}");

        match subresource {
            "" => {}
            "log" => return vec![(below, vec![Log])],
            "attach" | "exec" | "portforward" => return vec![(below, vec![Connect("get"), Connect("post")])],
            "proxy" => {
                return [format!("{below}/{{path}}"), below]
                    .map(|path| (path, PROXIED.map(Connect).into()))
                    .into();
            }
            _ => return vec![(below, vec![Get, Update, Patch, Create])],
        }

        let mut routes = Vec::new();

        if !self.is_custom {
            routes.push((format!("watch/{collection}"), vec![WatchList]));
            routes.push((format!("watch/{item}"), vec![Watch]));

            routes.extend(
                self.is_namespaced
                    .then(|| (format!("watch/{plural}"), vec![WatchList])),
            );
        }

        routes.extend(self.is_namespaced.then(|| (plural.to_owned(), vec![List])));
        routes.push((collection, vec![List, Create, DeleteCollection]));
        routes.push((item, vec![Get, Update, Patch, Delete]));
        routes
    }

    /// The parameters that all operations of a path have belong to the path.
    fn path_item(&self, path: &str, operations: &[ApiOperation], wanted: &mut Vec<String>) -> Tree {
        let each: Vec<BTreeSet<OperationParameter<'_>>> =
            operations.iter().map(|one| self.query(*one)).collect();

        let mut shared = each[0].clone();
        shared.retain(|parameter| each.iter().all(|other| other.contains(parameter)));
        let mut item = JsonObject::new();

        for (operation, query) in operations.iter().zip(&each) {
            let mut written = self.operation(*operation, path, wanted);

            if query.len() > shared.len() {
                written["parameters"] = query.difference(&shared).map(|own| own.tree()).collect();
            }

            item.insert(operation.words()[0].to_owned(), written);
        }

        let names = path
            .split('/')
            .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));

        shared.extend(names.map(|name| OperationParameter {
            name,
            is_in_query: false,
        }));

        item.insert(
            "parameters".to_owned(),
            shared.into_iter().map(OperationParameter::tree).collect(),
        );

        Tree::Object(item)
    }

    fn query(&self, operation: ApiOperation) -> BTreeSet<OperationParameter<'static>> {
        let lists: &[&'static str] = match (operation, self.subresource) {
            (List | WatchList | Watch, _) => &[SELECTING, WATCHING],
            (DeleteCollection, _) if self.is_custom => &[SELECTING, WATCHING],
            (DeleteCollection, _) => &[SELECTING, DELETING],
            (Get, _) if self.is_custom => &["resourceVersion"],
            (Get, _) => &[],
            (Create | Update, _) => &[WRITING],
            (Patch, _) => &[WRITING, "force"],
            (Delete, _) => &[DELETING],
            (Log, _) => &[LOGGING],
            (Connect(_), "attach") => &[ATTACHING],
            (Connect(_), "exec") => &[ATTACHING, "command"],
            (Connect(_), "portforward") => &["ports"],
            (Connect(_), _) => &["path"],
        };

        let pretty = (!matches!(operation, Connect(_))).then_some("pretty");
        let names = lists.iter().flat_map(|list| list.split(' ')).chain(pretty);

        names
            .map(|name| OperationParameter {
                name,
                is_in_query: true,
            })
            .collect()
    }

    fn operation(&self, operation: ApiOperation, path: &str, wanted: &mut Vec<String>) -> Tree {
        let (group, version, kind) = self.body_kind;

        let mut written = json!({
            "description": self.description(operation),
            "operationId": self.operation_id(operation, path),
            "responses": self.responses(operation, wanted),
            "tags": [tag(self.group, self.version)],
            "x-kubernetes-action": operation.words()[2],
            "x-kubernetes-group-version-kind": {"group": group, "version": version, "kind": kind},
        });

        let types: &[&str] = if self.is_custom {
            &MEDIA_TYPES[1..3]
        } else {
            &["*/*"]
        };

        let patches: &[&str] = if self.is_custom {
            &CUSTOM_PATCH_TYPES
        } else {
            &PATCH_TYPES
        };

        written["requestBody"] = match operation {
            Create | Update => json!({"content": content(types, self.definition, wanted), "required": true}),
            Patch => {
                json!({"content": content(patches, Some(&format!("{META}.Patch")), wanted), "required": true})
            }
            DeleteCollection if self.is_custom => return written,
            Delete | DeleteCollection => {
                json!({"content": content(types, Some(&format!("{META}.DeleteOptions")), wanted)})
            }
            _ => return written,
        };

        written
    }

    fn responses(&self, operation: ApiOperation, wanted: &mut Vec<String>) -> Tree {
        let status = format!("{META}.Status");
        let event = format!("{META}.WatchEvent");

        let is_returned = || {
            RETURNED_WHEN_DELETED
                .split(' ')
                .any(|plural| plural == self.plural)
        };

        let definition = match operation {
            List => self.list.or(self.definition),
            Delete if !self.is_custom && is_returned() => self.definition,
            Delete | DeleteCollection => Some(status.as_str()),
            WatchList | Watch => Some(event.as_str()),
            Log | Connect(_) => None,
            Create | Get | Update | Patch => self.definition,
        };

        let types: &[&str] = match operation {
            _ if self.is_custom => &MEDIA_TYPES[1..3],
            List | WatchList | Watch => &MEDIA_TYPES[1..],
            Log => &MEDIA_TYPES[..4],
            Connect(_) => &["*/*"],
            _ => &MEDIA_TYPES[1..4],
        };

        let created = ("201", "Created");
        let accepted = ("202", "Accepted");

        let further: &[(&str, &str)] = match operation {
            Create => &[created, accepted],
            Update => &[created],
            Patch if !self.is_custom => &[created],
            Delete => &[accepted],
            _ => &[],
        };

        let mut responses = json!({"401": {"description": "Unauthorized"}});

        for (code, text) in further.iter().chain(&[("200", "OK")]) {
            responses[*code] = json!({"description": text, "content": content(types, definition, wanted)});
        }

        responses
    }

    /// The id from which generated clients take the name of a method: `deleteAppsV1CollectionNamespacedDeployment`.
    fn operation_id(&self, operation: ApiOperation, path: &str) -> String {
        let detail = match operation {
            Connect(method) => identifier(method, true),
            DeleteCollection => "Collection".to_owned(),
            _ => String::new(),
        };

        let (scope, everywhere) = match (self.is_namespaced, path.contains("{namespace}")) {
            (true, true) => ("Namespaced", ""),
            (true, false) => ("", "ForAllNamespaces"),
            (false, _) => ("", ""),
        };

        let list = if operation == WatchList { "List" } else { "" };
        let with_path = if path.ends_with("{path}") { "WithPath" } else { "" };
        let word = operation.words()[1];
        let kind = self.kind;
        let subresource = identifier(self.subresource, true);
        let api = api_name(self.group, self.version);
        format!("{word}{api}{detail}{scope}{kind}{subresource}{list}{everywhere}{with_path}")
    }

    fn description(&self, operation: ApiOperation) -> String {
        let kind = self.kind;

        let object = match self.subresource {
            "" => format!("the {kind}"),
            name => format!("the subresource {name} of the {kind}"),
        };

        let instead = "Deprecated: use a list with the parameter watch.";

        match operation {
            List => format!("Lists or watches {kind} objects."),
            Create => format!("Creates {object}."),
            DeleteCollection => format!("Deletes all selected {kind} objects."),
            Get | Log => format!("Returns {object}."),
            Update => format!("Replaces {object}."),
            Patch => format!("Changes a part of {object}."),
            Delete => format!("Deletes {object}."),
            WatchList => format!("Watches {kind} objects. {instead}"),
            Watch => format!("Watches {object}. {instead}"),
            Connect(method) => format!("Sends a {} request to {object}.", method.to_uppercase()),
        }
    }
}

impl ApiOperation {
    /// The method, the verb in the operation's id, and the value of `x-kubernetes-action`.
    fn words(self) -> [&'static str; 3] {
        match self {
            List => ["get", "list", "list"],
            Create => ["post", "create", "post"],
            DeleteCollection => ["delete", "delete", "deletecollection"],
            Get | Log => ["get", "read", "get"],
            Update => ["put", "replace", "put"],
            Patch => ["patch", "patch", "patch"],
            Delete => ["delete", "delete", "delete"],
            WatchList => ["get", "watch", "watchlist"],
            Watch => ["get", "watch", "watch"],
            Connect(method) => [method, "connect", "connect"],
        }
    }

    /// The verb that discovery lists if a resource has the operation.
    fn verb(self) -> Option<&'static str> {
        Some(match self {
            List => "list",
            Create => "create",
            DeleteCollection => "deletecollection",
            Get | Log => "get",
            Update => "update",
            Patch => "patch",
            Delete => "delete",
            WatchList | Watch => "watch",
            Connect(_) => return None,
        })
    }
}

/// The content of a body. Without a definition, it is a text.
pub(super) fn content(types: &[&str], definition: Option<&str>, wanted: &mut Vec<String>) -> Tree {
    let schema = match definition {
        Some(definition) => {
            wanted.push(definition.to_owned());
            json!({"$ref": reference(definition)})
        }
        None => json!({"type": "string"}),
    };

    let fields = types
        .iter()
        .map(|media| ((*media).to_owned(), json!({ "schema": schema })));

    Tree::Object(values::object(fields))
}

/// A group version in the id of an operation: `RbacAuthorizationV1`. The version may be empty.
pub(super) fn api_name(group: &str, version: &str) -> String {
    identifier(&format!("{}.{version}", short_group(group)), true)
}

/// The tag from which generated clients take the name of a class: `rbacAuthorization_v1`. The version may be empty.
pub(super) fn tag(group: &str, version: &str) -> String {
    let group = identifier(short_group(group), false);

    if version.is_empty() {
        group
    } else {
        format!("{group}_{}", identifier(version, false))
    }
}

fn short_group(group: &str) -> &str {
    if group.is_empty() {
        "core"
    } else {
        group.trim_end_matches(".k8s.io")
    }
}

/// Joins the words of a name in camel case: `rbac.authorization` becomes `rbacAuthorization`.
fn identifier(name: &str, begins_upper: bool) -> String {
    let mut is_upper = begins_upper;
    let mut joined = String::new();

    for (index, letter) in name.chars().enumerate() {
        let is_kept = letter.is_ascii_alphabetic() || (index > 0 && letter.is_ascii_digit());

        if is_kept {
            joined.push(if is_upper {
                letter.to_ascii_uppercase()
            } else {
                letter
            });
        }

        is_upper = !is_kept;
    }

    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    const PODS: &str = "/api/v1/namespaces/{namespace}/pods";

    fn all() -> JsonObject {
        let mut all = JsonObject::new();

        tables::resources()
            .iter()
            .for_each(|resource| paths(resource, &mut all, &mut Vec::new()));

        all
    }

    #[test]
    fn operations_are_named_as_generated_clients_expect() {
        let all = all();
        let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";

        for (path, rest, method, id) in [
            (PODS, "", "get", "listCoreV1NamespacedPod"),
            (PODS, "", "delete", "deleteCoreV1CollectionNamespacedPod"),
            (PODS, "/{name}/status", "put", "replaceCoreV1NamespacedPodStatus"),
            (PODS, "/{name}/exec", "post", "connectCoreV1PostNamespacedPodExec"),
            (
                PODS,
                "/{name}/proxy/{path}",
                "head",
                "connectCoreV1HeadNamespacedPodProxyWithPath",
            ),
            ("/api/v1/pods", "", "get", "listCoreV1PodForAllNamespaces"),
            (
                "/api/v1/watch/pods",
                "",
                "get",
                "watchCoreV1PodListForAllNamespaces",
            ),
            ("/api/v1/watch/nodes", "/{name}", "get", "watchCoreV1Node"),
            (roles, "", "get", "listRbacAuthorizationV1ClusterRole"),
        ] {
            assert_eq!(all[&format!("{path}{rest}")][method]["operationId"], id);
        }

        assert_eq!(all[roles]["get"]["tags"], json!(["rbacAuthorization_v1"]));
        assert_eq!(identifier("cert-manager.io.v1", true), "CertManagerIoV1");

        let operations = all
            .values()
            .filter_map(Tree::as_object)
            .flat_map(JsonObject::values);

        let ids: Vec<&str> = operations
            .filter_map(|operation| operation["operationId"].as_str())
            .collect();

        assert_eq!(
            ids.len(),
            ids.iter().collect::<BTreeSet<_>>().len(),
            "an id is used twice"
        );
    }

    #[test]
    fn generated_methods_have_their_arguments_and_results() {
        let all = all();

        let names = |owner: &Tree| {
            let parameters = owner["parameters"].as_array().into_iter().flatten();

            parameters
                .filter_map(|parameter| parameter["name"].as_str())
                .collect::<Vec<_>>()
                .join(" ")
        };

        // Without the selectors, a generated client could only delete all objects.
        assert!(names(&all[PODS]["delete"]).starts_with("continue dryRun fieldSelector gracePeriodSeconds"));
        assert_eq!(names(&all[PODS]), "namespace pretty");
        let exec = &all[&format!("{PODS}/{{name}}/exec")];
        let log = &all[&format!("{PODS}/{{name}}/log")];

        assert_eq!(
            names(exec),
            "command container name namespace stderr stdin stdout tty"
        );

        assert!(names(&exec["post"]).is_empty() && exec["post"]["requestBody"].is_null());

        let result = |operation: &Tree, code: &str| {
            operation["responses"][code]["content"]["application/json"]["schema"].to_string()
        };

        assert_eq!(result(&log["get"], "200"), r#"{"type":"string"}"#);
        assert!(result(&all[PODS]["post"], "201").contains("core.v1.Pod"));
        let delete = &all["/api/v1/nodes/{name}"]["delete"];

        assert!(
            result(delete, "202").contains("meta.v1.Status") && delete["requestBody"]["required"].is_null()
        );
    }
}
