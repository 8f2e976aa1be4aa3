//! Seats and queues of one priority level: decides which requests run, wait or are rejected. Has no clock of
//! its own; callers pass the time.
//!
//! Fair queuing: the level has a virtual time that advances by the seats in use per busy queue. The next
//! request of a queue may start at the virtual start of the queue, which each request moves on by its work.
//! The queue whose next request would finish first is served next. Shuffle sharding: a flow may use a few of
//! the queues, its hand, and takes the one with the least waiting work, so that a flow with many requests
//! shares few queues with any other flow.
//!
//! A request can hold seats for a while after its response: the server still sends its events to watches.
//!
//! ```text
//! two seats, queues a and b: a1 a2 a3 arrive, then b1
//! a1 a2 run, a3 b1 wait; a1 ends: b1 runs, since a has used two seats and b none
//! ```
//!
//! Upstream: `k8s.io/apiserver/pkg/util/flowcontrol/fairqueuing/queueset`, `k8s.io/apiserver/pkg/util/shufflesharding`.

use super::utilization::{LevelLoad, LevelUtilization};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

/// Estimated duration of a request, as in upstream.
const GUESSED: Duration = Duration::from_millis(3);

/// The queues of a level. A level without them rejects requests that cannot run at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct QueuingConfiguration {
    pub(super) queues: usize,
    /// Number of queues that a flow may use.
    pub(super) hand: usize,
    /// Limit of waiting requests per queue.
    pub(super) length_max: usize,
}

/// The estimated work of a request, as seats over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WorkEstimate {
    pub(super) initial: u32,
    /// Seats held after the response.
    pub(super) last: u32,
    /// How long these seats are held.
    pub(super) lingers: Duration,
}

impl WorkEstimate {
    /// Work of `initial` seats until the response.
    pub(super) const fn of(initial: u32) -> Self {
        Self {
            initial,
            last: 0,
            lingers: Duration::ZERO,
        }
    }

    /// The seats held all the time. They are not released between the two phases.
    pub(super) fn seats(&self) -> u32 {
        self.initial.max(self.last)
    }

    /// The work in seat-seconds.
    fn total(&self) -> f64 {
        f64::from(self.initial) * GUESSED.as_secs_f64() + self.after()
    }

    fn after(&self) -> f64 {
        f64::from(self.last) * self.lingers.as_secs_f64()
    }

    /// The same work with at most `seats_max` seats after the response, held for longer.
    fn narrowed(self, seats_max: u32) -> Self {
        if self.last <= seats_max {
            return self;
        }

        let last = seats_max.max(1);

        Self {
            last,
            lingers: Duration::from_secs_f64(self.after() / f64::from(last)),
            ..self
        }
    }
}

/// Identifies a waiting request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct QueueTicket(u64);

/// The seats of an executing request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SeatAssignment {
    queue: Option<usize>,
    work: WorkEstimate,
    started: Duration,
}

impl SeatAssignment {
    /// The queue that the request waited in; `None` for levels without queues.
    pub(super) fn queue(&self) -> Option<usize> {
        self.queue
    }

    pub(super) fn work(&self) -> WorkEstimate {
        self.work
    }

    /// When the request started.
    pub(super) fn started(&self) -> Duration {
        self.started
    }
}

/// Why a request is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RejectReason {
    /// The level has no queues and not enough free seats.
    ConcurrencyLimit,
    /// The queue of the flow is full.
    QueueFull,
    /// The request waited too long.
    TimeOut,
}

impl RejectReason {
    /// The reason in metrics.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::ConcurrencyLimit => "concurrency-limit",
            Self::QueueFull => "queue-full",
            Self::TimeOut => "time-out",
        }
    }
}

/// What happens with a new request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum EnqueueOutcome {
    Dispatched(SeatAssignment),
    Queued(QueueTicket),
    Rejected(RejectReason),
}

#[derive(Clone, Copy)]
struct QueueEntry {
    ticket: QueueTicket,
    work: WorkEstimate,
    /// Virtual time at which it arrived.
    arrived: f64,
}

#[derive(Default)]
struct FlowQueue {
    waiting: VecDeque<QueueEntry>,
    /// Number of executing requests from this queue.
    executing: u32,
    /// Seats held by its requests, also after their responses.
    held: u32,
    /// Sums over the waiting requests.
    sums: QueueSums,
    /// Virtual time at which the next request may start, in seat-seconds.
    virtual_start: f64,
}

/// Sums over the waiting requests of a queue: seats until the response, seats held, seat-seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct QueueSums {
    pub(super) initial: u32,
    pub(super) seats: u32,
    pub(super) work: f64,
}

