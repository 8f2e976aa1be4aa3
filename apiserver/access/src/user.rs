//! The user that a request acts as.
//!
//! Upstream: `k8s.io/apiserver/pkg/authentication/user`, `k8s.io/apiserver/pkg/authentication/serviceaccount`.

use std::collections::BTreeMap;

use json_tree::{Value, json};
use serde::{Deserialize, Serialize};

/// Groups with a fixed meaning.
pub mod groups {
    /// Members have all permissions; no authorizer is asked.
    pub const MASTERS: &str = "system:masters";
    /// All users with a valid credential.
    pub const AUTHENTICATED: &str = "system:authenticated";
    /// All users without a credential.
    pub const UNAUTHENTICATED: &str = "system:unauthenticated";
    /// All node agents.
    pub const NODES: &str = "system:nodes";
    /// All service accounts.
    pub const SERVICE_ACCOUNTS: &str = "system:serviceaccounts";
    /// Administrators of an installed server, who are bound to the role `cluster-admin`.
    pub const CLUSTER_ADMINS: &str = "kontiki:cluster-admins";
}

/// User names with a fixed meaning.
pub mod users {
    /// The user of requests without a credential.
    pub const ANONYMOUS: &str = "system:anonymous";
    /// The administrator of the cluster.
    pub const ADMIN: &str = "kubernetes-admin";
    /// The controllers.
    pub const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";
    /// The scheduler.
    pub const SCHEDULER: &str = "system:kube-scheduler";
    /// The service proxy.
    pub const PROXY: &str = "system:kube-proxy";
    /// The API server as a client of node agents.
    pub const KUBELET_CLIENT: &str = "kube-apiserver-kubelet-client";
    /// The API server as a client of its own API.
    pub const APISERVER: &str = "system:apiserver";
    /// A server while it evaluates the health of the cluster. The default audit policy leaves its reads out.
    pub const STATUS: &str = "system:kontiki-status";
}

const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";
const NODE_PREFIX: &str = "system:node:";

/// The name, the groups and further attributes of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UserInfo {
    /// The name, which is unique among all existing users.
    #[serde(rename = "username", default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Distinguishes users that had the same name at different times. Often empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// The names of the groups, in the order of the authenticator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Further attributes, such as the pod that a token is bound to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
}

impl UserInfo {
    /// Returns a user with these groups, without `system:authenticated`.
    pub fn new(name: impl Into<String>, groups: &[&str]) -> UserInfo {
        UserInfo {
            name: name.into(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            ..UserInfo::default()
        }
    }

    /// Returns an authenticated user with these groups, for clients in this process.
    pub fn authenticated(name: impl Into<String>, groups: &[&str]) -> UserInfo {
        let mut user = UserInfo::new(name, groups);
        user.mark_authenticated();
        user
    }

    /// Returns the user of requests without a credential.
    pub fn anonymous() -> UserInfo {
        UserInfo::new(users::ANONYMOUS, &[groups::UNAUTHENTICATED])
    }

    /// Returns the user of a node's agent.
    pub fn node(name: &str) -> UserInfo {
        UserInfo::authenticated(format!("{NODE_PREFIX}{name}"), &[groups::NODES])
    }

    /// Returns the user of a service account.
    pub fn service_account(namespace: &str, name: &str, uid: &str) -> UserInfo {
        UserInfo {
            name: service_account_username(namespace, name),
            uid: uid.to_owned(),
            groups: service_account_groups(namespace)
                .into_iter()
                .chain([groups::AUTHENTICATED.to_owned()])
                .collect(),
            extra: BTreeMap::new(),
        }
    }

    /// Returns whether the user is a member of `group`.
    #[inline]
    pub fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|have| have == group)
    }

    /// Returns whether the user has all permissions without a check.
    pub fn is_privileged(&self) -> bool {
        self.in_group(groups::MASTERS)
    }

    /// Adds the group `system:authenticated` unless the user is a member.
    pub fn mark_authenticated(&mut self) {
        if !self.in_group(groups::AUTHENTICATED) {
            self.groups.push(groups::AUTHENTICATED.to_owned());
        }
    }

    /// Returns the namespace and the name if the user is a service account.
    pub fn as_service_account(&self) -> Option<(&str, &str)> {
        split_service_account(&self.name)
    }

    /// Returns the user as the `userInfo` of a review.
    pub fn to_tree(&self) -> Value {
        json_tree::to_value(self).unwrap_or_else(|_| json!({}))
    }
}

