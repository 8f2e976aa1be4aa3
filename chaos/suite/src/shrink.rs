//! Makes the plan of a failing run smaller: fewer workloads, fewer faults, less time.

use anyhow::Result;

use crate::plan::ChaosPlan;

/// The load that is kept before, between and after the faults.
const MARGIN_MS: u64 = 5_000;

/// Returns a plan that still `fails`, and from which no single workload or fault can be removed.
pub fn shrink(mut plan: ChaosPlan, fails: &mut dyn FnMut(&ChaosPlan) -> Result<bool>) -> Result<ChaosPlan> {
    // Faults first: that makes all further runs short.
    reduce(&mut plan, |plan| &mut plan.steps, 0, fails)?;
    reduce(&mut plan, |plan| &mut plan.workloads, 1, fails)?;
    Ok(plan)
}

/// Removes ever smaller pieces of a list, as in delta debugging.
fn reduce<T>(
    plan: &mut ChaosPlan,
    list: fn(&mut ChaosPlan) -> &mut Vec<T>,
    length_min: usize,
    fails: &mut dyn FnMut(&ChaosPlan) -> Result<bool>,
) -> Result<()> {
    let mut size = list(plan).len();

    while size > 0 {
        // From the end, because what follows a violation is not its cause.
        let mut end = list(plan).len();

        while end > 0 {
            let mut candidate = plan.clone();
            let start = end.saturating_sub(size);
            list(&mut candidate).drain(start..end);
            close_gaps(&mut candidate);

            if list(&mut candidate).len() >= length_min && fails(&candidate)? {
                *plan = candidate;
            }

            end = start;
        }

        size = if size == 1 { 0 } else { size.div_ceil(2) };
    }

    Ok(())
}

/// Shortens the times without faults. Faults that overlap keep their distance.
fn close_gaps(plan: &mut ChaosPlan) {
    let mut healed_ms = 0;
    let mut saved_ms = 0;

    for step in &mut plan.steps {
        saved_ms = saved_ms.max(step.at_ms.saturating_sub(healed_ms + MARGIN_MS));
        step.at_ms = step.at_ms.saturating_sub(saved_ms);
        healed_ms = healed_ms.max(step.at_ms + step.for_ms);
    }

    plan.time_ms = plan.time_ms.min(healed_ms + 2 * MARGIN_MS);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{ClusterFault, Scenario, schedule};
    use crate::workload::ChaosWorkload;

    #[test]
    fn only_the_causes_remain() {
        let steps = schedule(&Scenario::Mixed.faults(), 600_000, 1);

        let plan = ChaosPlan {
            seed: 1,
            servers: 3,
            has_witness: false,
            agents: 1,
            time_ms: 600_000,
            workloads: ChaosWorkload::all(),
            bug: None,
            steps,
        };

        let faults = |plan: &ChaosPlan| plan.steps.iter().map(|step| step.fault).collect::<Vec<_>>();

        let mut fails = |plan: &ChaosPlan| {
            let mut after_kill = faults(plan)
                .into_iter()
                .skip_while(|fault| *fault != ClusterFault::Kill);

            Ok(plan.workloads.contains(&ChaosWorkload::Quota)
                && after_kill.any(|fault| fault == ClusterFault::SlowDisk))
        };

        let small = shrink(plan, &mut fails).unwrap();

        assert_eq!(
            (faults(&small), &small.workloads[..]),
            (
                vec![ClusterFault::Kill, ClusterFault::SlowDisk],
                &[ChaosWorkload::Quota][..]
            )
        );

        assert!(small.time_ms < 50_000);
    }
}
