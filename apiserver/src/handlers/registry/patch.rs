//! JSON patch, merge patch and strategic merge patch. The patched object is then stored like the body of a
//! PUT. Server-side apply is in the module `apply`.

use super::body::{ExpectedKind, custom, json_type};
use super::update::{self, UpdatedObject};
use super::{apply, create};
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::negotiate::{self, PatchType};
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::request::options::{FieldValidation, WriteOptions, WriteVerb};
use crate::resources::status::{ApiError, ApiResult, StatusCause};
use crate::state::context::RequestContext;
use bytes::Bytes;
use kinds::Subresource;
use schema::decode::{CompleteError, RemovedFields};
use schema::patch::{self, PatchError};
use schema::{Schema, Tree, decode};
use std::sync::Arc;

/// Patches the object in the request path.
pub(super) async fn patch(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    sub: Subresource,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    let accepted = context.accept_object()?;
    let patch_type = negotiate::patch_type(context.content_type())?;
    let options = WriteOptions::parse(&context.query, WriteVerb::Patch(patch_type))?;

    if patch_type == PatchType::Apply {
        let written = Box::pin(apply::apply(context, kind, sub, &options, &bytes)).await?;
        return context.show_written(kind, accepted, &written);
    }

    let patch = ParsedPatch::read(patch_type, &bytes)?;

    let written = update::apply(context, kind, sub, &options, |old| {
        let complete = if update::is_read_complete(kind) {
            old
        } else {
            &Tree::Null
        };

        let mut wanted = patch.apply(context, ExpectedKind::of(kind), old, complete, options.validation)?;
        update::set_defaults(context, kind, sub, &options, &mut wanted);
        update::check_name(context, &wanted)?;
        create::check_namespace(context, kind, &mut wanted)?;
        Ok(UpdatedObject::from_patch(wanted, old))
    })
    .await?;

    context.show_written(kind, accepted, &written)
}

/// A patch body, parsed once and applied again if the object changes meanwhile.
pub(super) struct ParsedPatch {
    patch_type: PatchType,
    tree: Tree,
    strict: Vec<String>,
}

impl ParsedPatch {
    /// Parses a patch body.
    pub(super) fn read(patch_type: PatchType, bytes: &[u8]) -> ApiResult<Self> {
        let prefix = if patch_type == PatchType::Strategic {
            ""
        } else {
            "error decoding patch: "
        };

        let bad = |why: &dyn std::fmt::Display| ApiError::BadRequest(format!("{prefix}{why}"));
        let (tree, duplicates) = decode::json(bytes).map_err(|error| bad(&error))?;

        let strict = match (&tree, patch_type) {
            (Tree::Array(operations), PatchType::Json) => {
                if operations.len() > patch::OPERATIONS_MAX {
                    let text = format!(
                        "The allowed maximum operations in a JSON patch is {}, got {}",
                        patch::OPERATIONS_MAX,
                        operations.len()
                    );

                    return Err(ApiError::TooLarge(format!("Request entity too large: {text}")));
                }

                let read = decode::typed(patch::operations_schema(), decode::BodySyntax::Json, bytes)
                    .map_err(|error| bad(&error))?;

                read.strict
                    .into_iter()
                    .map(|text| format!("json patch {text}"))
                    .collect()
            }
            (Tree::Null, PatchType::Json | PatchType::Strategic) => Vec::new(),
            (Tree::Null, PatchType::Merge) => return Err(ApiError::BadRequest("Invalid JSON Patch".into())),
            (Tree::Object(_), PatchType::Merge | PatchType::Strategic) => duplicates
                .iter()
                .map(|path| decode::duplicate_field(path))
                .collect(),
            (other, _) => return Err(bad(&mismatch(other, patch_type))),
        };

        let tree = match (tree, patch_type) {
            (Tree::Null, PatchType::Json) => Tree::Array(Vec::new()),
            (Tree::Null, _) => Tree::Object(json_tree::Map::new()),
            (tree, _) => tree,
        };

        Ok(Self {
            patch_type,
            tree,
            strict,
        })
    }

