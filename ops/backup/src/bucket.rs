//! Files in S3, Google Cloud Storage and Azure Blob Storage. The credentials come from the environment of the process, or from
//! the identity of its host. All functions block.
//!
//! Objects cannot grow, so an archive is a folder of parts, which `appender` writes. An archive that was copied from a directory is one object.

mod appender;
#[cfg(test)]
pub(crate) mod fake;
mod ranges;
mod route;

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use hyper::body::Bytes;
use object_store::buffered::BufWriter;
use object_store::path::Path as Name;
use object_store::{
    ClientConfigKey, ObjectMeta, ObjectStore, ObjectStoreExt as _, RetryConfig, aws, azure, gcp,
};
use tokio::runtime::Runtime;
use tokio_util::io::{StreamReader, SyncIoBridge};

pub(crate) use self::appender::ArchiveAppender;
use crate::download::ObjectDownload;
use crate::parts::{ArchivePart, ArchiveParts};

const SCHEMES: [&str; 3] = ["s3", "gs", "az"];
/// How many parts are fetched ahead of the reader, and how many bytes these may have.
const AHEAD_MAX: u64 = 32;
const AHEAD_BYTES_MAX: u64 = 32 << 20;
/// A request fails if the store sends nothing for this long.
const SILENCE_MAX: &str = "30s";
/// The client library does not report the progress of an upload, so one of more than [`SMALL_BYTES`] gets this time for each
/// of its pieces. The pieces have the smallest size that S3 allows.
const UPLOAD_MAX: &str = "10m";
const SMALL_BYTES: usize = 256 << 10;
const PIECE_BYTES: usize = 5 << 20;
/// The limit of a whole request. It cannot be removed without losing the other settings from the environment.
const REQUEST_MAX: &str = "365d";
/// How long a download that has begun is tried again without progress.
const STALL_MAX: Duration = Duration::from_secs(120);
/// The schedule tries again by itself, and a command should report an outage soon.
const RETRIES_MAX: usize = 3;
const RETRYING_MAX: Duration = Duration::from_secs(20);

/// The clients, by scheme and bucket.
static KNOWN: Mutex<BTreeMap<(String, String), &'static Bucket>> = Mutex::new(BTreeMap::new());

/// A client of one bucket. Its runtime lets it work in commands that have none.
pub(crate) struct Bucket {
    store: Arc<dyn ObjectStore>,
    /// The client for large uploads.
    uploads: Arc<dyn ObjectStore>,
    /// Replace the two for uploads, once the bucket has asked for checksums. Some stores refuse them.
    with_checksums: OnceLock<[Arc<dyn ObjectStore>; 2]>,
    connect_with_checksums: Option<ClientFactory>,
    runtime: Runtime,
}

/// Creates a client, given its limit for silence.
type ClientFactory = Box<dyn Fn(&str) -> object_store::Result<Arc<dyn ObjectStore>> + Send + Sync>;

/// A URL has an unknown scheme, or an invalid bucket or name.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("expected a directory, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER")]
pub struct InvalidBucketUrl;

/// Whether a path names an object store.
pub fn is_url(path: &Path) -> bool {
    path.to_str()
        .and_then(|text| text.split_once("://"))
        .is_some_and(|(scheme, _)| SCHEMES.contains(&scheme))
}

/// Checks the form of a URL.
pub fn validate_url(url: &str) -> Result<(), InvalidBucketUrl> {
    match split(url) {
        Some(_) => Ok(()),
        None => Err(InvalidBucketUrl),
    }
}

/// The scheme, the bucket and the name.
fn split(url: &str) -> Option<(&str, &str, Name)> {
    let (scheme, rest) = url
        .split_once("://")
        .filter(|(scheme, _)| SCHEMES.contains(scheme))?;

    let (bucket, name) = rest.split_once('/').unwrap_or((rest, ""));

    let is_valid = !bucket.is_empty()
        && bucket
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));

    Some((scheme, bucket, Name::parse(name).ok().filter(|_| is_valid)?))
}

