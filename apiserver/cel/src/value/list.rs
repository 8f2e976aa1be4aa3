//! Lists: parts of JSON values, or created by an expression.

use std::collections::HashMap;
use std::sync::Arc;

use json_tree::Value as Tree;

use super::Value;
use crate::error::Error;
use crate::reading;
use crate::types::schema::{ListKind, Schema};

/// A list.
#[derive(Debug, Clone)]
pub struct List<'a> {
    items: Items<'a>,
    kind: &'a ListKind,
}

#[derive(Debug, Clone)]
enum Items<'a> {
    Json(&'a [Tree], Option<&'a Schema>),
    Shared(Arc<Vec<Value<'a>>>),
}

impl<'a> From<Vec<Value<'a>>> for List<'a> {
    fn from(items: Vec<Value<'a>>) -> Self {
        Self { items: Items::Shared(Arc::new(items)), kind: &ListKind::Atomic }
    }
}

impl<'a> List<'a> {
    pub(super) fn json(items: &'a [Tree], schema: Option<(&'a Schema, &'a ListKind)>) -> Self {
        let kind = schema.map_or(&ListKind::Atomic, |(_, kind)| kind);
        Self { items: Items::Json(items, schema.map(|(item, _)| item)), kind }
    }

    /// The number of elements.
    #[allow(clippy::len_without_is_empty, reason = "lists have no other use for it")]
    pub fn len(&self) -> usize {
        match &self.items {
            Items::Json(items, _) => items.len(),
            Items::Shared(items) => items.len(),
        }
    }

    /// Returns an element. Fails if it does not match its schema.
    pub fn get(&self, index: usize) -> Option<Result<Value<'a>, Error>> {
        match &self.items {
            Items::Json(items, None) => items.get(index).map(|item| Ok(Value::json(item))),
            Items::Json(items, Some(schema)) => items.get(index).map(|item| Value::typed(item, schema)),
            Items::Shared(items) => items.get(index).cloned().map(Ok),
        }
    }

    /// Iterates over the elements.
    pub fn iter(&self) -> impl Iterator<Item = Result<Value<'a>, Error>> + '_ {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    /// The elements, if an expression has created the list. Those of a JSON value are not included.
    pub(crate) fn created(&self) -> &[Value<'a>] {
        match &self.items {
            Items::Shared(items) => items,
            Items::Json(..) => &[],
        }
    }

    /// Whether an expression has created the list, and no other value shares it.
    pub(crate) fn is_unique(&self) -> bool {
        matches!(&self.items, Items::Shared(items) if Arc::strong_count(items) == 1)
    }

    /// Returns all elements.
    pub(crate) fn to_vec(&self) -> Result<Vec<Value<'a>>, Error> {
        match &self.items {
            Items::Shared(items) => Ok(items.to_vec()),
            Items::Json(..) => self.iter().collect(),
        }
    }

    /// Appends the elements of another list. A set gets only those that it does not have, and an element of a list with keys
    /// replaces the one with the same keys.
    pub(crate) fn join(mut self, other: &Self) -> Result<Self, Error> {
        if other.len() == 0 {
            return Ok(self);
        }
        if self.len() == 0 && *self.kind == ListKind::Atomic {
            return Ok(other.clone());
        }
        let added = other.to_vec()?;
        let mut places = HashMap::new();
        if *self.kind != ListKind::Atomic {
            for (place, item) in self.iter().enumerate() {
                places.insert(self.identity(&item?)?, place);
            }
        }
        let kind = self.kind;
        let items = self.make_mut()?;
        for value in added {
            if *kind == ListKind::Atomic {
                items.push(value);
                continue;
            }
            match places.get(&identity(kind, &value)?) {
                Some(place) if matches!(kind, ListKind::Map(_)) => items[*place] = value,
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
    pub(crate) fn push(&mut self, item: Value<'a>) -> Result<(), Error> {
        self.make_mut()?.push(item);
        Ok(())
    }

    /// Returns the elements for a change. They are copied only if the list is used elsewhere.
    fn make_mut(&mut self) -> Result<&mut Vec<Value<'a>>, Error> {
        if let Items::Json(..) = self.items {
            self.items = Items::Shared(Arc::new(self.to_vec()?));
        }
        match &mut self.items {
            Items::Shared(items) => Ok(Arc::make_mut(items)),
            Items::Json(..) => Err(Error::NO_OVERLOAD),
        }
    }

    pub(super) fn equals(&self, other: &Self) -> Result<bool, Error> {
        if self.len() != other.len() {
            return Ok(false);
        }
        if *self.kind == ListKind::Atomic {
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
        for other in other.iter() {
            let other = other?;
            match items.get(&self.identity(&other)?) {
                Some(item) if *self.kind == ListKind::Set || item.equals(&other)? => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    fn identity(&self, value: &Value<'_>) -> Result<String, Error> {
        identity(self.kind, value)
    }
}

/// Returns what identifies an element: its keys, or the whole element.
fn identity(kind: &ListKind, value: &Value<'_>) -> Result<String, Error> {
    let tree = value.to_json()?;
    reading::tree(&tree)?;
    Ok(match kind {
        ListKind::Map(keys) => keys.iter().map(|key| format!("{},", tree[key.as_str()])).collect(),
        _ => tree.to_string(),
    })
}
