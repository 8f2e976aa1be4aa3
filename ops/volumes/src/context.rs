//! What the tasks of this crate know about the server that runs them, and about the other servers.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};

use access::seal::Keyring;
use apiserver::ApiServer;
use apiserver::signing::SERVERS;
use command::failure::{Failure, FailureCode, FailureContext as _};
use controller_runtime::events::EventApi;
use controller_runtime::{Client, EventRecorder, EventType, ObjectReference};
use json_tree::Value;
use kontiki_backup::destination::KnownDirectory;
use raft_store::{MemberId, Store, View};
use tokio_util::sync::CancellationToken;

use crate::inventory::{BuiltInVolume, DecryptingView};
use crate::locks::{SeenLocks, VolumeLocks};

/// Tells whether another server has answered this one lately.
pub type ServerLiveness = Arc<dyn Fn(MemberId) -> bool + Send + Sync>;

/// Asks the scheduler about the successors of some pods, given the new nodes of others. It returns the reason against each node
/// that does not fit, and nothing if no scheduler runs in this server.
pub type SchedulerFilters<'a> = dyn Fn(
        &[controller_runtime::ObjectKey],
        &BTreeMap<controller_runtime::ObjectKey, String>,
    ) -> BTreeMap<String, String>
    + Send
    + Sync
    + 'a;

/// One server with its store and its API. Clones share everything.
#[derive(Clone)]
pub struct VolumeOpsContext {
    /// The replica of the store in this server, which may lag behind the leader.
    pub store: Store,
    /// Opens the streams to nodes.
    pub api: ApiServer,
    /// A client with the permissions of the administrator, whose writes succeed in every term.
    pub client: Client,
    /// One backup or cleanup at a time writes to the repository of a volume.
    pub(crate) locks: VolumeLocks,
    /// The locks that others have in those repositories.
    pub(crate) seen_locks: SeenLocks,
    /// The directory with the store.
    pub(crate) server_dir: Arc<Path>,
    keyring: Arc<Keyring>,
    /// The password of another cluster's backups, such as while the first server of a copy restores the volumes.
    original_password: Arc<Mutex<Option<String>>>,
    is_live: ServerLiveness,
    /// It starts with the first event.
    recorder: Arc<OnceLock<EventRecorder>>,
    stop: CancellationToken,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberServer {
    /// The id of the member.
    pub id: String,
    /// The name of its node or host if no other server has it, and otherwise the id.
    pub name: String,
    /// The name of the node that runs in this server; `None` if it has none or has not published it.
    pub node: Option<String>,
    /// Whether it has answered this server lately.
    pub is_live: bool,
}

impl VolumeOpsContext {
    /// `keyring` decrypts the objects in the store. Events are written until `stop`.
    pub fn new(
        (store, keyring, server_dir): (Store, Arc<Keyring>, &Path),
        (api, client): (ApiServer, Client),
        is_live: ServerLiveness,
        stop: CancellationToken,
    ) -> Self {
        let locks = VolumeLocks::default();
        let original_password = Arc::default();
        let recorder = Arc::default();
        let server_dir = server_dir.into();

        Self {
            store,
            api,
            client,
            locks,
            seen_locks: SeenLocks::default(),
            server_dir,
            keyring,
            original_password,
            is_live,
            recorder,
            stop,
        }
    }

    pub(crate) fn original_password(&self) -> Option<String> {
        self.original_password.lock().expect("no holder panics").clone()
    }

    pub(crate) fn set_original_password(&self, password: Option<String>) {
        *self.original_password.lock().expect("no holder panics") = password;
    }

    /// A context whose reads of backups use the password of another cluster. It shares everything else.
    pub(crate) fn with_password(&self, password: String) -> Self {
        Self {
            original_password: Arc::new(Mutex::new(Some(password))),
            ..self.clone()
        }
    }

    /// The encryption keys of this server.
    pub(crate) fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// The objects as this server has them now.
    pub fn state(&self) -> DecryptingView {
        self.state_of(self.store.view())
    }

    /// An earlier state, with the keys of this server.
    pub(crate) fn state_of(&self, view: View) -> DecryptingView {
        DecryptingView::new(view, Some(self.keyring.clone()))
    }

