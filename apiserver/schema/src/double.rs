//! Numbers of the type double, in the form in which Go prints them.

use serde_json::Number;

use crate::Tree;

/// Doubles from here on are printed as they are. Below, each whole number has one double.
const WHOLE_MAX: f64 = 9e15;

/// Returns the value of a double. A whole number becomes an integer: Go prints 2 and not 2.0.
pub(crate) fn tree(double: f64) -> Tree {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "whole and small enough for an i64"
    )]
    if double.fract() == 0.0 && double.abs() < WHOLE_MAX {
        return Tree::from(double as i64);
    }

    Number::from_f64(double).map_or(Tree::Null, Tree::Number)
}

/// Returns a tree with its doubles as Go prints them, so that `2.0` is the number 2.
pub(crate) fn normal(value: &Tree) -> Tree {
    match value {
        Tree::Object(object) => Tree::Object(values::object(
            object.iter().map(|(key, value)| (key.clone(), normal(value))),
        )),
        Tree::Array(items) => Tree::Array(items.iter().map(normal).collect()),
        Tree::Number(number) if number.is_f64() => number.as_f64().map_or_else(|| value.clone(), tree),
        other => other.clone(),
    }
}
