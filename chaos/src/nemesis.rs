//! Injects the faults of the plan at their times.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::SimCluster;
use crate::computer::SimComputer;
use crate::network::NetworkFault;
use crate::plan::{PartitionShape, SimFault, SimPlan};
use crate::tally::{FAULTS, INSTALLED, SKIPPED};
use crate::trace::{FaultEffect, TraceEvent, TraceRecorder};

/// Injects all faults of the plan, then removes those that are still in effect.
pub async fn storm(cluster: &SimCluster, plan: &SimPlan, recorder: &TraceRecorder) {
    let began = Instant::now();

    for (at_ms, fault) in &plan.faults {
        sleep_until(began + Duration::from_millis(*at_ms)).await;
        let installed = install(cluster, *fault, plan);

        let effect = if installed {
            FaultEffect::Installed
        } else {
            FaultEffect::Skipped
        };

        recorder.count(FAULTS, fault.name(), if installed { INSTALLED } else { SKIPPED });

        recorder.record(TraceEvent::Fault {
            fault: format!("{fault:?}"),
            effect,
        });

        record_states(cluster, recorder);
    }

    sleep_until(began + Duration::from_millis(plan.storm_ms)).await;
    cluster.network().heal();

    for computer in cluster.computers() {
        computer.disk().heal(Duration::from_millis(plan.disk_ms));
    }

    recorder.record(TraceEvent::Calm);
}

/// Checks and records the state of every member.
pub fn record_states(cluster: &SimCluster, recorder: &TraceRecorder) {
    for computer in cluster.computers() {
        if let Some(api) = computer.running() {
            api.check();

            let computer = computer.number();
            let (revision, oldest, hash) = api.state();

            recorder.record(TraceEvent::State {
                computer,
                revision,
                oldest,
                hash,
            });
        }
    }
}

fn install(cluster: &SimCluster, fault: SimFault, plan: &SimPlan) -> bool {
    match fault {
        SimFault::Partition {
            shape,
            is_silent,
            for_ms,
        } => spoil(cluster, partition(cluster, shape, is_silent), for_ms),
        SimFault::Lose { percent, for_ms } => spoil(cluster, vec![NetworkFault::Lossy(percent)], for_ms),
        SimFault::Double { percent, for_ms } => spoil(cluster, vec![NetworkFault::Doubling(percent)], for_ms),
        SimFault::SlowLink { of, delay_ms, for_ms } => {
            let slow = |computer: &SimComputer| NetworkFault::Slow {
                computer: computer.number(),
                delay_ms,
            };

            spoil(
                cluster,
                cluster.targets(of).into_iter().map(slow).collect(),
                for_ms,
            )
        }
        SimFault::Transfer => {
            let leader = cluster.leader();
            let is_there = leader.is_some();

            tokio::spawn(async move {
                if let Some((_, api)) = leader {
                    api.hand_over().await;
                }
            });

            is_there
        }
        SimFault::Cut { of, .. }
        | SimFault::CutInCommit { of, .. }
        | SimFault::Fill { of, .. }
        | SimFault::InputOutput { of }
        | SimFault::Slow { of, .. }
        | SimFault::Restart { of }
        | SimFault::ClockJump { of, .. }
        | SimFault::Replace { of, .. }
        | SimFault::Retire { of, .. } => {
            let hit = cluster
                .targets(of)
                .into_iter()
                .filter(|computer| inject(cluster, computer, fault, plan));

            hit.count() > 0
        }
    }
}

/// Injects a fault into one computer.
fn inject(cluster: &SimCluster, computer: &SimComputer, fault: SimFault, plan: &SimPlan) -> bool {
    let disk = computer.disk();

    match fault {
        SimFault::Cut { torn, .. } => return disk.cut(torn),
        SimFault::CutInCommit { torn, .. } => disk.cut_in_commit(torn),
        SimFault::Fill { for_ms, .. } => {
            disk.fill();
            later(for_ms, move || disk.free());
        }
        SimFault::InputOutput { .. } => disk.fail_sync(),
        SimFault::Slow { pause_ms, for_ms, .. } => {
            disk.set_pause(Duration::from_millis(pause_ms));
            let usual = Duration::from_millis(plan.disk_ms);
            later(for_ms, move || disk.set_pause(usual));
        }
        SimFault::Restart { .. } => return computer.restart(),
        SimFault::ClockJump { by_ms, .. } => computer.set_clock(by_ms),
        SimFault::Replace { is_removed_first, .. } => {
            return cluster.replace(computer.number(), is_removed_first);
        }
        SimFault::Retire { for_ms, .. } => {
            let Some(member) = cluster.retire(computer.number()) else {
                return false;
            };

            let cluster = cluster.clone();
            let number = computer.number();
            later(for_ms, move || cluster.enlist(member, number));
        }
        SimFault::Partition { .. }
        | SimFault::Lose { .. }
        | SimFault::Double { .. }
        | SimFault::SlowLink { .. }
        | SimFault::Transfer => unreachable!("nothing that is done to a computer"),
    }

    true
}

fn spoil(cluster: &SimCluster, conditions: Vec<NetworkFault>, for_ms: u64) -> bool {
    let is_any = !conditions.is_empty();
    let network = cluster.network().clone();
    let number = network.spoil(conditions);
    later(for_ms, move || network.mend(number));
    is_any
}

fn later(for_ms: u64, undo: impl FnOnce() + Send + 'static) {
    tokio::spawn(async move {
        sleep(Duration::from_millis(for_ms)).await;
        undo();
    });
}

/// The connections that a partition cuts.
fn partition(cluster: &SimCluster, shape: PartitionShape, is_silent: bool) -> Vec<NetworkFault> {
    let members = cluster.computers().len();
    let number = |of| cluster.targets(of).first().map(|computer| computer.number());

    let is_cut = |from: usize, to: usize| match shape {
        PartitionShape::Alone(of) => number(of).is_some_and(|one| from == one || to == one),
        PartitionShape::Deaf(of) => number(of) == Some(to),
        PartitionShape::Mute(of) => number(of) == Some(from),
        PartitionShape::Bridge(of) => number(of).is_some_and(|one| from != one && to != one),
        PartitionShape::OneWay {
            from: speaker,
            to: listener,
        } => (from, to) == (speaker, listener),
        PartitionShape::Islands => true,
    };

    let pairs = (0..members).flat_map(|from| (0..members).map(move |to| (from, to)));
    let cut = pairs.filter(|(from, to)| from != to && is_cut(*from, *to));

    cut.map(|(from, to)| NetworkFault::Cut { from, to, is_silent })
        .collect()
}
