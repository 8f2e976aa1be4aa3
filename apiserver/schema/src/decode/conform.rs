//! Converts a tree to what Go prints after decoding it into a typed object.
//!
//! Unknown fields are removed, `null` becomes the zero value of the type, empty values are kept or left out as the
//! field's tag requires, and values with a custom encoding (quantities, times, base64) are converted to their canonical
//! form. Struct fields and object keys are both sorted, so that both are usually iterated together without a lookup.

use super::TypeError;
use super::leaf;
use super::position::TypedPath;
use super::scan::PathStep;
use crate::budget::{FINDINGS_MAX, GROWTH, MAP, TreeBudget, TreeLimitError};
use crate::node::{Schema, SchemaShape, StructField, StructSchema};
use crate::{JsonObject, Tree};

/// Collects the errors of a tree while converting it.
pub(super) struct Conformer {
    pub(super) unknown: Vec<String>,
    pub(super) error: Option<TypeError>,
    /// Limits the zero values that are added.
    pub(super) growth: TreeBudget,
}

impl Default for Conformer {
    fn default() -> Self {
        Self {
            unknown: Vec::new(),
            error: None,
            growth: TreeBudget::new(GROWTH),
        }
    }
}

impl Conformer {
    pub(super) fn value(&mut self, schema: &Schema, tree: &mut Tree, at: Option<&TypedPath<'_>>) {
        match (&schema.shape, &mut *tree) {
            _ if matches!(self.error, Some(TypeError::TooLarge(_))) => {}
            (SchemaShape::Any | SchemaShape::Embedded, _) => {}
            (SchemaShape::Struct(inner), Tree::Null) => {
                let mut object = JsonObject::new();
                self.structure(schema, inner, &mut object, at);
                *tree = Tree::Object(object);
            }
            (_, Tree::Null) => *tree = zero(schema),
            (SchemaShape::Struct(inner), Tree::Object(object)) => self.structure(schema, inner, object, at),
            (SchemaShape::Map(map), Tree::Object(object)) => {
                for (key, value) in object.iter_mut() {
                    self.value(
                        &map.value,
                        value,
                        Some(&TypedPath {
                            parent: at,
                            step: PathStep::Key(key),
                            owner: None,
                        }),
                    );
                }
            }
            (SchemaShape::List(list), Tree::Array(items)) => {
                for (index, item) in items.iter_mut().enumerate() {
                    self.value(
                        &list.item,
                        item,
                        Some(&TypedPath {
                            parent: at,
                            step: PathStep::Index(index),
                            owner: None,
                        }),
                    );
                }
            }
            (SchemaShape::Either { object, .. }, Tree::Object(_)) => self.value(object, tree, at),
            (SchemaShape::Either { other, .. }, _) => self.value(other, tree, at),
            _ => {
                // Only the first mismatch is reported. Naming the place of one searches the tables for each level.
                if let Err(error) = leaf::conform(schema, tree, at.filter(|_| self.error.is_none())) {
                    self.report(error);
                }
            }
        }
    }

    /// Keeps the first error. An error of a value with a custom encoding replaces it, because it stops Go's decoder
    /// immediately and thereby hides the errors found before.
    fn report(&mut self, error: TypeError) {
        let stops = matches!(error, TypeError::Value(_));

        if self.error.is_none() || (stops && !matches!(self.error, Some(TypeError::Value(_)))) {
            self.error = Some(error);
        }
    }

    fn structure(
        &mut self,
        schema: &Schema,
        inner: &StructSchema,
        object: &mut JsonObject,
        at: Option<&TypedPath<'_>>,
    ) {
        let mut fields = inner.fields.iter().peekable();

        object.retain(|key, value| {
            while fields.next_if(|field| *field.name < **key).is_some() {}

            let here = TypedPath {
                parent: at,
                step: PathStep::Key(key),
                owner: Some(schema),
            };

            match fields.peek() {
                Some(field) if *field.name == **key => self.field(field, value, &here),
                _ if inner.preserve_unknown => true,
                _ => {
                    if self.unknown.len() < FINDINGS_MAX {
                        self.unknown.push(here.path());
                    }

                    false
                }
            }
        });

        if let Err(excess) = self.add_unset(inner, object, at) {
            self.error = Some(TypeError::TooLarge(excess));
        }
    }

