//! Tells the writes with which the cluster follows a change from the changes of people and their tools. Pure.
//!
//! A client chooses its own name, so this only shortens reports. It decides no permission.

use access::users;
use mvcc::WriteOrigin;

/// The field managers of the built-in controllers. People also use service accounts of kube-system.
const CONTROLLERS: [&str; 2] = ["kube-controller-manager", "clusterrole-aggregation-controller"];

/// The clients with which a server acts as the administrator.
const OWN_CLIENTS: [&str; 2] = ["kontiki-volumes", "kontiki-notify"];

/// The kind of a writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriterKind {
    Person,
    /// A program that people have set up, such as an operator.
    Tool,
    /// A part of the cluster, or a writer that is not known.
    Component,
}

impl WriterKind {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Person => "person",
            Self::Tool => "tool",
            Self::Component => "component",
        }
    }
}

pub(super) fn actor(origin: Option<&WriteOrigin>) -> WriterKind {
    let Some(origin) = origin.filter(|origin| !is_component(origin)) else {
        return WriterKind::Component;
    };

    let prefixes = [
        "system:serviceaccount:",
        "system:bootstrap:",
        "kontiki:",
        users::APISERVER,
    ];

    if prefixes.iter().any(|prefix| origin.user.starts_with(prefix)) {
        WriterKind::Tool
    } else {
        WriterKind::Person
    }
}

/// Whether a write in the changes of the whole cluster is automatic.
pub(super) fn in_timeline(resource: &str, origin: Option<&WriteOrigin>) -> bool {
    // The server allocates the address of a Service within the request of its user.
    resource == "ipaddresses.networking.k8s.io"
        || origin.is_none_or(|origin| is_status(origin) || is_component(origin))
}

/// Whether an update in the versions of one object is automatic. A component that changes the content, as an autoscaler does,
/// is shown: the values of the other versions would not follow from each other without it. `parts_changed` are the first elements of
/// the changed fields.
pub(super) fn in_versions(origin: Option<&WriteOrigin>, parts_changed: &[&str]) -> bool {
    let is_within = |parts: &[&str]| parts_changed.iter().all(|changed| parts.contains(changed));

    origin.is_some_and(is_status)
        || (origin.is_none_or(is_component) && is_within(&["f:status", "f:metadata"]))
}

fn is_status(origin: &WriteOrigin) -> bool {
    origin.request.ends_with(" status") && !origin.client.starts_with("kubectl")
}

fn is_component(WriteOrigin { user, client, .. }: &WriteOrigin) -> bool {
    // The API server writes the settings from its flags as `kontiki`.
    (&**user == users::APISERVER && &**client != "kontiki")
        || [users::CONTROLLER_MANAGER, users::SCHEDULER, users::PROXY].contains(&&**user)
        || user.starts_with("system:node:")
        || (&**user == users::ADMIN && OWN_CLIENTS.contains(&&**client))
        || (user.starts_with("system:serviceaccount:kube-system:") && CONTROLLERS.contains(&&**client))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_and_their_tools_are_never_automatic() {
        let account = "system:serviceaccount:kube-system:some";

        for (user, client, request, field, expected) in [
            ("ann", "helm", "apply", "f:metadata", [false, false]),
            ("ann", "kubectl-edit", "patch status", "f:status", [false, false]),
            (account, "kubectl-label", "patch", "f:metadata", [false, false]),
            (account, "operator", "update status", "f:status", [true, true]),
            (account, CONTROLLERS[0], "update", "f:metadata", [true, true]),
            (account, CONTROLLERS[0], "update scale", "f:spec", [true, false]),
            ("system:node:a", "kubelet", "patch", "f:metadata", [true, true]),
        ] {
            let origin = WriteOrigin {
                time_us: 0,
                user: user.into(),
                client: client.into(),
                request: request.into(),
            };

            let found = [
                in_timeline("pods", Some(&origin)),
                in_versions(Some(&origin), &[field]),
            ];

            assert_eq!(found, expected, "{origin:?}");
        }
    }
}
