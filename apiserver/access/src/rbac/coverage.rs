//! Finds the permissions of some rules that other rules do not have.
//!
//! A rule stands for the product of its lists, so a few kilobytes can name billions of permissions. They are never built: the search
//! narrows the rules that are held for one list after the other, and it can be limited.
//!
//! Upstream: `k8s.io/component-helpers/auth/rbac/validation`.

use super::PolicyRule;
use super::rule::path_matches;

/// Number of texts that the search for a user's request may compare. The largest aggregated roles need a fraction of it.
const STEPS_MAX: usize = 50_000_000;
/// Number of missing permissions, and their total length, after which the search for a user's request ends.
const MISSING_MAX: usize = 1000;
const MISSING_BYTES_MAX: usize = 1 << 20;

/// The search has ended before it found any missing permission.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CoverageTooLarge;

/// Splits `wanted` into rules with a single verb and resource, and returns those that no rule in `held` covers. The search has no
/// limit, so `wanted` must not come from a client.
pub fn covers(held: &[PolicyRule], wanted: &[PolicyRule]) -> Vec<PolicyRule> {
    let mut search = CoverageSearch {
        missing: Vec::new(),
        steps: usize::MAX,
        count: usize::MAX,
        bytes: usize::MAX,
    };

    search.run(held, wanted);
    search.missing
}

/// Like [`covers`], but it returns only the first missing permissions, and gives up if it takes too long.
pub(crate) fn first_missing(
    held: &[PolicyRule],
    wanted: &[PolicyRule],
) -> Result<Vec<PolicyRule>, CoverageTooLarge> {
    let mut search = CoverageSearch {
        missing: Vec::new(),
        steps: STEPS_MAX,
        count: MISSING_MAX,
        bytes: MISSING_BYTES_MAX,
    };

    let is_complete = search.run(held, wanted).is_some();

    if is_complete || !search.missing.is_empty() {
        Ok(search.missing)
    } else {
        Err(CoverageTooLarge)
    }
}

/// The result so far, and what is left of the limits. Its functions return `None` when one is used up.
struct CoverageSearch {
    missing: Vec<PolicyRule>,
    steps: usize,
    count: usize,
    bytes: usize,
}

impl CoverageSearch {
    fn run(&mut self, held: &[PolicyRule], wanted: &[PolicyRule]) -> Option<()> {
        let held: Vec<&PolicyRule> = held.iter().collect();

        wanted
            .iter()
            .try_for_each(|rule| self.resources(&held, rule).and_then(|()| self.paths(&held, rule)))
    }

    fn resources(&mut self, held: &[&PolicyRule], wanted: &PolicyRule) -> Option<()> {
        for group in &wanted.api_groups {
            let held = self.having(held, |rule| &rule.api_groups, group, is_or_all)?;

            for resource in &wanted.resources {
                let held = self.having(&held, |rule| &rule.resources, resource, covers_resource)?;

                for verb in &wanted.verbs {
                    let held = self.having(&held, |rule| &rule.verbs, verb, is_or_all)?;

                    let part = || PolicyRule {
                        api_groups: vec![group.clone()],
                        resources: vec![resource.clone()],
                        verbs: vec![verb.clone()],
                        ..PolicyRule::default()
                    };

                    self.names(&held, &wanted.resource_names, part)?;
                }
            }
        }

        Some(())
    }

    /// Only a rule without names covers a part without names, which stands for all objects.
    fn names(&mut self, held: &[&PolicyRule], names: &[String], part: impl Fn() -> PolicyRule) -> Option<()> {
        if held.iter().any(|rule| rule.resource_names.is_empty()) {
            return Some(());
        }

        if names.is_empty() {
            return self.note(part());
        }

        for name in names {
            if self
                .having(held, |rule| &rule.resource_names, name, |have, name| have == name)?
                .is_empty()
            {
                self.note(PolicyRule {
                    resource_names: vec![name.clone()],
                    ..part()
                })?;
            }
        }

        Some(())
    }

    fn paths(&mut self, held: &[&PolicyRule], wanted: &PolicyRule) -> Option<()> {
        for path in &wanted.non_resource_urls {
            let held = self.having(held, |rule| &rule.non_resource_urls, path, path_matches)?;

            for verb in &wanted.verbs {
                let held = self.having(&held, |rule| &rule.verbs, verb, is_or_all)?;

                self.names(&held, &[], || PolicyRule {
                    non_resource_urls: vec![path.clone()],
                    verbs: vec![verb.clone()],
                    ..PolicyRule::default()
                })?;
            }
        }

        Some(())
    }

    /// The rules whose list covers a value.
    fn having<'r>(
        &mut self,
        held: &[&'r PolicyRule],
        list: impl Fn(&PolicyRule) -> &Vec<String>,
        wanted: &str,
        covers: impl Fn(&str, &str) -> bool,
    ) -> Option<Vec<&'r PolicyRule>> {
        /// A call costs about as much as this many comparisons, and this many bytes of a text as much as one.
        const CALL: usize = 16;
        const BYTES: usize = 256;
        let texts: usize = held.iter().map(|rule| 1 + list(rule).len()).sum();

        self.steps = self
            .steps
            .checked_sub(CALL + texts * (1 + wanted.len() / BYTES))?;

        Some(
            held.iter()
                .copied()
                .filter(|rule| list(rule).iter().any(|have| covers(have, wanted)))
                .collect(),
        )
    }

    fn note(&mut self, part: PolicyRule) -> Option<()> {
        let bytes = part.compact().len();
        self.missing.push(part);
        self.bytes = self.bytes.checked_sub(bytes)?;
        self.count -= 1;
        (self.count > 0).then_some(())
    }
}

fn is_or_all(have: &str, wanted: &str) -> bool {
    have == "*" || have == wanted
}

/// `*/scale` covers this subresource of every resource.
fn covers_resource(have: &str, wanted: &str) -> bool {
    is_or_all(have, wanted)
        || have
            .strip_prefix("*/")
            .is_some_and(|sub| wanted.split_once('/').is_some_and(|(_, own)| own == sub))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn product(count: usize, text: impl Fn(usize) -> String) -> PolicyRule {
        let list = || (0..count).map(&text).collect();

        PolicyRule {
            verbs: list(),
            api_groups: list(),
            resources: list(),
            resource_names: list(),
            ..PolicyRule::default()
        }
    }

    /// A namespace administrator could end the server with a Role of 10 KB, which was split into billions of rules.
    #[test]
    fn the_product_of_the_lists_of_a_rule_is_never_built() {
        let held = [product(1, |_| "a".to_owned())];
        let missing = first_missing(&held, &[product(1000, |number| number.to_string())]);
        assert_eq!(missing.map(|missing| missing.len()), Ok(MISSING_MAX));

        assert_eq!(
            first_missing(&held, &[product(1000, |_| "a".to_owned())]),
            Err(CoverageTooLarge)
        );

        assert_eq!(
            first_missing(&held, &[product(20, |_| "a".to_owned())]),
            Ok(Vec::new())
        );
    }

    #[test]
    fn a_role_for_thousands_of_resources_is_checked() {
        let rule = |group: usize| PolicyRule {
            api_groups: vec![format!("g{group}")],
            resources: (0..20).map(|resource| format!("r{resource}")).collect(),
            verbs: (0..8).map(|verb| format!("v{verb}")).collect(),
            ..PolicyRule::default()
        };

        let rules: Vec<PolicyRule> = (0..500).map(rule).collect();
        assert_eq!(first_missing(&rules, &rules), Ok(Vec::new()));
    }
}
