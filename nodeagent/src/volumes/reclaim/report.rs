//! Tells the cluster about the disk with the volumes, in annotations of the Node. Their values change rarely, so that an idle
//! node writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use api_objects::datasets::{Dataset, FULL, OVERSIZED, SPACE, STRAY, VolumeSpace};
use api_objects::directories::ROOT;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Node;
use node_problems::NodeProblem;

use crate::context::AgentContext;
use crate::usage::disk::{FsStats, file_system};
use crate::volumes::datasets::deleted::{self, DeletedVolume};
use crate::volumes::datasets::room::VolumeDiskMeter;
use crate::volumes::datasets::{self, ListedDataset};

/// Items of an annotation. They add about 3 KiB to the Node object.
const LISTED_MAX: usize = 50;
/// Time between two reads of all volumes of the node.
const STRAYS_EVERY: Duration = Duration::from_mins(2);
/// Time until a suspicion is checked again. During a move, no volume names the old or the new data for a moment.
const CONFIRM_AFTER: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct VolumeDiskReporter {
    /// The space of each deleted dataset, which does not change.
    deleted: BTreeMap<DeletedVolume, u64>,
    /// Each dataset that no volume named at the last check, and whether that was so at the check before.
    strays: BTreeMap<Dataset, bool>,
    checked: Option<Instant>,
}

/// The value of [`SPACE`] for a Node that has none. It reads no directory, and therefore errs on the side of less room.
pub async fn first_space(context: &AgentContext) -> String {
    let room = VolumeDiskMeter::new(context).await.read();

    json!(datasets::space(room, &datasets::list().unwrap_or_default(), 0)).to_string()
}

/// Returns whether the disk with the volumes is there. Without it, the node offers no room to new claims.
pub(super) async fn has_disk(context: &AgentContext, node: &Node) -> io::Result<bool> {
    let missing = datasets::missing_disk(context).await;
    context
        .options
        .problems
        .set(NodeProblem::VolumeDiskMissing, missing.clone());

    let Some(reason) = missing else { return Ok(true) };

    let no_room = VolumeSpace {
        bytes: 0,
        has_volume_files: true,
    };

    let offered = node.metadata.annotations.as_ref().and_then(|all| all.get(SPACE));

    if offered.and_then(|text| VolumeSpace::parse(text)) != Some(no_room) {
        tracing::warn!(reason, "waiting for a disk");
        let annotations = json!({ SPACE: json!(no_room).to_string() });
        deleted::patch_node(context, json!({ "annotations": annotations })).await?;
    }

    Ok(false)
}

impl VolumeDiskReporter {
    pub(super) async fn sync(&mut self, context: &AgentContext, node: &Node) -> io::Result<()> {
        let annotation = |key: &str| node.metadata.annotations.as_ref()?.get(key).map(String::as_str);

        let Some(directories) = context.options.metrics.sizes().volumes() else {
            return Ok(());
        };

        let loose = self.deleted_bytes().await? + directories.values().map(|one| one.used.bytes).sum::<u64>();
        let gauge = VolumeDiskMeter::new(context).await;
        let all = datasets::list()?;
        let mut changes = BTreeMap::<&str, Value>::new();
        let reported = annotation(SPACE).and_then(VolumeSpace::parse);
        let space = datasets::space(gauge.read(), &all, loose);
        let of_volume_files = all.iter().filter_map(|dataset| Some(dataset.image?.size)).sum();

        if reported.is_none_or(|reported| differs(reported, space, of_volume_files)) {
            changes.insert(SPACE, json!(space).to_string().into());
        }

        let of_directories = directories
            .iter()
            .filter_map(|(dataset, one)| Some((dataset, one.used.bytes, one.size?)));

        let uses = all.iter().filter_map(use_of_volume_file).chain(of_directories);
        let oversized = oversized(annotation(OVERSIZED).unwrap_or(""), uses);
        let strays = self.strays(context, &all, annotation(STRAY).unwrap_or("")).await;

        let full = all
            .iter()
            .filter_map(|dataset| full(annotation(FULL).unwrap_or(""), dataset))
            .collect();

        for (key, items) in [(OVERSIZED, oversized), (STRAY, strays), (FULL, full)] {
            let value = items.into_iter().take(LISTED_MAX).collect::<Vec<_>>().join(",");

            if value != annotation(key).unwrap_or("") {
                changes.insert(key, json!(Some(value).filter(|value| !value.is_empty())));
            }
        }

        if changes.is_empty() {
            Ok(())
        } else {
            deleted::patch_node(context, json!({ "annotations": changes })).await
        }
    }

