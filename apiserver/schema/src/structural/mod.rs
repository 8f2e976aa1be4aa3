//! Structural schemas: the part of OpenAPI v3 that describes custom resources.
//!
//! An object of a custom resource has no Go type. Its fields are removed, filled in and validated by the schema of its
//! definition:
//!
//! ```text
//! body -> decode::conform (metadata, unknown fields, nulls) -> default -> validated by the crate `kinds` -> stored
//! stored -> revive (the same for a schema that has changed since) -> served
//! ```
//!
//! [`crate::Schema::from_structural`] derives the form in which field ownership tracks the object.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/schema`.

mod defaults;
mod pattern;
mod prune;
mod read;

use crate::ListKind;
use crate::Tree;
use crate::budget::{GROWTH, TreeBudget, TreeLimitError, TreeSize};

pub use pattern::{LazyPattern, MatchError};

/// A schema, or a part of one.
#[derive(Debug, Default)]
pub struct StructuralSchema {
    /// The type of the value. Parts of schemas in `allOf` and the like have none.
    pub ty: Option<JsonType>,
    /// Whether the value can be null.
    pub nullable: bool,
    /// Whether the value is a whole number or a string.
    pub int_or_string: bool,
    /// Whether fields that the schema does not name are kept.
    pub preserve_unknown: bool,
    /// Whether the value is an object with kind, apiVersion and metadata.
    pub embedded: bool,
    /// Whether an object is owned and replaced as a whole.
    pub atomic: bool,
    /// The identity of list items.
    pub list: Option<ListKind>,
    /// The value of a missing field.
    pub default: Option<Tree>,
    /// The schema of list items.
    pub items: Option<Box<StructuralSchema>>,
    /// The named fields in ascending order.
    pub properties: Vec<(Box<str>, StructuralSchema)>,
    /// The rule for fields that are not among the properties.
    pub additional: AdditionalProperties,
    /// The conditions on the value.
    pub checks: Option<Box<ValueValidation>>,
    /// Whether this schema or one below it has `x-kubernetes-validations`.
    pub has_rules: bool,
    /// Whether this schema or one below it describes an embedded object.
    pub holds_embedded: bool,
    /// Whether this schema or one below it describes a list whose items have an identity.
    pub holds_identities: bool,
    /// Whether a schema below this one has a default.
    holds_defaults: bool,
    /// The positions of the properties that have a default. Each object visits only these.
    defaulted: Vec<usize>,
}

/// A type of JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of JSON schemas")]
pub enum JsonType {
    Array,
    Boolean,
    Integer,
    Number,
    Object,
    String,
}

/// The rule for the fields of an object that are not among its properties (`additionalProperties`).
#[derive(Debug, Default)]
pub enum AdditionalProperties {
    /// Such fields are unknown.
    #[default]
    Absent,
    /// Whether such fields are allowed.
    Allowed(bool),
    /// Such fields have this schema.
    Schema(Box<StructuralSchema>),
}

/// Conditions on a value.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "the names are those of JSON schemas")]
pub struct ValueValidation {
    pub format: Box<str>,
    pub values: Vec<Tree>,
    /// The size of `values`.
    pub values_size: TreeSize,
    pub minimum: Option<f64>,
    pub exclusive_minimum: bool,
    pub maximum: Option<f64>,
    pub exclusive_maximum: bool,
    pub multiple_of: Option<f64>,
    pub min_length: Option<i64>,
    pub max_length: Option<i64>,
    pub pattern: Option<LazyPattern>,
    pub min_items: Option<i64>,
    pub max_items: Option<i64>,
    pub min_properties: Option<i64>,
    pub max_properties: Option<i64>,
    pub required: Vec<Box<str>>,
    pub all_of: Vec<StructuralSchema>,
    pub any_of: Vec<StructuralSchema>,
    pub one_of: Vec<StructuralSchema>,
    pub not: Option<StructuralSchema>,
}

impl JsonType {
    /// The name in schemas.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Array => "array",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Object => "object",
            Self::String => "string",
        }
    }

    /// The type with this name.
    pub fn parse(name: &str) -> Option<Self> {
        let all = [
            Self::Array,
            Self::Boolean,
            Self::Integer,
            Self::Number,
            Self::Object,
            Self::String,
        ];

        all.into_iter().find(|ty| ty.as_str() == name)
    }
}

impl AdditionalProperties {
    /// The schema of the fields, if they have one.
    pub fn schema(&self) -> Option<&StructuralSchema> {
        match self {
            Self::Schema(schema) => Some(schema),
            _ => None,
        }
    }
}

impl StructuralSchema {
    /// The schema of a named field.
    pub fn property(&self, name: &str) -> Option<&StructuralSchema> {
        /// Up to this number, comparing the lengths first is faster than a binary search.
        const FEW: usize = 24;

        if self.properties.len() <= FEW {
            return self
                .properties
                .iter()
                .find(|(key, _)| **key == *name)
                .map(|(_, schema)| schema);
        }

        self.properties
            .binary_search_by(|(key, _)| (**key).cmp(name))
            .ok()
            .map(|at| &self.properties[at].1)
    }

    /// The schema of any field.
    pub fn member(&self, name: &str) -> Option<&StructuralSchema> {
        self.property(name).or_else(|| self.additional.schema())
    }

    /// The schema at a path of field names.
    pub fn at(&self, path: &[&str]) -> Option<&StructuralSchema> {
        path.iter().try_fold(self, |schema, name| schema.member(name))
    }

    /// Sets missing fields to their defaults. If these exceed [`GROWTH`], none is set.
    pub fn add_defaults(&self, tree: &mut Tree) -> Result<(), TreeLimitError> {
        if defaults::are_missing(self, tree) {
            defaults::measure(self, tree, 0, &mut TreeBudget::new(GROWTH))?;
            defaults::apply(self, tree);
        }

        Ok(())
    }

    /// Converts an object that was stored under an earlier schema. Its metadata was checked when it was written.
    pub fn revive(&self, tree: &mut Tree) {
        self.fit(tree);

        // An object for which later defaults are too large is served without them. It can be read, corrected and deleted.
        let _ = self.add_defaults(tree);
    }

    /// Prunes an object of another version to the fields of this version.
    pub fn fit(&self, tree: &mut Tree) {
        self.prune(tree);
    }

    /// Like [`Self::fit`], but keeps nulls.
    pub fn remove_unknown(&self, tree: &mut Tree) {
        prune::root(self, tree);
    }

    /// Removes unknown fields and nulls without a meaning. Returns the paths of the unknown fields.
    pub(crate) fn prune(&self, tree: &mut Tree) -> Vec<String> {
        let unknown = prune::root(self, tree);

        if prune::has_nulls(self, tree) {
            prune::nulls(self, tree);
        }

        unknown
    }

    /// Whether a value has no fields that the schema does not name.
    pub fn is_pruned(&self, tree: &Tree) -> bool {
        let mut pruned = tree.clone();
        prune::value(self, &mut pruned).is_empty()
    }
}

#[cfg(test)]
mod tests;
