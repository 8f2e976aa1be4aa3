//! The paths that a tree sets.

use std::collections::HashMap;

use super::element;
use super::set::Set;
use schema::ListKind;
use schema::Tree;
use schema::{List, Schema, Shape, Struct};

pub fn of(schema: &Schema, tree: &Tree) -> Set {
    below(schema, tree, None)
}

fn below(schema: &Schema, tree: &Tree, atomic: Option<bool>) -> Set {
    match (&schema.shape, tree) {
        (Shape::Struct(inner), Tree::Object(object)) if !atomic.unwrap_or(inner.atomic) => {
            let mut set = Set::default();
            for (key, value) in object {
                struct_field(inner, key, value, &mut set);
            }
            set
        }
        (Shape::Map(map), Tree::Object(object)) if !map.atomic => {
            let mut set = Set::default();
            for (key, value) in object {
                set.attach(&element::field(key), true, below(&map.value, value, None));
            }
            set
        }
        (Shape::Any, Tree::Object(object)) => {
            let mut set = Set::default();
            for (key, value) in object {
                set.attach(&element::field(key), true, below(schema, value, None));
            }
            set
        }
        (Shape::Either { object, .. }, Tree::Object(_)) => below(object, tree, None),
        (Shape::List(list), Tree::Array(items)) if list.kind != ListKind::Atomic => list_items(list, items),
        _ => Set::default(),
    }
}

fn struct_field(inner: &Struct, key: &str, value: &Tree, set: &mut Set) {
    let Some(field) = inner.field(key) else {
        set.attach(&element::field(key), true, Set::default());
        return;
    };
    let empty = value.is_null() || value.as_object().is_some_and(json_tree::Map::is_empty);
    let own = empty || is_leaf(&field.child, value, field.atomic);
    set.attach(&element::field(key), own, below(&field.child, value, field.atomic));
}

pub(super) fn is_leaf(schema: &Schema, tree: &Tree, atomic: Option<bool>) -> bool {
    match (&schema.shape, tree) {
        (Shape::Struct(inner), _) => atomic.unwrap_or(inner.atomic),
        (Shape::Map(map), _) => map.atomic,
        (Shape::List(list), _) => list.kind == ListKind::Atomic,
        (Shape::Any, Tree::Object(_)) => false,
        (Shape::Either { object, .. }, Tree::Object(_)) => is_leaf(object, tree, None),
        _ => true,
    }
}

fn list_items(list: &List, items: &[Tree]) -> Set {
    let mut set = Set::default();
    let elements: Vec<Option<Box<str>>> = items.iter().map(|item| element::item(list, item)).collect();
    let mut twice: HashMap<&str, bool> = HashMap::with_capacity(items.len());
    for name in elements.iter().flatten() {
        twice.entry(name).and_modify(|twice| *twice = true).or_default();
    }
    for (item, name) in items.iter().zip(&elements) {
        let Some(name) = name else { continue };
        let inner = if twice[&**name] { Set::default() } else { below(&list.item, item, None) };
        set.attach(name, true, inner);
    }
    set
}
