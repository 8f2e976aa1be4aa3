//! Runs scripts of requests against one priority level and checks what becomes of each request.

use super::*;
use RequestOutcome::{Rejected, Runs, Waits};
use ScriptStep::{Arrives, OldestEnds, TimePasses};

/// Time that passes in one step.
const STEP: Duration = Duration::from_millis(3);

#[derive(Clone, Copy, Debug, PartialEq)]
struct TestRequest {
    flow: u8,
    seats: u32,
    /// The seats that it holds for two steps after its response.
    seats_afterwards: u32,
}

#[derive(Clone, Copy, Debug)]
enum ScriptStep {
    Arrives(TestRequest),
    TimePasses,
    /// The request that has run longest ends.
    OldestEnds,
}

/// A request that waits gets a second outcome when it runs.
#[derive(Debug, PartialEq)]
enum RequestOutcome {
    Runs(TestRequest),
    Waits(TestRequest),
    Rejected(TestRequest),
}

fn request(flow: char, seats: u32) -> TestRequest {
    // With one queue per flow, flows a, b and c use the queues 0, 1 and 2.
    TestRequest {
        flow: flow as u8 - b'a',
        seats,
        seats_afterwards: 0,
    }
}

impl TestRequest {
    fn afterwards(self, seats_afterwards: u32) -> Self {
        Self {
            seats_afterwards,
            ..self
        }
    }

    fn work(self) -> WorkEstimate {
        let lingers = if self.seats_afterwards > 0 {
            2 * STEP
        } else {
            Duration::ZERO
        };

        WorkEstimate {
            initial: self.seats,
            last: self.seats_afterwards,
            lingers,
        }
    }
}

fn play(queuing: Option<QueuingConfiguration>, seats: u32, script: &[ScriptStep]) -> Vec<RequestOutcome> {
    let mut level = QueueSet::new(queuing, seats, Duration::ZERO);
    let mut now = Duration::ZERO;
    let mut outcomes = Vec::new();
    let mut running: VecDeque<SeatAssignment> = VecDeque::new();
    let mut waiting: Vec<(QueueTicket, TestRequest)> = Vec::new();

    for step in script {
        match *step {
            Arrives(request) => {
                match level.arrive(u64::from(request.flow), request.work(), now) {
                    EnqueueOutcome::Dispatched(seat) => {
                        running.push_back(seat);
                        outcomes.push(Runs(request));
                    }
                    EnqueueOutcome::Queued(ticket) => {
                        waiting.push((ticket, request));
                        outcomes.push(Waits(request));
                    }
                    EnqueueOutcome::Rejected(_) => outcomes.push(Rejected(request)),
                }

                continue;
            }
            TimePasses => now += STEP,
            OldestEnds => {
                level.leave(running.pop_front().expect("a request runs"), now);
            }
        }

        while let Some((ticket, seat)) = level.next(now) {
            running.push_back(seat);

            let (_, request) = waiting
                .iter()
                .find(|(known, _)| *known == ticket)
                .expect("it waited");

            outcomes.push(Runs(*request));
        }
    }

    outcomes
}

const THREE: Option<QueuingConfiguration> = Some(QueuingConfiguration {
    queues: 3,
    hand: 1,
    length_max: 3,
});

fn check(queuing: Option<QueuingConfiguration>, seats: u32, script: &[ScriptStep], want: &[RequestOutcome]) {
    assert_eq!(play(queuing, seats, script), want, "{script:?}");
}

#[test]
fn a_level_without_queues_rejects_requests_without_free_seats() {
    check(
        None,
        2,
        &[
            Arrives(request('a', 1)),
            Arrives(request('b', 1)),
            Arrives(request('c', 1)),
            OldestEnds,
            Arrives(request('c', 1)),
        ],
        &[
            Runs(request('a', 1)),
            Runs(request('b', 1)),
            Rejected(request('c', 1)),
            Runs(request('c', 1)),
        ],
    );

    check(
        None,
        3,
        &[
            Arrives(request('a', 2)),
            Arrives(request('b', 2)),
            Arrives(request('c', 1)),
        ],
        &[
            Runs(request('a', 2)),
            Rejected(request('b', 2)),
            Runs(request('c', 1)),
        ],
    );
}

