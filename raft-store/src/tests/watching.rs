//! Watches receive every change once and in order. Slow watchers are disconnected and never delay others.

use mvcc::{Interest, Revision, Transaction, WriteOperation};

use super::fixture::{Computer, applied, delete, key, object, put};
use crate::hub::WATCH_BACKLOG_MAX;
use crate::{Store, StoreWatcher, WatchEnd};

fn all() -> Interest {
    Interest::Resource("configmaps".into())
}

fn on_node(node: &str) -> Interest {
    Interest::Attribute {
        resource: "configmaps".into(),
        name: "spec.nodeName".into(),
        value: node.into(),
    }
}

fn placed(name: &str, node: &str) -> Transaction {
    let mut object = object(name, "v");
    object.attributes = vec![("spec.nodeName".into(), node.into())];

    Transaction {
        operations: vec![WriteOperation::Put(object)],
        ..Transaction::default()
    }
}

fn revisions(watcher: &mut StoreWatcher) -> Vec<u64> {
    let mut found = Vec::new();

    loop {
        let changes = watcher.try_next().expect("the watch goes on");

        if changes.is_empty() {
            return found;
        }

        found.extend(changes.iter().map(|change| change.revision.0));
    }
}

#[tokio::test]
async fn a_watcher_receives_history_and_then_new_changes() {
    let store = Computer::default().boot().await;

    for number in 0..5 {
        applied(&store, put(&format!("c{number}"), "v")).await;
    }

    let mut watcher = store.watch(all(), Revision(2)).expect("in history");
    applied(&store, put("c5", "v")).await;
    assert_eq!(revisions(&mut watcher), [3, 4, 5, 6]);
    applied(&store, delete("c0")).await;
    assert_eq!(revisions(&mut watcher), [7]);
}

