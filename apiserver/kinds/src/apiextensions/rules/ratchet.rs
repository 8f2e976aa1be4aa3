//! Whether an update has changed a value. A rule that an unchanged value violates is only a warning, so that rules can become
//! stricter while objects exist.

use std::cell::OnceCell;

use json_tree::Value;
use schema::ListKind;
use schema::structural::StructuralSchema;

use crate::apiextensions::keyed::ItemsByKey;

/// A value and its predecessor.
pub(super) struct CorrelatedValue<'a> {
    schema: &'a StructuralSchema,
    new: &'a Value,
    old: &'a Value,
    is_same: OnceCell<bool>,
}

impl<'a> CorrelatedValue<'a> {
    pub(super) fn new(schema: &'a StructuralSchema, new: &'a Value, old: &'a Value) -> Self {
        Self {
            schema,
            new,
            old,
            is_same: OnceCell::new(),
        }
    }

    fn is_same(&self) -> bool {
        *self
            .is_same
            .get_or_init(|| is_same(self.schema, self.new, self.old))
    }
}

/// The predecessors that decide whether a violation counts.
#[derive(Clone, Copy, Default)]
pub(super) struct Ratchet<'a> {
    /// That of the value itself.
    own: Option<&'a CorrelatedValue<'a>>,
    /// That of the closest value above it that has one.
    above: Option<&'a CorrelatedValue<'a>>,
}

impl<'a> Ratchet<'a> {
    pub(super) fn new(root: Option<&'a CorrelatedValue<'a>>) -> Self {
        Self {
            own: root,
            above: None,
        }
    }

    /// Whether the value, or the value that contains it, is unchanged.
    pub(super) fn is_unchanged(&self) -> bool {
        self.own.or(self.above).is_some_and(CorrelatedValue::is_same)
    }

    /// For the parts of `allOf`, whose violations count if the value itself is unchanged.
    pub(super) fn for_parts(&self) -> Self {
        Self {
            own: None,
            above: self.above,
        }
    }

    /// The schema of a field below the value, if its predecessor is known.
    pub(super) fn field(&self, name: &str) -> Option<&'a StructuralSchema> {
        self.own?.schema.member(name)
    }

    /// The schema of the items of the value, if its predecessor is known.
    pub(super) fn items(&self) -> Option<&'a StructuralSchema> {
        self.own?.schema.items.as_deref()
    }

    /// Whether the value is the whole object.
    pub(super) fn is_root(&self) -> bool {
        self.above.is_none()
    }

    /// For a value below this one.
    pub(super) fn below<'b>(&self, child: Option<&'b CorrelatedValue<'b>>) -> Ratchet<'b>
    where
        'a: 'b,
    {
        if self.own.is_none() {
            *self
        } else {
            Ratchet {
                own: child,
                above: self.own,
            }
        }
    }
}

/// Compares two values. As in upstream, a value with fields that the schema does not know counts as changed.
fn is_same(schema: &StructuralSchema, new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            let is_same_field = |(name, new): (&String, &Value)| {
                let Some(schema) = schema.member(name) else {
                    return false;
                };

                let Some(old) = old.get(name) else {
                    return false;
                };

                is_same(schema, new, old)
            };

            new.len() == old.len() && new.iter().all(is_same_field)
        }
        (Value::Array(items), Value::Array(others)) if matches!(schema.list, Some(ListKind::Map(_))) => {
            let keyed = ItemsByKey::new(schema.list.as_ref(), Some(old));
            let Some(schema) = &schema.items else { return false };

            items.len() == others.len()
                && items
                    .iter()
                    .all(|new| keyed.get(new).is_some_and(|old| is_same(schema, new, old)))
        }
        _ => new == old,
    }
}
