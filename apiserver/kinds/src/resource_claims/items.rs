//! Validation of lists and maps with a limited number of items.

use std::collections::HashSet;

use json_tree::{Map, Value};

use crate::field::{self, BadValue, FieldErrors, FieldPath};

/// Validates the items of a list. If the list is too long, this is the only error.
pub(super) fn list<'a, T>(
    items: &'a [T],
    max: usize,
    path: &FieldPath,
    rule: impl Fn(&'a T, &FieldPath) -> FieldErrors,
) -> FieldErrors {
    if items.len() > max {
        return field::too_many(path, items.len(), max).into();
    }

    items
        .iter()
        .enumerate()
        .flat_map(|(index, item)| rule(item, &path.index(index)))
        .collect()
}

/// Like [`list`], for lists whose keys must be unique.
pub(super) fn set<'a, T, K: Into<BadValue> + Clone + Eq + std::hash::Hash>(
    items: &'a [T],
    max: usize,
    path: &FieldPath,
    rule: impl Fn(&'a T, &FieldPath) -> FieldErrors,
    key: impl Fn(&'a T) -> K,
) -> FieldErrors {
    let mut errors = list(items, max, path, rule);

    if items.len() > max {
        return errors;
    }

    let mut seen = HashSet::new();

    for (index, item) in items.iter().enumerate() {
        let key = key(item);

        if !seen.insert(key.clone()) {
            errors.push(field::duplicate(&path.index(index), key));
        }
    }

    errors
}

/// Validates the keys and values of a map. Errors in a key have the path of the map, errors in a value that
/// of the key.
pub(super) fn map(
    items: Option<&Map>,
    max: usize,
    path: &FieldPath,
    key_rule: impl Fn(&str, &FieldPath) -> FieldErrors,
    rule: impl Fn(&Value, &FieldPath) -> FieldErrors,
) -> FieldErrors {
    let Some(items) = items else {
        return FieldErrors::new();
    };

    if items.len() > max {
        return field::too_many(path, items.len(), max).into();
    }

    let each = |(key, value): (&String, &Value)| {
        let mut errors = key_rule(key, path);
        errors.extend(rule(value, &path.key(&shortened(key))));
        errors
    };

    items.iter().flat_map(each).collect()
}

/// Maximum number of bytes of a key in a path.
const KEY_SHOWN_MAX: usize = 96;

fn shortened(key: &str) -> String {
    if key.len() <= KEY_SHOWN_MAX || !key.is_ascii() {
        return key.to_owned();
    }

    let kept = KEY_SHOWN_MAX - 3;
    format!("{}...{}", &key[..kept.div_ceil(2)], &key[key.len() - kept / 2..])
}
