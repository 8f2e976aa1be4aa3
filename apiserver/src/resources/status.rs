//! Errors as clients see them: turns every failure of a request into a
//! `metav1.Status`. Only this module knows the HTTP codes of failures. It decides
//! codes, reasons, details and wording, and never writes a response.
//!
//! Upstream: `k8s.io/apimachinery/pkg/api/errors`.

use json_tree::{Map, json};
use schema::Tree;
use schema::budget::TreeLimitError;
use schema::default::DefaultsError;
use schema::go::quote;
use std::collections::BTreeSet;
use std::fmt::Write as _;

/// The name of a resource in error messages: `pods` or `deployments.apps`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupResource {
    pub group: String,
    pub resource: String,
}

impl GroupResource {
    pub fn new(group: impl Into<String>, resource: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            resource: resource.into(),
        }
    }
}

impl std::fmt::Display for GroupResource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.group.is_empty() {
            f.write_str(&self.resource)
        } else {
            write!(f, "{}.{}", self.resource, self.group)
        }
    }
}

/// A machine-readable cause in `details.causes`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusCause {
    /// For example `FieldValueInvalid`.
    pub reason: String,
    /// The message without the field path.
    pub message: String,
    /// The field path; omitted if empty.
    pub field: String,
}

/// The `details` of a Status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusDetails {
    pub name: String,
    pub group: String,
    /// The plural name of the resource, or the kind for invalid objects.
    pub kind: String,
    pub uid: String,
    pub causes: Vec<StatusCause>,
    /// Seconds after which to retry.
    pub retry_after: u32,
}

