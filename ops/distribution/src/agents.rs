//! Requests to the content store of a node. A node is trusted with nothing: what it sends is compared with a digest here or by the
//! node that receives it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api_objects::images::{AGENT_PATH, ImageBlob, PushRequest, manifest};
use apiserver::ApiServer;
use axum::body::{Body, BodyDataStream, Bytes};
use futures::TryStreamExt as _;
use http::{Method, Request, Response, StatusCode, header};
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::refusal::{EndpointError, encoded};

/// The time for a response that needs no transfer.
const RESPONSE_MAX: Duration = Duration::from_secs(30);
/// The time for [`NodeImageClient::keep`], which syncs once for each blob.
const KEEP_MAX: Duration = Duration::from_secs(120);
/// How long a transfer may stand still. At its end, the node syncs the blob.
const STALL_MAX: Duration = Duration::from_secs(300);
/// Size of a list of uploads, and of the text of a refusal.
const LIST_BYTES_MAX: usize = 512 << 10;
const TEXT_BYTES_MAX: usize = 1 << 10;

/// The agent of one node.
#[derive(Clone, Copy)]
pub(crate) struct NodeImageClient<'a> {
    pub(crate) api: &'a ApiServer,
    pub(crate) node: &'a str,
}

/// The bytes of one blob of a node.
pub(crate) struct BlobReader<'a> {
    agent: NodeImageClient<'a>,
    chunks: BodyDataStream,
    unread: Bytes,
}

impl BlobReader<'_> {
    /// Exactly the next `length` bytes.
    pub(crate) async fn next(&mut self, length: usize) -> Result<Vec<u8>, EndpointError> {
        let agent = self.agent;
        let mut part = Vec::with_capacity(length);

        while part.len() < length {
            if self.unread.is_empty() {
                let read = timeout(RESPONSE_MAX, self.chunks.try_next())
                    .await
                    .map_err(|error| agent.failure(error))?;

                self.unread = read
                    .map_err(|error| agent.failure(error))?
                    .ok_or_else(|| agent.failure("a blob is too short"))?;
            }

            part.extend_from_slice(&self.unread.split_to(self.unread.len().min(length - part.len())));
        }

        Ok(part)
    }
}

impl<'a> NodeImageClient<'a> {
    /// The blobs that a namespace has uploaded, and that belong to no image yet.
    pub(crate) async fn uploads(self, uploader: &str) -> Result<Vec<ImageBlob>, EndpointError> {
        self.decode(
            self.ask(
                Method::GET,
                format!("uploads?uploader={uploader}"),
                None,
                RESPONSE_MAX,
            )
            .await?,
        )
        .await
    }

    /// Passes on the blob of a user.
    pub(crate) async fn upload(
        self,
        (uploader, bytes_max): (&str, u64),
        blob: &ImageBlob,
        body: Body,
    ) -> Result<(), EndpointError> {
        let ImageBlob { digest, size } = blob;

        self.put(
            format!("uploads?uploader={uploader}&limit={bytes_max}&digest={digest}&size={size}"),
            body,
        )
        .await
    }

    pub(crate) async fn end_uploads(self, uploader: &str, blobs: &[ImageBlob]) -> Result<(), EndpointError> {
        self.ask(
            Method::DELETE,
            format!("uploads?uploader={uploader}"),
            Some(blobs),
            KEEP_MAX,
        )
        .await
        .map(drop)
    }

    /// Fails unless the node has room for this number of bytes.
    pub(crate) async fn check_room(self, bytes: u64) -> Result<(), EndpointError> {
        self.ask(Method::GET, format!("room?size={bytes}"), None, RESPONSE_MAX)
            .await
            .map(drop)
    }

