//! Measures over time how much of its seats and queues a priority level uses, and how many seats it could use.
//!
//! The level reports each span of time in which its load was constant when that span ends: at the next request, or at a
//! scrape. No timer runs.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/flowcontrol/metrics`, `k8s.io/apiserver/pkg/util/flowcontrol/fairqueuing`.

use std::time::Duration;

/// Interval at which seats are lent and borrowed between levels.
pub(super) const BORROWING_PERIOD: Duration = Duration::from_secs(10);

/// Upper bounds of the buckets, as in upstream.
const SEAT_BOUNDS: [f64; 13] = [0.0, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 0.95, 0.99, 1.0];
const REQUEST_BOUNDS: [f64; 10] = [0.0, 0.001, 0.003, 0.01, 0.03, 0.1, 0.25, 0.5, 0.75, 1.0];
const DEMAND_BOUNDS: [f64; 12] = [0.2, 0.4, 0.6, 0.8, 1.0, 1.2, 1.4, 1.7, 2.0, 2.8, 4.0, 6.0];

/// The part of the smoothed demand that remains after a period. It halves in about five minutes.
const SMOOTHING: f64 = 0.977;

/// The state of a level at one time.
#[derive(Clone, Copy)]
pub(super) struct LevelLoad {
    pub(super) seats_held: u32,
    pub(super) seats_awaited: u32,
    pub(super) seats_max: u32,
    pub(super) executing: u32,
    pub(super) waiting: usize,
    /// Number of places in all queues.
    pub(super) waiting_max: usize,
}

/// The measurements of a level since its creation.
#[derive(Clone)]
pub(crate) struct LevelUtilization {
    /// Held seats, executing requests, and held and awaited seats, each as a share of the level's seats.
    pub(crate) seats: TimingHistogram,
    pub(crate) executing: TimingHistogram,
    pub(crate) demand: TimingHistogram,
    /// Waiting requests as a share of the places in the queues.
    pub(crate) waiting: TimingHistogram,
    pub(crate) last_period: SeatDemand,
    period: DemandIntegrals,
}

/// A histogram with one observation for each nanosecond. That of the library cannot give an observation a weight.
#[derive(Clone)]
pub(crate) struct TimingHistogram {
    pub(crate) bounds: &'static [f64],
    /// The last bucket is for values above every bound.
    pub(crate) buckets: Box<[u64]>,
    pub(crate) sum: f64,
}

/// The held and awaited seats in one period of borrowing.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct SeatDemand {
    pub(crate) peak: u32,
    pub(crate) average: f64,
    pub(crate) deviation: f64,
    /// Follows the sum of average and deviation at once when it rises, and slowly when it falls.
    pub(crate) smoothed: f64,
}

/// Integrals over the present period: of 1, of the demand, and of its square.
#[derive(Clone, Copy, Default)]
struct DemandIntegrals {
    seconds: f64,
    seats: f64,
    squares: f64,
}

impl LevelUtilization {
    pub(super) fn new() -> Self {
        Self {
            seats: TimingHistogram::new(&SEAT_BOUNDS),
            executing: TimingHistogram::new(&REQUEST_BOUNDS),
            demand: TimingHistogram::new(&DEMAND_BOUNDS),
            waiting: TimingHistogram::new(&REQUEST_BOUNDS),
            last_period: SeatDemand::default(),
            period: DemandIntegrals::default(),
        }
    }

    /// Records that the level had a load for a time.
    pub(super) fn add(&mut self, load: LevelLoad, lasted: Duration) {
        let nanoseconds = u64::try_from(lasted.as_nanos()).unwrap_or(u64::MAX);
        let seats_max = f64::from(load.seats_max.max(1));
        let demand = f64::from(load.seats_held + load.seats_awaited);

        self.seats
            .add(f64::from(load.seats_held) / seats_max, nanoseconds);
        self.executing
            .add(f64::from(load.executing) / seats_max, nanoseconds);
        self.demand.add(demand / seats_max, nanoseconds);
        self.waiting
            .add(load.waiting as f64 / load.waiting_max.max(1) as f64, nanoseconds);

        let seconds = lasted.as_secs_f64();
        self.period.seconds += seconds;
        self.period.seats += demand * seconds;
        self.period.squares += demand * demand * seconds;
    }

    /// Ends a period of borrowing whose highest demand was `peak`.
    pub(super) fn end_period(&mut self, peak: u32) {
        let DemandIntegrals {
            seconds,
            seats,
            squares,
        } = std::mem::take(&mut self.period);

        if seconds <= 0.0 {
            return;
        }

        let average = seats / seconds;
        let deviation = (squares / seconds - average * average).max(0.0).sqrt();
        let envelope = average + deviation;

        // A period ends only with a request, so on an idle server it stands for several.
        let kept = SMOOTHING.powf(seconds / BORROWING_PERIOD.as_secs_f64());
        let smoothed = envelope.max(kept * self.last_period.smoothed + (1.0 - kept) * envelope);

        self.last_period = SeatDemand {
            peak,
            average,
            deviation,
            smoothed,
        };
    }
}

impl TimingHistogram {
    fn new(bounds: &'static [f64]) -> Self {
        Self {
            bounds,
            buckets: vec![0; bounds.len() + 1].into(),
            sum: 0.0,
        }
    }

    fn add(&mut self, value: f64, nanoseconds: u64) {
        let bucket = &mut self.buckets[self.bounds.partition_point(|bound| *bound < value)];
        *bucket = bucket.saturating_add(nanoseconds);
        self.sum += value * nanoseconds as f64;
    }
}
