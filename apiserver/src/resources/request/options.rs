//! Parses and validates the options of each verb, from the query or the body of
//! a DELETE. Error texts are upstream's. Decides nothing about objects.
//!
//! Upstream: `k8s.io/apimachinery/pkg/apis/meta/v1/validation`,
//! `k8s.io/apimachinery/pkg/apis/meta/internalversion/validation`.

use crate::resources::encoding::negotiate::{MediaFormat, PatchType};
use crate::resources::request::query::{QueryParams, parse_int};
use crate::resources::status::{ApiError, ApiResult};
use json_tree::json;
use kinds::deletion::{self, PropagationPolicy};
use kinds::field::{self, BadValue, FieldPath};
use schema::Tree;
use schema::selectors::{SelectorError, fields, labels};

/// How unknown and duplicate fields of a body are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldValidation {
    /// Ignore them.
    Ignore,
    /// Add a warning for each.
    Warn,
    /// Refuse the request.
    Strict,
}

/// Options of create, update and patch.
pub struct WriteOptions {
    /// Do everything except storing the result.
    pub dry_run: bool,
    /// Manager recorded in managedFields; empty stands for the user agent.
    pub field_manager: String,
    pub validation: FieldValidation,
}

/// The verb that the options belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteVerb {
    Create,
    Update,
    Patch(PatchType),
}

/// Length limit of field managers.
const FIELD_MANAGER_MAX: usize = 128;

impl WriteOptions {
    /// Parses and checks the options of a write.
    pub fn parse(query: &QueryParams, verb: WriteVerb) -> ApiResult<Self> {
        let mut errors = Vec::new();

        let kind = match verb {
            WriteVerb::Create => "CreateOptions",
            WriteVerb::Update => "UpdateOptions",
            WriteVerb::Patch(PatchType::Apply) => {
                if query.text("fieldManager").is_empty() {
                    errors.push(field::required(
                        &FieldPath::new("fieldManager"),
                        "is required for apply patch",
                    ));
                }

                "PatchOptions"
            }
            WriteVerb::Patch(_) => {
                if query.first("force").is_some() {
                    errors.push(field::forbidden(
                        &FieldPath::new("force"),
                        "may not be specified for non-apply patch",
                    ));
                }

                "PatchOptions"
            }
        };

        let field_manager = query.text("fieldManager").to_owned();
        check_manager(&field_manager, &mut errors);
        let dry: Vec<&str> = query.all("dryRun").collect();
        check_dry_run(&dry, &mut errors);

        let validation = match query.text("fieldValidation") {
            "" | "Warn" => FieldValidation::Warn,
            "Ignore" => FieldValidation::Ignore,
            "Strict" => FieldValidation::Strict,
            other => {
                errors.push(field::not_supported(
                    &FieldPath::new("fieldValidation"),
                    other,
                    &["", "Ignore", "Strict", "Warn"],
                ));

                FieldValidation::Warn
            }
        };

        if errors.is_empty() {
            Ok(Self {
                dry_run: !dry.is_empty(),
                field_manager,
                validation,
            })
        } else {
            Err(ApiError::invalid("meta.k8s.io", kind, "", &errors))
        }
    }
}

fn check_manager(manager: &str, errors: &mut Vec<field::FieldError>) {
    let path = FieldPath::new("fieldManager");

    if manager.len() > FIELD_MANAGER_MAX {
        errors.push(field::too_long(&path, FIELD_MANAGER_MAX));
    }

    for (at, c) in manager.char_indices().filter(|(_, c)| c.is_control()) {
        errors.push(field::invalid(
            &path,
            manager,
            format!("invalid character U+{:04X} (at position {at})", c as u32),
        ));
    }
}

fn check_dry_run(values: &[&str], errors: &mut Vec<field::FieldError>) {
    if values.iter().any(|value| *value != "All") {
        errors.push(field::not_supported(
            &FieldPath::new("dryRun"),
            BadValue::Json(json!(values)),
            &["All"],
        ));
    }
}

/// Options of delete and deletecollection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// Do everything except storing the result.
    pub dry_run: bool,
    /// The grace period in seconds.
    pub grace: Option<i64>,
    /// The UID that the object must have.
    pub uid: Option<String>,
    /// The resourceVersion that the object must have.
    pub revision: Option<String>,
    pub propagation: Option<PropagationPolicy>,
    /// The deprecated alternative to `propagation`.
    pub orphan_dependents: Option<bool>,
}

