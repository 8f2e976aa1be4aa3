//! Finds devices for requests on one node. It takes the first devices that fit, and goes back if a later request then
//! has none.
//!
//! Upstream: `k8s.io/dynamic-resource-allocation/structured`.

use std::cell::Cell;

use api_objects::tree::{list_at, str_at};
use json_tree::Value;

use super::capacity::{self, ConsumedCapacity, amount, entries};
use super::inventory::{DeviceInventory, DevicePool};
use super::request::{DeviceRequest, DeviceSubRequest};
use super::rules::DeviceTaintRules;
use super::slice::{DevicePoolId, SliceDevice};
use crate::scheduler::view::Node;

/// Number of devices that the status of a claim can list.
pub(super) const CLAIM_DEVICES_MAX: usize = 32;
/// Number of devices for one pod. It bounds the depth of the recursion.
const POD_DEVICES_MAX: usize = 512;
/// Number of times that the searches for one pod may go back, on one node and on all. Constraints make the search
/// exponential, and other pods wait meanwhile.
const NODE_RETREATS_MAX: usize = 10_000;
const POD_RETREATS_MAX: usize = 200_000;

/// A device that a node can use.
#[derive(Clone, Copy)]
pub(super) struct CandidateDevice<'a> {
    pub(super) id: &'a DevicePoolId,
    pool: &'a DevicePool,
    rules: &'a DeviceTaintRules,
    pub(super) device: &'a SliceDevice,
}

/// A device that was chosen for a request.
pub(super) struct ChosenDevice<'a> {
    pub(super) claim: usize,
    pub(super) option: &'a DeviceSubRequest<'a>,
    pub(super) offer: CandidateDevice<'a>,
    /// Empty unless the device is shared.
    pub(super) consumed: ConsumedCapacity,
}

/// Why a search found no devices.
pub(super) enum DeviceSearchError {
    Unavailable,
    /// The search was given up.
    LimitExceeded,
    /// A selector failed, with this message.
    Selector(String),
}

struct DeviceSearch<'a> {
    offers: Vec<CandidateDevice<'a>>,
    /// Whether the driver of each pool has published all its devices.
    is_complete: bool,
    picks: Vec<ChosenDevice<'a>>,
    retreats_left: usize,
}

/// `retreats` counts how often the searches for this pod went back.
pub(super) fn search<'a>(
    inventory: &'a DeviceInventory,
    node: &Node,
    requests: &[&'a DeviceRequest<'a>],
    retreats: &Cell<usize>,
) -> Result<Vec<ChosenDevice<'a>>, DeviceSearchError> {
    let allowed = NODE_RETREATS_MAX.min(POD_RETREATS_MAX - retreats.get());

    let mut search = DeviceSearch {
        offers: Vec::new(),
        is_complete: true,
        picks: Vec::new(),
        retreats_left: allowed,
    };

    // Devices that can be used at once come first.
    let mut pools: Vec<_> = inventory.pools(&node.metadata.name).collect();
    pools.sort_by_key(|(_, pool)| pool.has_binding_conditions);

    for (id, pool) in pools {
        search.is_complete &= !pool.is_pending(node);
        let devices = pool.devices().filter(|device| device.reach.includes(node));

        search.offers.extend(devices.map(|device| CandidateDevice {
            id,
            pool,
            rules: &inventory.rules,
            device,
        }));
    }

    let found = search.serve(requests);
    retreats.set(retreats.get() + allowed - search.retreats_left);

    if found? {
        Ok(search.picks)
    } else {
        Err(DeviceSearchError::Unavailable)
    }
}

impl<'a> DeviceSearch<'a> {
    fn serve(&mut self, requests: &[&'a DeviceRequest<'a>]) -> Result<bool, DeviceSearchError> {
        let Some(request) = requests.first() else {
            return Ok(true);
        };

        for option in &request.options {
            // A later alternative must not be taken because this one cannot be judged yet.
            if option.count.is_none() && !self.is_complete {
                return Err(DeviceSearchError::Unavailable);
            }

            // If nothing else depends on the choice, the first free devices are as good as any.
            let is_independent = requests.len() == 1 && request.constraints.is_empty();
            let mut free = Vec::new();
            let mut matching = 0;
            let mut interfere = false;

            for offer in &self.offers {
                if is_independent && !interfere && Some(free.len()) == option.count {
                    break;
                }

                if option
                    .selects(&offer.id.0, offer.device)
                    .map_err(DeviceSearchError::Selector)?
                {
                    matching += usize::from(share(option, *offer, std::iter::empty()).is_some());
                    interfere |= offer.device.tree.get("consumesCounters").is_some();
                    free.extend(self.pick(request, option, *offer).map(|pick| pick.offer));
                }
            }

            let count = option.count.unwrap_or(matching);

            let of_claim = self
                .picks
                .iter()
                .filter(|pick| pick.claim == request.claim)
                .count();

            let room = (CLAIM_DEVICES_MAX - of_claim).min(POD_DEVICES_MAX - self.picks.len());

            if (1..=room).contains(&count) && self.take(requests, option, &free, count)? {
                return Ok(true);
            }
        }

        Ok(false)
    }

