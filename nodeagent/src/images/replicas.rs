//! Keeps the blobs of pushed images for the cluster, and gives blobs to the servers.
//!
//! Each image has a lease of containerd, which neither the removal of images nor containerd's garbage collection ends. An uploaded
//! blob has a lease of its own until an image needs it. That lease also records which namespace has sent it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use api_objects::images::manifest::ImageManifest;
use api_objects::images::{BLOBS_MAX, ImageBlob, LABEL};
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::content::messages::ContainerdLease;
use super::content::{self, BlobStream, CONTENT, ContentStore, ContentStoreError, EXPIRY};
use crate::runtime::{ContainerRuntime, RuntimeError};
use crate::settings::{EvictionSignal, KubeletConfiguration, ThresholdValue};

/// The labels of the lease of an upload: the namespace that has sent it, its digest and its size.
const UPLOADER: &str = "kontiki.local/uploader";
const DIGEST: &str = "kontiki.local/digest";
const SIZE: &str = "kontiki.local/size";
/// With this label, a lease does not keep the unpacked files of its image.
const FLAT: &str = "containerd.io/gc.flat";
/// How long an interrupted push can be continued.
const UPLOAD_KEPT: SignedDuration = SignedDuration::from_hours(6);
/// Number of uploads of a namespace that belong to no image.
const UPLOADS_MAX: usize = 4 * BLOBS_MAX;
/// The space that a blob must leave on the disk, in addition to that below which the node evicts pods.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// How long an image stays that the servers do not list for this node. They list it only after the copy is complete.
const UNLISTED_MAX: Duration = Duration::from_secs(14 * 60);

/// The blobs that this node keeps for the cluster.
#[derive(Clone)]
pub struct ImageReplicaStore {
    store: ContentStore,
    runtime: Arc<dyn ContainerRuntime>,
    /// Since when each image is not listed.
    unlisted: Arc<Mutex<BTreeMap<String, Instant>>>,
    transfers: Arc<IncomingBlobs>,
    /// The free space below which the node evicts pods.
    thresholds: Vec<ThresholdValue>,
}

/// A blob that is being received. It counts with its whole size until it is dropped.
struct IncomingBlob {
    /// `None` for a copy from another node.
    uploader: Option<String>,
    size: u64,
}

#[derive(Default)]
struct IncomingBlobs(Mutex<Vec<Weak<IncomingBlob>>>);

impl IncomingBlobs {
    /// Also returns the sizes of the earlier transfers: of all, and of those of the same uploader.
    fn begin(&self, uploader: Option<&str>, size: u64) -> (Arc<IncomingBlob>, u64, u64) {
        let transfer = Arc::new(IncomingBlob {
            uploader: uploader.map(str::to_owned),
            size,
        });

        let mut all = self.0.lock().expect("no panic while held");
        all.retain(|other| other.strong_count() > 0);
        let earlier: Vec<_> = all.iter().filter_map(Weak::upgrade).collect();
        all.push(Arc::downgrade(&transfer));
        let own = total(earlier.iter().filter(|other| other.uploader == transfer.uploader));
        (transfer, total(earlier.iter()), own)
    }

    fn running(&self) -> Vec<Arc<IncomingBlob>> {
        self.0
            .lock()
            .expect("no panic while held")
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }
}

impl ImageReplicaStore {
    pub fn new(
        store: ContentStore,
        runtime: Arc<dyn ContainerRuntime>,
        settings: &KubeletConfiguration,
    ) -> Self {
        let thresholds = thresholds(settings);

        Self {
            store,
            runtime,
            unlisted: Arc::default(),
            transfers: Arc::default(),
            thresholds,
        }
    }

    /// The blobs that a namespace has uploaded, and that belong to no image yet.
    pub async fn uploads(&self, uploader: &str) -> Result<Vec<ImageBlob>, ContentStoreError> {
        let mut present = Vec::new();

        for (_, blob) in self.upload_leases(uploader).await? {
            if self.store.info(&blob.digest).await?.is_some() {
                present.push(blob);
            }
        }

        Ok(present)
    }

