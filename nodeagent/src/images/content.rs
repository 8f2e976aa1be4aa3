//! A client of containerd's content store and of its leases. Every blob that is written or read is compared with its digest.
//!
//! Upstream: `github.com/containerd/containerd/core/content/proxy`, `github.com/containerd/containerd/core/leases/proxy`.

pub mod messages;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_objects::images::{ImageBlob, manifest};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use jiff::{SignedDuration, Timestamp};
use prost::Message;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

use self::messages::{
    AddResourceRequest, ContainerdLease, ContentInfo, ContentInfoMessage, ContentLabels, DeleteLeaseRequest,
    IdRequest, IgnoredResponse, LeaseResource, ListLeasesResponse, ListResourcesResponse, ReadResponse,
    StringList, WriteRequest,
};
use crate::grpc;
use crate::runtime::RuntimeError;

/// containerd collects a lease with this label after its time.
pub const EXPIRY: &str = "containerd.io/gc.expire";
/// The kind of a blob among the resources of a lease.
pub const CONTENT: &str = "content";
/// The time for a call. That of a commit includes a sync of the blob.
const CALL_MAX: Duration = Duration::from_secs(300);
/// The part of a blob that is in memory while it is written. A sender has [`PIECE_TIME_MAX`] for it, so a slow one cannot keep a
/// pod waiting for ever.
const PIECE_BYTES: usize = 512 << 10;
const PIECE_TIME_MAX: Duration = Duration::from_secs(60);
/// How long the temporary lease of a killed agent remains; containerd's own pulls have the same time.
const TEMPORARY_FOR: SignedDuration = SignedDuration::from_hours(24);

/// The bytes of a blob.
pub type BlobStream = BoxStream<'static, Result<Bytes, ContentStoreError>>;

/// Why a blob was not read, written or unpacked.
#[derive(Debug, thiserror::Error)]
pub enum ContentStoreError {
    #[error("containerd: {}", .0.message)]
    Runtime(#[from] RuntimeError),
    #[error("the node does not have {0}")]
    Missing(String),
    #[error("the bytes do not have the digest {} and the size {}", .0.digest, .0.size)]
    Mismatch(ImageBlob),
    #[error("{digest} is not valid: {why}")]
    Invalid { digest: String, why: String },
    #[error("the transfer has failed: {0}")]
    Transfer(String),
    #[error("{0}")]
    NoRoom(String),
}

/// The content store in the namespace of CRI.
#[derive(Clone)]
pub struct ContentStore(Channel);

/// Keeps blobs and snapshots from containerd's garbage collection until it is dropped.
pub struct TemporaryLease {
    pub id: String,
    store: ContentStore,
}

/// A blob that is being read.
struct BlobRead {
    store: ContentStore,
    blob: ImageBlob,
    messages: Streaming<Bytes>,
    hash: Sha256,
    read: u64,
}

impl From<tonic::Status> for ContentStoreError {
    fn from(status: tonic::Status) -> Self {
        Self::Runtime(status.into())
    }
}

impl ContentStore {
    pub fn new(socket: &Path) -> Self {
        Self(grpc::unix(socket.to_owned()))
    }

    /// The size and the labels of a blob, if the node has it.
    pub async fn info(&self, digest: &str) -> Result<Option<ContentInfo>, RuntimeError> {
        let request = IdRequest {
            id: digest.to_owned(),
        };

        let found = self
            .call::<ContentInfoMessage>("/containerd.services.content.v1.Content/Info", request)
            .await;

        Ok(unless(Code::NotFound, found)?.and_then(|found| found.info))
    }

    /// Adds labels to a blob.
    pub async fn label(&self, digest: &str, labels: ContentLabels) -> Result<(), RuntimeError> {
        let items = labels.keys().map(|key| format!("labels.{key}")).collect();

        let info = ContentInfo {
            digest: digest.to_owned(),
            size: 0,
            labels,
        };

        let request = ContentInfoMessage {
            info: Some(info),
            update_mask: Some(StringList { items }),
        };

        self.call::<IgnoredResponse>("/containerd.services.content.v1.Content/Update", request)
            .await
            .map(drop)
    }

