//! The metrics of the store and of its replication.

use jiff::Timestamp;
use raft_store::Store;
use raft_store::raft_metrics::ElectionCause;
use values::metrics::{MetricsPage, label};

pub(crate) fn write(store: &Store, memory_bytes_max: usize, now: Timestamp, out: &mut MetricsPage) {
    raft(store, out);
    let view = store.view();
    let oldest = store.history().oldest();
    let retention = store.history().retention();
    let reach = (now.as_microsecond() - oldest.time_us) / 1_000_000;

    out.gauge(
        "kontiki_store_revision",
        "Newest revision on this server.",
        view.revision(),
    );

    out.gauge(
        "kontiki_store_oldest_revision",
        "Oldest revision from which a watch can start.",
        store.oldest(),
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

    out.family("kontiki_store_objects", "gauge", "Number of stored objects.");

    view.resources().for_each(|name| {
        out.sample(
            "kontiki_store_objects",
            &label("resource", name),
            view.count(name, None),
        )
    });

    out.family(
        "kontiki_store_bytes",
        "gauge",
        "Size of the stored objects, as the memory limit counts it.",
    );

    view.resources().for_each(|name| {
        out.sample(
            "kontiki_store_bytes",
            &label("resource", name),
            view.bytes_of(name),
        )
    });
}

fn raft(store: &Store, out: &mut MetricsPage) {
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

    out.family(
        "kontiki_raft_lag_entries",
        "gauge",
        "On the leader, the entries that each other server lacks.",
    );

    for (member, entries) in progress.lags {
        out.sample(
            "kontiki_raft_lag_entries",
            &format!("member=\"{member}\""),
            entries,
        );
    }

    out.family(
        "kontiki_raft_lag_seconds",
        "gauge",
        "On the leader, the time since each other server has answered.",
    );

    for (member, since) in store.answered() {
        let seconds = since.map_or("+Inf".to_owned(), |since| since.as_secs_f64().to_string());

        out.sample(
            "kontiki_raft_lag_seconds",
            &format!("member=\"{member}\""),
            seconds,
        );
    }

    out.family(
        "kontiki_raft_elections_total",
        "counter",
        "Number of leaders that this server has seen.",
    );

    for cause in ElectionCause::ALL {
        out.sample(
            "kontiki_raft_elections_total",
            &label("cause", cause.as_str()),
            raft_metrics.elections_by(cause),
        );
    }

    for (word, histogram, help) in [
        (
            "fsync",
            &raft_metrics.fsync,
            "Time to write and sync a group of log entries.",
        ),
        (
            "append",
            &raft_metrics.append,
            "Time until an entry is durable on this server.",
        ),
        (
            "replicate",
            &raft_metrics.replicate,
            "Time from a proposal until the leader has applied it.",
        ),
    ] {
        let name = format!("kontiki_raft_{word}_duration_seconds");
        out.family(&name, "histogram", help);
        histogram.write(&name, "", out);
    }
}