    /// Stores a blob of a user. The uploads of the namespace may have `bytes_max` together.
    pub async fn upload(
        &self,
        (uploader, bytes_max): (&str, u64),
        blob: &ImageBlob,
        chunks: BlobStream,
    ) -> Result<(), ContentStoreError> {
        // A transfer is dropped only after its lease exists, so each upload is counted.
        let (_transfer, of_all, of_uploader) = self.transfers.begin(Some(uploader), blob.size);
        let leases = self.upload_leases(uploader).await?.into_iter();

        let others: BTreeSet<_> = leases
            .map(|(_, other)| other)
            .filter(|other| other.digest != blob.digest)
            .collect();

        let sizes = others.iter().map(|other| other.size).chain([of_uploader]);

        if sizes.fold(blob.size, u64::saturating_add) > bytes_max || others.len() >= UPLOADS_MAX {
            return Err(ContentStoreError::NoRoom(format!(
                "the unfinished pushes of the namespace would have more than {bytes_max} bytes or {UPLOADS_MAX} \
                 blobs; they expire after {UPLOAD_KEPT:#}"
            )));
        }

        self.check_disk(blob.size.saturating_add(of_all)).await?;
        let _written = self.store.write(blob, chunks).await?;

        // The expiry of a lease cannot be changed, and a push beside this one may rely on the lease that exists. An upload in
        // another hour therefore adds a lease.
        let hour = Timestamp::now().as_second() / 3600;

        let hash = content::digest(Sha256::new_with_prefix(format!(
            "{uploader} {} {hour}",
            blob.digest
        )));

        let id = format!("kontiki-upload-{}", &hash[hash.len() - 48..]);

        let labels = [
            (UPLOADER, uploader.to_owned()),
            (DIGEST, blob.digest.clone()),
            (SIZE, blob.size.to_string()),
            (FLAT, "true".to_owned()),
            (EXPIRY, (Timestamp::now() + UPLOAD_KEPT).to_string()),
        ];

        self.store
            .create_lease(&id, labels.map(|(key, value)| (key.to_owned(), value)).into())
            .await?;

        // If another push has ended the upload meanwhile, its image keeps the blob.
        Ok(content::unless(
            tonic::Code::NotFound,
            self.store.hold(&id, CONTENT, &blob.digest).await,
        )
        .map(drop)?)
    }

    /// Forgets the uploads that have become parts of an image.
    pub async fn end_uploads(&self, uploader: &str, blobs: &[ImageBlob]) -> Result<(), ContentStoreError> {
        for (id, blob) in self.upload_leases(uploader).await? {
            if blobs.contains(&blob) {
                self.store.delete_lease(&id).await?;
            }
        }

        Ok(())
    }

    /// Keeps the blobs of an image, and returns the digests of those that the node lacks. Writes nothing if it keeps them already.
    pub async fn keep(&self, image: &str, blobs: &[ImageBlob]) -> Result<Vec<String>, ContentStoreError> {
        self.unlisted().remove(image);
        let id = format!("kontiki-{}", image.trim_start_matches("sha256:"));
        let held = self.store.held(&id).await?;

        if held.is_none() {
            let labels = [
                (LABEL.to_owned(), image.to_owned()),
                (FLAT.to_owned(), "true".to_owned()),
            ];

            self.store.create_lease(&id, labels.into()).await?;
        }

        let held: BTreeSet<_> = held.unwrap_or_default().into_iter().collect();
        let mut missing = Vec::new();

        for ImageBlob { digest, .. } in blobs {
            if !held.contains(digest) {
                self.store.hold(&id, CONTENT, digest).await?;
            }

            if self.store.info(digest).await?.is_none() {
                missing.push(digest.clone());
            }
        }

        Ok(missing)
    }

    /// Stores a blob that [`ImageReplicaStore::keep`] has returned.
    pub async fn receive(&self, blob: &ImageBlob, chunks: BlobStream) -> Result<(), ContentStoreError> {
        let (_transfer, of_all, _) = self.transfers.begin(None, blob.size);
        self.check_disk(blob.size.saturating_add(of_all)).await?;
        self.store.write(blob, chunks).await.map(drop)
    }

