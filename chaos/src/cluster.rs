//! The computers of a run, and an operator that brings the members of the cluster to the wanted ones.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use raft_store::{MemberId, MemberInfo};
use tokio::time::sleep;

use crate::api::SimStore;
use crate::bugs::StoreBug;
use crate::computer::{self, SimComputer};
use crate::network::SimNetwork;
use crate::plan::{FaultTarget, SimPlan};
use crate::seed::RandomStream;
use crate::tally::{MEMBERS, TIMES};
use crate::trace::{TraceEvent, TraceRecorder};

/// Pause between two checks of the operator.
const LOOK_INTERVAL: Duration = Duration::from_millis(150);

/// Percentage of new members that request their admission themselves.
const ASK_PERCENT: u64 = 60;

/// Pause between two searches for a running store.
const RUNNING_INTERVAL: Duration = Duration::from_millis(10);

/// The computers. Clones share their state.
#[derive(Debug, Clone)]
pub struct SimCluster {
    computers: Arc<Vec<SimComputer>>,
    network: SimNetwork,
    recorder: TraceRecorder,
    seed: RandomStream,
    wanted: Arc<Mutex<DesiredMembers>>,
}

/// The wanted members of the cluster.
#[derive(Debug)]
struct DesiredMembers {
    /// The computer of each member, by member.
    members: BTreeMap<u64, usize>,
    /// The number of the next new member.
    next: u64,
    is_removed_first: bool,
}

impl SimCluster {
    /// Creates computers that are off.
    pub fn new(
        recorder: &TraceRecorder,
        plan: &Arc<SimPlan>,
        seed: &RandomStream,
        bug: Option<StoreBug>,
    ) -> Self {
        let network = SimNetwork::new(seed, plan.network_ms, recorder, bug);

        let computers = (0..plan.members)
            .map(|number| SimComputer::new(number, &network, recorder.clone(), plan.clone(), seed, bug));

        let computers: Arc<Vec<SimComputer>> = Arc::new(computers.collect());

        let members = computers
            .iter()
            .map(|computer| (computer.member(), computer.number()))
            .collect();

        let next = plan.members as u64 + 1;

        let wanted = Arc::new(Mutex::new(DesiredMembers {
            members,
            next,
            is_removed_first: false,
        }));

        Self {
            computers,
            network,
            recorder: recorder.clone(),
            seed: seed.clone(),
            wanted,
        }
    }

    /// Starts all computers and the operator.
    pub fn start(&self) {
        for computer in self.computers.iter() {
            tokio::spawn(computer.clone().run());
        }

        if self.computers.len() > 1 {
            tokio::spawn(self.clone().operate());
        }
    }

    pub fn computers(&self) -> &[SimComputer] {
        &self.computers
    }

    /// The computers that serve clients. A witness is the last computer.
    pub fn servers(&self) -> &[SimComputer] {
        &self.computers[..self.computers.partition_point(|computer| !computer.is_witness())]
    }

    pub fn network(&self) -> &SimNetwork {
        &self.network
    }

    /// The computers that a fault affects.
    pub fn targets(&self, of: FaultTarget) -> Vec<&SimComputer> {
        match of {
            FaultTarget::One(number) => self.computers.get(number).into_iter().collect(),
            FaultTarget::Leader => self
                .leader()
                .map(|(number, _)| &self.computers[number])
                .into_iter()
                .collect(),
            FaultTarget::All => self.computers.iter().collect(),
        }
    }

    /// The store that leads in the newest term, and the number of its computer.
    pub fn leader(&self) -> Option<(usize, SimStore)> {
        let running = self.computers.iter().filter_map(|computer| {
            let api = computer.running()?;
            Some((api.term()?, computer.number(), api))
        });

        running
            .max_by_key(|(term, ..)| *term)
            .map(|(_, number, api)| (number, api))
    }

    /// The newest term that has a leader.
    pub fn term(&self) -> Option<u64> {
        self.leader()?.1.term()
    }

    /// A running store: that of the given server, or of the next one that has a running store.
    pub async fn api(&self, from: usize) -> (usize, SimStore) {
        loop {
            for step in 0..self.servers().len() {
                let number = (from + step) % self.servers().len();

                if let Some(api) = self.computers[number].running() {
                    return (number, api);
                }
            }

            sleep(RUNNING_INTERVAL).await;
        }
    }

    /// Replaces a member by a new one with an empty disk, unless the cluster could not bear the loss of a disk now.
    pub fn replace(&self, number: usize, is_removed_first: bool) -> bool {
        // Every log contains all members: any next leader knows them, and the loss of one disk leaves a quorum.
        if !self.is_settled() {
            return false;
        }

        let mut wanted = self.wanted();
        let member = wanted.next;
        wanted.next += 1;
        wanted.is_removed_first = is_removed_first;
        let old = self.computers[number].member();
        wanted.members.remove(&old);
        wanted.members.insert(member, number);
        self.computers[number].replace(member);

        self.recorder.record(TraceEvent::DesiredMembers {
            members: wanted.members.keys().copied().collect(),
        });

        true
    }