/// Details that name an object, or objects of a resource.
fn about(group: &str, kind: &str, name: &str) -> StatusDetails {
    StatusDetails {
        name: name.into(),
        group: group.into(),
        kind: kind.into(),
        ..StatusDetails::default()
    }
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// The request is malformed.
    #[error("{0}")]
    BadRequest(String),
    /// The credentials are missing or invalid.
    #[error("Unauthorized")]
    Unauthorized,
    /// An admission plugin refused the request.
    #[error("{resource} {name:?} is forbidden: {text}")]
    Forbidden {
        resource: GroupResource,
        /// The name of the object; can be empty.
        name: String,
        text: String,
        causes: Vec<StatusCause>,
    },
    /// Refused by the authorizers, with their message.
    #[error(transparent)]
    Denied(#[from] access::rbac::Forbidden),
    /// The object does not exist.
    #[error("{resource} {name:?} not found")]
    NotFound { resource: GroupResource, name: String },
    /// No such path within a known group.
    #[error("the server could not find the requested resource")]
    NoSuchResource,
    /// No such path at all. The answer is plain text, as from a web server.
    #[error("404 page not found")]
    NoSuchPage,
    /// The path does not support the method.
    #[error("the server does not allow this method on the requested resource")]
    MethodNotAllowed,
    /// The router supports none of the accepted media types. Contains the supported ones.
    #[error("406: Not Acceptable\n\nAvailable representations: {0}")]
    NoRepresentation(String),
    /// The handler supports none of the accepted media types. Contains the supported ones.
    #[error("only the following media types are accepted: {0}")]
    NotAcceptable(String),
    /// The response cannot be converted to the accepted type.
    #[error("{0}")]
    UnfitRepresentation(String),
    /// The resource does not support the type of the patch.
    #[error("415: Unsupported Media Type")]
    UnsupportedPatchType,
    /// The media type of the request body is not supported.
    #[error("the body of the request was in an unknown format - accepted media types include: {0}")]
    UnsupportedMediaType(String),
    /// Create of an object that exists.
    #[error("{resource} {name:?} already exists")]
    AlreadyExists { resource: GroupResource, name: String },
    /// Create of an object that exists and is being deleted.
    #[error("object is being deleted: {resource} {name:?} already exists")]
    BeingDeleted { resource: GroupResource, name: String },
    /// `generateName` found no free name.
    #[error(
        "{resource} {name:?} already exists, the server was not able to generate a unique name for the object"
    )]
    NoFreeName {
        resource: GroupResource,
        /// The last generated name.
        name: String,
    },
    /// A precondition failed.
    #[error("Operation cannot be fulfilled on {resource} {name:?}: {text}")]
    Conflict {
        /// The resource; for preconditions of a deletion, the kind.
        resource: GroupResource,
        name: String,
        text: String,
    },
    /// An apply of fields that other managers own with other values.
    #[error("{text}")]
    ApplyConflict {
        /// All conflicts as one text.
        text: String,
        /// One cause for each conflict.
        causes: Vec<StatusCause>,
    },
    /// The requested revision was compacted.
    #[error("{text}")]
    Expired {
        text: String,
        /// A continue token for an inconsistent rest of the list.
        resume: Option<String>,
    },
    /// The request body is too large.
    #[error("{0}")]
    TooLarge(String),
    /// The object is invalid.
    #[error("{}", invalid_text(group, kind, name, causes, joined.as_deref()))]
    Invalid {
        /// The group of the kind.
        group: String,
        /// For example `Deployment`.
        kind: String,
        /// The name of the object; can be empty.
        name: String,
        causes: Vec<StatusCause>,
        /// The message, if it differs from the joined causes.
        joined: Option<String>,
    },
    /// The patch cannot be applied.
    #[error("{0}")]
    Unprocessable(String),
    /// An internal error.
    #[error("Internal error occurred: {0}")]
    Internal(String),
    /// A list contains objects that cannot be decrypted.
    #[error("failed to read one or more {resource} from the storage: {}", listed(causes))]
    Unreadable {
        resource: GroupResource,
        /// One cause for each object, with its path in the storage as field.
        causes: Vec<StatusCause>,
    },
    /// An error for which upstream returns status 500 without a reason.
    #[error("{0}")]
    Plain(String),
    /// The request timed out. The operation may still have been executed.
    #[error("Timeout: {0}")]
    Timeout(String),
    /// This server has not reached the requested revision yet.
    #[error("Too large resource version: {requested}, current: {current}")]
    RevisionTooLarge {
        requested: u64,
        /// The newest revision on this server.
        current: u64,
    },
    /// The request may succeed later.
    #[error("{text}")]
    TooManyRequests {
        /// The reason.
        text: String,
        causes: Vec<StatusCause>,
        /// Seconds after which to retry; 0 leaves them out.
        retry_after: u32,
    },
    /// A webhook refused the request with this Status.
    #[error("{}", .0["message"].as_str().unwrap_or_default())]
    Refused(Box<Tree>),
    /// This server cannot answer now; another one may.
    #[error("{0}")]
    Unavailable(String),
    /// This server has lost the leader, and has not executed the request. Clients repeat it.
    #[error("no contact with the cluster leader")]
    NoLeader,
    /// The objects would exceed the memory limit of the cluster.
    #[error("{0}")]
    NoRoom(String),
}

/// The result of every step of a request.
pub type ApiResult<T> = Result<T, ApiError>;

/// Joins causes like Go's aggregate errors: one alone, several in brackets.
pub fn aggregate(texts: &[String]) -> String {
    match texts {
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    }
}

/// The fields of the first causes. kubectl shows only the message of an error.
fn listed(causes: &[StatusCause]) -> String {
    let fields: Vec<&str> = causes
        .iter()
        .map(|cause| cause.field.as_str())
        .take(LISTED_MAX)
        .collect();

    let rest = causes.len().saturating_sub(LISTED_MAX);

    let rest = if rest > 0 {
        format!(" and {rest} more")
    } else {
        String::new()
    };

    format!("{}{rest}", fields.join(", "))
}

/// Number of unreadable objects in the message of an error.
const LISTED_MAX: usize = 10;

