//! Refuses new objects in a namespace that is missing or being deleted, and the
//! deletion of system namespaces.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/namespace/lifecycle`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::catalog::ServedKind;
use crate::resources::status::{ApiError, ApiResult, GroupResource, StatusCause};
use crate::resources::storage::objects::StoredObjectView;
use kinds::tree;
use mvcc::{Precondition, StoredObject, View};
use schema::Tree;
use std::sync::Arc;

/// Attribute that is indexed for the state of a namespace.
const PHASE: &str = "status.phase";

/// Its value while objects can be created.
const ACTIVE: &str = "Active";
/// Namespaces that cannot be deleted.
const PROTECTED: [&str; 3] = ["default", "kube-public", "kube-system"];

pub(super) fn admit(request: &mut PluginRequest<'_>, object: &Tree) -> ApiResult<()> {
    let info = &request.context.info;

    if request.is_core("namespaces") {
        let name = &info.path_name;

        if request.operation == AdmissionOperation::Delete && PROTECTED.contains(&name.as_str()) {
            return Err(ApiError::forbidden(
                &request.kind.group_resource,
                name,
                "this namespace may not be deleted",
            ));
        }

        return Ok(());
    }

    if !request.kind.resource.namespaced
        || request.operation != AdmissionOperation::Create
        || !request.kind.is_stored()
    {
        return Ok(());
    }

    let namespace = info.namespace.as_str();
    let StoredObjectView { codec, view, .. } = request.objects();

    let stored = view
        .find("namespaces", "", namespace)
        .ok_or_else(|| ApiError::not_found(&GroupResource::new("", "namespaces"), namespace))?;

    if is_in_phase(&stored.object, "Terminating") || codec.deleted_version(stored)?.is_some() {
        return Err(terminating(request.kind, object, namespace));
    }

    let key = stored.object.key.clone();
    let (name, value) = active(&stored.object);
    request.require(Precondition::Attribute { key, name, value });
    Ok(())
}

/// No pod starts in a namespace that is being deleted. The view may be outdated, so a missing namespace is left to the lookup of
/// the pod.
pub(super) fn admit_binding(
    view: &View,
    kind: &ServedKind,
    namespace: &str,
    binding: &Tree,
) -> ApiResult<()> {
    match view.find("namespaces", "", namespace) {
        Some(stored) if is_in_phase(&stored.object, "Terminating") => {
            Err(terminating(kind, binding, namespace))
        }
        _ => Ok(()),
    }
}

/// The attribute of an active namespace. Shared with the stored object where possible, so that the log keeps no copy for every
/// create.
fn active(namespace: &StoredObject) -> (Arc<str>, Arc<str>) {
    let own = namespace
        .attributes
        .iter()
        .find(|(name, value)| &**name == PHASE && &**value == ACTIVE);

    own.cloned().unwrap_or_else(|| (PHASE.into(), ACTIVE.into()))
}

pub(super) fn is_active(namespace: &StoredObject) -> bool {
    is_in_phase(namespace, ACTIVE)
}

/// Whether a stored namespace has a phase. Called for every create, so the object is not decoded.
fn is_in_phase(namespace: &StoredObject, phase: &str) -> bool {
    namespace
        .attributes
        .iter()
        .any(|(name, value)| &**name == PHASE && &**value == phase)
}

fn terminating(kind: &ServedKind, object: &Tree, namespace: &str) -> ApiError {
    let name = tree::str_at(object, "metadata.name");
    let message = format!("namespace {namespace} is being terminated");

    ApiError::Forbidden {
        resource: kind.group_resource.clone(),
        name: name.to_owned(),
        text: format!("unable to create new content in namespace {namespace} because it is being terminated"),
        causes: vec![StatusCause {
            reason: "NamespaceTerminating".into(),
            message,
            field: "metadata.namespace".into(),
        }],
    }
}
