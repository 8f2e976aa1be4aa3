//! Runs the dispatchers and executors of three servers against a model of the store, the nodes and the pods, in paused time.
//!
//! A seed chooses the operation and the faults: servers crash, freeze and lose the lead, commits arrive after a takeover or lose
//! their replies, streams break, and the user cancels. Then the faults stop. The model's nodes have none of the guards that real
//! nodes have, so each check judges the servers alone. A planted bug for each check shows that it can fail.

mod servers;
mod world;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::dispatcher;
use super::record::{OperationKind, OperationPhase};
use servers::ModelServer;
use world::{OperationBug, OperationViolation, SERVERS, SharedModel};

const TICK: Duration = Duration::from_millis(100);
/// The ticks with faults, and the ticks after which the operation must have ended.
const FAULTY_TICKS: usize = 600;
const TICKS_MAX: usize = 3000;
/// The ticks in which a delayed commit may still arrive.
const QUIET_TICKS: usize = 300;

struct Run {
    violations: BTreeSet<OperationViolation>,
    /// The kind, the last phase, and whether there was more than one attempt.
    end: String,
}

fn run(seed: u64, bug: Option<OperationBug>) -> Run {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();

    runtime.block_on(async {
        let kind = [
            OperationKind::Move,
            OperationKind::Move,
            OperationKind::Restore,
            OperationKind::Recover,
        ][seed as usize % 4];

        let shared = Arc::new(SharedModel::new(seed, kind, bug));
        let mut tasks = [const { None }; SERVERS];
        let mut quiet = 0;

        for tick in 0..TICKS_MAX {
            let is_up = shared.tick(tick < FAULTY_TICKS);

            for (index, task) in tasks.iter_mut().enumerate() {
                let start = || {
                    let server = Arc::new(ModelServer {
                        index,
                        shared: shared.clone(),
                    });

                    let shared = shared.clone();

                    AbortOnDropHandle::new(tasks::spawn(async move {
                        dispatcher::run(server, &shared.changed[index]).await
                    }))
                };

                *task = is_up[index].then(|| task.take().unwrap_or_else(start));

                assert!(
                    !task.as_ref().is_some_and(AbortOnDropHandle::is_finished),
                    "seed {seed}: a server has ended"
                );
            }

            quiet = if shared.world().unfinished().is_empty() {
                quiet + 1
            } else {
                0
            };

            if quiet > QUIET_TICKS || (quiet > 10 && shared.world().delayed == 0) {
                break;
            }

            sleep(TICK).await;
        }

        let world = shared.world();
        let record = world.record();

        let violations = world
            .violations
            .iter()
            .copied()
            .chain(world.unfinished())
            .collect();

        let again = if record.phase == OperationPhase::Done && record.attempt > 1 {
            " again"
        } else {
            ""
        };

        Run {
            violations,
            end: format!("{kind:?} {:?}{again}", record.phase),
        }
    })
}

#[test]
fn an_operation_ends_wholly_old_or_wholly_new_whatever_fails() {
    let seeds = if std::env::var_os("KONTIKI_FULL").is_some() {
        3000
    } else {
        120
    };

    let mut ends = BTreeSet::new();

    for seed in 0..seeds {
        let Run { violations, end } = run(seed, None);
        assert!(violations.is_empty(), "seed {seed}, {end}: {violations:?}");
        ends.insert(end);
    }

    for end in [
        "Move Done",
        "Move Done again",
        "Move Failed",
        "Move Cancelled",
        "Restore Done",
        "Recover Done",
    ] {
        assert!(ends.contains(end), "no seed ends with {end}: {ends:?}");
    }
}

#[test]
fn each_check_finds_its_planted_bug() {
    for (bug, violation) in [
        (OperationBug::IdleAtOnce, OperationViolation::LostWrite),
        (OperationBug::IgnoredLock, OperationViolation::TwoWriters),
        (
            OperationBug::NoPreconditions,
            OperationViolation::NamedDatasetIsGone,
        ),
        (OperationBug::PartialSwitch, OperationViolation::Mixed),
        (OperationBug::LastingLock, OperationViolation::Locked),
        (OperationBug::NoPodCreation, OperationViolation::PodIsNotBack),
        (OperationBug::NoRetirement, OperationViolation::NotCleanedUp),
    ] {
        assert!(
            (0..400).any(|seed| run(seed, Some(bug)).violations.contains(&violation)),
            "{bug:?} was not found"
        );
    }
}
