//! Compares the channels with tokio's: both get the same random calls, and must give the same results.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use openraft::rt::{
    Mpsc, MpscReceiver as _, MpscSender as _, MpscWeakSender as _, Watch, WatchReceiver as _,
    WatchSender as _,
};

use super::*;
use crate::Env;

const SEEDS: u64 = 300;
const CALLS: u64 = 60;

#[derive(Default)]
struct Task {
    is_woken: AtomicBool,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
    }
}

impl Task {
    fn poll<F: Future>(self: &Arc<Self>, future: F) -> Poll<F::Output> {
        pin!(future).poll(&mut Context::from_waker(&Waker::from(self.clone())))
    }

    fn was_woken(&self) -> bool {
        self.is_woken.swap(false, Ordering::SeqCst)
    }
}

fn queue_results<Q: Mpsc>(seed: u64) -> Vec<String> {
    let random = Env::seeded(seed).random;
    let task = Arc::<Task>::default();
    let (sender, receiver) = Q::channel::<u64>(3);
    let weak = sender.downgrade();
    let mut senders = vec![sender];
    let mut receiver = Some(receiver);

    let call = |number| match random.next() % 24 {
        0..8 => format!(
            "{:?}",
            senders
                .last()
                .map(|sender| task.poll(sender.send(number)).map(|sent| sent.is_ok()))
        ),
        8..12 => format!(
            "{:?}",
            receiver.as_mut().map(|receiver| task.poll(receiver.recv()))
        ),
        12..16 => format!("{:?}", receiver.as_mut().map(|receiver| receiver.try_recv())),
        16..18 => format!("{:?}", weak.upgrade().map(|sender| senders.push(sender))),
        18..20 => format!("{:?}", senders.last().cloned().map(|sender| senders.push(sender))),
        20..23 => format!("{:?}", senders.pop().is_some()),
        _ => format!("{:?}", receiver.take_if(|_| number > CALLS / 2).is_some()),
    };

    (0..CALLS).map(call).collect()
}

fn watch_results<W: Watch>(seed: u64) -> Vec<String> {
    let random = Env::seeded(seed).random;
    let task = Arc::<Task>::default();
    let (sender, receiver) = W::channel(0_u64);
    let mut senders = vec![sender];
    let mut receivers = vec![receiver];

    let call = |number| {
        receivers.reverse();
        let sender = senders.last();
        let receiver = receivers.last_mut();

        match random.next() % 20 {
            0..3 => format!("{:?}", sender.map(|sender| sender.send(number).is_ok())),
            3..5 => format!("{:?}", sender.map(|sender| sender.send_if_different(number / 8))),
            5..10 => format!("{:?}", receiver.map(|receiver| task.poll(receiver.changed()))),
            10 => format!("{:?}", receiver.map(|receiver| *receiver.borrow_watched())),
            11 => format!("{:?}", receiver.map(|receiver| *receiver.borrow_and_update())),
            12..14 => format!("{:?}", sender.map(|sender| receivers.push(sender.subscribe()))),
            14 => format!("{:?}", receiver.cloned().map(|receiver| receivers.push(receiver))),
            15..17 => format!("{:?}", sender.cloned().map(|sender| senders.push(sender))),
            17 => format!("{:?}", senders.pop().is_some()),
            _ => format!("{:?}", receivers.pop().is_some()),
        }
    };

    (0..CALLS).map(call).collect()
}

#[test]
fn the_channels_behave_like_those_of_tokio() {
    for seed in 0..SEEDS {
        let expected = queue_results::<<Tokio as AsyncRuntime>::Mpsc>(seed);

        assert_eq!(
            queue_results::<queue::BoundedQueue>(seed),
            expected,
            "seed {seed}"
        );

        let expected = watch_results::<<Tokio as AsyncRuntime>::Watch>(seed);

        assert_eq!(
            watch_results::<watch::LatestChannel>(seed),
            expected,
            "seed {seed}"
        );
    }
}

#[test]
fn a_queue_wakes_each_task_that_can_continue() {
    let [first, second, reading] = [(); 3].map(|()| Arc::<Task>::default());
    let (sender, mut receiver) = queue::BoundedQueue::channel(1);
    assert!(first.poll(receiver.recv()).is_pending() && reading.poll(receiver.recv()).is_pending());
    assert_eq!(sender.try_send(1), Ok(()));

    assert!(
        reading.was_woken() && !first.was_woken(),
        "the receiver has moved to another task"
    );

    assert!(first.poll(sender.send(2)).is_pending() && second.poll(sender.send(3)).is_pending());
    assert_eq!(receiver.try_recv(), Ok(1));
    assert!(second.was_woken(), "the first sender has given up");
    assert!(reading.poll(receiver.recv()).is_pending());
    drop(sender);
    assert!(reading.was_woken());

    let (sender, receiver) = queue::BoundedQueue::channel(1);
    let unread = Arc::new(());
    assert!(sender.try_send(unread.clone()).is_ok() && second.poll(sender.send(Arc::default())).is_pending());
    drop(receiver);
    assert!(second.was_woken());

    assert_eq!(
        Arc::strong_count(&unread),
        1,
        "the sender of a request learns that it has no answer"
    );
}

#[test]
fn a_watch_wakes_each_receiver_for_a_change_and_for_its_end() {
    for count in 1..4 {
        let (sender, receiver) = watch::LatestChannel::channel(0);

        let mut receivers: Vec<_> = (0..count)
            .map(|_| (Arc::<Task>::default(), receiver.clone()))
            .collect();

        let mut check = |event: Box<dyn FnOnce()>| {
            for (task, receiver) in &mut receivers {
                drop(receiver.borrow_and_update());
                assert!(task.poll(receiver.changed()).is_pending());
            }

            drop(receiver.clone());
            event();
            assert!(receivers.iter().all(|(task, _)| task.was_woken()));
        };

        let other = sender.clone();
        check(Box::new(move || assert!(other.send(1).is_ok())));
        check(Box::new(move || drop(sender)));
    }
}

/// openraft's own requirements. Its tests of timers, which are tokio's, depend on the speed of the machine.
#[tokio::test(start_paused = true)]
async fn the_channels_pass_the_suite_of_openraft() {
    type Suite = openraft::rt::testing::Suite<EngineRuntime>;
    Suite::test_mpsc_recv_channel_closed().await;
    Suite::test_mpsc_weak_sender_wont_prevent_channel_close().await;
    Suite::test_mpsc_weak_sender_upgrade().await;
    Suite::test_mpsc_send().await;
    Suite::test_mpsc_buffer_size_range().await;
    Suite::test_mpsc_backpressure().await;
    Suite::test_watch_overwrite_init_value().await;
    Suite::test_watch_send_if_modified().await;
    Suite::test_watch_changed_marks_as_seen().await;
    Suite::test_watch_changed_reports_final_value_before_close().await;
    Suite::test_watch_wait_loop_pattern().await;
    Suite::test_watch_subscribe().await;
}
