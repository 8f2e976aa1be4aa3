//! The paths that belong to no resource: discovery, the version, and the keys of service accounts.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/discovery`, `k8s.io/apiserver/pkg/server/routes`, `pkg/routes`.

use json_tree::json;

use super::components::{META, VERSION_INFO};
use super::operations::{MEDIA_TYPES, api_name, content, tag};
use crate::{JsonObject, Tree};

/// Returns these paths, which end with a slash, each with its GET. The definitions that they use are added to `wanted`.
pub(super) fn paths(paths: &[&str], wanted: &mut Vec<String>) -> JsonObject {
    values::object(
        paths
            .iter()
            .map(|path| ((*path).to_owned(), json!({"get": operation(path, wanted)}))),
    )
}

fn operation(path: &str, wanted: &mut Vec<String>) -> Tree {
    let mut get = |id: &str, tag: &str, what: &str, types: &[&str], definition: Option<&str>| {
        json!({
            "description": format!("Returns {what}."),
            "operationId": format!("get{id}"),
            "responses": {
                "200": {"description": "OK", "content": content(types, definition, wanted)},
                "401": {"description": "Unauthorized"},
            },
            "tags": [tag],
        })
    };

    let (group, version, id, what, kind) = match path.trim_matches('/').split('/').collect::<Vec<_>>()[..] {
        ["api"] => (
            "",
            "",
            "APIVersions",
            "the versions of the core group",
            "APIVersions",
        ),
        ["api", version] => (
            "",
            version,
            "APIResources",
            "the resources of the version",
            "APIResourceList",
        ),
        ["apis", group] => (group, "", "APIGroup", "the versions of the group", "APIGroup"),
        ["apis", group, version] => (
            group,
            version,
            "APIResources",
            "the resources of the version",
            "APIResourceList",
        ),
        ["apis"] => {
            let list = format!("{META}.APIGroupList");

            return get(
                "APIVersions",
                "apis",
                "the groups of the API",
                &MEDIA_TYPES[1..4],
                Some(&list),
            );
        }
        ["version"] => {
            return get(
                "CodeVersion",
                "version",
                "the server's version",
                &MEDIA_TYPES[1..2],
                Some(VERSION_INFO),
            );
        }
        ["openid", ..] => {
            let what = "the public keys that verify the tokens of service accounts";

            return get(
                "ServiceAccountIssuerOpenIDKeyset",
                "openid",
                what,
                &["application/jwk-set+json"],
                None,
            );
        }
        _ => {
            let what = "the OpenID discovery document for the tokens of service accounts";

            return get(
                "ServiceAccountIssuerOpenIDConfiguration",
                "WellKnown",
                what,
                &MEDIA_TYPES[1..2],
                None,
            );
        }
    };

    let id = format!("{}{id}", api_name(group, version));

    get(
        &id,
        &tag(group, version),
        what,
        &MEDIA_TYPES[1..4],
        Some(&format!("{META}.{kind}")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discovery_is_named_as_generated_clients_expect() {
        for (path, id, tag) in [
            ("/api/", "getCoreAPIVersions", "core"),
            ("/api/v1/", "getCoreV1APIResources", "core_v1"),
            ("/apis/", "getAPIVersions", "apis"),
            (
                "/apis/rbac.authorization.k8s.io/",
                "getRbacAuthorizationAPIGroup",
                "rbacAuthorization",
            ),
            ("/apis/apps/v1/", "getAppsV1APIResources", "apps_v1"),
            ("/version/", "getCodeVersion", "version"),
            (
                "/openid/v1/jwks/",
                "getServiceAccountIssuerOpenIDKeyset",
                "openid",
            ),
            (
                "/.well-known/openid-configuration/",
                "getServiceAccountIssuerOpenIDConfiguration",
                "WellKnown",
            ),
        ] {
            let get = operation(path, &mut Vec::new());
            assert_eq!((&get["operationId"], &get["tags"]), (&json!(id), &json!([tag])));
        }
    }
}