    async fn deleted_bytes(&mut self) -> io::Result<u64> {
        let all = deleted::all().await?;
        self.deleted.retain(|known, _| all.binary_search(known).is_ok());

        let new: Vec<DeletedVolume> = all
            .into_iter()
            .filter(|one| !self.deleted.contains_key(one))
            .collect();

        let count = move || {
            new.into_iter()
                .map(|one| (one.clone(), deleted::bytes(&one)))
                .collect::<Vec<_>>()
        };

        self.deleted.extend(tasks::spawn_blocking(count).await?);
        Ok(self.deleted.values().sum())
    }

    /// Each dataset that no volume has named at two checks in a row, or at one if the Node lists it already.
    async fn strays(
        &mut self,
        context: &AgentContext,
        all: &[ListedDataset],
        reported: &str,
    ) -> BTreeSet<String> {
        self.strays
            .retain(|stray, _| all.iter().any(|listed| listed.place == *stray));

        let pause = if self.strays.values().all(|is_confirmed| *is_confirmed) {
            STRAYS_EVERY
        } else {
            CONFIRM_AFTER
        };

        if self.checked.is_none_or(|at| at.elapsed() >= pause) {
            self.checked = Some(Instant::now());

            for ListedDataset { place: dataset, .. } in all.iter().filter(|listed| listed.is_complete) {
                let Ok(volume) = deleted::volume(context, &dataset.volume).await else {
                    continue;
                };

                let was_suspect = self.strays.remove(dataset).is_some()
                    || reported.split(',').any(|name| name == dataset.directory());

                if volume.is_none_or(|volume| Dataset::of(&volume).is_some_and(|named| named != *dataset)) {
                    self.strays.insert(dataset.clone(), was_suspect);
                }
            }
        }

        self.strays
            .iter()
            .filter(|(_, is_confirmed)| **is_confirmed)
            .map(|(dataset, _)| dataset.directory())
            .collect()
    }
}

/// Whether the room beside the volume files has changed by more than 5 %.
fn differs(reported: VolumeSpace, present: VolumeSpace, of_volume_files: u64) -> bool {
    let free = reported.bytes.max(present.bytes).saturating_sub(of_volume_files);

    reported
        != VolumeSpace {
            bytes: reported.bytes,
            ..present
        }
        || reported.bytes.abs_diff(present.bytes) > (free / 20).max(8 << 20)
}

/// The used part of the size of a mounted volume file, and the size.
fn use_of_volume_file(dataset: &ListedDataset) -> Option<(&Dataset, u64, u64)> {
    let size = dataset.image?.size;
    let disk = file_system(&Path::new(ROOT).join(dataset.place.files()))?;

    let used =
        (u128::from(size) * u128::from(disk.used)).checked_div(u128::from(disk.used + disk.available))?;

    dataset
        .is_complete
        .then_some((&dataset.place, u64::try_from(used).ok()?, size))
}

/// The item of [`FULL`] for a dataset. A volume file that is not mounted stays as it was, until it is enlarged.
fn full(reported: &str, dataset: &ListedDataset) -> Option<String> {
    let name = dataset.place.volume.as_str();
    let size = dataset.image.filter(|_| dataset.is_complete)?.size;

    let before = reported
        .split(',')
        .find(|item| item.split_once('=').is_some_and(|(own, _)| own == name));

    match file_system(&Path::new(ROOT).join(dataset.place.files())) {
        Some(disk) => shortage(disk, before.is_some()).map(|what| format!("{name}={what}:{size}")),
        None => before
            .filter(|item| item.ends_with(&format!(":{size}")))
            .map(str::to_owned),
    }
}

