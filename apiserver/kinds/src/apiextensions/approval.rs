//! Groups of the Kubernetes project, whose definitions need an approval.

use json_tree::Value;

use super::APPROVED;
use crate::field::{self, FieldError, FieldPath, quote};
use crate::meta::annotation;
use crate::tree::str_at;

/// Whether a definition has an approval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ApiApproval {
    Given,
    Bypassed,
    Missing,
    Invalid,
}

/// Whether the group belongs to the Kubernetes project.
pub(super) fn is_protected(group: &str) -> bool {
    ["k8s.io", "kubernetes.io"].iter().any(|domain| {
        group
            .strip_suffix(domain)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    })
}

/// Whether the definition has an approval, and the text that says so.
pub(super) fn approval(definition: &Value) -> (ApiApproval, String) {
    const PROPOSAL: &str = "see https://github.com/kubernetes/enhancements/pull/1111";
    let text = annotation(definition, APPROVED).unwrap_or_default();

    let needed = format!(
        "protected groups must have approval annotation {}",
        quote(APPROVED)
    );

    if text.is_empty() {
        (ApiApproval::Missing, format!("{needed}, {PROPOSAL}"))
    } else if text.starts_with("unapproved") {
        (ApiApproval::Bypassed, format!("not approved: {}", quote(text)))
    } else if text
        .split_once("://")
        .is_some_and(|(scheme, rest)| !scheme.is_empty() && !rest.is_empty())
    {
        (ApiApproval::Given, format!("approved in {text}"))
    } else {
        let wanted = "with either a URL or a reason starting with \"unapproved\"";
        (ApiApproval::Invalid, format!("{needed} {wanted}, {PROPOSAL}"))
    }
}

/// Checks the approval, unless an update leaves it as it is.
pub(super) fn validate(new: &Value, old: Option<&Value>) -> Option<FieldError> {
    if !is_protected(str_at(new, "spec.group")) {
        return None;
    }

    let (approval, text) = approval(new);

    if old.is_some_and(|old| self::approval(old).0 == approval) {
        return None;
    }

    let path = FieldPath::new("metadata.annotations");
    let path = path.key(APPROVED);

    match approval {
        ApiApproval::Given | ApiApproval::Bypassed => None,
        ApiApproval::Missing => Some(field::required(&path, text)),
        ApiApproval::Invalid => Some(field::invalid(
            &path,
            annotation(new, APPROVED).unwrap_or_default(),
            text,
        )),
    }
}
