//! Follows a collection: one list, then a watch that is resumed where it broke, and a new list only when the
//! server no longer has the changes in between.
//!
//! The loop has no type parameters. It passes objects on as [`Object`]s, and the cache or the caller gives
//! them their type back.
//!
//! Upstream: `k8s.io/client-go/tools/cache`.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::io::Lines;
use futures::stream::BoxStream;
use futures::{AsyncBufRead, AsyncBufReadExt, StreamExt};
use kube::core::Status;
use serde::Deserialize;
use serde::de::Error as _;
use tokio::time::Instant;

use crate::client::{Client, METADATA_ONLY, METADATA_ONLY_LIST, PartialObject, request, with_query};
use crate::decoded::Versions;
use crate::items::Items;
use crate::metadata::{Key, position};
use crate::object::{Decode, Object};
use crate::resource::Resource;
use crate::{failure, json};

/// Pause after the first failure. Each further failure doubles it.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Longest pause, so that a server that was unreachable for long is found again within half a minute.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Seconds until the server ends a watch. Without a limit it chooses one between 5 and 10 minutes.
const WATCH_SECONDS: &str = "290";

/// Selects the objects to follow.
#[derive(Debug, Clone)]
pub struct Source {
    resource: Resource,
    namespace: String,
    fields: String,
    labels: String,
    metadata_only: bool,
    pub(crate) versions: Option<Arc<Versions>>,
}

impl Source {
    /// All objects of a resource.
    pub fn all(resource: &Resource) -> Source {
        Source {
            resource: resource.clone(),
            namespace: String::new(),
            fields: String::new(),
            labels: String::new(),
            metadata_only: false,
            versions: None,
        }
    }

    /// The metadata of all objects of a resource.
    pub fn metadata(resource: &Resource) -> Source {
        Source { metadata_only: true, ..Source::all(resource) }
    }

    /// Only the objects of one namespace.
    pub fn namespace(self, namespace: &str) -> Source {
        Source { namespace: namespace.to_owned(), ..self }
    }

    /// Only the objects that match a field selector, such as `spec.nodeName=a`.
    pub fn fields(self, selector: &str) -> Source {
        Source { fields: selector.to_owned(), ..self }
    }

    /// Only the objects that match a label selector, such as `app=web`.
    pub fn labels(self, selector: &str) -> Source {
        Source { labels: selector.to_owned(), ..self }
    }

    pub(crate) fn path(&self, query: &[(&str, &str)]) -> String {
        let selectors = [("fieldSelector", self.fields.as_str()), ("labelSelector", self.labels.as_str())];
        let selectors = selectors.into_iter().filter(|(_, selector)| !selector.is_empty());
        let query: Vec<(&str, &str)> = query.iter().copied().chain(selectors).collect();
        with_query(self.resource.path(&self.namespace, "", ""), &query)
    }
}

/// The uids of the objects that exist and cannot be decoded.
pub(crate) type Unreadable = BTreeMap<Key, String>;

/// A change of the followed collection.
pub(crate) enum Update {
    /// The whole collection at a position: the first list, and each later one.
    Replace(Vec<Arc<dyn Object>>, Unreadable, u64),
    /// The object with this uid was created or changed at a position, and cannot be decoded.
    Unreadable(Key, String, u64),
    /// An object was created or changed.
    Put(Arc<dyn Object>),
    /// An object was deleted. This is its last state.
    Remove(Arc<dyn Object>),
    /// All changes up to a position have been passed on.
    Advance(u64),
}

/// Follows a collection for as long as the stream is polled. No change is lost when the caller stops waiting
/// in between.
pub(crate) fn follow(client: Client, source: Source, decode: Decode) -> BoxStream<'static, Update> {
    let follower = Follower {
        client,
        source,
        decode,
        from: None,
        watch: None,
        reported: Unreadable::new(),
        pause: BACKOFF_MIN,
    };
    futures::stream::unfold(follower, |mut follower| async move {
        let update = follower.next().await;
        Some((update, follower))
    })
    .boxed()
}

