//! A priority level at run time: requests take seats, wait for them and give them back.

use super::counts::FlowSchemaMetrics;
use super::queues::{
    EnqueueOutcome, QueueSet, QueueTicket, QueueView, RejectReason, SeatAssignment, WorkEstimate,
};
use super::retry_after::RetryAfter;
use super::running::{RequestDigest, RunningRequests};
use super::seats::{self, SeatLimits};
use super::table::{self, LimitedConfiguration};
use super::utilization::LevelUtilization;
use super::watches::WatchGuard;
use super::{ActiveFlowSchema, RejectedRequest};
use http::header::HeaderValue;
use raft_store::Clock;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// A priority level at run time.
pub(super) struct PriorityLevel {
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) header: Option<HeaderValue>,
    /// `None` if the level is exempt: requests never wait, and are counted by FlowSchema only.
    pub(super) limited: Option<LimitedLevel>,
    unseated: Mutex<RunningRequests<UnseatedRequest>>,
}

/// A request that executes without seats of its level: in an exempt level, or on the spare seat of a node.
pub(super) struct UnseatedRequest {
    pub(super) flows: Arc<ActiveFlowSchema>,
    pub(super) request: RequestDigest,
    pub(super) work: WorkEstimate,
    pub(super) started: Duration,
}

/// Seats and queues of a level that is not exempt.
pub(super) struct LimitedLevel {
    config: LimitedConfiguration,
    pub(super) share: SeatLimits,
    state: Mutex<LevelState>,
}

/// The state that requests change.
pub(super) struct LevelState {
    queues: QueueSet,
    /// Waiting requests, and the channels that hand them their seats.
    waiters: HashMap<QueueTicket, SeatWaiter>,
    running: RunningRequests<ExecutingRequest>,
    retry_after: RetryAfter,
    rejected: u64,
    cancelled: u64,
    /// Whether a task waits for seats that become free at a known time.
    is_timer_set: bool,
}

/// An executing request.
pub(super) struct ExecutingRequest {
    pub(super) flows: Arc<ActiveFlowSchema>,
    pub(super) request: RequestDigest,
    pub(super) seat: SeatAssignment,
    pub(super) arrived: Duration,
}

struct SeatWaiter {
    entry: Option<WaitingRequest>,
    sender: oneshot::Sender<OccupiedSeats>,
}

/// A waiting request, for the debug pages.
pub(super) struct WaitingRequest {
    pub(super) flows: Arc<ActiveFlowSchema>,
    pub(super) request: RequestDigest,
    pub(super) arrived: Duration,
}

/// The seats of an executing request, and its index among the executing requests.
#[derive(Clone, Copy)]
pub(super) struct OccupiedSeats {
    seat: SeatAssignment,
    index: usize,
}

/// The seat numbers of a level, for metrics.
pub(crate) struct SeatMetrics {
    pub(crate) level: String,
    /// Seats by concurrency shares, and the limits for lending and borrowing.
    pub(crate) nominal: u32,
    pub(crate) min: u32,
    pub(crate) max: u32,
    /// The current number of seats, after lending and borrowing.
    pub(crate) now: u32,
    /// The virtual time of the level.
    pub(crate) virtual_time: f64,
    pub(crate) utilization: LevelUtilization,
}

/// Seats of a request, held until this is dropped.
pub(crate) struct SeatGuard {
    flows: Arc<ActiveFlowSchema>,
    pub(super) watched: Option<WatchGuard>,
    is_watch: bool,
    seats: i64,
    /// How long the request waited.
    waited: Duration,
    started: Duration,
    held: Option<OccupiedSeats>,
    /// The index among the unseated requests of the level.
    unseated: Option<usize>,
    /// The same seats, counted for the party, and the spare seat of a node.
    pub(super) of_party: [Option<OwnedSemaphorePermit>; 2],
    clock: Arc<dyn Clock>,
}

/// The state of a level, for the debug pages.
pub(super) struct LevelSnapshot {
    pub(super) queues: Vec<QueueView>,
    pub(super) executing: u32,
    pub(super) waiting: usize,
    pub(super) rejected: u64,
    pub(super) cancelled: u64,
}

