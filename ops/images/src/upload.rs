//! Sends an image to a cluster: asks which blobs it lacks, streams these, and makes the name refer to the image.
//!
//! Each request can be repeated, so a push that fails begins again and sends only what is still missing.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api_objects::images::{self, PATH, PushRequest, PushResponse};
use bytes::Bytes;
use command::failure::{Failure, FailureCode, FailureContext as _};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::image::{ArchiveBlob, VerifiedImage};

/// Number of blobs that are sent at the same time.
const PARALLEL_MAX: usize = 3;
const PIECE_BYTES: u64 = 256 << 10;
/// The time for which a request may make no progress. A server gives up on a silent client after a minute.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// The slowest replication between two nodes that a push waits for, in bytes per second.
const REPLICATION_RATE_MIN: u64 = 100_000;
const PAUSE_MAX: Duration = Duration::from_secs(15);
const REPORT_EVERY: Duration = Duration::from_millis(200);

/// The body of a request.
pub type UploadBody = UnsyncBoxBody<Bytes, io::Error>;

/// The connection to a cluster, which adds the credentials and the namespace.
pub trait PushTransport {
    /// Returns the body of a successful response, without a time limit. A request whose failure has the code `Unavailable` or
    /// `TimedOut` may succeed later.
    fn send(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: UploadBody,
    ) -> impl Future<Output = Result<Bytes, Failure>>;
}

/// What a push is doing.
#[derive(Debug)]
pub enum PushStage<'a> {
    /// It sends the missing blobs.
    Sending {
        /// The bytes that have been sent.
        bytes: u64,
        /// The size of the missing blobs.
        total: u64,
    },
    /// It waits until a second node has the image.
    Replicating,
    /// It begins again after this failure.
    Retrying(&'a Failure),
}

/// The result of a push.
#[derive(Debug)]
pub struct PushReport {
    /// The image as the cluster has it.
    pub image: images::PushedImage,
    /// The number of its distinct layers.
    pub layers: usize,
    /// The digests of the layers that the cluster lacked.
    pub sent_layers: Vec<String>,
    /// The size of all blobs that the cluster lacked. A blob that was sent again counts once.
    pub sent_bytes: u64,
}

struct ImageUpload<'a, S> {
    server: &'a S,
    image: &'a VerifiedImage,
    /// The digests of the blobs that have arrived.
    sent: BTreeSet<&'a str>,
}