impl FlowQueue {
    fn is_busy(&self) -> bool {
        self.executing > 0 || !self.waiting.is_empty()
    }

    fn push(&mut self, waiting: QueueEntry) {
        self.sums.initial += waiting.work.initial;
        self.sums.seats += waiting.work.seats();
        self.sums.work += waiting.work.total();
        self.waiting.push_back(waiting);
    }

    fn remove(&mut self, at: usize) -> Option<QueueEntry> {
        let waiting = self.waiting.remove(at)?;
        self.sums.initial -= waiting.work.initial;
        self.sums.seats -= waiting.work.seats();
        self.sums.work -= waiting.work.total();

        if self.waiting.is_empty() {
            // Drop the rounding errors of additions and subtractions.
            self.sums = QueueSums::default();
        }

        Some(waiting)
    }

    /// Keeps an idle queue from saving up: its next request cannot start before it arrived.
    fn limit_virtual_start(&mut self) {
        if let Some(first) = self.waiting.front() {
            self.virtual_start = self.virtual_start.max(first.arrived);
        }
    }

    /// Virtual time at which the first waiting request would finish.
    fn virtual_finish(&self) -> Option<f64> {
        Some(self.virtual_start + self.waiting.front()?.work.total())
    }
}

/// The state of a queue, for the debug pages.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct QueueView {
    pub(super) waiting: Vec<(QueueTicket, WorkEstimate)>,
    pub(super) executing: u32,
    pub(super) held: u32,
    pub(super) virtual_start: f64,
    pub(super) sums: QueueSums,
}

/// The state of a level.
pub(super) struct QueueSet {
    queuing: Option<QueuingConfiguration>,
    seats_max: u32,
    /// Seats held, also after responses.
    held: u32,
    executing: u32,
    waiting: usize,
    waiting_seats: u32,
    /// Number of queues with waiting or executing requests.
    busy: u32,
    queues: Vec<FlowQueue>,
    /// Seats that become free later: when, of which queue, how many.
    lingering: BinaryHeap<Reverse<(Duration, Option<usize>, u32)>>,
    /// The virtual time in seat-seconds, and when it was last updated.
    virtual_time: f64,
    updated_at: Duration,
    next_ticket: u64,
    /// Where the search for the next queue starts, so that equal queues take turns.
    turn: usize,
    /// The most seats that were held and waited for at the same time since the last [`QueueSet::take_peak`].
    peak: u32,
    utilization: LevelUtilization,
    /// Requests that got seats but were not yet returned by [`QueueSet::next`].
    ready: VecDeque<(QueueTicket, SeatAssignment)>,
    /// Buffer for [`deal`], kept to avoid an allocation per request.
    hand: Vec<usize>,
}

impl QueueSet {
    pub(super) fn new(queuing: Option<QueuingConfiguration>, seats_max: u32, now: Duration) -> Self {
        let count = queuing.map_or(0, |queuing| queuing.queues);

        Self {
            queuing,
            seats_max,
            held: 0,
            executing: 0,
            waiting: 0,
            waiting_seats: 0,
            busy: 0,
            queues: (0..count).map(|_| FlowQueue::default()).collect(),
            lingering: BinaryHeap::new(),
            virtual_time: 0.0,
            updated_at: now,
            next_ticket: 0,
            turn: 0,
            peak: 0,
            utilization: LevelUtilization::new(),
            ready: VecDeque::new(),
            hand: Vec::new(),
        }
    }

    /// Adds a request of a flow.
    pub(super) fn arrive(&mut self, flow: u64, work: WorkEstimate, now: Duration) -> EnqueueOutcome {
        self.advance(now);

        let Some(queuing) = self.queuing else {
            if !self.has_seats(work.seats()) {
                return EnqueueOutcome::Rejected(RejectReason::ConcurrencyLimit);
            }

            return EnqueueOutcome::Dispatched(self.run(None, work, now));
        };

        let index = self.choose(flow, queuing);

        if self.held >= self.seats_max && self.queues[index].waiting.len() >= queuing.length_max {
            return EnqueueOutcome::Rejected(RejectReason::QueueFull);
        }

        let ticket = self.enqueue(index, work);
        let mut own_seat = None;

        // Waiting requests go first: the new one runs only if it is next.
        while let Some((first, seat)) = self.dispatch(index, now) {
            if first == ticket {
                own_seat = Some(seat);
            } else {
                self.ready.push_back((first, seat));
            }
        }

        own_seat.map_or(EnqueueOutcome::Queued(ticket), EnqueueOutcome::Dispatched)
    }

