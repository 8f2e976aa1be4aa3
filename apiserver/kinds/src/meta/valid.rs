//! Remembers the metadata that the current validation has accepted.
//!
//! As in upstream, both the rules of all kinds and the strategy validate the metadata of a write, and some strategies do so
//! twice. An error must appear each time. Metadata without errors needs only the first pass.

use std::cell::RefCell;

use json_tree::{Map, Value};

thread_local! {
    /// The metadata of the new and of the old object. A map cannot change while it is shared, so the note cannot become wrong.
    static ACCEPTED: RefCell<(Option<Map>, Option<Map>)> = const { RefCell::new((None, None)) };
}

/// Runs `validate` for an object in which [`super::validate_plain`] has found no error, and, if `old` is given, neither has
/// [`super::validate_update`].
pub(crate) fn with_accepted<T>(new: &Value, old: Option<&Value>, validate: impl FnOnce() -> T) -> T {
    let metadata = |obj: &Value| obj["metadata"].as_object().cloned();
    ACCEPTED.set((metadata(new), old.and_then(metadata)));
    let result = validate();
    ACCEPTED.take();
    result
}

/// Whether the metadata is known to be valid, apart from its names and its namespace, whose rules depend on the caller.
pub(super) fn is_accepted(meta: &Value) -> bool {
    ACCEPTED.with_borrow(|(accepted, _)| is_same(accepted.as_ref(), meta))
}

/// Whether the metadata `new` is known to be a valid replacement of `old`.
pub(super) fn is_accepted_update(new: &Value, old: &Value) -> bool {
    ACCEPTED.with_borrow(|accepted| is_same(accepted.0.as_ref(), new) && is_same(accepted.1.as_ref(), old))
}

fn is_same(accepted: Option<&Map>, meta: &Value) -> bool {
    accepted
        .zip(meta.as_object())
        .is_some_and(|(accepted, meta)| accepted.is_shared_with(meta))
}
