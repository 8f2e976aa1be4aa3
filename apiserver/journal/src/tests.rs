//! Journals in a store in memory. An attribute gives an object its weight, so that no test has to encode megabytes of JSON.

use access::seal::OsRandom;
use api_objects::tree::{entries_at, list_at, str_at};
use json_tree::json;
use raft_store::{Env, StoreOptions};

use super::*;

const CLAIMS: &str = "persistentvolumeclaims";
const SETS: &str = "statefulsets.apps";

struct PlainCodec;

impl ObjectCodec for PlainCodec {
    fn open(&self, object: &StoredObject) -> Option<Value> {
        json_tree::parse(&object.bytes.read()).ok()
    }

    fn encode(&self, _: &View, key: &Key, object: Value) -> Option<StoredObject> {
        let labels = entries_at(&object, "metadata.labels").into_iter();
        let owners = list_at(&object, "metadata.ownerReferences").iter();
        let phase = object["status"]["phase"].as_str().unwrap_or("Active");
        let weight = " ".repeat(usize::try_from(object["mib"].as_u64().unwrap_or(0) << 20).ok()?);
        let mut attributes = vec![
            ("status.phase".into(), phase.into()),
            ("weight".into(), weight.into()),
        ];

        if let Some(port) = object["port"].as_u64() {
            attributes.push((format!("held.port.{port}").into(), "1".into()));
        }

        Some(StoredObject {
            key: key.clone(),
            uid: str_at(&object, "metadata.uid").into(),
            version: "v1".into(),
            sealing: None,
            labels: labels.map(|(name, value)| (name.into(), value.into())).collect(),
            attributes,
            owners: owners.map(|owner| str_at(owner, "uid").into()).collect(),
            metadata: 0..0,
            revision_at: 0,
            bytes: object.to_string().into(),
        })
    }
}

/// An object of this many MiB. Its uid is its name, unless `content` has another.
fn object(resource: &str, name: &str, mib: u64, mut content: Value) -> StoredObject {
    let is_namespaced = resource != "namespaces" && !name.ends_with("-held");
    let key = Key::new(resource, if is_namespaced { "shop" } else { "" }, name);
    let reference = json!({"namespace": "shop", "name": name.trim_end_matches("-held")});

    if content["metadata"]["uid"].is_null() {
        content["metadata"]["uid"] = name.into();
    }

    content["metadata"]["name"] = name.into();
    content["spec"]["claimRef"] = reference.clone();
    content["spec"]["parentRef"] = reference;
    content["mib"] = mib.into();
    PlainCodec.encode(&View::default(), &key, content).unwrap()
}

fn plain(resource: &str, name: &str, mib: u64) -> StoredObject {
    object(resource, name, mib, json!({}))
}

fn owned(resource: &str, name: &str, mib: u64, owner: &str) -> StoredObject {
    object(
        resource,
        name,
        mib,
        json!({"metadata": {"ownerReferences": [{"uid": owner}]}}),
    )
}

fn puts(objects: &[StoredObject]) -> Transaction {
    Transaction {
        operations: objects.iter().cloned().map(WriteOperation::Put).collect(),
        ..Transaction::default()
    }
}

fn large_write(planned_on: &View, objects: Transaction) -> LargeWrite<'_> {
    LargeWrite {
        id: "a1",
        planned_on,
        objects,
        last: Transaction::default(),
    }
}

/// The names in each part.
fn parts(now: &View, objects: Transaction) -> Vec<String> {
    let names = |part: &Vec<WriteGroup>| {
        let operations = part.iter().flat_map(|group| &group.writes.operations);
        operations
            .map(|one| &*one.key().name)
            .collect::<Vec<_>>()
            .join(" ")
    };

    let divided = parts::divide(large_write(now, objects), now, &PlainCodec);
    divided.parts.iter().map(names).collect()
}

struct Cluster {
    store: Store,
    keyring: Keyring,
}

impl Cluster {
    async fn with(objects: &[StoredObject]) -> Self {
        let cluster = Self {
            store: Store::open(StoreOptions::in_memory(), Env::system())
                .await
                .unwrap(),
            keyring: Keyring::generate(&mut OsRandom),
        };

        cluster.put(objects).await;
        cluster
    }

