//! Server-side apply: PATCH with an apply configuration. Decides when an apply creates the object, and maps
//! errors to API errors. The crate `schema` merges the fields and tracks their managers.

use super::body::{ExpectedKind, json_type};
use super::update::{self, UpdatedObject};
use super::{WriteOutcome, create, managed};
use crate::handlers::registry::propose::ATTEMPTS_MAX;
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::resources::request::options::{FieldValidation, WriteOptions};
use crate::resources::status::{ApiError, ApiResult, StatusCause};
use crate::resources::storage::managed::reset_fields;
use crate::state::context::RequestContext;
use kinds::{Subresource, tree};
use schema::fields::FieldSet;
use schema::fields::apply::{self, AppliedObject, ApplyError, ApplyRequest};
use schema::{Schema, Tree, decode};
use std::borrow::Cow;
use std::sync::Arc;

/// Prefix of errors about duplicate keys.
const YAML: &str = "error converting YAML to JSON: ";

/// Applies the body to the object in the request path.
pub(super) async fn apply(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    sub: Subresource,
    options: &WriteOptions,
    bytes: &[u8],
) -> ApiResult<WriteOutcome> {
    let config = ApplyConfiguration::read(bytes)?;
    let creates = sub == Subresource::None || kind.strategy.create_on_update();

    for _ in 0..ATTEMPTS_MAX {
        let outcome = update::apply(context, kind, sub, options, |old| {
            let mut tree = config.apply(context, kind, sub, options, Some(old))?;
            create::check_namespace(context, kind, &mut tree)?;
            update::check_name(context, &tree)?;

            Ok(UpdatedObject {
                has_managers: true,
                ..UpdatedObject::from_patch(tree, old)
            })
        })
        .await;

        match outcome {
            Err(ApiError::NotFound { name, resource })
                if name == context.info.path_name && resource == kind.group_resource => {}
            outcome => return outcome,
        }

        if !creates {
            return Err(ApiError::not_found(&kind.group_resource, &context.info.path_name));
        }

        let tree = config.create(context, kind, sub, options)?;
        update::check_may_create(context, kind, sub.as_str())?;
        let make = super::first_then(tree, || config.create(context, kind, sub, options));

        match Box::pin(create::create_with_managers(context, kind, make, options)).await {
            // Another request created the object: apply to it.
            Err(ApiError::AlreadyExists { .. }) => {}
            outcome => return outcome,
        }
    }

    Err(ApiError::conflict(
        &kind.group_resource,
        &context.info.path_name,
        update::MODIFIED,
    ))
}

/// An apply configuration, parsed once and applied again if the object changes meanwhile.
pub(super) struct ApplyConfiguration {
    tree: Tree,
    /// The error about duplicate keys.
    duplicates: Option<String>,
}

impl ApplyConfiguration {
    /// Parses a request body.
    pub(super) fn read(bytes: &[u8]) -> ApiResult<Self> {
        let bad = |why: String| ApiError::BadRequest(format!("error decoding YAML: {why}"));

        // Most clients send JSON. Its parser is faster, and knows escapes that YAML lacks. Errors are those of YAML.
        let json = bytes
            .starts_with(b"{")
            .then(|| decode::json(bytes).ok())
            .flatten();

        let read = json
            .filter(|(_, duplicates)| duplicates.is_empty())
            .map_or_else(|| decode::yaml(bytes), Ok);

        let (tree, duplicates) = read.map_err(|error| bad(format!("{YAML}{error}")))?;

        let tree = match tree {
            Tree::Object(_) => tree,
            Tree::Null => Tree::Object(json_tree::Map::new()),
            other => {
                let have = json_type(&other);

                return Err(bad(format!(
                    "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {have} into Go value of type map[string]interface {{}}"
                )));
            }
        };

        Ok(Self {
            tree,
            duplicates: duplicates.into_iter().next(),
        })
    }

    /// Applies the configuration to a stored object, or else to an empty one, and sets defaults.
    fn apply(
        &self,
        context: &RequestContext,
        kind: &Arc<ServedKind>,
        sub: Subresource,
        options: &WriteOptions,
        stored: Option<&Tree>,
    ) -> ApiResult<Tree> {
        let old = &*stored.map_or_else(|| Cow::Owned(decode::zero(&kind.schema)), Cow::Borrowed);
        let complete = stored.filter(|_| update::is_read_complete(kind));

        if context.server.config.server_options.is_standalone() {
            refuse_removed_versions(kind, old)?;
        }

        let target = ApplyType {
            expected: ExpectedKind::of(kind),
            sub,
            reset: reset_fields(kind, sub),
            convert: &|object, from, to| in_version(context, kind, object, from, to),
            is_conformed: complete.is_some(),
        };

        let result = self.run(context, &target, options, old)?;
        let mut tree = result.object;

        if result.changed {
            schema::default::apply_changes(&kind.schema, &mut tree, complete.unwrap_or(&Tree::Null))?;
            managed::drop_preview_fields(context, &kind.schema, &mut tree, stored);
            context.empties.note_labels(&tree);

            match stored {
                Some(_) => update::set_defaults(context, kind, sub, options, &mut tree),
                None => kind.strategy.default(&mut tree),
            }
        }

        Ok(tree)
    }

