//! Orders that end before they touch the disk: refusals, and the wait for the pods of a copy.

use std::sync::Arc;

use api_objects::copies::VolumeCopy;
use api_objects::directories::{self, PROVISIONED_BY, PROVISIONER, RELEASED};
use api_objects::ids::{CopyId, SnapshotId};
use json_tree::json;
use tokio::io::DuplexStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use volume_data::frames::Frame;
use volume_data::orders::{BackupSource, Message, Order, Outcome, RepositoryKey, Stillness, Target};

use super::Orders;
use crate::pod_table::Pods;
use crate::volumes::testing::Bench;

async fn give(bench: &Bench, order: Order) -> (DuplexStream, JoinHandle<()>) {
    let orders = Orders::new(Arc::clone(&bench.shared), Pods::default(), CancellationToken::new());
    let (mut server, node) = tokio::io::duplex(1 << 16);
    Frame::Control(Message::Order(order)).write(&mut server).await.unwrap();
    (server, tokio::spawn(async move { orders.serve(node).await }))
}

async fn next(server: &mut DuplexStream) -> Message {
    match Frame::read(server).await.unwrap() {
        Some(Frame::Control(message)) => message,
        other => panic!("{other:?} is no message"),
    }
}

async fn last(server: &mut DuplexStream) -> Message {
    loop {
        match next(server).await {
            Message::Progress(_) => {}
            message => return message,
        }
    }
}

async fn check_refused(bench: &Bench, order: Order, expected: &str) {
    let answer = last(&mut give(bench, order.clone()).await.0).await;
    assert!(matches!(&answer, Message::Failed(text) if text.contains(expected)), "{order:?}: {answer:?}");
}

/// The orders that replace, remove or set aside a copy.
fn changes(place: &VolumeCopy) -> [Order; 5] {
    let target = Target { place: place.clone(), bytes: 1, file_system: None };
    let restore = Order::Restore {
        target: target.clone(),
        key: RepositoryKey(String::new()),
        snapshot: SnapshotId::new("a"),
    };
    let send = Order::SendKept { place: place.clone(), changed: None };
    [restore, send, Order::Receive(target), Order::Retire(place.clone()), Order::Discard(place.clone())]
}

#[tokio::test]
async fn no_order_changes_a_copy_that_a_volume_names_or_a_pod_has() {
    let bench = Bench::new().await;
    let (named, used) = (VolumeCopy::parse("pvc-test_named").unwrap(), bench.give_copy("u", "pvc-test_used"));
    let mut volume =
        json!({ "metadata": { "name": "pvc-test", "annotations": { PROVISIONED_BY: PROVISIONER } } });
    named.assign(&mut volume, "elsewhere");
    bench.api.put("/api/v1/persistentvolumes", volume);
    let invalid = VolumeCopy { copy: Some(CopyId::new("../a")), ..named.clone() };
    for (place, expected) in
        [(&named, "present data"), (&used, "the uid u still has"), (&invalid, "not a valid name")]
    {
        for order in changes(place) {
            check_refused(&bench, order, expected).await;
        }
    }
    let send = |place: &VolumeCopy| Order::Send { place: place.clone(), stillness: Stillness::Stopped };
    check_refused(&bench, send(&used), "no longer the data").await;
    check_refused(&bench, send(&named), "on another node").await;
    let source = BackupSource { place: named, key: RepositoryKey(String::new()), tags: Vec::new() };
    for count in [0, 2] {
        check_refused(&bench, Order::Backup(vec![source.clone(); count]), "each of its volumes once").await;
    }
}

#[tokio::test]
async fn a_late_order_does_not_bring_back_the_data_of_a_deleted_claim() {
    let (bench, place) = (Bench::new().await, VolumeCopy::parse("pvc-test_first").unwrap());
    let mut volume = json!({
        "metadata": { "name": "pvc-test", "annotations": { PROVISIONED_BY: PROVISIONER } },
        "spec": { "claimRef": { "uid": "a" }, "persistentVolumeReclaimPolicy": "Delete" },
    });
    place.assign(&mut volume, "elsewhere");
    let release = directories::release(&volume, &bench.shared.options.node_name);
    volume["metadata"]["annotations"][RELEASED] = release.into();
    bench.api.put("/api/v1/persistentvolumes", volume.clone());
    let send = Order::Send { place, stillness: Stillness::Stopped };
    check_refused(&bench, send.clone(), "has been deleted").await;
    // An undeleted claim has another uid, so the order gets as far as the next check.
    directories::pass_on(&mut volume, "b");
    bench.api.put("/api/v1/persistentvolumes", volume);
    check_refused(&bench, send, "on another node").await;
}

#[tokio::test]
async fn a_copy_is_idle_when_its_last_pod_is_torn_down_and_a_silent_server_ends_the_wait() {
    let bench = Bench::new().await;
    let order = Order::AwaitIdle(bench.give_copy("u", "pvc-test_used"));
    tokio::time::pause();
    let (mut silent, serving) = give(&bench, order.clone()).await;
    serving.await.unwrap();
    while let Some(frame) = Frame::read(&mut silent).await.unwrap() {
        assert!(matches!(frame, Frame::Control(Message::Progress(_))), "{frame:?}");
    }
    let (mut server, _serving) = give(&bench, order).await;
    assert!(matches!(next(&mut server).await, Message::Progress(_)));
    tokio::time::resume();
    crate::volumes::tear_down(&bench.shared, "u").await.unwrap();
    assert_eq!(last(&mut server).await, Message::Done(Outcome::default()));
}
