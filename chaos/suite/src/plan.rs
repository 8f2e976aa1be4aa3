//! The plan of a run: its cluster, its workloads and its schedule of faults. A scenario and a seed determine it. Pure.

use ::tests::random::Random;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::bugs::ClusterBug;
use crate::workload::ChaosWorkload;

/// Longest time at the beginning without faults, in which the calm rate of operations is measured.
const CALM_MAX_MS: u64 = 60_000;
/// A fault is installed this often in each lane, unless the previous one is not healed yet.
const INTERVAL_MS: u64 = 9_000;
/// The same if faults stop hosts. An operation on volumes takes about ten seconds, and some have to complete.
const VOLUMES_INTERVAL_MS: u64 = 18_000;
/// The shortest duration of a fault.
const FOR_MIN_MS: u64 = 2_000;

/// The faults of other scenarios that `volumes` includes.
const ALSO_FOR_VOLUMES: [ClusterFault; 7] = [
    ClusterFault::PartitionLeader,
    ClusterFault::Kill,
    ClusterFault::Pause,
    ClusterFault::FullDisk,
    ClusterFault::LostWrites,
    ClusterFault::AgentKilled,
    ClusterFault::PacketLoss,
];

/// The faults that an application must not notice.
const FOR_RESTARTS: [ClusterFault; 3] = [
    ClusterFault::Kill,
    ClusterFault::RollingRestart,
    ClusterFault::AgentKilled,
];

/// The faults that last, and hit the host of an application.
const FOR_OUTAGES: [ClusterFault; 4] = [
    ClusterFault::AgentKilled,
    ClusterFault::HostCutOff,
    ClusterFault::HostPowerCut,
    ClusterFault::FullVolumeDisk,
];

/// The files of [`crate::nemesis`] describe the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum ClusterFault {
    PartitionMajority,
    PartitionMinority,
    PartitionBridge,
    PartitionOneWay,
    PartitionRing,
    PartitionLeader,
    PartitionClients,
    Kill,
    Pause,
    RestartStorm,
    RollingRestart,
    ClockJump,
    ClockDrift,
    SlowDisk,
    FullDisk,
    LostWrites,
    Rollback,
    Membership,
    Transfer,
    ContainerdKilled,
    AgentKilled,
    PacketLoss,
    PacketDelay,
    AddressChanged,
    NodeDeleted,
    HostCutOff,
    HostPowerCut,
    HostLost,
    FullVolumeDisk,
    FullDestination,
    ServerLost,
    WitnessAhead,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// All faults, except those that only `volumes` and `witness` have.
    Mixed,
    /// Partitions, packet loss and delay.
    Network,
    /// Killed, paused and restarted servers.
    Processes,
    /// Killed and restarted servers and agents, while clients use names, a Service and an Ingress.
    Restarts,
    /// Slow and full disks, power cuts, and disks that go back in time.
    Disks,
    /// Clocks that jump and drift.
    Clocks,
    /// Membership changes, leadership transfers and changed addresses.
    Members,
    /// Killed agents and container runtimes, and deleted Node objects.
    Nodes,
    /// Backups, moves and restores of volumes, while hosts are killed, cut off and lost, and disks are full.
    Volumes,
    /// Two servers and a witness lose their leader, also after a write that only it and the witness have.
    Witness,
    /// The faults of `network` and `processes`, which can also be installed on upstream.
    Control,
    /// Each fault in turn, until the status of every server names it. The time of the run is that before the first one.
    Status,
    /// Each fault of the host of an application in turn, until a notification names the application.
    Outages,
    /// No faults.
    Calm,
}

impl ClusterFault {
    pub fn name(self) -> String {
        self.to_possible_value()
            .expect("no variant is skipped")
            .get_name()
            .to_owned()
    }

    /// Faults run in two lanes at the same time. Mild ones leave all servers running and connected.
    pub fn is_mild(self) -> bool {
        matches!(
            self,
            Self::PartitionClients | Self::SlowDisk | Self::PacketLoss | Self::PacketDelay
        ) || matches!(self, Self::FullVolumeDisk | Self::FullDestination)
            || matches!(self.scenario(), Scenario::Clocks | Scenario::Nodes)
    }

    /// Whether it ends all processes of a host, which may be an agent. No mild fault runs at the same time.
    pub fn stops_a_host(self) -> bool {
        matches!(self, Self::HostPowerCut | Self::HostLost)
    }

    fn scenario(self) -> Scenario {
        match self {
            Self::Kill | Self::Pause | Self::RestartStorm | Self::RollingRestart => Scenario::Processes,
            Self::ClockJump | Self::ClockDrift => Scenario::Clocks,
            Self::SlowDisk | Self::FullDisk | Self::LostWrites | Self::Rollback => Scenario::Disks,
            Self::Membership | Self::Transfer | Self::AddressChanged => Scenario::Members,
            Self::ContainerdKilled | Self::AgentKilled | Self::NodeDeleted => Scenario::Nodes,
            Self::HostCutOff | Self::HostPowerCut | Self::HostLost => Scenario::Volumes,
            Self::FullVolumeDisk | Self::FullDestination => Scenario::Volumes,
            Self::ServerLost | Self::WitnessAhead => Scenario::Witness,
            _ => Scenario::Network,
        }
    }
}

