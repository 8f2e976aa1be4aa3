//! Pod Security Standards: reads the requirements from the labels of a namespace, and checks pods against
//! them.
//!
//! The caller acts on the violations: in mode `enforce` it rejects the pod, and in mode `warn` it returns
//! warnings for pods and for all objects with a pod template.
//!
//! Upstream: `k8s.io/pod-security-admission/policy`.

mod baseline;
mod policy;
mod restricted;
mod subject;
#[cfg(test)]
mod tests;

use json_tree::Value;

pub use policy::{SecurityDefaults, SecurityLevel, SecurityPolicy, SecurityStandard, SecurityVersion};
pub use subject::CheckedPod;

use crate::FeatureGates;
use crate::tree::{by_text, list_at, str_at};

/// The minor version for `latest`, which is the last one in which a check changed.
const NEWEST: u32 = 35;
/// The same with the preview of the next release.
const NEWEST_OF_PREVIEW: u32 = 37;

/// A field of a pod that a standard forbids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecurityViolation {
    /// The violated rule in a few words.
    pub reason: String,
    /// The containers or fields that violate the rule, and the required value.
    pub detail: String,
}

type CheckFn = fn(&CheckedPod<'_>) -> Option<SecurityViolation>;

/// A check and the first minor version in which it applies.
struct VersionedCheck(u32, CheckFn);

/// One rule of a level.
struct SecurityRule {
    /// The versions of the check in ascending order.
    forms: &'static [VersionedCheck],
    /// The index of the baseline rule that this rule replaces.
    instead_of: Option<usize>,
}

impl SecurityRule {
    const fn new(forms: &'static [VersionedCheck]) -> Self {
        Self {
            forms,
            instead_of: None,
        }
    }

    fn at(&self, minor: u32) -> Option<CheckFn> {
        self.forms
            .iter()
            .rev()
            .find(|form| form.0 <= minor)
            .map(|form| form.1)
    }
}

/// Returns all violations of a standard in a pod, in the order of the rules.
pub fn violations(
    gates: FeatureGates,
    standard: SecurityStandard,
    subject: &CheckedPod<'_>,
) -> Vec<SecurityViolation> {
    let newest = if gates.is_preview {
        NEWEST_OF_PREVIEW
    } else {
        NEWEST
    };
    let minor = standard.version.minor().min(newest);

    let is_restricted = match standard.level {
        SecurityLevel::Privileged => return Vec::new(),
        SecurityLevel::Baseline => false,
        SecurityLevel::Restricted => true,
    };

    let stricter: &[SecurityRule] = if is_restricted { restricted::RULES } else { &[] };

    let replaced = |index: usize| {
        stricter
            .iter()
            .any(|rule| rule.instead_of == Some(index) && rule.at(minor).is_some())
    };

    let kept = baseline::RULES
        .iter()
        .enumerate()
        .filter(|(index, _)| !replaced(*index))
        .map(|(_, rule)| rule);

    kept.chain(stricter)
        .filter_map(|rule| rule.at(minor))
        .filter_map(|check| check(subject))
        .collect()
}

/// The violations with their details, as in errors and warnings.
pub fn details(violations: &[SecurityViolation]) -> String {
    let texts = violations
        .iter()
        .map(|violation| match violation.detail.as_str() {
            "" => violation.reason.clone(),
            detail => format!("{} ({detail})", violation.reason),
        });

    texts.collect::<Vec<_>>().join(", ")
}

/// The violations without their details.
pub fn reasons(violations: &[SecurityViolation]) -> String {
    violations
        .iter()
        .map(|violation| violation.reason.as_str())
        .collect::<Vec<_>>()
        .join(", ")
}

/// Whether an update of a pod changes fields that a standard checks. Of the mutable fields, these are only
/// the images and the ephemeral containers.
pub fn is_significant(new: &Value, old: &Value) -> bool {
    let differs = |path: &str| {
        let new = list_at(new, path);
        let old = list_at(old, path);

        new.len() != old.len()
            || new
                .iter()
                .zip(old)
                .any(|(new, old)| str_at(new, "image") != str_at(old, "image"))
    };

    let ephemeral = "spec.ephemeralContainers";
    let before = by_text(list_at(old, ephemeral), "name");

    let changed = |container: &Value| {
        before
            .get(str_at(container, "name"))
            .is_none_or(|old| str_at(old, "image") != str_at(container, "image"))
    };

    differs("spec.containers")
        || differs("spec.initContainers")
        || list_at(new, ephemeral).iter().any(changed)
}