fn invalid_text(group: &str, kind: &str, name: &str, causes: &[StatusCause], joined: Option<&str>) -> String {
    let mut text = String::new();
    let qualified = GroupResource::new(group, kind);
    write!(text, "{qualified} {} is invalid", quote(name)).expect("writing to a string does not fail");

    if let Some(joined) = joined {
        write!(text, ": {joined}").expect("writing to a string does not fail");
    } else if !causes.is_empty() {
        let mut lines = Vec::new();
        let mut seen = BTreeSet::new();

        for cause in causes {
            let line = if cause.field.is_empty() {
                cause.message.clone()
            } else {
                format!("{}: {}", cause.field, cause.message)
            };

            if seen.insert(line.clone()) {
                lines.push(line);
            }
        }

        write!(text, ": {}", aggregate(&lines)).expect("writing to a string does not fail");
    }

    text
}

impl From<DefaultsError> for ApiError {
    fn from(error: DefaultsError) -> Self {
        Self::TooLarge(format!("Request entity too large: {error}"))
    }
}

impl ApiError {
    /// Upstream's error for a request that exceeds its time limit.
    pub(crate) fn timed_out() -> Self {
        Self::Timeout("request did not complete within the allotted timeout".into())
    }

    /// The object does not exist.
    pub fn not_found(resource: &GroupResource, name: &str) -> Self {
        Self::NotFound {
            resource: resource.clone(),
            name: name.to_owned(),
        }
    }

    /// An admission plugin refused the request.
    pub fn forbidden(resource: &GroupResource, name: &str, text: impl Into<String>) -> Self {
        Self::Forbidden {
            resource: resource.clone(),
            name: name.to_owned(),
            text: text.into(),
            causes: Vec::new(),
        }
    }

    /// A precondition failed.
    pub fn conflict(resource: &GroupResource, name: &str, text: impl Into<String>) -> Self {
        Self::Conflict {
            resource: resource.clone(),
            name: name.to_owned(),
            text: text.into(),
        }
    }