    /// Takes `count` of the devices for the first request, and then serves the others.
    fn take(
        &mut self,
        requests: &[&'a DeviceRequest<'a>],
        option: &'a DeviceSubRequest<'a>,
        free: &[CandidateDevice<'a>],
        count: usize,
    ) -> Result<bool, DeviceSearchError> {
        if count == 0 {
            return self.serve(&requests[1..]);
        }

        for at in 0..(free.len() + 1).saturating_sub(count) {
            let Some(pick) = self.pick(requests[0], option, free[at]) else {
                continue;
            };

            self.picks.push(pick);

            if self.take(requests, option, &free[at + 1..], count - 1)? {
                return Ok(true);
            }

            self.picks.pop();

            self.retreats_left = self
                .retreats_left
                .checked_sub(1)
                .ok_or(DeviceSearchError::LimitExceeded)?;
        }

        Ok(false)
    }

    /// `None` if the device cannot be added to those that are chosen.
    fn pick(
        &self,
        request: &DeviceRequest<'_>,
        option: &'a DeviceSubRequest<'a>,
        offer: CandidateDevice<'a>,
    ) -> Option<ChosenDevice<'a>> {
        let device = offer.device;
        let used = offer.pool.used.get(&device.name).filter(|_| !option.is_admin);

        let picked = self.picks.iter().filter(|pick| {
            std::ptr::eq(pick.offer.device, device)
                && (pick.claim == request.claim || !(option.is_admin || pick.option.is_admin))
        });

        let is_used = used.is_some() || picked.clone().next().is_some();

        if (is_used && !device.is_shared)
            || used.is_some_and(|used| used.whole > 0)
            || !option.tolerates(offer.id, device, offer.rules)
        {
            return None;
        }

        let consumed = share(option, offer, picked.map(|pick| &pick.consumed))?;

        let pick = ChosenDevice {
            claim: request.claim,
            option,
            offer,
            consumed,
        };

        let fits = (is_used || option.is_admin || self.has_counters(offer))
            && request
                .constraints
                .iter()
                .all(|constraint| self.fulfills(constraint, &pick));

        fits.then_some(pick)
    }

    /// Whether the counters that the device shares with other partitions of the same hardware suffice.
    fn has_counters(&self, offer: CandidateDevice<'_>) -> bool {
        let is_taken = |device: &&SliceDevice| {
            std::ptr::eq(*device, offer.device)
                || offer.pool.used.contains_key(&device.name)
                || self
                    .picks
                    .iter()
                    .any(|pick| std::ptr::eq(pick.offer.device, *device) && !pick.option.is_admin)
        };

        list_at(&offer.device.tree, "consumesCounters")
            .iter()
            .all(|wanted| {
                let name = &wanted["counterSet"];
                let mut sets = offer.pool.current.iter().flat_map(|slice| &slice.counters);

                let Some(set) = sets.find(|set| set["name"] == *name) else {
                    return false;
                };

                let taken = offer
                    .pool
                    .devices()
                    .filter(is_taken)
                    .flat_map(|device| list_at(&device.tree, "consumesCounters"));

                let taken: Vec<&Value> = taken.filter(|taken| taken["counterSet"] == *name).collect();

                entries(&wanted["counters"]).all(|(counter, _)| {
                    let of = |tree: &Value| amount(&tree["counters"][counter]["value"]);
                    taken.iter().map(|taken| of(taken)).sum::<i128>() <= of(set)
                })
            })
    }

    fn fulfills(&self, constraint: &Value, new: &ChosenDevice<'a>) -> bool {
        if !new.option.is_named_by(constraint) {
            return true;
        }

        let must_match = constraint.get("matchAttribute").is_some();

        let name = str_at(
            constraint,
            if must_match {
                "matchAttribute"
            } else {
                "distinctAttribute"
            },
        );

        let value = |pick: &ChosenDevice<'a>| pick.offer.device.attribute(&pick.offer.id.0, name);

        let mut others = self
            .picks
            .iter()
            .filter(|pick| pick.claim == new.claim && pick.option.is_named_by(constraint));

        value(new).is_some() && others.all(|other| (value(other) == value(new)) == must_match)
    }
}

/// What a request takes from a shared device beside the `chosen` shares. `None` if that much is not left.
fn share<'a>(
    option: &DeviceSubRequest<'_>,
    offer: CandidateDevice<'a>,
    chosen: impl Iterator<Item = &'a ConsumedCapacity> + Clone,
) -> Option<ConsumedCapacity> {
    let device = offer.device;

    if !device.is_shared {
        return Some(ConsumedCapacity::new());
    }

    let capacities = &device.tree["capacity"];
    let consumed = capacity::consumed(capacities, &option.capacity)?;
    let used = offer.pool.used.get(&device.name).filter(|_| !option.is_admin);

    let fits = consumed.iter().all(|(name, wanted)| {
        let others = chosen.clone().chain(used.map(|used| &used.consumed));

        others.filter_map(|other| other.get(name)).sum::<i128>() + wanted
            <= amount(&capacities[name]["value"])
    });

    fits.then_some(consumed)
}
