//! Sets the priority of a pod from its class or from the default class. Allows
//! only one default class, and refuses to delete system classes.
//!
//! Upstream: `plugin/pkg/admission/priority`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use kinds::core::pod::admission;
use kinds::scheduling::priorityclass::{self, GLOBAL_DEFAULT};
use kinds::{Subresource, tree};
use mvcc::{Interest, Precondition};
use schema::Tree;

const GROUP: &str = "scheduling.k8s.io";
const CLASSES: &str = "priorityclasses";
/// Value of [`GLOBAL_DEFAULT`] for a default class.
const YES: &str = "true";

pub(super) fn mutate(request: &PluginRequest<'_>, object: &mut Tree, old: Option<&Tree>) -> ApiResult<()> {
    if !request.is_core("pods") {
        return Ok(());
    }

    match (request.operation, old) {
        (AdmissionOperation::Create, _) => set(request, object),
        (AdmissionOperation::Update, Some(old)) => {
            admission::keep_priority(object, old);
            Ok(())
        }
        _ => Ok(()),
    }
}

fn set(request: &PluginRequest<'_>, object: &mut Tree) -> ApiResult<()> {
    let name = tree::str_at(object, "metadata.name").to_owned();
    let refuse = |text: String| ApiError::forbidden(&request.kind.group_resource, &name, text);

    let class = match tree::str_at(object, "spec.priorityClassName") {
        "" => default_class(request),
        class => {
            let found = request.objects().get(GROUP, CLASSES, "", class);
            Some(found.ok_or_else(|| refuse(format!("no PriorityClass with name {class} was found")))?)
        }
    };

    admission::set_priority(object, class.as_ref()).map_err(refuse)
}

/// If there are several default classes, the one with the lowest value is used.
fn default_class(request: &PluginRequest<'_>) -> Option<Tree> {
    let classes = request
        .objects()
        .by_attribute(GROUP, CLASSES, GLOBAL_DEFAULT, YES);

    classes
        .into_iter()
        .min_by_key(|class| tree::int_at(class, "value").unwrap_or(0))
}

pub(super) fn validate(request: &mut PluginRequest<'_>, object: &Tree) -> ApiResult<()> {
    let resource = &request.kind.resource;

    if resource.plural != CLASSES || resource.group != GROUP || request.sub != Subresource::None {
        return Ok(());
    }

    if request.operation == AdmissionOperation::Delete {
        let name = &request.context.info.path_name;

        if priorityclass::is_system(name) {
            let text = "this is a system priority class and cannot be deleted";
            return Err(ApiError::forbidden(&request.kind.group_resource, name, text));
        }

        return Ok(());
    }

    if priorityclass::is_default(object) {
        only_default(request, object)
    } else {
        Ok(())
    }
}

fn only_default(request: &mut PluginRequest<'_>, object: &Tree) -> ApiResult<()> {
    let name = tree::str_at(object, "metadata.name");

    if let Some(class) = default_class(request) {
        let other = tree::str_at(&class, "metadata.name");

        if request.operation == AdmissionOperation::Create || other != name {
            let text =
                format!("PriorityClass {other} is already marked as default. Only one default can exist");

            return Err(ApiError::forbidden(&request.kind.group_resource, name, text));
        }
    }

    let range = Interest::Attribute {
        resource: request.kind.stored_as.clone(),
        name: GLOBAL_DEFAULT.into(),
        value: YES.into(),
    };

    let since = request.view.revision();
    request.require(Precondition::Unchanged { range, since });
    Ok(())
}
