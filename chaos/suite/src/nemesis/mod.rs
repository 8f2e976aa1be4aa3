//! Installs the faults of a plan on a testbed. Each nemesis has a file, and heals its fault before it returns.
//!
//! An error means that the harness has failed or that a host does not start again. It ends the run.

mod address_changed;
mod agent_killed;
mod clock;
mod containerd_killed;
mod diagnosis;
mod full_disk;
mod host;
mod injection;
mod kill;
mod lost_writes;
mod membership;
mod node_deleted;
mod outage;
mod packet_delay;
mod packet_loss;
mod partition;
mod pause;
mod restart_storm;
mod rollback;
mod rolling_restart;
mod server_lost;
mod slow_disk;
mod transfer;

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tests::random::Random;
use tokio_util::sync::CancellationToken;

use self::diagnosis::AffectedHosts;
use self::injection::FaultInjection;
use crate::check::status_names_the_cause::{DELAY_MAX, FaultEpisode};
use crate::history::{EntryOutcome, HistoryFact, HistoryRecorder, InjectionOutcome};
use crate::plan::{ChaosPlan, ClusterFault, ScheduledFault};
use crate::testbed::Testbed;

/// Shortest time between the end of a fault and the next one of its lane.
const RESPITE: Duration = Duration::from_secs(1);

pub struct Nemesis<'a> {
    pub bed: &'a Testbed,
    pub plan: &'a ChaosPlan,
    pub history: &'a HistoryRecorder,
    /// The faults that are installed now.
    pub active: &'a Mutex<Vec<ClusterFault>>,
    /// Ends the schedule early.
    pub stop: &'a CancellationToken,
}

impl Nemesis<'_> {
    /// Returns when the time of the plan is over and all faults are healed.
    pub fn run(&self) -> Result<()> {
        let began = Instant::now();

        if self.plan.is_in_turn() {
            return self.in_turn(began);
        }

        let hosts = Mutex::new(());

        let lane = |is_mild| {
            self.lane(began, is_mild, &hosts)
                .inspect_err(|_| self.stop.cancel())
        };

        std::thread::scope(|scope| {
            let mild = scope.spawn(|| lane(true));
            lane(false).and(mild.join().ok().context("a nemesis panicked")?)
        })
    }

    /// Installs one fault at a time, and waits after its repair until the status is healthy or has had its time.
    fn in_turn(&self, began: Instant) -> Result<()> {
        self.sleep_until(began + Duration::from_millis(self.plan.time_ms));

        for step in self.plan.steps.iter().take_while(|_| !self.stop.is_cancelled()) {
            if self
                .perform(step)
                .with_context(|| format!("fault {}", step.fault.name()))?
                != InjectionOutcome::Skipped
            {
                self.await_health();
            }

            [false, true]
                .into_iter()
                .try_for_each(|is_mild| self.find_crashes(is_mild))?;
        }

        Ok(())
    }

    /// Waits for the end of the last fault's findings, and shows how long the status has taken.
    fn await_health(&self) {
        if self.plan.judges_outages() {
            return outage::wait_until_settled(self.history, self.stop);
        }

        let end = self.history.now() + DELAY_MAX;

        loop {
            let is_over = !self.sleep_until(Instant::now() + RESPITE) || self.history.now() > end;
            let history = self.history.after(0);

            let Some(episode) = FaultEpisode::all(&history).pop() else {
                return;
            };

            if is_over || episode.healthy_after().is_some() {
                return eprintln!("{}", episode.cells().join("  "));
            }
        }
    }

    /// Mild faults need running hosts, so they share the lock `hosts` with the faults that stop one.
    fn lane(&self, began: Instant, is_mild: bool, hosts: &Mutex<()>) -> Result<()> {
        let lock_if = |needs: bool| needs.then(|| hosts.lock().expect("no panic while the lock is held"));
        let end = began + Duration::from_millis(self.plan.time_ms);

        for step in self
            .plan
            .steps
            .iter()
            .filter(|step| step.fault.is_mild() == is_mild)
        {
            let due = (began + Duration::from_millis(step.at_ms)).max(Instant::now() + RESPITE);

            if due > end || !self.sleep_until(due) {
                break;
            }

            let _hosts = lock_if(is_mild || step.fault.stops_a_host());
            self.find_crashes(is_mild)?;

            self.perform(step)
                .with_context(|| format!("fault {}", step.fault.name()))?;
        }

        self.sleep_until(end);
        let _hosts = lock_if(is_mild);
        self.find_crashes(is_mild)
    }

    /// Returns false if the run was stopped.
    fn sleep_until(&self, due: Instant) -> bool {
        while Instant::now() < due && !self.stop.is_cancelled() {
            std::thread::sleep(Duration::from_millis(50));
        }

        !self.stop.is_cancelled()
    }

    /// Only mild faults kill agents, and only the others kill servers.
    fn find_crashes(&self, is_mild: bool) -> Result<()> {
        let began = self.history.now();

        let exited = if is_mild {
            self.bed.revive(self.bed.agents.iter())
        } else {
            self.bed.revive(self.bed.voters())
        };

        for host in exited? {
            self.history.since(
                began,
                EntryOutcome::Failed,
                HistoryFact::Finished(format!("{} exited by itself", host.name)),
            );
        }

        Ok(())
    }

    fn perform(&self, step: &ScheduledFault) -> Result<InjectionOutcome> {
        let active = || self.active.lock().expect("no panic while the lock is held");
        let began = self.history.now();
        let lasts = Duration::from_millis(step.for_ms);
        let Self { bed, history, .. } = *self;

        let mut injection = FaultInjection {
            bed,
            history,
            random: Random(step.seed),
            lasts,
            notes: Vec::new(),
            judged: self.plan.is_in_turn().then_some(step.fault),
            judges_outages: self.plan.judges_outages(),
            stop: self.stop,
            victims: AffectedHosts::default(),
            is_held: false.into(),
        };

        active().push(step.fault);
        let effect = nemesis(step.fault)(&mut injection)?;
        active().retain(|fault| *fault != step.fault);

        ensure!(
            effect == InjectionOutcome::Skipped || !injection.owes_hold(),
            "the fault has a diagnosis, but its nemesis has not held it"
        );

        let fact = HistoryFact::Fault {
            name: step.fault.name(),
            detail: injection.notes.join(", "),
            effect,
        };

        self.history.since(began, EntryOutcome::Ok, fact);
        Ok(effect)
    }
}