#[tokio::test]
async fn a_watch_resumes_inside_a_transaction() {
    let store = Computer::default().boot().await;

    let operations = ["a", "b", "c"]
        .map(|name| WriteOperation::Put(object(name, "v")))
        .to_vec();

    applied(
        &store,
        Transaction {
            operations,
            ..Transaction::default()
        },
    )
    .await;

    for after in 0..=3 {
        let mut watcher = store.watch(all(), Revision(after)).expect("in history");
        assert_eq!(revisions(&mut watcher), (after + 1..=3).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn a_change_that_leaves_an_index_includes_the_previous_content() {
    let store = Computer::default().boot().await;
    let mut here = store.watch(on_node("n1"), Revision::ZERO).expect("in history");
    let mut there = store.watch(on_node("n2"), Revision::ZERO).expect("in history");
    applied(&store, placed("p", "n1")).await;
    applied(&store, placed("p", "n2")).await;
    applied(&store, placed("q", "n3")).await;

    assert_eq!(revisions(&mut there), [2]);
    let changes = here.next().await.expect("both");
    assert_eq!(changes.len(), 2);
    let previous = changes[1].previous.as_ref().expect("it was there before");

    assert_eq!(
        previous.object.attribute("spec.nodeName").map(|node| &**node),
        Some("n1")
    );
}

#[tokio::test]
async fn each_topic_has_the_changes_that_concern_its_interest() {
    let store = Computer::default().boot().await;

    let namespace = Interest::Namespace {
        resource: "configmaps".into(),
        namespace: "one".into(),
    };

    let single = Interest::Object(mvcc::Key::new("configmaps", "one", "a"));

    let interests = [
        all(),
        all(),
        namespace,
        single,
        on_node("n1"),
        on_node("n2"),
        Interest::Owner("n1".into()),
    ];

    let watch = |interest: &Interest| store.watch(interest.clone(), Revision::ZERO).expect("in history");
    let mut watchers: Vec<_> = interests.iter().map(watch).collect();
    watchers.push(watch(&all()).named("a").expect("in history"));
    let mut received = vec![Vec::new(); watchers.len()];
    let mut state = 1_u64;

    let mut choose = |one: &'static str, other: &'static str| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        if state >> 63 == 0 { one } else { other }
    };

    for step in 0..100 {
        let mut object = object("a", &step.to_string());

        object.key = mvcc::Key::new(
            choose("configmaps", "secrets"),
            choose("one", "two"),
            choose("a", "b"),
        );

        object.attributes = vec![("spec.nodeName".into(), choose("n1", "n2").into())];
        object.owners = vec![choose("n1", "n2").into()];

        applied(
            &store,
            Transaction {
                operations: vec![WriteOperation::Put(object)],
                ..Transaction::default()
            },
        )
        .await;

        let reader = step % watchers.len();
        received[reader].extend(revisions(&mut watchers[reader]));
    }

    received
        .iter_mut()
        .zip(&mut watchers)
        .for_each(|(so_far, watcher)| so_far.extend(revisions(watcher)));

    // A new watcher reads the history, without a topic.
    let mut expected: Vec<_> = interests
        .iter()
        .map(|interest| revisions(&mut watch(interest)))
        .collect();

    let changes = watch(&all()).try_next().expect("in history");

    expected.push(
        changes
            .iter()
            .filter(|one| &*one.key().name == "a")
            .map(|one| one.revision.0)
            .collect(),
    );

    assert_eq!(received, expected);

    assert_eq!(
        expected.last(),
        Some(&revisions(&mut watch(&all()).named("a").expect("in history")))
    );

    assert!(expected.iter().all(|found| (1..100).contains(&found.len())));
}

#[tokio::test]
async fn progress_advances_when_other_objects_change() {
    let store = Computer::default().boot().await;

    let mut watcher = store
        .watch(Interest::Object(key("quiet")), Revision::ZERO)
        .expect("in history");

    applied(&store, put("loud", "v")).await;

    assert_eq!(
        watcher.progress(),
        Revision::ZERO,
        "history up to now has not been read"
    );

    assert_eq!(revisions(&mut watcher), [0; 0]);
    assert_eq!(watcher.progress(), Revision(1));
    applied(&store, put("quiet", "v")).await;
    applied(&store, put("loud", "v")).await;
    assert_eq!(watcher.progress(), Revision(1), "a change waits to be delivered");
    assert_eq!(revisions(&mut watcher), [2]);
    assert_eq!(watcher.progress(), Revision(3));
}

#[tokio::test]
async fn a_slow_watcher_is_disconnected_and_can_resume() {
    let store = Computer::default().boot().await;
    let mut slow = store.watch(all(), Revision::ZERO).expect("in history");
    assert_eq!(revisions(&mut slow), [0; 0]);

    let mut other = store
        .watch(Interest::Object(key("other")), Revision::ZERO)
        .expect("in history");

    flood(&store, WATCH_BACKLOG_MAX + 1).await;
    applied(&store, put("other", "v")).await;

    assert_eq!(
        slow.next().await,
        Err(WatchEnd::Lagged {
            resume: Revision::ZERO
        })
    );

    assert_eq!(revisions(&mut other).len(), 1);

    let mut resumed = store
        .watch(all(), Revision::ZERO)
        .expect("history reaches further than the backlog");

    assert_eq!(revisions(&mut resumed).len(), WATCH_BACKLOG_MAX + 2);
}

async fn flood(store: &Store, changes: usize) {
    let operations = (0..changes)
        .map(|_| WriteOperation::Put(object("c", "v")))
        .collect();

    applied(
        store,
        Transaction {
            operations,
            ..Transaction::default()
        },
    )
    .await;
}

/// An old view is computed from the newest view, from a checkpoint or from a view that was requested before.
#[tokio::test]
async fn old_views_are_computed_from_the_nearest_one() {
    let store = Computer::default().boot().await;

    for number in 0..10 {
        applied(&store, put("here", &number.to_string())).await;
        flood(&store, 1999).await;
    }

    for at in [20_000, 19_000, 4_000, 4_000, 2_001, 12_001, 0] {
        let view = store.view_at(Revision(at)).expect("nothing is compacted");
        let content = view.get(&key("here")).map(|entry| super::fixture::text(&entry));

        assert_eq!(
            content,
            (at > 0).then(|| (at.div_ceil(2000) - 1).to_string()),
            "at {at}"
        );
    }

    store
        .compact(Revision(12_000))
        .await
        .expect("a sole member answers");

    assert!(store.view_at(Revision(11_999)).is_err());
    assert!(store.view_at(Revision(12_000)).is_ok());
}

#[tokio::test]
async fn a_watcher_that_compaction_overtakes_is_disconnected() {
    let store = Computer::default().boot().await;
    let mut watcher = store.watch(all(), Revision::ZERO).expect("in history");
    assert_eq!(revisions(&mut watcher), [0; 0]);

    for _ in 0..4 {
        applied(&store, put("c", "v")).await;
    }

    store.compact(Revision(2)).await.expect("a sole member answers");

    assert_eq!(
        watcher.next().await,
        Err(WatchEnd::Lagged {
            resume: Revision::ZERO
        })
    );

    assert_eq!(
        store.watch(all(), Revision(1)).expect_err("compacted").oldest,
        Revision(2)
    );
}

#[tokio::test]
async fn shutdown_ends_a_waiting_watch() {
    let store = Computer::default().boot().await;
    let mut watcher = store.watch(all(), Revision::ZERO).expect("in history");
    let waiting = tokio::spawn(async move { watcher.next().await });
    tokio::task::yield_now().await;
    store.shutdown().await;
    assert_eq!(waiting.await.expect("no panic"), Err(WatchEnd::Stopped));
}

/// Each of many watchers that start while a writer is active receives every change once and in order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_that_start_under_load_lose_nothing() {
    const WRITES: u64 = 300;
    let store = Computer::default().boot().await;

    let writer = tokio::spawn({
        let store = store.clone();

        async move {
            for number in 0..WRITES {
                applied(
                    &store,
                    placed(&format!("p{}", number % 7), &format!("n{}", number % 3)),
                )
                .await;
            }
        }
    });

    let mut watchers = Vec::new();

    for _ in 0..20 {
        let after = store.view().revision();
        let watcher = store.watch(all(), after).expect("in history");
        watchers.push(tokio::spawn(follow(watcher, after.0, WRITES)));
        tokio::task::yield_now().await;
    }

    writer.await.expect("no panic");

    for watcher in watchers {
        watcher.await.expect("no change lost or repeated");
    }
}

async fn follow(mut watcher: StoreWatcher, after: u64, until: u64) {
    let mut next = after + 1;

    while next <= until {
        for change in watcher.next().await.expect("the watch goes on") {
            assert_eq!(change.revision.0, next);
            next += 1;
        }
    }
}
