//! Two servers and a witness: the loss of a server as the only fault, and the counts that show what the witness did.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::api::SimStore;
use crate::client::{SimClient, SimWorld};
use crate::network::NetworkFault;
use crate::plan::{ServerLoss, SimPlan};
use crate::tally::{SimTally, TIMES, WITNESSES};
use crate::trace::{TimedEvent, TraceEvent};
use crate::types::{SimRequest, SimResponse};
use crate::workload;

/// How long the members may take to join, and the leader to accept a write.
const READY_MAX: Duration = Duration::from_secs(30);

/// How long a server stays lost if the others do not recover.
const LOST_MAX: Duration = Duration::from_secs(6);

/// How long a write may take before the next one is tried. One that went to the lost leader has no answer for seconds.
const ATTEMPT_MAX: Duration = Duration::from_millis(250);

const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The client that writes before and after the loss.
const PROBE: u64 = 98;

/// Loses a server until the other one leads and has acknowledged a write.
pub async fn lose_server(world: &SimWorld, loss: ServerLoss) {
    let cluster = &world.cluster;
    let network = world.cluster.network();
    network.set_rough(false);

    let Ok((lost, partition)) = timeout(READY_MAX, prepare(world, loss)).await else {
        return world.recorder.record(TraceEvent::Overdue(
            "the cluster does not work without a fault".into(),
        ));
    };

    let others = (0..cluster.computers().len()).filter(|other| *other != lost);

    // The computer boots again, but nothing reaches it.
    let silence = network.spoil(others.flat_map(|other| cut(lost, other)).collect());
    cluster.computers()[lost].disk().cut(0);
    world.recorder.record(TraceEvent::ServerLost { computer: lost });
    let survivor = 1 - lost;

    let recovered = async {
        let api = write_at(world, survivor).await.0;

        while api.term().is_none() {
            sleep(LOOK_INTERVAL).await;
        }
    };

    // The check of the trace decides whether that was in time.
    let _ = timeout(LOST_MAX, recovered).await;

    partition
        .into_iter()
        .chain([silence])
        .for_each(|number| network.mend(number));

    network.set_rough(true);
}

/// Returns the server to lose, and the partition that keeps the other one behind.
async fn prepare(world: &SimWorld, loss: ServerLoss) -> (usize, Option<u64>) {
    let cluster = &world.cluster;

    let leader = loop {
        sleep(LOOK_INTERVAL).await;

        match cluster.leader() {
            Some((leader, _)) if cluster.is_settled() && leader < cluster.servers().len() => break leader,
            _ => {}
        }
    };

    let follower = 1 - leader;

    match loss {
        ServerLoss::Follower => return (follower, None),
        ServerLoss::Leader => return (leader, None),
        ServerLoss::LeaderAhead | ServerLoss::LeaderFarAhead => {}
    }

    let partition = cluster.network().spoil(cut(leader, follower).into());
    let (api, revision) = write_at(world, leader).await;

    if loss == ServerLoss::LeaderFarAhead {
        let witness = cluster.computers()[cluster.servers().len()].booted().await;

        witness
            .store()
            .at_least(raft_store::Revision(revision))
            .await
            .expect("no fault stops it");

        sleep(LOOK_INTERVAL).await;
        witness.store().snapshot().await.expect("no fault stops it");
    }

    let behind = cluster.computers()[follower].booted().await;

    if behind.store().progress().last_index < api.store().progress().commit_index {
        world
            .recorder
            .count(WITNESSES, "had the only copy of a write", TIMES);
    }

    (leader, Some(partition))
}

/// Writes through a server until a write is acknowledged. Returns the store and the revision.
pub(crate) async fn write_at(world: &SimWorld, server: usize) -> (SimStore, u64) {
    let mut client = SimClient::new(world, PROBE);
    let mut draw = world.seed.named("probe", server as u64);
    client.go(server);

    loop {
        let api = world.cluster.computers()[server].booted().await;
        let call = world.next_call();
        let write = SimRequest::Write(workload::plain_write(&mut draw, call));

        if let SimResponse::Applied { last, .. } = client.call_on(&api, call, &write, ATTEMPT_MAX).await {
            return (api, last);
        }

        sleep(LOOK_INTERVAL).await;
    }
}

/// Cuts both directions without an error.
pub(crate) fn cut(one: usize, other: usize) -> [NetworkFault; 2] {
    [(one, other), (other, one)].map(|(from, to)| NetworkFault::Cut {
        from,
        to,
        is_silent: true,
    })
}

/// Counts the elections of a run with a witness.
pub fn count(trace: &[TimedEvent], plan: &SimPlan, tally: &mut SimTally) {
    let Some(witness) = plan.witness() else { return };
    let mut add = |row| tally.add(WITNESSES, row, TIMES, 1);
    add("runs");
    let mut newest = None;
    let mut heir = None;

    for timed in trace {
        match timed.event {
            TraceEvent::Transfers { from, to } if from == witness => heir = Some(to),
            TraceEvent::Leads { computer, term } => {
                add(if computer == witness {
                    "began to lead"
                } else {
                    "a server began to lead"
                });

                if heir.take() == Some(computer) && newest == Some((witness, term - 1)) {
                    add("led and handed over");
                }

                newest = Some((computer, term));
            }
            _ => {}
        }
    }
}
