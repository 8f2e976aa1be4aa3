//! Shows and raises the feature level of the cluster.
//!
//! The level rises only on request, because a server that lacks the new level can no longer start, which rules out a
//! rollback. A member that does not answer blocks the request in the same way as one that is too old, because its version is
//! unknown. So does a node of another version, because the servers could no longer roll back to it.

use std::fmt::Display;
use std::path::Path;

use api_objects::settings::unstored_earlier_defaults;
use api_objects::tree::str_at;
use command::failure::{Failure, FailureCode};
use raft_store::{FEATURE_LEVEL_MAX, Feature, MemberLevel, RaiseLevelError, Store, View};
use serde::{Deserialize, Serialize};

use super::members::MemberList;
use crate::keys::file::KeyFile;
use crate::skew::VERSION;

/// The feature levels of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FeatureLevels {
    /// The level that the cluster uses.
    pub used: u32,
    /// The highest level that the asked server supports. `kontiki upgrade commit` raises the cluster to it.
    pub(crate) available: u32,
    /// All servers, learners included.
    pub servers: Vec<ServerLevel>,
}

/// The highest feature level that a server supports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerLevel {
    /// The server's number, as text because some JSON readers lose digits of large numbers.
    pub id: String,
    /// The name of its node or its host. The client adds it.
    pub name: Option<String>,
    /// `HOST:PORT` at which the other servers reach it.
    pub address: String,
    /// `None` if the server does not answer.
    pub supported: Option<u32>,
}

impl FeatureLevels {
    /// Whether the cluster uses the highest level that the asked server supports.
    pub(crate) fn is_committed(&self) -> bool {
        self.used >= self.available
    }

    /// Adds the names of the servers.
    pub(super) fn with_names(mut self, members: &MemberList) -> Self {
        for server in &mut self.servers {
            server.name = members
                .find(&server.id)
                .first()
                .and_then(|listed| listed.name.clone());
        }

        self
    }

    /// A table of the servers below the level that the cluster uses.
    pub fn table(&self) -> String {
        let state = if self.is_committed() {
            "the upgrade is committed".to_owned()
        } else {
            format!("`kontiki upgrade commit` raises it to {}", self.available)
        };

        let widest = |column: fn(&ServerLevel) -> &str, head: &str| {
            self.servers
                .iter()
                .map(|server| column(server).len())
                .chain([head.len()])
                .max()
                .unwrap_or_default()
        };

        let first = widest(|server| &server.id, "ID");
        let second = widest(|server| &server.address, "ADDRESS");
        let mut lines = vec![format!("feature level {}: {state}", self.used), String::new()];

        lines.push(format!(
            "{:<first$}   {:<second$}   SUPPORTS    NAME",
            "ID", "ADDRESS"
        ));

        for ServerLevel {
            id,
            name,
            address,
            supported,
        } in &self.servers
        {
            let supported = supported.map_or("no answer".to_owned(), |level| level.to_string());
            let name = name.as_deref().unwrap_or("-");

            lines.push(format!(
                "{id:<first$}   {address:<second$}   {supported:<9}   {name}"
            ));
        }

        lines.join("\n")
    }
}

/// The feature levels of the cluster, after asking each member.
pub(super) async fn levels(store: &Store) -> FeatureLevels {
    let server = |MemberLevel {
                      member, supported, ..
                  }| ServerLevel {
        id: member.id.to_string(),
        name: None,
        address: member.address,
        supported: supported.ok(),
    };

    let servers = store.member_levels().await.into_iter().map(server).collect();

    FeatureLevels {
        used: store.feature_level(),
        available: FEATURE_LEVEL_MAX,
        servers,
    }
}

/// Raises the feature level, and returns the levels after that. `dir` is the directory of this server.
pub(super) async fn commit(store: &Store, dir: &Path) -> Result<FeatureLevels, Failure> {
    // The client asks again. The servers store them within a second.
    if let Some(name) = unstored_default(store) {
        return Err(not_now(format!(
            "the cluster has not stored its value of the setting {name} yet"
        )));
    }

    // A server that is too old is the more basic obstacle, and its node would be named too.
    let are_upgraded = |levels: Vec<MemberLevel>| {
        levels
            .into_iter()
            .all(|member| member.supported.is_ok_and(|level| level >= FEATURE_LEVEL_MAX))
    };

    if store.feature_level() < FEATURE_LEVEL_MAX && are_upgraded(store.member_levels().await) {
        let view = store.view();
        let dir = dir.to_owned();

        // A KMS provider may take long.
        let checked = tasks::spawn_blocking(move || check_nodes(&view, &dir)).await;
        checked.map_err(not_now)?.map_err(blocked)?;
    }

    match store.raise_feature_level().await {
        Ok(_) => Ok(levels(store).await),
        Err(error @ (RaiseLevelError::Unsupported { .. } | RaiseLevelError::Unanswered { .. })) => {
            Err(blocked(error))
        }
        // The client asks again. A level that is already raised is not an error.
        Err(
            error @ (RaiseLevelError::MembersChanged
            | RaiseLevelError::Unconfirmed(_)
            | RaiseLevelError::Propose(_)),
        ) => Err(not_now(error)),
    }
}

