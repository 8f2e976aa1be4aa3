//! The leader saves messages and syncs where no client waits for them. All times are virtual.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::fixture::{applied, content, put};
use super::wires::{DELAY, ThreeVoters};
use crate::MemberId;

const WRITES: usize = 200;
/// The longest time by which a member may be behind the others, as docs/reference/guarantees.md states it.
const BEHIND_MAX: Duration = Duration::from_millis(10);

/// A cluster whose first member leads, long after the last request of a follower.
async fn quiet() -> ThreeVoters {
    let trio = ThreeVoters::new().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    trio.wires.sent.lock().expect("not poisoned").appends.clear();
    trio
}

/// Writes one after the other on the leader. Returns the followers with the number of their appends, the fewest first.
async fn write_in_turn(trio: &ThreeVoters) -> Vec<(usize, u64)> {
    for round in 0..WRITES {
        applied(&trio.stores[0], put("c", &round.to_string())).await;
    }

    appends(trio)
}

fn appends(trio: &ThreeVoters) -> Vec<(usize, u64)> {
    let sent = trio.wires.sent.lock().expect("not poisoned");

    let mut appends: Vec<_> = sent
        .appends
        .iter()
        .map(|(member, count)| (*count, *member))
        .collect();

    appends.sort_unstable();
    appends
}

#[tokio::test(start_paused = true)]
async fn a_write_costs_one_append_and_a_share_of_another() {
    let trio = quiet().await;
    let appends = write_in_turn(&trio).await;
    assert!(appends[0].0 + appends[1].0 < WRITES * 3 / 2, "{appends:?}");
    tokio::time::sleep(BEHIND_MAX + 4 * DELAY).await;

    for store in &trio.stores {
        assert_eq!(content(store, "c"), Some((WRITES - 1).to_string()));
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_share_their_appends() {
    let trio = quiet().await;

    let writer = async |client: usize| {
        for round in 0..10 {
            applied(&trio.stores[0], put(&client.to_string(), &round.to_string())).await;
        }
    };

    join_all((0..WRITES).map(writer)).await;

    assert!(
        appends(&trio)[1].0 < WRITES / 4,
        "{:?} for {} writes",
        appends(&trio),
        10 * WRITES
    );
}

#[tokio::test(start_paused = true)]
async fn the_clients_of_a_follower_do_not_wait_for_the_pace() {
    let trio = quiet().await;

    for follower in &trio.stores[1..] {
        for pause in 0..12 {
            tokio::time::sleep(Duration::from_secs(1)).await;

            for round in 0..=pause {
                applied(&trio.stores[0], put("c", &round.to_string())).await;
            }

            let began = Instant::now();

            if pause % 2 == 0 {
                follower.linearizable().await.expect("a leader");
            } else {
                applied(follower, put("d", "v")).await;
            }

            // To the leader, to a quorum and back, and one append that was under way.
            assert!(
                began.elapsed() <= 6 * DELAY,
                "{:?} after {pause} writes",
                began.elapsed()
            );

            assert_eq!(content(follower, "c"), Some(pause.to_string()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_other_follower_takes_over_when_one_stops_answering() {
    for silent in [2, 3] {
        let trio = quiet().await;
        write_in_turn(&trio).await;
        trio.wires.silence(MemberId(silent));
        let began = Instant::now();
        write_in_turn(&trio).await;
        let writes = u32::try_from(WRITES).expect("a small number");

        assert!(
            began.elapsed() <= BEHIND_MAX + (writes + 1) * 2 * DELAY,
            "{:?}",
            began.elapsed()
        );
    }
}
