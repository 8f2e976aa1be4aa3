//! Request bodies: decodes them, checks kind and version, and sets defaults.

pub(super) mod custom;

use crate::resources::catalog::{self, ServedKind};
use crate::resources::encoding::negotiate::{self, MediaFormat};
use crate::resources::request::options::FieldValidation;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use json_tree::{Map, json};
use schema::decode::{ConformedObject, TypeError};
use schema::{Schema, Tree, decode, protobuf};

/// Number of bytes of a body that an error message shows.
const SNIPPET: usize = 30;

/// The kind that a body must have.
#[derive(Clone, Copy)]
pub(crate) struct ExpectedKind<'a> {
    pub(crate) schema: &'a Schema,
    pub(crate) group: &'a str,
    pub(crate) version: &'a str,
    pub(crate) kind: &'a str,
}

impl<'a> ExpectedKind<'a> {
    /// The kind of a resource.
    pub(crate) fn of(kind: &'a ServedKind) -> Self {
        Self {
            schema: &kind.schema,
            group: &kind.resource.group,
            version: &kind.resource.version,
            kind: &kind.resource.kind,
        }
    }

    /// `v1` or `apps/v1`.
    pub(crate) fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_owned()
        } else {
            [self.group, "/", self.version].concat()
        }
    }
}

/// A decoded body.
pub(crate) struct DecodedBody {
    /// The object with kind, apiVersion and the defaults from the schema.
    pub(crate) tree: Tree,
}

/// Decodes a body as the kind of a resource and sets the defaults of the kind.
pub(crate) fn decode(
    context: &RequestContext,
    kind: &ServedKind,
    body: &[u8],
    validation: FieldValidation,
) -> ApiResult<Tree> {
    let mut decoded = decode_as(context, ExpectedKind::of(kind), body, validation)?;
    context.empties.note_labels(&decoded.tree);
    kind.strategy.default(&mut decoded.tree);
    Ok(decoded.tree)
}

/// Decodes a body as the expected kind.
pub(crate) fn decode_as(
    context: &RequestContext,
    expected: ExpectedKind<'_>,
    body: &[u8],
    validation: FieldValidation,
) -> ApiResult<DecodedBody> {
    let format = negotiate::body_format(context.content_type())?;

    if expected.schema.custom.is_some() {
        return custom::decode(context, expected, format, body, validation);
    }

    if let Some(ordinary) = in_one_pass(expected, format, body) {
        context.empties.keep(ordinary.empties);
        return Ok(DecodedBody { tree: ordinary.tree });
    }

    let (mut tree, duplicates) = match format {
        MediaFormat::Protobuf => (
            crate::resources::encoding::protobuf::decode(expected.schema, body)
                .map_err(|why| unrecognized(expected.kind, &why, body))?,
            Vec::new(),
        ),
        _ => parse(expected, format, body)?,
    };

    check_identity(expected, &mut tree, body)?;

    let unhandled =
        |why: &dyn std::fmt::Display| unhandled(expected, expected.version, expected.kind, &why.to_string());

    context
        .empties
        .keep(decode::EmptyCollections::of(expected.schema, &tree));

    let strict = match decode::conform(expected.schema, &mut tree) {
        Ok(unknown) if duplicates.is_empty() && unknown.len() < 2 => {
            unknown.iter().map(|path| decode::unknown_field(path)).collect()
        }
        Ok(unknown) if format != MediaFormat::Json => duplicates
            .into_iter()
            .chain(unknown.iter().map(|path| decode::unknown_field(path)))
            .collect(),
        // The message lists several errors in the order of the text, so the text must be parsed again.
        Ok(_) => {
            decode::typed(expected.schema, decode::BodySyntax::Json, body)
                .map_err(|error| unhandled(&error))?
                .strict
        }
        Err(error) if format != MediaFormat::Json || matches!(error, TypeError::TooLarge(_)) => {
            return Err(unhandled(&error));
        }
        Err(error) => {
            let first = decode::typed(expected.schema, decode::BodySyntax::Json, body).err();
            return Err(first.map_or_else(|| unhandled(&error), |error| unhandled(&error)));
        }
    };

    report(context, expected, validation, &strict)?;
    schema::default::apply(expected.schema, &mut tree)?;
    Ok(DecodedBody { tree })
}

/// Decodes a body about which there is nothing to report. The general steps handle all others.
fn in_one_pass(expected: ExpectedKind<'_>, format: MediaFormat, body: &[u8]) -> Option<ConformedObject> {
    let api_version = expected.api_version();
    let is_expected = |sent: &str, wanted: &str| sent.is_empty() || sent == wanted;

    let mut ordinary = match format {
        MediaFormat::Json => decode::ordinary(expected.schema, body)?,
        MediaFormat::Protobuf => {
            let envelope = protobuf::unwrap(body).ok().filter(|envelope| {
                is_expected(&envelope.api_version, &api_version) && is_expected(&envelope.kind, expected.kind)
            })?;

            protobuf::ordinary(expected.schema, envelope.raw)?
        }
        _ => return None,
    };

    let inner = expected.schema.as_struct()?;
    let object = ordinary.tree.as_object_mut()?;

    for (name, wanted) in [("apiVersion", &*api_version), ("kind", expected.kind)] {
        match object.get(name) {
            Some(sent) if sent.as_str() == Some(wanted) => {}
            Some(_) => return None,
            None => drop(object.put(inner.field(name)?.key.clone(), wanted.into())),
        }
    }

    Some(ordinary)
}

