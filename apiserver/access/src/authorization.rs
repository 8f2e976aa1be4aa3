//! `AuthorizationConfiguration`: the authorizers and their order. The file has upstream's format
//! (`apiserver.config.k8s.io/v1`), and errors in it are reported with upstream's messages.
//!
//! Upstream: `k8s.io/apiserver/pkg/apis/apiserver/validation`.

mod webhook;

use std::collections::BTreeSet;

use serde::Deserialize;
use values::go::quote;

use crate::Tree;
use crate::authn::configuration::{ConfigurationError, check_kind, duplicate, invalid, required};
use crate::chain::AuthorizationMode;
use crate::user::is_dns_subdomain;
pub use webhook::AuthorizationWebhookConfig;

const SHAPE: &str = "apiVersion kind authorizers{type name webhook{
    timeout authorizedTTL unauthorizedTTL cacheAuthorizedRequests cacheUnauthorizedRequests failurePolicy
    subjectAccessReviewVersion matchConditionSubjectAccessReviewVersion
    connectionInfo{type kubeConfigFile} matchConditions{expression}}}";

/// The values of `type` that upstream knows, sorted. Those without a mode are not supported.
const TYPES: [(&str, Option<AuthorizationMode>); 6] = [
    ("ABAC", None),
    ("AlwaysAllow", Some(AuthorizationMode::AlwaysAllow)),
    ("AlwaysDeny", Some(AuthorizationMode::AlwaysDeny)),
    ("Node", Some(AuthorizationMode::Node)),
    ("RBAC", Some(AuthorizationMode::Rbac)),
    ("Webhook", Some(AuthorizationMode::Webhook(0))),
];

/// The content of the file.
#[derive(Clone, Debug)]
pub struct AuthorizerSettings {
    /// The authorizers in the order in which they are asked.
    pub modes: Vec<AuthorizationMode>,
    /// The webhooks among them.
    pub webhooks: Vec<AuthorizationWebhookConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AuthorizationConfiguration {
    #[serde(rename = "apiVersion")]
    _api_version: String,
    #[serde(rename = "kind")]
    _kind: String,
    #[serde(default)]
    authorizers: Vec<AuthorizerConfiguration>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AuthorizerConfiguration {
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    webhook: Tree,
}

/// Reads the authorizers of a configuration file, in its order.
pub fn authorizers(tree: &Tree) -> Result<AuthorizerSettings, ConfigurationError> {
    check_kind(tree, "AuthorizationConfiguration")?;
    values::keys::check(tree, SHAPE).map_err(|error| ConfigurationError::Shape(error.to_string()))?;
    let read = AuthorizationConfiguration::deserialize(tree);
    let configuration = read.map_err(|error| ConfigurationError::Shape(error.to_string()))?;
    let mut modes = Vec::new();
    let mut webhooks = Vec::new();
    let mut errors = Vec::new();

    if configuration.authorizers.is_empty() {
        errors.push(required(
            "authorizers",
            "at least one authorization mode must be defined",
        ));
    }

    let mut types = BTreeSet::new();
    let mut names = BTreeSet::new();

    for (at, authorizer) in configuration.authorizers.iter().enumerate() {
        let path = format!("authorizers[{at}]");

        match mode(authorizer, &format!("{path}.type"), &mut types) {
            Err(error) => errors.push(error),
            Ok(AuthorizationMode::Webhook(_)) => {
                modes.push(AuthorizationMode::Webhook(webhooks.len()));
                errors.extend(name_error(&authorizer.name, &format!("{path}.name"), &mut names));
                let path = format!("{path}.webhook");

                webhooks.extend(AuthorizationWebhookConfig::read(
                    &authorizer.name,
                    &authorizer.webhook,
                    &path,
                    &mut errors,
                ));
            }
            Ok(mode) => {
                modes.push(mode);
                errors.extend(name_error(&authorizer.name, &format!("{path}.name"), &mut names));

                if !authorizer.webhook.is_null() {
                    let why = "may only be specified when type=Webhook";
                    errors.push(invalid(&format!("{path}.webhook"), "non-null", why));
                }
            }
        }
    }

    if errors.is_empty() {
        Ok(AuthorizerSettings { modes, webhooks })
    } else {
        Err(ConfigurationError::Invalid(errors))
    }
}

fn mode<'a>(
    authorizer: &'a AuthorizerConfiguration,
    path: &str,
    seen: &mut BTreeSet<&'a str>,
) -> Result<AuthorizationMode, String> {
    let kind = authorizer.kind.as_str();

    if kind.is_empty() {
        return Err(required(path, ""));
    }

    let Some((_, mode)) = TYPES.iter().find(|(name, _)| *name == kind) else {
        let all: Vec<String> = TYPES.iter().map(|(name, _)| quote(name)).collect();

        return Err(format!(
            "{path}: Unsupported value: {}: supported values: {}",
            quote(kind),
            all.join(", ")
        ));
    };

    if kind != "Webhook" && !seen.insert(kind) {
        return Err(duplicate(path, kind));
    }

    mode.ok_or_else(|| invalid(path, kind, "this authorizer is not supported"))
}

fn name_error<'a>(name: &'a str, path: &str, seen: &mut BTreeSet<&'a str>) -> Option<String> {
    if name.is_empty() {
        return Some(required(path, ""));
    }

