//! Sets the default service account of pods, and mounts its token unless the pod
//! or the account disables that.
//!
//! Upstream: `plugin/pkg/admission/serviceaccount`.

use super::namespace_lifecycle::is_active;
use super::{AdmissionOperation, PluginRequest};
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use crate::state::options::AdmissionPlugin;
use kinds::core::pod::admission;
use kinds::{Subresource, tree};
use schema::Tree;
use std::time::Duration;

/// Pause between two looks for the default account.
const LOOK: Duration = Duration::from_millis(25);
/// Number of looks. Together they last as long as upstream's attempts.
const LOOKS_MAX: usize = 50;

/// Lets a pod in a new namespace wait until the controller has created the default account.
pub(crate) async fn await_default_account(context: &RequestContext, kind: &ServedKind, pod: &Tree) {
    let needs_it = &*kind.stored_as == "pods"
        && context
            .server
            .config
            .server_options
            .has(AdmissionPlugin::ServiceAccount)
        && context.staging.is_none()
        && matches!(tree::str_at(pod, "spec.serviceAccountName"), "" | "default")
        && !admission::is_mirror(pod);

    let is_missing = || {
        let view = context.server.store.view();
        let namespace = context.namespace();

        view.find("serviceaccounts", namespace, "default").is_none()
            && view
                .find("namespaces", "", namespace)
                .is_some_and(|entry| is_active(&entry.object))
    };

    for _ in 0..LOOKS_MAX {
        if !needs_it || !is_missing() {
            return;
        }

        tokio::time::sleep(LOOK).await;
    }
}

pub(super) fn mutate(request: &PluginRequest<'_>, object: &mut Tree) -> ApiResult<()> {
    let ephemeral =
        request.sub == Subresource::EphemeralContainers && request.operation == AdmissionOperation::Update;

    let created = request.is_core("pods") && request.operation == AdmissionOperation::Create;

    if !created && !ephemeral {
        return Ok(());
    }

    let name = tree::str_at(object, "metadata.name").to_owned();
    let refuse = |text: String| ApiError::forbidden(&request.kind.group_resource, &name, text);

    if admission::is_mirror(object) {
        return admission::check_mirror(object).map_err(|text| refuse(text.to_owned()));
    }

    let namespace = request.context.info.namespace.as_str();
    let account_name = admission::service_account_name(object);
    let account = request
        .objects()
        .core("serviceaccounts", namespace, &account_name);

    let account =
        account.ok_or_else(|| refuse(admission::missing_service_account(namespace, &account_name)))?;

    if ephemeral {
        return admission::check_ephemeral_secrets(object, &account).map_err(refuse);
    }

    admission::check_mountable_secrets(object, &account).map_err(refuse)?;
    admission::apply_service_account(object, &account, &clock::suffix(&request.context.server.env, 5));
    Ok(())
}
