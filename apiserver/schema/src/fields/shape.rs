//! How the ownership of a value is tracked: as a whole, by key or by item. Also finds the schema of a value's members.

use crate::Tree;
use crate::list_kind::ListKind;
use crate::node::{ListSchema, Schema, SchemaShape};

/// The schema of a field that its struct does not declare.
pub(super) static ANY: Schema = Schema::any();

/// How the ownership of a value is tracked. Embedded objects are owned as a whole, because their schema is unknown.
pub(super) enum Granularity<'a> {
    /// The value has one set of owners.
    Leaf,
    /// Each key has owners.
    Map,
    /// Each item has owners.
    List(&'a ListSchema),
}

/// Returns how the ownership of a value is tracked. `atomic` is the setting of the field that contains it.
pub(super) fn form<'a>(schema: &'a Schema, tree: &Tree, atomic: Option<bool>) -> Granularity<'a> {
    match (&schema.shape, tree) {
        (SchemaShape::Struct(inner), _) if !atomic.unwrap_or(inner.atomic) => Granularity::Map,
        (SchemaShape::Map(map), _) if !map.atomic => Granularity::Map,
        (SchemaShape::List(list), _) if list.kind != ListKind::Atomic => Granularity::List(list),
        (SchemaShape::Any, Tree::Object(_)) => Granularity::Map,
        (SchemaShape::Either { object, .. }, Tree::Object(_)) => form(object, tree, None),
        _ => Granularity::Leaf,
    }
}

/// Returns the schema for a key of a map or a field of a struct, and the field's `atomic` setting.
pub(super) fn member<'a>(schema: &'a Schema, key: &str) -> (&'a Schema, Option<bool>) {
    match &schema.shape {
        SchemaShape::Struct(inner) => inner
            .field(key)
            .map_or((&ANY, None), |field| (&*field.child, field.atomic)),
        SchemaShape::Map(map) => (&map.value, None),
        SchemaShape::Either { object, .. } => member(object, key),
        _ => (schema, None),
    }
}

/// Returns the schema below a path element, or `None` if the schema has no such element.
pub(super) fn below<'a>(schema: &'a Schema, element: &str) -> Option<(&'a Schema, Option<bool>)> {
    let schema = resolved(schema);

    match (&schema.shape, element.strip_prefix("f:")) {
        (SchemaShape::Struct(inner), Some(key)) => {
            inner.field(key).map(|field| (&*field.child, field.atomic))
        }
        (SchemaShape::Any, Some(_)) => Some((schema, None)),
        // As in upstream, the type of the element does not matter.
        (SchemaShape::Map(map), _) => Some((&map.value, None)),
        (SchemaShape::List(list), _) => Some((&list.item, None)),
        _ => None,
    }
}

/// Returns the schema of an object for a value that may be an object or something else.
pub(super) fn resolved(schema: &Schema) -> &Schema {
    match &schema.shape {
        SchemaShape::Either { object, .. } => resolved(object),
        _ => schema,
    }
}

/// Returns whether a struct, map or list is owned as a whole.
pub(super) fn is_atom(schema: &Schema, atomic: Option<bool>) -> bool {
    match &resolved(schema).shape {
        SchemaShape::Struct(inner) => atomic.unwrap_or(inner.atomic),
        SchemaShape::Map(map) => map.atomic,
        SchemaShape::List(list) => list.kind == ListKind::Atomic,
        SchemaShape::Embedded => true,
        _ => false,
    }
}