    /// Removes a member from the cluster. It keeps its disk and continues to run.
    pub fn retire(&self, number: usize) -> Option<u64> {
        if !self.is_settled() {
            return None;
        }

        let member = self.computers[number].member();
        self.want(member, None);
        Some(member)
    }

    /// Adds a removed member again.
    pub fn enlist(&self, member: u64, number: usize) {
        // Its disk may have been replaced in the meantime.
        if self.computers[number].member() == member {
            self.want(member, Some(number));
        }
    }

    fn want(&self, member: u64, number: Option<usize>) {
        let mut wanted = self.wanted();

        match number {
            Some(number) => wanted.members.insert(member, number),
            None => wanted.members.remove(&member),
        };

        self.recorder.record(TraceEvent::DesiredMembers {
            members: wanted.members.keys().copied().collect(),
        });
    }

    /// Whether the cluster can bear the loss of a disk: its members are the wanted ones, and no log contains an
    /// incomplete change of the members, which would need an additional quorum.
    pub fn is_settled(&self) -> bool {
        let is_settled = |computer: &SimComputer| computer.running().is_some_and(|api| api.is_settled());
        self.is_complete() && self.computers.iter().all(is_settled)
    }

    /// Whether every computer runs and its member knows exactly the wanted members, all of them as voters.
    fn is_complete(&self) -> bool {
        let wanted: Vec<u64> = self.wanted().members.keys().copied().collect();

        wanted.len() == self.computers.len()
            && self.computers.iter().all(|computer| {
                let members = computer.running().map(|api| api.members()).unwrap_or_default();

                members.iter().all(|member| member.is_voter)
                    && members
                        .iter()
                        .map(|member| member.id.0)
                        .eq(wanted.iter().copied())
            })
    }

    /// Changes the members until they are the wanted ones, during the whole run.
    async fn operate(self) {
        let mut draw = self.seed.named("operator", 0);

        loop {
            sleep(LOOK_INTERVAL).await;

            let Some((leader, api)) = self.leader() else {
                continue;
            };

            let Some(change) = self.wanted().next_change(&api.members()) else {
                continue;
            };

            self.recorder.record(TraceEvent::Operator(format!("{change:?}")));
            let is_witness = matches!(change, MembershipStep::Admit(member) if self.is_witness(member));

            if is_witness && !api.raise_feature_level().await {
                continue;
            }

            let answer = match change {
                // A joining server requests its admission over the network.
                MembershipStep::Admit(member) if draw.percent(ASK_PERCENT) => {
                    let whom = self.computers[leader].member();

                    self.network
                        .ask_to_admit(member, computer::address(member), whom)
                        .await
                }
                MembershipStep::Admit(member) => {
                    api.admit(member, computer::address(member), is_witness).await
                }
                MembershipStep::Remove(member) => api.remove(member).await,
            };

            let what = match (change, answer) {
                (MembershipStep::Admit(_), Ok(())) => "admitted",
                (MembershipStep::Remove(_), Ok(())) => "removed",
                (MembershipStep::Admit(_), Err(_)) => "not admitted",
                (MembershipStep::Remove(_), Err(_)) => "not removed",
            };

            self.recorder.count(MEMBERS, what, TIMES);
            let answer = answer.err().unwrap_or("done");

            self.recorder
                .record(TraceEvent::Operator(format!("{change:?}: {answer}")));
        }
    }

    fn is_witness(&self, member: u64) -> bool {
        self.computers
            .iter()
            .any(|computer| computer.member() == member && computer.is_witness())
    }

    fn wanted(&self) -> MutexGuard<'_, DesiredMembers> {
        self.wanted.lock().expect("no panic while the lock is held")
    }
}

/// A step of the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MembershipStep {
    Admit(u64),
    Remove(u64),
}

impl DesiredMembers {
    fn next_change(&self, members: &[MemberInfo]) -> Option<MembershipStep> {
        let is_voter = |id| {
            members
                .iter()
                .any(|member| member.id == MemberId(id) && member.is_voter)
        };

        let missing = self
            .members
            .keys()
            .copied()
            .find(|id| !is_voter(*id))
            .map(MembershipStep::Admit);

        let others = members
            .iter()
            .map(|member| member.id.0)
            .find(|id| !self.members.contains_key(id));

        let others = others.map(MembershipStep::Remove);

        if self.is_removed_first {
            others.or(missing)
        } else {
            missing.or(others)
        }
    }
}
