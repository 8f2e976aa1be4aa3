//! Which versions of Kubernetes can belong to one cluster. The rules are upstream's: the servers differ by at most one minor
//! version, and a node is not newer than the servers and at most three minor versions older. Of Kontiki's releases, only the
//! previous one may run beside this one.

use api_objects::releases;
use command::failure::{Failure, FailureCode};
use raft_store::Store;

/// The version that `/version` and the node agent report.
pub const VERSION: &str = k8s::version::GIT_VERSION;
/// How many minor versions a node may be behind the servers.
const NODE_BEHIND_MAX: u32 = 3;

/// The role of the host that joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoiningRole {
    Server,
    Node,
}

/// Refuses to join the cluster of `server`, which runs `version`, if the versions do not fit.
///
/// # Errors
/// This program is too new or too old.
pub(crate) fn check(joining: JoiningRole, server: &str, version: &str) -> Result<(), Failure> {
    if releases::is_outdated(version) {
        return Err(outdated_cluster(format!("{server} runs {version}")));
    }

    fits(joining, VERSION, version).map_err(|(state, fix)| {
        Failure::new(
            FailureCode::Skew,
            format!("this version of kontiki is too {state} for the cluster of {server}"),
        )
        .why(format!("this host has {VERSION}, and the server {version}"))
        .fix(fix)
    })
}

/// Waits until no release before the previous one can take part in the cluster any more.
///
/// # Errors
/// A member runs such a release.
pub async fn exclude_outdated_members(store: &Store) -> Result<(), Failure> {
    store.reach_minimum_level().await.map_err(outdated_cluster)
}

/// The refusal to run in a cluster of a release before the previous one.
pub(crate) fn outdated_cluster(why: impl std::fmt::Display) -> Failure {
    let what = format!(
        "this version cannot run beside a release before {}",
        releases::PREVIOUS
    );
    Failure::new(FailureCode::Skew, what)
        .why(why)
        .fix(releases::REMEDY)
}

/// Whether this version can be that of the servers, beside a server or a node with another one.
pub fn can_follow(version: &str, is_node: bool) -> bool {
    if is_node {
        fits(JoiningRole::Node, version, VERSION).is_ok()
    } else {
        fits(JoiningRole::Server, VERSION, version).is_ok()
    }
}

/// Says why two versions do not fit, and what to do. A version that cannot be read is accepted.
fn fits(joining: JoiningRole, own: &str, theirs: &str) -> Result<(), (&'static str, String)> {
    let (Some(own), Some(server)) = (minor(own), minor(theirs)) else {
        return Ok(());
    };

    let install = format!("install the version of the servers on this host: {theirs}");
    let newer_max = if joining == JoiningRole::Server { 1 } else { 0 };

    let older_max = if joining == JoiningRole::Server {
        1
    } else {
        NODE_BEHIND_MAX
    };

    if own > server + newer_max {
        return Err(("new", format!("upgrade the servers first, or {install}")));
    }

    if own + older_max < server {
        return Err(("old", install));
    }

    Ok(())
}

/// The minor version in a text such as `v1.36.1+kontiki.0.1.0`.
fn minor(version: &str) -> Option<u32> {
    version.trim_start_matches('v').split('.').nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_host_joins_a_cluster_from_before_the_previous_release() {
        for role in [JoiningRole::Server, JoiningRole::Node] {
            let refusal = check(role, "first:6443", "v1.36.1+kontiki.0.4.0").unwrap_err();
            assert_eq!(refusal.code(), FailureCode::Skew as u8);
            assert!(
                refusal
                    .summary()
                    .contains("cannot run beside a release before 0.5.0")
            );
            assert!(check(role, "first:6443", "v1.36.1+kontiki.0.5.0").is_ok());
        }
    }

    #[test]
    fn versions_fit_as_in_upstream() {
        use JoiningRole::{Node, Server};

        for (joining, own, server, refused) in [
            (Node, "v1.36.1+kontiki.0.1.0", "v1.36.0", None),
            (Node, "v1.36.1", "v1.39.0", None),
            (Node, "v1.36.1", "v1.40.0", Some("old")),
            (Node, "v1.37.0", "v1.36.9", Some("new")),
            (Server, "v1.37.0", "v1.36.9", None),
            (Server, "v1.36.0", "v1.37.0", None),
            (Server, "v1.38.0", "v1.36.9", Some("new")),
            (Server, "v1.36.0", "v1.38.0", Some("old")),
            (Server, "v1.36.0", "unknown", None),
        ] {
            let found = fits(joining, own, server).err().map(|(state, _)| state);
            assert_eq!(found, refused, "{joining:?} {own} joins {server}");
        }
    }
}
