//! A member with a wrong state is detected, refuses requests and takes over the leader's state. A panic of a part of
//! the store is reported.

use std::time::Duration;

use mvcc::{Command, CommandBody, Interest, ProposalId, Revision, StoreState, Term};

use super::fixture::{Computer, applied, content, put};
use super::wires::ThreeVoters;
use crate::machine::StateMachine;
use crate::{MemberId, Store, StoreReadError, WatchEnd};

/// Adds an object to the state that is not in the log.
fn appear(machine: &mut StateMachine) {
    machine.spoil(|state: &mut StoreState| {
        let body = CommandBody::Transact(put("from nowhere", "v"));

        state.apply(
            &Command {
                proposal: ProposalId(7),
                feature_level: 0,
                body,
            },
            Term(0),
        );
    });
}

async fn alike(trio: &ThreeVoters) {
    loop {
        let hashes = trio.stores.each_ref().map(Store::hash);

        if hashes.iter().all(|hash| *hash == hashes[0]) && trio.stores.iter().all(Store::is_sound) {
            return;
        }

        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Corrupts the state of one of three members and waits until it agrees with the others again.
async fn spoiled(trio: &ThreeVoters, which: usize) {
    applied(&trio.stores[0], put("c", "before")).await;

    for store in &trio.stores {
        store.linearizable().await.expect("a leader");
    }

    let mut watcher = trio.stores[which]
        .watch(
            Interest::Resource("configmaps".into()),
            trio.stores[which].view().revision(),
        )
        .expect("history is there");

    trio.stores[which].spoil(appear);

    // Without further writes the marks of the newest index are compared.
    applied(&trio.stores[(which + 1) % 3], put("c", "after")).await;

    while trio.stores[which].is_sound() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    assert_eq!(
        trio.stores[which].linearizable().await.err(),
        Some(StoreReadError::Wrong)
    );

    assert!(!trio.stores[which].in_contact(Duration::from_secs(60)));

    // The other members are not affected.
    let other = (which + 1) % 3;
    assert!(trio.stores[other].is_sound());
    applied(&trio.stores[other], put("c", "meanwhile")).await;

    tokio::time::timeout(Duration::from_secs(60), alike(trio))
        .await
        .expect("it takes the others' state");

    assert_eq!(content(&trio.stores[which], "from nowhere"), None);
    assert_eq!(content(&trio.stores[which], "c").as_deref(), Some("meanwhile"));
    trio.stores[which].linearizable().await.expect("it answers again");
    applied(&trio.stores[which], put("c", "through it")).await;
    while watcher.next().await.is_ok() {}
    assert!(matches!(watcher.next().await, Err(WatchEnd::Gone { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_wrong_state_of_a_follower_is_replaced() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    spoiled(&trio, (leader + 1) % 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_wrong_state_of_the_leader_is_replaced() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    spoiled(&trio, leader).await;
}

/// The member has taken a snapshot of the wrong state, which must not be used at the next start.
#[tokio::test(start_paused = true)]
async fn a_wrong_state_does_not_survive_in_a_snapshot() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    let which = (leader + 1) % 3;
    applied(&trio.stores[leader], put("c", "before")).await;
    trio.stores[which].linearizable().await.expect("a leader");
    trio.stores[which].spoil(appear);
    trio.stores[which].snapshot().await.expect("it runs");
    applied(&trio.stores[leader], put("c", "after")).await;

    tokio::time::timeout(Duration::from_secs(60), async {
        while trio.stores[which].is_sound() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        alike(&trio).await;
    })
    .await
    .expect("it takes the others' state");

    let id = MemberId(which as u64 + 1);
    trio.wires.kill(&trio.stores[which], id).await;

    let again = trio
        .wires
        .boot(&trio.computers[which], id.0, crate::peers::BootstrapMode::Join)
        .await;

    again.linearizable().await.expect("a leader");
    assert_eq!(content(&again, "from nowhere"), None);
    assert_eq!(again.hash(), trio.stores[leader].hash());
}

/// With one voter there is no other state to compare with.
#[tokio::test(start_paused = true)]
async fn the_state_of_a_sole_voter_is_never_wrong() {
    let store = Computer::default().boot().await;
    applied(&store, put("c", "v")).await;
    store.spoil(appear);
    applied(&store, put("c", "w")).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(store.is_sound());
    assert_eq!(store.view().revision(), Revision(3));
}

/// Without the report, requests would wait forever for the part that has panicked.
#[tokio::test(start_paused = true)]
async fn a_panic_in_apply_is_reported() {
    let store = Computer::default().boot().await;
    applied(&store, put("c", "v")).await;

    store.spoil(|machine| {
        machine.spoil(|state| *state = StoreState::restored(0, Revision(5), Revision::ZERO, [], []))
    });

    // The history ends before the revision of the state, so the next change causes a panic. The proposal is never
    // answered.
    let proposing = tokio::spawn({
        let store = store.clone();
        async move { store.propose(put("c", "w")).await }
    });

    let failed = tokio::time::timeout(Duration::from_secs(5), store.failed()).await;
    assert_eq!(failed.expect("it is reported").part, "apply");
    proposing.abort();
}
