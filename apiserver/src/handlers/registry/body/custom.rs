//! Decodes the bodies of custom resources, which have no protobuf and must name their kind and version.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver`.

use super::{DecodedBody, ExpectedKind, parse, report, unhandled, unrecognized};
use crate::resources::encoding::negotiate::MediaFormat;
use crate::resources::request::options::FieldValidation;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use kinds::field::{self, FieldPath};
use kinds::tree;
use schema::{Tree, decode};

/// Media types of bodies.
const BODY_TYPES: &str = "application/json, application/yaml";

/// Decodes a body, removes unknown fields and sets defaults.
pub(super) fn decode(
    context: &RequestContext,
    expected: ExpectedKind<'_>,
    format: MediaFormat,
    bytes: &[u8],
    validation: FieldValidation,
) -> ApiResult<DecodedBody> {
    if format == MediaFormat::Protobuf {
        return Err(ApiError::UnsupportedMediaType(BODY_TYPES.to_owned()));
    }

    let (mut tree, duplicates) = parse(expected, format, bytes)?;

    for (name, word) in [("kind", "Kind"), ("apiVersion", "apiVersion")] {
        if tree::str_at(&tree, name).is_empty() {
            let why = format!(
                "Object '{word}' is missing in '{}'",
                String::from_utf8_lossy(bytes)
            );

            return Err(unrecognized(expected.kind, &why, bytes));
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
        .map_err(|error| unhandled(expected, expected.version, expected.kind, &error.to_string()))?;

    let duplicates = duplicates.into_iter().map(|found| match format {
        MediaFormat::Json => decode::duplicate_field(&found),
        _ => found,
    });

    let strict: Vec<String> = duplicates
        .chain(unknown.iter().map(|path| decode::unknown_field(path)))
        .collect();

    report(context, expected, validation, &strict)?;
    schema::default::apply(expected.schema, &mut tree)?;
    Ok(DecodedBody { tree })
}

/// Checks that an object has the kind and the version of its resource.
pub(crate) fn check_identity(expected: ExpectedKind<'_>, tree: &Tree) -> ApiResult<()> {
    let kind = tree::str_at(tree, "kind");
    let wanted = expected.api_version();
    let mut errors = Vec::new();

    for (name, wanted) in [("kind", expected.kind), ("apiVersion", wanted.as_str())] {
        let value = tree::str_at(tree, name);

        if value != wanted {
            errors.push(field::invalid(
                &FieldPath::new(name),
                value,
                format!("must be {wanted}"),
            ));
        }
    }

    if errors.is_empty() {
        return Ok(());
    }

    Err(ApiError::invalid(
        expected.group,
        kind,
        tree::str_at(tree, "metadata.name"),
        &errors,
    ))
}
