//! The download of one object. It may take any time, and continues where a connection has failed.
//!
//! Each further response must have the same entity tag and size as the first one. Otherwise the result could consist of parts of
//! two versions of the object.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use hyper::body::Bytes;
use object_store::path::Path as Name;
use object_store::{Error, GetOptions, GetRange, ObjectMeta, ObjectStore};
use tokio::time::Instant;

/// The pause after a failed attempt doubles between these, and begins anew after progress.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(5);

pub(crate) struct ObjectDownload {
    store: Arc<dyn ObjectStore>,
    name: Name,
    /// How long it is tried without progress.
    patience: Duration,
    /// The object as the first response has described it.
    object: Option<ObjectMeta>,
    body: Option<BoxStream<'static, Result<Bytes, Error>>>,
    offset: u64,
}

impl ObjectDownload {
    pub(crate) fn new(store: Arc<dyn ObjectStore>, name: Name, patience: Duration) -> Self {
        Self {
            store,
            name,
            patience,
            object: None,
            body: None,
            offset: 0,
        }
    }

    /// Requests the bytes from the present offset on. It fails if the object was replaced since the first request.
    pub(crate) async fn connect(&mut self) -> Result<(), Error> {
        let range = (self.offset > 0).then_some(GetRange::Offset(self.offset));

        let response = self
            .store
            .get_opts(
                &self.name,
                GetOptions {
                    range,
                    ..GetOptions::default()
                },
            )
            .await?;

        let first = self.object.get_or_insert_with(|| response.meta.clone());

        if (&first.e_tag, first.size) != (&response.meta.e_tag, response.meta.size) {
            let source = "it was replaced during the download".into();

            return Err(Error::Precondition {
                path: self.name.to_string(),
                source,
            });
        }

        self.body = Some(response.into_stream());
        Ok(())
    }

    pub(crate) fn into_stream(self) -> BoxStream<'static, Result<Bytes, Error>> {
        let next =
            |mut download: Self| async move { Ok(download.next().await?.map(|bytes| (bytes, download))) };

        futures::stream::try_unfold(self, next).boxed()
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let began = Instant::now();
        let mut pause = PAUSE_MIN;

        loop {
            match self.attempt().await {
                // The other kinds are answers of the store that will not change.
                Err(error @ Error::Generic { .. }) if began.elapsed() < self.patience => {
                    tracing::debug!(name = %self.name, offset = self.offset, %error, "resuming a download");
                    self.body = None;
                    tokio::time::sleep(pause).await;
                    pause = PAUSE_MAX.min(pause * 2);
                }
                result => return result,
            }
        }
    }

    async fn attempt(&mut self) -> Result<Option<Bytes>, Error> {
        if self.body.is_none() && !self.is_complete() {
            self.connect().await?;
        }

        let Some(body) = &mut self.body else {
            return Ok(None);
        };

        let bytes = body.next().await.transpose()?;
        self.offset += bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);

        if bytes.is_none() && !self.is_complete() {
            return Err(Error::Generic {
                store: "download",
                source: "the response ended early".into(),
            });
        }

        Ok(bytes)
    }

    fn is_complete(&self) -> bool {
        self.object
            .as_ref()
            .is_some_and(|object| self.offset >= object.size)
    }
}
