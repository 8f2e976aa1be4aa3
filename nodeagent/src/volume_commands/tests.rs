//! Volume commands that end before they touch the disk: refusals, and the wait for the pods of a dataset.

use std::sync::Arc;

use api_objects::datasets::Dataset;
use api_objects::directories::{self, PROVISIONED_BY, PROVISIONER, RELEASED};
use api_objects::ids::{DatasetId, SnapshotId};
use json_tree::json;
use tokio::io::DuplexStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use volume_data::frames::VolumeFrame;
use volume_data::volume_commands::{
    BackupSource, ControlMessage, QuiesceMode, RepositoryKey, TargetDataset, VolumeCommand,
    VolumeCommandOutcome,
};

use super::VolumeCommandExecutor;
use crate::pod_table::PodTable;
use crate::volumes::testing::VolumeFixture;

async fn give(bench: &VolumeFixture, command: VolumeCommand) -> (DuplexStream, JoinHandle<()>) {
    let executor = VolumeCommandExecutor::new(
        Arc::clone(&bench.shared),
        PodTable::default(),
        CancellationToken::new(),
    );

    let (mut server, node) = tokio::io::duplex(1 << 16);

    VolumeFrame::Control(ControlMessage::Order(command))
        .write(&mut server)
        .await
        .unwrap();

    (server, tokio::spawn(async move { executor.serve(node).await }))
}

async fn next(server: &mut DuplexStream) -> ControlMessage {
    match VolumeFrame::read(server).await.unwrap() {
        Some(VolumeFrame::Control(message)) => message,
        other => panic!("{other:?} is no message"),
    }
}

async fn last(server: &mut DuplexStream) -> ControlMessage {
    loop {
        match next(server).await {
            ControlMessage::Progress(_) => {}
            message => return message,
        }
    }
}

async fn check_refused(bench: &VolumeFixture, command: VolumeCommand, expected: &str) {
    let answer = last(&mut give(bench, command.clone()).await.0).await;

    assert!(
        matches!(&answer, ControlMessage::Failed(text) if text.contains(expected)),
        "{command:?}: {answer:?}"
    );
}

/// The volume commands that replace, remove or set aside a dataset.
fn changes(place: &Dataset) -> [VolumeCommand; 5] {
    let target = TargetDataset {
        place: place.clone(),
        bytes: 1,
        file_system: None,
    };

    let restore = VolumeCommand::Restore {
        target: target.clone(),
        key: RepositoryKey(String::new()),
        snapshot: SnapshotId::new("a"),
    };

    let send = VolumeCommand::SendKept {
        place: place.clone(),
        changed: None,
    };

    [
        restore,
        send,
        VolumeCommand::Receive(target),
        VolumeCommand::Retire(place.clone()),
        VolumeCommand::Discard(place.clone()),
    ]
}

#[tokio::test]
async fn no_order_changes_a_copy_that_a_volume_names_or_a_pod_has() {
    let bench = VolumeFixture::new().await;
    let named = Dataset::parse("pvc-test_named").unwrap();
    let used = bench.give_dataset("u", "pvc-test_used");

    let mut volume =
        json!({ "metadata": { "name": "pvc-test", "annotations": { PROVISIONED_BY: PROVISIONER } } });

    named.assign(&mut volume, "elsewhere");
    bench.api.put("/api/v1/persistentvolumes", volume);

    let invalid = Dataset {
        dataset_id: Some(DatasetId::new("../a")),
        ..named.clone()
    };

    for (place, expected) in [
        (&named, "present data"),
        (&used, "the uid u still has"),
        (&invalid, "not a valid name"),
    ] {
        for command in changes(place) {
            check_refused(&bench, command, expected).await;
        }
    }

    let send = |place: &Dataset| VolumeCommand::Send {
        place: place.clone(),
        stillness: QuiesceMode::Stopped,
    };

    check_refused(&bench, send(&used), "no longer the data").await;
    check_refused(&bench, send(&named), "on another node").await;

    let source = BackupSource {
        place: named,
        key: RepositoryKey(String::new()),
        tags: Vec::new(),
    };

    for count in [0, 2] {
        check_refused(
            &bench,
            VolumeCommand::Backup(vec![source.clone(); count]),
            "each of its volumes once",
        )
        .await;
    }
}

#[tokio::test]
async fn a_late_order_does_not_bring_back_the_data_of_a_deleted_claim() {
    let bench = VolumeFixture::new().await;
    let place = Dataset::parse("pvc-test_first").unwrap();

    let mut volume = json!({
        "metadata": { "name": "pvc-test", "annotations": { PROVISIONED_BY: PROVISIONER } },
        "spec": { "claimRef": { "uid": "a" }, "persistentVolumeReclaimPolicy": "Delete" },
    });

    place.assign(&mut volume, "elsewhere");
    let release = directories::release(&volume, &bench.shared.options.node_name);
    volume["metadata"]["annotations"][RELEASED] = release.into();
    bench.api.put("/api/v1/persistentvolumes", volume.clone());

    let send = VolumeCommand::Send {
        place,
        stillness: QuiesceMode::Stopped,
    };

    check_refused(&bench, send.clone(), "has been deleted").await;

    // An undeleted claim has another uid, so the volume command gets as far as the next check.
    directories::pass_on(&mut volume, "b");
    bench.api.put("/api/v1/persistentvolumes", volume);
    check_refused(&bench, send, "on another node").await;
}

#[tokio::test]
async fn a_copy_is_idle_when_its_last_pod_is_torn_down_and_a_silent_server_ends_the_wait() {
    let bench = VolumeFixture::new().await;
    let command = VolumeCommand::AwaitIdle(bench.give_dataset("u", "pvc-test_used"));
    tokio::time::pause();
    let (mut silent, serving) = give(&bench, command.clone()).await;
    serving.await.unwrap();

    while let Some(frame) = VolumeFrame::read(&mut silent).await.unwrap() {
        assert!(
            matches!(frame, VolumeFrame::Control(ControlMessage::Progress(_))),
            "{frame:?}"
        );
    }

    let (mut server, _serving) = give(&bench, command).await;
    assert!(matches!(next(&mut server).await, ControlMessage::Progress(_)));
    tokio::time::resume();
    crate::volumes::tear_down(&bench.shared, "u").await.unwrap();

    assert_eq!(
        last(&mut server).await,
        ControlMessage::Done(VolumeCommandOutcome::default())
    );
}
