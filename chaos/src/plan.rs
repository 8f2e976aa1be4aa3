//! Derives a run from its seed: its length, its members and clients, small limits, and the faults. Pure.

use std::time::Duration;

use raft_store::StoreLimits;

use crate::bugs::StoreBug;
use crate::seed::RandomStream;

/// Number of members of a cluster with more than one.
pub const MEMBERS: usize = 3;

/// Percentage of seeds with a single member.
const SOLE_PERCENT: u64 = 15;

/// Percentage of the other seeds in which one member is a witness.
const WITNESS_PERCENT: u64 = 30;

/// Percentage of the seeds with a witness that begin with the loss of a server.
const LOSS_PERCENT: u64 = 50;

/// Percentage of the other seeds with several members that begin with a rollback.
const ROLLBACK_PERCENT: u64 = 15;

/// The length of the other faults after a rollback, so that such a run takes no longer than the others.
const STORM_AFTER_ROLLBACK_MS: u64 = 1_000;

/// The members that return with an earlier copy of their disks, and what happens meanwhile. A follower may be the witness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RollbackStory {
    Follower,
    Leader,
    BothFollowers,
    /// Only the other follower keeps the writes.
    LeaderAndFollower,
    /// A follower forgets a write that only it and the leader have. The leader answers it once, and is then cut off.
    LeaderLost,
    /// The same, and the follower restarts without the leader.
    LeaderLostAndRestart,
    /// A follower forgets such a write while all members are off.
    OthersRestart,
    /// A member forgets an election, of which the old leader has not heard.
    ElectionForgotten,
}

impl RollbackStory {
    pub const ALL: [Self; 8] = [
        Self::Follower,
        Self::Leader,
        Self::BothFollowers,
        Self::LeaderAndFollower,
        Self::LeaderLost,
        Self::LeaderLostAndRestart,
        Self::OthersRestart,
        Self::ElectionForgotten,
    ];

    /// The name under which it is counted.
    pub fn name(self) -> &'static str {
        match self {
            Self::Follower => "rollback: a follower",
            Self::Leader => "rollback: the leader",
            Self::BothFollowers => "rollback: both followers",
            Self::LeaderAndFollower => "rollback: leader and follower",
            Self::LeaderLost => "rollback: leader lost",
            Self::LeaderLostAndRestart => "rollback: leader lost, restart",
            Self::OthersRestart => "rollback: others restart",
            Self::ElectionForgotten => "rollback: election forgotten",
        }
    }
}

/// The server that a cluster with a witness loses before the other faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerLoss {
    Follower,
    Leader,
    /// The leader, after a write that only it and the witness have.
    LeaderAhead,
    /// The same, after the witness has replaced that part of its log with a snapshot.
    LeaderFarAhead,
}

/// The computers that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultTarget {
    /// The computer of this number, from 0.
    One(usize),
    /// The leader at the time of the fault.
    Leader,
    All,
}

/// The shape of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionShape {
    /// One computer neither sends nor receives.
    Alone(FaultTarget),
    /// One computer does not receive.
    Deaf(FaultTarget),
    /// One computer does not send.
    Mute(FaultTarget),
    /// Only messages from and to this computer arrive.
    Bridge(FaultTarget),
    /// Messages from one computer to one other do not arrive.
    OneWay { from: usize, to: usize },
    /// No message arrives.
    Islands,
}

/// A fault that the nemesis injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimFault {
    /// Cuts the power. Of the operations that are written but not synced, `torn` survive.
    Cut { of: FaultTarget, torn: usize },
    /// Cuts the power in the middle of the next commit, of which `torn` operations survive.
    CutInCommit { of: FaultTarget, torn: usize },
    /// Fills the disk.
    Fill { of: FaultTarget, for_ms: u64 },
    /// Fails a commit between its write and its sync.
    InputOutput { of: FaultTarget },
    /// Makes each commit take `pause_ms`.
    Slow {
        of: FaultTarget,
        pause_ms: u64,
        for_ms: u64,
    },
    /// Stops the store and starts it again.
    Restart { of: FaultTarget },
    /// Sets the clock forward or back.
    ClockJump { of: FaultTarget, by_ms: i64 },
    /// Cuts connections between computers.
    Partition {
        shape: PartitionShape,
        /// Whether the sender gets no error.
        is_silent: bool,
        for_ms: u64,
    },
    /// Loses some of the messages.
    Lose { percent: u64, for_ms: u64 },
    /// Delivers some of the messages twice.
    Double { percent: u64, for_ms: u64 },
    /// Delays the messages from and to one computer by up to `delay_ms`.
    SlowLink {
        of: FaultTarget,
        delay_ms: u64,
        for_ms: u64,
    },
    /// Transfers leadership to another member.
    Transfer,
    /// Removes a member with its disk permanently and adds a new member in its place.
    Replace {
        of: FaultTarget,
        /// Whether the old member is removed before the new one is added.
        is_removed_first: bool,
    },
    /// Removes a member and adds it again later, with the same disk.
    Retire { of: FaultTarget, for_ms: u64 },
}

