//! Several members behave like one store: a write that one member acknowledges can be read on all, and a minority
//! acknowledges nothing.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mvcc::{CommandOutcome, Interest, Revision, Transaction};

use super::fixture::{Computer, applied, content, create, delete, key, put};
use super::wires::{TestNetwork, ThreeVoters};
use crate::peers::{BootstrapMode, PeerReply, PeerRequest, message};
use crate::{MemberId, MembershipError, ProposeError, Store, StoreReadError};

async fn read(store: &Store, name: &str) -> Option<String> {
    store.linearizable().await.expect("a leader");
    content(store, name)
}

#[tokio::test(start_paused = true)]
async fn a_write_on_any_member_is_read_on_any_other() {
    let trio = ThreeVoters::new().await;

    for (round, writer) in trio.stores.iter().enumerate() {
        applied(writer, put("c", &format!("round {round}"))).await;

        for reader in &trio.stores {
            assert_eq!(read(reader, "c").await, Some(format!("round {round}")));
        }
    }

    let hashes = trio.stores.each_ref().map(Store::hash);
    assert!(hashes.iter().all(|hash| *hash == hashes[0]));
    assert!(trio.stores[0].members().iter().all(|member| member.is_voter));
}

#[tokio::test(start_paused = true)]
async fn a_follower_returns_a_refusal_with_its_reason() {
    let trio = ThreeVoters::new().await;
    applied(&trio.stores[1], create("c", "first")).await;

    let outcome = trio.stores[2]
        .propose(create("c", "second"))
        .await
        .expect("an answer");

    assert!(
        matches!(
            outcome,
            CommandOutcome::Refused {
                precondition: 0,
                current: Some(_)
            }
        ),
        "{outcome:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_repeated_proposal_is_applied_once() {
    let trio = ThreeVoters::new().await;
    let before = trio.stores[0].view().revision();
    trio.wires.twice.store(true, Ordering::Relaxed);

    for round in 0..10 {
        applied(&trio.stores[1 + round % 2], put("c", &round.to_string())).await;
    }

    trio.wires.twice.store(false, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(1)).await;

    assert_eq!(
        trio.stores[0].linearizable().await.expect("it leads").revision(),
        Revision(before.0 + 10)
    );
}

#[tokio::test(start_paused = true)]
async fn after_the_loss_of_the_leader_the_others_continue_and_it_catches_up_later() {
    let trio = ThreeVoters::new().await;
    applied(&trio.stores[0], put("c", "before")).await;
    let old = trio.leader(&[0, 1, 2]).await;
    let others: Vec<usize> = (0..3).filter(|index| *index != old).collect();
    trio.wires.cut(MemberId(old as u64 + 1));

    applied(&trio.stores[others[0]], put("c", "after")).await;
    assert_eq!(read(&trio.stores[others[1]], "c").await.as_deref(), Some("after"));

    // The isolated member acknowledges no write, and answers no read with data that may be old.
    assert_eq!(content(&trio.stores[old], "c").as_deref(), Some("before"));

    assert_eq!(
        trio.stores[old].linearizable().await.err(),
        Some(StoreReadError::NoLeader)
    );

    let written = trio.stores[old].propose(put("d", "lost")).await;

    assert!(
        matches!(
            written,
            Err(ProposeError::NotLeader { .. } | ProposeError::Unknown)
        ),
        "{written:?}"
    );

    assert!(!trio.stores[old].in_contact(Duration::from_secs(5)));

    trio.wires.mend(MemberId(old as u64 + 1));
    assert_eq!(read(&trio.stores[old], "c").await.as_deref(), Some("after"));
    assert!(trio.stores[old].in_contact(Duration::from_secs(5)));
    assert!(trio.stores[old].term().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_remembers_its_last_contact_with_a_quorum() {
    let trio = ThreeVoters::new().await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let old = trio.leader(&[0, 1, 2]).await;
    let others: Vec<usize> = (0..3).filter(|index| *index != old).collect();
    trio.wires.cut(MemberId(old as u64 + 1));
    let new = trio.leader(&others).await;

    // It learns of the election from the third member, and has heard nothing from the new leader.
    trio.wires.cut(MemberId(new as u64 + 1));
    trio.wires.mend(MemberId(old as u64 + 1));

    while trio.stores[old].term().is_some() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    assert!(trio.stores[old].in_contact(Duration::from_secs(5)));
    assert!(!trio.stores[old].in_contact(Duration::from_millis(500)));
}

#[tokio::test(start_paused = true)]
async fn a_minority_acknowledges_nothing() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;

    for other in (0..3).filter(|index| *index != leader) {
        trio.wires.cut(MemberId(other as u64 + 1));
    }

    let written = trio.stores[leader].propose(put("c", "alone")).await;
    assert_eq!(written, Err(ProposeError::Unknown));

    assert_eq!(
        content(&trio.stores[leader], "c"),
        None,
        "it is visible before it is committed"
    );
}

#[tokio::test(start_paused = true)]
async fn only_the_term_of_a_current_view_lets_a_write_pass() {
    let trio = ThreeVoters::new().await;
    let old = trio.leader(&[0, 1, 2]).await;
    let others: Vec<usize> = (0..3).filter(|index| *index != old).collect();
    let fenced = |term| Transaction {
        fence: Some(term),
        ..put("c", "from a view")
    };

    applied(&trio.stores[others[0]], put("c", "first")).await;
    assert!(trio.stores[others[0]].unconfirmed_view().await.is_none());

    let (view, term) = trio.stores[old].unconfirmed_view().await.expect("it leads");
    assert_eq!(view.revision(), trio.stores[others[0]].revision());

    trio.wires.cut(MemberId(old as u64 + 1));
    let new = trio.leader(&others).await;
    applied(&trio.stores[new], put("c", "second")).await;
    trio.wires.mend(MemberId(old as u64 + 1));
    trio.stores[old].linearizable().await.expect("a leader");
    assert_ne!(trio.stores[old].term(), Some(term));

    let outcome = trio.stores[old].propose(fenced(term)).await;
    assert!(
        matches!(
            outcome,
            Ok(CommandOutcome::Refused {
                precondition: mvcc::REFUSED_BY_FENCE,
                ..
            })
        ),
        "{outcome:?}"
    );

    let (_, term) = trio.stores[new].unconfirmed_view().await.expect("it leads");
    applied(&trio.stores[new], fenced(term)).await;
}

#[tokio::test(start_paused = true)]
async fn a_watch_continues_on_another_member_without_a_gap() {
    let trio = ThreeVoters::new().await;
    let begin = trio.stores[2].linearizable().await.expect("a leader").revision();

    for round in 0..5 {
        applied(&trio.stores[round % 3], put("c", &round.to_string())).await;
    }

    let interest = || Interest::Resource("configmaps".into());
    let mut seen = Vec::new();
    let mut after = begin;

    // One event from each member, then the watch moves on to the next one.
    for index in [2, 0, 1, 2, 0] {
        trio.stores[index].linearizable().await.expect("a leader");

        let mut watcher = trio.stores[index]
            .watch(interest(), after)
            .expect("history is there");

        let changes = watcher.next().await.expect("there is more");
        let change = changes.first().expect("a batch is not empty").clone();
        after = change.revision;
        seen.push(super::fixture::text(&change.entry));
    }

    assert_eq!(seen, ["0", "1", "2", "3", "4"]);
}

/// Stops one of three members and writes fifty objects without it. Returns the leader and the stopped member.
async fn written_without_one(trio: &ThreeVoters) -> (usize, usize, MemberId) {
    let leader = trio.leader(&[0, 1, 2]).await;
    let away = (leader + 1) % 3;
    let id = MemberId(away as u64 + 1);
    trio.wires.kill(&trio.stores[away], id).await;

    for round in 0..50 {
        applied(&trio.stores[leader], put(&format!("c{round}"), "v")).await;
    }

    (leader, away, id)
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_stopped_receives_entries_that_are_only_on_disk() {
    let mut trio = ThreeVoters::new().await;
    let (leader, away, id) = written_without_one(&trio).await;

    assert_eq!(
        trio.computers[leader].disk.reads(),
        0,
        "members that keep up are served from memory"
    );

    trio.stores[away] = trio
        .wires
        .boot(&trio.computers[away], id.0, BootstrapMode::Join)
        .await;

    assert_eq!(read(&trio.stores[away], "c49").await.as_deref(), Some("v"));
    assert_eq!(trio.stores[away].hash(), trio.stores[leader].hash());
    assert!(trio.computers[leader].disk.reads() > 0);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_stopped_receives_a_snapshot() {
    let mut trio = ThreeVoters::new().await;
    let (leader, away, id) = written_without_one(&trio).await;
    applied(&trio.stores[leader], delete("c0")).await;
    trio.stores[leader].snapshot().await.expect("it runs");

    trio.stores[away] = trio
        .wires
        .boot(&trio.computers[away], id.0, BootstrapMode::Join)
        .await;

    assert_eq!(read(&trio.stores[away], "c49").await.as_deref(), Some("v"));
    assert_eq!(content(&trio.stores[away], "c0"), None);
    assert_eq!(trio.stores[away].hash(), trio.stores[leader].hash());

    // The snapshot includes the history: a watch from an earlier revision loses nothing.
    let interest = Interest::Object(key("c7"));

    let mut watcher = trio.stores[away]
        .watch(interest, Revision(0))
        .expect("history is there");

    assert_eq!(watcher.next().await.expect("a change").len(), 1);
}

/// Regression test: the engine treats a snapshot that cannot be installed as a disk failure. The member was unavailable
/// for seconds each time.
#[tokio::test(start_paused = true)]
async fn a_damaged_snapshot_is_refused_before_it_replaces_anything() {
    let trio = ThreeVoters::new().await;
    let leader = trio.stores[trio.leader(&[0, 1, 2]).await].clone();
    applied(&leader, put("c", "v")).await;
    leader.snapshot().await.expect("it runs");
    trio.wires.garbled.store(true, Ordering::Relaxed);
    let computer = Computer::default();
    let newcomer = trio.wires.boot(&computer, 4, BootstrapMode::Join).await;
    let admitting = tokio::spawn(async move { leader.admit(MemberId(4), "member-4").await });

    let refusing = async {
        while trio.wires.damaged.load(Ordering::Relaxed) < 3 {
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert!(newcomer.runs(), "a damaged snapshot stopped the engine");
        }
    };

    tokio::time::timeout(Duration::from_secs(20), refusing)
        .await
        .expect("the leader sends it repeatedly");

    assert_eq!(content(&newcomer, "c"), None, "no valid snapshot has arrived");

    trio.wires.garbled.store(false, Ordering::Relaxed);

    assert_eq!(admitting.await.expect("no panic"), Ok(()));
    assert_eq!(read(&newcomer, "c").await.as_deref(), Some("v"));
}

/// Regression test: an assertion of the engine failed when a member installed a snapshot that ends before the member's
/// own log.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_is_older_than_the_log_is_not_installed() {
    let trio = ThreeVoters::new().await;
    let leader = trio.stores[trio.leader(&[0, 1, 2]).await].clone();
    applied(&leader, put("c", "before")).await;
    leader.snapshot().await.expect("it runs");

    let _newcomer = trio
        .wires
        .boot(&Computer::default(), 4, BootstrapMode::Join)
        .await;

    leader
        .admit(MemberId(4), "member-4")
        .await
        .expect("it catches up");

    applied(&leader, put("c", "after")).await;

    let (append, offer, body) = {
        let sent = trio.wires.sent.lock().expect("not poisoned");
        let (offer, body) = sent.snapshot.clone().expect("the newcomer got one");
        (sent.append.clone(), offer, body)
    };

    let envelope = append
        .envelope
        .clone()
        .map(|envelope| message::Envelope { to: 5, ..envelope });

    let append = message::AppendRequest {
        envelope: envelope.clone(),
        ..append
    };

    let end = super::wires::position(append.entries.last().expect("there was a write"));

    assert!(
        offer.last.map(|last| last.index) < end.map(|end| end.index),
        "{:?} {end:?}",
        offer.last
    );

    // A follower that has the whole log and does not know how much of it is committed.
    let follower = trio
        .wires
        .boot(&Computer::default(), 5, BootstrapMode::Join)
        .await;

    let whole = message::AppendRequest {
        previous: None,
        committed: None,
        ..append.clone()
    };

    follower
        .answer(PeerRequest::Append(whole))
        .await
        .expect("it fits");

    let offer = message::SnapshotOffer {
        envelope,
        vote: append.vote,
        ..offer
    };

    let answer = follower
        .answer(PeerRequest::Snapshot(offer, body))
        .await
        .expect("it is accepted");

    let PeerReply::Snapshot(message::SnapshotReply { vote }) = answer else {
        panic!("{answer:?}")
    };

    assert_eq!(vote, append.vote);
    assert!(follower.runs());

    // The entries after the end of the snapshot are still there.
    let nothing = message::AppendRequest {
        previous: end,
        committed: end,
        entries: Vec::new(),
        ..append
    };

    follower
        .answer(PeerRequest::Append(nothing))
        .await
        .expect("it runs");

    follower.at_least(leader.revision()).await.expect("it runs");
    assert_eq!(content(&follower, "c").as_deref(), Some("after"));
}

/// Regression test: a sole voter sent no heartbeats. A learner that started after it received nothing until the next
/// write.
#[tokio::test(start_paused = true)]
async fn a_learner_of_a_sole_voter_catches_up_while_nothing_is_written() {
    let wires = TestNetwork::default();
    let computers = <[Computer; 2]>::default();
    let voter = wires.boot(&computers[0], 1, BootstrapMode::NewCluster).await;
    applied(&voter, put("c", "v")).await;

    // The new member is not running, so it stays a learner.
    let admitted = voter.admit(MemberId(2), "member-2").await;
    assert_eq!(admitted, Err(MembershipError::Behind { member: MemberId(2) }));
    wires.kill(&voter, MemberId(1)).await;
    let voter = wires.boot(&computers[0], 1, BootstrapMode::NewCluster).await;
    tokio::time::sleep(Duration::from_secs(60)).await;

    let learner = wires.boot(&computers[1], 2, BootstrapMode::Join).await;

    let caught_up = learner.at_least(voter.view().revision());

    tokio::time::timeout(Duration::from_secs(30), caught_up)
        .await
        .expect("it catches up")
        .expect("it runs");

    assert_eq!(content(&learner, "c").as_deref(), Some("v"));
    assert!(learner.in_contact(Duration::from_secs(5)));

    // There is still one voter, so reads need no round trip.
    assert_eq!(voter.members().iter().filter(|member| member.is_voter).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_all_members_loses_nothing() {
    let mut trio = ThreeVoters::new().await;
    applied(&trio.stores[1], put("c", "kept")).await;

    for index in 0..3 {
        trio.wires
            .kill(&trio.stores[index], MemberId(index as u64 + 1))
            .await;
    }

    for index in 0..3 {
        trio.stores[index] = trio
            .wires
            .boot(&trio.computers[index], index as u64 + 1, BootstrapMode::Join)
            .await;
    }

    for store in &trio.stores {
        assert_eq!(read(store, "c").await.as_deref(), Some("kept"));
    }
}

#[tokio::test(start_paused = true)]
async fn leadership_can_be_transferred_and_a_member_removed() {
    let trio = ThreeVoters::new().await;
    let old = trio.leader(&[0, 1, 2]).await;
    assert!(trio.stores[old].hand_over().await);
    assert!(trio.stores[old].term().is_none());
    let new = trio.leader(&[0, 1, 2]).await;
    assert_ne!(new, old);

    let removed = MemberId(old as u64 + 1);
    let third = 3 - old - new;

    trio.stores[third]
        .remove(removed)
        .await
        .expect("any member may be asked");

    assert_eq!(trio.stores[new].members().len(), 2);
    applied(&trio.stores[new], put("c", "two")).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_transfers_leadership_before_it_is_removed() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();

    trio.stores[leader]
        .remove(MemberId(leader as u64 + 1))
        .await
        .expect("two are left");

    let new = trio.leader(&others).await;
    assert_eq!(trio.stores[new].members().len(), 2);
    applied(&trio.stores[new], put("c", "two")).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_voter_is_in_contact_until_it_needs_another_one() {
    let wires = TestNetwork::default();
    let computers = <[Computer; 3]>::default();
    let voter = wires.boot(&computers[0], 1, BootstrapMode::NewCluster).await;

    let keeps_contact = async || {
        tokio::time::sleep(Duration::from_secs(60)).await;
        voter.in_contact(Duration::from_secs(5))
    };

    voter
        .admit(MemberId(2), "member-2")
        .await
        .expect_err("it is not running");

    assert!(keeps_contact().await, "after a failed admission");

    let second = wires.boot(&computers[1], 2, BootstrapMode::Join).await;
    voter.admit(MemberId(2), "member-2").await.expect("it runs");
    voter.remove(MemberId(2)).await.expect("one is left");
    wires.kill(&second, MemberId(2)).await;
    assert!(keeps_contact().await, "after a removal");
    applied(&voter, put("c", "alone")).await;
    assert_eq!(read(&voter, "c").await.as_deref(), Some("alone"));

    let _third = wires.boot(&computers[2], 3, BootstrapMode::Join).await;
    voter.admit(MemberId(3), "member-3").await.expect("it runs");
    wires.cut(MemberId(3));
    assert!(!keeps_contact().await, "one of two is no quorum");
}

/// After the removal the remaining members need a quorum. Without one the change could not even be undone.
#[tokio::test(start_paused = true)]
async fn a_member_that_the_quorum_needs_is_not_removed() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    let [away, needed] = [(leader + 1) % 3, (leader + 2) % 3].map(|index| MemberId(index as u64 + 1));
    trio.wires.cut(away);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let refused = trio.stores[leader].remove(needed).await;

    assert_eq!(
        refused,
        Err(MembershipError::Unsafe {
            member: needed,
            live: 1,
            voters: 2
        })
    );

    let silent: Vec<MemberId> = trio.stores[leader]
        .answered()
        .into_iter()
        .filter(|(_, since)| since.is_none_or(|since| since > Duration::from_secs(2)))
        .map(|(member, _)| member)
        .collect();

    assert_eq!(silent, [away]);

    trio.stores[leader]
        .remove(away)
        .await
        .expect("both remaining members answer");

    applied(&trio.stores[leader], put("c", "two")).await;
}

/// A member that was away during its removal learns about it from the others.
#[tokio::test(start_paused = true)]
async fn a_removed_member_can_find_out() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    let away = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let id = MemberId(away as u64 + 1);
    trio.wires.cut(id);
    assert!(!trio.stores[away].is_removed().await, "no member answers");

    trio.stores[leader]
        .remove(id)
        .await
        .expect("both remaining members answer");

    trio.wires.mend(id);
    assert!(trio.stores[away].is_removed().await);

    for present in [leader, other] {
        assert!(!trio.stores[present].is_removed().await);
    }
}

#[tokio::test(start_paused = true)]
async fn an_address_belongs_to_one_member() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    let taken = trio.stores[leader].admit(MemberId(9), "member-2").await;

    let expected = MembershipError::Taken {
        member: MemberId(2),
        address: "member-2".into(),
    };

    assert_eq!(taken, Err(expected));
}

/// A follower that has forwarded a write to a leader that then fails gets the outcome soon after the next election, and
/// not only after the timeout of the request.
#[tokio::test(start_paused = true)]
async fn a_forwarded_write_does_not_wait_for_a_lost_leader() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    let follower = (leader + 1) % 3;
    applied(&trio.stores[follower], put("c", "before")).await;
    let began = tokio::time::Instant::now();
    let proposing = trio.stores[follower].propose(put("c", "forwarded"));

    let cutting = async {
        // After the request was sent and before its reply arrives.
        tokio::time::sleep(Duration::from_micros(1500)).await;
        trio.wires.silence(MemberId(leader as u64 + 1));
    };

    let (outcome, ()) = tokio::join!(proposing, cutting);

    assert!(
        matches!(
            outcome,
            Ok(CommandOutcome::Applied { .. }) | Err(ProposeError::Unknown)
        ),
        "{outcome:?}"
    );

    // Virtual time: an election of at most two seconds and the wait for an outcome after it.
    assert!(began.elapsed() < Duration::from_secs(6), "{:?}", began.elapsed());
    applied(&trio.stores[follower], put("c", "after")).await;
}

/// Regression test: a read just after the end of a network partition failed with "no leader", because the deadline of
/// an earlier read had passed.
#[tokio::test(start_paused = true)]
async fn each_read_has_its_own_deadline() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    let cut = MemberId(leader as u64 + 1);
    trio.wires.cut(cut);

    let early = tokio::spawn({
        let store = trio.stores[leader].clone();
        async move { store.linearizable().await.map(drop) }
    });

    tokio::time::sleep(Duration::from_millis(4900)).await;

    let late = tokio::spawn({
        let store = trio.stores[leader].clone();
        async move { store.linearizable().await.map(drop) }
    });

    assert_eq!(early.await.expect("no panic"), Err(StoreReadError::NoLeader));
    trio.wires.mend(cut);
    assert_eq!(late.await.expect("no panic"), Ok(()));
}

/// A leader that fails between the two entries of a membership change leaves it incomplete: both the old and the new
/// voters need a quorum then, and the loss of one more disk can stop the cluster. The simulator found such a case.
#[tokio::test(start_paused = true)]
async fn the_leader_completes_an_interrupted_membership_change() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(trio.stores.iter().all(Store::members_are_settled));
    let voters: Vec<BTreeSet<u64>> = vec![[1, 2].into(), [1, 2, 3].into()];
    trio.stores[leader].half_change(voters).await;
    assert!(!trio.stores[leader].members_are_settled());

    tokio::time::sleep(Duration::from_secs(4)).await;

    assert!(trio.stores.iter().all(Store::members_are_settled));
    assert!(trio.stores[0].members().iter().all(|member| member.is_voter));
}

#[tokio::test(start_paused = true)]
async fn a_member_is_not_reported_as_admitted_before_the_change_is_complete() {
    let trio = ThreeVoters::new().await;
    let leader = trio.leader(&[0, 1, 2]).await;
    let voters: Vec<BTreeSet<u64>> = vec![[1, 2].into(), [1, 2, 3].into()];
    trio.stores[leader].half_change(voters).await;
    let third = trio.stores[2].own_member().expect("it has peers");

    trio.stores[leader]
        .admit(third.id, third.address)
        .await
        .expect("the change is completed");

    assert!(trio.stores[leader].members_are_settled());
}
