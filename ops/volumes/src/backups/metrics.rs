//! The metrics of the backups of volumes. They come from the status of the volumes, so all servers report the same.

use api_objects::volume_backups::CompletedBackup;
use values::metrics::Scrape;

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

/// Adds the volumes that the schedule backs up to a scrape.
pub fn write_metrics(state: &DecryptingView, out: &mut Scrape) {
    if repository::destination(state).is_none() {
        return;
    }

    let setting = coverage::setting(state);

    let row = |volume: BuiltInVolume| {
        let interval = coverage::interval_for(state, &volume, &setting)?;
        let status = volume.status();
        Some((volume, interval, status))
    };

    let rows: Vec<_> = BuiltInVolume::all(state).filter_map(row).collect();

    let mut gauge = |name: &str, help: &str, values: Vec<f64>| {
        let family = out.gauges(&format!("{PREFIX}_{name}"), help);

        for ((volume, ..), value) in rows.iter().zip(values) {
            family.add(
                &[
                    ("namespace", &volume.namespace),
                    ("persistentvolumeclaim", &volume.claim),
                ],
                value,
            );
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
