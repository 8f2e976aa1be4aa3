//! The attributes of a request that authorizers use, and the message of a refusal.
//!
//! Upstream: `k8s.io/apiserver/pkg/authorization/authorizer`.

use values::go;

use super::GROUP;
use crate::user::UserInfo;

/// A requirement of a field or label selector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectorRequirement {
    /// The path of the field or the key of the label.
    pub key: String,
    /// The operator.
    pub operator: RequirementOperator,
    /// The values to compare with. Field selectors have exactly one.
    pub values: Vec<String>,
}

/// The operator of a requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequirementOperator {
    /// The value is the given one.
    Equals,
    /// The value is not the given one.
    NotEquals,
    /// The value is one of the given ones.
    In,
    /// The value is none of the given ones.
    NotIn,
    /// The key exists.
    Exists,
    /// The key does not exist.
    DoesNotExist,
}

/// The attributes of a request that authorizers use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestAttributes {
    /// For resources a verb such as `get` or `list`, for paths the HTTP method in lower case.
    pub verb: String,
    /// Whether the request is for a resource. If not, only `verb` and `path` are used.
    pub is_resource: bool,
    /// Empty for cluster-scoped requests.
    pub namespace: String,
    /// The API group, which is empty for the core group.
    pub group: String,
    /// The API version, which no built-in authorizer uses.
    pub version: String,
    /// The plural name of the resource.
    pub resource: String,
    /// Such as `status` or `log`; empty for the object itself.
    pub subresource: String,
    /// The name of the object. It is empty for creates and for collections, unless the field selector is
    /// `metadata.name=x`.
    pub name: String,
    /// The path of a request that is not for a resource.
    pub path: String,
    /// The parsed requirements of the field selector.
    pub fields: Vec<SelectorRequirement>,
    /// The parsed requirements of the label selector.
    pub labels: Vec<SelectorRequirement>,
}

impl RequestAttributes {
    /// Creates the attributes of a request that is not for a resource.
    pub fn path(verb: &str, path: &str) -> RequestAttributes {
        RequestAttributes {
            verb: verb.to_owned(),
            path: path.to_owned(),
            ..RequestAttributes::default()
        }
    }

    /// Creates the attributes of a cluster-scoped request for a resource.
    pub fn resource(verb: &str, group: &str, resource: &str) -> RequestAttributes {
        RequestAttributes {
            verb: verb.to_owned(),
            is_resource: true,
            group: group.to_owned(),
            version: "*".to_owned(),
            resource: resource.to_owned(),
            ..RequestAttributes::default()
        }
    }

    /// Sets the namespace.
    #[must_use]
    pub fn in_namespace(mut self, namespace: &str) -> RequestAttributes {
        namespace.clone_into(&mut self.namespace);
        self
    }

    /// Sets the name of the object.
    #[must_use]
    pub fn named(mut self, name: &str) -> RequestAttributes {
        name.clone_into(&mut self.name);
        self
    }

    /// Sets the subresource.
    #[must_use]
    pub fn subresource(mut self, subresource: &str) -> RequestAttributes {
        subresource.clone_into(&mut self.subresource);
        self
    }

    /// Returns whether the field selector requires `key=value`.
    pub fn requires_field(&self, key: &str, value: &str) -> bool {
        self.fields.iter().any(|field| {
            field.key == key && field.operator == RequirementOperator::Equals && field.values == [value]
        })
    }
}

/// The content of a 403 response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Forbidden {
    /// The field `details.group` of the Status.
    pub group: String,
    /// The field `details.kind` of the Status, which contains the resource.
    pub resource: String,
    /// The field `details.name` of the Status.
    pub name: String,
    /// The complete message.
    pub message: String,
}

impl Forbidden {
    /// Creates an error with upstream's message, `RESOURCE.GROUP "NAME" is forbidden: WHY`.
    pub fn new(group: &str, resource: &str, name: &str, why: &str) -> Forbidden {
        let qualified = match (resource, group) {
            ("", _) => String::new(),
            (resource, "") => resource.to_owned(),
            (resource, group) => format!("{resource}.{group}"),
        };

        let message = match (qualified.as_str(), name) {
            ("", _) => format!("forbidden: {why}"),
            (resource, "") => format!("{resource} is forbidden: {why}"),
            (resource, name) => format!("{resource} {} is forbidden: {why}", go::quote(name)),
        };

        Forbidden {
            group: group.to_owned(),
            resource: resource.to_owned(),
            name: name.to_owned(),
            message,
        }
    }

    /// Creates an error for a role or binding.
    pub(crate) fn rbac(resource: &str, name: &str, why: &str) -> Forbidden {
        Forbidden::new(GROUP, resource, name, why)
    }
}

/// Returns the error for a request that no authorizer allows.
pub fn forbidden(user: &UserInfo, attributes: &RequestAttributes, reason: &str) -> Forbidden {
    let user = go::quote(&user.name);
    let verb = &attributes.verb;

    let mut why = if attributes.is_resource {
        let resource = match attributes.subresource.as_str() {
            "" => go::quote(&attributes.resource),
            sub => go::quote(&format!("{}/{sub}", attributes.resource)),
        };

        let scope = match attributes.namespace.as_str() {
            "" => "at the cluster scope".to_owned(),
            namespace => format!("in the namespace {}", go::quote(namespace)),
        };

        let group = go::quote(&attributes.group);
        format!("User {user} cannot {verb} resource {resource} in API group {group} {scope}")
    } else {
        format!("User {user} cannot {verb} path {}", go::quote(&attributes.path))
    };

    if !reason.is_empty() {
        why = format!("{why}: {reason}");
    }

    Forbidden::new(&attributes.group, &attributes.resource, &attributes.name, &why)
}
