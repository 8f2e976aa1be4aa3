//! *an old disk loses nothing*: members whose disk or memory went back in time. The simulator plays more stories of disks.

use std::time::Duration;

use prost::Message as _;
use proto::store::{LogEntry, LogPosition, Vote, log_entry};
use tokio::time::{sleep, timeout};

use super::fixture::{Computer, applied, content, put};
use super::wires::ThreeVoters;
use crate::peers::{BootstrapMode, PeerRequest, message};
use crate::{MemberId, MembershipError, ReplicationState, Store};

/// Longer than several elections, and than the time after which a member counts as stalled.
const LONG: Duration = Duration::from_secs(8);

const IDS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

/// Three voters, of which the first leads, and copies of their disks.
async fn with_copies() -> (ThreeVoters, [Computer; 3]) {
    let trio = ThreeVoters::new().await;
    sleep(Duration::from_secs(1)).await;
    let copies = trio.computers.each_ref().map(Computer::copy);
    (trio, copies)
}

async fn kill(trio: &ThreeVoters, index: usize) {
    trio.wires.kill(&trio.stores[index], IDS[index]).await;
}

async fn boot(trio: &mut ThreeVoters, index: usize, computer: &Computer) {
    trio.stores[index] = trio.wires.boot(computer, IDS[index].0, BootstrapMode::Join).await;
}

/// What the first member says about each of them.
async fn states(trio: &ThreeVoters) -> Vec<ReplicationState> {
    let levels = trio.stores[0].member_levels().await;
    levels.iter().map(|level| level.replication).collect()
}

fn assert_has(store: &Store, name: &str) {
    assert_eq!(content(store, name).as_deref(), Some("kept"));
    assert_eq!(store.replication(), ReplicationState::Replicating);
}

