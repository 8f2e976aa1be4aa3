//! The requests that the components of a server repeat for as long as it runs. Their events would be 120 MB a day in an idle
//! cluster, so the default policy records only those that fail.

use access::{UserInfo, groups, users};

use crate::resources::request::info::RequestInfo;

const COMPONENTS: [&str; 3] = [users::CONTROLLER_MANAGER, users::SCHEDULER, users::APISERVER];

/// Whether a request from the process of the server is such a one. Over the network, the same users may be stolen credentials.
pub(super) fn is_routine(user: &UserInfo, info: &RequestInfo, query: &str) -> bool {
    let is_node = || user.groups.iter().any(|group| *group == groups::NODES);
    let is_component = || {
        ["system:", "kontiki:"]
            .iter()
            .any(|prefix| user.name.starts_with(prefix))
            || user.name == users::ADMIN
    };

    match (&*info.verb, &*info.group, &*info.resource) {
        ("patch", "", "nodes") if info.subresource == "status" => is_node(),
        _ if !info.subresource.is_empty() => false,
        // The list with which a component begins to follow Secrets is recorded.
        ("watch", _, resource) => is_component() && (resource != "secrets" || is_continuation(query)),
        ("update", "coordination.k8s.io", "leases") => is_node() || COMPONENTS.contains(&&*user.name),
        ("get", "", "nodes" | "configmaps") => is_node(),
        _ => false,
    }
}

/// Whether a watch continues an earlier read, and so does not begin with the existing objects.
fn is_continuation(query: &str) -> bool {
    let value = |prefix| query.split('&').find_map(|pair| pair.strip_prefix(prefix));

    value("sendInitialEvents=").is_none() && !matches!(value("resourceVersion="), None | Some("" | "0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_renewals_watches_and_polls_of_components_are_routine() {
        let node = UserInfo::node("n");
        let scheduler = UserInfo::authenticated(users::SCHEDULER, &[]);
        let admin = UserInfo::authenticated(users::ADMIN, &[groups::MASTERS]);

        for (verb, group, resource, expected) in [
            ("update", "coordination.k8s.io", "leases", [true, true, false]),
            ("update", "example.com", "leases", [false; 3]),
            ("delete", "coordination.k8s.io", "leases", [false; 3]),
            ("watch", "", "pods", [true; 3]),
            ("watch", "", "secrets", [false; 3]),
            ("get", "", "nodes", [true, false, false]),
            ("get", "", "secrets", [false; 3]),
            ("patch", "", "nodes", [false; 3]),
        ] {
            let info = RequestInfo::from(access::rbac::RequestAttributes::resource(verb, group, resource));

            assert_eq!(
                [&node, &scheduler, &admin].map(|user| is_routine(user, &info, "")),
                expected,
                "{info:?}"
            );
        }
    }

    #[test]
    fn a_watch_of_secrets_is_routine_only_if_it_continues() {
        let manager = UserInfo::authenticated(users::CONTROLLER_MANAGER, &[]);
        let info = RequestInfo::from(access::rbac::RequestAttributes::resource("watch", "", "secrets"));

        for (query, expected) in [
            ("watch=true&resourceVersion=7", true),
            ("watch=true&resourceVersion=0", false),
            ("watch=true&resourceVersion=7&sendInitialEvents=true", false),
            ("watch=true", false),
        ] {
            assert_eq!(is_routine(&manager, &info, query), expected, "{query}");
        }
    }
}
