//! Migration from kubectl's client-side apply to server-side apply.

use super::super::compare::compare;
use super::super::of;
use super::super::set::Set;
use super::check;
use super::{ApplyError, Conflicts};
use schema::Schema;
use schema::{Object, Tree};

pub(super) const MANAGER: &str = "kubectl";

const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

const ANNOTATIONS_MAX: usize = 256 * 1024;

pub(super) fn left_over(
    schema: &Schema,
    live: &Tree,
    api_version: &str,
    conflicts: Conflicts,
) -> Result<(), ApplyError> {
    let Some(own) = last_applied_fields(schema, live, api_version) else {
        return Err(ApplyError::Conflicts(conflicts));
    };
    conflicts.without(&own).map_or(Ok(()), |left| Err(ApplyError::Conflicts(left)))
}

fn last_applied_fields(schema: &Schema, live: &Tree, api_version: &str) -> Option<Set> {
    let text = annotation(live)?;
    let last: Tree = serde_json::from_str(text).ok()?;
    if last.get("apiVersion").and_then(Tree::as_str) != Some(api_version) {
        return None;
    }
    check::check(schema, &last).ok()?;
    check::check(schema, live).ok()?;
    let changed = compare(schema, &last, live);
    Some(
        of(schema, &last)
            .difference(&changed.modified)
            .difference(&changed.added)
            .difference(&changed.removed),
    )
}

fn annotation(object: &Tree) -> Option<&str> {
    object.get("metadata")?.get("annotations")?.get(ANNOTATION)?.as_str().filter(|text| !text.is_empty())
}

pub(super) fn follow(object: &mut Tree, config: &Tree) {
    if annotation(object).is_none() {
        return;
    }
    let mut config = config.clone();
    if let Some(annotations) = config.pointer_mut("/metadata/annotations").and_then(Tree::as_object_mut) {
        annotations.remove(ANNOTATION);
        // An annotation without a value has an empty one.
        for value in annotations.values_mut().filter(|value| value.is_null()) {
            *value = Tree::String(String::new());
        }
    }
    let text = format!("{}\n", super::super::element::json(&config));
    let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Tree::as_object_mut) else {
        return;
    };
    annotations.insert(ANNOTATION.to_owned(), Tree::String(text));
    if bytes(annotations) > ANNOTATIONS_MAX {
        annotations.remove(ANNOTATION);
    }
}

fn bytes(annotations: &Object) -> usize {
    annotations.iter().map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum()
}
