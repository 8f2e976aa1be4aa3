//! Removes the fields that only the next release has. A server with the preview decodes all of them, and stores those whose
//! feature is enabled.

use crate::node::{Schema, SchemaShape};
use crate::shared::{is_shared, old_item, old_member};
use crate::{JsonObject, Tree};

/// A field, by the name of its definition and its own.
pub type DefinitionField<'a> = (&'a str, &'a str);

/// Removes the fields of the next release except `kept`. The maps that the tree shares with `old` are neither visited nor
/// copied.
pub fn remove_fields(schema: &Schema, tree: &mut Tree, old: Option<&Tree>, kept: &[DefinitionField<'_>]) {
    if let Some(changed) = without_fields(schema, tree, old, kept) {
        *tree = changed;
    }
}

/// Returns `None` if there is nothing to remove.
fn without_fields(
    schema: &Schema,
    tree: &Tree,
    old: Option<&Tree>,
    kept: &[DefinitionField<'_>],
) -> Option<Tree> {
    match (&schema.shape, tree) {
        _ if is_shared(tree, old) => None,
        (SchemaShape::Struct(_) | SchemaShape::Map(_), Tree::Object(object)) => {
            of_members(schema, object, old, kept).map(Tree::Object)
        }
        (SchemaShape::List(list), Tree::Array(items)) => {
            let mut changed: Option<Vec<Tree>> = None;

            for (index, item) in items.iter().enumerate() {
                if let Some(item) = without_fields(&list.item, item, old_item(old, index, item), kept) {
                    changed.get_or_insert_with(|| items.clone())[index] = item;
                }
            }

            changed.map(Tree::Array)
        }
        _ => None,
    }
}

fn of_members(
    schema: &Schema,
    object: &JsonObject,
    old: Option<&Tree>,
    kept: &[DefinitionField<'_>],
) -> Option<JsonObject> {
    let mut changed: Option<JsonObject> = None;

    for (name, member) in object {
        let child = match &schema.shape {
            SchemaShape::Map(map) => &map.value,
            _ => {
                let Some(field) = schema.as_struct()?.field(name) else {
                    continue;
                };

                if field.is_preview && !kept.contains(&(&*schema.name, name.as_str())) {
                    changed.get_or_insert_with(|| object.clone()).remove(name);
                    continue;
                }

                &field.child
            }
        };

        if let Some(member) = without_fields(child, member, old_member(old, name, member), kept) {
            changed
                .get_or_insert_with(|| object.clone())
                .insert(name.clone(), member);
        }
    }

    changed
}
