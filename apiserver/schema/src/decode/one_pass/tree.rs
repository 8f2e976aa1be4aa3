//! The source for a tree, such as the result of a patch. The tree is only read. The result shares the maps that the tree shares
//! with the old object, which is conformed already, except for empty lists.

use super::{ConformedObject, DefaultsMode, ObjectAssembler, scalar};
use crate::decode::scan::PathStep;
use crate::node::{Schema, SchemaShape, StructSchema};
use crate::shared::{is_shared, old_item, old_member};
use crate::{JsonObject, Tree};

pub(in crate::decode) fn read(
    schema: &Schema,
    tree: &Tree,
    old: &Tree,
    defaults: DefaultsMode,
) -> Option<ConformedObject> {
    let mut assembly = ObjectAssembler::new(defaults, 0)?;
    let tree = value(&mut assembly, schema, tree, Some(old))?;
    assembly.finish(tree)
}

fn value(assembly: &mut ObjectAssembler, schema: &Schema, tree: &Tree, old: Option<&Tree>) -> Option<Tree> {
    assembly.count(1)?;

    match (&schema.shape, tree) {
        (SchemaShape::String, Tree::String(_)) | (SchemaShape::Any | SchemaShape::Embedded, _) => {
            Some(tree.clone())
        }
        (_, Tree::Null) => None,
        _ if is_shared(tree, old) && !may_hold_empty_list(tree) => Some(tree.clone()),
        (SchemaShape::Struct(inner), Tree::Object(object)) => {
            structure(assembly, (schema, inner), object, old)
        }
        (SchemaShape::Map(map), Tree::Object(object)) => match map.value.shape {
            SchemaShape::String => object.values().all(Tree::is_string).then(|| tree.clone()),
            _ => entries(assembly, &map.value, object, old),
        },
        (SchemaShape::List(list), Tree::Array(all)) => items(assembly, &list.item, all, old),
        (SchemaShape::Either { object, other }, _) => {
            let known = assembly.empties.len();
            let value = value(assembly, if tree.is_object() { object } else { other }, tree, old);
            assembly.empties.truncate(known);
            value
        }
        (_, Tree::Object(_) | Tree::Array(_)) => None,
        _ => scalar(schema, tree.clone()),
    }
}

/// The server can store an empty list that Go leaves out, as when a deletion removes the last finalizer.
fn may_hold_empty_list(tree: &Tree) -> bool {
    match tree {
        Tree::Object(object) => match object.outline() {
            Some(outline) => outline.has_empty_list,
            None => object.values().any(may_hold_empty_list),
        },
        Tree::Array(items) => items.is_empty() || items.iter().any(may_hold_empty_list),
        _ => false,
    }
}

fn structure(
    assembly: &mut ObjectAssembler,
    (schema, inner): (&Schema, &StructSchema),
    object: &JsonObject,
    old: Option<&Tree>,
) -> Option<Tree> {
    let mut open = assembly.open_struct(inner)?;

    for (key, member) in object.members() {
        let position = inner.position(key)?;

        if !member.is_null() {
            let known = assembly.empties.len();

            let member = value(
                assembly,
                &inner.fields[position].child,
                member,
                old_member(old, key, member),
            )?;

            assembly.locate_empties(known, PathStep::Key(key))?;
            assembly.set(&mut open, position, member)?;
        }
    }

    Some(assembly.close_struct(schema, &mut open))
}

fn entries(
    assembly: &mut ObjectAssembler,
    schema: &Schema,
    object: &JsonObject,
    old: Option<&Tree>,
) -> Option<Tree> {
    let first = assembly.open_map()?;

    for (key, member) in object.members() {
        let known = assembly.empties.len();
        let member = value(assembly, schema, member, old_member(old, key, member))?;
        assembly.locate_empties(known, PathStep::Key(key))?;
        assembly.put(key.clone(), member);
    }

    assembly.close_map(first)
}

fn items(assembly: &mut ObjectAssembler, schema: &Schema, all: &[Tree], old: Option<&Tree>) -> Option<Tree> {
    assembly.enter()?;
    let mut conformed = Vec::with_capacity(all.len());

    for (index, item) in all.iter().enumerate() {
        let known = assembly.empties.len();
        conformed.push(value(assembly, schema, item, old_item(old, index, item))?);
        assembly.locate_empties(known, PathStep::Index(index))?;
    }

    assembly.leave();
    Some(Tree::Array(conformed))
}