fn parse(expected: ExpectedKind<'_>, format: MediaFormat, body: &[u8]) -> ApiResult<(Tree, Vec<String>)> {
    match format {
        MediaFormat::Yaml => {
            decode::yaml(body).map_err(|error| unrecognized(expected.kind, &error.to_string(), body))
        }
        _ => decode::json(body).map_err(|error| {
            unrecognized(
                expected.kind,
                &format!("couldn't get version/kind; json parse error: {error}"),
                body,
            )
        }),
    }
}

/// Reports unknown and duplicate fields as warnings or as an error, depending on the field validation level.
fn report(
    context: &RequestContext,
    expected: ExpectedKind<'_>,
    validation: FieldValidation,
    strict: &[String],
) -> ApiResult<()> {
    match validation {
        _ if strict.is_empty() => Ok(()),
        FieldValidation::Ignore => Ok(()),
        FieldValidation::Warn => {
            let lines = strict.iter().flat_map(|text| schema::decode::warnings(text));
            lines.for_each(|line| context.warnings.add(line));
            Ok(())
        }
        FieldValidation::Strict => {
            let text = format!("strict decoding error: {}", strict.join(", "));
            Err(unhandled(expected, expected.version, expected.kind, &text))
        }
    }
}

/// Checks kind and apiVersion of the body against the URL and adds them if they are missing.
fn check_identity(expected: ExpectedKind<'_>, tree: &mut Tree, body: &[u8]) -> ApiResult<()> {
    if tree.is_null() {
        *tree = Tree::Object(Map::new());
    }

    let (version, kind) = decode::type_meta(tree)
        .map(|(version, kind)| (version.to_owned(), kind.to_owned()))
        .map_err(|why| {
            unrecognized(
                expected.kind,
                &format!("couldn't get version/kind; json parse error: {why}"),
                body,
            )
        })?;

    check_version(expected, &version, &kind, body)?;
    tree["apiVersion"] = json!(expected.api_version());
    tree["kind"] = json!(expected.kind);
    Ok(())
}

fn check_version(expected: ExpectedKind<'_>, api_version: &str, kind: &str, body: &[u8]) -> ApiResult<()> {
    if api_version.matches('/').count() > 1 {
        return Err(unrecognized(
            expected.kind,
            &format!("unexpected GroupVersion string: {api_version}"),
            body,
        ));
    }

    let wanted = expected.api_version();

    let api_version = if api_version.is_empty() {
        wanted.as_str()
    } else {
        api_version
    };

    let kind = if kind.is_empty() { expected.kind } else { kind };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));

    if api_version == wanted && kind == expected.kind {
        return Ok(());
    }

    let is_known = schema::kind(group, version, kind).is_some()
        || group == "extensions"
        || kind.ends_with("List")
        || kind == "List";

    if !is_known {
        let why = format!(
            "no kind {kind:?} is registered for version {api_version:?} in scheme \"pkg/api/legacyscheme/scheme.go:30\""
        );

        return Err(unhandled(expected, version, kind, &why));
    }

    if kind != expected.kind {
        let internal = format!("{}.{}", catalog::go_package(expected.group), expected.kind);
        let why = format!("converting ({version}.{kind}) to ({internal}): unknown conversion");
        return Err(unhandled(expected, version, kind, &why));
    }

    Err(ApiError::BadRequest(format!(
        "the API version in the data ({api_version}) does not match the expected API version ({wanted})"
    )))
}

fn unhandled(expected: ExpectedKind<'_>, version: &str, kind: &str, why: &str) -> ApiError {
    ApiError::BadRequest(format!(
        "{kind} in version {version:?} cannot be handled as a {}: {why}",
        expected.kind
    ))
}

fn unrecognized(kind: &str, why: &str, body: &[u8]) -> ApiError {
    ApiError::BadRequest(format!(
        "the object provided is unrecognized (must be of type {kind}): {why} ({})",
        snippet(body)
    ))
}

/// The name of a JSON type in Go's error messages.
pub(super) fn json_type(tree: &Tree) -> &'static str {
    match tree {
        Tree::Array(_) => "array",
        Tree::Object(_) => "object",
        Tree::String(_) => "string",
        Tree::Bool(_) => "bool",
        _ => "number",
    }
}

/// The first bytes of a body for an error message: as text if it starts like JSON, otherwise in hexadecimal.
fn snippet(body: &[u8]) -> String {
    use std::fmt::Write as _;
    let cut = &body[..body.len().min(SNIPPET)];

    let mut text = match body.first() {
        None => return "<empty>".to_owned(),
        Some(b'{') => String::from_utf8_lossy(cut).into_owned(),
        Some(_) => cut.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").expect("writing to a string does not fail");
            text
        }),
    };

    if body.len() > SNIPPET {
        text.push_str(" ...");
    }

    text
}