    fn journal(&self) -> Journal<'_> {
        Journal {
            store: &self.store,
            keyring: Some(&self.keyring),
            codec: &PlainCodec,
        }
    }

    async fn put(&self, objects: &[StoredObject]) {
        for object in objects.chunks(1) {
            self.store.propose(puts(object)).await.unwrap();
        }
    }

    /// Writes the first part, as a server does that crashes then.
    async fn begin(&self, objects: &[StoredObject]) {
        let now = self.store.view();
        let begun = self.journal().begin(large_write(&now, puts(objects))).await;
        assert!(begun.unwrap().is_some());
    }

    /// Completes the journal, and returns what was left out.
    async fn resume(&self) -> Vec<String> {
        let written = self.journal().resume("a1").await.unwrap();
        let line = |(key, reason): &(Key, String)| format!("{}: {reason}", key.name);
        written.left.iter().map(line).collect()
    }

    fn names(&self) -> Vec<String> {
        let view = self.store.view();
        let mut names: Vec<_> = view
            .entries()
            .map(|entry| entry.object.key.name.to_string())
            .collect();
        names.sort();
        names
    }

    fn get(&self, resource: &str, name: &str) -> Value {
        let view = self.store.view();
        PlainCodec
            .open(&view.find(resource, "shop", name).unwrap().object)
            .unwrap()
    }
}

#[test]
fn objects_that_depend_on_each_other_stay_together_and_workloads_come_last() {
    let objects = [
        plain("deployments.apps", "web", 2),
        owned("pods", "pod", 2, "set"),
        owned("replicasets.apps", "set", 2, "web"),
        plain("configmaps", "settings", 3),
        plain("networkpolicies.networking.k8s.io", "closed", 0),
        plain(CLAIMS, "data", 3),
        plain("persistentvolumes", "data-held", 3),
        plain("services", "front", 3),
        plain("ipaddresses.networking.k8s.io", "front-held", 3),
        plain("serviceaccounts", "default", 0),
        plain("namespaces", "shop", 0),
    ];

    assert_eq!(
        parts(&View::default(), puts(&objects)),
        [
            "shop data data-held default front-held front",
            "settings closed",
            "web set pod"
        ]
    );
}

#[test]
fn a_group_that_is_too_large_begins_with_its_owners_and_claims() {
    let objects = [
        owned("configmaps", "a", 6, "set"),
        owned("configmaps", "b", 6, "set"),
        owned("configmaps", "c", 6, "set"),
        owned(CLAIMS, "data", 0, "set"),
        plain(SETS, "set", 0),
    ];

    assert_eq!(parts(&View::default(), puts(&objects)), ["set data a b", "c"]);
}

#[tokio::test]
async fn a_set_that_is_replaced_goes_together_with_its_claims() {
    let templates = json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
    let later = object(
        SETS,
        "db",
        0,
        json!({"metadata": {"uid": "later"}, "spec": templates}),
    );
    let claim = plain(CLAIMS, "data-db-0", 0);
    let cluster = Cluster::with(&[later.clone(), claim.clone()]).await;

    let mut objects = puts(&[plain(SETS, "db", 0), claim, plain("configmaps", "large", 5)]);
    objects.operations.insert(0, WriteOperation::Delete(later.key));

    assert_eq!(
        parts(&cluster.store.view(), objects),
        ["data-db-0 db db", "large"]
    );
}

#[tokio::test]
async fn the_last_writes_follow_all_objects_and_nothing_of_the_journal_stays() {
    let cluster = Cluster::with(&[]).await;
    let objects = ["a", "b", "c"].map(|name| plain("configmaps", name, 3));
    let now = cluster.store.view();

    // The record of an operation changes while its objects are planned.
    cluster
        .put(&[object("configmaps", "record", 0, json!({"beat": 1}))])
        .await;

    let write = LargeWrite {
        last: puts(&[plain("configmaps", "record", 0)]),
        ..large_write(&now, puts(&objects))
    };

    let written = cluster.journal().write(write).await.unwrap().unwrap();
    let order: Vec<_> = written
        .entries
        .iter()
        .map(|entry| &*entry.object.key.name)
        .collect();

    assert_eq!(order, ["a", "b", "c", "record"]);
    assert_eq!(cluster.names(), order);
    assert_eq!(written.entries[2].object, objects[2]);
}

#[tokio::test]
async fn two_servers_that_continue_write_each_part_once() {
    let cluster = Cluster::with(&[]).await;
    cluster
        .begin(&["a", "b", "c"].map(|name| plain("configmaps", name, 3)))
        .await;

    let records = JournalRecord::all(&cluster.store.view(), &PlainCodec);
    assert!(matches!(&records[..], [only] if only.has_begun() && only.id == "a1"));

    let journal = cluster.journal();
    let (one, other) = tokio::join!(journal.resume("a1"), journal.resume("a1"));

    assert_eq!(one.unwrap().entries.len() + other.unwrap().entries.len(), 2);
    assert_eq!(cluster.names(), ["a", "b", "c"]);
}

