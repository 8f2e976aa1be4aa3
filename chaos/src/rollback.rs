//! Members return with an earlier copy of their disks, before the other faults begin.
//!
//! Each story goes to the limit of the guarantee, and not beyond it: one member keeps every acknowledged write, and the other
//! voters answer a returning member until it has caught up. If its leader has kept running, they answer only once.

use std::time::Duration;

use raft_store::ReplicationState;
use tokio::time::{sleep, timeout};

use crate::client::SimWorld;
use crate::computer::DiskCopy;
use crate::network::NetworkFault;
use crate::plan::RollbackStory;
use crate::tally::{FAULTS, INSTALLED};
use crate::trace::TraceEvent;
use crate::witness::{cut, write_at};

/// How long a story may take, including the wait for the members to join.
const STORY_MAX: Duration = Duration::from_secs(40);

/// The time for one question and its answer, and for a write to the disk.
const ANSWER_TIME: Duration = Duration::from_millis(300);

/// How long members that must elect no leader are given to do it: a boot, the lease of the old leader and an election.
const ELECTION_TIME: Duration = Duration::from_millis(2_500);

const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The computers by their parts in a story, and the copies of their disks.
struct Scene<'a> {
    world: &'a SimWorld,
    leader: usize,
    /// The follower that has every write.
    follower: usize,
    /// The follower that some stories keep behind.
    third: usize,
    copies: Vec<DiskCopy>,
}

/// Plays a story until the members that went back have caught up.
pub async fn play(world: &SimWorld, story: RollbackStory) {
    let network = world.cluster.network();
    network.set_rough(false);

    let playing = async { Scene::prepare(world).await.play(story).await };

    if timeout(STORY_MAX, playing).await.is_err() {
        let what = format!("a member does not catch up after {story:?}");
        world.recorder.record(TraceEvent::Overdue(what));
    }

    network.set_rough(true);
}

impl<'a> Scene<'a> {
    async fn prepare(world: &'a SimWorld) -> Self {
        let cluster = &world.cluster;

        while !cluster.is_settled() {
            sleep(LOOK_INTERVAL).await;
        }

        // By then, all members are on every disk.
        sleep(LOOK_INTERVAL).await;
        let (leader, _) = cluster
            .leader()
            .expect("it has admitted the others, and no fault has happened");

        let count = cluster.computers().len();
        let step = world.seed.named("rollback", 1).pick(&[1, 2]);

        Self {
            world,
            leader,
            follower: (leader + step) % count,
            third: (leader + count - step) % count,
            copies: cluster
                .computers()
                .iter()
                .map(|computer| computer.copy_disk())
                .collect(),
        }
    }

    async fn play(&self, story: RollbackStory) {
        let network = self.world.cluster.network();
        let partition = self.write_later_history(story).await;

        let victims = match story {
            RollbackStory::Leader => vec![self.leader],
            RollbackStory::BothFollowers => vec![self.follower, self.third],
            RollbackStory::LeaderAndFollower => vec![self.leader, self.third],
            _ => vec![self.follower],
        };

        self.roll_back(&victims, story);

        match story {
            RollbackStory::LeaderLost | RollbackStory::LeaderLostAndRestart => self.lose_leader(story).await,
            RollbackStory::OthersRestart => self.restart_others().await,
            // The old leader must not hear of the election from the member that forgets it.
            RollbackStory::ElectionForgotten => network.mend(partition.to_follower),
            _ => {}
        }

        // A member of a majority that went back has to reach both others.
        if victims.len() > 1 {
            network.mend(partition.to_third);
        }

        for victim in &victims {
            self.world.cluster.computers()[*victim].switch_on();
        }

        for victim in &victims {
            self.wait_until_replicating(*victim).await;
        }

        network.mend(partition.to_third);
        let (_, revision) = write_at(self.world, 0).await;

        for victim in victims {
            let api = self.world.cluster.computers()[victim].booted().await;
            let caught_up = api.store().at_least(raft_store::Revision(revision)).await;
            caught_up.expect("no fault stops it");
        }
    }

    /// Writes what the copies lack, and returns the connections of the leader that are still cut.
    async fn write_later_history(&self, story: RollbackStory) -> LeaderPartition {
        let network = self.world.cluster.network();

        let (from_follower, from_third) = match story {
            RollbackStory::Follower | RollbackStory::Leader | RollbackStory::BothFollowers => (false, false),
            RollbackStory::ElectionForgotten => (true, true),
            _ => (false, true),
        };

        let cut_from = |other, is_cut: bool| {
            let faults = if is_cut {
                cut(self.leader, other).into()
            } else {
                Vec::new()
            };
            network.spoil(faults)
        };

        let partition = LeaderPartition {
            to_follower: cut_from(self.follower, from_follower),
            to_third: cut_from(self.third, from_third),
        };

        let writer = if from_follower {
            self.other_server()
        } else {
            self.leader
        };
        let (api, _) = write_at(self.world, writer).await;

        // With some limits, this removes the entries that the copies lack from the log.
        if self.world.seed.named("rollback", 2).percent(30) {
            api.store().snapshot().await.expect("no fault stops it");
        }

        partition
    }

    fn roll_back(&self, victims: &[usize], story: RollbackStory) {
        for &computer in victims {
            self.world.cluster.computers()[computer].roll_back(&self.copies[computer]);
            self.world.recorder.record(TraceEvent::RolledBack { computer });
        }

        self.world.recorder.count(FAULTS, story.name(), INSTALLED);
    }

    /// The leader answers once, and is cut off before it has sent an entry. The other two lack an acknowledged write.
    async fn lose_leader(&self, story: RollbackStory) {
        let network = self.world.cluster.network();
        let victim = &self.world.cluster.computers()[self.follower];
        let starving = network.spoil(vec![NetworkFault::NoEntries { to: self.follower }]);

        victim.switch_on();
        victim.booted().await;
        sleep(ANSWER_TIME).await;

        let silence = network.spoil(cut(self.leader, self.follower).into());
        network.mend(starving);

        if story == RollbackStory::LeaderLostAndRestart {
            victim.disk().cut(0);
        }

        // The checks of the trace decide whether a write may succeed.
        let _ = timeout(ELECTION_TIME, write_at(self.world, self.other_server())).await;
        network.mend(silence);
    }

    /// After a power cut, the leader does not know that its last entries are committed.
    async fn restart_others(&self) {
        let computers = self.world.cluster.computers();

        for other in [self.leader, self.third] {
            computers[other].disk().cut(0);
        }

        for other in [self.leader, self.third] {
            computers[other].booted().await;
        }
    }

    async fn wait_until_replicating(&self, computer: usize) {
        let api = self.world.cluster.computers()[computer].booted().await;

        while api.store().replication() != ReplicationState::Replicating {
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// A server that did not lead when the copies were made. A witness is the last computer.
    fn other_server(&self) -> usize {
        self.follower.min(self.third)
    }
}

/// The numbers under which the network knows the faults between the leader and each follower.
struct LeaderPartition {
    to_follower: u64,
    to_third: u64,
}
