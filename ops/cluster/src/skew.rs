//! Which versions of Kubernetes can belong to one cluster. The rules are upstream's: the servers differ by at most one minor
//! version, and a node is not newer than the servers and at most three minor versions older.

use command::failure::{Failure, FailureCode};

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
    fits(joining, VERSION, version).map_err(|(state, fix)| {
        Failure::new(
            FailureCode::Skew,
            format!("this version of kontiki is too {state} for the cluster of {server}"),
        )
        .why(format!("this host has {VERSION}, and the server {version}"))
        .fix(fix)
    })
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