#[tokio::test]
async fn a_conflict_in_the_first_part_changes_nothing() {
    let cluster = Cluster::with(&[]).await;
    let objects = [plain("namespaces", "shop", 0), plain("configmaps", "a", 5)];
    let now = cluster.store.view();
    cluster
        .put(&[object(
            "namespaces",
            "shop",
            0,
            json!({"metadata": {"uid": "other"}}),
        )])
        .await;

    let written = cluster.journal().write(large_write(&now, puts(&objects))).await;

    assert!(written.unwrap().is_none());
    assert_eq!(cluster.names(), ["shop"]);
}

#[tokio::test]
async fn a_later_status_is_carried_over_and_any_other_change_stays() {
    let version = |name, text: &str, status: &str| {
        object(
            "jobs.batch",
            name,
            0,
            json!({"text": text, "status": {"is": status}}),
        )
    };
    let cluster = Cluster::with(&[
        version("ended", "bad", "active"),
        version("edited", "bad", "active"),
    ])
    .await;

    let restored = [
        plain("configmaps", "large", 5),
        version("ended", "good", "active"),
        version("edited", "good", "active"),
        owned("pods", "pod", 0, "edited"),
    ];

    cluster.begin(&restored).await;
    cluster
        .put(&[
            version("ended", "bad", "complete"),
            version("edited", "newer", "active"),
        ])
        .await;

    assert_eq!(
        cluster.resume().await,
        [
            "edited: jobs.batch/edited was changed meanwhile",
            "pod: jobs.batch/edited was changed meanwhile"
        ]
    );

    let ended = cluster.get("jobs.batch", "ended");
    assert_eq!([&ended["text"], &ended["status"]["is"]], ["good", "complete"]);
    assert_eq!(cluster.get("jobs.batch", "edited")["text"], "newer");
}

#[tokio::test]
async fn nothing_goes_into_a_namespace_that_has_ended_meanwhile() {
    for (change, reason) in [
        (json!({"status": {"phase": "Terminating"}}), "is being deleted"),
        (json!({"metadata": {"uid": "of-another-tenant"}}), "is gone"),
    ] {
        let cluster = Cluster::with(&[]).await;
        cluster
            .begin(&[plain("namespaces", "shop", 0), plain("secrets", "key", 5)])
            .await;
        cluster.put(&[object("namespaces", "shop", 0, change)]).await;

        assert_eq!(cluster.resume().await, [format!("key: namespaces/shop {reason}")]);
        assert_eq!(cluster.names(), ["shop"]);
    }
}

#[tokio::test]
async fn a_node_port_that_was_taken_meanwhile_is_not_given_twice() {
    let service = |name, mib| object("services", name, mib, json!({"port": 30_000}));
    let cluster = Cluster::with(&[]).await;
    cluster
        .begin(&[plain("services", "a", 13), service("b", 2)])
        .await;
    cluster.put(&[service("other", 0)]).await;

    assert_eq!(
        cluster.resume().await,
        ["b: another Service has taken the node port 30000 meanwhile"]
    );
}

#[tokio::test]
async fn only_the_keys_of_the_cluster_open_a_stored_part() {
    let cluster = Cluster::with(&[]).await;
    cluster
        .begin(&["a", "b"].map(|name| plain("configmaps", name, 3)))
        .await;

    let without_keys = Journal {
        keyring: None,
        ..cluster.journal()
    };

    assert!(matches!(
        without_keys.resume("a1").await,
        Err(JournalError::Unreadable(_))
    ));
    assert!(cluster.resume().await.is_empty());
}

/// A restored cluster used to remove the journal, and kept the first part alone.
#[tokio::test]
async fn a_backup_between_two_parts_leads_to_the_state_that_the_servers_reach() {
    let cluster = Cluster::with(&[]).await;
    let objects = ["a", "b", "c", "d"].map(|name| plain("configmaps", name, 3));
    cluster.begin(&objects).await;
    cluster
        .put(&[object("configmaps", "c", 0, json!({"by": "a client"}))])
        .await;

    let mut backup = cluster.store.frozen();
    assert!(backup.view().find("configmaps", "shop", "d").is_none());

    let other_keys = Keyring::generate(&mut OsRandom);
    let refusal = complete(&mut backup, &other_keys, &PlainCodec);
    assert!(matches!(refusal, Err(JournalError::Unreadable(_))));

    let completed = complete(&mut backup, &cluster.keyring, &PlainCodec).unwrap();
    assert_eq!((completed.len(), completed[0].left.len()), (1, 1));

    cluster.resume().await;
    assert_eq!(cluster.names(), ["a", "b", "c", "d"]);
    assert_eq!(backup.view().hash(), cluster.store.view().hash());
}