/// Counts the rejection of a request.
pub(super) fn rejected(
    flows: Arc<ActiveFlowSchema>,
    rejection: RejectReason,
    arrived: Duration,
    now: Duration,
) -> RejectedRequest {
    flows.counts.reject(rejection);

    flows
        .counts
        .waited_rejected
        .observe(now.saturating_sub(arrived).as_secs_f64());

    let retry_after = flows
        .level
        .limited
        .as_ref()
        .map_or(1, |limited| limited.reject(rejection, now));

    RejectedRequest {
        flows: Some(flows),
        retry_after,
    }
}

impl SeatGuard {
    /// Counts a request as executing. `held` is `None` in an exempt level and on the spare seat of a node.
    pub(super) fn new(
        flows: Arc<ActiveFlowSchema>,
        held: Option<OccupiedSeats>,
        work: WorkEstimate,
        is_watch: bool,
        clock: &Arc<dyn Clock>,
        arrived: Duration,
    ) -> Self {
        let is_limited = flows.level.limited.is_some();

        let started = held.map_or_else(
            || if is_limited { clock.now() } else { arrived },
            |place| place.seat.started(),
        );

        let seats = i64::from(held.map_or(work, |place| place.seat.work()).seats());
        let counts = &flows.counts;
        let waited = started.saturating_sub(arrived);

        if is_limited {
            counts.waited.observe(waited.as_secs_f64());
        }

        counts
            .dispatched
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed);

        counts.execute(1, seats);
        let clock = clock.clone();

        Self {
            clock,
            flows,
            watched: None,
            is_watch,
            seats,
            waited,
            started,
            held,
            unseated: None,
            of_party: [None, None],
        }
    }

    /// Shows a request without seats of its level on the debug pages, until the guard is dropped.
    pub(super) fn list_unseated(&mut self, request: RequestDigest, work: WorkEstimate) {
        let entry = UnseatedRequest {
            flows: self.flows.clone(),
            request,
            work,
            started: self.started,
        };

        self.unseated = Some(self.flows.level.unseated().add(entry));
    }

    /// The FlowSchema and priority level that apply to the request.
    pub(crate) fn flows(&self) -> &Arc<ActiveFlowSchema> {
        &self.flows
    }

    /// How long the request waited for its seats.
    pub(crate) fn waited(&self) -> Duration {
        self.waited
    }

    /// The watch entry, which lives longer than the seats.
    pub(crate) fn take_watched(&mut self) -> Option<WatchGuard> {
        self.watched.take()
    }
}

impl Drop for SeatGuard {
    fn drop(&mut self) {
        let now = self.clock.now();
        let counts = &self.flows.counts;
        counts.execute(-1, -self.seats);

        let took = if self.is_watch {
            &counts.executed_watches
        } else {
            &counts.executed
        };

        took.observe(now.saturating_sub(self.started).as_secs_f64());

        if let Some(index) = self.unseated {
            let entry = self.flows.level.unseated().remove(index);
            drop(entry);
        }

        if let (Some(bounded), Some(place)) = (&self.flows.level.limited, self.held) {
            let (entry, due) = {
                let mut state = bounded.state();
                state.queues.leave(place.seat, now);
                let entry = state.running.remove(place.index);
                (entry, state.dispatch(now))
            };

            drop(entry);
            start_timer(&self.flows.level, due, &self.clock);
        }
    }
}

/// Starts a task that dispatches waiting requests at `due`, when seats become free, and again as long as
/// requests wait for such seats.
fn start_timer(level: &Arc<PriorityLevel>, due: Option<Duration>, clock: &Arc<dyn Clock>) {
    let Some(mut at) = due else { return };
    let level = level.clone();
    let clock = clock.clone();

    tasks::spawn(async move {
        let bounded = level
            .limited
            .as_ref()
            .expect("requests wait only for levels with seats");

        loop {
            // Timers have a resolution of one millisecond.
            let soon = at.saturating_sub(clock.now()).max(Duration::from_millis(1));
            tokio::time::sleep(soon).await;
            let mut state = bounded.state();
            state.is_timer_set = false;

            match state.dispatch(clock.now()) {
                Some(next) => at = next,
                None => return,
            }
        }
    });
}