    /// Adds the fields that Go always prints. An empty item of a list counts as a map with members in any case, because the kind may
    /// give it defaults.
    fn add_unset(
        &mut self,
        inner: &StructSchema,
        object: &mut JsonObject,
        at: Option<&TypedPath<'_>>,
    ) -> Result<(), TreeLimitError> {
        if object.is_empty() && (!inner.always.is_empty() || at.is_some_and(|at| at.owner.is_none())) {
            self.growth.spend(MAP - 1, 0)?;
        }

        for &index in &inner.always {
            let field = &inner.fields[index];

            if !object.contains_key(&field.name) {
                let zero = unset(field);
                self.growth.tree(&zero, 0)?;
                object.put(field.key.clone(), zero);
            }
        }

        Ok(())
    }

    /// Converts a field, and returns whether it remains in the object.
    fn field(&mut self, field: &StructField, value: &mut Tree, here: &TypedPath<'_>) -> bool {
        if value.is_null() {
            // A null sets the field to its zero value. Fields that are always printed are added again later.
            return false;
        }

        self.value(&field.child, value, Some(here));
        let omission = field.omission;

        if omission.pointer {
            return !value.is_null() || !omission.omit_empty;
        }

        if omission.omit_zero && value.is_null() {
            return false;
        }

        !(omission.omit_empty && is_empty(&field.child, value))
            || resets_managers(here)
            || differs_from_missing(here)
    }
}

/// Returns whether an empty list with this name remains at some places, although Go does not print it.
pub(super) fn may_stay_empty(name: &str) -> bool {
    matches!(name, "managedFields" | "policies")
}

/// Returns whether this is an empty list of managers at the root, which has a meaning although Go does not print it.
fn resets_managers(here: &TypedPath<'_>) -> bool {
    let is_key =
        |position: &TypedPath<'_>, name: &str| matches!(position.step, PathStep::Key(key) if key == name);

    is_key(here, "managedFields")
        && here
            .parent
            .is_some_and(|parent| is_key(parent, "metadata") && parent.parent.is_none())
}

/// Returns whether this is an empty list that gets no default, in contrast to a missing one. It remains in the tree,
/// and validation always refuses it.
fn differs_from_missing(here: &TypedPath<'_>) -> bool {
    const SCALING: &str = "io.k8s.api.autoscaling.v2.HPAScalingRules";
    here.owner.is_some_and(|owner| owner.name == SCALING) && matches!(here.step, PathStep::Key("policies"))
}

/// Returns what Go prints for a field that is not set.
pub(super) fn unset(field: &StructField) -> Tree {
    let zero = field.zero.get_or_init(|| {
        let zero = if field.omission.pointer {
            Tree::Null
        } else {
            zero(&field.child)
        };

        (!zero.is_null()).then_some(zero)
    });

    zero.clone().unwrap_or(Tree::Null)
}

/// Returns what Go prints for the zero value of a type.
pub(super) fn zero(schema: &Schema) -> Tree {
    match &schema.shape {
        SchemaShape::String => Tree::String(String::new()),
        SchemaShape::Boolean => Tree::Bool(false),
        SchemaShape::Integer { .. } | SchemaShape::Number | SchemaShape::IntOrString => 0.into(),
        SchemaShape::Quantity => Tree::String("0".to_owned()),
        SchemaShape::Struct(inner) => {
            let always = inner.always.iter().map(|&index| &inner.fields[index]);

            Tree::Object(JsonObject::from_sorted(
                always.map(|field| (field.key.clone(), unset(field))),
                0,
            ))
        }
        _ => Tree::Null,
    }
}

/// Returns whether Go's encoder regards the value as empty. Structs never are.
pub(super) fn is_empty(schema: &Schema, value: &Tree) -> bool {
    match (&schema.shape, value) {
        (SchemaShape::String | SchemaShape::Bytes, Tree::String(text)) => text.is_empty(),
        (SchemaShape::Boolean, Tree::Bool(flag)) => !flag,
        (SchemaShape::Integer { .. } | SchemaShape::Number, Tree::Number(number)) => {
            number.as_f64() == Some(0.0)
        }
        (SchemaShape::Map(_), Tree::Object(object)) => object.is_empty(),
        (SchemaShape::List(_), Tree::Array(items)) => items.is_empty(),
        (
            SchemaShape::String
            | SchemaShape::Bytes
            | SchemaShape::Map(_)
            | SchemaShape::List(_)
            | SchemaShape::Any,
            Tree::Null,
        ) => true,
        _ => false,
    }
}
