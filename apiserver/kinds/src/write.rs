//! Runs the methods of a strategy in order around a create or an update, and protects the metadata that only
//! the server may set.
//!
//! The caller sets the uid, the creationTimestamp and a generated name before, and checks the
//! resourceVersion, the namespace and the URL itself.
//!
//! Upstream: `k8s.io/apiserver/pkg/registry/rest`.

use json_tree::Value;

use crate::field::FieldErrors;
use crate::meta::ObjectMeta;
use crate::names::path_segment_rule;
use crate::tree::{carry_over, remove, set, str_at};
use crate::{FeatureGates, Strategy, Subresource, autoscaling, meta};

/// Sets the object's namespace to that of the request's URL (`""` for none), or returns the error text when
/// the object names a different one.
pub fn match_namespace(obj: &mut Value, requested: &str) -> Result<(), String> {
    let own = str_at(obj, "metadata.namespace");

    match (own, requested) {
        (own, requested) if own == requested => {}
        (_, "") => drop(remove(obj, "metadata.namespace")),
        ("", requested) => set(obj, "metadata.namespace", requested),
        _ => {
            let text =
                "the namespace of the provided object does not match the namespace sent on the request";

            return Err(text.to_owned());
        }
    }

    Ok(())
}

/// Prepares a decoded object for validation as a new object.
pub fn prepare_create(strategy: &dyn Strategy, gates: FeatureGates, obj: &mut Value) {
    for path in [
        "metadata.deletionTimestamp",
        "metadata.deletionGracePeriodSeconds",
        "metadata.selfLink",
    ] {
        remove(obj, path);
    }

    gates.apply(strategy.resource(), obj, None);
    strategy.prepare_create(obj);
    autoscaling::generation::start(strategy, gates, obj);
}

/// Validates a new object. The rules for the names of all kinds are checked only when the strategy finds no
/// error.
pub fn validate_create(strategy: &dyn Strategy, obj: &Value) -> FieldErrors {
    let resource = strategy.resource();
    let validate = || compiling(strategy, || strategy.validate(obj));

    if !resource.is_stored() {
        return validate();
    }

    let common = meta::validate_plain(obj, resource.namespaced, path_segment_rule);

    if common.is_empty() {
        return meta::with_accepted(obj, None, validate);
    }

    let errors = validate();
    if errors.is_empty() { common } else { errors }
}

/// Prepares a decoded object for validation as the replacement of `old`. The metadata that only the server
/// may set is taken from `old`.
///
/// A resourceVersion or uid in `new` is kept; a missing one is taken from `old`.
pub fn prepare_update(
    strategy: &dyn Strategy,
    gates: FeatureGates,
    sub: Subresource,
    new: &mut Value,
    old: &Value,
) {
    carry_over(new, old, "metadata.generation");
    gates.apply(strategy.resource(), new, Some(old));
    strategy.prepare_update(sub, new, old);
    autoscaling::generation::count(strategy, gates, new, old);

    let has = ObjectMeta::of(&new["metadata"]);
    let had = ObjectMeta::of(&old["metadata"]);

    let restored = [
        ("metadata.uid", has.uid.text().is_empty()),
        ("metadata.resourceVersion", has.resource_version.text().is_empty()),
        (
            "metadata.creationTimestamp",
            had.created.is_set() && has.created != had.created,
        ),
        (
            "metadata.deletionTimestamp",
            had.deleted.is_set() && has.deleted != had.deleted,
        ),
        ("metadata.deletionGracePeriodSeconds", !has.grace.is_set()),
    ];

    for (path, _) in restored.into_iter().filter(|(_, is_restored)| *is_restored) {
        carry_over(new, old, path);
    }

    remove(new, "metadata.selfLink");
}

/// Validates replacing `old` by `new`. As upstream, this reports an error twice when both the common rules
/// and the strategy find it: [`crate::field::summary`] drops the repetition from the message, and the causes
/// keep it.
pub fn validate_update(strategy: &dyn Strategy, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
    review_update(strategy, sub, new, old).0
}

/// Like [`validate_update`], with warnings for the writer about violations that the update does not introduce.
pub fn review_update(
    strategy: &dyn Strategy,
    sub: Subresource,
    new: &Value,
    old: &Value,
) -> (FieldErrors, Vec<String>) {
    let mut errors = meta::validate_plain_update(new, old, strategy.resource().namespaced, path_segment_rule);
    let review = || compiling(strategy, || strategy.review_update(sub, new, old));

    let (found, warnings) = if errors.is_empty() {
        meta::with_accepted(new, Some(old), review)
    } else {
        review()
    };

    errors.extend(found);
    (errors, warnings)
}

/// Runs a validation. If the kind has patterns or expressions of its own, they are compiled within one budget.
fn compiling<T>(strategy: &dyn Strategy, validate: impl FnOnce() -> T) -> T {
    match strategy.resource().group.as_str() {
        "admissionregistration.k8s.io" | "apiextensions.k8s.io" | "resource.k8s.io" => {
            schema::compilation::within(validate)
        }
        _ => validate(),
    }
}
