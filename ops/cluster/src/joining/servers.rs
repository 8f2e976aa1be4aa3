//! The names of all servers, which no worker node can have. Servers differ in their `--tls-san`, so each writes its own
//! entry into a ConfigMap. An entry stays while its server is down, and the leader removes it when the server is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use api_objects::tree::entries_at;
use apiserver::signing::{SERVERS, ServerNames};
use controller_runtime::{
    Client, ObjectPath, PatchKind, ResourceType, TypedWatcher, WatchSource, WatcherEvent, failure,
};
use json_tree::{Map, Value, json};
use k8s::k8s_openapi::api::core::v1::{ConfigMap, Endpoints};
use raft_store::{Interest, Key, MemberId, Revision, Store};
use tokio_util::sync::CancellationToken;

/// The annotation of the ConfigMap from the time of three voters until there is only one. Two are then an unfinished repair.
const HAD_THREE: &str = "kontiki.local/had-three-voters";
/// With its number, the label of the ConfigMap for each witness that has ever had a vote. It is written while the witness is a
/// member, so its removal needs no further write, and its certificate ends with it.
const ADMITTED: &str = "witness.kontiki.local/";
/// The field of an entry with the address and the port of the server's API.
const API_ADDRESS: &str = "api";
/// The field of an entry that is true from the orderly stop of its server until the next start.
const STOPPED: &str = "stopped";
const NAMESPACE: &str = "kube-system";
/// Pause after a write has failed.
const RETRY: Duration = Duration::from_secs(1);

/// Keeps the entry of this server for as long as it is polled. Commands show it as `host` if it has no node. After
/// `stopping`, the entry says that the server has stopped.
pub(crate) async fn publish(
    client: Client,
    store: Store,
    own: ServerNames,
    api_address: SocketAddr,
    host: Option<String>,
    stopping: CancellationToken,
) {
    let Some(member) = store.own_member() else { return };
    let mut entry = json!(own);
    entry[API_ADDRESS] = json!(api_address.to_string());

    if let (None, Some(host)) = (own.node, host) {
        entry["host"] = json!(host);
    }

    let selector = format!("metadata.namespace={NAMESPACE},metadata.name={SERVERS}");
    let source = WatchSource::all(&ResourceType::of::<ConfigMap>()).fields(&selector);
    let mut watch = TypedWatcher::<ConfigMap>::new(client.clone(), source);
    let mut membership = store.membership();
    let mut leadership = store.leadership();
    let mut stored = current(watch.next().await);
    let mut has_failed = false;

    loop {
        let is_stopping = stopping.is_cancelled();

        if is_stopping {
            entry[STOPPED] = json!(true);
        }

        let own = (member.id.to_string(), entry.to_string());

        // Only the leader is sure to know every member.
        let members = store.term().map(|_| {
            store
                .members()
                .iter()
                .map(|member| member.id.to_string())
                .collect()
        });

        let changes = changes(
            stored.as_ref().and_then(|stored| stored.data.as_ref()),
            &own,
            members,
        );

        let had_three = had_three_voters(&store);

        let mark = match store.members().iter().filter(|member| member.is_voter).count() {
            _ if store.term().is_none() => None,
            1 if had_three => Some(Value::Null),
            3.. if !had_three => Some(json!("true")),
            _ => None,
        };

        let failed = write(&client, stored.as_ref(), changes, mark, new_witnesses(&store))
            .await
            .err();

        if let Some(error) = failed
            .as_ref()
            .filter(|error| !has_failed && !failure::is_already_exists(error))
        {
            tracing::warn!(%error, "cannot publish the names of this server, retrying");
        }

        has_failed = failed.is_some();

        tokio::select! {
            event = watch.next() => stored = current(event),
            Ok(()) = membership.changed() => {}
            Ok(()) = leadership.changed() => {}
            () = tokio::time::sleep(RETRY), if has_failed => {}
            () = stopping.cancelled(), if !is_stopping => {}
        }
    }
}

/// The servers that have stopped in an orderly way, or are about to, and have not started again.
pub(crate) fn stopped(store: &Store) -> BTreeSet<MemberId> {
    let (config_map, _) = apiserver::stored::own_config_map(&store.view(), SERVERS).unwrap_or_default();

    let if_stopped = |(id, text): (&str, &str)| {
        let entry = json_tree::parse(text.as_bytes()).ok()?;
        let id = id.parse().ok()?;
        (entry[STOPPED] == true).then_some(MemberId(id))
    };

    entries_at(&config_map, "data")
        .into_iter()
        .filter_map(if_stopped)
        .collect()
}

/// Waits for a change of the entries after a revision. It also returns if the store no longer has that revision.
pub(crate) async fn changed(store: &Store, after: Revision) {
    let interest = Interest::Object(Key::new("configmaps", NAMESPACE, SERVERS));

    let has_changed = match store.watch(interest, after) {
        Ok(mut watcher) => watcher.next().await.is_ok(),
        Err(_) => false,
    };

    if !has_changed {
        tokio::time::sleep(RETRY).await;
    }
}

/// The addresses of the APIs of all servers in the ConfigMap, also of those that are silent or on a loopback address.
pub(crate) fn api_addresses(config_map: &Value) -> Vec<SocketAddr> {
    let address = |(_, text): (&str, &str)| {
        let entry = json_tree::parse(text.as_bytes()).ok()?;
        entry[API_ADDRESS].as_str()?.parse().ok()
    };

    entries_at(config_map, "data")
        .into_iter()
        .filter_map(address)
        .collect()
}

