//! Policy rules, and whether they match a request.
//!
//! Upstream: `pkg/apis/rbac/v1`.

use serde::{Deserialize, Serialize};
use values::go;

use super::RequestAttributes;
use crate::Tree;

/// A policy rule: verbs on resources or on paths. The value `*` stands for all values of a field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyRule {
    /// The allowed verbs.
    pub verbs: Vec<String>,
    /// The API groups of the resources. The core group is the empty string.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    /// Resources and subresources, such as `pods`, `pods/log`, `*/scale` and `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// The names of the allowed objects. If empty, all names are allowed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    /// Paths that are not resources. A `*` at the end matches every suffix.
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
}

impl PolicyRule {
    /// Returns the rules that allow every verb on every resource and on every path.
    pub fn full_authority() -> [PolicyRule; 2] {
        let all = || vec!["*".to_owned()];

        [
            PolicyRule {
                verbs: all(),
                api_groups: all(),
                resources: all(),
                ..PolicyRule::default()
            },
            PolicyRule {
                verbs: all(),
                non_resource_urls: all(),
                ..PolicyRule::default()
            },
        ]
    }

    /// Returns the rules of a Role or ClusterRole. Malformed rules are ignored; validation prevents that they are
    /// stored.
    pub fn of_role(role: &Tree) -> Vec<PolicyRule> {
        let rules = role.get("rules").and_then(Tree::as_array);

        rules
            .map(|rules| rules.iter().filter_map(PolicyRule::from_tree).collect())
            .unwrap_or_default()
    }

    /// Reads a rule from a role's list.
    pub fn from_tree(tree: &Tree) -> Option<PolicyRule> {
        json_tree::from_value(tree.clone()).ok()
    }

    /// Returns the rule in the format of a role's list.
    pub fn to_tree(&self) -> Tree {
        json_tree::to_value(self).unwrap_or(Tree::Null)
    }

    /// Returns whether the rule allows the request.
    pub fn allows(&self, request: &RequestAttributes) -> bool {
        if !has_or_all(&self.verbs, &request.verb) {
            return false;
        }

        if !request.is_resource {
            return self
                .non_resource_urls
                .iter()
                .any(|url| path_matches(url, &request.path));
        }

        has_or_all(&self.api_groups, &request.group)
            && self
                .resources
                .iter()
                .any(|rule| resource_matches(rule, &request.resource, &request.subresource))
            && (self.resource_names.is_empty() || self.resource_names.contains(&request.name))
    }

    /// Formats the rule for an error message: `{APIGroups:["a"], Resources:["b"], Verbs:["c"]}`.
    pub(crate) fn compact(&self) -> String {
        let fields = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.non_resource_urls),
            ("ResourceNames", &self.resource_names),
            ("Verbs", &self.verbs),
        ];

        let parts: Vec<String> = fields
            .into_iter()
            .filter(|(_, values)| !values.is_empty())
            .map(|(name, values)| format!("{name}:{}", go::quote_list(values)))
            .collect();

        format!("{{{}}}", parts.join(", "))
    }
}

fn has_or_all(set: &[String], wanted: &str) -> bool {
    set.iter().any(|have| have == "*" || have == wanted)
}

/// Returns whether the entry of a rule matches a resource. `*` includes subresources, and `*/scale` matches this
/// subresource of every resource. `pods/*` is not a pattern and matches nothing.
fn resource_matches(rule: &str, resource: &str, subresource: &str) -> bool {
    if rule == "*" {
        return true;
    }

    match subresource {
        "" => rule == resource,
        sub => rule
            .split_once('/')
            .is_some_and(|(have, rest)| rest == sub && (have == resource || have == "*")),
    }
}

pub(super) fn path_matches(rule: &str, path: &str) -> bool {
    rule == "*" || rule == path || (rule.ends_with('*') && path.starts_with(rule.trim_end_matches('*')))
}