impl SimFault {
    /// The name under which it is counted.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Cut {
                of: FaultTarget::All, ..
            } => "power of all",
            Self::Cut { .. } => "power",
            Self::CutInCommit { .. } => "power, in a commit",
            Self::Fill { .. } => "disk full",
            Self::InputOutput { .. } => "disk error",
            Self::Slow { .. } => "disk slow",
            Self::Restart { .. } => "restart",
            Self::ClockJump { by_ms, .. } if *by_ms < 0 => "clock set back",
            Self::ClockJump { .. } => "clock set forward",
            Self::Partition { shape, .. } => match shape {
                PartitionShape::Alone(_) => "partition: one alone",
                PartitionShape::Deaf(_) => "partition: one deaf",
                PartitionShape::Mute(_) => "partition: one mute",
                PartitionShape::Bridge(_) => "partition: a bridge",
                PartitionShape::OneWay { .. } => "partition: one way",
                PartitionShape::Islands => "partition: islands",
            },
            Self::Lose { .. } => "messages lost",
            Self::Double { .. } => "messages twice",
            Self::SlowLink { .. } => "messages slow",
            Self::Transfer => "leadership handed over",
            Self::Replace {
                is_removed_first: true,
                ..
            } => "disk lost, old member first",
            Self::Replace { .. } => "disk lost, new member first",
            Self::Retire { .. } => "member retired",
        }
    }
}

/// The plan of a run.
#[derive(Debug, Clone)]
pub struct SimPlan {
    /// Number of computers, each with one member.
    pub members: usize,
    /// Whether the last computer is a witness.
    pub has_witness: bool,
    /// The loss of a server with which the run begins.
    pub loss: Option<ServerLoss>,
    /// The rollback with which the run begins.
    pub rollback: Option<RollbackStory>,
    pub clients: u64,
    /// Longest pause of a client between two calls.
    pub think_ms: u64,
    /// Number of watchers besides one for each resource.
    pub watchers: u64,
    /// How long faults are injected.
    pub storm_ms: u64,
    /// Duration of a commit without a fault.
    pub disk_ms: u64,
    /// Longest transmission time of a message without a fault.
    pub network_ms: u64,
    /// Limits that are small enough for the run to reach them.
    pub limits: StoreLimits,
    /// The faults with their times, in order.
    pub faults: Vec<(u64, SimFault)>,
    /// When the feature level is raised from 0 to the highest one, if it is.
    pub raise_ms: Option<u64>,
}

impl SimPlan {
    /// Derives the plan of a run. With a deliberate bug, it has a witness only if the bug needs one.
    pub fn for_run(seed: &RandomStream, bug: Option<StoreBug>) -> Self {
        let plan = Self::of(seed);
        let mut draw = seed.named("witness", 0);

        match bug {
            Some(bug) if bug.needs_witness() => Self {
                members: MEMBERS,
                has_witness: true,
                loss: Some(ServerLoss::LeaderAhead),
                ..plan
            },
            None if plan.members == MEMBERS && draw.percent(WITNESS_PERCENT) => {
                let loss = draw.pick(&[
                    ServerLoss::Follower,
                    ServerLoss::Leader,
                    ServerLoss::LeaderAhead,
                    ServerLoss::LeaderFarAhead,
                ]);

                Self {
                    has_witness: true,
                    loss: draw.percent(LOSS_PERCENT).then_some(loss),
                    ..plan
                }
            }
            _ => plan,
        }
    }

    /// Lets some runs begin with a rollback. With a deliberate bug, a run has one only if the bug needs it.
    #[must_use]
    pub fn with_rollback(mut self, seed: &RandomStream, bug: Option<StoreBug>) -> Self {
        let mut draw = seed.named("rollback", 0);
        let is_possible = self.members == MEMBERS && self.loss.is_none();

        let story = match bug {
            Some(StoreBug::ReversionUnguarded) => RollbackStory::LeaderLost,
            None if is_possible && draw.percent(ROLLBACK_PERCENT) => draw.pick(&RollbackStory::ALL),
            _ => return self,
        };

        for (at_ms, _) in &mut self.faults {
            *at_ms = *at_ms * STORM_AFTER_ROLLBACK_MS / self.storm_ms;
        }

        Self {
            members: MEMBERS,
            rollback: Some(story),
            storm_ms: STORM_AFTER_ROLLBACK_MS,
            ..self
        }
    }

    /// The computer of the witness.
    pub fn witness(&self) -> Option<usize> {
        self.has_witness.then(|| self.members - 1)
    }