    /// Ends a request. Requests that can run now are returned by [`Self::next`].
    pub(super) fn leave(&mut self, seat: SeatAssignment, now: Duration) {
        self.advance(now);
        self.executing -= 1;

        if let Some(queue) = seat.queue.and_then(|index| self.queues.get_mut(index)) {
            queue.executing -= 1;
            self.busy -= u32::from(!queue.is_busy());

            // Replace the estimated duration by the real one.
            let took = now.saturating_sub(seat.started).as_secs_f64();
            queue.virtual_start += (took - GUESSED.as_secs_f64()) * f64::from(seat.work.initial);
            queue.limit_virtual_start();
        }

        let seats = seat.work.seats();

        if seat.work.lingers.is_zero() {
            self.release(seat.queue, seats);
        } else {
            self.lingering
                .push(Reverse((now + seat.work.lingers, seat.queue, seats)));
        }
    }

    /// Removes a waiting request. Returns false if it does not wait.
    pub(super) fn cancel(&mut self, ticket: QueueTicket, now: Duration) -> bool {
        self.advance(now);

        for queue in &mut self.queues {
            if let Some(at) = queue.waiting.iter().position(|waiting| waiting.ticket == ticket) {
                let waiting = queue.remove(at).expect("found above");
                queue.limit_virtual_start();
                self.waiting -= 1;
                self.waiting_seats -= waiting.work.seats();
                self.busy -= u32::from(!queue.is_busy());
                return true;
            }
        }

        false
    }

    /// Gives seats to the next request that can run now.
    pub(super) fn next(&mut self, now: Duration) -> Option<(QueueTicket, SeatAssignment)> {
        self.advance(now);
        self.ready.pop_front().or_else(|| self.dispatch(0, now))
    }

    /// When more seats become free without a request ending; `None` if no request waits.
    pub(super) fn due(&self) -> Option<Duration> {
        let Reverse((at, ..)) = self.lingering.peek().filter(|_| self.waiting > 0)?;
        Some(*at)
    }

    /// Changes the number of seats. Executing requests keep theirs.
    pub(super) fn resize(&mut self, seats_max: u32, now: Duration) {
        self.advance(now);
        self.seats_max = seats_max;
    }

    pub(super) fn seats_max(&self) -> u32 {
        self.seats_max
    }

    /// Number of held seats.
    #[cfg(test)]
    pub(super) fn held(&self) -> u32 {
        self.held
    }

    /// Number of executing requests.
    pub(super) fn executing(&self) -> u32 {
        self.executing
    }

    /// Number of waiting requests.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// The virtual time in seat-seconds.
    pub(super) fn virtual_time(&self) -> f64 {
        self.virtual_time
    }

    /// The most seats that were held and waited for at the same time since the last call.
    pub(super) fn take_peak(&mut self) -> u32 {
        std::mem::replace(&mut self.peak, self.held + self.waiting_seats)
    }

    /// Ends a period of borrowing, and returns its peak.
    pub(super) fn end_period(&mut self, now: Duration) -> u32 {
        self.advance(now);
        let peak = self.take_peak();
        self.utilization.end_period(peak);

        peak
    }

    /// The measurements until `now`.
    pub(super) fn utilization(&mut self, now: Duration) -> LevelUtilization {
        self.advance(now);
        self.utilization.clone()
    }

    /// The state of each queue, in order.
    pub(super) fn queue_views(&self) -> impl Iterator<Item = QueueView> {
        self.queues.iter().map(|queue| QueueView {
            waiting: queue
                .waiting
                .iter()
                .map(|waiting| (waiting.ticket, waiting.work))
                .collect(),
            executing: queue.executing,
            held: queue.held,
            virtual_start: queue.virtual_start,
            sums: queue.sums,
        })
    }

    fn note_peak(&mut self) {
        self.peak = self.peak.max(self.held + self.waiting_seats);
    }

    fn has_seats(&self, seats: u32) -> bool {
        // A request that needs more seats than the level has runs alone.
        if seats > self.seats_max {
            self.executing == 0
        } else {
            self.held + seats <= self.seats_max
        }
    }

    fn release(&mut self, queue: Option<usize>, seats: u32) {
        self.held -= seats;

        if let Some(queue) = queue.and_then(|index| self.queues.get_mut(index)) {
            queue.held -= seats;
        }
    }

    /// Advances the level to `now` and frees the seats that became free until then.
    fn advance(&mut self, now: Duration) {
        while let Some(Reverse((at, queue, seats))) = self.lingering.peek().copied() {
            if at > now {
                break;
            }

            self.advance_virtual_time(at);
            self.lingering.pop();
            self.release(queue, seats);
        }

        self.advance_virtual_time(now);
    }