    /// Makes the node keep the blobs of an image. Returns those that it lacks.
    pub(crate) async fn keep<'b>(
        self,
        image: &str,
        blobs: &'b [ImageBlob],
    ) -> Result<Vec<&'b ImageBlob>, EndpointError> {
        let response = self
            .ask(Method::POST, format!("keep?image={image}"), Some(blobs), KEEP_MAX)
            .await?;

        let missing: Vec<String> = self.decode(response).await?;

        Ok(blobs
            .iter()
            .filter(|blob| missing.contains(&blob.digest))
            .collect())
    }

    /// Copies a blob from another node.
    pub(crate) async fn copy_from(self, source: &str, blob: &ImageBlob) -> Result<(), EndpointError> {
        self.receive(
            blob,
            NodeImageClient { node: source, ..self }
                .open(&blob.digest, None)
                .await?
                .into_body(),
        )
        .await
    }

    /// Gives the node a blob that [`Self::keep`] has returned.
    pub(crate) async fn receive(self, blob: &ImageBlob, body: Body) -> Result<(), EndpointError> {
        self.put(format!("blob?digest={}&size={}", blob.digest, blob.size), body)
            .await
    }

    /// Begins to read a blob, which is not verified.
    pub(crate) async fn reader(self, digest: &str) -> Result<BlobReader<'a>, EndpointError> {
        let chunks = self.open(digest, None).await?.into_body().into_data_stream();

        Ok(BlobReader {
            agent: self,
            chunks,
            unread: Bytes::new(),
        })
    }

    /// The bytes of a blob, which are not verified. If an image is named, the blob has to be a part of it.
    pub(crate) async fn open(
        self,
        digest: &str,
        image: Option<&str>,
    ) -> Result<Response<Body>, EndpointError> {
        let image = image.map(|image| format!("&image={image}")).unwrap_or_default();

        let (parts, body) = self
            .ask(
                Method::GET,
                format!("blob?digest={digest}{image}"),
                None,
                RESPONSE_MAX,
            )
            .await?
            .into_parts();

        let mut response = Response::new(body);
        let headers = response.headers_mut();

        headers.insert(
            header::CONTENT_TYPE,
            header::HeaderValue::from_static("application/octet-stream"),
        );

        headers.extend(
            parts
                .headers
                .get(header::CONTENT_LENGTH)
                .map(|length| (header::CONTENT_LENGTH, length.clone())),
        );

        Ok(response)
    }

    /// Reads and verifies a manifest, an index or a configuration.
    pub(crate) async fn read_small(self, digest: &str) -> Result<Bytes, EndpointError> {
        let bytes = self
            .bytes(self.open(digest, None).await?, manifest::BYTES_MAX as usize)
            .await?;

        if format!("sha256:{}", hex::encode(Sha256::digest(&bytes))) != digest {
            return Err(self.failure(format!("what it has sent is not {digest}")));
        }

        Ok(bytes)
    }

    async fn put(self, target: String, body: Body) -> Result<(), EndpointError> {
        let progress = Arc::new(Notify::new());
        let moved = progress.clone();
        let body = Body::from_stream(body.into_data_stream().inspect_ok(move |_| moved.notify_one()));
        let mut sending = pin!(self.send(Method::PUT, target, body));

        loop {
            tokio::select! {
                response = &mut sending => return response.map(drop),
                moved = timeout(STALL_MAX, progress.notified()) => {
                    moved.map_err(|_| self.failure(format!("the transfer has stood still for {STALL_MAX:?}")))?;
                }
            }
        }
    }

    async fn ask(
        self,
        method: Method,
        target: String,
        blobs: Option<&[ImageBlob]>,
        limit: Duration,
    ) -> Result<Response<Body>, EndpointError> {
        let body = blobs.map_or_else(Body::empty, |blobs| {
            encoded(&PushRequest {
                blobs: blobs.to_vec(),
            })
            .into()
        });

        let late = |_| self.failure(format!("no response within {limit:?}"));

        timeout(limit, self.send(method, target, body))
            .await
            .map_err(late)?
    }

    async fn send(self, method: Method, target: String, body: Body) -> Result<Response<Body>, EndpointError> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{AGENT_PATH}/{target}"))
            .body(body);

        let request = request.map_err(|error| EndpointError::invalid(error.to_string()))?;
        let response = self.api.node_request(self.node, request).await;
        let response = response.map_err(|error| EndpointError::unavailable(error.to_string()))?;
        let status = response.status();

        if status == StatusCode::OK {
            return Ok(response);
        }

        let text = self.bytes(response, TEXT_BYTES_MAX).await.unwrap_or_default();

        let text = String::from_utf8_lossy(&text).replace(char::is_control, " ");
        let is_passed_on = [StatusCode::BAD_REQUEST, StatusCode::INSUFFICIENT_STORAGE].contains(&status);
        let failure = self.failure(text.trim());

        Err(if is_passed_on {
            EndpointError { status, ..failure }
        } else {
            failure
        })
    }

    async fn decode<T: DeserializeOwned>(self, response: Response<Body>) -> Result<T, EndpointError> {
        let bytes = self.bytes(response, LIST_BYTES_MAX).await?;
        serde_json::from_slice(&bytes).map_err(|_| self.failure("its response is not valid"))
    }

    async fn bytes(self, response: Response<Body>, bytes_max: usize) -> Result<Bytes, EndpointError> {
        let read = timeout(
            RESPONSE_MAX,
            axum::body::to_bytes(response.into_body(), bytes_max),
        )
        .await;

        read.map_err(|error| self.failure(error))?
            .map_err(|error| self.failure(error))
    }

    fn failure(self, why: impl std::fmt::Display) -> EndpointError {
        EndpointError::unavailable(format!("node {}: {why}", self.node))
    }
}
