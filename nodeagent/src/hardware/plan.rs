//! Chooses NUMA nodes, CPUs, memory and devices for a container.

use std::collections::{BTreeMap, BTreeSet};

use crate::settings::TopologyPolicy;

pub(super) const CPU: &str = "cpu";
/// Number of NUMA nodes up to which all combinations are compared, as upstream. Beyond it, one node is chosen or all.
const COMBINED_MAX: usize = 8;

/// Amounts by resource.
pub(super) type HardwareDemand = BTreeMap<String, u64>;
/// The units of each resource.
pub(super) type HardwareSupply = BTreeMap<String, Vec<HardwareUnit>>;
pub(super) type NumaNodeSet = BTreeSet<u32>;

/// A CPU, a device, or the memory or the huge pages of one size of a NUMA node.
#[derive(Debug, Clone)]
pub(super) struct HardwareUnit {
    pub(super) id: String,
    /// Empty if it is equally near to all nodes.
    pub(super) numa: NumaNodeSet,
    /// The core of a CPU.
    pub(super) core: Option<u32>,
    pub(super) size: u64,
    pub(super) free: u64,
    /// An init container of the same pod has it, so that using it again takes nothing from other pods.
    pub(super) is_reusable: bool,
}

impl HardwareUnit {
    pub(super) fn is_in(&self, nodes: &NumaNodeSet) -> bool {
        self.numa.is_empty() || !self.numa.is_disjoint(nodes)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum HardwareShortage {
    /// Too little of this resource is free.
    Of(String),
    /// What is free is not as close together as the policy demands.
    Locality,
}

/// The fewest NUMA nodes that can serve a demand.
pub(super) fn locate(
    demand: &HardwareDemand,
    supply: &HardwareSupply,
    all: &NumaNodeSet,
    policy: TopologyPolicy,
) -> Result<NumaNodeSet, HardwareShortage> {
    let lacking = |nodes: &NumaNodeSet, amount: fn(&HardwareUnit) -> u64| {
        let has = |resource: &String| {
            supply[resource]
                .iter()
                .filter(|unit| unit.is_in(nodes))
                .map(amount)
                .sum::<u64>()
        };

        demand
            .iter()
            .find(|(resource, wanted)| has(resource) < **wanted)
            .map(|(resource, _)| resource.clone())
    };

    if let Some(resource) = lacking(all, |unit| unit.free) {
        return Err(HardwareShortage::Of(resource));
    }

    let sets = combinations(all);

    let fewest = |amount| {
        sets.iter()
            .find(|nodes| lacking(nodes, amount).is_none())
            .unwrap_or(all)
    };

    let found = fewest(|unit| unit.free);

    let allowed = match policy {
        TopologyPolicy::None | TopologyPolicy::BestEffort => all.len(),
        TopologyPolicy::Restricted => fewest(|unit| unit.size).len(),
        TopologyPolicy::SingleNumaNode => 1,
    };

    if found.len() <= allowed {
        Ok(found.clone())
    } else {
        Err(HardwareShortage::Locality)
    }
}

/// Sets of nodes, the smaller ones first.
fn combinations(all: &NumaNodeSet) -> Vec<NumaNodeSet> {
    if all.len() > COMBINED_MAX {
        return all.iter().map(|node| NumaNodeSet::from([*node])).collect();
    }

    let mut masks: Vec<u32> = (1..1 << all.len()).collect();
    masks.sort_unstable_by_key(|mask| (mask.count_ones(), *mask));

    let nodes = |mask: u32| {
        all.iter()
            .enumerate()
            .filter(|(at, _)| mask >> at & 1 == 1)
            .map(|(_, node)| *node)
            .collect()
    };

    masks.into_iter().map(nodes).collect()
}

/// Takes an amount from the units on these nodes, and returns how much of each. Whole cores are taken while enough is
/// wanted, and the rest from cores that are in use already.
pub(super) fn take(
    units: &mut [HardwareUnit],
    mut wanted: u64,
    nodes: &NumaNodeSet,
    preferred: &[String],
) -> BTreeMap<String, u64> {
    let mut taken = BTreeMap::new();
    let mut begun = None;

    while wanted > 0 {
        let mut cores = BTreeMap::<u32, (u64, u64)>::new();

        for (core, unit) in units.iter().filter_map(|unit| Some((unit.core?, unit))) {
            let (size, free) = cores.entry(core).or_default();
            *size += unit.size;
            *free += unit.free;
        }

        let cost = |unit: &HardwareUnit| {
            let splits = unit
                .core
                .map(|core| cores[&core])
                .is_some_and(|(size, free)| (free == size) != (wanted >= size));

            (
                !unit.is_reusable,
                !preferred.contains(&unit.id),
                unit.core != begun,
                splits,
            )
        };

        let Some(unit) = units
            .iter_mut()
            .filter(|unit| unit.free > 0 && unit.is_in(nodes))
            .min_by_key(|unit| cost(unit))
        else {
            break;
        };

        let amount = wanted.min(unit.free);
        unit.free -= amount;
        wanted -= amount;
        begun = unit.core;
        taken.insert(unit.id.clone(), amount);
    }

    assert_eq!(wanted, 0, "the nodes were located for this amount");
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `cpus` shows two NUMA nodes with two cores of two threads each; `x` is in use. The only GPU is on the second node.
    fn check(
        cpus: &str,
        (count, gpus): (u64, u64),
        policy: TopologyPolicy,
        expected: Result<&str, HardwareShortage>,
    ) {
        let unit = |(id, state): (u32, char)| HardwareUnit {
            id: id.to_string(),
            numa: [id / 4].into(),
            core: Some(id / 2),
            size: 1,
            free: u64::from(state == '.'),
            is_reusable: false,
        };

        let mut cpus: Vec<HardwareUnit> = (0..).zip(cpus.replace(' ', "").chars()).map(unit).collect();

        let supply = HardwareSupply::from([
            (CPU.to_owned(), cpus.clone()),
            ("gpu".to_owned(), vec![unit((4, '.'))]),
        ]);

        let nodes = locate(
            &[(CPU.to_owned(), count), ("gpu".to_owned(), gpus)].into(),
            &supply,
            &[0, 1].into(),
            policy,
        );

        let taken = nodes.map(|nodes| {
            take(&mut cpus, count, &nodes, &[])
                .into_keys()
                .collect::<String>()
        });

        assert_eq!(taken, expected.map(str::to_owned));
    }

    #[test]
    fn cores_are_not_split_without_need() {
        check("x... ....", (2, 0), TopologyPolicy::None, Ok("23"));
        check("..x. ....", (1, 0), TopologyPolicy::None, Ok("3"));
        check("x... ....", (4, 0), TopologyPolicy::None, Ok("4567"));

        check(
            "x... ....",
            (8, 0),
            TopologyPolicy::None,
            Err(HardwareShortage::Of(CPU.to_owned())),
        );
    }

    #[test]
    fn the_policy_says_how_far_apart_resources_may_be() {
        check(".... ....", (2, 1), TopologyPolicy::SingleNumaNode, Ok("45"));
        check(".... xxxx", (2, 1), TopologyPolicy::BestEffort, Ok("01"));

        check(
            ".... xxxx",
            (2, 1),
            TopologyPolicy::Restricted,
            Err(HardwareShortage::Locality),
        );

        check(".... ....", (6, 0), TopologyPolicy::Restricted, Ok("012345"));

        check(
            ".... ....",
            (6, 0),
            TopologyPolicy::SingleNumaNode,
            Err(HardwareShortage::Locality),
        );
    }
}
