//! Merge patch and strategic merge patch that rebuild all that they touch.

mod directives;
mod merge;
mod order;
mod strategic;

pub use merge::merge;
use schema::Tree;
use schema::patch::{PatchError, go_text};
pub use strategic::strategic;

fn go_list(items: &[Tree]) -> String {
    go_text(&Tree::Array(items.to_vec()))
}

fn json_type(tree: &Tree) -> &'static str {
    match tree {
        Tree::Null => "null",
        Tree::Bool(_) => "bool",
        Tree::Number(_) => "number",
        Tree::String(_) => "string",
        Tree::Array(_) => "array",
        Tree::Object(_) => "object",
    }
}

fn go_kind(tree: &Tree) -> &'static str {
    match tree {
        Tree::Null => "invalid",
        Tree::Number(number) if number.is_f64() => "float64",
        Tree::Number(_) => "int64",
        Tree::Array(_) => "slice",
        Tree::Object(_) => "map",
        other => json_type(other),
    }
}