/// Pushes an image. It gives up when `retries` further attempts in a row have failed without sending a new blob.
///
/// # Errors
/// The cluster refuses the image or does not answer, or the archive cannot be read any more.
pub async fn push(
    server: &impl PushTransport,
    image: &VerifiedImage,
    retries: u32,
    report: &mut dyn FnMut(PushStage<'_>),
) -> Result<PushReport, Failure> {
    let mut push = ImageUpload {
        server,
        image,
        sent: BTreeSet::new(),
    };

    let mut failures = 0;

    let stored = loop {
        let before = push.sent.len();

        let failure = match push.attempt(report).await {
            Ok(stored) => break stored,
            Err(failure) => failure,
        };

        failures = if push.sent.len() > before { 1 } else { failures + 1 };

        let is_temporary =
            [FailureCode::Unavailable as u8, FailureCode::TimedOut as u8].contains(&failure.code());

        if failures > retries || !is_temporary {
            return Err(failure);
        }

        report(PushStage::Retrying(&failure));
        sleep(Duration::from_secs(1 << (failures - 1).min(8)).min(PAUSE_MAX)).await;
    };

    let sent = || push.sent.iter().map(|digest| (*digest, &image.blobs[*digest]));

    Ok(PushReport {
        image: stored,
        layers: image.blobs.values().filter(|blob| blob.is_layer).count(),
        sent_layers: sent()
            .filter(|(_, blob)| blob.is_layer)
            .map(|(digest, _)| digest.to_owned())
            .collect(),
        sent_bytes: sent().map(|(_, blob)| blob.content.size).sum(),
    })
}

/// A body that is in memory.
pub fn whole(bytes: Vec<u8>) -> UploadBody {
    Full::new(Bytes::from(bytes))
        .map_err(|never| match never {})
        .boxed_unsync()
}

impl<'a, S: PushTransport> ImageUpload<'a, S> {
    async fn attempt(
        &mut self,
        report: &mut dyn FnMut(PushStage<'_>),
    ) -> Result<images::PushedImage, Failure> {
        let server = self.server;
        let image = self.image;

        let blobs = image.blobs.iter().map(|(digest, blob)| images::ImageBlob {
            digest: digest.clone(),
            size: blob.content.size,
        });

        let begin = PushRequest {
            blobs: blobs.collect(),
        };

        let body = serde_json::to_vec(&begin).step("cannot encode the request")?;

        let upload: PushResponse = self
            .post("begin", &[("name", &image.name)], body, SILENCE_MAX)
            .await?;

        let target = [("name", &*image.name), ("node", &*upload.node)];

        let missing: Vec<_> = image
            .blobs
            .iter()
            .filter(|(digest, _)| upload.missing.contains(digest))
            .collect();

        let total: u64 = missing.iter().map(|(_, blob)| blob.content.size).sum();
        let counters: Vec<_> = missing.iter().map(|_| Arc::new(AtomicU64::new(0))).collect();

        let transfers = missing
            .iter()
            .zip(&counters)
            .map(|(&(digest, blob), counter)| async move {
                send_blob(server, target, digest, blob, counter)
                    .await
                    .map(|()| digest.as_str())
            });

        let mut transfers = stream::iter(transfers).buffer_unordered(PARALLEL_MAX);

        loop {
            let bytes: u64 = counters.iter().map(|counter| counter.load(Relaxed)).sum();
            debug_assert!(bytes <= total, "no blob is read beyond its verified size");
            report(PushStage::Sending { bytes, total });

            match timeout(REPORT_EVERY, transfers.next()).await {
                Ok(Some(digest)) => self.record_sent(digest?),
                Ok(None) => break,
                Err(_) => {}
            }
        }

        let size: u64 = begin.blobs.iter().map(|blob| blob.size).sum();
        let patience = 5 * SILENCE_MAX + Duration::from_secs(size / REPLICATION_RATE_MIN);
        let query = [target[0], target[1], ("digest", image.digest.as_str())];

        let mut committing =
            std::pin::pin!(self.post::<images::PushedImage>("commit", &query, Vec::new(), patience));

        loop {
            report(PushStage::Replicating);

            if let Ok(committed) = timeout(REPORT_EVERY, &mut committing).await {
                return committed;
            }
        }
    }

    /// A blob may arrive twice, because a repeated attempt can get another node.
    fn record_sent(&mut self, digest: &'a str) {
        debug_assert!(
            self.image.blobs.contains_key(digest),
            "only blobs of the image are sent"
        );
        self.sent.insert(digest);
    }

    async fn post<T: DeserializeOwned>(
        &self,
        step: &str,
        query: &[(&str, &str)],
        body: Vec<u8>,
        patience: Duration,
    ) -> Result<T, Failure> {
        let path = format!("{PATH}/{step}");

        let answer = timeout(
            patience,
            self.server.send(Method::POST, &path, query, whole(body)),
        )
        .await;

        let answer = answer.map_err(|_| silence(&self.image.name, patience))??;
        serde_json::from_slice(&answer).step("cannot read the answer of the server")
    }
}

/// `counter` gets the number of bytes that the connection has taken.
async fn send_blob(
    server: &impl PushTransport,
    target: [(&str, &str); 2],
    digest: &str,
    blob: &ArchiveBlob,
    counter: &Arc<AtomicU64>,
) -> Result<(), Failure> {
    let unreadable = format!("cannot read the blob {digest} again");
    let read_error = Arc::new(OnceLock::new());

    let pieces = stream::try_unfold(blob.content.open().step(&unreadable)?, async |mut content| {
        let reading = tasks::spawn_blocking(move || {
            let mut piece = Vec::with_capacity(PIECE_BYTES as usize);
            content.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)?;
            io::Result::Ok((!piece.is_empty()).then(|| (Bytes::from(piece), content)))
        });

        reading.await?
    });

    let counting = counter.clone();
    let noting = read_error.clone();

    let frames = pieces
        .inspect_ok(move |piece| _ = counting.fetch_add(piece.len() as u64, Relaxed))
        .inspect_err(move |error: &io::Error| drop(noting.set(error.to_string())))
        .map_ok(Frame::data);

    let path = format!("{PATH}/blob");
    let size = blob.content.size.to_string();
    let query = [target[0], target[1], ("digest", digest), ("size", &size)];

    let mut sending =
        std::pin::pin!(server.send(Method::PUT, &path, &query, StreamBody::new(frames).boxed_unsync()));

    loop {
        let before = counter.load(Relaxed);

        match (timeout(SILENCE_MAX, &mut sending).await, read_error.get()) {
            (_, Some(error)) => return Err(Failure::new(FailureCode::Other, unreadable).why(error)),
            (Ok(answer), None) => return answer.map(drop),
            (Err(_), None) if counter.load(Relaxed) == before => {
                return Err(silence(target[0].1, SILENCE_MAX));
            }
            (Err(_), None) => {}
        }
    }
}

fn silence(name: &str, patience: Duration) -> Failure {
    Failure::new(FailureCode::TimedOut, format!("cannot push {name}"))
        .why(format!(
            "the server has been silent for {} seconds",
            patience.as_secs()
        ))
        .fix("see `kontiki status`, and push again: layers that have arrived are not sent twice")
}