struct Follower {
    client: Client,
    source: Source,
    decode: Decode,
    /// Resource version up to which changes were passed on. `None` if a list is needed.
    from: Option<String>,
    watch: Option<Watch>,
    /// The objects that were logged as unreadable and have not been readable since.
    reported: Unreadable,
    /// Pause after the next failure.
    pause: Duration,
}

struct Watch {
    lines: Lines<Pin<Box<dyn AsyncBufRead + Send>>>,
    begin: Instant,
}

/// The fields that can be read in any object.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Identity {
    namespace: String,
    name: String,
    uid: String,
    resource_version: String,
}

#[derive(Deserialize)]
struct Identified {
    metadata: Identity,
}

impl Follower {
    async fn next(&mut self) -> Update {
        loop {
            let Some(step) = panics::contained("reflector", "", self.step()).await else {
                (self.from, self.watch) = (None, None);
                self.back_off().await;
                continue;
            };
            match step {
                Ok(Some(update)) => return update,
                Ok(None) => {}
                Err(error) => {
                    let what = failure::message(&error);
                    tracing::debug!(resource = %self.source.resource.plural, error = %what, "watch failed, retrying");
                    self.watch = None;
                    if failure::is_expired(&error) {
                        self.from = None;
                    }
                    self.back_off().await;
                }
            }
        }
    }

    async fn step(&mut self) -> Result<Option<Update>, kube::Error> {
        let Some(from) = &self.from else { return self.list().await.map(Some) };
        let Some(watch) = &mut self.watch else {
            let from = from.clone();
            self.watch = Some(self.open(&from).await?);
            return Ok(None);
        };
        match watch.lines.next().await {
            Some(Ok(line)) => self.read(&line),
            // The watch has ended or the connection broke. The next watch resumes after the last complete
            // line.
            Some(Err(_)) | None => {
                let begin = watch.begin;
                self.watch = None;
                if begin.elapsed() < BACKOFF_MIN {
                    // A server that ends each watch at once would otherwise get requests without a pause.
                    self.back_off().await;
                } else {
                    self.pause = BACKOFF_MIN;
                }
                Ok(None)
            }
        }
    }

    async fn back_off(&mut self) {
        tokio::time::sleep(self.pause).await;
        self.pause = (self.pause * 2).min(BACKOFF_MAX);
    }

    async fn list(&mut self) -> Result<Update, kube::Error> {
        let accept = self.source.metadata_only.then_some(METADATA_ONLY_LIST);
        let (client, request) =
            (self.client.clone(), request("GET", &self.source.path(&[]), accept, Vec::new()));
        let mut body = Box::pin(client.inner().request_stream(request).await?);
        let (mut list, mut objects, mut unreadable) = (Items::default(), Vec::new(), Unreadable::new());
        while let chunk @ [_, ..] = body.fill_buf().await.map_err(kube::Error::ReadEvents)? {
            let (length, item) = list.read(chunk).map_err(kube::Error::SerdeError)?;
            body.consume_unpin(length);
            let Some(text) = item else { continue };
            match self.decode(text) {
                Ok(object) => objects.push(object),
                Err(error) => {
                    let (Identity { namespace, name, uid, .. }, _) =
                        self.report(text, &error).map_err(kube::Error::SerdeError)?;
                    unreadable.insert(Key::new(namespace, name), uid);
                }
            }
            // A list from the server in this process never waits, and would keep the thread from the leases of nodes.
            tokio::task::coop::consume_budget().await;
        }
        let from = list.finish().map_err(kube::Error::SerdeError)?.resource_version;
        let at = position(&from);
        self.from = Some(from);
        self.pause = BACKOFF_MIN;
        self.reported.clone_from(&unreadable);
        Ok(Update::Replace(objects, unreadable, at))
    }