impl DeleteOptions {
    /// Parses the options. If there is a body, the query is ignored.
    pub fn parse(
        query: &QueryParams,
        body: &[u8],
        format: impl FnOnce() -> ApiResult<MediaFormat>,
    ) -> ApiResult<Self> {
        if body.is_empty() {
            let policy = query.first("propagationPolicy").map(str::to_owned);
            let dry: Vec<String> = query.all("dryRun").map(str::to_owned).collect();

            let given = |key: &str| {
                query
                    .first(key)
                    .filter(|value| !value.is_empty())
                    .map(str::to_owned)
            };

            let options = Self {
                grace: query.integer("gracePeriodSeconds")?,
                uid: given("uid"),
                revision: given("resourceVersion"),
                orphan_dependents: query.optional_flag("orphanDependents"),
                ..Self::default()
            };

            return Self::check(policy, dry, options);
        }

        let tree = decode_options(body, format()?)?;
        let text = |tree: &Tree, key: &str| tree.get(key).and_then(Tree::as_str).map(str::to_owned);

        let dry = tree
            .get("dryRun")
            .and_then(Tree::as_array)
            .into_iter()
            .flatten()
            .filter_map(Tree::as_str)
            .map(str::to_owned)
            .collect();

        let preconditions = tree.get("preconditions").cloned().unwrap_or_default();

        let options = Self {
            grace: tree.get("gracePeriodSeconds").and_then(Tree::as_i64),
            uid: text(&preconditions, "uid"),
            revision: text(&preconditions, "resourceVersion"),
            orphan_dependents: tree.get("orphanDependents").and_then(Tree::as_bool),
            ..Self::default()
        };

        Self::check(text(&tree, "propagationPolicy"), dry, options)
    }

    fn check(policy: Option<String>, dry: Vec<String>, mut options: Self) -> ApiResult<Self> {
        let mut errors = Vec::new();
        let path = FieldPath::new("propagationPolicy");

        if let (Some(_), Some(policy)) = (options.orphan_dependents, &policy) {
            errors.push(field::invalid(
                &path,
                policy,
                "orphanDependents and deletionPropagation cannot be both set",
            ));
        }

        options.propagation = match policy.as_deref() {
            None => None,
            Some("Foreground") => Some(PropagationPolicy::Foreground),
            Some("Background") => Some(PropagationPolicy::Background),
            Some("Orphan") => Some(PropagationPolicy::Orphan),
            Some(other) => {
                errors.push(field::not_supported(
                    &path,
                    other,
                    &["Foreground", "Background", "Orphan", "nil"],
                ));

                None
            }
        };

        let dry: Vec<&str> = dry.iter().map(String::as_str).collect();
        check_dry_run(&dry, &mut errors);
        options.dry_run = !dry.is_empty();

        if errors.is_empty() {
            Ok(options)
        } else {
            Err(ApiError::invalid("meta.k8s.io", "DeleteOptions", "", &errors))
        }
    }
}

impl DeleteOptions {
    /// The options that decide the effect of a deletion.
    pub fn deletion(&self) -> deletion::DeletionOptions {
        deletion::DeletionOptions {
            grace_period_seconds: self.grace,
            propagation: self.propagation,
            orphan_dependents: self.orphan_dependents,
        }
    }
}

fn decode_options(body: &[u8], format: MediaFormat) -> ApiResult<Tree> {
    let schema = schema::definition("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions");

    let decoded = match format {
        MediaFormat::Json => {
            let read = schema::decode::json(body).map(|(tree, _)| tree);

            return read
                .map_err(|error| {
                    ApiError::BadRequest(format!("couldn't get version/kind; json parse error: {error}"))
                })
                .and_then(|tree| check_options(tree, schema));
        }
        MediaFormat::Yaml => schema::decode::yaml(body).map(|(tree, _)| tree),
        MediaFormat::Protobuf => match schema {
            Some(schema) => {
                return crate::resources::encoding::protobuf::decode(schema, body)
                    .map_err(ApiError::BadRequest);
            }
            None => {
                return Err(ApiError::UnsupportedMediaType(
                    crate::resources::encoding::negotiate::OBJECT_TYPES.to_owned(),
                ));
            }
        },
    };

    decoded
        .map_err(|error| ApiError::BadRequest(error.to_string()))
        .and_then(|tree| check_options(tree, schema))
}

/// Checks that the body has the kind DeleteOptions, in any group.
fn check_options(mut tree: Tree, schema: Option<&'static schema::Schema>) -> ApiResult<Tree> {
    let text = |key: &str| {
        tree.get(key)
            .and_then(Tree::as_str)
            .unwrap_or_default()
            .to_owned()
    };

    let kind = text("kind");
    let version = text("apiVersion");

    if !kind.is_empty() && kind != "DeleteOptions" {
        let version = if version.is_empty() { "v1" } else { &version };

        return Err(ApiError::BadRequest(format!(
            "no kind {kind:?} is registered for version {version:?} in scheme \"k8s.io/apimachinery/pkg/apis/meta/internalversion/scheme/register.go:27\""
        )));
    }

    if let Some(schema) = schema {
        schema::decode::conform(schema, &mut tree)
            .map_err(|error| ApiError::BadRequest(error.to_string()))?;
    }

    Ok(tree)
}

