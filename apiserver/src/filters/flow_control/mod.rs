//! API priority and fairness. Each request except long-running ones takes seats of a priority level until it
//! is answered; it may wait for them in one of the level's queues or be rejected with status 429. A watch
//! holds seats until its initial state is sent. [`table`], [`queues`], [`seats`] and [`estimate`] are pure
//! and decide about levels, flows and seats; this module holds their state, updates it from the store and
//! waits for seats.
//!
//! The queues of the level `node-high` have 3,200 places, which the renewals of 5,000 nodes fill within seven seconds of a slow
//! disk or a restart. A refused renewal is repeated and brings its node closer to being marked as lost, so it runs without a seat
//! of the level instead, one at a time for each node.
//!
//! The lock of a level is held only for a few operations on its queues, never across an await.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/flowcontrol`.

mod counts;
mod dump;
mod estimate;
mod initial_seats;
mod level;
mod party_seats;
mod queues;
mod retry_after;
mod running;
mod seats;
mod table;
mod utilization;
mod watches;

pub(crate) use counts::FlowSchemaMetrics;
pub(crate) use initial_seats::InitialSeats;
pub(crate) use level::{SeatGuard, SeatMetrics};
pub(crate) use utilization::{LevelUtilization, TimingHistogram};
pub(crate) use watches::WatchGuard;

use crate::resources::catalog::ServedKind;
use crate::resources::request::info::RequestInfo;
use crate::resources::request::query::QueryParams;
use access::UserInfo;
use arc_swap::ArcSwap;
use estimate::{ObjectStats, RequestCost};
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};
use kinds::flowcontrol::bootstrap::shipped;
use kinds::tree::str_at;
use level::{LimitedLevel, PriorityLevel};
use mvcc::View;
use party_seats::PartySeats;
use queues::{RejectReason, WorkEstimate};
use raft_store::Clock;
use running::RequestDigest;
use schema::Tree;
use seats::SeatLimits;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use table::FlowSchema;
use utilization::BORROWING_PERIOD;
use watches::WatchTracker;

/// Number of objects whose mean size is taken for all objects of a kind.
const SAMPLE: usize = 10;

/// The levels of the leases of nodes and of leader election.
const LEASE_LEVELS: [&str; 2] = [NODE_LEVEL, "leader-election"];
const NODE_LEVEL: &str = "node-high";
/// A write of a controller waits for these levels at most this often, so that their clients cannot stop the controllers.
const YIELDS_MAX: usize = 25;
const YIELD: Duration = Duration::from_millis(20);

/// The FlowSchema for requests that match no other.
const CATCH_ALL: &str = "catch-all";
static SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
static LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// A FlowSchema with its priority level and counters.
pub(crate) struct ActiveFlowSchema {
    schema: FlowSchema,
    level: Arc<PriorityLevel>,
    counts: Arc<FlowSchemaMetrics>,
    uid: Option<HeaderValue>,
}

/// All FlowSchemas, in order of precedence, and all priority levels.
struct FlowTable {
    flows: Vec<Arc<ActiveFlowSchema>>,
    levels: Vec<Arc<PriorityLevel>>,
}

/// API priority and fairness of one server.
pub(crate) struct FlowControl {
    table: ArcSwap<FlowTable>,
    clock: Arc<dyn Clock>,
    watches: WatchTracker,
    party_seats: PartySeats,
    /// When seats were last lent and borrowed, in milliseconds.
    rebalanced_at: AtomicU64,
}

/// The sender of a request that needs seats.
#[derive(Clone, Copy)]
pub(crate) struct SeatRequester<'a> {
    pub(crate) user: &'a Arc<UserInfo>,
    /// `None` for a component of this process.
    pub(crate) party: Option<&'a str>,
}

/// What the response to a request that got no seats needs.
pub(crate) struct RejectedRequest {
    /// Its FlowSchema and level; `None` if no FlowSchema matched.
    pub(crate) flows: Option<Arc<ActiveFlowSchema>>,
    /// The value for `Retry-After` in seconds.
    pub(crate) retry_after: u64,
}

impl FlowControl {
    /// Starts with the built-in objects; [`FlowControl::update`] replaces them by those in the store.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let table = FlowTable::new(shipped().iter().map(|shipped| &shipped.object), None, clock.now());
        let rebalanced_at = AtomicU64::new(milliseconds(clock.now()));