    /// The object or the options are invalid.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: &[kinds::field::FieldError]) -> Self {
        Self::Invalid {
            group: group.to_owned(),
            kind: kind.to_owned(),
            name: name.to_owned(),
            causes: errors.iter().map(cause).collect(),
            joined: None,
        }
    }

    /// The object exceeds a limit of stored objects.
    pub fn too_large(excess: TreeLimitError) -> Self {
        Self::TooLarge(format!(
            "Request entity too large: the object with its managedFields has {excess}"
        ))
    }

    /// The HTTP status code.
    pub fn code(&self) -> u16 {
        match self {
            Self::BadRequest(_) => 400,
            Self::Unauthorized => 401,
            Self::Forbidden { .. } | Self::Denied(_) => 403,
            Self::NotFound { .. } | Self::NoSuchResource | Self::NoSuchPage => 404,
            Self::MethodNotAllowed => 405,
            Self::NoRepresentation(_) | Self::NotAcceptable(_) | Self::UnfitRepresentation(_) => 406,
            Self::AlreadyExists { .. }
            | Self::BeingDeleted { .. }
            | Self::NoFreeName { .. }
            | Self::ApplyConflict { .. }
            | Self::Conflict { .. } => 409,
            Self::Expired { .. } => 410,
            Self::TooLarge(_) => 413,
            Self::UnsupportedPatchType | Self::UnsupportedMediaType(_) => 415,
            Self::Invalid { .. } | Self::Unprocessable(_) => 422,
            Self::TooManyRequests { .. } => 429,
            Self::Internal(_) | Self::Unreadable { .. } | Self::Plain(_) => 500,
            Self::Refused(status) => status["code"]
                .as_u64()
                .and_then(|code| u16::try_from(code).ok())
                .unwrap_or(400),
            Self::Unavailable(_) | Self::NoLeader => 503,
            Self::Timeout(_) | Self::RevisionTooLarge { .. } => 504,
            Self::NoRoom(_) => 507,
        }
    }

    fn reason(&self) -> &'static str {
        match self {
            Self::BadRequest(_) => "BadRequest",
            Self::Unauthorized => "Unauthorized",
            Self::Forbidden { .. } | Self::Denied(_) => "Forbidden",
            Self::NotFound { .. } | Self::NoSuchResource | Self::NoSuchPage => "NotFound",
            Self::MethodNotAllowed => "MethodNotAllowed",
            Self::NoRepresentation(_) | Self::NotAcceptable(_) | Self::UnfitRepresentation(_) => {
                "NotAcceptable"
            }
            Self::AlreadyExists { .. } | Self::BeingDeleted { .. } | Self::NoFreeName { .. } => {
                "AlreadyExists"
            }
            Self::Conflict { .. } | Self::ApplyConflict { .. } => "Conflict",
            Self::Expired { .. } => "Expired",
            Self::TooLarge(_) => "RequestEntityTooLarge",
            Self::UnsupportedPatchType | Self::UnsupportedMediaType(_) => "UnsupportedMediaType",
            Self::Invalid { .. } | Self::Unprocessable(_) => "Invalid",
            Self::Internal(_) => "InternalError",
            Self::Unreadable { .. } => "StorageReadError",
            Self::Plain(_) | Self::Refused(_) => "",
            Self::TooManyRequests { .. } => "TooManyRequests",
            Self::Unavailable(_) | Self::NoLeader => "ServiceUnavailable",
            Self::NoRoom(_) => "InsufficientStorage",
            Self::Timeout(_) | Self::RevisionTooLarge { .. } => "Timeout",
        }
    }

    /// The value of the `Retry-After` header, if any.
    pub fn retry_after(&self) -> Option<u32> {
        match self {
            Self::RevisionTooLarge { .. } | Self::NoLeader => Some(1),
            Self::TooManyRequests { retry_after, .. } if *retry_after > 0 => Some(*retry_after),
            _ => None,
        }
    }

    fn details(&self) -> Option<StatusDetails> {
        match self {
            Self::Forbidden {
                resource,
                name,
                causes,
                ..
            } => Some(StatusDetails {
                causes: causes.clone(),
                ..about(&resource.group, &resource.resource, name)
            }),
            Self::Denied(denied) => Some(about(&denied.group, &denied.resource, &denied.name)),
            Self::NotFound { resource, name }
            | Self::AlreadyExists { resource, name }
            | Self::BeingDeleted { resource, name }
            | Self::Conflict { resource, name, .. } => Some(about(&resource.group, &resource.resource, name)),
            Self::ApplyConflict { causes, .. } => Some(StatusDetails {
                causes: causes.clone(),
                ..StatusDetails::default()
            }),
            Self::Unreadable { resource, causes } => Some(StatusDetails {
                causes: causes.clone(),
                ..about(&resource.group, &resource.resource, "list")
            }),
            Self::NoFreeName { resource, name } => Some(StatusDetails {
                retry_after: 1,
                ..about(&resource.group, &resource.resource, name)
            }),
            Self::Invalid {
                group,
                kind,
                name,
                causes,
                ..
            } => Some(StatusDetails {
                causes: causes.clone(),
                ..about(group, kind, name)
            }),
            Self::RevisionTooLarge { .. } => Some(StatusDetails {
                causes: vec![StatusCause {
                    reason: "ResourceVersionTooLarge".into(),
                    message: "Too large resource version".into(),
                    field: String::new(),
                }],
                retry_after: 1,
                ..StatusDetails::default()
            }),
            Self::NoLeader => Some(StatusDetails {
                retry_after: 1,
                ..StatusDetails::default()
            }),
            Self::TooManyRequests {
                causes, retry_after, ..
            } => Some(StatusDetails {
                causes: causes.clone(),
                retry_after: *retry_after,
                ..StatusDetails::default()
            }),
            Self::Internal(text) => Some(StatusDetails {
                causes: vec![StatusCause {
                    reason: String::new(),
                    message: text.clone(),
                    field: String::new(),
                }],
                ..StatusDetails::default()
            }),
            Self::NoSuchResource
            | Self::MethodNotAllowed
            | Self::NoRepresentation(_)
            | Self::UnsupportedPatchType
            | Self::Unprocessable(_)
            | Self::Timeout(_) => Some(StatusDetails::default()),
            _ => None,
        }
    }

    fn message(&self) -> String {
        match self {
            Self::Forbidden {
                resource, name, text, ..
            } if name.is_empty() => {
                format!("{resource} is forbidden: {text}")
            }
            Self::Forbidden {
                resource, name, text, ..
            } => {
                format!("{resource} {} is forbidden: {text}", quote(name))
            }
            Self::NotFound { resource, name } => format!("{resource} {} not found", quote(name)),
            Self::RevisionTooLarge { requested, current } => {
                format!("Timeout: Too large resource version: {requested}, current: {current}")
            }
            other => other.to_string(),
        }
    }

    /// The Status for a client.
    pub fn status(&self) -> Tree {
        if let Self::Refused(status) = self {
            return (**status).clone();
        }

        let mut status = failure(
            self.code(),
            self.reason(),
            &self.message(),
            self.details().map(|details| details.tree()),
        );

        if let Self::Expired {
            resume: Some(resume), ..
        } = self
        {
            status["metadata"]["continue"] = json!(resume);
        }

        status
    }
}

