//! A new cluster from the data of one member.

use std::path::Path;

use super::fixture::{applied, content, delete, put};
use crate::backup::{ArchiveFrame, FrozenState};
use crate::history::HistoryScope;
use crate::{Env, Interest, MemberId, Revision, StoppedMember, Store, StoreOptions};

async fn opened(dir: &Path) -> Store {
    Store::open(StoreOptions::in_dir(dir), Env::system())
        .await
        .expect("the directory is free and whole")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_keeps_its_objects_and_gets_new_revisions() {
    for has_snapshot in [false, true] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let store = opened(dir.path()).await;
        applied(&store, put("a", "one")).await;

        if has_snapshot {
            store.snapshot().await.expect("the disk is writable");
        }

        let last = applied(&store, put("b", "two")).await;
        assert!(StoppedMember::open(dir.path()).is_err(), "the store is in use");
        store.shutdown().await;
        drop(store);

        let member = StoppedMember::open(dir.path()).expect("it has stopped");
        let before = member.last();
        assert_eq!((member.revision(), member.objects()), (last, 2));

        let revision = member
            .force_new_cluster(MemberId(1))
            .expect("the disk is writable");

        assert!(revision > last);
        let again = StoppedMember::open(dir.path()).expect("whole");
        assert!(again.last() > before, "the new cluster has the newer log");
        assert_eq!(again.members().len(), 1);
        drop(again);

        let store = opened(dir.path()).await;
        assert_eq!(content(&store, "a").as_deref(), Some("one"));
        assert_eq!(content(&store, "b").as_deref(), Some("two"));
        assert_eq!(applied(&store, put("c", "three")).await, revision.next());
        let old = store.watch(Interest::Resource("configmaps".into()), Revision(last.0 + 1));

        assert!(
            old.is_err(),
            "the old cluster may have used this revision for another change"
        );

        let all = HistoryScope {
            resource: "configmaps",
            namespace: None,
            name: None,
        };

        let first = store
            .history()
            .reader()
            .view_at(&[all], Revision(last.0 - 1))
            .expect("readable");

        assert_eq!(first.map(|view| view.len()), Some(1), "the history is kept");
        store.shutdown().await;
    }
}

#[test]
fn a_directory_without_a_store_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    assert!(StoppedMember::open(dir.path()).is_err());

    assert_eq!(
        std::fs::read_dir(dir.path()).expect("readable").count(),
        0,
        "nothing was created"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_and_its_archive_lead_to_each_revision_and_show_any_damage() {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("opens");

    applied(&store, put("a", "one")).await;
    let mut snapshot = Vec::new();
    let base = (store.revision(), store.hash());
    store.frozen().write(&mut snapshot).expect("a vector grows");
    let middle = applied(&store, put("a", "two")).await;
    applied(&store, delete("a")).await;

    assert!(
        store.frozen().frame((base.0, store.hash()), 7).is_none(),
        "another history"
    );

    let archive = store
        .frozen()
        .frame(base, 7)
        .expect("the history has it")
        .encode();

    for at in 0..archive.len() {
        assert!(
            ArchiveFrame::read(&mut &archive[..at]).is_ok_and(|frame| frame.is_none()),
            "cut at {at}"
        );

        let mut damaged = archive.clone();
        damaged[at] ^= 1;
        assert!(ArchiveFrame::read(&mut &damaged[..]).is_err(), "damaged at {at}");
    }

    let frame = ArchiveFrame::read(&mut &archive[..])
        .expect("valid")
        .expect("whole");

    let last = FrozenState::read(&mut &snapshot[..])
        .and_then(|base| base.after(&frame))
        .expect("valid");

    assert!(last.view().is_empty() && last.after(&frame).is_err());

    let dir = tempfile::tempdir().expect("a temporary directory");

    let revision = last
        .rewound(middle)
        .expect("in the frame")
        .create_cluster(dir.path(), MemberId(1))
        .expect("writable");

    let restored = opened(dir.path()).await;
    assert_eq!(content(&restored, "a").as_deref(), Some("two"));
    assert_eq!(applied(&restored, put("b", "three")).await, revision.next());
    tokio::join!(store.shutdown(), restored.shutdown());
}
