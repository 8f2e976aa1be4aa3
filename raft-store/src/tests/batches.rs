//! Which proposals share a sync, and how long they wait for it. All times are virtual.

use std::time::Duration;

use futures::future::join_all;
use mvcc::{Key, Revision, StoredObject, Transaction, WriteOperation, WriteOrigin};
use tokio::time::{Instant, sleep};

use super::fixture::{Computer, applied, object, put};
use super::wires::ThreeVoters;
use crate::log::FaultyBackend;
use crate::proposal::LEASES;
use crate::{Clock, Env, MemberId, ProposeError, RaftStorage, Store, StoreOptions};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

fn renewal(name: &str) -> Transaction {
    let lease = StoredObject {
        key: Key::new(LEASES, "default", name),
        ..object(name, "renewed")
    };

    Transaction {
        operations: vec![WriteOperation::Put(lease)],
        ..Transaction::default()
    }
}

/// Proposes after a quiet time, two milliseconds apart. Returns the number of syncs, and the time until the last answer.
async fn in_turn(computer: &Computer, store: &Store, transactions: Vec<Transaction>) -> (u64, Duration) {
    sleep(10 * SECOND).await;
    let syncs = computer.disk.commits();
    let began = Instant::now();

    let propose = async |(place, transaction)| {
        sleep(2 * place * MILLISECOND).await;
        applied(store, transaction).await
    };

    join_all((0_u32..).zip(transactions).map(propose)).await;
    (computer.disk.commits() - syncs, began.elapsed())
}

#[tokio::test(start_paused = true)]
async fn renewals_share_a_sync_and_delay_no_other_write() {
    let computer = Computer::default();
    let store = computer.boot().await;
    let (syncs, took) = in_turn(&computer, &store, ["a", "b", "c"].map(renewal).into()).await;
    assert!(syncs == 1 && took < 25 * MILLISECOND, "{syncs} in {took:?}");
    let (syncs, took) = in_turn(&computer, &store, vec![renewal("a"), put("c", "v")]).await;
    assert!(syncs == 1 && took < 5 * MILLISECOND, "{syncs} in {took:?}");
    let began = Instant::now();
    applied(&store, renewal("a")).await;

    assert!(
        began.elapsed() < 5 * MILLISECOND,
        "a renewal has waited in a busy store"
    );
}

/// The renewals of 5,000 nodes arrive two milliseconds apart.
#[tokio::test(start_paused = true)]
async fn nodes_share_syncs_in_a_store_that_is_never_quiet() {
    let computer = Computer::default();
    let store = computer.boot().await;

    let of_node = |number: u32| {
        let origin = WriteOrigin {
            time_us: 0,
            user: format!("system:node:n{number}").into(),
            client: "kubelet".into(),
            request: "update".into(),
        };

        Transaction {
            origin: Some(origin.into()),
            ..renewal(&format!("n{number}"))
        }
    };

    let (syncs, _) = in_turn(&computer, &store, (0..200).map(of_node).collect()).await;
    assert!(syncs <= 20, "{syncs}");

    let (syncs, took) = in_turn(&computer, &store, vec![of_node(0), put("c", "v")]).await;
    assert!(syncs == 1 && took < 5 * MILLISECOND, "{syncs} in {took:?}");
}

struct VirtualClock(Instant);

impl Clock for VirtualClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn a_compaction_for_age_shares_the_next_sync_or_takes_its_own() {
    let computer = Computer::default();
    let disk = computer.disk.clone();
    let snapshot = computer.memory_snapshot.clone();
    let medium = move || Ok(RaftStorage::new(Box::new(FaultyBackend::open(&disk)), &snapshot));

    let env = Env {
        clock: std::sync::Arc::new(VirtualClock(Instant::now())),
        ..Env::seeded(1)
    };

    let store = Store::open_on(medium, StoreOptions::in_memory(), env)
        .await
        .unwrap();

    let before = computer.disk.commits();

    // The interval of a cluster of one host.
    for _ in 0..30 {
        sleep(50 * SECOND).await;
        in_turn(&computer, &store, vec![renewal("a")]).await;
    }

    assert!(store.oldest() > Revision(10), "{}", store.oldest());
    assert_eq!(computer.disk.commits() - before, 30);
    sleep(900 * SECOND).await;
    assert_eq!(store.oldest(), store.revision());
}

#[tokio::test(start_paused = true)]
async fn each_batch_without_a_quorum_ends_at_its_own_deadline() {
    let trio = ThreeVoters::new().await;
    applied(&trio.stores[0], put("c", "committed")).await;
    sleep(3 * SECOND).await;

    [2, 3]
        .into_iter()
        .for_each(|other| trio.wires.cut(MemberId(other)));

    let propose = async |place: u32| {
        sleep(100 * (place / 2) * MILLISECOND).await;
        let began = Instant::now();

        assert_eq!(
            trio.stores[0].propose(put("c", "alone")).await,
            Err(ProposeError::Unknown)
        );

        // Ten seconds for the commit, and two for an outcome.
        assert_eq!(began.elapsed().as_secs(), 12);
    };

    join_all((0..6).map(propose)).await;
}