    /// Returns the size and the bytes of a blob. A damaged blob ends with an error and is deleted, so that it can be replaced.
    pub async fn read(&self, digest: &str) -> Result<(u64, BlobStream), ContentStoreError> {
        let size = self
            .info(digest)
            .await?
            .ok_or_else(|| ContentStoreError::Missing(digest.to_owned()))?
            .size;

        let method = "/containerd.services.content.v1.Content/Read";

        let (_, requests) = requests(&IdRequest {
            id: digest.to_owned(),
        });

        let messages = self.open(method, "", requests).await?;

        let blob = ImageBlob {
            digest: digest.to_owned(),
            size,
        };

        let reading = BlobRead {
            store: self.clone(),
            blob,
            messages,
            hash: Sha256::new(),
            read: 0,
        };

        Ok((size, futures::stream::try_unfold(reading, BlobRead::next).boxed()))
    }

    /// Reads a manifest, an index or a configuration.
    pub async fn read_small(&self, digest: &str) -> Result<Vec<u8>, ContentStoreError> {
        let (size, mut chunks) = self.read(digest).await?;

        if size > manifest::BYTES_MAX {
            let why = format!("it has more than {} MiB", manifest::BYTES_MAX >> 20);

            return Err(ContentStoreError::Invalid {
                digest: digest.to_owned(),
                why,
            });
        }

        let mut bytes = Vec::new();

        while let Some(chunk) = chunks.try_next().await? {
            bytes.extend_from_slice(&chunk);
        }

        Ok(bytes)
    }

    /// Stores a blob, which lasts as long as the returned lease. The bytes are compared with the digest even if the node has the
    /// blob, so a success proves that the sender has it.
    pub async fn write(
        &self,
        blob: &ImageBlob,
        mut chunks: BlobStream,
    ) -> Result<TemporaryLease, ContentStoreError> {
        let lease = self.temporary_lease().await?;

        let first = WriteRequest {
            action: messages::STAT,
            reference: lease.id.clone(),
            ..Default::default()
        };

        let (requests, sent) = requests(&first);

        let mut responses = self
            .open("/containerd.services.content.v1.Content/Write", &lease.id, sent)
            .await?;

        next_message(&mut responses).await?;
        let mut hash = Sha256::new();
        let mut offset = 0_u64;

        loop {
            let late = |_| {
                ContentStoreError::Transfer(format!("less than {PIECE_BYTES} bytes in {PIECE_TIME_MAX:?}"))
            };

            let data = timeout(PIECE_TIME_MAX, piece(&mut chunks))
                .await
                .map_err(late)??;

            let end = offset + data.len() as u64;

            if end == offset || end > blob.size {
                offset = end;
                break;
            }

            hash.update(&data);

            let request = WriteRequest {
                action: messages::WRITE,
                offset,
                data,
                ..Default::default()
            };

            // If the call has ended, its response has the reason.
            let _ = requests.send(request.encode_to_vec()).await;
            next_message(&mut responses).await?;
            offset = end;
        }

        if offset != blob.size || digest(hash) != blob.digest {
            return Err(ContentStoreError::Mismatch(blob.clone()));
        }

        let total = blob.size;
        let expected = blob.digest.clone();

        let commit = WriteRequest {
            action: messages::COMMIT,
            offset,
            total,
            expected,
            ..Default::default()
        };

        self.hold(&lease.id, CONTENT, &blob.digest).await?;
        let _ = requests.send(commit.encode_to_vec()).await;
        unless(Code::AlreadyExists, next_message(&mut responses).await)?;
        Ok(lease)
    }

