//! Maps: JSON objects, maps created by an expression, and fields that the caller provides when they are used.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::{CelValue, StringValue};
use crate::error::EvalError;
use crate::reading;
use crate::types::schema::{DeclShape, DeclType, ObjectDecl};

type Json = json_tree::Map;

/// A map or an object.
#[derive(Debug, Clone)]
pub enum MapValue<'a> {
    /// A JSON object without a schema.
    Json(&'a Json),
    /// A JSON object with declared fields.
    Object(&'a Json, &'a ObjectDecl),
    /// A JSON object whose values have the same schema.
    Typed(&'a Json, &'a DeclType),
    /// A map that the expression created.
    Shared(Arc<BTreeMap<CelMapKey<'a>, CelValue<'a>>>),
    /// The attributes or capacities of a device by their domain. An unknown domain has an empty map.
    Domains(Arc<BTreeMap<CelMapKey<'a>, CelValue<'a>>>),
    /// Fields that the caller computes.
    Computed(&'a (dyn ComputedFields + 'a)),
}

/// Fields that the caller computes when an expression uses them, such as the variables of a policy.
pub trait ComputedFields: Sync {
    /// Returns the value of a field, or `None` if there is no such field.
    fn get(&self, name: &str) -> Option<Result<CelValue<'_>, EvalError>>;
}

impl fmt::Debug for dyn ComputedFields + '_ {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fields")
    }
}

/// A key of a map. Keys are ordered by value, so numbers of different types can be the same key.
#[derive(Debug, Clone)]
pub struct CelMapKey<'a>(CelValue<'a>);

impl<'a> CelMapKey<'a> {
    /// Returns `None` for values that cannot be keys.
    pub(crate) fn new(value: CelValue<'a>) -> Option<Self> {
        let is_number = matches!(value, CelValue::Double(number) if number.is_nan());
        (value.has_order() && !is_number).then_some(Self(value))
    }

    /// The key as a value.
    pub fn value(&self) -> &CelValue<'a> {
        &self.0
    }
}

impl Ord for CelMapKey<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |key: &Self| match key.0 {
            CelValue::Bool(_) => 0,
            CelValue::Int(_) | CelValue::Uint(_) | CelValue::Double(_) => 1,
            CelValue::String(_) => 2,
            CelValue::Bytes(_) => 3,
            CelValue::Timestamp(_) => 4,
            _ => 5,
        };

        self.0
            .order(&other.0)
            .unwrap_or_else(|_| rank(self).cmp(&rank(other)))
    }
}

impl PartialOrd for CelMapKey<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for CelMapKey<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for CelMapKey<'_> {}

impl<'a> MapValue<'a> {
    /// The number of entries.
    #[allow(clippy::len_without_is_empty, reason = "maps have no other use for it")]
    pub fn len(&self) -> usize {
        match self {
            Self::Json(json) | Self::Object(json, _) | Self::Typed(json, _) => json.len(),
            Self::Shared(entries) | Self::Domains(entries) => entries.len(),
            Self::Computed(_) => 1,
        }
    }

    /// Finds the value of a key. The fields of an object have the names that [`crate::escape`] returns, and a field with the
    /// value `null` counts as absent.
    pub fn get(&self, key: &CelValue<'a>) -> Result<Option<CelValue<'a>>, EvalError> {
        if let Self::Shared(entries) = self {
            let key = CelMapKey::new(key.clone());
            return Ok(key.and_then(|key| entries.get(&key).cloned()));
        }

        let CelValue::String(name) = key else {
            return if matches!(self, Self::Json(_)) {
                Ok(None)
            } else {
                Err(EvalError::NO_OVERLOAD)
            };
        };

        self.field(name)
    }

    /// Whether the map has an entry with this key.
    pub(crate) fn contains(&self, key: &CelValue<'a>) -> Result<bool, EvalError> {
        match self {
            Self::Domains(entries) => Self::Shared(Arc::clone(entries)).contains(key),
            _ => Ok(self.get(key)?.is_some()),
        }
    }

    /// Finds the value of a text key.
    pub fn field(&self, name: &str) -> Result<Option<CelValue<'a>>, EvalError> {
        match self {
            Self::Json(json) => Ok(json.get(name).map(CelValue::json)),
            Self::Typed(json, schema) => json
                .get(name)
                .map(|tree| CelValue::typed(tree, schema))
                .transpose(),
            Self::Object(json, object) => {
                let Some(field) = object.field(name) else {
                    return Ok(None);
                };

                let tree = json.get(&field.key).filter(|tree| !tree.is_null());
                tree.map(|tree| CelValue::typed(tree, &field.schema)).transpose()
            }
            Self::Shared(_) => self.get(&CelValue::text(name)),
            Self::Domains(entries) => {
                let known = entries.get(&CelMapKey(CelValue::text(name))).cloned();

                Ok(Some(
                    known.unwrap_or_else(|| CelValue::Map(Self::Shared(Arc::default()))),
                ))
            }
            Self::Computed(fields) => fields.get(name).transpose(),
        }
    }