/// Databases grow their files in large steps, and so fail before the last byte is used. The shortage ends with half as much again.
fn shortage(disk: FsStats, was_short: bool) -> Option<&'static str> {
    let is_short = |free: u64, limit: u64| free < if was_short { limit + limit / 2 } else { limit };

    if is_short(disk.available, ((disk.used + disk.available) / 20).min(1 << 30)) {
        return Some("bytes");
    }

    is_short(disk.inodes_free, disk.inodes / 20).then_some("inodes")
}

/// The items of [`OVERSIZED`] for data with its use and size. A volume is listed from 90 % of its size, and until it is
/// below 85 %. Its number changes when it passes the size, doubles or halves.
fn oversized<'a>(reported: &str, uses: impl Iterator<Item = (&'a Dataset, u64, u64)>) -> BTreeSet<String> {
    let pairs = reported.split(',').filter_map(|item| item.split_once('='));

    let reported: BTreeMap<&str, u64> = pairs
        .filter_map(|(name, bytes)| Some((name, bytes.parse().ok()?)))
        .collect();

    let item = |(dataset, used, size): (&Dataset, u64, u64)| {
        let before = reported.get(dataset.volume.as_str()).copied();

        let is_similar =
            |before: &u64| (*before > size) == (used > size) && (before / 2..before * 2).contains(&used);

        let is_listed = used > size / 100 * if before.is_some() { 85 } else { 90 };

        is_listed.then(|| {
            (
                dataset.volume.to_string(),
                before.filter(is_similar).unwrap_or(used),
            )
        })
    };

    // A stray dataset has the name of its volume too.
    let items: BTreeMap<String, u64> = uses.filter_map(item).collect();

    items
        .into_iter()
        .map(|(name, bytes)| format!("{name}={bytes}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_of_a_full_volume_changes_rarely() {
        let dataset = Dataset::parse("pvc-a").unwrap();
        let mut reported = String::new();

        for (used, expected) in [
            (900, ""),
            (910, "pvc-a=910"),
            (860, "pvc-a=910"),
            (1000, "pvc-a=910"),
            (1001, "pvc-a=1001"),
            (2001, "pvc-a=1001"),
            (2002, "pvc-a=2002"),
            (850, ""),
        ] {
            reported = oversized(&reported, [(&dataset, used, 1000)].into_iter())
                .into_iter()
                .collect();

            assert_eq!(reported, expected, "{used}");
        }
    }

    #[test]
    fn an_image_is_full_shortly_before_its_last_byte_or_inode() {
        // The used and the free MiB, and the free inodes of 1,000.
        for (used, free, inodes_free, was_short, expected) in [
            (94, 6, 900, false, None),
            (96, 4, 900, false, Some("bytes")),
            (94, 6, 900, true, Some("bytes")),
            (98_000, 2000, 900, false, None),
            (10, 90, 49, false, Some("inodes")),
        ] {
            let disk = FsStats {
                capacity: 0,
                used: used << 20,
                available: free << 20,
                inodes: 1000,
                inodes_free,
            };

            assert_eq!(shortage(disk, was_short), expected, "{used} {free}");
        }
    }

    #[test]
    fn small_changes_of_the_room_are_not_reported() {
        let space = |gib: u64| VolumeSpace {
            bytes: gib << 30,
            has_volume_files: true,
        };

        assert!(!differs(space(100), space(96), 0));
        assert!(differs(space(100), space(94), 0));
        assert!(differs(space(100), space(96), 90 << 30));

        assert!(differs(
            space(100),
            VolumeSpace {
                has_volume_files: false,
                ..space(100)
            },
            0
        ));
    }
}