    /// Returns the size and the bytes of a blob. If an image is named, the blob has to be a part of it.
    pub async fn read(
        &self,
        digest: &str,
        image: Option<&str>,
    ) -> Result<(u64, BlobStream), ContentStoreError> {
        match image {
            Some(image) if !self.is_part(digest, image).await? => {
                Err(ContentStoreError::Missing(digest.to_owned()))
            }
            _ => self.store.read(digest).await,
        }
    }

    /// Fails unless the disk of the images has room for this number of bytes, and for the blobs that are being received.
    pub async fn check_room(&self, bytes: u64) -> Result<(), ContentStoreError> {
        let receiving = total(self.transfers.running().iter());
        self.check_disk(bytes.saturating_add(receiving)).await
    }

    async fn check_disk(&self, bytes: u64) -> Result<(), ContentStoreError> {
        let folder = self
            .runtime
            .image_disk()
            .await?
            .and_then(|disk| disk.fs_id)
            .unwrap_or_default()
            .mountpoint;

        let Some(disk) = crate::usage::disk::file_system(folder.as_ref()) else {
            return Ok(());
        };

        let reserve = reserve(&self.thresholds, disk.capacity);

        if disk.available >= bytes.saturating_add(reserve) {
            return Ok(());
        }

        Err(ContentStoreError::NoRoom(format!(
            "the disk of its images has {} MiB free, and needs {} MiB and a reserve of {} MiB",
            disk.available >> 20,
            bytes >> 20,
            reserve >> 20
        )))
    }

    /// The digests of the images that this node keeps. Also ends expired uploads, which containerd collects only when it is busy.
    pub async fn images(&self) -> Result<Vec<String>, RuntimeError> {
        for lease in self.store.leases(UPLOADER).await?.into_iter().filter(is_expired) {
            self.store.delete_lease(&lease.id).await?;
        }

        Ok(self
            .store
            .leases(LABEL)
            .await?
            .into_iter()
            .filter_map(|mut lease| lease.labels.remove(LABEL))
            .collect())
    }

    /// Gives up those of `kept` that have not been `listed` for some time.
    pub async fn release(&self, kept: &[String], listed: &[String]) -> Result<(), RuntimeError> {
        if self
            .transfers
            .running()
            .iter()
            .any(|transfer| transfer.uploader.is_none())
        {
            self.unlisted().clear();
        }

        let overdue = overdue(&mut self.unlisted(), (kept, listed), Instant::now());

        for image in overdue {
            // A push may have asked for it again meanwhile.
            if self.unlisted().remove(&image).is_some() {
                self.store
                    .delete_lease(&format!("kontiki-{}", image.trim_start_matches("sha256:")))
                    .await?;

                tracing::info!(image, "no longer keeping a pushed image");
            }
        }

        Ok(())
    }

    async fn is_part(&self, digest: &str, image: &str) -> Result<bool, ContentStoreError> {
        let names = |manifest: &ImageManifest| {
            manifest
                .config
                .iter()
                .chain(&manifest.parts)
                .any(|part| part.digest == digest)
        };

        let Ok(root) = ImageManifest::parse(&self.store.read_small(image).await?) else {
            return Ok(false);
        };

        if digest == image || names(&root) {
            return Ok(true);
        }

        for child in root.parts.iter().filter(|_| root.config.is_none()) {
            // The node has only the manifest of its platform.
            let bytes = self.store.read_small(&child.digest).await.unwrap_or_default();

            if ImageManifest::parse(&bytes).is_ok_and(|manifest| names(&manifest)) {
                return Ok(true);
            }
        }

        Ok(false)
    }