    /// Returns all keys in a fixed order.
    pub(crate) fn keys(&self) -> Vec<CelValue<'a>> {
        let borrowed = |name: &'a str| CelValue::String(StringValue::Borrowed(name));

        match self {
            Self::Json(json) | Self::Typed(json, _) => json.keys().map(|key| borrowed(key)).collect(),
            Self::Object(json, object) => json
                .keys()
                .filter_map(|key| object.field_of_key(key))
                .map(|(name, _)| borrowed(name))
                .collect(),
            Self::Shared(entries) | Self::Domains(entries) => {
                entries.keys().map(|key| key.0.clone()).collect()
            }
            Self::Computed(_) => Vec::new(),
        }
    }

    /// Returns all entries. A value fails if it does not match its schema.
    pub fn entries(&self) -> impl Iterator<Item = (CelValue<'a>, Result<CelValue<'a>, EvalError>)> + '_ {
        self.keys().into_iter().map(|key| {
            let value = self.get(&key).map(|value| value.unwrap_or(CelValue::Null));
            (key, value)
        })
    }

    /// Adds an entry. The map is copied only if it is used elsewhere.
    pub(crate) fn insert(self, key: CelValue<'a>, value: CelValue<'a>) -> Result<Self, EvalError> {
        let exists = || EvalError::new(format!("insert failed: key {key} already exists"));

        let mut entries = match self {
            Self::Shared(entries) => entries,
            other => Arc::new(collect(other.entries())?),
        };

        let new = CelMapKey::new(key.clone()).ok_or_else(|| not_a_key(&key))?;

        if entries.contains_key(&new) {
            return Err(exists());
        }

        Arc::make_mut(&mut entries).insert(new, value);
        Ok(Self::Shared(entries))
    }

    pub(super) fn equals(&self, other: &Self) -> Result<bool, EvalError> {
        if self.len() != other.len() {
            return Ok(false);
        }

        reading::values(self.len())?;

        for key in self.keys() {
            match (self.get(&key)?, other.get(&key)?) {
                // An error of a comparison counts as equal, as in upstream.
                (Some(value), Some(other)) if !matches!(value.equals(&other), Ok(false)) => {}
                (None, None) => {}
                _ => return Ok(false),
            }
        }

        // Fields without a declaration are compared as JSON.
        match (self, other) {
            (Self::Object(left, object), Self::Object(right, _)) => {
                let hidden = left.iter().filter(|(key, _)| object.field_of_key(key).is_none());

                for (key, value) in hidden {
                    reading::tree(value)?;

                    if right.get(key).is_some_and(|other| other != value) {
                        return Ok(false);
                    }
                }

                Ok(true)
            }
            _ => Ok(true),
        }
    }
}

/// Creates a map from entries. A later entry replaces an earlier one with the same key.
pub(crate) fn collect<'a>(
    entries: impl Iterator<Item = (CelValue<'a>, Result<CelValue<'a>, EvalError>)>,
) -> Result<BTreeMap<CelMapKey<'a>, CelValue<'a>>, EvalError> {
    entries
        .map(|(key, value)| {
            let wrong = not_a_key(&key);
            Ok((CelMapKey::new(key).ok_or(wrong)?, value?))
        })
        .collect()
}

fn not_a_key(value: &CelValue<'_>) -> EvalError {
    EvalError::new(format!(
        "a value of type {} cannot be the key of a map",
        value.type_name()
    ))
}

/// Reads a JSON object as its schema says.
pub(super) fn typed<'a>(json: &'a Json, schema: &'a DeclType) -> MapValue<'a> {
    match &schema.shape {
        DeclShape::Object(object) => MapValue::Object(json, object),
        DeclShape::Map(value) => MapValue::Typed(json, value),
        _ => MapValue::Json(json),
    }
}
