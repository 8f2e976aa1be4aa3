//! The division of a restore, with objects of some MiB.

use json_tree::{Value, json};
use raft_store::{Env, StoreOptions, View};

use super::*;

/// An object of this many MiB. Its uid is its name.
fn object(resource: &str, name: &str, owner: Option<&str>, mib: usize) -> StoredObject {
    let reference = json!({"namespace": "shop", "name": name.trim_end_matches("-held")});

    let mut bytes = json!({"spec": {"claimRef": reference, "parentRef": reference}})
        .to_string()
        .into_bytes();

    bytes.resize(bytes.len().max(mib << 20), b' ');
    let is_namespaced = resource != NAMESPACES && !name.ends_with("-held");

    StoredObject {
        key: Key::new(resource, if is_namespaced { "shop" } else { "" }, name),
        uid: name.into(),
        version: "v1".into(),
        sealing: None,
        labels: Vec::new(),
        attributes: vec![("status.phase".into(), "Active".into())],
        owners: owner.into_iter().map(Into::into).collect(),
        metadata: 0..0,
        revision_at: 0,
        bytes: bytes.into(),
    }
}

fn open(object: &StoredObject) -> Option<Value> {
    serde_json::from_slice(&object.bytes.read()).ok()
}

fn creation(objects: &[StoredObject]) -> Transaction {
    Transaction {
        preconditions: objects
            .iter()
            .map(|object| Precondition::Absent(object.key.clone()))
            .collect(),
        operations: objects.iter().cloned().map(WriteOperation::Put).collect(),
        ..Transaction::default()
    }
}

async fn store_with(objects: &[StoredObject]) -> Store {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .unwrap();

    for object in objects.chunks(1) {
        store.propose(creation(object)).await.unwrap();
    }

    store
}

/// The names in each part.
async fn parts(objects: &[StoredObject]) -> Vec<String> {
    let then = store_with(objects).await.view();

    let parts = split(
        creation(objects),
        RestoreStates {
            now: &View::default(),
            then: &then,
            open: &open,
        },
        &WrittenKeys::new(),
    );

    let names = |part: &Transaction| {
        part.operations
            .iter()
            .map(|one| &*one.key().name)
            .collect::<Vec<_>>()
            .join(" ")
    };

    parts.iter().map(names).collect()
}

#[tokio::test]
async fn objects_that_depend_on_each_other_stay_together_and_workloads_come_last() {
    let objects = [
        object("deployments.apps", "web", None, 2),
        object("pods", "pod", Some("set"), 2),
        object("replicasets.apps", "set", Some("web"), 2),
        object("configmaps", "settings", None, 3),
        object(CLAIMS, "data", None, 3),
        object(VOLUMES, "data-held", None, 3),
        object("services", "front", None, 3),
        object("ipaddresses.networking.k8s.io", "front-held", None, 3),
        object("serviceaccounts", "default", None, 0),
        object(NAMESPACES, "shop", None, 0),
    ];

    assert_eq!(
        parts(&objects).await,
        [
            "shop default",
            "data data-held",
            "settings",
            "front-held front",
            "web set pod"
        ]
    );
}

#[tokio::test]
async fn a_group_that_is_too_large_begins_with_its_owners_and_claims() {
    let objects = [
        object("configmaps", "a", Some("set"), 7),
        object("configmaps", "b", Some("set"), 7),
        object("configmaps", "c", Some("set"), 7),
        object(CLAIMS, "data", Some("set"), 0),
        object("statefulsets.apps", "set", None, 0),
    ];

    assert_eq!(parts(&objects).await, ["set data a b", "c"]);
}

#[tokio::test]
async fn a_refused_part_keeps_the_earlier_ones_which_the_next_plan_leaves_alone() {
    let mut objects = vec![object(NAMESPACES, "shop", None, 0)];
    objects.extend(["a", "b", "c"].map(|name| object("configmaps", name, None, 6)));
    let then = store_with(&objects).await.view();
    let store = store_with(&[object("configmaps", "c", None, 0)]).await;

    let states = RestoreStates {
        now: &View::default(),
        then: &then,
        open: &open,
    };

    let mut written = WrittenKeys::new();
    let record = [object("configmaps", "record", None, 0)];
    let last = || creation(&record);

    assert_eq!(
        write(&store, creation(&objects), last(), states, &mut written).await,
        Ok(false)
    );

    assert_eq!(
        written.iter().map(|key| &*key.name).collect::<Vec<_>>(),
        ["a", "b", "shop"]
    );

    let deletion = Transaction {
        operations: vec![WriteOperation::Delete(objects[3].key.clone())],
        ..Transaction::default()
    };

    store.propose(deletion).await.unwrap();

    assert_eq!(
        write(&store, creation(&objects), last(), states, &mut written).await,
        Ok(true)
    );

    // The record of an operation is committed with the last part, and not before.
    let revision = |object: &StoredObject| store.view().entry(&object.key).unwrap().revision.0;
    assert_eq!(revision(&record[0]), revision(&objects[3]) + 1);

    assert!(objects.iter().all(|object| {
        store
            .view()
            .get(&object.key)
            .is_some_and(|entry| entry.object == *object)
    }));
}