fn not_now(why: impl Display) -> Failure {
    Failure::new(FailureCode::Unavailable, format!("{why}")).fix("see `kontiki status`")
}

fn blocked(why: impl Display) -> Failure {
    Failure::new(FailureCode::Conflict, format!("{why}"))
        .fix("upgrade and start that host, or remove it from the cluster; then repeat this command")
}

/// Why the nodes keep the upgrade from being committed.
#[derive(Debug, thiserror::Error)]
enum NodeObstacle {
    #[error("cannot read the version of the node {0}")]
    Unreadable(String),
    #[error("these nodes do not run {VERSION} yet: {}", .0.join(", "))]
    Behind(Vec<String>),
}

fn check_nodes(view: &View, dir: &Path) -> Result<(), NodeObstacle> {
    let nodes = || view.list("nodes", None, None);
    let are_encrypted = nodes().any(|entry| entry.object.sealing.is_some());
    let keys = are_encrypted.then(|| KeyFile::read(dir).ok()).flatten();
    let mut behind = Vec::new();

    for entry in nodes() {
        let name = entry.object.key.name.to_string();

        let Ok(node) = apiserver::stored::decode(&entry.object, keys.as_ref().map(|keys| &keys.keyring))
        else {
            return Err(NodeObstacle::Unreadable(name));
        };

        if is_other_release(str_at(&node, "status.nodeInfo.kubeletVersion")) {
            behind.push(name);
        }
    }

    if behind.is_empty() {
        Ok(())
    } else {
        Err(NodeObstacle::Behind(behind))
    }
}

/// Upstream's kubelets are upgraded independently.
fn is_other_release(version: &str) -> bool {
    version.contains("+kontiki.") && version != VERSION
}

/// A setting whose value the commit would change, because the cluster has it only as the default of an earlier release.
fn unstored_default(store: &Store) -> Option<&'static str> {
    if store.has(Feature::UniformDefaults) {
        return None;
    }

    let (settings, _) = apiserver::stored::own_config_map(&store.view(), apiserver::SETTINGS_NAME).unzip();
    let unstored = unstored_earlier_defaults(&settings.unwrap_or_default()["data"]);

    unstored.first().map(|(name, _)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_of_another_release_prevents_the_commit() {
        let mut converter = apiserver::transfer::StorageConverter::new(std::sync::Arc::new(
            access::seal::Keyring::generate(&mut access::seal::OsRandom),
        ));

        let mut checked = |versions: &[&str]| {
            let mut entries = Vec::new();

            for (version, number) in versions.iter().zip(1..) {
                let node = json_tree::json!({
                    "apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("n{number}"), "uid": format!("u{number}")},
                    "status": {"nodeInfo": {"kubeletVersion": version}},
                });

                let adopted = converter.adopt(node).unwrap();
                let object = converter.object(&adopted).unwrap();
                let revision = raft_store::Revision(number);
                entries.push(raft_store::Entry::new(object, revision, revision).into());
            }

            let state = raft_store::backup::FrozenState::of(raft_store::Revision(9), entries);
            check_nodes(state.view(), Path::new("/nowhere")).map_err(|why| why.to_string())
        };

        assert_eq!(checked(&[VERSION, "v1.34.2"]), Ok(()));

        assert_eq!(
            checked(&[VERSION, "v1.36.1+kontiki.0.4.0"]),
            Err(format!("these nodes do not run {VERSION} yet: n2"))
        );
    }

    #[test]
    fn the_table_shows_which_server_is_behind() {
        let server = |id: &str, host: u8, supported| ServerLevel {
            id: id.into(),
            name: Some(format!("host-{host}")),
            address: format!("10.0.0.{host}:6444"),
            supported,
        };

        let servers = vec![
            server("1", 11, Some(1)),
            server("80224", 12, Some(0)),
            server("906", 13, None),
        ];

        let levels = FeatureLevels {
            used: 0,
            available: 1,
            servers,
        };

        let expected = "\
feature level 0: `kontiki upgrade commit` raises it to 1

ID      ADDRESS          SUPPORTS    NAME
1       10.0.0.11:6444   1           host-11
80224   10.0.0.12:6444   0           host-12
906     10.0.0.13:6444   no answer   host-13";

        assert_eq!(levels.table(), expected);
        assert!(!levels.is_committed());
    }
}
