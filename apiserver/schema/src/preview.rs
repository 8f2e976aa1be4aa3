//! Removes the fields that only the next release has. A server with the preview decodes all of them, and stores those whose
//! feature is enabled.

use std::collections::BTreeSet;

use crate::node::{Schema, SchemaShape};
use crate::shared::{is_shared, old_item, old_member};
use crate::{JsonObject, Tree};

/// A field, by the name of its definition and its own.
pub type DefinitionField<'a> = (&'a str, &'a str);

/// Removes the fields of the next release except `kept`, and returns the names of those that had content, such as
/// `VolumeMount.bindMountOptions`. The maps that the tree shares with `old` are neither visited nor copied.
pub fn remove_fields(
    schema: &Schema,
    tree: &mut Tree,
    old: Option<&Tree>,
    kept: &[DefinitionField<'_>],
) -> BTreeSet<String> {
    let mut remover = FieldRemover {
        kept,
        removed: BTreeSet::new(),
    };

    if let Some(changed) = remover.value(schema, tree, old) {
        *tree = changed;
    }

    remover.removed
}

/// Its methods return the changed copy of a value, or `None` if there is nothing to remove.
struct FieldRemover<'a> {
    kept: &'a [DefinitionField<'a>],
    removed: BTreeSet<String>,
}

impl FieldRemover<'_> {
    fn value(&mut self, schema: &Schema, tree: &Tree, old: Option<&Tree>) -> Option<Tree> {
        match (&schema.shape, tree) {
            _ if is_shared(tree, old) => None,
            (SchemaShape::Struct(_) | SchemaShape::Map(_), Tree::Object(object)) => {
                self.members(schema, object, old).map(Tree::Object)
            }
            (SchemaShape::List(list), Tree::Array(items)) => {
                let mut changed: Option<Vec<Tree>> = None;

                for (index, item) in items.iter().enumerate() {
                    if let Some(item) = self.value(&list.item, item, old_item(old, index, item)) {
                        changed.get_or_insert_with(|| items.clone())[index] = item;
                    }
                }

                changed.map(Tree::Array)
            }
            _ => None,
        }
    }

    fn members(&mut self, schema: &Schema, object: &JsonObject, old: Option<&Tree>) -> Option<JsonObject> {
        let mut changed: Option<JsonObject> = None;

        for (name, member) in object {
            let child = if let SchemaShape::Map(map) = &schema.shape {
                &map.value
            } else {
                let Some(field) = schema.as_struct()?.field(name) else {
                    continue;
                };

                if field.is_preview && !self.kept.contains(&(&*schema.name, name.as_str())) {
                    changed.get_or_insert_with(|| object.clone()).remove(name);

                    // Every CSINode of a typed client has an empty status.
                    if !member.as_object().is_some_and(JsonObject::is_empty) {
                        self.removed.insert(format!("{}.{name}", schema.go_name()));
                    }

                    continue;
                }

                &field.child
            };

            if let Some(member) = self.value(child, member, old_member(old, name, member)) {
                changed
                    .get_or_insert_with(|| object.clone())
                    .insert(name.clone(), member);
            }
        }

        changed
    }
}