fn failed(error: object_store::Error) -> io::Error {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};

    let kind = match error {
        NotFound { .. } => io::ErrorKind::NotFound,
        PermissionDenied { .. } | Unauthenticated { .. } => io::ErrorKind::PermissionDenied,
        _ => io::ErrorKind::Other,
    };

    io::Error::new(kind, error)
}

impl Bucket {
    /// The bucket of a URL with the name in it; `None` for another path. A client is kept, with its connections and tokens.
    pub(crate) fn of(path: &Path) -> io::Result<Option<(&'static Self, Name)>> {
        let Some((scheme, bucket, name)) = path.to_str().and_then(split) else {
            return Ok(None);
        };

        let mut known = KNOWN.lock().expect("no holder panics");
        let key = (scheme.to_owned(), bucket.to_owned());

        if !known.contains_key(&key) {
            let client = |silence| connect(scheme, bucket, silence).map_err(failed);
            let mut connected = Self::new(client(SILENCE_MAX)?, client(UPLOAD_MAX)?)?;

            connected.connect_with_checksums = (scheme == "s3")
                .then(|| with_checksums(aws::AmazonS3Builder::from_env().with_bucket_name(bucket)));

            known.insert(key.clone(), Box::leak(Box::new(connected)));
        }

        Ok(Some((known[&key], name)))
    }

    fn new(store: Arc<dyn ObjectStore>, uploads: Arc<dyn ObjectStore>) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;