        Self {
            table: ArcSwap::from_pointee(table),
            watches: WatchTracker::default(),
            party_seats: PartySeats::default(),
            rebalanced_at,
            clock,
        }
    }

    /// Takes seats for a request, waiting for them for at most `wait_max`. `stored` is called for lists only.
    pub(crate) async fn admit(
        &self,
        requester: SeatRequester<'_>,
        info: &Arc<RequestInfo>,
        query: &QueryParams,
        mut wait_max: Duration,
        stored: impl FnOnce() -> Option<ObjectStats>,
    ) -> Result<SeatGuard, RejectedRequest> {
        let user = requester.user;
        let mut arrived = self.clock.now();

        let flows = {
            let table = self.table.load();
            self.rebalance(&table, arrived);
            table.find(user, info).cloned()
        };

        let Some(flows) = flows else {
            return Err(RejectedRequest {
                flows: None,
                retry_after: 1,
            });
        };

        let work = self.work(&flows, info, query, stored);

        let is_watch = info.verb == "watch";
        let watched = if is_watch {
            self.watches.begin(info, query)
        } else {
            None
        };

        // A party first waits within its own share of the level, so that it cannot take the seats of the other parties.
        let mut of_party = None;

        if let Some(party) = requester.party
            && let Some((left, seats)) = self.party_seats.of(&flows.level, party, work.seats())
        {
            // Waiting requests get free seats at once, so this request cannot pass them.
            of_party = left.clone().try_acquire_many_owned(seats).ok();

            if of_party.is_none() {
                let waiting = Box::pin(tokio::time::timeout(wait_max, left.acquire_many_owned(seats)));

                let Ok(taken) = waiting.await else {
                    return Err(level::rejected(
                        flows,
                        RejectReason::TimeOut,
                        arrived,
                        self.clock.now(),
                    ));
                };

                let now = self.clock.now();
                of_party = taken.ok();
                wait_max = wait_max.saturating_sub(now.saturating_sub(arrived));
                arrived = now;
            }
        }

        let mut held = None;
        let mut spare = None;

        let digest = || RequestDigest {
            user: user.clone(),
            info: info.clone(),
        };

        if let Some(limited) = &flows.level.limited {
            match limited
                .take_or_wait(&flows, digest(), work, &self.clock, wait_max, arrived)
                .await
            {
                Ok(seats) => held = Some(seats),
                Err(rejection) => {
                    let is_spared =
                        flows.level.name == NODE_LEVEL && limited.has_queues() && is_renewal(user, info);

                    if is_spared {
                        spare = self.party_seats.spare(&user.name);
                    }

                    if spare.is_none() {
                        return Err(level::rejected(flows, rejection, arrived, self.clock.now()));
                    }
                }
            }
        }

        let mut granted = SeatGuard::new(flows, held, work, is_watch, &self.clock, arrived);
        granted.watched = watched;
        granted.of_party = [of_party, spare];

        if held.is_none() {
            granted.list_unseated(digest(), work);
        }

        Ok(granted)
    }

    /// Waits while requests for leases are queued. Seats alone do not protect them: all levels share the cores and the disk, and
    /// the writes of the server's own controllers cause most of the other load.
    pub(crate) async fn yield_to_leases(&self) {
        let is_behind = |level: &Arc<PriorityLevel>| {
            LEASE_LEVELS.contains(&level.name.as_str())
                && level.limited.as_ref().is_some_and(LimitedLevel::has_waiters)
        };

        for _ in 0..YIELDS_MAX {
            if !self.table.load().levels.iter().any(is_behind) {
                return;
            }

            tokio::time::sleep(YIELD).await;
        }
    }

    fn work(
        &self,
        flows: &ActiveFlowSchema,
        info: &RequestInfo,
        query: &QueryParams,
        stored: impl FnOnce() -> Option<ObjectStats>,
    ) -> WorkEstimate {
        let seats_max = flows.level.request_max();

        let work = match RequestCost::of(info, query) {
            RequestCost::Plain => WorkEstimate::of(1),
            RequestCost::List => match stored() {
                Some(stored) => estimate::list(info, query, stored, seats_max),
                None => WorkEstimate::of(1),
            },
            RequestCost::Write => {
                let watchers = self.watches.count_for(info);
                flows.counts.watches.observe(f64::from(watchers));
                estimate::write(watchers, seats_max)
            }
        };

        flows.counts.seats.observe(f64::from(work.seats()));
        work
    }

    /// Lends and borrows seats between levels if [`BORROWING_PERIOD`] has passed.
    fn rebalance(&self, table: &FlowTable, now: Duration) {
        let last = self.rebalanced_at.load(Ordering::Relaxed);
        let now_ms = milliseconds(now);

        if now_ms.saturating_sub(last) < milliseconds(BORROWING_PERIOD) {
            return;
        }

        // Of concurrent requests, the one that sets the time continues.
        let exchange =
            self.rebalanced_at
                .compare_exchange(last, now_ms, Ordering::Relaxed, Ordering::Relaxed);

        if exchange.is_err() {
            return;
        }

        let limited: Vec<(&Arc<PriorityLevel>, &LimitedLevel)> = table
            .levels
            .iter()
            .filter_map(|level| Some((level, level.limited.as_ref()?)))
            .collect();

        let wanted: Vec<(SeatLimits, u32)> = limited
            .iter()
            .map(|(_, bounded)| (bounded.share, bounded.state().end_period(now)))
            .collect();

        let allocated = seats::allocate(seats::TOTAL, &wanted);

        for ((level, _), seats) in limited.iter().zip(allocated) {
            level.resize(seats, &self.clock);
        }
    }

    /// Replaces the table by the FlowSchemas and PriorityLevelConfigurations from the store.
    pub(crate) fn update(&self, objects: &[Tree]) {
        let table = FlowTable::new(objects.iter(), Some(&self.table.load()), self.clock.now());
        self.table.store(Arc::new(table));
    }

    /// Whether the table comes from the store and is no longer the built-in one.
    pub(crate) fn is_synced(&self) -> bool {
        self.table.load().levels.iter().any(|level| !level.uid.is_empty())
    }

    /// The counters of each FlowSchema, with the names of the schema and its level.
    pub(crate) fn counts(&self) -> Vec<(String, String, Arc<FlowSchemaMetrics>)> {
        let table = self.table.load();

        let row = |flows: &Arc<ActiveFlowSchema>| {
            (
                flows.schema.name.clone(),
                flows.level.name.clone(),
                flows.counts.clone(),
            )
        };

        table.flows.iter().map(row).collect()
    }

    /// The seat numbers of each level.
    pub(crate) fn seats(&self) -> Vec<SeatMetrics> {
        let now = self.clock.now();

        self.table
            .load()
            .levels
            .iter()
            .filter_map(|level| level.seats(now))
            .collect()
    }

    /// The debug page `page`, or `None` if there is no such page.
    pub(crate) fn dump(&self, page: &str, details: bool) -> Option<String> {
        dump::page(&self.table.load(), page, details)
    }
}

