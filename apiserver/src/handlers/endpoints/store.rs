//! The report about the store of this server. Its cost grows with the number of resources, not of objects.

use crate::filters::metrics::memory::ProcessMemory;
use crate::handlers::history;
use crate::resources::clock;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::state::ApiServerState;
use crate::state::context::RequestContext;
use axum::body::Body;
use json_tree::json;
use schema::Tree;
use std::convert::Infallible;
use std::time::Duration;
use values::metrics::{Histogram, quantile};

const EVERY: Duration = Duration::from_secs(1);
/// Number of reports in one stream. The client then asks again, and its permission is checked again.
const REPORTS_MAX: u32 = 60;

pub(super) fn report(server: &ApiServerState) -> Tree {
    let store = &server.store;
    let view = store.view();
    let progress = store.progress();
    let raft_metrics = store.raft_metrics();
    let past = store.history();

    let election = |election: raft_store::raft_metrics::ObservedElection| {
        let time = history::time(i64::try_from(election.time.as_micros()).unwrap_or_default());
        json!({"time": time, "term": election.term, "leader": election.leader.to_string(), "cause": election.cause.as_str()})
    };

    let times = |times: &Histogram| json!({"count": times.get_sample_count(), "p50": quantile(times, 0.5), "p99": quantile(times, 0.99)});
    let lag = |(member, entries): &(u64, u64)| json!({"member": member.to_string(), "entries": entries});
    let memory = |memory: ProcessMemory| json!({"processBytes": memory.process_bytes, "hostBytes": memory.host_bytes, "isShort": memory.is_short()});

    json!({
        "time": clock::now(&server.env), "host": server.config.hostname, "version": server.config.version,
        "hasQuorum": server.in_contact(), "isLeader": store.term().is_some(), "isSound": store.is_sound(),
        "term": progress.term, "lastIndex": progress.last_index, "commitIndex": progress.commit_index,
        "appliedIndex": progress.applied_index, "lags": progress.lags.iter().map(lag).collect::<Tree>(),
        "elections": raft_metrics.elections().into_iter().map(election).collect::<Tree>(),
        "fsync": times(&raft_metrics.fsync), "replicate": times(&raft_metrics.replicate),
        "revision": view.revision().0, "hash": view.hash().to_string(), "objects": view.len(), "bytes": view.bytes(),
        "limitBytes": server.settings.load().memory_bytes_max, "logBytes": progress.log_bytes,
        "snapshotBytes": progress.snapshot_bytes, "freeBytes": store.free_bytes(), "memory": ProcessMemory::now().map(memory),
        "history": {"since": history::since(past.oldest()), "bytes": past.bytes(), "limitBytes": past.retention().bytes},
    })
}

/// The report every second, as Server-Sent Events.
pub(super) fn stream(context: &RequestContext) -> ApiResponse {
    let events = futures::stream::unfold((context.server.clone(), 0), async |(server, sent)| {
        if sent > 0 {
            server
                .stopping
                .run_until_cancelled(tokio::time::sleep(EVERY))
                .await
                .filter(|()| sent < REPORTS_MAX)?;
        }

        Some((
            Ok::<_, Infallible>(format!("data: {}\n\n", report(&server))),
            (server, sent + 1),
        ))
    });

    reply::stream(200, "text/event-stream", Body::from_stream(events), false)
}
