//! Every proposal is applied, refused or has an unknown outcome. Cancelling the caller does not change that.

use std::future::Future as _;
use std::task::{Context, Waker};

use mvcc::{CommandOutcome, Precondition, REFUSED_BY_FENCE, Term, Transaction};

use super::fixture::{Computer, applied, content, create, key, names, object, put};
use crate::{Env, ProposeError, Store, StoreOptions, StoreReadError};

#[tokio::test]
async fn a_refusal_names_the_precondition_and_the_current_object() {
    let store = Computer::default().boot().await;
    applied(&store, create("c", "first")).await;

    let outcome = store.propose(create("c", "second")).await.expect("an answer");

    let CommandOutcome::Refused {
        precondition: 0,
        current: Some(current),
    } = outcome
    else {
        panic!("{outcome:?}")
    };

    assert_eq!(names(&[current]), ["c"]);
    assert_eq!(content(&store, "c").as_deref(), Some("first"));
}

#[tokio::test]
async fn a_fence_of_another_term_is_refused() {
    let store = Computer::default().boot().await;
    let term = store.term().expect("a sole member leads");

    let fenced = |fence| Transaction {
        fence: Some(fence),
        ..put("c", "v")
    };

    applied(&store, fenced(term)).await;
    let outcome = store.propose(fenced(Term(term.0 - 1))).await.expect("an answer");

    assert_eq!(
        outcome,
        CommandOutcome::Refused {
            precondition: REFUSED_BY_FENCE,
            current: None
        }
    );
}

#[tokio::test]
async fn a_proposal_is_applied_although_its_caller_was_cancelled() {
    let store = Computer::default().boot().await;
    let mut proposing = Box::pin(store.propose(put("c", "v")));
    let polled = proposing.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending());
    drop(proposing);

    applied(&store, put("later", "v")).await;

    assert_eq!(content(&store, "c").as_deref(), Some("v"));
}

#[tokio::test]
async fn an_oversized_transaction_is_not_appended() {
    let store = Computer::default().boot().await;
    let outcome = store.propose(put("c", &"x".repeat(18 << 20))).await;
    assert!(matches!(outcome, Err(ProposeError::TooLarge { .. })));
    applied(&store, put("c", &"x".repeat(8 << 20))).await;
}

#[tokio::test]
async fn a_stopped_store_refuses_proposals() {
    let store = Computer::default().boot().await;
    let leadership = store.leadership();
    assert!(leadership.borrow().is_some());
    store.shutdown().await;
    assert_eq!(*leadership.borrow(), None);
    assert_eq!(store.propose(put("c", "v")).await, Err(ProposeError::Stopped));
    assert_eq!(store.term(), None);
}

/// Many writers increment a counter, and each retries after a refusal. No increment may be lost or counted twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_increments_are_all_counted_once() {
    const WRITERS: usize = 8;
    const INCREMENTS: usize = 25;
    let store = Computer::default().boot().await;
    applied(&store, create("counter", "0")).await;

    let writers: Vec<_> = (0..WRITERS)
        .map(|_| tokio::spawn(increment(store.clone(), INCREMENTS)))
        .collect();

    for writer in writers {
        writer.await.expect("no panic");
    }

    assert_eq!(
        content(&store, "counter"),
        Some((WRITERS * INCREMENTS).to_string())
    );
}

async fn increment(store: Store, times: usize) {
    let mut done = 0;

    while done < times {
        let read = store
            .linearizable()
            .await
            .expect("a leader")
            .get(&key("counter"))
            .expect("created");

        let next = super::fixture::text(&read).parse::<usize>().expect("a number") + 1;

        let transaction = Transaction {
            preconditions: vec![Precondition::AtRevision(key("counter"), read.revision)],
            operations: vec![mvcc::WriteOperation::Put(object("counter", &next.to_string()))],
            ..Transaction::default()
        };

        if matches!(
            store.propose(transaction).await,
            Ok(CommandOutcome::Applied { .. })
        ) {
            done += 1;
        }
    }
}

/// Regression test, found by the simulator: if a call was cancelled while the engine was stopping, here `shutdown`, the
/// next call panicked in the engine and poisoned a lock.
#[tokio::test(start_paused = true)]
async fn a_cancelled_shutdown_does_not_damage_the_store() {
    let store = Store::open(StoreOptions::in_memory(), Env::seeded(1))
        .await
        .expect("nothing can fail");

    let replica = store.clone();

    // Polled once, and dropped while it waits.
    tokio::select! {
        biased;
        () = store.shutdown() => panic!("stopping the engine takes longer than one poll"),
        () = std::future::ready(()) => {}
    }

    drop(store);

    // The engine stops in the meantime.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;

    assert_eq!(
        replica.propose(put("late", "v")).await,
        Err(ProposeError::Stopped)
    );

    assert_eq!(replica.snapshot().await, Err(StoreReadError::Stopped));
    replica.shutdown().await;
}
