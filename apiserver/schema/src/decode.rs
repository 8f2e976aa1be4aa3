//! Decoding of JSON and YAML with Go's error messages, and conversion to the form that a schema requires.
//!
//! [`ordinary`] decodes most request bodies in one pass, and [`complete`] does the same for the result of a patch. The general
//! steps [`json`], [`yaml`] and [`conform`] handle everything else, and [`typed`] reports their errors in the order of the text.
//!
//! Upstream: `k8s.io/apimachinery/pkg/runtime/serializer/json`, `sigs.k8s.io/json`.

mod conform;
pub(crate) mod custom;
mod empties;
mod leaf;
pub(crate) mod one_pass;
mod order;
mod position;
mod scan;
mod yaml;

use std::fmt;
use std::sync::LazyLock;

use crate::Tree;
use crate::budget::{TreeBudget, TreeLimitError};
use crate::default::DefaultsError;
use crate::go::quote;
use crate::node::Schema;

pub use empties::EmptyCollections;
pub use one_pass::ConformedObject;
use one_pass::DefaultsMode;
pub use yaml::YamlNumbers;
pub use yaml::file::{YamlFileError, yaml_file};

/// The format of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodySyntax {
    /// JSON.
    Json,
    /// YAML 1.1 with upstream's rules.
    Yaml,
}

/// The reason why a body cannot be decoded. The messages are upstream's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The body is not JSON (`unexpected end of JSON input`) or not YAML (`yaml: line 2: …`).
    #[error("{0}")]
    Syntax(String),
    /// The body is well formed, but a value does not have the type of its field.
    #[error(transparent)]
    Type(#[from] TypeError),
}

/// A value that Go's decoder refuses. The messages are Go's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TypeError {
    /// A JSON value has another type than its field.
    #[error("json: cannot unmarshal {value} into {} of type {go}", if place.is_empty() { "Go value".to_owned() } else { format!("Go struct field {place}") })]
    Mismatch {
        /// The value in the body.
        value: MismatchedValue,
        /// The struct and the fields (`DeploymentSpec.spec.replicas`), or empty for the root.
        place: String,
        /// The expected Go type.
        go: String,
        /// Go's kinds of the untyped value and of the expected type (`map`, `slice`).
        kinds: (&'static str, &'static str),
    },
    /// A value with a custom encoding (quantity, time, base64) cannot be parsed.
    #[error("{0}")]
    Value(String),
    /// The fields that Go always prints make the object too large.
    #[error("the fields that are not set would add {0}")]
    TooLarge(TreeLimitError),
}

/// A value of the wrong type, as Go's message describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MismatchedValue {
    /// The name of its JSON type: `string`.
    OfType(&'static str),
    /// The text of a number that does not fit a numeric field: `number 1.5`.
    Number(String),
}

impl fmt::Display for MismatchedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OfType(name) => f.write_str(name),
            Self::Number(text) => write!(f, "number {text}"),
        }
    }
}

/// A decoded body, with the errors of strict decoding.
#[derive(Debug, Clone, PartialEq)]
pub struct DecodedTree {
    /// The tree after [`conform`].
    pub tree: Tree,
    /// The errors of strict decoding in upstream's order and wording: `unknown field "spec.foo"`, `duplicate field
    /// "data.a"`, or `yaml: unmarshal errors:…`.
    pub strict: Vec<String>,
}

/// What [`complete`] has removed from a tree.
#[derive(Debug)]
pub struct RemovedFields {
    /// The paths of the unknown fields, as [`conform`] returns them.
    pub unknown: Vec<String>,
    /// The empty lists and maps that were left out.
    pub empties: EmptyCollections,
}