    pub async fn temporary_lease(&self) -> Result<TemporaryLease, RuntimeError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let now = Timestamp::now();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let id = format!("kontiki-temporary-{}-{number}", now.as_microsecond());

        let lease = TemporaryLease {
            id,
            store: self.clone(),
        };

        self.create_lease(
            &lease.id,
            [(EXPIRY.to_owned(), (now + TEMPORARY_FOR).to_string())].into(),
        )
        .await?;

        Ok(lease)
    }

    /// Creates a lease unless it exists.
    pub async fn create_lease(&self, id: &str, labels: ContentLabels) -> Result<(), RuntimeError> {
        let request = ContainerdLease {
            id: id.to_owned(),
            labels,
        };

        let created = self
            .call::<IgnoredResponse>("/containerd.services.leases.v1.Leases/Create", request)
            .await;

        unless(Code::AlreadyExists, created).map(drop)
    }

    pub async fn delete_lease(&self, id: &str) -> Result<(), RuntimeError> {
        self.end_lease(DeleteLeaseRequest {
            id: id.to_owned(),
            sync: false,
        })
        .await
    }

    /// The leases that have a label.
    pub async fn leases(&self, label: &str) -> Result<Vec<ContainerdLease>, RuntimeError> {
        let request = StringList {
            items: vec![format!("labels.{label:?}")],
        };

        Ok(self
            .call::<ListLeasesResponse>("/containerd.services.leases.v1.Leases/List", request)
            .await?
            .leases)
    }

    /// Adds a blob or a snapshot to a lease. It need not exist yet.
    pub async fn hold(&self, lease: &str, kind: &str, id: &str) -> Result<(), RuntimeError> {
        let resource = Some(LeaseResource {
            id: id.to_owned(),
            kind: kind.to_owned(),
        });

        let request = AddResourceRequest {
            id: lease.to_owned(),
            resource,
        };

        self.call::<IgnoredResponse>("/containerd.services.leases.v1.Leases/AddResource", request)
            .await
            .map(drop)
    }

    /// What a lease holds; `None` if it does not exist.
    pub async fn held(&self, lease: &str) -> Result<Option<Vec<String>>, RuntimeError> {
        let method = "/containerd.services.leases.v1.Leases/ListResources";

        let held = unless(
            Code::NotFound,
            self.call::<ListResourcesResponse>(method, IdRequest { id: lease.to_owned() })
                .await,
        )?;

        Ok(held.map(|held| held.resources.into_iter().map(|resource| resource.id).collect()))
    }

    /// Calls a method. What it creates belongs to the lease, unless that is empty.
    pub async fn call_with<A: Message + Default>(
        &self,
        (lease, limit): (&str, Duration),
        method: &'static str,
        request: impl Message,
    ) -> Result<A, RuntimeError> {
        let request = in_namespace(request.encode_to_vec(), lease);

        Ok(grpc::decode(
            grpc::unary_request(self.0.clone(), method, request, limit).await?,
        )?)
    }

    async fn call<A: Message + Default>(
        &self,
        method: &'static str,
        request: impl Message,
    ) -> Result<A, RuntimeError> {
        self.call_with(("", CALL_MAX), method, request).await
    }

    async fn open(
        &self,
        method: &'static str,
        lease: &str,
        requests: ReceiverStream<Vec<u8>>,
    ) -> Result<Streaming<Bytes>, RuntimeError> {
        let opening = grpc::streaming(self.0.clone(), method, in_namespace(requests, lease));
        Ok(timeout(CALL_MAX, opening).await.map_err(|_| silent())??)
    }

    async fn end_lease(&self, request: DeleteLeaseRequest) -> Result<(), RuntimeError> {
        let deleted = self
            .call::<IgnoredResponse>("/containerd.services.leases.v1.Leases/Delete", request)
            .await;

        unless(Code::NotFound, deleted).map(drop)
    }

