//! A server whose backups are in a bucket in memory, which notes each request.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use access::seal::{Keyring, OsRandom};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use jiff::{SignedDuration, Timestamp};
use object_store::memory::InMemory;
use object_store::path::Path as Name;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use raft_store::{Env, Key, Store, StoreOptions, StoredObject, Transaction, WriteOperation};
use tokio::runtime::Runtime;

use crate::bucket::Bucket;
use crate::files::{ArchiveFormat, ArchiveSink};
use crate::folder::{Backup, BackupLineage, LoadedState};
use crate::format::{self, BackupEncryption};
use crate::history::RunningServer;
use crate::keys::{self, BackupKeyring};
use crate::reader::BackupReader;

/// S3 lists this many objects with one request.
const PAGE: usize = 1000;

pub(super) struct ArchivingServer {
    pub(super) store: Store,
    pub(super) directory: PathBuf,
    /// One for each server that archives the writes.
    pub(super) backups: Vec<Backup>,
    pub(super) keys: Arc<BackupKeyring>,
    encryption: Option<BackupEncryption>,
    archives: Vec<ArchiveSink>,
    bucket: Arc<CountingStore>,
    runtime: Runtime,
}

/// The requests that have read from a bucket.
#[derive(Debug, Default)]
pub(super) struct ReadRequests {
    /// How often each object was requested.
    pub(super) downloads: BTreeMap<String, usize>,
    /// The pages of listings.
    pub(super) pages: usize,
}

#[derive(Debug, Default)]
struct CountingStore {
    objects: InMemory,
    requests: Mutex<ReadRequests>,
}

/// The time of the snapshot, or of the frame that many seconds later. It is before all times in the history of the server.
pub(super) fn second(number: usize) -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_secs(number as i64)
}

impl ArchivingServer {
    /// Writes a snapshot of format 1 for each of `servers` into a new bucket. The parts of their archives are never merged.
    pub(super) fn start(servers: usize) -> Self {
        Self::start_with(servers, ArchiveFormat::Plain)
    }

    pub(super) fn start_with(servers: usize, format: ArchiveFormat) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();

        let store = runtime
            .block_on(Store::open(StoreOptions::in_memory(), Env::system()))
            .unwrap();

        runtime.block_on(store.raise_feature_level()).unwrap();

        let name = uuid::Uuid::new_v4().to_string();
        let bucket = Arc::new(CountingStore::default());
        Bucket::register(&name, bucket.clone());

        // The cluster was upgraded, so it can have backups of both formats.
        let keyring = keys::rotated(&Keyring::generate(&mut OsRandom));
        let encryption = BackupEncryption::of(&keyring, &store.frozen());

        let mut own = Self {
            keys: Arc::new(BackupKeyring::new(&keyring)),
            encryption: encryption.filter(|_| format == ArchiveFormat::Encrypted),
            store,
            directory: format!("s3://{name}/shop").into(),
            backups: Vec::new(),
            archives: Vec::new(),
            bucket,
            runtime,
        };

        own.write(Key::new("configmaps", "shop", "settings"));

        for server in 0..servers {
            own.begin_backup(&server.to_string());
        }

