//! Migration from kubectl's client-side apply to server-side apply.
//!
//! The manager `kubectl` can take over the fields in the annotation of client-side apply without a conflict. The
//! annotation is updated with each server-side apply, so that both can be used alternately. Other managers are not
//! affected.

use super::super::compare::changes;
use super::super::of;
use super::super::set::{FieldSet, SetLevel};
use super::check;
use super::{ApplyError, FieldConflicts};
use crate::node::Schema;
use crate::{JsonObject, Tree};

/// The name of the manager.
pub(super) const MANAGER: &str = "kubectl";

/// The annotation in which client-side apply stores the last configuration.
const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Maximum size of all annotations of an object together.
const ANNOTATIONS_MAX: usize = 256 * 1024;

/// Returns the conflicts that remain. Conflicts about fields that client-side apply has set, and that have not changed
/// since, are ignored. The result is `Ok` if none remain.
pub(super) fn left_over(
    schema: &Schema,
    live: &Tree,
    api_version: &str,
    conflicts: FieldConflicts,
) -> Result<(), ApplyError> {
    let Some(own) = last_applied_fields(schema, live, api_version) else {
        return Err(ApplyError::Conflicts(conflicts));
    };

    conflicts
        .without(&own)
        .map_or(Ok(()), |left| Err(ApplyError::Conflicts(left)))
}

/// Returns the fields in the annotation's configuration that still have the same value in the object.
fn last_applied_fields(schema: &Schema, live: &Tree, api_version: &str) -> Option<FieldSet> {
    let text = annotation(live)?;
    let last: Tree = serde_json::from_str(text).ok()?;

    if last.get("apiVersion").and_then(Tree::as_str) != Some(api_version) {
        return None;
    }

    check::check(schema, &last).ok()?;
    check::check(schema, live).ok()?;
    Some(of(schema, &last).difference(&changes(schema, &last, live, SetLevel::NONE)))
}

fn annotation(object: &Tree) -> Option<&str> {
    object
        .get("metadata")?
        .get("annotations")?
        .get(ANNOTATION)?
        .as_str()
        .filter(|text| !text.is_empty())
}

/// Updates an existing annotation with the configuration that was just applied.
pub(super) fn follow(object: &mut Tree, config: &Tree) {
    if annotation(object).is_none() {
        return;
    }

    let mut config = config.clone();

    if let Some(annotations) = config
        .pointer_mut("/metadata/annotations")
        .and_then(Tree::as_object_mut)
    {
        annotations.remove(ANNOTATION);

        // An annotation without a value has an empty one.
        for value in annotations.values_mut().filter(|value| value.is_null()) {
            *value = Tree::String(String::new());
        }
    }

    let text = format!("{}\n", super::super::element::json(&config));

    let Some(annotations) = object
        .pointer_mut("/metadata/annotations")
        .and_then(Tree::as_object_mut)
    else {
        return;
    };

    annotations.insert(ANNOTATION.to_owned(), Tree::String(text));

    if bytes(annotations) > ANNOTATIONS_MAX {
        annotations.remove(ANNOTATION);
    }
}

fn bytes(annotations: &JsonObject) -> usize {
    annotations
        .iter()
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
        .sum()
}