    if !seen.insert(name) {
        return Some(duplicate(path, name));
    }

    (!is_dns_subdomain(name)).then(|| {
        let why = "authorizer name is invalid: a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
        invalid(path, name, why)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    /// Reads a file with the authorizers `TYPE=NAME …`.
    fn check(list: &str, want: Result<&[AuthorizationMode], &str>) {
        let authorizers: Vec<Tree> = list
            .split_whitespace()
            .map(|one| one.split_once('=').expect("TYPE=NAME"))
            .map(|(kind, name)| json!({"type": kind, "name": name}))
            .collect();

        let tree = json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "AuthorizationConfiguration",
            "authorizers": authorizers,
        });

        let got = super::authorizers(&tree)
            .map(|read| read.modes)
            .map_err(|error| error.to_string());

        assert_eq!(
            got,
            want.map(<[AuthorizationMode]>::to_vec).map_err(str::to_owned),
            "{list}"
        );
    }

    #[test]
    fn authorizers_are_read_in_the_order_of_the_file() {
        check(
            "Node=node RBAC=rbac",
            Ok(&[AuthorizationMode::Node, AuthorizationMode::Rbac]),
        );

        check(
            "AlwaysAllow=a AlwaysDeny=b",
            Ok(&[AuthorizationMode::AlwaysAllow, AuthorizationMode::AlwaysDeny]),
        );

        check(
            "",
            Err("authorizers: Required value: at least one authorization mode must be defined"),
        );

        check(
            "RBAC=a RBAC=b",
            Err(r#"authorizers[1].type: Duplicate value: "RBAC""#),
        );

        check(
            "Node=a RBAC=a",
            Err(r#"authorizers[1].name: Duplicate value: "a""#),
        );

        check("Node=", Err("authorizers[0].name: Required value"));
        check("=a", Err("authorizers[0].type: Required value"));

        check(
            "Magic=a",
            Err(
                r#"authorizers[0].type: Unsupported value: "Magic": supported values: "ABAC", "AlwaysAllow", "AlwaysDeny", "Node", "RBAC", "Webhook""#,
            ),
        );

        check(
            "ABAC=a",
            Err(r#"authorizers[0].type: Invalid value: "ABAC": this authorizer is not supported"#),
        );

        check(
            "Webhook=a",
            Err("authorizers[0].webhook: Required value: required when type=Webhook"),
        );
    }

    #[test]
    fn files_of_another_kind_are_refused() {
        let check = |tree: Tree, want: &str| {
            assert_eq!(super::authorizers(&tree).expect_err("refused").to_string(), want);
        };

        check(Tree::Null, "empty config data");

        check(
            json!({"apiVersion": "v1", "kind": "Pod"}),
            r#"no kind "Pod" is registered for version "v1" of configuration files"#,
        );
    }
}