fn nemesis(fault: ClusterFault) -> fn(&mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    match fault {
        ClusterFault::PartitionMajority => partition::majority,
        ClusterFault::PartitionMinority => partition::minority,
        ClusterFault::PartitionBridge => partition::bridge,
        ClusterFault::PartitionOneWay => partition::one_way,
        ClusterFault::PartitionRing => partition::ring,
        ClusterFault::PartitionLeader => partition::leader,
        ClusterFault::PartitionClients => partition::clients,
        ClusterFault::Kill => kill::inject,
        ClusterFault::Pause => pause::inject,
        ClusterFault::RestartStorm => restart_storm::inject,
        ClusterFault::RollingRestart => rolling_restart::inject,
        ClusterFault::ClockJump => clock::jump,
        ClusterFault::ClockDrift => clock::drift,
        ClusterFault::SlowDisk => slow_disk::inject,
        ClusterFault::FullDisk => full_disk::inject,
        ClusterFault::LostWrites => lost_writes::inject,
        ClusterFault::Rollback => rollback::inject,
        ClusterFault::Membership => membership::inject,
        ClusterFault::Transfer => transfer::inject,
        ClusterFault::ContainerdKilled => containerd_killed::inject,
        ClusterFault::AgentKilled => agent_killed::inject,
        ClusterFault::PacketLoss => packet_loss::inject,
        ClusterFault::PacketDelay => packet_delay::inject,
        ClusterFault::AddressChanged => address_changed::inject,
        ClusterFault::NodeDeleted => node_deleted::inject,
        ClusterFault::HostCutOff => host::cut_off,
        ClusterFault::HostPowerCut => host::power_cut,
        ClusterFault::HostLost => host::lost,
        ClusterFault::FullVolumeDisk => full_disk::volumes,
        ClusterFault::FullDestination => full_disk::destination,
        ClusterFault::ServerLost => server_lost::inject,
        ClusterFault::WitnessAhead => server_lost::after_a_write,
    }
}
