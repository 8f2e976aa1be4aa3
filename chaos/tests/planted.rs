//! The checks that need real nodes and real backups find their bugs.

use clap::ValueEnum as _;
use suite::bugs::ClusterBug;
use suite::check::broken;
use suite::plan::{ChaosPlan, ClusterFault, ScheduledFault, in_turn};
use suite::testbed::local::KontikiProcesses;

#[test]
fn every_bug_of_a_real_cluster_fails_exactly_its_check() {
    if let Some(reason) = KontikiProcesses::unfit() {
        skipped::report!("bugs on a real cluster ({reason})");
        return;
    }

    for bug in ClusterBug::value_variants()
        .iter()
        .filter(|bug| bug.breaks().0.needs_hosts())
    {
        let (workload, promise) = bug.breaks();
        let workloads = vec![workload];
        let bug = Some(*bug);

        let mut plan = ChaosPlan {
            seed: 1,
            servers: 3,
            has_witness: false,
            agents: 0,
            time_ms: 500,
            workloads,
            bug,
            steps: Vec::new(),
        };

        if plan.judges_outages() {
            plan.steps = in_turn(&[ClusterFault::HostPowerCut], 1);
        } else if plan.is_in_turn() {
            // A server can only leave out a fact that another one has.
            plan.steps = in_turn(&[ClusterFault::FullDisk], 1);
        } else if bug == Some(ClusterBug::OnlyOwnResolver) {
            // The agent stays down for longer than a lookup waits.
            plan.agents = 1;
            plan.time_ms = 5_000;

            plan.steps = vec![ScheduledFault {
                at_ms: 0,
                for_ms: 14_000,
                fault: ClusterFault::AgentKilled,
                seed: 1,
            }];
        }

        let out = tempfile::tempdir().expect("a temporary directory");
        let (verdicts, summary) = suite::run::run(&plan, None, out.path()).expect("the run has a result");
        assert_eq!(broken(&verdicts), [promise], "{summary}");
    }
}
