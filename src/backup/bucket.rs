//! Files in S3, Google Cloud Storage and Azure Blob Storage. The credentials come from the environment of the process, or from
//! the identity of its host. All functions block.
//!
//! Objects cannot grow, so an archive is a folder of parts that are named by their offsets. The last part is written again with
//! each frame until it is large enough.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path as Name;
use object_store::{ObjectStore, ObjectStoreExt as _, RetryConfig, aws, azure, gcp};
use tokio::runtime::Runtime;
use tokio_util::io::{StreamReader, SyncIoBridge};

const SCHEMES: [&str; 3] = ["s3", "gs", "az"];
/// The size from which the next frame begins a new part.
const PART_BYTES: usize = 128 << 10;
/// Number of parts that are fetched ahead of the reader.
const AHEAD: usize = 16;
/// The schedule tries again by itself, and a command should report an outage soon.
const RETRIES_MAX: usize = 3;
const RETRYING_MAX: Duration = Duration::from_secs(20);

/// A client of one bucket. Its runtime lets it work in commands that have none.
pub(super) struct Bucket {
    store: Arc<dyn ObjectStore>,
    runtime: Runtime,
}

/// The last part of an archive.
pub(super) struct Tail {
    bucket: &'static Bucket,
    prefix: Name,
    offset: u64,
    part: Vec<u8>,
}

pub fn is_url(path: &Path) -> bool {
    path.to_str().and_then(|text| text.split_once("://")).is_some_and(|(scheme, _)| SCHEMES.contains(&scheme))
}

/// Checks the form of a URL.
pub fn check_url(url: &str) -> Result<(), String> {
    split(url).map(drop).ok_or_else(|| {
        "expected a directory, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER".into()
    })
}

/// The scheme, the bucket and the name.
fn split(url: &str) -> Option<(&str, &str, Name)> {
    let (scheme, rest) = url.split_once("://").filter(|(scheme, _)| SCHEMES.contains(scheme))?;
    let (bucket, name) = rest.split_once('/').unwrap_or((rest, ""));
    let is_valid = !bucket.is_empty()
        && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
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
    pub(super) fn of(path: &Path) -> io::Result<Option<(&'static Self, Name)>> {
        static KNOWN: Mutex<BTreeMap<(String, String), &'static Bucket>> = Mutex::new(BTreeMap::new());
        let Some((scheme, bucket, name)) = path.to_str().and_then(split) else { return Ok(None) };
        let (mut known, key) =
            (KNOWN.lock().expect("no holder panics"), (scheme.to_owned(), bucket.to_owned()));
        if !known.contains_key(&key) {
            let store = connect(scheme, bucket).map_err(failed)?;
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            known.insert(key.clone(), Box::leak(Box::new(Self { store, runtime })));
        }
        Ok(Some((known[&key], name)))
    }

    /// The names of the objects directly below a prefix, sorted.
    pub(super) fn names(&self, prefix: &Name) -> io::Result<Vec<String>> {
        let listed = self.runtime.block_on(self.store.list_with_delimiter(Some(prefix))).map_err(failed)?;
        let mut names: Vec<String> =
            listed.objects.iter().filter_map(|one| one.location.filename()).map(str::to_owned).collect();
        names.sort();
        Ok(names)
    }

    pub(super) fn open(&self, name: &Name) -> io::Result<Box<dyn Read>> {
        let stream = self.runtime.block_on(self.store.get(name)).map_err(failed)?.into_stream();
        let reader = StreamReader::new(stream.map_err(failed));
        Ok(Box::new(io::BufReader::new(SyncIoBridge::new_with_handle(reader, self.runtime.handle().clone()))))
    }

    /// Reads the parts of an archive as one file. It fails where one is missing.
    pub(super) fn open_parts(&self, prefix: &Name) -> io::Result<Box<dyn Read>> {
        let (names, store, prefix, mut offset) = (self.names(prefix)?, self.store.clone(), prefix.clone(), 0);
        let fetch = move |name: String| {
            let (store, location) = (store.clone(), prefix.clone().join(&*name));
            async move { Ok((name, store.get(&location).await?.bytes().await?)) }
        };
        let parts = futures::stream::iter(names).map(fetch).buffered(AHEAD).map(move |part| {
            let (name, bytes) = part.map_err(failed)?;
            if name != part_name(offset) {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("its part {} is missing", part_name(offset)),
                ));
            }
            offset += bytes.len() as u64;
            Ok(bytes)
        });
        let reader =
            SyncIoBridge::new_with_handle(StreamReader::new(parts.boxed()), self.runtime.handle().clone());
        Ok(Box::new(io::BufReader::new(reader)))
    }

    /// A large file is uploaded in pieces, and appears when it is complete.
    pub(super) fn write(
        &self,
        name: &Name,
        content: &dyn Fn(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<u64> {
        let upload =
            object_store::buffered::BufWriter::new(self.store.clone(), name.clone()).with_max_concurrency(2);
        let mut writer =
            io::BufWriter::new(SyncIoBridge::new_with_handle(upload, self.runtime.handle().clone()));
        content(&mut writer)?;
        writer.into_inner().map_err(io::IntoInnerError::into_error)?.shutdown()?;
        Ok(self.runtime.block_on(self.store.head(name)).map_err(failed)?.size)
    }

    /// Removes an object, and the parts below its name.
    pub(super) fn remove(&self, name: &Name) -> io::Result<()> {
        let parts: Vec<_> = self.names(name)?.into_iter().map(|part| Ok(name.clone().join(&*part))).collect();
        let removing = async {
            match parts.is_empty() {
                true => self.store.delete(name).await,
                false => self
                    .store
                    .delete_stream(futures::stream::iter(parts).boxed())
                    .try_collect::<Vec<_>>()
                    .await
                    .map(drop),
            }
        };
        self.runtime.block_on(removing).map_err(failed)
    }
}

fn connect(scheme: &str, bucket: &str) -> object_store::Result<Arc<dyn ObjectStore>> {
    let retry =
        RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRYING_MAX, ..RetryConfig::default() };
    Ok(match scheme {
        "s3" => {
            Arc::new(aws::AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry).build()?)
        }
        "gs" => Arc::new(
            gcp::GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).with_retry(retry).build()?,
        ),
        _ => Arc::new(
            azure::MicrosoftAzureBuilder::from_env().with_container_name(bucket).with_retry(retry).build()?,
        ),
    })
}

fn part_name(offset: u64) -> String {
    format!("{offset:016}")
}

impl Tail {
    pub(super) fn new(bucket: &'static Bucket, prefix: Name, offset: u64) -> Self {
        Self { bucket, prefix, offset, part: Vec::new() }
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.part.len() >= PART_BYTES {
            self.offset += std::mem::take(&mut self.part).len() as u64;
        }
        self.part.extend_from_slice(bytes);
        let name = self.prefix.clone().join(&*part_name(self.offset));
        self.bucket
            .runtime
            .block_on(self.bucket.store.put(&name, self.part.clone().into()))
            .map(drop)
            .map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_known_scheme_and_a_bucket() {
        for (url, is_valid) in [
            ("s3://backups", true),
            ("gs://backups/prod/eu/", true),
            ("s3:///prod", false),
            ("s3://key:secret@backups", false),
            ("az://backups/../other", false),
            ("https://backups.example", false),
        ] {
            assert_eq!(check_url(url).is_ok(), is_valid, "{url}");
        }
    }
}
