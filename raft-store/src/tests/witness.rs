//! Two servers and a witness.

use std::time::Duration;

use tokio::time::sleep;

use super::fixture::{Computer, applied, content, put};
use super::wires::{TestNetwork, ThreeVoters};
use crate::peers::{BootstrapMode, Member, PeerReply, PeerRequest, admission, message};
use crate::{Env, MemberId, MembershipError, OpenError, StoppedMember, Store, StoreOptions};

const WITNESS: MemberId = MemberId(3);
/// Longer than an election and a handover.
const ELECTED: Duration = Duration::from_secs(3);

async fn witness(wires: &TestNetwork, computer: &Computer, member: u64) -> Store {
    wires
        .open(
            computer,
            member,
            BootstrapMode::Join,
            &format!("member-{member}"),
            true,
        )
        .await
        .expect("it opens")
}

/// Member 1 leads.
async fn pair_and_witness() -> ThreeVoters {
    let wires = TestNetwork::default();
    let computers = <[Computer; 3]>::default();
    let first = wires.boot(&computers[0], 1, BootstrapMode::NewCluster).await;
    let second = wires.boot(&computers[1], 2, BootstrapMode::Join).await;
    let third = witness(&wires, &computers[2], 3).await;
    first.raise_feature_level().await.expect("it is alone");
    first.admit(MemberId(2), "member-2").await.expect("it catches up");

    first
        .admit_witness(WITNESS, "member-3")
        .await
        .expect("it catches up");

    third.linearizable().await.expect("a leader");

    ThreeVoters {
        wires,
        computers,
        stores: [first, second, third],
    }
}

fn witnesses(store: &Store) -> Vec<MemberId> {
    store
        .members()
        .into_iter()
        .filter(|member| member.is_witness)
        .map(|member| member.id)
        .collect()
}

fn leaders(store: &Store) -> Vec<u64> {
    store
        .raft_metrics()
        .elections()
        .iter()
        .map(|election| election.leader)
        .collect()
}