        Ok(Self {
            store,
            uploads,
            with_checksums: OnceLock::new(),
            connect_with_checksums: None,
            runtime,
        })
    }

    /// Makes a store answer for `s3://BUCKET`.
    #[cfg(test)]
    pub(crate) fn register(bucket: &str, store: Arc<dyn ObjectStore>) {
        let client = Box::leak(Box::new(Self::new(store.clone(), store).unwrap()));
        let key = ("s3".to_owned(), bucket.to_owned());
        KNOWN.lock().unwrap().insert(key, client);
    }

    /// The names of the objects directly below a prefix, sorted.
    pub(crate) fn names(&self, prefix: &Name) -> io::Result<Vec<String>> {
        Ok(self.sizes(prefix)?.into_keys().collect())
    }

    pub(crate) fn sizes(&self, prefix: &Name) -> io::Result<BTreeMap<String, u64>> {
        let listed = self
            .runtime
            .block_on(self.store.list_with_delimiter(Some(prefix)))
            .map_err(failed)?;

        Ok(listed
            .objects
            .iter()
            .filter_map(|one| Some((one.location.filename()?.to_owned(), one.size)))
            .collect())
    }

    /// The names of the folders directly below a prefix.
    pub(crate) fn folders(&self, prefix: &Name) -> io::Result<Vec<String>> {
        let listed = self
            .runtime
            .block_on(self.store.list_with_delimiter(Some(prefix)))
            .map_err(failed)?;

        Ok(listed
            .common_prefixes
            .iter()
            .filter_map(|one| one.filename().map(str::to_owned))
            .collect())
    }

    /// The objects at any depth below a prefix.
    pub(crate) fn below(&self, prefix: &Name) -> io::Result<Vec<ObjectMeta>> {
        self.runtime
            .block_on(async { self.store.list(Some(prefix)).try_collect().await })
            .map_err(failed)
    }

    /// Reads an object into memory, or the part of a range that it has.
    pub(crate) fn read(&self, name: &Name, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let read_whole = || {
            let reading = async { self.store.get(name).await?.bytes().await };
            self.runtime.block_on(reading).map_err(failed)
        };

        let Some(range) = range else {
            return read_whole();
        };

        match self.runtime.block_on(self.store.get_range(name, range.clone())) {
            // The store refuses ranges or does not say which one it has sent, or the object ends before this one.
            Err(object_store::Error::Generic { .. }) => {
                let whole = read_whole()?;
                let bounded = |offset: u64| offset.min(whole.len() as u64) as usize;
                Ok(whole.slice(bounded(range.start)..bounded(range.end)))
            }
            part => part.map_err(failed),
        }
    }

    pub(crate) fn size(&self, name: &Name) -> io::Result<u64> {
        Ok(self.runtime.block_on(self.store.head(name)).map_err(failed)?.size)
    }

    /// Removes only the object with this name. [`Self::remove`] also handles the parts of an archive.
    pub(crate) fn delete(&self, name: &Name) -> io::Result<()> {
        self.runtime.block_on(self.store.delete(name)).map_err(failed)
    }

    /// The first request is not repeated for long, so that a command reports a wrong address soon.
    pub(crate) fn open(&self, name: &Name) -> io::Result<Box<dyn Read>> {
        let mut download = ObjectDownload::new(self.store.clone(), name.clone(), STALL_MAX);
        self.runtime.block_on(download.connect()).map_err(failed)?;
        Ok(self.reader(download.into_stream().map_err(failed).boxed()))
    }

    /// Reads these parts of an archive as one file.
    pub(crate) fn read_parts(&self, prefix: &Name, parts: ArchiveParts) -> Box<dyn Read> {
        let ArchiveParts { parts, gap } = parts;
        let largest = parts.iter().map(ArchivePart::bytes).max().unwrap_or(0);
        let ahead = (AHEAD_BYTES_MAX / largest.max(1)).clamp(1, AHEAD_MAX);
        let store = self.store.clone();
        let prefix = prefix.clone();

        let fetch = move |part: ArchivePart| {
            let download = ObjectDownload::new(store.clone(), prefix.clone().join(&*part.name), STALL_MAX);

            download.into_stream().try_collect::<Vec<Bytes>>()
        };

        let parts = futures::stream::iter(parts).map(fetch).buffered(ahead as usize);

        let parts = parts
            .map_ok(|pieces| Bytes::from(pieces.concat()))
            .map_err(failed);

        self.reader(parts.chain(futures::stream::iter(gap.map(Err))).boxed())
    }

    fn reader(&self, bytes: BoxStream<'static, io::Result<Bytes>>) -> Box<dyn Read> {
        let bridge = SyncIoBridge::new_with_handle(StreamReader::new(bytes), self.runtime.handle().clone());
        Box::new(io::BufReader::new(bridge))
    }

    /// Writes an object with one request.
    pub(crate) fn put(&self, name: &Name, bytes: &[u8]) -> io::Result<()> {
        self.upload(bytes.len() > SMALL_BYTES, &|store| {
            self.runtime
                .block_on(store.put(name, bytes.to_vec().into()))
                .map(drop)
                .map_err(failed)
        })
    }

    /// A bucket with Object Lock refuses uploads without a checksum, in the words of its provider.
    fn upload(
        &self,
        is_large: bool,
        send: &dyn Fn(&Arc<dyn ObjectStore>) -> io::Result<()>,
    ) -> io::Result<()> {
        if let Some(clients) = self.with_checksums.get() {
            return send(&clients[usize::from(is_large)]);
        }

        let Err(error) = send(if is_large { &self.uploads } else { &self.store }) else {
            return Ok(());
        };

        let text = error.to_string().to_lowercase();

        let is_demand = ["object lock", "content-md5"]
            .iter()
            .any(|words| text.contains(words));

        let Some(connect) = self.connect_with_checksums.as_ref().filter(|_| is_demand) else {
            return Err(error);
        };

        let clients = [
            connect(SILENCE_MAX).map_err(failed)?,
            connect(UPLOAD_MAX).map_err(failed)?,
        ];

        send(&clients[usize::from(is_large)])?;
        self.with_checksums.get_or_init(|| clients);
        Ok(())
    }

    /// A large file is uploaded in pieces, and appears when it is complete. A store would keep the pieces of a failed upload,
    /// and charge for them.
    pub(crate) fn write(
        &self,
        name: &Name,
        content: &dyn Fn(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<u64> {
        self.upload(true, &|store| {
            let upload =
                BufWriter::with_capacity(store.clone(), name.clone(), PIECE_BYTES).with_max_concurrency(2);

            let mut writer = io::BufWriter::new(SyncIoBridge::new_with_handle(
                upload,
                self.runtime.handle().clone(),
            ));

            let written = content(&mut writer).and_then(|()| writer.flush());
            let (mut bridge, _) = writer.into_parts();

            // The library aborts an upload whose last step fails.
            if written.is_ok() {
                return bridge.shutdown();
            }

            if let Err(error) = self.runtime.block_on(bridge.into_inner().abort()) {
                tracing::warn!(%name, %error, "cannot abort a failed upload");
            }

            written
        })?;

        self.size(name)
    }

    /// Removes an object, and the parts below its name.
    pub(crate) fn remove(&self, name: &Name) -> io::Result<()> {
        let parts = self.names(name)?;

        if parts.is_empty() {
            return self.delete(name);
        }

        self.delete_all(parts.iter().map(|part| name.clone().join(&**part)).collect())
    }

    /// Removes these objects, of which some may be gone already.
    fn delete_all(&self, names: Vec<Name>) -> io::Result<()> {
        let removing = async {
            let mut results = self
                .store
                .delete_stream(futures::stream::iter(names).map(Ok).boxed());

            while let Some(result) = results.next().await {
                match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(failed(error)),
                }
            }

            Ok(())
        };

        self.runtime.block_on(removing)
    }
}

