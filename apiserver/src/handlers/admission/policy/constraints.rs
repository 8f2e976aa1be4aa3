//! Decides which requests a policy or binding matches.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/policy/matching`.

use crate::handlers::admission::form;
use crate::handlers::admission::rule::{self, RuleWithOperations};
use crate::handlers::admission::selectors::AdmissionSelectors;
use crate::resources::catalog::ServedKind;
use crate::resources::status::ApiResult;
use crate::state::reviewers::{ReviewedWrite, WriteTarget};
use kinds::tree;
use schema::Tree;

/// The `matchConstraints` of a policy or the `matchResources` of a binding.
pub(super) struct MatchResources {
    rules: Vec<NamedRule>,
    excluded: Vec<NamedRule>,
    matches_equivalent: bool,
    selectors: AdmissionSelectors,
}

/// A rule that can be limited to objects with certain names.
struct NamedRule {
    rule: RuleWithOperations,
    names: Vec<String>,
}

impl NamedRule {
    fn read(rule: &Tree) -> Self {
        let names = tree::strings_at(rule, "resourceNames").into_iter();

        Self {
            rule: RuleWithOperations::read(rule),
            names: names.map(str::to_owned).collect(),
        }
    }

    fn is_about(&self, name: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|own| own == name)
    }
}

impl MatchResources {
    pub(super) fn read(resources: &Tree) -> Self {
        let rules = |name: &str| {
            tree::list_at(resources, name)
                .iter()
                .map(NamedRule::read)
                .collect()
        };

        Self {
            rules: rules("resourceRules"),
            excluded: rules("excludeResourceRules"),
            matches_equivalent: tree::str_at(resources, "matchPolicy") != "Exact",
            selectors: AdmissionSelectors::read(resources),
        }
    }

    /// The plural names of resources in the rules.
    pub(super) fn resources(&self) -> impl Iterator<Item = &str> {
        self.rules.iter().flat_map(|named| named.rule.resources())
    }

    /// Whether the rules match a write, whatever its object is.
    pub(super) fn concern(&self, target: &WriteTarget<'_>) -> bool {
        let rules = self.rules.iter().map(|named| &named.rule);
        rule::matching_kind(rules, target, self.matches_equivalent).is_some()
    }

    /// The kind in whose version the policy sees the object; `None` if the constraints do not match.
    pub(super) fn kind<'a>(
        &self,
        write: &ReviewedWrite<'a>,
        object: &Tree,
        old: Option<&Tree>,
    ) -> ApiResult<Option<&'a ServedKind>> {
        let target = &write.target;
        let name = form::name(write, object);

        let find = |rules: &[NamedRule]| {
            let rules = rules
                .iter()
                .filter(|named| named.is_about(name))
                .map(|named| &named.rule);

            rule::matching_kind(rules, target, self.matches_equivalent)
        };

        if find(&self.excluded).is_some() {
            return Ok(None);
        }

        // A binding without rules is about everything that its policy is about.
        let found = if self.rules.is_empty() {
            Some(target.kind)
        } else {
            find(&self.rules)
        };

        Ok(if found.is_some() && self.selectors.select(write, object, old)? {
            found
        } else {
            None
        })
    }
}