#[test]
fn a_flow_with_few_requests_runs_before_one_with_many() {
    check(
        THREE,
        2,
        &[
            Arrives(request('a', 1)),
            Arrives(request('a', 1)),
            Arrives(request('a', 1)),
            Arrives(request('a', 1)),
            Arrives(request('b', 1)),
            TimePasses,
            OldestEnds,
            TimePasses,
            OldestEnds,
        ],
        &[
            Runs(request('a', 1)),
            Runs(request('a', 1)),
            Waits(request('a', 1)),
            Waits(request('a', 1)),
            Waits(request('b', 1)),
            Runs(request('b', 1)),
            Runs(request('a', 1)),
        ],
    );
}

#[test]
fn flows_take_turns() {
    check(
        THREE,
        1,
        &[
            Arrives(request('a', 1)),
            Arrives(request('a', 1)),
            Arrives(request('a', 1)),
            Arrives(request('b', 1)),
            Arrives(request('b', 1)),
            Arrives(request('c', 1)),
            TimePasses,
            OldestEnds,
            TimePasses,
            OldestEnds,
            TimePasses,
            OldestEnds,
            TimePasses,
            OldestEnds,
        ],
        &[
            Runs(request('a', 1)),
            Waits(request('a', 1)),
            Waits(request('a', 1)),
            Waits(request('b', 1)),
            Waits(request('b', 1)),
            Waits(request('c', 1)),
            Runs(request('b', 1)),
            Runs(request('c', 1)),
            Runs(request('a', 1)),
            Runs(request('b', 1)),
        ],
    );
}

#[test]
fn a_full_queue_rejects_only_its_flow() {
    check(
        THREE,
        1,
        &[
            Arrives(request('a', 1)),
            Arrives(request('a', 1)),
            Arrives(request('a', 1)),
            Arrives(request('a', 1)),
            Arrives(request('a', 1)),
            Arrives(request('b', 1)),
        ],
        &[
            Runs(request('a', 1)),
            Waits(request('a', 1)),
            Waits(request('a', 1)),
            Waits(request('a', 1)),
            Rejected(request('a', 1)),
            Waits(request('b', 1)),
        ],
    );
}

#[test]
fn a_large_request_waits_until_enough_seats_are_free() {
    check(
        THREE,
        3,
        &[
            Arrives(request('a', 1)),
            Arrives(request('a', 1)),
            Arrives(request('b', 3)),
            Arrives(request('c', 1)),
            TimePasses,
            OldestEnds,
            TimePasses,
            OldestEnds,
            TimePasses,
            OldestEnds,
        ],
        &[
            Runs(request('a', 1)),
            Runs(request('a', 1)),
            Waits(request('b', 3)),
            Runs(request('c', 1)),
            Runs(request('b', 3)),
        ],
    );

    // A request that needs more seats than the level has runs alone.
    check(
        THREE,
        2,
        &[
            Arrives(request('a', 9)),
            Arrives(request('b', 1)),
            TimePasses,
            OldestEnds,
        ],
        &[
            Runs(request('a', 9)),
            Waits(request('b', 1)),
            Runs(request('b', 1)),
        ],
    );

    check(
        THREE,
        2,
        &[
            Arrives(request('a', 1)),
            Arrives(request('b', 9)),
            TimePasses,
            OldestEnds,
        ],
        &[
            Runs(request('a', 1)),
            Waits(request('b', 9)),
            Runs(request('b', 9)),
        ],
    );
}

