//! Lists: parts of JSON values, or created by an expression.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use json_tree::Value as Tree;

use super::CelValue;
use crate::error::EvalError;
use crate::reading;
use crate::release::CelRelease;
use crate::types::schema::{DeclType, ListSemantics};

/// A list.
#[derive(Debug, Clone)]
pub struct ListValue<'a> {
    items: ListItems<'a>,
    kind: &'a ListSemantics,
}

#[derive(Debug, Clone)]
enum ListItems<'a> {
    Json(&'a [Tree], Option<&'a DeclType>),
    Shared(Arc<Vec<CelValue<'a>>>),
}

impl<'a> From<Vec<CelValue<'a>>> for ListValue<'a> {
    fn from(items: Vec<CelValue<'a>>) -> Self {
        Self {
            items: ListItems::Shared(Arc::new(items)),
            kind: &ListSemantics::Atomic,
        }
    }
}

impl<'a> ListValue<'a> {
    pub(super) fn json(items: &'a [Tree], schema: Option<(&'a DeclType, &'a ListSemantics)>) -> Self {
        let kind = schema.map_or(&ListSemantics::Atomic, |(_, kind)| kind);

        Self {
            items: ListItems::Json(items, schema.map(|(item, _)| item)),
            kind,
        }
    }

    /// The number of elements.
    #[allow(clippy::len_without_is_empty, reason = "lists have no other use for it")]
    pub fn len(&self) -> usize {
        match &self.items {
            ListItems::Json(items, _) => items.len(),
            ListItems::Shared(items) => items.len(),
        }
    }

    /// Returns an element. Fails if it does not match its schema.
    pub fn get(&self, index: usize) -> Option<Result<CelValue<'a>, EvalError>> {
        match &self.items {
            ListItems::Json(items, None) => items.get(index).map(|item| Ok(CelValue::json(item))),
            ListItems::Json(items, Some(schema)) => {
                items.get(index).map(|item| CelValue::typed(item, schema))
            }
            ListItems::Shared(items) => items.get(index).cloned().map(Ok),
        }
    }

    /// Iterates over the elements.
    pub fn iter(&self) -> impl Iterator<Item = Result<CelValue<'a>, EvalError>> + '_ {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    /// The elements, if an expression has created the list. Those of a JSON value are not included.
    pub(crate) fn created(&self) -> &[CelValue<'a>] {
        match &self.items {
            ListItems::Shared(items) => items,
            ListItems::Json(..) => &[],
        }
    }

    /// Whether an expression has created the list, and no other value shares it.
    pub(crate) fn is_unique(&self) -> bool {
        matches!(&self.items, ListItems::Shared(items) if Arc::strong_count(items) == 1)
    }

    /// Returns all elements.
    pub(crate) fn to_vec(&self) -> Result<Vec<CelValue<'a>>, EvalError> {
        match &self.items {
            ListItems::Shared(items) => Ok(items.to_vec()),
            ListItems::Json(..) => self.iter().collect(),
        }
    }

    /// Appends the elements of another list. A set gets only those that it does not have, and an element of a list with keys
    /// replaces the one with the same keys.
    pub(crate) fn join(mut self, other: &Self) -> Result<Self, EvalError> {
        if other.len() == 0 {
            return Ok(self);
        }

        if self.len() == 0 && *self.kind == ListSemantics::Atomic {
            return Ok(other.clone());
        }

        let added = other.to_vec()?;
        let mut places = HashMap::new();

        if *self.kind != ListSemantics::Atomic {
            for (place, item) in self.iter().enumerate() {
                places.insert(self.identity(&item?)?, place);
            }
        }

        let kind = self.kind;
        let items = self.make_mut()?;

        for value in added {
            if *kind == ListSemantics::Atomic {
                items.push(value);
                continue;
            }

            match places.get(&identity(kind, &value)?) {
                Some(place) if matches!(kind, ListSemantics::Map(_)) => items[*place] = value,
                Some(_) => {}
                None => {
                    places.insert(identity(kind, &value)?, items.len());
                    items.push(value);
                }
            }
        }

        Ok(self)
    }

    /// Adds an element at the end.
    pub(crate) fn push(&mut self, item: CelValue<'a>) -> Result<(), EvalError> {
        self.make_mut()?.push(item);
        Ok(())
    }

    /// Returns the elements for a change. They are copied only if the list is used elsewhere.
    fn make_mut(&mut self) -> Result<&mut Vec<CelValue<'a>>, EvalError> {
        if let ListItems::Json(..) = self.items {
            self.items = ListItems::Shared(Arc::new(self.to_vec()?));
        }

        match &mut self.items {
            ListItems::Shared(items) => Ok(Arc::make_mut(items)),
            ListItems::Json(..) => Err(EvalError::NO_OVERLOAD),
        }
    }

    pub(super) fn equals(&self, other: &Self) -> Result<bool, EvalError> {
        if self.len() != other.len() {
            return Ok(false);
        }

        if *self.kind == ListSemantics::Atomic {
            for (left, right) in self.iter().zip(other.iter()) {
                // An error of a comparison counts as equal, as in upstream.
                if matches!(left?.equals(&right?), Ok(false)) {
                    return Ok(false);
                }
            }

            return Ok(true);
        }

        let mut items = HashMap::new();

        for item in self.iter() {
            let item = item?;
            items.insert(self.identity(&item)?, item);
        }

        let mut found = HashSet::new();

        for other in other.iter() {
            let other = other?;

            match items.get_key_value(&self.identity(&other)?) {
                Some((key, item)) if *self.kind == ListSemantics::Set || item.equals(&other)? => {
                    found.insert(key);
                }
                _ => return Ok(false),
            }
        }

        // Up to 1.36, a list that repeats one element is equal to every set of its length that has this element.
        Ok(found.len() == items.len() || !CelRelease::Preview.is_applied())
    }

    fn identity(&self, value: &CelValue<'_>) -> Result<String, EvalError> {
        identity(self.kind, value)
    }
}

/// Returns what identifies an element: its keys, or the whole element.
fn identity(kind: &ListSemantics, value: &CelValue<'_>) -> Result<String, EvalError> {
    let tree = value.to_json()?;
    reading::tree(&tree)?;

    Ok(match kind {
        ListSemantics::Map(keys) => keys
            .iter()
            .map(|key| format!("{},", tree[key.as_str()]))
            .collect(),
        _ => tree.to_string(),
    })
}
