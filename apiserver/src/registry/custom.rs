//! Where requests for custom resources differ from those for built-in kinds: decoding of bodies, media types and field
//! selectors.
//!
//! Import circle with `registry::list`: both kinds of field selectors read the metadata fields with one function.

use super::body::{self, Decoded, Expected};
use super::list::field_value;
use crate::catalog::Kind;
use crate::context::Context;
use crate::encoding::negotiate::Format;
use crate::request::options::FieldValidation;
use crate::status::{ApiError, ApiResult};
use crate::storage::codec::Codec;
use kinds::field::{self, Path};
use kinds::tree;
use mvcc::Entry;
use schema::selectors::fields::Selector;
use schema::{Tree, decode};

/// Media types of patches, in the order of error messages.
pub(super) const PATCH_TYPES: &str =
    "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";
/// Media types of bodies.
const BODY_TYPES: &str = "application/json, application/yaml";

/// Decodes a body, removes unknown fields and sets defaults.
pub(super) fn decode(
    context: &Context,
    expected: Expected<'_>,
    format: Format,
    bytes: &[u8],
    validation: FieldValidation,
) -> ApiResult<Decoded> {
    if format == Format::Protobuf {
        return Err(ApiError::UnsupportedMediaType(BODY_TYPES.to_owned()));
    }
    let (mut tree, duplicates) = body::parse(expected, format, bytes)?;
    for (name, word) in [("kind", "Kind"), ("apiVersion", "apiVersion")] {
        if tree::str_at(&tree, name).is_empty() {
            let why = format!("Object '{word}' is missing in '{}'", String::from_utf8_lossy(bytes));
            return Err(body::unrecognized(expected.kind, &why, bytes));
        }
    }
    let version = tree::str_at(&tree, "apiVersion");
    if version != expected.api_version() {
        return Err(ApiError::BadRequest(format!(
            "the API version in the data ({version}) does not match the expected API version ({})",
            expected.api_version()
        )));
    }
    check_identity(expected, &tree)?;
    let unknown = decode::conform(expected.schema, &mut tree)
        .map_err(|error| body::unhandled(expected, expected.version, expected.kind, &error.to_string()))?;
    let duplicates = duplicates.into_iter().map(|found| match format {
        Format::Json => decode::duplicate_field(&found),
        _ => found,
    });
    let strict: Vec<String> =
        duplicates.chain(unknown.iter().map(|path| decode::unknown_field(path))).collect();
    body::report(context, expected, validation, &strict)?;
    schema::default::apply(expected.schema, &mut tree)?;
    Ok(Decoded { tree })
}

/// Checks that an object has the kind and the version of its resource.
pub(super) fn check_identity(expected: Expected<'_>, tree: &Tree) -> ApiResult<()> {
    let kind = tree::str_at(tree, "kind");
    let wanted = expected.api_version();
    let mut errors = Vec::new();
    for (name, wanted) in [("kind", expected.kind), ("apiVersion", wanted.as_str())] {
        let value = tree::str_at(tree, name);
        if value != wanted {
            errors.push(field::invalid(&Path::new(name), value, format!("must be {wanted}")));
        }
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid(expected.group, kind, tree::str_at(tree, "metadata.name"), &errors))
}

/// Refuses new objects while the definition of their resource is being deleted.
pub(super) fn check_may_create(kind: &Kind, tree: &Tree) -> ApiResult<()> {
    if !kind.custom.as_ref().is_some_and(|custom| custom.definition.terminating) {
        return Ok(());
    }
    let text = "create not allowed while custom resource definition is terminating";
    Err(ApiError::forbidden(&kind.group_resource, tree::str_at(tree, "metadata.name"), text))
}

/// Whether an object has the selected fields. An object that was stored before a field became selectable is decoded.
pub(super) fn matches(codec: &Codec, kind: &Kind, entry: &Entry, selector: &Selector) -> bool {
    let Some(custom) = &kind.custom else { return false };
    let mut decoded: Option<Tree> = None;
    selector.terms.iter().all(|term| {
        let stored = custom.indexed(&term.field).and_then(|name| entry.object.attribute(name));
        let value = match field_value(entry, &term.field).filter(|_| term.field.starts_with("metadata.")) {
            Some(value) => value.to_owned(),
            None => match stored {
                Some(value) => value.to_string(),
                None => {
                    let read = || codec.tree(kind, entry, entry.revision).unwrap_or_default();
                    custom.field(&term.field, decoded.get_or_insert_with(read))
                }
            },
        };
        (value == term.value) == term.equal
    })
}