#[test]
fn seats_stay_held_while_watches_are_notified() {
    check(
        THREE,
        3,
        &[
            Arrives(request('a', 1).afterwards(3)),
            Arrives(request('b', 1)),
            TimePasses,
            OldestEnds,
            TimePasses,
            TimePasses,
            Arrives(request('c', 1)),
        ],
        &[
            Runs(request('a', 1).afterwards(3)),
            Waits(request('b', 1)),
            Runs(request('b', 1)),
            Runs(request('c', 1)),
        ],
    );

    // The larger number of seats is held in both phases.
    check(
        THREE,
        4,
        &[
            Arrives(request('a', 2).afterwards(1)),
            Arrives(request('b', 1)),
            Arrives(request('c', 2)),
            OldestEnds,
        ],
        &[
            Runs(request('a', 2).afterwards(1)),
            Runs(request('b', 1)),
            Waits(request('c', 2)),
        ],
    );

    check(
        None,
        2,
        &[
            Arrives(request('a', 1).afterwards(2)),
            OldestEnds,
            Arrives(request('b', 1)),
            TimePasses,
            TimePasses,
            Arrives(request('b', 1)),
        ],
        &[
            Runs(request('a', 1).afterwards(2)),
            Rejected(request('b', 1)),
            Runs(request('b', 1)),
        ],
    );
}

#[test]
fn work_for_more_seats_than_the_level_has_takes_longer() {
    let work = WorkEstimate {
        initial: 1,
        last: 10,
        lingers: Duration::from_millis(5),
    };

    assert_eq!(
        work.narrowed(4),
        WorkEstimate {
            initial: 1,
            last: 4,
            lingers: Duration::from_micros(12_500)
        }
    );

    assert_eq!(work.narrowed(10), work);
}

#[test]
fn the_next_free_seats_are_known_while_a_request_waits() {
    let mut level = QueueSet::new(THREE, 1, Duration::ZERO);

    let work = WorkEstimate {
        initial: 1,
        last: 1,
        lingers: Duration::from_millis(5),
    };

    let EnqueueOutcome::Dispatched(seat) = level.arrive(0, work, Duration::ZERO) else {
        panic!("a seat is free")
    };

    level.leave(seat, Duration::from_millis(1));
    assert_eq!((level.held(), level.executing(), level.due()), (1, 0, None));

    assert!(matches!(
        level.arrive(1, WorkEstimate::of(1), Duration::from_millis(2)),
        EnqueueOutcome::Queued(_)
    ));

    assert_eq!(level.due(), Some(Duration::from_millis(6)));
    assert!(level.next(Duration::from_millis(5)).is_none());
    assert!(level.next(Duration::from_millis(6)).is_some());
    assert_eq!((level.held(), level.waiting(), level.due()), (1, 0, None));
}

#[test]
fn a_cancelled_request_gets_no_seat() {
    let mut level = QueueSet::new(THREE, 1, Duration::ZERO);

    let EnqueueOutcome::Dispatched(seat) = level.arrive(0, WorkEstimate::of(1), Duration::ZERO) else {
        panic!("a seat is free")
    };

    let EnqueueOutcome::Queued(first) = level.arrive(1, WorkEstimate::of(1), Duration::ZERO) else {
        panic!("none is free")
    };

    let EnqueueOutcome::Queued(second) = level.arrive(2, WorkEstimate::of(1), Duration::ZERO) else {
        panic!("none is free")
    };

    assert!(level.cancel(first, Duration::ZERO));
    level.leave(seat, Duration::ZERO);
    assert_eq!(level.next(Duration::ZERO).map(|(ticket, _)| ticket), Some(second));
    assert!(!level.cancel(second, Duration::ZERO), "it runs");
}

