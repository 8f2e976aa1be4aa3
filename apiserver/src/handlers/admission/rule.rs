//! Rules of webhooks and policies: the operations on resources that they are about. Pure.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/webhook/predicates/rules`.

use crate::resources::catalog::ServedKind;
use crate::state::reviewers::{AdmissionOperation, WriteTarget};
use kinds::tree;
use schema::Tree;

/// The operation and the resource of a write, as rules match them.
#[derive(Clone, Copy)]
struct RuleAttributes<'a> {
    operation: AdmissionOperation,
    group: &'a str,
    version: &'a str,
    resource: &'a str,
    /// Empty for the object itself.
    sub: &'a str,
    /// Whether the resource is in a namespace. A Namespace is not.
    namespaced: bool,
}

impl<'a> RuleAttributes<'a> {
    /// The same write to an object in the version of a kind.
    fn new(target: &WriteTarget<'a>, kind: &'a ServedKind) -> Self {
        Self {
            operation: target.operation,
            group: &kind.resource.group,
            version: &kind.resource.version,
            resource: &kind.resource.plural,
            sub: target.sub,
            namespaced: kind.resource.namespaced,
        }
    }
}

/// Finds the kind in whose version a webhook or policy sees an object; `None` if no rule matches. With `equivalent`, rules also
/// match the same objects in other versions.
pub(super) fn matching_kind<'a, 'r>(
    rules: impl Iterator<Item = &'r RuleWithOperations> + Clone,
    target: &WriteTarget<'a>,
    equivalent: bool,
) -> Option<&'a ServedKind> {
    if rules
        .clone()
        .any(|rule| rule.matches(&RuleAttributes::new(target, target.kind)))
    {
        return Some(target.kind);
    }

    let others = || target.cluster.catalog.other_versions(target.kind);

    let found =
        |rule: &RuleWithOperations| others().find(|kind| rule.matches(&RuleAttributes::new(target, kind)));

    if equivalent {
        rules.into_iter().find_map(found)
    } else {
        None
    }
}

/// One rule.
pub(super) struct RuleWithOperations {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// Resources with their subresources.
    resources: Vec<(String, String)>,
    /// Whether the rule is about namespaced resources; `None` for both.
    namespaced: Option<bool>,
}

impl RuleWithOperations {
    pub(super) fn read(rule: &Tree) -> Self {
        let texts = |name: &str| {
            tree::strings_at(rule, name)
                .into_iter()
                .map(str::to_owned)
                .collect()
        };

        let resources = tree::strings_at(rule, "resources").into_iter();

        Self {
            operations: texts("operations"),
            groups: texts("apiGroups"),
            versions: texts("apiVersions"),
            resources: resources
                .map(|text| text.split_once('/').unwrap_or((text, "")))
                .map(|(resource, sub)| (resource.to_owned(), sub.to_owned()))
                .collect(),
            namespaced: match tree::str_at(rule, "scope") {
                "Namespaced" => Some(true),
                "Cluster" => Some(false),
                _ => None,
            },
        }
    }

    /// The plural names of resources that the rule is about, without subresources.
    pub(super) fn resources(&self) -> impl Iterator<Item = &str> {
        self.resources.iter().map(|(resource, _)| resource.as_str())
    }

    fn matches(&self, asked: &RuleAttributes<'_>) -> bool {
        let holds = |texts: &[String], text: &str| texts.iter().any(|own| own == "*" || own == text);

        self.namespaced
            .is_none_or(|namespaced| namespaced == asked.namespaced)
            && holds(&self.operations, asked.operation.name())
            && holds(&self.groups, asked.group)
            && holds(&self.versions, asked.version)
            && self.resources.iter().any(|(resource, sub)| {
                (resource == "*" || resource == asked.resource) && (sub == "*" || sub == asked.sub)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    /// Compares whether a rule for `RESOURCE[/SUB]` and a scope matches a create of a pod's subresource.
    fn check(resource: &str, scope: &str, sub: &str, matches: bool) {
        let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["*"],
            "resources": [resource], "scope": scope});

        let asked = RuleAttributes {
            operation: AdmissionOperation::Create,
            group: "",
            version: "v1",
            resource: "pods",
            sub,
            namespaced: true,
        };

        assert_eq!(
            RuleWithOperations::read(&rule).matches(&asked),
            matches,
            "{resource} {scope} {sub}"
        );

        assert!(!RuleWithOperations::read(&rule).matches(&RuleAttributes {
            operation: AdmissionOperation::Delete,
            ..asked
        }));

        assert!(!RuleWithOperations::read(&rule).matches(&RuleAttributes {
            group: "apps",
            ..asked
        }));
    }

    #[test]
    fn rules_match_resources_and_subresources() {
        for (resource, sub, matches) in [
            ("pods", "", true),
            ("*", "", true),
            ("*/*", "", true),
            ("pods/*", "", true),
            ("services", "", false),
            ("pods", "status", false),
            ("*", "status", false),
            ("pods/status", "status", true),
            ("*/status", "status", true),
            ("*/*", "status", true),
            ("pods/log", "status", false),
        ] {
            check(resource, "*", sub, matches);
            check(resource, "Namespaced", sub, matches);
            check(resource, "Cluster", sub, false);
        }
    }
}