#[track_caller]
fn assert_refused(result: Result<(), MembershipError>, words: &str) {
    assert!(
        matches!(&result, Err(MembershipError::Refused { reason }) if reason.contains(words)),
        "{result:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_write_of_the_witness_and_the_lost_server_reaches_the_other_server() {
    for is_purged in [false, true] {
        let ThreeVoters {
            wires,
            stores: [first, second, third],
            ..
        } = pair_and_witness().await;

        wires.cut(MemberId(2));
        applied(&first, put("c", "only on two")).await;

        if is_purged {
            third.linearizable().await.expect("a quorum");
            third.snapshot().await.expect("it runs");
        }

        wires.silence(MemberId(1));
        wires.mend(MemberId(2));
        sleep(ELECTED).await;

        assert_eq!(leaders(&third), [1, 3, 2]);
        assert_eq!(content(&second, "c").as_deref(), Some("only on two"));

        assert_eq!(
            wires.sent.lock().expect("not poisoned").snapshot.is_some(),
            is_purged
        );

        assert_eq!(witnesses(&second), [WITNESS]);
        applied(&second, put("c", "after")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_with_the_same_log_wins_the_election() {
    let trio = pair_and_witness().await;
    let mut won = 0;

    for _ in 0..20 {
        let lost = trio.leader(&[0, 1]).await;
        trio.wires.cut(MemberId(lost as u64 + 1));
        won += usize::from(trio.leader(&[1 - lost, 2]).await == 2);
        trio.wires.mend(MemberId(lost as u64 + 1));
        sleep(ELECTED).await;
    }

    assert!(won <= 2, "the witness won {won} of 20 elections");
}

#[tokio::test(start_paused = true)]
async fn a_read_does_not_wait_for_a_silent_leader_after_the_election() {
    let trio = pair_and_witness().await;
    trio.wires.silence(MemberId(1));

    // Shortly before the earliest election.
    sleep(Duration::from_millis(750)).await;
    let reading = tokio::time::timeout(Duration::from_millis(800), trio.stores[1].linearizable());
    assert!(matches!(reading.await, Ok(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn leadership_is_not_transferred_to_a_witness_or_to_a_silent_server() {
    let ThreeVoters {
        wires,
        stores: [first, _second, third],
        ..
    } = pair_and_witness().await;

    let term = first.term().expect("it leads");
    wires.cut(MemberId(2));
    applied(&first, put("c", "v")).await;
    sleep(ELECTED).await;
    assert!(!first.hand_over().await);

    let request = message::TransferRequest {
        envelope: Some(message::Envelope {
            cluster: "test".into(),
            from: 1,
            to: WITNESS.0,
        }),
        from: Some(proto::store::Vote {
            term: term.0,
            member: 1,
            committed: true,
        }),
        to: WITNESS.0,
        last: None,
    };

    let reply = third.answer(PeerRequest::Transfer(request)).await;

    assert!(
        matches!(
            reply,
            Ok(PeerReply::Transfer(message::TransferReply { accepted: false }))
        ),
        "{reply:?}"
    );

    sleep(ELECTED).await;
    assert_eq!(first.term(), Some(term));
}

#[tokio::test(start_paused = true)]
async fn a_witness_joins_only_in_its_own_role() {
    let wires = TestNetwork::default();
    let computers = <[Computer; 4]>::default();
    let first = wires.boot(&computers[0], 1, BootstrapMode::NewCluster).await;
    let _server = wires.boot(&computers[1], 2, BootstrapMode::Join).await;

    let _witnesses = (
        witness(&wires, &computers[2], 3).await,
        witness(&wires, &computers[3], 4).await,
    );

    first.raise_feature_level().await.expect("it is alone");
    assert_refused(first.admit(WITNESS, "member-3").await, "runs as a witness");

    assert_refused(
        first.admit_witness(MemberId(2), "member-2").await,
        "runs as a server",
    );

    assert_eq!(first.members().len(), 1);

    let envelope = message::Envelope {
        cluster: "test".into(),
        from: 3,
        to: 1,
    };

    let request = admission(
        envelope,
        Member {
            id: 3,
            address: "member-3".into(),
            is_witness: true,
        },
    );

    assert!(
        matches!(&request, PeerRequest::Admit(admit) if admit.member.is_none()),
        "the certificate of a witness allows no other form"
    );

    assert!(matches!(first.answer(request).await, Ok(PeerReply::Admit(reply)) if reply.admitted));
    assert_refused(first.admit(WITNESS, "member-3").await, "is a witness");

    assert_refused(
        first.admit_witness(MemberId(4), "member-4").await,
        "more witnesses than servers",
    );

    assert_eq!((first.members().len(), witnesses(&first)), (2, vec![WITNESS]));
}

#[tokio::test(start_paused = true)]
async fn the_last_server_is_not_removed() {
    let ThreeVoters {
        stores: [first, second, third],
        ..
    } = pair_and_witness().await;

    // Each removal alone is allowed.
    let _ = tokio::join!(third.remove(MemberId(2)), first.remove(MemberId(1)));
    sleep(ELECTED).await;

    let servers: Vec<_> = third
        .members()
        .into_iter()
        .filter(|member| !member.is_witness)
        .collect();

    let [last] = &servers[..] else {
        panic!("{servers:?}")
    };

    let own = if last.id == MemberId(1) { &first } else { &second };

    for asked in [own, &third] {
        assert_refused(asked.remove(last.id).await, "the last server");
    }

    own.remove(WITNESS).await.expect("a server can stay alone");
    applied(own, put("c", "v")).await;
}

#[tokio::test(start_paused = true)]
async fn the_role_survives_restarts_snapshots_and_a_new_address() {
    let ThreeVoters {
        wires,
        computers,
        stores: [first, second, third],
    } = pair_and_witness().await;

    third.snapshot().await.expect("it runs");
    wires.kill(&third, WITNESS).await;
    wires.kill(&second, MemberId(2)).await;

    for (index, begin, is_witness) in [
        (2, BootstrapMode::Join, false),
        (1, BootstrapMode::Join, true),
        (2, BootstrapMode::NewCluster, true),
    ] {
        let opened = wires
            .open(&computers[index], index as u64 + 1, begin, "unused", is_witness)
            .await;

        assert!(matches!(opened, Err(OpenError::Role { .. })), "{opened:?}");
    }

    let _second = wires.boot(&computers[1], 2, BootstrapMode::Join).await;

    let third = wires
        .open(&computers[2], 3, BootstrapMode::Join, "moved-3", true)
        .await
        .expect("its own role");

    sleep(ELECTED).await;
    third.announce(Vec::new()).await;
    first.linearizable().await.expect("a leader");
    let listed = first.members().pop().expect("three members");
    assert_eq!((&*listed.address, listed.is_witness), ("moved-3", true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_has_no_history_on_disk_and_its_data_can_found_a_cluster() {
    let [dir, new] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let wires = TestNetwork::default();

    let first = wires
        .boot(&Computer::default(), 1, BootstrapMode::NewCluster)
        .await;

    first.raise_feature_level().await.expect("it is alone");

    let options = StoreOptions {
        member: WITNESS,
        peering: Some(wires.peering(3, BootstrapMode::Join, "member-3", true)),
        ..StoreOptions::in_dir(dir.path())
    };

    let third = Store::open(options, Env::system())
        .await
        .expect("an empty directory");

    wires.plug(&third);

    // On a busy machine, leadership may change at any time.
    while first.admit_witness(WITNESS, "member-3").await.is_err() {
        sleep(Duration::from_millis(50)).await;
    }

    while first.propose(put("c", "v")).await.is_err() {}
    wires.kill(&third, WITNESS).await;
    first.shutdown().await;
    assert!(!dir.path().join(crate::history::FOLDER).exists());

    let data = StoppedMember::open(dir.path()).expect("it has stopped");

    assert!(
        data.members()
            .iter()
            .any(|member| member.id == WITNESS && member.is_witness)
    );

    data.frozen()
        .create_cluster(new.path(), MemberId(1))
        .expect("writable");

    let server = Store::open(StoreOptions::in_dir(new.path()), Env::system())
        .await
        .expect("it is a server's");

    assert_eq!(
        (content(&server, "c").as_deref(), witnesses(&server)),
        (Some("v"), Vec::new())
    );

    server.shutdown().await;
}