/// The meaning of the resourceVersion of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceVersionMatch {
    Exact,
    NotOlderThan,
}

/// Options of list, watch and deletecollection.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListOptions {
    pub labels: labels::ParsedLabelSelector,
    pub fields: fields::FieldSelector,
    /// The resourceVersion; empty if not set.
    pub revision: String,
    pub matching: Option<ResourceVersionMatch>,
    /// Number of items per page; 0 for all.
    pub limit: i64,
    /// The continue token; empty if not set.
    pub resume: String,
    /// Seconds after which a watch ends.
    pub timeout_seconds: Option<i64>,
    /// Whether the client accepts bookmarks.
    pub bookmarks: bool,
    /// Whether a watch starts with the current objects.
    pub initial_events: Option<bool>,
}

impl ListOptions {
    /// Parses and checks the options of a list or watch.
    pub fn parse(query: &QueryParams, watch: bool) -> ApiResult<Self> {
        let refused = |SelectorError(text)| ApiError::BadRequest(text);
        let labels = labels::ParsedLabelSelector::parse(query.text("labelSelector")).map_err(refused)?;
        let fields = fields::FieldSelector::parse(query.text("fieldSelector")).map_err(refused)?;

        let integer = |key: &str| {
            query
                .first(key)
                .map(parse_int)
                .transpose()
                .map_err(ApiError::BadRequest)
        };

        let limit = integer("limit")?.unwrap_or(0).max(0);
        let timeout_seconds = integer("timeoutSeconds")?;
        let mut initial_events = query.optional_flag("sendInitialEvents");
        let revision = query.text("resourceVersion").to_owned();
        let resume = query.text("continue").to_owned();
        let mut raw = query.text("resourceVersionMatch");

        if watch && initial_events.is_none() && raw.is_empty() && matches!(revision.as_str(), "" | "0") {
            // A watch without a resourceVersion has always sent the current objects first.
            initial_events = Some(true);
            raw = "NotOlderThan";
        }

        let errors = if watch {
            watch_errors(raw, initial_events, &resume)
        } else {
            list_errors(raw, &revision, &resume, initial_events)
        };

        if !errors.is_empty() {
            return Err(ApiError::invalid("meta.k8s.io", "ListOptions", "", &errors));
        }

        let matching = match raw {
            "Exact" => Some(ResourceVersionMatch::Exact),
            "NotOlderThan" => Some(ResourceVersionMatch::NotOlderThan),
            _ => None,
        };

        let bookmarks = query.flag("allowWatchBookmarks");

        Ok(Self {
            labels,
            fields,
            revision,
            matching,
            limit,
            resume,
            timeout_seconds,
            bookmarks,
            initial_events,
        })
    }
}

fn list_errors(
    matching: &str,
    revision: &str,
    resume: &str,
    initial_events: Option<bool>,
) -> Vec<field::FieldError> {
    let path = FieldPath::new("resourceVersionMatch");
    let mut errors = Vec::new();

    if !matching.is_empty() {
        if revision.is_empty() {
            errors.push(field::forbidden(
                &path,
                "resourceVersionMatch is forbidden unless resourceVersion is provided",
            ));
        }

        if !resume.is_empty() {
            errors.push(field::forbidden(
                &path,
                "resourceVersionMatch is forbidden when continue is provided",
            ));
        }

        if !matches!(matching, "Exact" | "NotOlderThan") {
            errors.push(field::not_supported(
                &path,
                matching,
                &["Exact", "NotOlderThan", ""],
            ));
        }

        if matching == "Exact" && revision == "0" {
            errors.push(field::forbidden(
                &path,
                "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
            ));
        }
    }

    if initial_events.is_some() {
        errors.push(field::forbidden(
            &FieldPath::new("sendInitialEvents"),
            "sendInitialEvents is forbidden for list",
        ));
    }

    errors
}

fn watch_errors(matching: &str, initial_events: Option<bool>, resume: &str) -> Vec<field::FieldError> {
    let path = FieldPath::new("resourceVersionMatch");
    let mut errors = Vec::new();

    if initial_events.is_some() && matching != "NotOlderThan" {
        errors.push(field::forbidden(
            &path,
            "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
        ));
    }

    if !matching.is_empty() {
        if initial_events.is_none() {
            errors.push(field::forbidden(
                &path,
                "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
            ));
        }

        if matching != "NotOlderThan" {
            errors.push(field::not_supported(&path, matching, &["NotOlderThan"]));
        }

        if !resume.is_empty() {
            errors.push(field::forbidden(
                &path,
                "resourceVersionMatch is forbidden when continue is provided",
            ));
        }
    }

    errors
}
