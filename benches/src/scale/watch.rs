//! A watch that behaves as client-go's reflector: it begins with the initial state, resumes after the last event or bookmark, and
//! asks for the state again only if the server no longer has the changes in between.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, ensure};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::tally::NodeCounters;
use crate::client::{EncodedRequest, LoadConnection};

pub(super) struct ResumingWatch {
    /// The collection with its selector.
    path: String,
    tally: Arc<NodeCounters>,
    /// Where to resume. `None` until the initial state is complete.
    version: Option<String>,
    /// The version of the object that the caller is working on. The object comes again if the watch is closed meanwhile.
    unconfirmed: Option<String>,
    body: Option<Incoming>,
    unread: Vec<u8>,
}

#[derive(Deserialize)]
struct WatchLine<T> {
    r#type: String,
    object: T,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Versioned {
    metadata: VersionMeta,
    code: u16,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct VersionMeta {
    resource_version: String,
}

impl ResumingWatch {
    pub(super) fn new(path: String, tally: Arc<NodeCounters>) -> Self {
        Self {
            path,
            tally,
            version: None,
            unconfirmed: None,
            body: None,
            unread: Vec::new(),
        }
    }

    /// The next object that was added or changed.
    pub(super) async fn next<T: DeserializeOwned>(&mut self, connection: &mut LoadConnection) -> Result<T> {
        loop {
            if let (Some(confirmed), Some(version)) = (self.unconfirmed.take(), &mut self.version) {
                *version = confirmed;
            }

            let line = self.line(connection).await?;
            let WatchLine::<Versioned> { r#type, object } = serde_json::from_slice(&line)?;
            let version = object.metadata.resource_version;

            match r#type.as_str() {
                "ERROR" => {
                    ensure!(object.code == 410, "{}", String::from_utf8_lossy(&line));
                    self.tally.relists.fetch_add(1, Relaxed);
                    self.close();
                    self.version = None;
                }
                "BOOKMARK" => {
                    self.tally
                        .watching
                        .fetch_add(usize::from(self.version.replace(version).is_none()), Relaxed);
                }
                "DELETED" => self.unconfirmed = Some(version),
                _ => {
                    self.unconfirmed = Some(version);
                    return Ok(serde_json::from_slice::<WatchLine<T>>(&line)?.object);
                }
            }
        }
    }

    pub(super) fn close(&mut self) {
        self.tally.watching.fetch_sub(
            usize::from(self.body.take().is_some() && self.version.is_some()),
            Relaxed,
        );

        self.unconfirmed = None;
        self.unread.clear();
    }

    async fn line(&mut self, connection: &mut LoadConnection) -> Result<Vec<u8>> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                return Ok(self.unread.drain(..=end).collect());
            }

            match &mut self.body {
                None => self.open(connection).await?,
                Some(body) => match body.frame().await {
                    Some(frame) => self
                        .unread
                        .extend_from_slice(&frame?.into_data().unwrap_or_default()),
                    None => self.close(),
                },
            }
        }
    }

    async fn open(&mut self, connection: &mut LoadConnection) -> Result<()> {
        let start = match &self.version {
            Some(version) => format!("resourceVersion={version}"),
            None => "sendInitialEvents=true&resourceVersionMatch=NotOlderThan".to_owned(),
        };

        let call = EncodedRequest::get(format!(
            "{}&watch=true&allowWatchBookmarks=true&{start}",
            self.path
        ));

        let answer = connection.open(&call).await?;

        if answer.status() == 429 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            return Ok(());
        }

        ensure!(answer.status().is_success(), "{}: {}", call.path, answer.status());
        self.body = Some(answer.into_body());

        self.tally
            .watching
            .fetch_add(usize::from(self.version.is_some()), Relaxed);

        Ok(())
    }
}