    /// Applies the patch, then decodes the result like a request body and sets defaults. `complete` is `old` if that is conformed
    /// and has its defaults, so that the parts that the patch does not change are skipped, and else null.
    pub(super) fn apply(
        &self,
        context: &RequestContext,
        expected: ExpectedKind<'_>,
        old: &Tree,
        complete: &Tree,
        validation: FieldValidation,
    ) -> ApiResult<Tree> {
        let patched = || match self.patch_type {
            PatchType::Json => patch::json(old, &self.tree),
            PatchType::Merge => patch::merge(old, &self.tree),
            _ => patch::strategic(expected.schema, old, &self.tree),
        };

        let mut wanted = patched().map_err(patch_error)?;

        // Errors show the patched object as it was before conversion to the schema; for a strategic merge
        // patch they show the patch.
        let shown = || match self.patch_type {
            PatchType::Strategic => patch::go_text(&self.tree),
            _ => patched().unwrap_or_default().to_string(),
        };

        if expected.schema.custom.is_some() {
            custom::check_identity(expected, &wanted)?;
        }

        self.check_type(expected, &wanted)
            .map_err(|why| invalid(&shown(), &why))?;

        let RemovedFields { unknown, empties } =
            match decode::complete(expected.schema, &mut wanted, complete) {
                Ok(completed) => completed,
                Err(CompleteError::Defaults(error)) => return Err(error.into()),
                Err(CompleteError::Type(error)) if self.patch_type == PatchType::Strategic => {
                    return Err(invalid(&shown(), &patch::restore_error(error)));
                }
                Err(CompleteError::Type(error)) => return Err(invalid(&shown(), &error.to_string())),
            };

        // The preview or a newer server may have stored fields that are unknown here. They are not the client's mistake.
        if !unknown.is_empty()
            && let Some(known) = without_unknown_fields(expected.schema, old)
        {
            return self.apply(context, expected, &known, &Tree::Null, validation);
        }

        context.empties.keep(empties);

        let complaints: Vec<String> = self
            .strict
            .iter()
            .cloned()
            .chain(unknown.iter().map(|path| decode::unknown_field(path)))
            .collect();

        match validation {
            FieldValidation::Strict if !complaints.is_empty() => {
                return Err(invalid(
                    &shown(),
                    &format!("strict decoding error: {}", complaints.join(", ")),
                ));
            }
            FieldValidation::Warn => complaints.into_iter().for_each(|text| context.warnings.add(text)),
            _ => {}
        }

        Ok(wanted)
    }

    /// Checks that the patch has not made the object one of another kind.
    fn check_type(&self, expected: ExpectedKind<'_>, wanted: &Tree) -> Result<(), String> {
        if self.patch_type == PatchType::Strategic {
            return Ok(());
        }

        let (version, kind) = decode::type_meta(wanted).map_err(|error| error.to_string())?;

        if expected.schema.custom.is_none()
            && !kind.is_empty()
            && (kind != expected.kind || version != expected.api_version())
        {
            let (_, short) = version.split_once('/').unwrap_or(("", version));

            return Err(format!(
                "unable to decode {short}, Kind={kind} into {}",
                expected.kind
            ));
        }

        Ok(())
    }
}

/// A stored object of a built-in kind without the fields that its schema lacks. `None` if it has no such field.
fn without_unknown_fields(schema: &Schema, stored: &Tree) -> Option<Tree> {
    if schema.custom.is_some() {
        return None;
    }

    let mut known = stored.clone();
    let unknown = decode::conform(schema, &mut known).ok()?;
    (!unknown.is_empty()).then_some(known)
}

fn mismatch(tree: &Tree, patch_type: PatchType) -> String {
    let have = json_type(tree);

    let wanted = if patch_type == PatchType::Json {
        "[]handlers.jsonPatchOp"
    } else {
        "map[string]interface {}"
    };

    format!("json: cannot unmarshal {have} into Go value of type {wanted}")
}

/// The error for a patch whose result is not a valid object: status 422 about the field `patch`.
fn invalid(shown: &str, why: &str) -> ApiError {
    let message = format!("Invalid value: {}: {why}", kinds::field::quote(shown));

    let cause = StatusCause {
        reason: "FieldValueInvalid".into(),
        message,
        field: "patch".into(),
    };

    ApiError::Invalid {
        group: String::new(),
        kind: String::new(),
        name: String::new(),
        causes: vec![cause],
        joined: None,
    }
}

fn patch_error(error: PatchError) -> ApiError {
    match error {
        PatchError::Malformed(text) => ApiError::BadRequest(text),
        PatchError::Broken(text) => ApiError::Plain(text),
        refused => ApiError::Unprocessable(refused.to_string()),
    }
}