    /// Derives the plan of a seed, with servers only.
    pub fn of(seed: &RandomStream) -> Self {
        let mut draw = seed.named("plan", 0);
        let members = if draw.percent(SOLE_PERCENT) { 1 } else { MEMBERS };

        // Clients with short pauses conflict more often in less time; long pauses leave time for slow processes.
        let (think_ms, storm_ms) = draw.pick(&[(20, 1_500), (60, 2_500), (150, 5_000)]);

        // An election takes a second, so a run with several members must be longer to contain more than one event.
        let longer_ms = if members == 1 { 0 } else { 1_500 };
        let storm_ms = storm_ms + longer_ms + draw.within(0..=1_500);
        let many = draw.within(1..=if members == 1 { 5 } else { 7 });

        let mut faults: Vec<(u64, SimFault)> = (0..many)
            .map(|_| (draw.within(50..=storm_ms), fault(&mut draw, members)))
            .collect();

        faults.sort_by_key(|(at_ms, _)| *at_ms);
        let mut raise = seed.named("raise", 0);

        Self {
            members,
            has_witness: false,
            loss: None,
            rollback: None,
            clients: draw.within(2..=4),
            think_ms,
            watchers: draw.within(1..=4),
            storm_ms,
            disk_ms: draw.pick(&[0, 0, 1, 4]),
            network_ms: draw.pick(&[1, 1, 3, 20]),
            limits: limits(&mut draw),
            faults,
            raise_ms: raise.percent(70).then(|| raise.within(0..=storm_ms / 2)),
        }
    }
}

fn fault(draw: &mut RandomStream, members: usize) -> SimFault {
    if members > 1 && draw.percent(55) {
        return fault_between(draw, members);
    }

    let of = target(draw, members);

    match draw.within(0..=12) {
        0 | 1 => {
            let of = if draw.percent(25) { FaultTarget::All } else { of };

            SimFault::Cut {
                of,
                torn: index(draw.within(0..=3)),
            }
        }
        2..=4 => SimFault::CutInCommit {
            of,
            torn: index(draw.within(0..=6)),
        },
        5 | 6 => SimFault::Fill {
            of,
            for_ms: draw.within(1..=3_000),
        },
        7 | 8 => SimFault::InputOutput { of },
        9 | 10 => SimFault::Slow {
            of,
            pause_ms: draw.within(5..=400),
            for_ms: draw.within(100..=2_000),
        },
        11 => SimFault::Restart { of },
        _ => {
            let by_ms = i64::try_from(draw.within(0..=3_600_000)).expect("an hour");

            SimFault::ClockJump {
                of,
                by_ms: if draw.percent(50) { by_ms } else { -by_ms },
            }
        }
    }
}

/// A fault that needs more than one member.
fn fault_between(draw: &mut RandomStream, members: usize) -> SimFault {
    let of = target(draw, members);
    let for_ms = draw.within(50..=4_000);

    match draw.within(0..=15) {
        0..=5 => SimFault::Partition {
            shape: shape(draw, members),
            is_silent: draw.percent(50),
            for_ms,
        },
        6 | 7 => SimFault::Lose {
            percent: draw.within(5..=60),
            for_ms,
        },
        8 => SimFault::Double {
            percent: draw.within(10..=80),
            for_ms,
        },
        9 => SimFault::SlowLink {
            of,
            delay_ms: draw.within(10..=800),
            for_ms,
        },
        10 | 11 => SimFault::Transfer,
        12 | 13 => SimFault::Replace {
            of,
            is_removed_first: draw.percent(50),
        },
        _ => SimFault::Retire { of, for_ms },
    }
}

fn shape(draw: &mut RandomStream, members: usize) -> PartitionShape {
    let of = target(draw, members);

    match draw.within(0..=7) {
        0..=2 => PartitionShape::Alone(of),
        3 => PartitionShape::Deaf(of),
        4 => PartitionShape::Mute(of),
        5 => PartitionShape::Bridge(of),
        6 => {
            let from = one(draw, members);
            let step = index(draw.within(1..=members as u64 - 1));

            PartitionShape::OneWay {
                from,
                to: (from + step) % members,
            }
        }
        _ => PartitionShape::Islands,
    }
}

fn target(draw: &mut RandomStream, members: usize) -> FaultTarget {
    if members > 1 && draw.percent(40) {
        FaultTarget::Leader
    } else {
        FaultTarget::One(one(draw, members))
    }
}

fn one(draw: &mut RandomStream, members: usize) -> usize {
    index(draw.within(0..=members as u64 - 1))
}

fn limits(draw: &mut RandomStream) -> StoreLimits {
    StoreLimits {
        history_bytes_max: 1 << 20,
        history_changes_max: index(draw.pick(&[30, 100, 1_000, 10_000])),
        history_age_max: Duration::from_secs(draw.pick(&[60, 600])),
        log_bytes_max: index(draw.pick(&[2_000, 20_000, 1_000_000])),
        snapshot_pause: Duration::ZERO,
        log_keep_bytes: 1 << 20,
        log_keep_entries: index(draw.pick(&[0, 5, 2_000])),
        log_held_bytes_max: index(draw.pick(&[0, 0, 4_000, 1 << 20])),
    }
}

fn index(number: u64) -> usize {
    usize::try_from(number).expect("drawn from a small range")
}