/// Returns the name of the node if the user is a node's agent. The name is empty if the user name lacks it.
pub fn node_identity(user: &UserInfo) -> Option<&str> {
    node_name(&user.name).filter(|_| user.in_group(groups::NODES))
}

/// Returns `system:serviceaccount:NAMESPACE:NAME`.
pub(crate) fn service_account_username(namespace: &str, name: &str) -> String {
    format!("{SERVICE_ACCOUNT_PREFIX}{namespace}:{name}")
}

/// Returns whether `username` is the user name of this service account.
pub(crate) fn is_service_account(username: &str, namespace: &str, name: &str) -> bool {
    let rest = username
        .strip_prefix(SERVICE_ACCOUNT_PREFIX)
        .and_then(|rest| rest.strip_prefix(namespace));

    rest.and_then(|rest| rest.strip_prefix(':')) == Some(name)
}

/// Returns the groups of all service accounts in `namespace`.
pub(crate) fn service_account_groups(namespace: &str) -> [String; 2] {
    [
        groups::SERVICE_ACCOUNTS.to_owned(),
        format!("{}:{namespace}", groups::SERVICE_ACCOUNTS),
    ]
}

/// Splits the user name of a service account into namespace and name. Returns `None` unless both are valid names.
pub(crate) fn split_service_account(username: &str) -> Option<(&str, &str)> {
    let (namespace, name) = username.strip_prefix(SERVICE_ACCOUNT_PREFIX)?.split_once(':')?;
    let valid = is_dns_label(namespace) && is_dns_subdomain(name);
    valid.then_some((namespace, name))
}

/// Returns the name of the node in `system:node:NAME`, which may be empty.
pub(crate) fn node_name(username: &str) -> Option<&str> {
    username.strip_prefix(NODE_PREFIX)
}

/// Checks an RFC 1123 label: at most 63 characters of `[a-z0-9-]`, without a hyphen at either end.
pub(crate) fn is_dns_label(text: &str) -> bool {
    let inner = text
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');

    (1..=63).contains(&text.len()) && inner && !text.starts_with('-') && !text.ends_with('-')
}

/// Checks an RFC 1123 subdomain: labels joined by dots, at most 253 bytes together.
pub(crate) fn is_dns_subdomain(text: &str) -> bool {
    let label = |part: &str| {
        let inner = part
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');

        !part.is_empty() && inner && !part.starts_with('-') && !part.ends_with('-')
    };

    text.len() <= 253 && text.split('.').all(label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_account_names_are_split_only_when_both_parts_are_names() {
        let check =
            |name: &str, want: Option<(&str, &str)>| assert_eq!(split_service_account(name), want, "{name}");

        check(
            "system:serviceaccount:default:builder",
            Some(("default", "builder")),
        );

        check("system:serviceaccount:default:a.b", Some(("default", "a.b")));
        check("system:serviceaccount:x", None);
        check("system:serviceaccount:x:", None);
        check("system:serviceaccount:A:b", None);
        check("system:serviceaccount:a:b:c", None);
        check("alice", None);
    }

    #[test]
    fn empty_fields_are_left_out() {
        assert_eq!(
            UserInfo::authenticated("u1", &["g1"]).to_tree(),
            json!({"username": "u1", "groups": ["g1", "system:authenticated"]}),
        );

        assert_eq!(UserInfo::default().to_tree(), json!({}));
    }
}
