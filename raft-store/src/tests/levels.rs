//! The feature level is raised only if every member supports it, and never goes back.

use mvcc::{FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN};
use prost::Message as _;
use proto::store::command::Body;
use proto::store::{Command, LogEntry, RaiseFeatureLevel, log_entry};

use super::fixture::{Computer, applied, content, put};
use super::wires::ThreeVoters;
use crate::log::{FaultyBackend, LogBackend as _, LogOp, LogRecord};
use crate::peers::{BootstrapMode, PeerRequest, message};
use crate::{
    Env, MemberId, MembershipError, OpenError, OutdatedMember, RaftStorage, RaiseLevelError, Store,
    StoreOptions,
};

async fn levels(trio: &ThreeVoters) -> [u32; 3] {
    for store in &trio.stores {
        store.linearizable().await.expect("a leader");
    }

    trio.stores.each_ref().map(Store::feature_level)
}

#[tokio::test(start_paused = true)]
async fn a_raised_level_is_replicated_and_survives_restarts_and_snapshots() {
    let mut trio = ThreeVoters::new().await;
    applied(&trio.stores[0], put("c", "v")).await;
    assert_eq!(levels(&trio).await, [0; 3]);
    let leader = trio.leader(&[0, 1, 2]).await;
    let follower = (leader + 1) % 3;
    let other = (leader + 2) % 3;

    assert_eq!(
        trio.stores[follower].raise_feature_level().await,
        Ok(FEATURE_LEVEL_MAX)
    );

    assert_eq!(levels(&trio).await, [FEATURE_LEVEL_MAX; 3]);

    assert_eq!(
        trio.stores[other].raise_feature_level().await,
        Ok(FEATURE_LEVEL_MAX),
        "raising again changes nothing"
    );

    let id = MemberId(other as u64 + 1);
    trio.wires.kill(&trio.stores[other], id).await;
    applied(&trio.stores[leader], put("c", "w")).await;
    trio.stores[leader].snapshot().await.expect("it runs");

    trio.stores[other] = trio
        .wires
        .boot(&trio.computers[other], id.0, BootstrapMode::Join)
        .await;

    assert_eq!(
        levels(&trio).await,
        [FEATURE_LEVEL_MAX; 3],
        "one member has received a snapshot"
    );

    let _newcomer = trio
        .wires
        .boot(&Computer::default(), 4, BootstrapMode::Join)
        .await;

    let leader = trio.leader(&[0, 1, 2]).await;

    trio.stores[leader]
        .admit(MemberId(4), "member-4")
        .await
        .expect("it supports the level");
}

#[tokio::test(start_paused = true)]
async fn the_level_is_not_raised_while_a_member_does_not_support_it() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    let other = (leader + 1) % 3;
    let member = MemberId(other as u64 + 1);
    let address = format!("member-{}", other + 1);

    trio.wires.set_supported(member, FEATURE_LEVEL_MIN);
    let refused = trio.stores[leader].raise_feature_level().await;

    let unsupported = RaiseLevelError::Unsupported {
        member,
        address: address.clone(),
        supported: FEATURE_LEVEL_MIN,
        wanted: FEATURE_LEVEL_MAX,
    };

    assert_eq!(refused, Err(unsupported));

    trio.wires.set_supported(member, FEATURE_LEVEL_MAX);
    trio.wires.cut(member);
    let refused = trio.stores[leader].raise_feature_level().await;

    assert_eq!(
        refused,
        Err(RaiseLevelError::Unanswered {
            member,
            address,
            reason: "cut".into()
        })
    );

    trio.wires.mend(member);
    assert_eq!(levels(&trio).await, [0; 3]);

    assert_eq!(
        trio.stores[leader].raise_feature_level().await,
        Ok(FEATURE_LEVEL_MAX)
    );
}

#[tokio::test(start_paused = true)]
async fn a_server_that_does_not_support_the_level_cannot_join() {
    for used in [FEATURE_LEVEL_MIN, FEATURE_LEVEL_MAX] {
        let trio = ThreeVoters::new().await;
        let leader = &trio.stores[trio.leader(&[0, 1, 2]).await];
        let _newcomer = trio
            .wires
            .boot(&Computer::default(), 4, BootstrapMode::Join)
            .await;
        leader.raise_to(used).await.expect("all members support it");

        trio.wires.set_supported(MemberId(4), used - 1);
        let refused = leader.admit(MemberId(4), "member-4").await;

        let Err(MembershipError::Refused { reason }) = refused else {
            panic!("{refused:?}")
        };

        let expected = format!(
            "uses feature level {used}, and the new server supports levels up to {}",
            used - 1
        );
        assert!(reason.contains(&expected), "{reason}");
        assert_eq!(leader.members().len(), 3);

        trio.wires.set_supported(MemberId(4), used);
        assert_eq!(leader.admit(MemberId(4), "member-4").await, Ok(()));
    }
}