/// Regression test: the leader never sent the entries again, and all writes stopped when another member failed.
#[tokio::test(start_paused = true)]
async fn a_member_with_an_old_disk_catches_up_and_is_part_of_the_quorum() {
    let (mut trio, copies) = with_copies().await;

    for name in ["first", "second"] {
        applied(&trio.stores[0], put(name, "kept")).await;
        sleep(Duration::from_secs(1)).await;
        kill(&trio, 2).await;
        boot(&mut trio, 2, &copies[2].copy()).await;
        sleep(Duration::from_secs(1)).await;
        assert_has(&trio.stores[2], name);
    }

    kill(&trio, 1).await;
    applied(&trio.stores[2], put("last", "kept")).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_lacks_its_acknowledged_write_elects_no_other_that_lacks_it() {
    let (mut trio, copies) = with_copies().await;
    kill(&trio, 1).await;
    applied(&trio.stores[0], put("c", "kept")).await;
    kill(&trio, 2).await;

    trio.wires.starve(Some(IDS[2]));
    boot(&mut trio, 2, &copies[2]).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(states(&trio).await[2], ReplicationState::RolledBack);
    assert!(!trio.stores[2].in_contact(LONG));

    // It remembers that after a restart without the leader.
    trio.wires.cut(IDS[0]);
    trio.wires.starve(None);
    kill(&trio, 2).await;
    boot(&mut trio, 2, &copies[2]).await;
    boot(&mut trio, 1, &copies[1]).await;
    sleep(LONG).await;
    assert_eq!([trio.stores[1].term(), trio.stores[2].term()], [None, None]);
    assert_eq!(trio.stores[2].replication(), ReplicationState::RolledBack);

    trio.wires.mend(IDS[0]);
    sleep(LONG).await;
    trio.stores.iter().for_each(|store| assert_has(store, "c"));
}

/// The limit of the guarantee: no member that knows better answers.
#[tokio::test(start_paused = true)]
async fn a_member_keeps_its_writes_if_an_old_majority_has_continued_without_it() {
    let (mut trio, copies) = with_copies().await;

    for name in ["a", "b", "c"] {
        applied(&trio.stores[0], put(name, "kept")).await;
    }

    trio.wires.cut(IDS[0]);

    for index in [1, 2] {
        kill(&trio, index).await;
    }

    for index in [1, 2] {
        boot(&mut trio, index, &copies[index]).await;
    }

    let leader = trio.leader(&[1, 2]).await;
    applied(&trio.stores[leader], put("c", "other")).await;
    trio.wires.mend(IDS[0]);
    sleep(LONG).await;

    assert_eq!(states(&trio).await[0], ReplicationState::Forked);
    assert_eq!(content(&trio.stores[0], "c").as_deref(), Some("kept"));
    assert!(!trio.stores[0].in_contact(LONG));
    applied(&trio.stores[leader], put("d", "other")).await;
}

#[tokio::test(start_paused = true)]
async fn a_founder_from_before_the_others_joined_does_not_serve_alone() {
    let (mut trio, _) = with_copies().await;
    let founder = Computer::default();
    kill(&trio, 0).await;
    let leader = trio.leader(&[1, 2]).await;
    applied(&trio.stores[leader], put("c", "kept")).await;

    trio.stores[0] = trio.wires.boot(&founder, 1, BootstrapMode::NewCluster).await;
    sleep(LONG).await;

    assert_eq!(trio.stores[0].replication(), ReplicationState::Forked);
    assert!(!trio.stores[0].in_contact(LONG));
    applied(&trio.stores[leader], put("d", "kept")).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_that_gets_only_heartbeats_is_stalled() {
    let (trio, _) = with_copies().await;
    kill(&trio, 1).await;
    trio.wires.starve(Some(IDS[2]));

    let writing = timeout(LONG, trio.stores[0].propose(put("c", "kept"))).await;
    assert!(writing.is_err(), "{writing:?}");
    assert_eq!(trio.stores[0].replication(), ReplicationState::Stalled);

    let states = states(&trio).await;
    assert_eq!(
        [states[0], states[2]],
        [ReplicationState::Replicating, ReplicationState::Stalled]
    );

    trio.wires.starve(None);
    sleep(LONG).await;
    assert_has(&trio.stores[0], "c");
    assert_has(&trio.stores[2], "c");
}

/// The change would need the stalled member, and stop all writes.
#[tokio::test(start_paused = true)]
async fn no_member_is_removed_that_stands_in_for_a_stalled_one() {
    let (trio, _) = with_copies().await;
    trio.wires.starve(Some(IDS[2]));
    applied(&trio.stores[0], put("c", "kept")).await;

    let removed = trio.stores[0].remove(IDS[1]).await;
    assert!(
        matches!(removed, Err(MembershipError::Unsafe { .. })),
        "{removed:?}"
    );
    applied(&trio.stores[0], put("d", "kept")).await;
}

/// Gives both followers entries in the name of the first member, which is then like a leader that has forgotten them.
async fn append_behind_the_leader(trio: &ThreeVoters, count: u64) {
    let progress = trio.stores[0].progress();

    let position = |index| LogPosition {
        term: progress.term,
        leader: 0,
        index,
    };

    let blank = |index| LogEntry {
        position: Some(position(index)),
        payload: Some(log_entry::Payload::Blank(true)),
    };

    let indexes = progress.last_index + 1..=progress.last_index + count;

    for index in [1, 2] {
        let request = message::AppendRequest {
            envelope: Some(message::Envelope {
                cluster: "test".into(),
                from: 1,
                to: IDS[index].0,
            }),
            vote: Some(Vote {
                term: progress.term,
                member: 1,
                committed: true,
            }),
            previous: Some(position(progress.last_index)),
            entries: indexes
                .clone()
                .map(|index| blank(index).encode_to_vec().into())
                .collect(),
            ..message::AppendRequest::default()
        };

        trio.stores[index]
            .answer(PeerRequest::Append(request))
            .await
            .expect("it fits");
    }
}

/// Its next entry has the position of another one, which the others have.
#[tokio::test(start_paused = true)]
async fn a_leader_that_resumes_with_old_memory_drops_its_new_entries() {
    for (pause, forgotten) in [(Duration::ZERO, 5), (LONG, 1), (LONG, 5), (LONG, 300)] {
        let (trio, _) = with_copies().await;
        trio.wires.cut(IDS[0]);
        append_behind_the_leader(&trio, forgotten).await;

        let resumed = trio.stores[0].clone();
        let writing = tokio::spawn(async move { resumed.propose(put("lost", "")).await });

        // After a long pause, the others have another leader.
        sleep(pause).await;
        trio.wires.mend(IDS[0]);
        let outcome = writing.await.expect("no panic");
        assert!(outcome.is_err(), "{pause:?}: {outcome:?}");

        sleep(LONG).await;
        applied(&trio.stores[0], put("c", "kept")).await;
        sleep(Duration::from_secs(1)).await;

        for store in &trio.stores {
            assert_has(store, "c");
            assert_eq!(content(store, "lost"), None, "{pause:?}");
        }
    }
}