    /// The ids of the leases with their blobs.
    async fn upload_leases(&self, uploader: &str) -> Result<Vec<(String, ImageBlob)>, ContentStoreError> {
        let own = |lease: ContainerdLease| {
            let label = |key: &str| lease.labels.get(key);

            let blob = ImageBlob {
                digest: label(DIGEST)?.clone(),
                size: label(SIZE)?.parse().ok()?,
            };

            (label(UPLOADER)? == uploader && !is_expired(&lease)).then(|| (lease.id.clone(), blob))
        };

        Ok(self
            .store
            .leases(UPLOADER)
            .await?
            .into_iter()
            .filter_map(own)
            .collect())
    }

    fn unlisted(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        self.unlisted.lock().expect("no panic while held")
    }
}

fn total<'a>(transfers: impl Iterator<Item = &'a Arc<IncomingBlob>>) -> u64 {
    transfers
        .map(|transfer| transfer.size)
        .fold(0, u64::saturating_add)
}

/// Images and pods usually share a disk, so the thresholds of both count.
fn thresholds(settings: &KubeletConfiguration) -> Vec<ThresholdValue> {
    let all = settings.eviction_hard.iter().chain(&settings.eviction_soft);

    let of_disks =
        all.filter(|(signal, _)| matches!(signal, EvictionSignal::NodeSpace | EvictionSignal::ImageSpace));

    of_disks.map(|(_, amount)| *amount).collect()
}

fn reserve(thresholds: &[ThresholdValue], capacity: u64) -> u64 {
    thresholds
        .iter()
        .map(|amount| amount.of(capacity))
        .max()
        .unwrap_or(0)
        .saturating_add(FREE_BYTES_MIN)
}

fn is_expired(lease: &ContainerdLease) -> bool {
    let expiry = lease
        .labels
        .get(EXPIRY)
        .and_then(|time| time.parse::<Timestamp>().ok());

    expiry.is_some_and(|expiry| expiry < Timestamp::now())
}

/// Notes since when each image is unlisted, and returns those that have been so for too long.
fn overdue(
    unlisted: &mut BTreeMap<String, Instant>,
    (kept, listed): (&[String], &[String]),
    now: Instant,
) -> Vec<String> {
    let listed: BTreeSet<_> = listed.iter().collect();
    let since = |image: &String| (image.clone(), unlisted.get(image).copied().unwrap_or(now));

    *unlisted = kept
        .iter()
        .filter(|image| !listed.contains(image))
        .map(since)
        .collect();

    let overdue = unlisted
        .iter()
        .filter(|(_, since)| now.duration_since(**since) >= UNLISTED_MAX);

    overdue.map(|(image, _)| image.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_released_only_after_it_was_unlisted_without_a_break() {
        let began = Instant::now();
        let mut unlisted = BTreeMap::new();
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();

        let mut at = |minutes: u64, kept: &str, listed: &str| {
            let now = began + Duration::from_secs(minutes * 60);
            overdue(&mut unlisted, (&words(kept), &words(listed)), now).join(" ")
        };

        assert_eq!(at(0, "a b c", "a"), "");
        assert_eq!(at(5, "a b c", "a b"), "");
        assert_eq!(at(15, "a b c d", "a"), "c");
        assert_eq!(at(30, "a b d", "a d"), "b");
    }

    #[test]
    fn the_reserve_exceeds_the_thresholds_for_eviction() {
        let of = |settings: KubeletConfiguration| reserve(&thresholds(&settings), 100 << 30) >> 30;

        assert_eq!(
            [
                of(KubeletConfiguration::default()),
                of(KubeletConfiguration::default().on_shared_disk())
            ],
            [16, 1]
        );
    }

    #[test]
    fn a_transfer_counts_until_it_ends() {
        let transfers = IncomingBlobs::default();
        let first = transfers.begin(Some("a"), 1);
        let _copy = transfers.begin(None, 10);

        let earlier = |uploader| {
            let (_, all, own) = transfers.begin(Some(uploader), 100);
            (all, own)
        };

        assert_eq!([earlier("a"), earlier("b")], [(11, 1), (11, 0)]);
        drop(first);
        assert_eq!(earlier("a"), (10, 0));
    }
}
