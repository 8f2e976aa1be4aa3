//! Bounds what the pushed images of one namespace take in the destination of the schedule.
//!
//! Without a bound, a namespace that pushes one tag again and again would fill the destination, and stop the backups of all others.
//! To make room for a new image, a namespace loses its own oldest blobs. Those of present images and of manual backups always stay.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use api_objects::images::{ImageBlob, PushedImageRecord};
use command::failure::Failure;
use jiff::Timestamp;

use super::{ImageBackups, MANUAL, StoredBlobs, digits};

/// A namespace may have this many times the setting `pushed-images-size` in the destination.
const IMAGE_BACKUP_FACTOR: u64 = 3;
/// A smaller blob counts as this much, which its folder and its notes take on a disk.
const BLOB_BYTES_MIN: u64 = 16 << 10;
const OWNERS: &str = "owners";
/// Stands for the images of all namespaces. It is not a valid name of one.
const ALL_NAMESPACES: &str = "_all";

/// For each namespace, the blobs that its images have had, and when the latest of these images was saved.
#[derive(Default)]
pub struct BlobOwners(BTreeMap<String, BTreeMap<String, Timestamp>>);

/// What decides how much a namespace keeps.
pub struct ImageBackupQuota<'a> {
    /// The setting `pushed-images-size`.
    pub pushed_bytes_max: u64,
    /// The images of all namespaces.
    pub present: &'a [PushedImageRecord],
}

impl BlobOwners {
    /// Whether all blobs of an image count for its namespace.
    pub fn has_image(&self, record: &PushedImageRecord) -> bool {
        let owned = self.0.get(owner(record));
        owned.is_some_and(|owned| record.blobs.iter().all(|blob| owned.contains_key(digits(blob))))
    }
}

impl ImageBackups {
    /// Lists the blobs of each namespace.
    pub fn owners(&self) -> Result<BlobOwners, Failure> {
        let mut owners = BlobOwners::default();

        for file in self.explained(self.tree.list(OWNERS))? {
            if let [_, namespace, name] = file.path.split('/').collect::<Vec<_>>()[..] {
                let owned = owners.0.entry(namespace.to_owned()).or_default();
                owned.insert(name.to_owned(), file.modified);
            }
        }

        Ok(owners)
    }

    /// Counts the blobs of an image for its namespace, before they are saved. Returns the number of blobs that the namespace has
    /// lost for them.
    pub fn admit(
        &self,
        record: &PushedImageRecord,
        quota: &ImageBackupQuota<'_>,
        owners: &mut BlobOwners,
        stored: &mut StoredBlobs,
    ) -> Result<usize, Failure> {
        if owners.has_image(record) {
            return Ok(0);
        }

        let namespace = owner(record);

        for blob in &record.blobs {
            self.explained(self.tree.put(&note_path(namespace, digits(blob)), b""))?;

            let owned = owners.0.entry(namespace.to_owned()).or_default();
            owned.insert(digits(blob).to_owned(), Timestamp::now());
        }

        // A lower setting alone removes nothing.
        if stored.has_image(record) {
            return Ok(0);
        }

        let displaced = displaced(record, quota, owners, stored);
        self.explained(self.give_up(namespace, &displaced, owners, stored))?;
        Ok(displaced.len())
    }

    /// Removes the notes of the blobs that are neither stored nor about to be.
    pub(super) fn forget_owners(&self, stored: &StoredBlobs, needed: &BTreeSet<String>) -> io::Result<()> {
        for file in self.tree.list(OWNERS)? {
            let name = file.path.rsplit('/').next().unwrap_or_default();

            if !stored.parts.contains_key(name) && !needed.contains(name) {
                self.tree.remove(&file.path)?;
            }
        }

        Ok(())
    }

    /// A blob stays while another namespace or a manual backup has it.
    fn give_up(
        &self,
        namespace: &str,
        names: &[String],
        owners: &mut BlobOwners,
        stored: &mut StoredBlobs,
    ) -> io::Result<()> {
        if names.is_empty() {
            return Ok(());
        }

        let mut pinned = BTreeSet::new();

        for file in self.tree.list(MANUAL)? {
            let backup = file.path.rsplit('/').next().unwrap_or_default();
            pinned.extend(self.pinned(backup)?.iter().map(|blob| digits(blob).to_owned()));
        }

        for name in names {
            let is_shared = owners
                .0
                .iter()
                .any(|(other, owned)| other != namespace && owned.contains_key(name));

            if !is_shared && !pinned.contains(name) {
                self.remove_blob(name, stored)?;
            }

            self.tree.remove(&note_path(namespace, name))?;
            owners.0.entry(namespace.to_owned()).or_default().remove(name);
        }

        Ok(())
    }
}

/// The oldest blobs of the namespace that no present image has, until the others fit.
fn displaced(
    record: &PushedImageRecord,
    quota: &ImageBackupQuota<'_>,
    owners: &BlobOwners,
    stored: &StoredBlobs,
) -> Vec<String> {
    let Some(owned) = owners.0.get(owner(record)) else {
        return Vec::new();
    };

    let present: BTreeMap<&str, &ImageBlob> = quota
        .present
        .iter()
        .chain([record])
        .flat_map(|record| &record.blobs)
        .map(|blob| (digits(blob), blob))
        .collect();

    let charge = |name: &str| {
        let bytes = match present.get(name) {
            Some(blob) => blob.size,
            None => stored.parts.get(name).map_or(0, |parts| parts.values().sum()),
        };

        bytes.max(BLOB_BYTES_MIN)
    };

    let mut earlier: Vec<_> = owned
        .iter()
        .filter(|(name, _)| !present.contains_key(name.as_str()))
        .collect();

    earlier.sort_by_key(|(_, saved)| **saved);

    let bytes_max = quota.pushed_bytes_max.saturating_mul(IMAGE_BACKUP_FACTOR);
    let mut bytes: u64 = owned.keys().map(|name| charge(name)).sum();
    let mut displaced = Vec::new();

    for (name, _) in earlier {
        // The setting 0 refuses pushes, and is no request to empty the backups.
        if bytes <= bytes_max || bytes_max == 0 {
            break;
        }

        bytes -= charge(name);
        displaced.push(name.clone());
    }

    displaced
}

fn owner(record: &PushedImageRecord) -> &str {
    match record.image.namespace.as_str() {
        "" => ALL_NAMESPACES,
        namespace => namespace,
    }
}

fn note_path(namespace: &str, name: &str) -> String {
    format!("{OWNERS}/{namespace}/{name}")
}