#[test]
fn more_seats_run_more_requests() {
    let mut level = QueueSet::new(THREE, 1, Duration::ZERO);

    for flow in 0..3 {
        level.arrive(flow, WorkEstimate::of(1), Duration::ZERO);
    }

    assert_eq!((level.held(), level.waiting(), level.take_peak()), (1, 2, 3));
    level.resize(3, Duration::ZERO);
    assert!(level.next(Duration::ZERO).is_some());
    assert!(level.next(Duration::ZERO).is_some());
    assert_eq!((level.held(), level.waiting()), (3, 0));
}

#[test]
fn hands_have_different_queues_and_use_all_queues() {
    let mut dealt = [0; 16];
    let mut hand = Vec::new();

    for flow in 0..10_000_u64 {
        deal(flow.wrapping_mul(0x9e37_79b9_7f4a_7c15), 16, 4, &mut hand);
        assert_eq!(hand.len(), 4);
        assert!(hand.is_sorted_by(|one, other| one < other), "{hand:?}");
        hand.iter().for_each(|queue| dealt[*queue] += 1);
    }

    assert!(
        dealt.iter().all(|count| (2000..3000).contains(count)),
        "{dealt:?}"
    );
}

/// For a random sequence of requests: the held seats never exceed those of the level, and no request waits
/// while enough seats are free for the next one.
#[test]
fn seats_are_neither_lost_nor_assigned_twice() {
    let mut level = QueueSet::new(
        Some(QueuingConfiguration {
            queues: 8,
            hand: 3,
            length_max: 5,
        }),
        7,
        Duration::ZERO,
    );

    let mut running: Vec<SeatAssignment> = Vec::new();
    let mut waiting: Vec<QueueTicket> = Vec::new();
    let mut lingering: Vec<(Duration, u32)> = Vec::new();
    let mut random = 7_u64;

    for step in 0..20_000_u64 {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);

        let choice = random >> 33;
        let now = Duration::from_micros(step * 100);
        let small = |number: u64| u32::try_from(number).expect("small");

        match choice % 5 {
            0..=2 => {
                let initial = small(choice % 4) + 1;
                let last = small(choice / 7 % 3);
                let lingers = Duration::from_micros(if last > 0 { choice % 900 } else { 0 });

                match level.arrive(
                    choice % 13,
                    WorkEstimate {
                        initial,
                        last,
                        lingers,
                    },
                    now,
                ) {
                    EnqueueOutcome::Dispatched(seat) => running.push(seat),
                    EnqueueOutcome::Queued(ticket) => waiting.push(ticket),
                    EnqueueOutcome::Rejected(rejection) => assert_eq!(rejection, RejectReason::QueueFull),
                }
            }
            3 if !running.is_empty() => {
                let at = usize::try_from(choice).expect("small") % running.len();
                let seat = running.swap_remove(at);
                lingering.push((now + seat.work.lingers, seat.work.seats()));
                level.leave(seat, now);
            }
            4 if !waiting.is_empty() => {
                let at = usize::try_from(choice).expect("small") % waiting.len();
                assert!(level.cancel(waiting.swap_remove(at), now));
            }
            _ => {}
        }

        while let Some((ticket, seat)) = level.next(now) {
            waiting.retain(|known| *known != ticket);
            running.push(seat);
        }

        lingering.retain(|(until, _)| *until > now);
        let kept: u32 = lingering.iter().map(|(_, seats)| seats).sum();

        assert_eq!(
            running.iter().map(|seat| seat.work.seats()).sum::<u32>() + kept,
            level.held()
        );

        assert!(level.held() <= 7);

        assert_eq!(
            (waiting.len(), running.len()),
            (level.waiting(), level.executing() as usize)
        );

        assert!(
            waiting.is_empty() || level.held() > 7 - 4,
            "requests wait although enough seats are free"
        );

        let busy = level
            .queue_views()
            .filter(|queue| queue.executing > 0 || !queue.waiting.is_empty())
            .count();

        assert_eq!(busy, level.busy as usize);
        let held: u32 = level.queue_views().map(|queue| queue.held).sum();
        assert_eq!(held, level.held());
    }
}
