//! The metrics of the store and of its replication.

use jiff::Timestamp;
use raft_store::Store;
use raft_store::raft_metrics::ElectionCause;
use values::metrics::Scrape;

pub(crate) fn write(store: &Store, memory_bytes_max: usize, now: Timestamp, out: &mut Scrape) {
    raft(store, out);
    let view = store.view();
    let oldest = store.history().oldest();
    let retention = store.history().retention();
    let reach = (now.as_microsecond() - oldest.time_us) / 1_000_000;

    out.gauge(
        "kontiki_store_revision",
        "Newest revision on this server.",
        view.revision().0,
    );

    out.gauge(
        "kontiki_store_oldest_revision",
        "Oldest revision from which a watch can start.",
        store.oldest().0,
    );

    out.gauge(
        "kontiki_store_history_seconds",
        "Time that the history of this server reaches back.",
        reach,
    );

    out.gauge(
        "kontiki_store_history_limit_seconds",
        "The setting history-age.",
        retention.age.as_secs(),
    );

    out.gauge(
        "kontiki_store_history_bytes",
        "Size of the history on the disk.",
        store.history().bytes(),
    );

    out.gauge(
        "kontiki_store_history_limit_bytes",
        "The setting history-size.",
        retention.bytes,
    );

    out.gauge(
        "kontiki_store_limit_bytes",
        "The setting memory-limit.",
        memory_bytes_max,
    );

    out.gauge(
        "kontiki_store_state_hash_mismatch",
        "Whether the state differs from the majority's.",
        u8::from(!store.is_sound()),
    );

    if let Some(free) = store.free_bytes() {
        out.gauge(
            "kontiki_store_disk_free_bytes",
            "Free space on the disk of the data directory.",
            free,
        );
    }

    let family = out.gauges("kontiki_store_objects", "Number of stored objects.");

    for resource in view.resources() {
        family.add(&[("resource", resource)], view.count(resource, None));
    }

    let help = "Size of the stored objects, as the memory limit counts it.";
    let family = out.gauges("kontiki_store_bytes", help);

    for resource in view.resources() {
        family.add(&[("resource", resource)], view.bytes_of(resource));
    }
}

fn raft(store: &Store, out: &mut Scrape) {
    let progress = store.progress();
    let raft_metrics = store.raft_metrics();
    let is_led = store.leader().is_some() && store.in_contact(std::time::Duration::from_secs(5));

    out.gauge(
        "kontiki_raft_is_leader",
        "Whether this server is the leader.",
        u8::from(store.term().is_some()),
    );

    out.gauge(
        "kontiki_raft_leader",
        "Whether this server has contact with a leader.",
        u8::from(is_led),
    );

    out.gauge("kontiki_raft_term", "Current term.", progress.term);

    out.gauge(
        "kontiki_raft_last_index",
        "Last entry in the log.",
        progress.last_index,
    );

    out.gauge(
        "kontiki_raft_commit_index",
        "Last entry that a quorum has.",
        progress.commit_index,
    );

    out.gauge(
        "kontiki_raft_applied_index",
        "Last entry in the state.",
        progress.applied_index,
    );

    let help = "On the leader, the entries that each other server lacks.";
    let family = out.gauges("kontiki_raft_lag_entries", help);

    for (member, entries) in progress.lags {
        family.add(&[("member", &member.to_string())], entries);
    }

    let help = "On the leader, the time since each other server has answered.";
    let family = out.gauges("kontiki_raft_lag_seconds", help);

    for (member, since) in store.answered() {
        let seconds = since.map_or(f64::INFINITY, |since| since.as_secs_f64());
        family.add(&[("member", &member.to_string())], seconds);
    }

    let help = "Number of leaders that this server has seen.";
    let family = out.counters("kontiki_raft_elections_total", help);

    for cause in ElectionCause::ALL {
        family.add(&[("cause", cause.as_str())], raft_metrics.elections_by(cause));
    }

    raft_metrics.registry.write(out);
}