    /// Advances the virtual time by the seats in use, or waited for, per busy queue. The load was constant in that time.
    fn advance_virtual_time(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.updated_at);
        self.updated_at = self.updated_at.max(now);

        if passed.is_zero() {
            return;
        }

        let load = LevelLoad {
            seats_held: self.held,
            seats_awaited: self.waiting_seats,
            seats_max: self.seats_max,
            executing: self.executing,
            waiting: self.waiting,
            waiting_max: self
                .queuing
                .map_or(0, |queuing| queuing.queues * queuing.length_max),
        };

        self.utilization.add(load, passed);

        if self.busy > 0 {
            let seats = (self.held + self.waiting_seats).min(self.seats_max);
            self.virtual_time += passed.as_secs_f64() * f64::from(seats) / f64::from(self.busy);
        }
    }

    /// The queue of the flow with the least waiting work. Equal queues take turns.
    fn choose(&mut self, flow: u64, queuing: QueuingConfiguration) -> usize {
        let mut hand = std::mem::take(&mut self.hand);
        deal(flow, queuing.queues, queuing.hand, &mut hand);
        let first = usize::try_from(self.next_ticket).unwrap_or_default() % hand.len();
        let (before, after) = hand.split_at(first);
        let work = |index: &&usize| self.queues[**index].sums.work;

        let least = after
            .iter()
            .chain(before)
            .min_by(|one, other| work(one).total_cmp(&work(other)));

        let least = *least.expect("a hand has at least one queue");
        self.hand = hand;
        least
    }

    fn enqueue(&mut self, index: usize, work: WorkEstimate) -> QueueTicket {
        let ticket = QueueTicket(self.next_ticket);
        self.next_ticket += 1;
        let queue = &mut self.queues[index];

        if !queue.is_busy() {
            queue.virtual_start = self.virtual_time;
            self.busy += 1;
        }

        queue.push(QueueEntry {
            ticket,
            work,
            arrived: self.virtual_time,
        });

        queue.limit_virtual_start();
        self.waiting += 1;
        self.waiting_seats += work.seats();
        self.note_peak();
        ticket
    }

    /// Starts the first request of the next queue if enough seats are free. The search for that queue is
    /// skipped if only one request waits and it is in the queue `newest`.
    fn dispatch(&mut self, newest: usize, now: Duration) -> Option<(QueueTicket, SeatAssignment)> {
        if self.waiting == 0 || self.held >= self.seats_max {
            return None;
        }

        let alone = self.waiting == 1 && !self.queues[newest].waiting.is_empty();
        let index = if alone { newest } else { self.next_queue()? };
        let first = *self.queues[index].waiting.front()?;

        if !self.has_seats(first.work.seats()) {
            return None;
        }

        self.queues[index].remove(0);
        self.waiting -= 1;
        self.waiting_seats -= first.work.seats();
        self.turn = (index + 1) % self.queues.len();
        Some((first.ticket, self.run(Some(index), first.work, now)))
    }

    fn next_queue(&self) -> Option<usize> {
        let count = self.queues.len();
        let mut best: Option<(f64, usize)> = None;

        for index in (0..count).map(|step| (self.turn + step) % count) {
            if let Some(finish) = self.queues[index].virtual_finish()
                && best.is_none_or(|(least, _)| finish < least)
            {
                best = Some((finish, index));
            }
        }

        best.map(|(_, index)| index)
    }

    /// Takes the seats of a request.
    fn run(&mut self, index: Option<usize>, work: WorkEstimate, now: Duration) -> SeatAssignment {
        let work = work.narrowed(self.seats_max);
        self.executing += 1;
        self.held += work.seats();

        if let Some(queue) = index.map(|index| &mut self.queues[index]) {
            queue.executing += 1;
            queue.held += work.seats();
            queue.virtual_start += work.total();
            queue.limit_virtual_start();
        }

        self.note_peak();

        SeatAssignment {
            queue: index,
            work,
            started: now,
        }
    }
}

/// Selects the queues that a flow may use: `hand` different ones of `queues`, in ascending order, determined
/// by the hash of the flow only.
fn deal(mut hash: u64, queues: usize, hand: usize, dealt: &mut Vec<usize>) {
    dealt.clear();

    for left in (1..=queues).rev().take(hand.max(1)) {
        let count = left as u64;
        let mut card = usize::try_from(hash % count).expect("below the number of queues");
        hash /= count;

        // The index counts only queues that are not selected yet.
        let mut at = 0;

        while dealt.get(at).is_some_and(|known| *known <= card) {
            card += 1;
            at += 1;
        }

        dealt.insert(at, card);
    }
}

#[cfg(test)]
mod tests;