/// Whether the cluster has had three voters since it last had only one.
pub fn had_three_voters(store: &Store) -> bool {
    let stored = apiserver::stored::own_config_map(&store.view(), SERVERS);
    stored.is_some_and(|(map, _)| map["metadata"]["annotations"][HAD_THREE].is_string())
}

/// Whether a witness has had a vote, and is no longer a member.
pub(crate) fn is_removed_witness(store: &Store, witness: MemberId) -> bool {
    was_admitted(store, witness) && store.members().iter().all(|member| member.id != witness)
}

fn was_admitted(store: &Store, witness: MemberId) -> bool {
    let view = store.view();
    let stored = view.find("configmaps", NAMESPACE, SERVERS);
    stored.is_some_and(|entry| entry.object.label(&format!("{ADMITTED}{witness}")).is_some())
}

/// The labels that the leader has to add.
fn new_witnesses(store: &Store) -> Map {
    let voters = store
        .members()
        .into_iter()
        .filter(|member| member.is_witness && member.is_voter);

    let new = voters.filter(|member| store.term().is_some() && !was_admitted(store, member.id));

    new.map(|member| (format!("{ADMITTED}{}", member.id), json!("admitted")))
        .collect()
}

/// The names and addresses of all servers. One that has not published its names yet is known by its endpoint.
pub(super) async fn names(client: &Client) -> Result<Vec<String>, kube::Error> {
    let published: ConfigMap = or_empty(
        client
            .get(&ResourceType::of::<ConfigMap>(), NAMESPACE, SERVERS)
            .await,
    )?;

    let endpoints: Endpoints = or_empty(
        client
            .get(&ResourceType::of::<Endpoints>(), "default", "kubernetes")
            .await,
    )?;

    let names = published
        .data
        .into_iter()
        .flatten()
        .flat_map(|(_, text)| ServerNames::parse(&text).names);

    Ok(names.chain(addresses_in(endpoints)).collect())
}

pub(crate) fn addresses_in(endpoints: Endpoints) -> Vec<String> {
    let subsets = endpoints.subsets.into_iter().flatten();
    let addresses = subsets.flat_map(|subset| subset.addresses).flatten();
    addresses.map(|address| address.ip).collect()
}

fn or_empty<T: Default>(found: Result<T, kube::Error>) -> Result<T, kube::Error> {
    found.or_else(|error| {
        if failure::is_not_found(&error) {
            Ok(T::default())
        } else {
            Err(error)
        }
    })
}

fn current(event: WatcherEvent<ConfigMap>) -> Option<ConfigMap> {
    match event {
        WatcherEvent::Listed(mut found) => found.pop(),
        WatcherEvent::Applied(found) => Some(found),
        WatcherEvent::Deleted(_) => None,
    }
}

/// The merge patch of the entries. `members` are the ids of all servers, if they are known.
fn changes(
    stored: Option<&BTreeMap<String, String>>,
    (id, names): &(String, String),
    members: Option<Vec<String>>,
) -> Map {
    let is_removed =
        |other: &&String| *other != id && members.as_ref().is_some_and(|all| !all.contains(other));

    let removed = stored.into_iter().flat_map(BTreeMap::keys).filter(is_removed);
    let mut changes: Map = removed.map(|other| (other.clone(), Value::Null)).collect();

    if stored.and_then(|stored| stored.get(id)) != Some(names) {
        changes.insert(id.clone(), json!(names));
    }

    changes
}

/// `mark` is a new value of [`HAD_THREE`].
async fn write(
    client: &Client,
    stored: Option<&ConfigMap>,
    data: Map,
    mark: Option<Value>,
    labels: Map,
) -> Result<(), kube::Error> {
    let resource = ResourceType::of::<ConfigMap>();

    let written = match stored {
        _ if data.is_empty() && mark.is_none() && labels.is_empty() => return Ok(()),
        Some(_) => {
            let annotations = Map::from_iter(mark.map(|mark| (HAD_THREE.to_owned(), mark)));
            let patch = json!({"metadata": {"annotations": annotations, "labels": labels}, "data": data});
            client.patch(
                &resource,
                ObjectPath::namespaced(NAMESPACE, SERVERS),
                PatchKind::Merge,
                &patch,
            )
        }
        None => client.create(
            &resource,
            ObjectPath::collection_in(NAMESPACE),
            &json!({"metadata": {"name": SERVERS}, "data": data}),
        ),
    };

    written.await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_writes_its_entry_and_the_leader_removes_those_of_former_members() {
        let pair = |id: &str, names: &str| (id.to_owned(), names.to_owned());
        let stored = BTreeMap::from([pair("1", "a"), pair("2", "b"), pair("3", "c")]);
        let changes = |own, members| Value::from(changes(Some(&stored), &own, members));
        assert_eq!(changes(pair("1", "a"), None), json!({}));
        assert_eq!(changes(pair("1", "x"), None), json!({"1": "x"}));

        assert_eq!(
            changes(pair("1", "a"), Some(vec!["2".to_owned()])),
            json!({"3": null})
        );
    }
}
