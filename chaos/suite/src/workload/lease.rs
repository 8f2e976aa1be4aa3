//! Leader election as in client-go: a candidate takes a Lease that it has seen unchanged for the duration of the lease.

use serde_json::json;

use crate::client::{WorkloadClient, revision};
use crate::cluster::WorkloadRequest;
use crate::history::{HistoryFact, RunMicros, SECOND};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/lease/leases";
const DURATION: RunMicros = 2 * SECOND;

pub async fn prepare(mut client: WorkloadClient) {
    client
        .create(LEASES, json!({"metadata": {"name": "leader"}}))
        .await;
}

pub async fn run(mut client: WorkloadClient, candidate: u64) {
    let path = format!("{LEASES}/leader");
    let identity = candidate.to_string();
    let mut known = 0;
    let mut known_since = 0;

    while client.goes_on(300).await {
        let read = client.drive(WorkloadRequest::get(&path)).await;

        if !read.is_ok() {
            continue;
        }

        let mut lease = read.body;

        if revision(&lease) != known {
            known = revision(&lease);
            known_since = read.ended;
        }

        if lease["spec"]["holderIdentity"] != *identity && read.ended < known_since + DURATION {
            continue;
        }

        // A candidate may hang between its decision and its write.
        if client.random.below(4) == 0 {
            client.goes_on(2_000).await;
        }

        lease["spec"]["holderIdentity"] = identity.as_str().into();
        lease["metadata"]["annotations"]["renewal"] = client.unique().to_string().into();
        let answer = client.send(WorkloadRequest::put(&path, lease)).await;

        client.record(
            &answer,
            HistoryFact::Leads {
                candidate,
                until: answer.began + DURATION,
            },
        );
    }
}