/// The reason why [`complete`] refuses a tree.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompleteError {
    /// The tree cannot be conformed.
    #[error(transparent)]
    Type(#[from] TypeError),
    /// The defaults of a custom resource are too large.
    #[error(transparent)]
    Defaults(#[from] DefaultsError),
}

/// Reads the JSON of a built-in kind, conforms it and sets the defaults of the schema. Returns `None` if anything is unusual,
/// such as an error or an unknown field; the general steps then have the result or the error.
pub fn ordinary(schema: &Schema, bytes: &[u8]) -> Option<ConformedObject> {
    one_pass::json::read(Some(schema), bytes)
}

/// Notes the [`EmptyCollections`] of a changed object, conforms it and sets the defaults of the schema. Maps that it shares with `old`
/// are neither visited nor copied, so `old` must be conformed and have its defaults, or be null.
pub fn complete(schema: &Schema, tree: &mut Tree, old: &Tree) -> Result<RemovedFields, CompleteError> {
    if schema.custom.is_none()
        && let Some(ordinary) = one_pass::tree::read(schema, tree, old, DefaultsMode::Set)
    {
        *tree = ordinary.tree;

        return Ok(RemovedFields {
            unknown: Vec::new(),
            empties: ordinary.empties,
        });
    }

    let empties = EmptyCollections::of(schema, tree);
    let unknown = conform_in_place(schema, tree, old)?;
    crate::default::apply(schema, tree)?;
    Ok(RemovedFields { unknown, empties })
}

/// Like [`conform`], with the treatment of `old` that [`complete`] has.
pub fn conform_changes(schema: &Schema, tree: &mut Tree, old: &Tree) -> Result<Vec<String>, TypeError> {
    if schema.custom.is_none()
        && let Some(ordinary) = one_pass::tree::read(schema, tree, old, DefaultsMode::Leave)
    {
        *tree = ordinary.tree;
        return Ok(Vec::new());
    }

    conform_in_place(schema, tree, old)
}

/// Decodes a body for a schema.
pub fn typed(schema: &Schema, syntax: BodySyntax, bytes: &[u8]) -> Result<DecodedTree, DecodeError> {
    let (mut tree, duplicates) = match syntax {
        BodySyntax::Json => json(bytes)?,
        BodySyntax::Yaml => yaml(bytes)?,
    };

    let mut conformer = conform::Conformer::default();
    conformer.value(schema, &mut tree, None);

    if let Some(error @ TypeError::TooLarge(_)) = conformer.error {
        return Err(error.into());
    }

    let clean = duplicates.is_empty() && conformer.error.is_none() && conformer.unknown.len() < 2;

    if syntax == BodySyntax::Json && !clean {
        // Go reports errors in the order of the text. The tree is sorted, so that the text has to be read again.
        let strict = order::strict(schema, bytes)?;
        return Ok(DecodedTree { tree, strict });
    }

    if let Some(error) = conformer.error {
        return Err(error.into());
    }

    let unknown = conformer.unknown.into_iter().map(|path| unknown_field(&path));

    Ok(DecodedTree {
        tree,
        strict: duplicates.into_iter().chain(unknown).collect(),
    })
}

/// Reads JSON within [`crate::budget::DOCUMENT`]. Also returns the paths of the first duplicate fields (`data.a`), where the last
/// value is used.
pub fn json(bytes: &[u8]) -> Result<(Tree, Vec<String>), DecodeError> {
    match one_pass::json::read(None, bytes) {
        Some(ordinary) => Ok((ordinary.tree, Vec::new())),
        None => scan::read(bytes).map_err(DecodeError::Syntax),
    }
}

/// Reads the first document of a YAML text. If there are duplicate keys, the last value is used, and the list contains
/// one error for all of them (`yaml: unmarshal errors:\n  line 7: key "k" already set in map`).
pub fn yaml(bytes: &[u8]) -> Result<(Tree, Vec<String>), DecodeError> {
    yaml::read(bytes).map_err(DecodeError::Syntax)
}

/// The warnings that stand for one error of strict decoding. That of [`yaml`] has a line for each duplicate key.
pub fn warnings(strict: &str) -> impl Iterator<Item = &str> {
    strict
        .strip_prefix(yaml::DUPLICATES)
        .unwrap_or(strict)
        .lines()
        .map(str::trim)
}

/// Converts a tree to what Go prints after decoding it into a typed object: unknown fields and nulls are removed, zero
/// values are kept or left out as the field requires, and quantities, times and base64 are in canonical form.
///
/// Returns the paths of the unknown fields in ascending order (`spec.containers[0].foo`). Unlike in Go, an empty list
/// `metadata.managedFields` remains, because it asks [`crate::fields::update_managers`] to stop tracking the object's
/// managers.
pub fn conform(schema: &Schema, tree: &mut Tree) -> Result<Vec<String>, TypeError> {
    conform_in_place(schema, tree, &Tree::Null)
}

fn conform_in_place(schema: &Schema, tree: &mut Tree, old: &Tree) -> Result<Vec<String>, TypeError> {
    if let Some(structural) = &schema.custom {
        return custom::conform(structural, tree, old);
    }

    let mut conformer = conform::Conformer::default();
    conformer.value(schema, tree, None);

    match conformer.error {
        Some(error) => Err(error),
        None => Ok(conformer.unknown),
    }
}

static OBJECT_META: LazyLock<&Schema> =
    LazyLock::new(|| crate::definition(crate::node::OBJECT_META).expect("the tables contain it"));

/// Converts the metadata of an object whose other fields have no Go type. Returns the paths of the unknown fields
/// (`metadata.foo`).
fn metadata(tree: &mut Tree, growth: &mut TreeBudget) -> Result<Vec<String>, TypeError> {
    let mut conformer = conform::Conformer {
        growth: growth.clone(),
        ..Default::default()
    };

    let place = position::TypedPath {
        parent: None,
        step: scan::PathStep::Key("metadata"),
        owner: None,
    };

    conformer.value(&OBJECT_META, tree, Some(&place));
    *growth = conformer.growth;

    match conformer.error {
        Some(error) => Err(error),
        None => Ok(conformer.unknown),
    }
}

/// Returns what Go prints for an object without any values, which is the old object of a create.
pub fn zero(schema: &Schema) -> Tree {
    conform::zero(schema)
}

/// Returns `apiVersion` and `kind` of a body, which are empty if missing. The error is the text that upstream prints
/// after `json parse error: `.
pub fn type_meta(tree: &Tree) -> Result<(&str, &str), TypeError> {
    const GO: &str = r#"struct { APIVersion string "json:\"apiVersion,omitempty\""; Kind string "json:\"kind,omitempty\"" }"#;

    let mismatch = |tree: &Tree, place: &str, go: &str| TypeError::Mismatch {
        value: MismatchedValue::OfType(json_type(tree)),
        place: place.to_owned(),
        go: go.to_owned(),
        kinds: ("", ""),
    };

    let object = match tree {
        Tree::Null => return Ok(("", "")),
        Tree::Object(object) => object,
        other => return Err(mismatch(other, "", GO)),
    };

    let text = |name: &str| match object.get(name) {
        None | Some(Tree::Null) => Ok(""),
        Some(Tree::String(text)) => Ok(text.as_str()),
        Some(other) => Err(mismatch(other, &format!(".{name}"), "string")),
    };

    Ok((text("apiVersion")?, text("kind")?))
}

/// Returns the name of a JSON value's type in Go's error messages.
pub(crate) fn json_type(tree: &Tree) -> &'static str {
    match tree {
        Tree::Null => "null",
        Tree::Bool(_) => "bool",
        Tree::Number(_) => "number",
        Tree::String(_) => "string",
        Tree::Array(_) => "array",
        Tree::Object(_) => "object",
    }
}

/// Returns Go's kind of the untyped value that a tree is decoded to.
pub(crate) fn go_kind(tree: &Tree) -> &'static str {
    match tree {
        Tree::Null => "invalid",
        Tree::Bool(_) => "bool",
        Tree::Number(number) if number.is_f64() => "float64",
        Tree::Number(_) => "int64",
        Tree::String(_) => "string",
        Tree::Array(_) => "slice",
        Tree::Object(_) => "map",
    }
}

/// Returns the strict decoding error for a field that is not in the schema.
pub fn unknown_field(path: &str) -> String {
    format!("unknown field {}", quote(path))
}

/// Returns the strict decoding error for a field that occurs twice.
pub fn duplicate_field(path: &str) -> String {
    format!("duplicate field {}", quote(path))
}

#[cfg(test)]
mod tests;
