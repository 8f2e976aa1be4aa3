//! The selectors of webhooks and policies: for namespaces and for objects.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/webhook/predicates/namespace`,
//! `k8s.io/apiserver/pkg/admission/plugin/webhook/predicates/object`.

use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::state::reviewers::ReviewedWrite;
use kinds::tree;
use schema::Tree;
use schema::selectors::labels::ParsedLabelSelector;

/// Which namespaces and objects a webhook, policy or binding is about.
pub(super) struct AdmissionSelectors {
    namespaces: ParsedLabelSelector,
    objects: ParsedLabelSelector,
}

impl AdmissionSelectors {
    /// Validation has accepted the selectors. One that cannot be read selects nothing.
    pub(super) fn read(owner: &Tree) -> Self {
        let selector = |name: &str| {
            ParsedLabelSelector::from_tree(tree::at(owner, name))
                .unwrap_or_else(|_| ParsedLabelSelector::nothing())
        };

        Self {
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// Whether both match. Of an update, the object or the one that it replaces must match.
    pub(super) fn select(
        &self,
        write: &ReviewedWrite<'_>,
        object: &Tree,
        old: Option<&Tree>,
    ) -> ApiResult<bool> {
        let matches = |object: &Tree| !object.is_null() && self.objects.matches_object(object);

        if !self.objects.is_everything() && !matches(object) && !old.is_some_and(matches) {
            return Ok(false);
        }

        let target = &write.target;
        let is_namespace = target.is_namespace();

        if self.namespaces.is_everything() || (target.namespace.is_empty() && !is_namespace) {
            return Ok(true);
        }

        if is_namespace {
            // A deleted namespace has only an old object.
            let current = if object.is_null() { old } else { Some(object) };
            return Ok(current.is_some_and(|namespace| self.namespaces.matches_object(namespace)));
        }

        let view = target.cluster.view();

        let Some(namespace) = view.find("namespaces", "", target.namespace) else {
            return Err(ApiError::not_found(
                &GroupResource::new("", "namespaces"),
                target.namespace,
            ));
        };

        Ok(self
            .namespaces
            .matches(|key| namespace.object.label(key).map(|value| &**value)))
    }
}
