//! The metrics of the backups of volumes. They come from the status of the volumes, so all servers report the same.

use api_objects::volume_backups::CompletedBackup;
use values::metrics::{MetricsPage, label};

use super::{coverage, repository};
use crate::inventory::{BuiltInVolume, DecryptingView};

/// The name of a gauge after its prefix, its help, and its value for the last backup.
type BackupGauge = (&'static str, &'static str, fn(&CompletedBackup) -> f64);

const PREFIX: &str = "kontiki_volume_backup";

const OF_LAST: [BackupGauge; 2] = [
    (
        "last_success_timestamp_seconds",
        "Time of the last backup of a volume; 0 without one.",
        |last| last.time.as_second() as f64,
    ),
    (
        "pause_seconds",
        "Time for which the last backup has paused the pods.",
        |last| last.pause_ms as f64 / 1e3,
    ),
];

/// Adds the volumes that the schedule backs up to a page.
pub fn write_metrics(state: &DecryptingView, out: &mut MetricsPage) {
    if repository::destination(state).is_none() {
        return;
    }

    let setting = coverage::setting(state);

    let row = |volume: BuiltInVolume| {
        let labels = [
            label("namespace", &volume.namespace),
            label("persistentvolumeclaim", &volume.claim),
        ];

        Some((
            labels.join(","),
            coverage::interval_for(state, &volume, &setting)?,
            volume.status(),
        ))
    };

    let rows: Vec<_> = BuiltInVolume::all(state).filter_map(row).collect();

    let mut gauge = |name: &str, help: &str, values: Vec<f64>| {
        let name = format!("{PREFIX}_{name}");
        out.family(&name, "gauge", help);

        for ((labels, ..), value) in rows.iter().zip(values) {
            out.sample(&name, labels, value);
        }
    };

    for (name, help, value) in OF_LAST {
        gauge(
            name,
            help,
            rows.iter()
                .map(|(.., status)| status.last.as_ref().map_or(0.0, value))
                .collect(),
        );
    }

    let intervals = rows.iter().map(|(_, interval, _)| interval.as_secs_f64());

    gauge(
        "interval_seconds",
        "Time between two backups of a volume.",
        intervals.collect(),
    );

    let failing = rows
        .iter()
        .map(|(.., status)| f64::from(status.failure.is_some()));

    gauge(
        "failing",
        "Whether the last attempt to back up a volume has failed.",
        failing.collect(),
    );
}