fn connect(scheme: &str, bucket: &str, silence: &str) -> object_store::Result<Arc<dyn ObjectStore>> {
    let total = ClientConfigKey::Timeout;
    let read = ClientConfigKey::ReadTimeout;

    Ok(match scheme {
        "s3" => Arc::new(s3(
            aws::AmazonS3Builder::from_env().with_bucket_name(bucket),
            silence,
        )?),
        "gs" => Arc::new(
            gcp::GoogleCloudStorageBuilder::from_env()
                .with_http_connector(route::BucketConnector)
                .with_bucket_name(bucket)
                .with_retry(retry())
                .with_config(gcp::GoogleConfigKey::Client(total), REQUEST_MAX)
                .with_config(gcp::GoogleConfigKey::Client(read), silence)
                .build()?,
        ),
        _ => Arc::new(
            azure::MicrosoftAzureBuilder::from_env()
                .with_http_connector(route::BucketConnector)
                .with_container_name(bucket)
                .with_retry(retry())
                .with_config(azure::AzureConfigKey::Client(total), REQUEST_MAX)
                .with_config(azure::AzureConfigKey::Client(read), silence)
                .build()?,
        ),
    })
}

fn s3(builder: aws::AmazonS3Builder, silence: &str) -> object_store::Result<aws::AmazonS3> {
    // Some stores do not implement the request that deletes many objects.
    builder
        .with_disable_bulk_delete(true)
        .with_http_connector(route::BucketConnector)
        .with_retry(retry())
        .with_config(
            aws::AmazonS3ConfigKey::Client(ClientConfigKey::Timeout),
            REQUEST_MAX,
        )
        .with_config(
            aws::AmazonS3ConfigKey::Client(ClientConfigKey::ReadTimeout),
            silence,
        )
        .build()
}

fn with_checksums(builder: aws::AmazonS3Builder) -> ClientFactory {
    let builder = builder.with_checksum_algorithm(aws::Checksum::SHA256);
    Box::new(move |silence| Ok(Arc::new(s3(builder.clone(), silence)?)))
}

fn retry() -> RetryConfig {
    RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: RETRYING_MAX,
        ..RetryConfig::default()
    }
}

#[cfg(test)]
mod tests;