impl StatusDetails {
    /// The JSON representation, without empty fields.
    pub fn tree(&self) -> Tree {
        let mut map = Map::new();

        for (key, value) in [
            ("name", &self.name),
            ("group", &self.group),
            ("kind", &self.kind),
            ("uid", &self.uid),
        ] {
            if !value.is_empty() {
                map.insert(key.into(), json!(value));
            }
        }

        if !self.causes.is_empty() {
            map.insert(
                "causes".into(),
                Tree::Array(self.causes.iter().map(StatusCause::tree).collect()),
            );
        }

        if self.retry_after > 0 {
            map.insert("retryAfterSeconds".into(), json!(self.retry_after));
        }

        Tree::Object(map)
    }
}

impl StatusCause {
    fn tree(&self) -> Tree {
        let mut map = Map::new();

        for (key, value) in [
            ("reason", &self.reason),
            ("message", &self.message),
            ("field", &self.field),
        ] {
            if !value.is_empty() {
                map.insert(key.into(), json!(value));
            }
        }

        Tree::Object(map)
    }
}

/// The Status of a failed request, with its fields in upstream's order. An empty reason is left out.
pub fn failure(code: u16, reason: &str, message: &str, details: Option<Tree>) -> Tree {
    let mut status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "message": message});

    if !reason.is_empty() {
        status["reason"] = json!(reason);
    }

    if let Some(details) = details {
        status["details"] = details;
    }

    status["code"] = json!(code);
    status
}

/// The Status of a successful request without an object.
pub fn success(details: &StatusDetails) -> Tree {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details.tree()})
}

/// Converts a validation error to a cause.
pub fn cause(error: &kinds::field::FieldError) -> StatusCause {
    StatusCause {
        reason: error.ty.reason().to_owned(),
        message: error.body(),
        field: error.field.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_object_is_reported_with_resource_and_group() {
        let error = ApiError::not_found(&GroupResource::new("apps", "deployments"), "web");
        let status = error.status();
        assert_eq!(status["message"], "deployments.apps \"web\" not found");

        assert_eq!(
            status["details"],
            json!({"name": "web", "group": "apps", "kind": "deployments"})
        );

        assert_eq!(status["code"], 404);
    }

    #[test]
    fn several_causes_are_put_in_brackets() {
        let cause = |field: &str| StatusCause {
            reason: "FieldValueRequired".into(),
            message: "Required value".into(),
            field: field.into(),
        };

        let error = ApiError::Invalid {
            group: String::new(),
            kind: "Pod".into(),
            name: "x".into(),
            causes: vec![cause("a"), cause("b"), cause("a")],
            joined: None,
        };

        assert_eq!(
            error.status()["message"],
            "Pod \"x\" is invalid: [a: Required value, b: Required value]"
        );
    }
}