impl Scenario {
    pub fn faults(self) -> Vec<ClusterFault> {
        let belongs = |fault: &ClusterFault| match (self, fault.scenario()) {
            (Self::Status | Self::Mixed, Self::Witness) => false,
            (Self::Status, _) => true,
            (Self::Outages, _) => FOR_OUTAGES.contains(fault),
            (Self::Restarts, _) => FOR_RESTARTS.contains(fault),
            (Self::Mixed, other) => other != Self::Volumes,
            (Self::Control, Self::Network | Self::Processes) => true,
            (Self::Volumes, _) if ALSO_FOR_VOLUMES.contains(fault) => true,
            (_, other) => self == other,
        };

        ClusterFault::value_variants()
            .iter()
            .copied()
            .filter(belongs)
            .collect()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledFault {
    /// The earliest time, counted from the beginning of the load.
    pub at_ms: u64,
    pub for_ms: u64,
    pub fault: ClusterFault,
    /// Selects the victims.
    pub seed: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChaosPlan {
    pub seed: u64,
    pub servers: u8,
    #[serde(default)]
    pub has_witness: bool,
    pub agents: u8,
    /// No fault is installed later. If the faults come in turn, none is installed earlier.
    pub time_ms: u64,
    pub workloads: Vec<ChaosWorkload>,
    pub bug: Option<ClusterBug>,
    pub steps: Vec<ScheduledFault>,
}

impl ChaosPlan {
    /// Whether the faults come one at a time, and last until the status or a notification names them.
    pub fn is_in_turn(&self) -> bool {
        self.workloads.contains(&ChaosWorkload::Status) || self.judges_outages()
    }

    pub fn judges_outages(&self) -> bool {
        self.workloads.contains(&ChaosWorkload::Outages)
    }
}

/// Schedules each fault once, in random order. The loss of a host comes last, because it moves the volume to another one.
pub fn in_turn(faults: &[ClusterFault], seed: u64) -> Vec<ScheduledFault> {
    let mut random = Random(seed);

    let step = |fault: &ClusterFault| ScheduledFault {
        at_ms: 0,
        for_ms: FOR_MIN_MS,
        fault: *fault,
        seed: random.draw(),
    };

    let mut steps: Vec<ScheduledFault> = faults.iter().map(step).collect();
    steps.sort_by_key(|step| (step.fault == ClusterFault::HostLost, step.seed));
    steps
}

/// Schedules the faults in rounds of random order, so that each is installed equally often.
pub fn schedule(faults: &[ClusterFault], time_ms: u64, seed: u64) -> Vec<ScheduledFault> {
    let mut random = Random(seed);
    let mut steps = Vec::new();

    let (mild, severe): (Vec<ClusterFault>, Vec<ClusterFault>) =
        faults.iter().partition(|fault| fault.is_mild());

    let interval_ms = if faults.iter().any(|fault| fault.stops_a_host()) {
        VOLUMES_INTERVAL_MS
    } else {
        INTERVAL_MS
    };

    for lane in [severe, mild].iter().filter(|lane| !lane.is_empty()) {
        let mut round = Vec::new();

        for slot_ms in (CALM_MAX_MS.min(time_ms / 10)..time_ms).step_by(interval_ms as usize) {
            if round.is_empty() {
                round.clone_from(lane);
            }

            let fault = round.swap_remove(random.below(round.len() as u64) as usize);

            // Some outlast the time limits of the servers, which are 5 and 8 seconds.
            let for_ms = FOR_MIN_MS
                + if random.below(6) == 0 {
                    random.below(12_000)
                } else {
                    random.below(3_000)
                };

            steps.push(ScheduledFault {
                at_ms: slot_ms + random.below(2_000),
                for_ms,
                fault,
                seed: random.draw(),
            });
        }
    }

    steps.sort_by_key(|step| step.at_ms);
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_an_hour_has_every_fault_ten_times() {
        let faults = Scenario::Mixed.faults();
        let steps = schedule(&faults, 1_800_000, 7);

        assert!(
            faults
                .iter()
                .all(|fault| steps.iter().filter(|step| step.fault == *fault).count() >= 10)
        );

        assert_eq!(steps, schedule(&faults, 1_800_000, 7));
        assert_ne!(steps, schedule(&faults, 1_800_000, 8));
    }

    #[test]
    fn the_status_is_judged_on_every_fault_once() {
        let steps = in_turn(&Scenario::Status.faults(), 7);
        let count = |fault: &ClusterFault| steps.iter().filter(|step| step.fault == *fault).count();
        let expected = |fault: &ClusterFault| usize::from(fault.scenario() != Scenario::Witness);

        assert!(
            ClusterFault::value_variants()
                .iter()
                .all(|fault| count(fault) == expected(fault))
        );

        assert_eq!(steps.last().map(|step| step.fault), Some(ClusterFault::HostLost));
    }
}