/// A waiting request. When it is dropped, the request leaves the queue, or gives back the seats it got in the
/// meantime.
struct QueuedRequest<'a> {
    level: &'a Arc<PriorityLevel>,
    bounded: &'a LimitedLevel,
    ticket: QueueTicket,
    receiver: oneshot::Receiver<OccupiedSeats>,
    clock: &'a Arc<dyn Clock>,
    counts: &'a FlowSchemaMetrics,
    seats: i64,
}

impl Drop for QueuedRequest<'_> {
    fn drop(&mut self) {
        self.counts.wait(-1, -self.seats);

        let due = {
            let mut state = self.bounded.state();
            let now = self.clock.now();

            if state.waiters.remove(&self.ticket).is_some() {
                state.queues.cancel(self.ticket, now);
                state.cancelled += 1;
            } else if let Ok(place) = self.receiver.try_recv() {
                state.leave(place, now);
            }

            state.dispatch(now)
        };

        start_timer(self.level, due, self.clock);
    }
}

impl LimitedLevel {
    pub(super) fn has_queues(&self) -> bool {
        self.config.queuing.is_some()
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.state().waiters.is_empty()
    }

    /// Takes seats for a request, waiting for them for at most `wait_max`.
    pub(super) async fn take_or_wait(
        &self,
        flows: &Arc<ActiveFlowSchema>,
        request: RequestDigest,
        work: WorkEstimate,
        clock: &Arc<dyn Clock>,
        wait_max: Duration,
        now: Duration,
    ) -> Result<OccupiedSeats, RejectReason> {
        let flow = match self.config.queuing {
            Some(queuing) if queuing.queues > 1 => flows.schema.flow(&request.user, &request.info),
            _ => 0,
        };

        let (ticket, receiver, due) = {
            let mut state = self.state();

            match state.queues.arrive(flow, work, now) {
                EnqueueOutcome::Dispatched(seat) => {
                    let entry = ExecutingRequest {
                        flows: flows.clone(),
                        request,
                        seat,
                        arrived: now,
                    };

                    return Ok(OccupiedSeats {
                        seat,
                        index: state.running.add(entry),
                    });
                }
                EnqueueOutcome::Rejected(rejection) => return Err(rejection),
                EnqueueOutcome::Queued(ticket) => {
                    let (sender, receiver) = oneshot::channel();

                    let entry = Some(WaitingRequest {
                        flows: flows.clone(),
                        request,
                        arrived: now,
                    });

                    state.waiters.insert(ticket, SeatWaiter { entry, sender });
                    flows.counts.lengths.observe(state.queues.waiting() as f64);
                    (ticket, receiver, state.dispatch(now))
                }
            }
        };

        start_timer(&flows.level, due, clock);
        let counts = &flows.counts;
        let seats = i64::from(work.seats());
        counts.wait(1, seats);

        let mut queued = QueuedRequest {
            level: &flows.level,
            bounded: self,
            ticket,
            receiver,
            clock,
            counts,
            seats,
        };

        match tokio::time::timeout(wait_max, &mut queued.receiver).await {
            Ok(Ok(place)) => Ok(place),
            _ => Err(RejectReason::TimeOut),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, LevelState> {
        self.state.lock().expect("no panic while the lock is held")
    }

    /// Counts a rejection and returns the value for `Retry-After`.
    fn reject(&self, rejection: RejectReason, now: Duration) -> u64 {
        let mut state = self.state();

        // A timed-out request was counted when it left the queue.
        state.rejected += u64::from(rejection != RejectReason::TimeOut);
        state.retry_after.reject(now.as_secs())
    }
}

impl LevelState {
    /// Gives seats to all waiting requests that can run now. Returns when more seats become free, if requests
    /// wait for them and no task is waiting for that time yet.
    fn dispatch(&mut self, now: Duration) -> Option<Duration> {
        while let Some((ticket, seat)) = self.queues.next(now) {
            let Some(SeatWaiter {
                entry:
                    Some(WaitingRequest {
                        flows,
                        request,
                        arrived,
                    }),
                sender,
            }) = self.waiters.remove(&ticket)
            else {
                self.queues.leave(seat, now);
                continue;
            };

            let place = OccupiedSeats {
                seat,
                index: self.running.add(ExecutingRequest {
                    flows,
                    request,
                    seat,
                    arrived,
                }),
            };

            if let Err(place) = sender.send(place) {
                self.leave(place, now);
            }
        }

        let due = self.queues.due().filter(|_| !self.is_timer_set)?;
        self.is_timer_set = true;
        Some(due)
    }

    fn leave(&mut self, place: OccupiedSeats, now: Duration) {
        self.queues.leave(place.seat, now);
        self.running.remove(place.index);
    }

    /// Ends a period of borrowing, and returns its highest demand.
    pub(super) fn end_period(&mut self, now: Duration) -> u32 {
        self.queues.end_period(now)
    }

    /// The state for the debug pages.
    pub(super) fn view(&self) -> LevelSnapshot {
        LevelSnapshot {
            queues: self.queues.queue_views().collect(),
            executing: self.queues.executing(),
            waiting: self.queues.waiting(),
            rejected: self.rejected + self.cancelled,
            cancelled: self.cancelled,
        }
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &ExecutingRequest> {
        self.running.iter()
    }

    pub(super) fn waiting(&self, ticket: QueueTicket) -> Option<&WaitingRequest> {
        self.waiters.get(&ticket)?.entry.as_ref()
    }
}

impl PriorityLevel {
    /// Creates the run-time state of a level whose seats are its part of `sum` shares, or returns the known
    /// state if nothing changed.
    pub(super) fn new(
        level: table::PriorityLevelConfiguration,
        sum: u32,
        known: &[Arc<Self>],
        now: Duration,
    ) -> Arc<Self> {
        let limited = level.limited.map(|config| {
            let lent = config.lendable_percent;
            let borrowed = config.borrowing_percent;

            (
                config,
                SeatLimits::of(seats::TOTAL, config.shares, sum, lent, borrowed),
            )
        });

        let same = |known: &&Arc<Self>| {
            let bounds = known
                .limited
                .as_ref()
                .map(|bounded| (bounded.config, bounded.share));

            known.name == level.name && known.uid == level.uid && bounds == limited
        };

        if let Some(known) = known.iter().find(same) {
            return known.clone();
        }

        let limited = limited.map(|(config, share)| {
            let state = LevelState {
                queues: QueueSet::new(config.queuing, share.nominal, now),
                waiters: HashMap::new(),
                running: RunningRequests::new(),
                retry_after: RetryAfter::default(),
                rejected: 0,
                cancelled: 0,
                is_timer_set: false,
            };

            LimitedLevel {
                config,
                share,
                state: Mutex::new(state),
            }
        });

        let header = HeaderValue::from_str(&level.uid)
            .ok()
            .filter(|uid| !uid.is_empty());

        Arc::new(Self {
            name: level.name,
            uid: level.uid,
            header,
            limited,
            unseated: Mutex::new(RunningRequests::new()),
        })
    }

    pub(super) fn unseated(&self) -> MutexGuard<'_, RunningRequests<UnseatedRequest>> {
        self.unseated.lock().expect("no panic while the lock is held")
    }

    /// Changes the number of seats. Does nothing for an exempt level.
    pub(super) fn resize(self: &Arc<Self>, seats: u32, clock: &Arc<dyn Clock>) {
        let Some(bounded) = &self.limited else { return };

        let due = {
            let mut state = bounded.state();
            let now = clock.now();
            state.queues.resize(seats, now);
            state.dispatch(now)
        };

        start_timer(self, due, clock);
    }

    /// Seat limit of one request, if the level has one.
    pub(super) fn request_max(&self) -> Option<u32> {
        let bounded = self.limited.as_ref()?;
        Some(bounded.share.request_max(bounded.config.queuing?.hand))
    }

    /// The seat numbers, or `None` for an exempt level.
    pub(super) fn seats(&self, now: Duration) -> Option<SeatMetrics> {
        let bounded = self.limited.as_ref()?;
        let SeatLimits { nominal, min, max } = bounded.share;
        let queues = &mut bounded.state().queues;
        let utilization = queues.utilization(now);

        Some(SeatMetrics {
            level: self.name.clone(),
            nominal,
            min,
            max,
            now: queues.seats_max(),
            virtual_time: queues.virtual_time(),
            utilization,
        })
    }
}

#[cfg(test)]
impl PriorityLevel {
    /// Number of held seats and of waiting requests.
    pub(super) fn held_and_waiting(&self) -> (u32, usize) {
        let state = self.limited.as_ref().expect("a level with seats").state();
        (state.queues.held(), state.queues.waiting())
    }
}
