//! OpenAPI documents of the built-in kinds, created from the same tables as the schemas. kubectl uses them for
//! validation, `kubectl explain` and client-side apply.
//!
//! Version 2 ([`v2`]) has one document for all kinds. Version 3 has one document per group version, with its paths and
//! all definitions that they refer to. Both can be encoded in protobuf ([`gnostic`]). The caller passes the served
//! resources.
//!
//! Upstream: `k8s.io/kube-openapi/pkg/builder3`, `k8s.io/kube-openapi/pkg/handler3`.

mod components;
pub mod custom;
mod enums;
pub mod gnostic;
mod operations;
mod parameters;
mod plain;
pub mod v2;

use std::fmt::Write as _;

use json_tree::json;
use k8s::tables::{ApiRelease, ResourceRow};
use sha2::{Digest, Sha256};

use crate::Tree;

/// Returns the OpenAPI v3 document with these resources, and with the paths in `plain`, which belong to no resource and end
/// with a slash.
pub fn document(release: ApiRelease, resources: &[&ResourceRow], plain: &[&str]) -> Tree {
    let mut wanted = Vec::new();
    let mut paths = plain::paths(plain, &mut wanted);

    for resource in resources {
        operations::paths(resource, &mut paths, &mut wanted);
    }

    let mut document =
        json!({"openapi": "3.0.0", "info": info(), "components": {"securitySchemes": security()}});

    // The macro would copy these large parts.
    document["paths"] = Tree::Object(paths);
    document["components"]["schemas"] = Tree::Object(components::closure(release, wanted));
    document
}

fn info() -> Tree {
    json!({"title": "Kubernetes", "version": format!("{}.{}", k8s::version::MAJOR, k8s::version::MINOR)})
}

fn security() -> Tree {
    json!({"BearerToken": {
        "type": "apiKey", "name": "authorization", "in": "header", "description": "Bearer Token authentication",
    }})
}

/// Returns the hash that identifies a document in the index. It changes with the program, with the served resources and with
/// the texts in `custom`, which identify the definitions of custom resources. It is calculated without creating the document.
pub fn hash(program: &str, path: &str, resources: &[&ResourceRow], custom: &[&str]) -> String {
    let mut digest = Sha256::new();

    for part in [program, path] {
        digest.update(part.as_bytes());
        digest.update([0]);
    }

    for text in resources
        .iter()
        .map(|resource| resource.plural)
        .chain(custom.iter().copied())
    {
        digest.update(text.as_bytes());
        digest.update([0]);
    }

    digest.finalize().iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02X}");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s::tables::resource;

    fn apps() -> Tree {
        document(
            ApiRelease::Served,
            &[resource("apps", "v1", "deployments").expect("served")],
            &["/apis/apps/v1/"],
        )
    }

    #[test]
    fn documents_contain_what_kubectl_needs() {
        let document = apps();
        let patch = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];

        assert_eq!(
            patch["x-kubernetes-group-version-kind"],
            json!({"group": "apps", "version": "v1", "kind": "Deployment"})
        );

        let parameters: Vec<&str> = patch["parameters"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|one| one["name"].as_str())
            .collect();

        assert_eq!(parameters, ["dryRun", "fieldManager", "fieldValidation", "force"]);
        let list = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments"]["get"];
        assert_eq!(list["x-kubernetes-action"], "list");
    }

    #[test]
    fn every_reference_has_a_schema() {
        let text = apps().to_string();
        let document = apps();

        for reference in text.split("#/components/schemas/").skip(1) {
            let name = reference.split('"').next().expect("a closing quote");
            assert!(document["components"]["schemas"][name].is_object(), "{name}");
        }
    }

    #[test]
    fn fields_have_descriptions() {
        let schemas = &apps()["components"]["schemas"];
        let spec = &schemas["io.k8s.api.core.v1.PodSpec"];
        assert_eq!(spec["description"], "PodSpec is a description of a pod.");

        assert_eq!(
            spec["properties"]["affinity"],
            json!({
                "allOf": [{"$ref": "#/components/schemas/io.k8s.api.core.v1.Affinity"}],
                "description": "If specified, the pod's scheduling constraints",
            })
        );

        let os = &schemas["io.k8s.api.core.v1.Toleration"]["properties"]["operator"]["description"];

        let values = os
            .as_str()
            .and_then(|text| text.split_once("\n\nPossible enum values:\n"));

        assert_eq!(
            values.map(|(_, values)| values.lines().next()),
            Some(Some(" - `\"Equal\"` The taint must have this value."))
        );
    }

    #[test]
    fn the_items_of_lists_and_the_values_of_maps_have_their_enumerations() {
        let schemas = &apps()["components"]["schemas"];
        let modes = &schemas["io.k8s.api.core.v1.PersistentVolumeClaimSpec"]["properties"]["accessModes"];

        assert_eq!(
            modes["items"]["enum"],
            json!([
                "ReadOnlyMany",
                "ReadWriteMany",
                "ReadWriteOnce",
                "ReadWriteOncePod"
            ])
        );

        assert_eq!(modes.get("enum"), None);

        let claims = resource("", "v1", "persistentvolumeclaims").expect("served");
        let document = v2::document(ApiRelease::Served, &[claims], &[]);
        let status = &document["definitions"]["io.k8s.api.core.v1.PersistentVolumeClaimStatus"];
        let values = &status["properties"]["allocatedResourceStatuses"]["additionalProperties"];
        assert_eq!(values["enum"][0], "ControllerResizeInProgress");
    }

    #[test]
    fn schemas_have_patch_keys_and_kinds() {
        let schemas = &apps()["components"]["schemas"];
        let containers = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
        assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
        assert_eq!(containers["x-kubernetes-list-type"], "map");
        let deployment = &schemas["io.k8s.api.apps.v1.Deployment"];

        assert_eq!(
            deployment["x-kubernetes-group-version-kind"],
            json!([{"group": "apps", "kind": "Deployment", "version": "v1"}])
        );
    }
}
