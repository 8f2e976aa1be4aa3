//! Removes the blobs that no backup of the objects needs any more.
//!
//! A blob that no present image has gets a note with the time. Only states from before that time can name it, so it goes when the
//! oldest scheduled backup is later. The backups of the objects resist a clock that jumps ahead, and so does this.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use api_objects::images::ImageBlob;
use command::failure::Failure;
use jiff::{SignedDuration, Timestamp};

use super::{ImageBackups, MANUAL, StoredBlobs, digits};
use crate::folder::Backup;

const UNUSED: &str = "unused";

impl ImageBackups {
    /// `used` are the blobs of the present images, and `objects` the backups of this cluster in the destination. Returns what
    /// is left.
    pub fn sweep(
        &self,
        used: &BTreeSet<ImageBlob>,
        objects: &[Backup],
        keep: SignedDuration,
        now: Timestamp,
    ) -> Result<StoredBlobs, Failure> {
        let mut stored = self.stored()?;

        let oldest = objects
            .iter()
            .filter(|backup| backup.scheduled)
            .map(|backup| backup.time)
            .min();

        let horizon = oldest
            .zip(now.checked_sub(keep).ok())
            .map(|(oldest, kept)| oldest.min(kept));

        let mut sweeping = || {
            let needed = self.needed(used, objects)?;
            let mut notes = self.notes()?;

            for name in stored
                .parts
                .keys()
                .filter(|name| !needed.contains(*name))
                .cloned()
                .collect::<Vec<_>>()
            {
                let Some(since) = notes.remove(&name) else {
                    self.tree
                        .put(&format!("{UNUSED}/{name}.{}", now.as_second() + 1), b"")?;

                    continue;
                };

                if since
                    .iter()
                    .all(|second| horizon.is_some_and(|horizon| *second < horizon.as_second()))
                {
                    self.remove_blob(&name, &mut stored)?;
                    notes.insert(name, since);
                }
            }

            self.forget_owners(&stored, &needed)?;

            // These blobs are gone, or are used again.
            let mut outdated = notes
                .iter()
                .flat_map(|(name, since)| since.iter().map(move |second| (name, second)));

            outdated.try_for_each(|(name, second)| self.tree.remove(&format!("{UNUSED}/{name}.{second}")))
        };

        let swept = sweeping();
        self.explained(swept).map(|()| stored)
    }

    /// Withdraws the notes of blobs that an image has again, which may be gone once more before the next sweep.
    pub fn mark_used(&self, blobs: &[ImageBlob]) -> Result<(), Failure> {
        let marking = || {
            let notes = self.notes()?;

            let mut own = blobs.iter().map(digits).flat_map(|name| {
                notes
                    .get(name)
                    .into_iter()
                    .flatten()
                    .map(move |second| (name, second))
            });

            own.try_for_each(|(name, second)| self.tree.remove(&format!("{UNUSED}/{name}.{second}")))
        };

        self.explained(marking())
    }

    fn needed(&self, used: &BTreeSet<ImageBlob>, objects: &[Backup]) -> io::Result<BTreeSet<String>> {
        let mut needed = used.clone();

        for file in self.tree.list(MANUAL)? {
            let name = file.path.rsplit('/').next().unwrap_or_default();

            if objects.iter().any(|backup| backup.name == name) {
                needed.append(&mut self.pinned(name)?);
            }
        }

        Ok(needed.iter().map(|blob| digits(blob).to_owned()).collect())
    }

    /// The seconds in the notes of each blob. Servers that share a directory may each write one.
    fn notes(&self) -> io::Result<BTreeMap<String, Vec<i64>>> {
        let mut notes = BTreeMap::<String, Vec<i64>>::new();

        for file in self.tree.list(UNUSED)? {
            let parsed = file.path.rsplit('/').next().and_then(|name| name.split_once('.'));

            if let Some((name, Ok(second))) = parsed.map(|(name, second)| (name, second.parse())) {
                notes.entry(name.to_owned()).or_default().push(second);
            }
        }

        Ok(notes)
    }
}
