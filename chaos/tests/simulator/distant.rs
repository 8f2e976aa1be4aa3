//! Members that are far from each other.

use std::sync::Arc;
use std::time::Duration;

use chaos::cluster::SimCluster;
use chaos::network::NetworkFault;
use chaos::plan::SimPlan;
use chaos::seed::RandomStream;
use chaos::trace::TraceRecorder;
use chaos::types::{RESOURCES, SimRequest, SimResponse};
use chaos::{sim, workload};
use tokio::time::sleep;

/// Longer than the lease of a leader, and than an election.
const IDLE: Duration = Duration::from_secs(5);

/// The leader dropped each answer to a heartbeat that took more than 100 ms. It then lost its lease and refused all writes, while
/// the followers heard it and elected no other.
#[test]
fn a_cluster_works_with_round_trips_of_120_to_240_ms() {
    let ((), panics) = sim::simulate(1, async {
        let seed = RandomStream::new(1);
        let recorder = TraceRecorder::begin();

        let plan = Arc::new(SimPlan {
            members: 3,
            network_ms: 0,
            faults: Vec::new(),
            ..SimPlan::of(&seed)
        });

        let cluster = SimCluster::new(&recorder, &plan, &seed, None);
        cluster.start();
        sleep(IDLE).await;
        assert!(cluster.is_settled());
        let term = cluster.term();

        cluster.network().spoil(
            (0..3)
                .map(|computer| NetworkFault::Slow {
                    computer,
                    delay_ms: 120,
                })
                .collect(),
        );

        let mut draw = seed.named("writes", 0);

        for (call, computer) in (1..).zip(cluster.computers()) {
            sleep(IDLE).await;
            let api = computer.running().expect("no fault stops it");

            let written = api
                .call(
                    call,
                    &SimRequest::Write(workload::plain_write(&mut draw, call)),
                    IDLE,
                )
                .await;

            assert!(matches!(written, SimResponse::Applied { .. }), "{written:?}");
            let listed = api.call(call, &SimRequest::List(RESOURCES[0]), IDLE).await;
            assert!(matches!(listed, SimResponse::Listed { .. }), "{listed:?}");
        }

        assert_eq!(cluster.term(), term);
        cluster.network().dismantle();
    });

    assert_eq!(panics, Vec::<String>::new());
}