        own
    }

    /// Archives one write that no restore needs for each of these seconds, as servers do for their Leases.
    pub(super) fn archive(&mut self, seconds: std::ops::RangeInclusive<usize>) {
        for number in seconds {
            let before = self.store.view();
            self.write(Key::new("leases.coordination.k8s.io", "kube-node-lease", "node"));

            let after = (before.revision(), before.hash());
            let present = self.store.frozen();

            for (archive, backup) in self.archives.iter_mut().zip(&self.backups) {
                let mut frame = present.frame(after, second(number).as_millisecond()).unwrap();

                if let Some(BackupEncryption { key, .. }) = &self.encryption {
                    frame = format::encrypt_frame(frame, &present, after.0, key, &backup.name);
                }

                archive.append(&frame.encode()).unwrap();
            }
        }
    }

    pub(super) fn reader(&self) -> BackupReader {
        BackupReader::open(&self.directory)
            .unwrap()
            .with_keys(Some(self.keys.clone()))
    }

    /// Returns the revision.
    pub(super) fn write(&self, key: Key) -> u64 {
        let object = StoredObject {
            key,
            uid: "1".into(),
            version: "v1".into(),
            sealing: None,
            labels: Vec::new(),
            attributes: Vec::new(),
            owners: Vec::new(),
            metadata: 0..0,
            revision_at: 0,
            bytes: format!(r#"{{"after": {}}}"#, self.store.revision())
                .into_bytes()
                .into(),
        };

        let transaction = Transaction {
            operations: vec![WriteOperation::Put(object)],
            ..Transaction::default()
        };

        self.runtime.block_on(self.store.propose(transaction)).unwrap();
        self.store.revision().0
    }

    /// The result of some work, and its requests.
    pub(super) fn counted<T>(&self, work: impl FnOnce() -> T) -> (T, ReadRequests) {
        self.bucket.take_requests();
        let result = work();
        (result, self.bucket.take_requests())
    }

    fn begin_backup(&mut self, server: &str) {
        let seen = LoadedState {
            state: self.store.frozen(),
            time: second(0),
        };

        let lineage = BackupLineage {
            identity: RunningServer::of(&self.store).identity,
            ..BackupLineage::default()
        };

        let mut backup =
            Backup::begin(&self.directory, &seen, server, lineage, self.encryption.as_ref()).unwrap();
        backup.scheduled = true;
        backup.save().unwrap();

        self.archives
            .push(ArchiveSink::create(&backup.archive(), &[], backup.archive_format()).unwrap());
        self.backups.push(backup);
    }
}

impl ReadRequests {
    pub(super) fn total(&self) -> usize {
        self.pages + self.downloads.values().sum::<usize>()
    }

    /// The requests for an object that was requested before.
    pub(super) fn repeated(&self) -> usize {
        self.downloads.values().map(|count| count - 1).sum()
    }
}

impl CountingStore {
    fn take_requests(&self) -> ReadRequests {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

impl fmt::Display for CountingStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.objects)
    }
}

/// The signatures are those that the macro `async_trait` gives the trait.
impl ObjectStore for CountingStore {
    fn get_opts<'s: 'f, 'n: 'f, 'f>(
        &'s self,
        name: &'n Name,
        options: GetOptions,
    ) -> BoxFuture<'f, Result<GetResult>> {
        let mut requests = self.requests.lock().unwrap();
        *requests.downloads.entry(name.to_string()).or_default() += 1;

        self.objects.get_opts(name, options)
    }

    fn list_with_delimiter<'s: 'f, 'n: 'f, 'f>(
        &'s self,
        prefix: Option<&'n Name>,
    ) -> BoxFuture<'f, Result<ListResult>> {
        let listing = async move {
            let listed = self.objects.list_with_delimiter(prefix).await?;
            self.requests.lock().unwrap().pages += listed.objects.len().div_ceil(PAGE).max(1);
            Ok(listed)
        };

        listing.boxed()
    }

    fn list(&self, prefix: Option<&Name>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.requests.lock().unwrap().pages += 1;
        self.objects.list(prefix)
    }

    fn put_opts<'s: 'f, 'n: 'f, 'f>(
        &'s self,
        name: &'n Name,
        payload: PutPayload,
        options: PutOptions,
    ) -> BoxFuture<'f, Result<PutResult>> {
        self.objects.put_opts(name, payload, options)
    }

    fn put_multipart_opts<'s: 'f, 'n: 'f, 'f>(
        &'s self,
        name: &'n Name,
        options: PutMultipartOptions,
    ) -> BoxFuture<'f, Result<Box<dyn MultipartUpload>>> {
        self.objects.put_multipart_opts(name, options)
    }

    fn delete_stream(&self, names: BoxStream<'static, Result<Name>>) -> BoxStream<'static, Result<Name>> {
        self.objects.delete_stream(names)
    }

    fn copy_opts<'s: 'f, 'a: 'f, 'b: 'f, 'f>(
        &'s self,
        from: &'a Name,
        to: &'b Name,
        options: CopyOptions,
    ) -> BoxFuture<'f, Result<()>> {
        self.objects.copy_opts(from, to, options)
    }
}