    /// containerd removes the file in its next garbage collection, and would use it again for a write before that.
    async fn delete_damaged(&self, digest: &str) -> Result<(), RuntimeError> {
        tracing::error!(digest, "deleting a damaged blob from the content store");

        let request = IdRequest {
            id: digest.to_owned(),
        };

        self.call::<IgnoredResponse>("/containerd.services.content.v1.Content/Delete", request)
            .await?;

        let lease = self.temporary_lease().await?;

        self.end_lease(DeleteLeaseRequest {
            id: lease.id.clone(),
            sync: true,
        })
        .await
    }
}

impl BlobRead {
    /// The digest is checked before the last chunk, after which a receiver may stop.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, ContentStoreError> {
        if self.read == self.blob.size {
            return Ok(None);
        }

        let message = timeout(CALL_MAX, self.messages.message())
            .await
            .map_err(|_| silent())??;

        let data = message
            .map(grpc::decode::<ReadResponse>)
            .transpose()?
            .map(|response| response.data);

        let is_cut = data.is_none();
        let data = data.unwrap_or_default();
        self.hash.update(&data);
        self.read += data.len() as u64;

        if (is_cut || self.read >= self.blob.size) && digest(self.hash.clone()) != self.blob.digest {
            self.store.delete_damaged(&self.blob.digest).await?;
            return Err(ContentStoreError::Mismatch(self.blob));
        }

        Ok((!is_cut).then_some((data, self)))
    }
}

impl Drop for TemporaryLease {
    fn drop(&mut self) {
        let store = self.store.clone();
        let id = std::mem::take(&mut self.id);

        if let Ok(tasks) = tokio::runtime::Handle::try_current() {
            tasks.spawn(async move {
                if let Err(error) = store.delete_lease(&id).await {
                    tracing::debug!(%error, lease = id, "failed to delete a lease, which will expire");
                }
            });
        }
    }
}

pub fn digest(hash: Sha256) -> String {
    format!("sha256:{}", hex::encode(hash.finalize()))
}

/// Turns an error with this code into `None`.
pub fn unless<T>(code: Code, result: Result<T, RuntimeError>) -> Result<Option<T>, RuntimeError> {
    result
        .map(Some)
        .or_else(|error| if error.code == code { Ok(None) } else { Err(error) })
}

/// The next piece of a blob; empty at its end.
async fn piece(chunks: &mut BlobStream) -> Result<Vec<u8>, ContentStoreError> {
    let mut data = Vec::new();

    while data.len() < PIECE_BYTES {
        let Some(chunk) = chunks.try_next().await? else {
            *chunks = futures::stream::empty().boxed();
            break;
        };

        data.extend_from_slice(&chunk);
    }

    Ok(data)
}

/// The requests of a call, which end when the sender is dropped.
fn requests(first: &impl Message) -> (mpsc::Sender<Vec<u8>>, ReceiverStream<Vec<u8>>) {
    let (sender, receiver) = mpsc::channel(1);

    sender
        .try_send(first.encode_to_vec())
        .expect("a new channel has room");

    (sender, ReceiverStream::new(receiver))
}

async fn next_message(responses: &mut Streaming<Bytes>) -> Result<Bytes, RuntimeError> {
    let message = timeout(CALL_MAX, responses.message())
        .await
        .map_err(|_| silent())??;

    Ok(message.ok_or_else(|| tonic::Status::aborted("the call has ended early"))?)
}

fn silent() -> RuntimeError {
    RuntimeError {
        code: Code::DeadlineExceeded,
        message: format!("no response within {CALL_MAX:?}"),
    }
}

fn in_namespace<T>(message: T, lease: &str) -> Request<T> {
    let mut request = Request::new(message);
    let headers = [("containerd-namespace", "k8s.io"), ("containerd-lease", lease)];

    for (name, value) in headers.into_iter().filter(|(_, value)| !value.is_empty()) {
        request
            .metadata_mut()
            .insert(name, value.parse().expect("the agent's own names are ASCII"));
    }

    request
}
