//! How the ownership of a value is tracked: as a whole, by key or by item. Also finds the schema of a value's members.

use schema::ListKind;
use schema::Tree;
use schema::{List, Schema, Shape};

pub(super) enum Form<'a> {
    Leaf,
    Map,
    List(&'a List),
}

pub(super) fn form<'a>(schema: &'a Schema, tree: &Tree, atomic: Option<bool>) -> Form<'a> {
    match (&schema.shape, tree) {
        (Shape::Struct(inner), _) if !atomic.unwrap_or(inner.atomic) => Form::Map,
        (Shape::Map(map), _) if !map.atomic => Form::Map,
        (Shape::List(list), _) if list.kind != ListKind::Atomic => Form::List(list),
        (Shape::Any, Tree::Object(_)) => Form::Map,
        (Shape::Either { object, .. }, Tree::Object(_)) => form(object, tree, None),
        _ => Form::Leaf,
    }
}

pub(super) fn member<'a>(schema: &'a Schema, key: &str) -> (&'a Schema, Option<bool>) {
    static ANY: Schema = Schema::any();
    match &schema.shape {
        Shape::Struct(inner) => inner.field(key).map_or((&ANY, None), |field| (&*field.child, field.atomic)),
        Shape::Map(map) => (&map.value, None),
        Shape::Either { object, .. } => member(object, key),
        _ => (schema, None),
    }
}

pub(super) fn below<'a>(schema: &'a Schema, element: &str) -> Option<(&'a Schema, Option<bool>)> {
    let schema = resolved(schema);
    match (&schema.shape, element.strip_prefix("f:")) {
        (Shape::Struct(inner), Some(key)) => inner.field(key).map(|field| (&*field.child, field.atomic)),
        (Shape::Map(map), Some(_)) => Some((&map.value, None)),
        (Shape::Any, Some(_)) => Some((schema, None)),
        (Shape::List(list), None) => Some((&list.item, None)),
        _ => None,
    }
}

pub(super) fn resolved(schema: &Schema) -> &Schema {
    match &schema.shape {
        Shape::Either { object, .. } => resolved(object),
        _ => schema,
    }
}

pub(super) fn is_atom(schema: &Schema, atomic: Option<bool>) -> bool {
    match &resolved(schema).shape {
        Shape::Struct(inner) => atomic.unwrap_or(inner.atomic),
        Shape::Map(map) => map.atomic,
        Shape::List(list) => list.kind == ListKind::Atomic,
        Shape::Embedded => true,
        _ => false,
    }
}
