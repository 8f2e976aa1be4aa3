//! The limits of a definition that upstream does not have. Each of these numbers multiplies later work.
//!
//! A stored definition that exceeds one can be updated as long as it does not add to it.

use json_tree::Value;
use schema::compilation;

use super::children;
use crate::apiextensions::rules::{RULES, RuleNode};
use crate::field::{self, FieldErrors, FieldPath};
use crate::tree::list_at;

/// Each version is an endpoint, with its own names in discovery and its own paths in the OpenAPI documents.
const VERSIONS_MAX: usize = 256;
/// Short names, and categories.
const NAMES_MAX: usize = 256;
/// The keys of a list. Tracking the ownership of an item looks up each of them.
const KEYS_MAX: usize = 64;

/// Checks the lists of a definition.
pub(super) fn lists(new: &Value, old: Option<&Value>) -> FieldErrors {
    let limits = [
        ("spec.versions", VERSIONS_MAX),
        ("spec.names.shortNames", NAMES_MAX),
        ("spec.names.categories", NAMES_MAX),
    ];

    let check = |(path, max): (&str, usize)| {
        let count = list_at(new, path).len();
        let before = old.map_or(0, |old| list_at(old, path).len());
        (count > max.max(before)).then(|| field::too_many(&FieldPath::new(path), count, max))
    };

    limits.into_iter().filter_map(check).collect()
}

/// Checks a new or changed schema that is structural.
pub(super) fn schema(schema: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    // As in upstream, the rules in `allOf` are not validated. They are compiled with the first object, so they count as well.
    if below(schema, path, false, &mut errors) {
        RuleNode::read(schema, true);

        errors.extend(
            compilation::spend(0)
                .err()
                .map(|why| field::forbidden(path, why.to_string())),
        );
    }

    errors
}

/// Checks the keys of lists. Returns whether there are rules in a part of an `allOf`.
fn below(schema: &Value, path: &FieldPath, is_part: bool, errors: &mut FieldErrors) -> bool {
    const KEYS: &str = "x-kubernetes-list-map-keys";
    let keys = list_at(schema, KEYS).len();

    if keys > KEYS_MAX {
        errors.push(field::too_many(&path.child(KEYS), keys, KEYS_MAX));
    }

    let mut has_rules = is_part && !list_at(schema, RULES).is_empty();

    for (name, child) in children(schema) {
        has_rules |= below(
            child,
            &path.child(&name),
            is_part || name.starts_with("allOf["),
            errors,
        );
    }

    has_rules
}