    /// Applies the configuration to an empty object, to create it.
    fn create(
        &self,
        context: &RequestContext,
        kind: &Arc<ServedKind>,
        sub: Subresource,
        options: &WriteOptions,
    ) -> ApiResult<Tree> {
        let mut tree = self.apply(context, kind, sub, options, None)?;
        let uid = tree::str_at(&tree, "metadata.uid");

        if !uid.is_empty() {
            let text = format!(
                "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
            );

            return Err(ApiError::conflict(
                &kind.group_resource,
                &context.info.path_name,
                text,
            ));
        }

        create::check_namespace(context, kind, &mut tree)?;
        update::check_name(context, &tree)?;
        tree::remove(&mut tree, "metadata.resourceVersion");
        Ok(tree)
    }

    /// Applies the configuration to a scale.
    pub(super) fn on_scale(
        &self,
        context: &RequestContext,
        expected: ExpectedKind<'_>,
        options: &WriteOptions,
        old: &Tree,
    ) -> ApiResult<Tree> {
        let sub = Subresource::Scale;
        let reset = &FieldSet::default();

        let target = ApplyType {
            expected,
            sub,
            reset,
            convert: &|_, _, _| None,
            is_conformed: false,
        };

        let applied = self.run(context, &target, options, old)?;
        Ok(applied.object)
    }

    fn run(
        &self,
        context: &RequestContext,
        target: &ApplyType<'_>,
        options: &WriteOptions,
        old: &Tree,
    ) -> ApiResult<AppliedObject> {
        let ApplyType {
            expected,
            sub,
            reset,
            convert,
            is_conformed,
        } = *target;

        let request = ApplyRequest {
            manager: &options.field_manager,
            force: context.query.flag("force"),
            group: expected.group,
            version: expected.version,
            kind: expected.kind,
            subresource: sub.as_str(),
            time: &clock::seconds(context.now),
            reset,
            convert,
            is_conformed,
        };

        let applied = apply::apply(expected.schema, old, &self.tree, &request).map_err(refused)?;
        self.report(context, options.validation)?;
        Ok(applied)
    }

    /// Reports duplicate keys as the field validation level demands.
    fn report(&self, context: &RequestContext, validation: FieldValidation) -> ApiResult<()> {
        let Some(text) = &self.duplicates else {
            return Ok(());
        };

        match validation {
            FieldValidation::Ignore => {}
            FieldValidation::Warn => {
                schema::decode::warnings(text).for_each(|line| context.warnings.add(line));
            }
            FieldValidation::Strict => {
                return Err(ApiError::BadRequest(format!(
                    "error strict decoding YAML: {YAML}{text}"
                )));
            }
        }

        Ok(())
    }
}

/// The object type that a configuration is applied to.
struct ApplyType<'a> {
    expected: ExpectedKind<'a>,
    sub: Subresource,
    reset: &'a FieldSet,
    convert: apply::ConvertFn<'a, 'a>,
    is_conformed: bool,
}

/// Upstream cannot apply to a custom resource with a manager whose version was removed from the definition. A cluster drops
/// such managers, but the tests of an operator must see the failure that its users would get from upstream.
fn refuse_removed_versions(kind: &ServedKind, old: &Tree) -> ApiResult<()> {
    let Some(custom) = &kind.custom else { return Ok(()) };

    for manager in tree::list_at(old, "metadata.managedFields") {
        let api_version = tree::str_at(manager, "apiVersion");

        let is_defined = api_version.split_once('/').is_some_and(|(group, name)| {
            group == kind.resource.group
                && custom
                    .definition
                    .versions
                    .iter()
                    .any(|version| version.name == name)
        });

        if !is_defined {
            let text = format!("request to convert CR to an invalid group/version: {api_version}");
            return Err(ApiError::Plain(text));
        }
    }

    Ok(())
}

/// Converts an object to another version of the same stored kind.
fn in_version<'a>(
    context: &'a RequestContext,
    kind: &'a ServedKind,
    object: &Tree,
    from: &str,
    to: &str,
) -> Option<(&'a Schema, Tree)> {
    let find = |version: &str| {
        let mut others = context.catalog.other_versions(kind);

        if version == kind.api_version {
            Some(kind)
        } else {
            others.find(|other| other.api_version == version)
        }
    };

    let from = find(from)?;
    let to = find(to)?;

    if let (Some(custom), None) = (&to.custom, &to.translation) {
        // Without defaults: a default would bring back a field that the manager has dropped, with its old value.
        // With nulls: a null is a change that conflicts, and a missing field is not.
        let mut object = object.clone();
        custom.remove_unknown(&mut object);
        object["apiVersion"] = Tree::String(to.api_version.clone());
        return Some((&to.schema, object));
    }

    // A conversion webhook of controller-runtime refuses an object that already has the version.
    if from.api_version == to.api_version {
        return Some((&to.schema, object.clone()));
    }

    Some((&to.schema, context.translated.in_version(from, to, object)?))
}

fn refused(error: ApplyError) -> ApiError {
    match error {
        ApplyError::Unfit(text) => ApiError::BadRequest(text),
        ApplyError::Malformed(text) => ApiError::Plain(text),
        ApplyError::Conflicts(conflicts) => ApiError::ApplyConflict {
            text: conflicts.to_string(),
            causes: conflicts
                .listed()
                .into_iter()
                .map(|conflict| StatusCause {
                    reason: "FieldManagerConflict".into(),
                    message: conflict.message(),
                    field: conflict.field,
                })
                .collect(),
        },
    }
}