/// The members restore a snapshot and replay a log that were both written at the stored level. The third one starts late.
#[tokio::test(start_paused = true)]
async fn a_stopped_cluster_of_every_level_starts_with_a_quorum() {
    for stored in 0..=FEATURE_LEVEL_MAX {
        let mut trio = ThreeVoters::new().await;
        applied(&trio.stores[0], put("first", "before the level")).await;
        trio.stores[0]
            .raise_to(stored)
            .await
            .expect("all members support it");
        trio.stores[0].snapshot().await.expect("it runs");
        let last = applied(&trio.stores[0], put("second", "after the snapshot")).await;
        assert_eq!(levels(&trio).await, [stored; 3]);

        for (store, member) in trio.stores.iter().zip(1..) {
            trio.wires.kill(store, MemberId(member)).await;
        }

        for (index, member) in [(0, 1), (1, 2)] {
            trio.stores[index] = trio
                .wires
                .boot(&trio.computers[index], member, BootstrapMode::Join)
                .await;
        }

        let reached = tokio::join!(
            trio.stores[0].reach_minimum_level(),
            trio.stores[1].reach_minimum_level()
        );
        assert_eq!(reached, (Ok(()), Ok(())), "level {stored}");

        trio.stores[2] = trio.wires.boot(&trio.computers[2], 3, BootstrapMode::Join).await;
        assert_eq!(
            trio.stores[2].reach_minimum_level().await,
            Ok(()),
            "level {stored}"
        );
        assert_eq!(levels(&trio).await, [stored.max(FEATURE_LEVEL_MIN); 3]);

        for store in &trio.stores {
            assert_eq!(content(store, "first").as_deref(), Some("before the level"));
            assert_eq!(content(store, "second").as_deref(), Some("after the snapshot"));
            assert_eq!(store.revision(), last);
            assert_eq!(store.hash(), trio.stores[0].hash(), "level {stored}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_previous_release_runs_beside_this_one() {
    let trio = ThreeVoters::new().await;
    let stored = FEATURE_LEVEL_MIN - 1;
    trio.stores[0]
        .raise_to(stored)
        .await
        .expect("all members support it");
    trio.wires.set_supported(MemberId(3), stored);

    let outdated = OutdatedMember {
        member: MemberId(3),
        address: "member-3".into(),
        supported: stored,
    };

    assert_eq!(trio.stores[1].reach_minimum_level().await, Err(outdated));
    assert_eq!(
        levels(&trio).await,
        [stored; 3],
        "the refused server can roll back"
    );

    trio.wires.set_supported(MemberId(3), FEATURE_LEVEL_MIN);
    assert_eq!(trio.stores[1].reach_minimum_level().await, Ok(()));
    assert_eq!(
        levels(&trio).await,
        [FEATURE_LEVEL_MIN; 3],
        "only a commit goes further"
    );

    // Once the level keeps it out, such a member no longer stops the others.
    trio.wires.set_supported(MemberId(3), stored);
    assert_eq!(trio.stores[0].reach_minimum_level().await, Ok(()));
}

/// A member that joins between the question and the command has not been asked.
#[tokio::test(start_paused = true)]
async fn the_level_is_not_raised_if_the_members_have_changed() {
    let trio = ThreeVoters::new().await;
    let leader = &trio.stores[trio.leader(&[0, 1, 2]).await];

    let raise = Body::RaiseFeatureLevel(RaiseFeatureLevel {
        level: FEATURE_LEVEL_MAX,
        membership: 1,
    });

    let command = Command {
        proposal: vec![7; 16].into(),
        feature_level: 0,
        body: Some(raise),
    };

    let to = leader.own_member().expect("it has peers").id.0;

    let request = message::ProposeRequest {
        envelope: Some(message::Envelope {
            cluster: "test".into(),
            from: 9,
            to,
        }),
        commands: vec![command],
        term: leader.term().expect("it leads").0,
        sender: 9,
        sequence: 1,
    };

    leader
        .answer(PeerRequest::Propose(request))
        .await
        .expect("it runs");

    applied(leader, put("c", "after")).await;
    assert_eq!(levels(&trio).await, [0; 3]);
}

/// The log of a newer version: it must not be applied differently, and it is not damaged.
#[tokio::test]
async fn a_store_does_not_start_with_a_level_that_it_does_not_support() {
    let computer = Computer::default();
    let store = computer.boot().await;
    applied(&store, put("c", "v")).await;
    store.shutdown().await;
    let mut backend = FaultyBackend::open(&computer.disk);

    let last = backend
        .load()
        .expect("readable")
        .records
        .pop()
        .expect("there was a write");

    let mut entry = LogEntry::decode(last.bytes.slice(1..)).expect("a log entry");
    let position = entry.position.as_mut().expect("every entry has one");
    position.index += 1;
    let index = position.index;
    let level = FEATURE_LEVEL_MAX + 1;

    let body = Some(Body::RaiseFeatureLevel(RaiseFeatureLevel {
        level,
        membership: 0,
    }));

    entry.payload = Some(log_entry::Payload::Command(Command {
        proposal: vec![7; 16].into(),
        feature_level: 0,
        body,
    }));

    let bytes = [&last.bytes[..1], &entry.encode_to_vec()].concat().into();

    backend
        .commit(vec![LogOp::Append(vec![LogRecord { index, bytes }])])
        .expect("writable");

    let medium = move || {
        Ok(RaftStorage::new(
            Box::new(FaultyBackend::open(&computer.disk)),
            &computer.memory_snapshot,
        ))
    };

    let opened = Store::open_on(medium, StoreOptions::in_memory(), Env::seeded(1)).await;

    let Err(OpenError::Medium(error)) = opened else {
        panic!("{opened:?}")
    };

    assert_eq!(error.kind(), std::io::ErrorKind::Unsupported);

    assert!(
        error
            .to_string()
            .starts_with(&format!("the cluster uses feature level {level}")),
        "{error}"
    );
}
