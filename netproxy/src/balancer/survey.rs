//! Checks that no machine has an address of the pool before a Service gets it. A pool such as 192.168.1.0/24 also contains the
//! router.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use controller_runtime::ObjectKey;
use tokio::time::Instant;

use super::plan::BalancerAssignment;
use crate::vip;

/// How long the result of a check counts. A node also answers for a moment after a Service has released its address.
const VALIDITY: Duration = Duration::from_secs(30);
/// Occupied addresses that one plan passes over: those of a /24 network. Each delays all load balancers by a check.
const OCCUPIED_MAX: usize = 256;

/// What the leader knows about other users of the pool's addresses.
#[derive(Default)]
pub(super) struct PoolSurvey {
    /// The addresses that Services had in the last plan.
    assigned: BTreeSet<IpAddr>,
    /// The time of each check.
    free: BTreeMap<IpAddr, Instant>,
    occupied: BTreeSet<IpAddr>,
    occupied_until: Option<Instant>,
}

impl PoolSurvey {
    /// Repeats `plan`, which gets the occupied addresses, until it chooses only free ones. Services keep the `assigned` ones.
    pub(super) async fn settle(
        &mut self,
        assigned: BTreeSet<IpAddr>,
        plan: impl Fn(&BTreeSet<IpAddr>) -> BTreeMap<ObjectKey, BalancerAssignment>,
    ) -> BTreeMap<ObjectKey, BalancerAssignment> {
        self.begin(assigned, Instant::now());

        loop {
            let mut outcomes = plan(&self.occupied);

            let unchecked: BTreeSet<IpAddr> = outcomes
                .values()
                .flat_map(|outcome| self.unchecked(outcome))
                .collect();

            if unchecked.is_empty() || self.occupied.len() >= OCCUPIED_MAX {
                self.refuse_unchecked(&mut outcomes);
                return outcomes;
            }

            for address in unchecked {
                if is_occupied(address).await {
                    self.occupied.insert(address);
                    self.occupied_until = Some(Instant::now() + VALIDITY);
                } else {
                    self.free.insert(address, Instant::now());
                }
            }
        }
    }

    /// When the occupied addresses are worth another check.
    pub(super) fn next_attempt(&self) -> Option<Instant> {
        self.occupied_until
    }

    fn begin(&mut self, assigned: BTreeSet<IpAddr>, now: Instant) {
        self.free.retain(|_, checked| now < *checked + VALIDITY);

        self.free
            .extend(self.assigned.union(&assigned).map(|address| (*address, now)));

        if self.occupied_until.take_if(|end| *end <= now).is_some() {
            self.occupied.clear();
        }

        self.occupied.retain(|address| !assigned.contains(address));
        self.assigned = assigned;
    }

    fn unchecked(&self, outcome: &BalancerAssignment) -> impl Iterator<Item = IpAddr> {
        let of_pool = outcome.iter().flatten().filter(|(_, mode)| *mode == "VIP");

        of_pool
            .map(|(address, _)| *address)
            .filter(|address| !self.free.contains_key(address))
    }

    fn refuse_unchecked(&self, outcomes: &mut BTreeMap<ObjectKey, BalancerAssignment>) {
        for outcome in outcomes.values_mut() {
            if self.unchecked(outcome).next().is_some() {
                let why = format!(
                    "other machines have {OCCUPIED_MAX} addresses of the pool; name unused ones in the ConfigMap kube-system/load-balancer"
                );

                *outcome = Err(("PoolExhausted", why));
            }
        }
    }
}

/// A server that runs without root cannot ask, and relies on the administrator's choice of the pool.
async fn is_occupied(address: IpAddr) -> bool {
    let asking = async { tasks::spawn_blocking(move || vip::is_answered(address)).await? };

    match asking.await {
        Ok(false) => false,
        Ok(true) => {
            tracing::warn!(%address, "skipping an address of the pool that another machine has");
            true
        }
        Err(error) => {
            tracing::warn!(%address, %error, "cannot check whether another machine has an address of the pool");
            false
        }
    }
}