    async fn open(&mut self, from: &str) -> Result<Watch, kube::Error> {
        let begin = Instant::now();
        let path = self.source.path(&[
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", WATCH_SECONDS),
            ("resourceVersion", from),
        ]);
        let accept = self.source.metadata_only.then_some(METADATA_ONLY);
        let mut request = request("GET", &path, accept, Vec::new());
        // Some servers compress each event as a gzip member of its own, and most clients read only the first
        // member.
        let identity = http::HeaderValue::from_static("identity");
        request.headers_mut().insert(http::header::ACCEPT_ENCODING, identity);
        let body: Pin<Box<dyn AsyncBufRead + Send>> =
            Box::pin(self.client.inner().request_stream(request).await?);
        Ok(Watch { lines: body.lines(), begin })
    }

    /// Reads one line of the watch. An event of type `ERROR` becomes an error.
    fn read(&mut self, line: &str) -> Result<Option<Update>, kube::Error> {
        let event = json::event(line).map_err(kube::Error::SerdeError)?;
        let update = match &*event.kind {
            "ERROR" => {
                let (status, _) = json::first::<Status>(event.object).map_err(kube::Error::SerdeError)?;
                return Err(kube::Error::Api(status.boxed()));
            }
            "BOOKMARK" => {
                let (bookmark, _) =
                    json::object::<PartialObject>(event.object).map_err(kube::Error::SerdeError)?;
                let at = bookmark.metadata.position();
                self.from = Some(bookmark.metadata.resource_version);
                Update::Advance(at)
            }
            kind => {
                let object = match self.decode(event.object) {
                    Ok(object) => object,
                    Err(error) => return self.pass_over(kind, event.object, &error),
                };
                self.from = Some(object.resource_version().to_owned());
                if !self.reported.is_empty() {
                    self.reported.remove(&object.key());
                }
                if kind == "DELETED" { Update::Remove(object) } else { Update::Put(object) }
            }
        };
        Ok(Some(update))
    }

    /// An object whose decoder panics counts as unreadable.
    fn decode(&self, text: &str) -> Result<Arc<dyn Object>, serde_json::Error> {
        let decoded =
            panics::contain("decoder", &self.source.resource.plural, || match &self.source.versions {
                Some(versions) => versions.decode(text, self.decode),
                None => (self.decode)(text),
            });
        decoded.unwrap_or_else(|| Err(serde_json::Error::custom("the decoder panicked")))
    }

    /// Continues after an event whose object cannot be decoded. Otherwise one object would stop the whole collection.
    fn pass_over(
        &mut self,
        kind: &str,
        text: &str,
        error: &serde_json::Error,
    ) -> Result<Option<Update>, kube::Error> {
        let (Identity { namespace, name, uid, resource_version }, _) =
            self.report(text, error).map_err(kube::Error::SerdeError)?;
        if kind == "DELETED" {
            // An earlier state may have been passed on. A new list shows that the object is gone.
            self.from = None;
            self.watch = None;
            return Ok(None);
        }
        let at = position(&resource_version);
        self.from = Some(resource_version);
        Ok(Some(Update::Unreadable(Key::new(namespace, name), uid, at)))
    }

    /// Logs an object that cannot be decoded, unless it was logged before. Returns its identity and length.
    ///
    /// # Errors
    /// The text does not start with a complete object, for example because the connection broke.
    fn report(
        &mut self,
        text: &str,
        error: &serde_json::Error,
    ) -> Result<(Identity, usize), serde_json::Error> {
        let (Identified { metadata }, length) = json::object(text)?;
        let (resource, object) =
            (&self.source.resource.plural, Key::new(&metadata.namespace, &metadata.name));
        if self.reported.insert(object.clone(), metadata.uid.clone()).as_ref() != Some(&metadata.uid) {
            tracing::warn!(%resource, %object, %error, "cannot decode an object, keeping its last readable state");
        }
        crate::undecoded::note(crate::undecoded::Undecoded {
            resource: self.source.resource.clone(),
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            resource_version: metadata.resource_version.clone(),
            error: error.to_string(),
        });
        Ok((metadata, length))
    }
}