    /// The objects with every write that was acknowledged before the call.
    pub async fn current(&self) -> Result<DecryptingView, Failure> {
        let view = self.store.linearizable().await.map_err(|error| {
            Failure::new(
                FailureCode::Unavailable,
                "cannot read the current state of the cluster",
            )
            .why(error)
            .fix("see `kontiki status`")
        })?;

        Ok(DecryptingView::new(view, Some(self.keyring.clone())))
    }

    /// Fails while the disk with the backups of the schedule is missing, which would look as if there were none.
    pub(crate) async fn check_destination(&self, destination: &Path) -> Result<(), Failure> {
        let known = KnownDirectory::new(Some(&self.server_dir));
        let destination = destination.to_owned();

        tasks::spawn_blocking(move || known.check(&destination))
            .await
            .step("cannot check the destination")?
    }

    /// The entry of this server in [`VolumeOpsContext::servers`]. If it is not listed, its id is also its name.
    pub fn own(&self) -> MemberServer {
        let id = self
            .store
            .own_member()
            .map(|member| member.id.to_string())
            .unwrap_or_default();

        let listed = self.servers().into_iter().find(|server| server.id == id);

        listed.unwrap_or_else(|| MemberServer {
            name: id.clone(),
            id,
            node: None,
            is_live: true,
        })
    }

    /// All servers, with this one.
    pub fn servers(&self) -> Vec<MemberServer> {
        let own = self.store.own_member().map(|member| member.id);
        let members = self.store.servers().into_iter();
        let members = members.map(|member| (member.id, Some(member.id) == own || (self.is_live)(member.id)));

        named(
            members,
            &self
                .state()
                .object("configmaps", "kube-system", SERVERS)
                .unwrap_or_default(),
        )
    }

    /// Records an event about the claim of a volume.
    pub fn event(&self, volume: &BuiltInVolume, severity: EventType, reason: &str, message: String) {
        if volume.claim.is_empty() {
            return;
        }

        let claim = ObjectReference {
            api_version: "v1".to_owned(),
            kind: "PersistentVolumeClaim".to_owned(),
            namespace: volume.namespace.clone(),
            name: volume.claim.clone(),
            uid: volume.claim_uid.to_string(),
            resource_version: String::new(),
        };

        let start = || {
            EventRecorder::start(
                self.client.clone(),
                "kontiki-volumes",
                EventApi::Count,
                self.stop.clone(),
            )
        };

        self.recorder
            .get_or_init(start)
            .event(claim, severity, reason, message);
    }
}

/// Gives each member the names that it has published in a ConfigMap.
fn named(members: impl Iterator<Item = (MemberId, bool)>, published: &Value) -> Vec<MemberServer> {
    let server = |(id, is_live): (MemberId, bool)| {
        let id = id.to_string();

        let entry: Value = published["data"][id.as_str()]
            .as_str()
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default();

        let node = entry["node"].as_str().map(str::to_owned);

        let name = node
            .as_deref()
            .or(entry["host"].as_str())
            .unwrap_or(&id)
            .to_owned();

        MemberServer {
            id,
            name,
            node,
            is_live,
        }
    };

    let servers: Vec<MemberServer> = members.map(server).collect();

    let distinct = |server: &MemberServer| {
        let is_shared = servers
            .iter()
            .any(|other| other.name == server.name && other.id != server.id);

        MemberServer {
            name: if is_shared { &server.id } else { &server.name }.clone(),
            ..server.clone()
        }
    };

    servers.iter().map(distinct).collect()
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn no_two_servers_have_one_name() {
        let host = r#"{"node": null, "host": "h"}"#;
        let node = r#"{"node": "a"}"#;
        let published = json!({"data": {"1": node, "2": host, "3": host, "4": r#"{"host": "i"}"#}});
        let servers = named((1..=5).map(|id| (MemberId(id), true)), &published);

        assert_eq!(
            servers.iter().map(|server| &*server.name).collect::<Vec<_>>(),
            ["a", "2", "3", "i", "5"]
        );

        assert_eq!(
            servers
                .iter()
                .filter_map(|server| server.node.as_deref())
                .collect::<Vec<_>>(),
            ["a"]
        );
    }
}