impl ActiveFlowSchema {
    pub(crate) fn level_name(&self) -> &str {
        &self.level.name
    }

    /// Adds the UIDs of the FlowSchema and priority level to the response headers.
    pub(crate) fn add_headers(&self, headers: &mut HeaderMap) {
        for (name, uid) in [(&LEVEL_UID, &self.level.header), (&SCHEMA_UID, &self.uid)] {
            if let Some(uid) = uid {
                headers.insert(name.clone(), uid.clone());
            }
        }
    }
}

/// Whether a node reads or writes its own lease.
fn is_renewal(user: &UserInfo, info: &RequestInfo) -> bool {
    info.group == "coordination.k8s.io"
        && info.resource == "leases"
        && info.subresource.is_empty()
        && matches!(&*info.verb, "get" | "update" | "patch")
        && info.namespace == access::node::LEASE_NAMESPACE
        && access::node::identity(user) == Some(info.name.as_str())
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl FlowTable {
    /// Builds a table from objects. Levels and counters that did not change are taken from the previous
    /// table.
    fn new<'a>(objects: impl Iterator<Item = &'a Tree>, before: Option<&Self>, now: Duration) -> Self {
        let (schemas, levels): (Vec<&Tree>, Vec<&Tree>) =
            objects.partition(|object| str_at(object, "kind") == "FlowSchema");

        let levels: Vec<table::PriorityLevelConfiguration> = levels
            .into_iter()
            .map(table::PriorityLevelConfiguration::read)
            .collect();

        let total_shares = levels
            .iter()
            .filter_map(|level| level.limited)
            .map(|limited| limited.shares)
            .sum();

        let known: &[Arc<PriorityLevel>] = match before {
            Some(table) => &table.levels,
            None => &[],
        };

        let levels: Vec<Arc<PriorityLevel>> = levels
            .into_iter()
            .map(|level| PriorityLevel::new(level, total_shares, known, now))
            .collect();

        let mut schemas: Vec<FlowSchema> = schemas.into_iter().map(FlowSchema::read).collect();
        schemas.sort_by(|one, other| (one.precedence, &one.name).cmp(&(other.precedence, &other.name)));

        let mut flows = Vec::new();

        for schema in schemas {
            // A FlowSchema whose level does not exist matches no request.
            let Some(level) = levels.iter().find(|level| level.name == schema.level) else {
                continue;
            };

            let counts = match before.and_then(|table| table.named(&schema.name)) {
                Some(known) => known.counts.clone(),
                None => Arc::default(),
            };

            let uid = HeaderValue::from_str(&schema.uid).ok();

            flows.push(Arc::new(ActiveFlowSchema {
                schema,
                level: level.clone(),
                counts,
                uid,
            }));
        }

        Self { flows, levels }
    }

    /// The first FlowSchema that matches a request.
    fn find(&self, user: &UserInfo, info: &RequestInfo) -> Option<&Arc<ActiveFlowSchema>> {
        let first = self.flows.iter().find(|flows| flows.schema.matches(user, info));
        first.or_else(|| self.named(CATCH_ALL))
    }

    fn named(&self, name: &str) -> Option<&Arc<ActiveFlowSchema>> {
        self.flows.iter().find(|flows| flows.schema.name == name)
    }
}

/// Number and mean size of the stored objects of a kind in all namespaces.
pub(crate) fn stored(view: &View, kind: &ServedKind) -> ObjectStats {
    let objects = view.count(&kind.stored_as, None) as u64;

    let mut sampled = 0_u64;
    let mut sampled_bytes = 0_u64;

    for entry in view.list(&kind.stored_as, None, None).take(SAMPLE) {
        sampled += 1;
        sampled_bytes += entry.object.bytes.len() as u64;
    }

    ObjectStats {
        objects,
        mean_bytes: sampled_bytes / sampled.max(1),
    }
}

#[cfg(test)]
mod tests;
