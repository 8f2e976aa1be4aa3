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
mod rolling_restart;
mod server_lost;
mod slow_disk;
mod transfer;

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tests::random::Random;
use tokio_util::sync::CancellationToken;

use self::diagnosis::Victims;
use self::injection::Injection;
use crate::check::status_names_the_cause::{DELAY_MAX, Episode};
use crate::history::{Effect, Fact, Outcome, Recorder};
use crate::plan::{Fault, Plan, Step};
use crate::testbed::Testbed;

/// Shortest time between the end of a fault and the next one of its lane.
const RESPITE: Duration = Duration::from_secs(1);

pub struct Nemesis<'a> {
    pub bed: &'a Testbed,
    pub plan: &'a Plan,
    pub history: &'a Recorder,
    /// The faults that are installed now.
    pub active: &'a Mutex<Vec<Fault>>,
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
        let lane = |is_mild| self.lane(began, is_mild, &hosts).inspect_err(|_| self.stop.cancel());
        std::thread::scope(|scope| {
            let mild = scope.spawn(|| lane(true));
            lane(false).and(mild.join().ok().context("a nemesis panicked")?)
        })
    }

    /// Installs one fault at a time, and waits after its repair until the status is healthy or has had its time.
    fn in_turn(&self, began: Instant) -> Result<()> {
        self.sleep_until(began + Duration::from_millis(self.plan.time_ms));
        for step in self.plan.steps.iter().take_while(|_| !self.stop.is_cancelled()) {
            if self.perform(step).with_context(|| format!("fault {}", step.fault.name()))? != Effect::Skipped
            {
                self.await_health();
            }
            [false, true].into_iter().try_for_each(|is_mild| self.find_crashes(is_mild))?;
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
            let Some(episode) = Episode::all(&history).pop() else { return };
            if is_over || episode.healthy_after().is_some() {
                return eprintln!("{}", episode.cells().join("  "));
            }
        }
    }

    /// Mild faults need running hosts, so they share the lock `hosts` with the faults that stop one.
    fn lane(&self, began: Instant, is_mild: bool, hosts: &Mutex<()>) -> Result<()> {
        let lock_if = |needs: bool| needs.then(|| hosts.lock().expect("no panic while the lock is held"));
        let end = began + Duration::from_millis(self.plan.time_ms);
        for step in self.plan.steps.iter().filter(|step| step.fault.is_mild() == is_mild) {
            let due = (began + Duration::from_millis(step.at_ms)).max(Instant::now() + RESPITE);
            if due > end || !self.sleep_until(due) {
                break;
            }
            let _hosts = lock_if(is_mild || step.fault.stops_a_host());
            self.find_crashes(is_mild)?;
            self.perform(step).with_context(|| format!("fault {}", step.fault.name()))?;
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
                Outcome::Failed,
                Fact::Finished(format!("{} exited by itself", host.name)),
            );
        }
        Ok(())
    }

    fn perform(&self, step: &Step) -> Result<Effect> {
        let active = || self.active.lock().expect("no panic while the lock is held");
        let (began, lasts) = (self.history.now(), Duration::from_millis(step.for_ms));
        let Self { bed, history, .. } = *self;
        let mut injection = Injection {
            bed,
            history,
            random: Random(step.seed),
            lasts,
            notes: Vec::new(),
            judged: self.plan.is_in_turn().then_some(step.fault),
            judges_outages: self.plan.judges_outages(),
            stop: self.stop,
            victims: Victims::default(),
            is_held: false.into(),
        };
        active().push(step.fault);
        let effect = nemesis(step.fault)(&mut injection)?;
        active().retain(|fault| *fault != step.fault);
        ensure!(
            effect == Effect::Skipped || !injection.owes_hold(),
            "the fault has a diagnosis, but its nemesis has not held it"
        );
        let fact = Fact::Fault { name: step.fault.name(), detail: injection.notes.join(", "), effect };
        self.history.since(began, Outcome::Ok, fact);
        Ok(effect)
    }
}

fn nemesis(fault: Fault) -> fn(&mut Injection<'_>) -> Result<Effect> {
    match fault {
        Fault::PartitionMajority => partition::majority,
        Fault::PartitionMinority => partition::minority,
        Fault::PartitionBridge => partition::bridge,
        Fault::PartitionOneWay => partition::one_way,
        Fault::PartitionRing => partition::ring,
        Fault::PartitionLeader => partition::leader,
        Fault::PartitionClients => partition::clients,
        Fault::Kill => kill::inject,
        Fault::Pause => pause::inject,
        Fault::RestartStorm => restart_storm::inject,
        Fault::RollingRestart => rolling_restart::inject,
        Fault::ClockJump => clock::jump,
        Fault::ClockDrift => clock::drift,
        Fault::SlowDisk => slow_disk::inject,
        Fault::FullDisk => full_disk::inject,
        Fault::LostWrites => lost_writes::inject,
        Fault::Membership => membership::inject,
        Fault::Transfer => transfer::inject,
        Fault::ContainerdKilled => containerd_killed::inject,
        Fault::AgentKilled => agent_killed::inject,
        Fault::PacketLoss => packet_loss::inject,
        Fault::PacketDelay => packet_delay::inject,
        Fault::AddressChanged => address_changed::inject,
        Fault::NodeDeleted => node_deleted::inject,
        Fault::HostCutOff => host::cut_off,
        Fault::HostPowerCut => host::power_cut,
        Fault::HostLost => host::lost,
        Fault::FullVolumeDisk => full_disk::volumes,
        Fault::FullDestination => full_disk::destination,
        Fault::ServerLost => server_lost::inject,
        Fault::WitnessAhead => server_lost::after_a_write,
    }
}
