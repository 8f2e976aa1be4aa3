//! Follows a collection: one list, then a watch that is resumed where it broke, and a new list only when the
//! server no longer has the changes in between.
//!
//! The loop has no type parameters. It passes objects on as [`ReflectedObject`]s, and the cache or the caller gives
//! them their type back.
//!
//! Upstream: `k8s.io/client-go/tools/cache`.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use http::HeaderValue;
use kube::client::Body;
use kube::core::Status;
use serde::Deserialize;
use serde::de::Error as _;
use tokio::time::Instant;

use crate::client::{Client, METADATA_ONLY, METADATA_ONLY_LIST, PartialObject, request, text, with_query};
use crate::decoded::{DecodedVersions, FirstList};
use crate::items::ListSplitter;
use crate::lines::{LineSplitter, next_piece};
use crate::metadata::{ObjectKey, position};
use crate::object::{DecodeFn, ListedObjects, ReflectedObject, UnreadableObjects};
use crate::resource::{ObjectPath, ResourceType};
use crate::{failure, json};

/// Pause after the first failure. Each further failure doubles it.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Longest pause, so that a server that was unreachable for long is found again within half a minute.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Seconds until the server ends a watch. Without a limit it chooses one between 5 and 10 minutes.
const WATCH_SECONDS: &str = "290";

/// Objects of a list after which the other tasks of the thread run, which is after about 10 ms. With shorter turns, a list would
/// hardly advance while thousands of nodes connect.
pub(crate) const OBJECTS_A_TURN: usize = 1024;

/// Selects the objects to follow.
#[derive(Debug, Clone)]
pub struct WatchSource {
    resource: ResourceType,
    namespace: String,
    fields: String,
    labels: String,
    metadata_only: bool,
    needs_managed_fields: bool,
    pub(crate) versions: Option<Arc<DecodedVersions>>,
}

impl WatchSource {
    /// All objects of a resource.
    pub fn all(resource: &ResourceType) -> WatchSource {
        WatchSource {
            resource: resource.clone(),
            namespace: String::new(),
            fields: String::new(),
            labels: String::new(),
            metadata_only: false,
            needs_managed_fields: false,
            versions: None,
        }
    }

    /// The metadata of all objects of a resource.
    pub fn metadata(resource: &ResourceType) -> WatchSource {
        WatchSource {
            metadata_only: true,
            ..WatchSource::all(resource)
        }
    }

    /// Only the objects of one namespace.
    pub fn namespace(self, namespace: &str) -> WatchSource {
        WatchSource {
            namespace: namespace.to_owned(),
            ..self
        }
    }

    /// Only the objects that match a field selector, such as `spec.nodeName=a`.
    pub fn fields(self, selector: &str) -> WatchSource {
        WatchSource {
            fields: selector.to_owned(),
            ..self
        }
    }

    /// Only the objects that match a label selector, such as `app=web`.
    pub fn labels(self, selector: &str) -> WatchSource {
        WatchSource {
            labels: selector.to_owned(),
            ..self
        }
    }

    /// Keeps `metadata.managedFields`, which are otherwise left out.
    pub fn with_managed_fields(self) -> WatchSource {
        WatchSource {
            needs_managed_fields: true,
            ..self
        }
    }

    /// `accept_metadata` is the media type that asks for metadata only. It differs between lists and watches.
    fn request(&self, query: &[(&str, &str)], accept_metadata: &'static str) -> http::Request<Vec<u8>> {
        let accept = if self.metadata_only {
            Some(accept_metadata)
        } else {
            None
        };
        let body = Vec::new();
        let mut request = request("GET", self.path(query), accept, body);

        if !self.needs_managed_fields {
            request
                .headers_mut()
                .insert(api_objects::lean::HEADER, HeaderValue::from_static("true"));
        }

        request
    }

    pub(crate) fn path(&self, query: &[(&str, &str)]) -> String {
        let mut query = query.to_vec();

        if !self.fields.is_empty() {
            query.push(("fieldSelector", &self.fields));
        }

        if !self.labels.is_empty() {
            query.push(("labelSelector", &self.labels));
        }

        let collection = self.resource.path(ObjectPath::collection_in(&self.namespace));

        with_query(collection, &query)
    }
}

/// A change of the followed collection.
pub(crate) enum ReflectorEvent {
    /// The whole collection at a position: the first list, and each later one.
    Replace(Vec<Arc<dyn ReflectedObject>>, UnreadableObjects, u64),
    /// The object with this uid was created or changed at a position, and cannot be decoded.
    Unreadable(ObjectKey, String, u64),
    /// An object was created or changed.
    Put(Arc<dyn ReflectedObject>),
    /// An object was deleted. This is its last state.
    Remove(Arc<dyn ReflectedObject>),
    /// All changes up to a position have been passed on.
    Advance(u64),
}

/// Follows a collection for as long as the stream is polled. No change is lost when the caller stops waiting
/// in between.
pub(crate) fn follow(
    client: Client,
    source: WatchSource,
    decode: DecodeFn,
) -> BoxStream<'static, ReflectorEvent> {
    follow_from(client, source, decode, None)
}

/// Like [`follow`]. It begins with a list that it shares with other reflectors of the same source, if there is one.
pub(crate) fn follow_from(
    client: Client,
    source: WatchSource,
    decode: DecodeFn,
    first_list: Option<Arc<FirstList>>,
) -> BoxStream<'static, ReflectorEvent> {
    let decoder = Decoder {
        source,
        decode,
        is_lean: false,
        reported: UnreadableObjects::new(),
    };

    // Boxed, because the stream moves it in each step.
    let reflector = Box::new(Reflector {
        client,
        decoder,
        first_list,
        from: None,
        watch: None,
        pause: BACKOFF_MIN,
    });

    futures::stream::unfold(reflector, |mut reflector| async move {
        let event = reflector.next().await;
        Some((event, reflector))
    })
    .boxed()
}

struct Reflector {
    client: Client,
    decoder: Decoder,
    /// Present until the first list has been passed on.
    first_list: Option<Arc<FirstList>>,
    /// Resource version up to which changes were passed on. `None` if a list is needed.
    from: Option<String>,
    watch: Option<OpenWatch>,
    /// Pause after the next failure.
    pause: Duration,
}

struct OpenWatch {
    lines: LineSplitter,
    begin: Instant,
}

struct Decoder {
    source: WatchSource,
    decode: DecodeFn,
    /// Whether the server sends the [lean form](api_objects::lean).
    is_lean: bool,
    /// The objects that were logged as unreadable and have not been readable since.
    reported: UnreadableObjects,
}

/// The fields that can be read in any object.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct MinimalMetadata {
    namespace: String,
    name: String,
    uid: String,
    resource_version: String,
}

#[derive(Deserialize)]
struct MinimalObject {
    metadata: MinimalMetadata,
}

impl Reflector {
    async fn next(&mut self) -> ReflectorEvent {
        loop {
            let no_object = "";

            let Some(step) = panics::contained("reflector", no_object, self.step()).await else {
                // The panic may have lost a change.
                self.require_list();
                self.back_off().await;
                continue;
            };

            match step {
                Ok(Some(event)) => return event,
                Ok(None) => {}
                Err(error) => {
                    let message = failure::message(&error);
                    tracing::debug!(resource = %self.decoder.source.resource.plural, error = %message, "watch failed, retrying");

                    self.watch = None;

                    if failure::is_expired(&error) {
                        self.from = None;
                    }

                    self.back_off().await;
                }
            }
        }
    }

    /// Lists, opens a watch or reads one line of it, whichever is due.
    ///
    /// The futures of requests are boxed, so that the one for each event is small.
    async fn step(&mut self) -> Result<Option<ReflectorEvent>, kube::Error> {
        let Some(from) = &mut self.from else {
            let event = Box::pin(self.list()).await?;
            return Ok(Some(event));
        };

        let Some(watch) = &mut self.watch else {
            let from = from.clone();
            self.watch = Some(Box::pin(self.open(&from)).await?);
            return Ok(None);
        };

        // A watch of the server in this process does not wait while there are changes.
        tokio::task::coop::consume_budget().await;

        match watch.lines.next().await {
            Ok(Some(line)) => {
                let event = self.decoder.event(text(line)?, from)?;

                if event.is_none() {
                    self.require_list();
                }

                Ok(event)
            }
            // The watch has ended or the connection broke. The next watch resumes after the last complete
            // line.
            Ok(None) | Err(_) => {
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

    fn require_list(&mut self) {
        self.from = None;
        self.watch = None;
    }

    async fn back_off(&mut self) {
        tokio::time::sleep(self.pause).await;
        self.pause = (self.pause * 2).min(BACKOFF_MAX);
    }

    async fn list(&mut self) -> Result<ReflectorEvent, kube::Error> {
        let listed = match self.first_list.clone() {
            Some(shared) => shared.get_or_try_init(|| self.read_list()).await?.clone(),
            None => self.read_list().await?,
        };

        let at = position(&listed.resource_version);
        self.first_list = None;
        self.from = Some(listed.resource_version);
        self.pause = BACKOFF_MIN;
        self.decoder.is_lean = listed.is_lean;
        self.decoder.reported.clone_from(&listed.unreadable);

        Ok(ReflectorEvent::Replace(listed.objects, listed.unreadable, at))
    }

    async fn read_list(&mut self) -> Result<ListedObjects, kube::Error> {
        let versions = self.decoder.source.versions.clone();

        let _permit = match &versions {
            Some(versions) => versions.listing.acquire().await.ok(),
            None => None,
        };

        let request = self.decoder.source.request(&[], METADATA_ONLY_LIST);
        let response = self.client.send(request).await?;
        self.decoder.is_lean = response.headers().contains_key(api_objects::lean::HEADER);

        let body = response.into_body();

        let mut listed = ListedObjects {
            is_lean: self.decoder.is_lean,
            ..ListedObjects::default()
        };

        listed.resource_version = if self.decoder.is_lean {
            self.decoder.list_of_lines(body, &mut listed).await?
        } else {
            self.decoder.list(body, &mut listed).await?
        };

        Ok(listed)
    }

    async fn open(&mut self, from: &str) -> Result<OpenWatch, kube::Error> {
        let begin = Instant::now();

        let query = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", WATCH_SECONDS),
            ("resourceVersion", from),
        ];

        let mut request = self.decoder.source.request(&query, METADATA_ONLY);

        // Some servers compress each event as a gzip member of its own, and most clients read only the first
        // member.
        request.headers_mut().insert(
            http::header::ACCEPT_ENCODING,
            HeaderValue::from_static("identity"),
        );

        let response = self.client.send(request).await?;
        let lines = LineSplitter::new(response.into_body());

        Ok(OpenWatch { lines, begin })
    }
}

impl Decoder {
    /// Reads a list, and returns its resource version.
    async fn list(&mut self, mut body: Body, listed: &mut ListedObjects) -> Result<String, kube::Error> {
        let mut items = ListSplitter::default();

        while let Some(piece) = next_piece(&mut body).await? {
            let mut rest = &piece[..];

            while !rest.is_empty() {
                let (length, item) = items.read(rest).map_err(kube::Error::SerdeError)?;
                rest = &rest[length..];

                if let Some(item) = item {
                    self.item(item, listed).await?;
                }
            }
        }

        let metadata = items.finish().map_err(kube::Error::SerdeError)?;
        Ok(metadata.resource_version)
    }

    /// Like [`Decoder::list`], for the [lean form](api_objects::lean).
    async fn list_of_lines(&mut self, body: Body, listed: &mut ListedObjects) -> Result<String, kube::Error> {
        let mut lines = LineSplitter::new(body);
        let mut envelope = String::new();

        while let Some(line) = lines.next().await? {
            let line = text(line)?;

            // The first line also begins with a brace, but it opens the list itself.
            let is_item = line.starts_with('{') && !envelope.is_empty();

            if is_item {
                self.item(line, listed).await?;
            } else {
                envelope.push_str(line);
            }
        }

        let mut refuse_item = |_: &str| Err(serde_json::Error::custom("an item does not begin a line"));
        let metadata = json::list(&envelope, &mut refuse_item).map_err(kube::Error::SerdeError)?;

        Ok(metadata.resource_version)
    }

    async fn item(&mut self, text: &str, listed: &mut ListedObjects) -> Result<(), kube::Error> {
        match self.decode(text) {
            Ok(object) => listed.objects.push(object),
            Err(error) => {
                let metadata = self.report(text, &error)?;
                let key = ObjectKey::new(metadata.namespace, metadata.name);

                listed.unreadable.insert(key, metadata.uid);
            }
        }

        // A list from the server in this process never waits, and would keep the thread from the leases of nodes.
        if (listed.objects.len() + listed.unreadable.len()).is_multiple_of(OBJECTS_A_TURN) {
            tokio::task::yield_now().await;
        }

        Ok(())
    }

    /// Reads one line of a watch, and advances `from`. An event of type `ERROR` becomes an error. Returns `None` if a new list is
    /// needed.
    fn event(&mut self, line: &str, from: &mut String) -> Result<Option<ReflectorEvent>, kube::Error> {
        let raw = json::event(line).map_err(kube::Error::SerdeError)?;

        let event = match &*raw.kind {
            "ERROR" => {
                let (status, _) = json::first::<Status>(raw.object).map_err(kube::Error::SerdeError)?;
                return Err(kube::Error::Api(status.boxed()));
            }
            "BOOKMARK" => {
                let (bookmark, _) =
                    json::object::<PartialObject>(raw.object).map_err(kube::Error::SerdeError)?;

                *from = bookmark.metadata.resource_version;
                ReflectorEvent::Advance(position(from))
            }
            "DELETED" => match self.decode(raw.object) {
                Ok(object) => {
                    self.advance_to(&*object, from);
                    ReflectorEvent::Remove(object)
                }
                Err(error) => {
                    self.report(raw.object, &error)?;

                    // An earlier state may have been passed on. A new list shows that the object is gone.
                    return Ok(None);
                }
            },
            _ => match self.decode(raw.object) {
                Ok(object) => {
                    self.advance_to(&*object, from);
                    ReflectorEvent::Put(object)
                }
                // One object must not stop the whole collection.
                Err(error) => {
                    let metadata = self.report(raw.object, &error)?;
                    let key = ObjectKey::new(metadata.namespace, metadata.name);

                    *from = metadata.resource_version;
                    ReflectorEvent::Unreadable(key, metadata.uid, position(from))
                }
            },
        };

        Ok(Some(event))
    }

    /// Moves `from` past a readable object. If the object becomes unreadable later, it is logged again.
    fn advance_to(&mut self, object: &dyn ReflectedObject, from: &mut String) {
        object.resource_version().clone_into(from);

        // The key is allocated, and the map is almost always empty.
        if !self.reported.is_empty() {
            self.reported.remove(&object.key());
        }
    }

    /// An object whose decoder panics counts as unreadable.
    fn decode(&self, text: &str) -> Result<Arc<dyn ReflectedObject>, serde_json::Error> {
        // In the types of `k8s-openapi`, the managed fields of a pod take more memory than the rest of it.
        let is_wanted_whole = self.is_lean || self.source.needs_managed_fields;

        let shorter = if is_wanted_whole {
            None
        } else {
            json::without_managed_fields(text)
        };

        let text = shorter.as_deref().unwrap_or(text);

        let decoded = panics::contain("decoder", &self.source.resource.plural, || {
            match &self.source.versions {
                Some(versions) => versions.decode(text, self.decode),
                None => (self.decode)(text),
            }
        });

        decoded.unwrap_or_else(|| Err(serde_json::Error::custom("the decoder panicked")))
    }

    /// Logs an object that cannot be decoded, unless it was logged before. Returns its identity.
    ///
    /// # Errors
    /// The text does not start with a complete object, for example because the connection broke.
    fn report(&mut self, text: &str, error: &serde_json::Error) -> Result<MinimalMetadata, kube::Error> {
        let (MinimalObject { metadata }, _) = json::object(text).map_err(kube::Error::SerdeError)?;
        let resource = &self.source.resource.plural;
        let object = ObjectKey::new(&metadata.namespace, &metadata.name);

        let reported_uid = self.reported.insert(object.clone(), metadata.uid.clone());

        if reported_uid.as_ref() != Some(&metadata.uid) {
            tracing::warn!(%resource, %object, %error, "cannot decode an object, keeping its last readable state");
        }

        crate::undecoded::note(crate::undecoded::UndecodedObject {
            resource: self.source.resource.clone(),
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            resource_version: metadata.resource_version.clone(),
            error: error.to_string(),
        });

        Ok(metadata)
    }
}

#[test]
fn managed_fields_from_the_network_are_decoded_only_on_request() {
    type Map = crate::TypedObject<k8s_openapi::api::core::v1::ConfigMap>;
    let text = r#"{"metadata":{"managedFields":[{"manager":"]"}],"name":"a"},"data":{"managedFields":"b"}}"#;
    let all = WatchSource::all(&ResourceType::namespaced("", "v1", "configmaps", "ConfigMap"));

    for (source, is_kept) in [(all.clone(), false), (all.with_managed_fields(), true)] {
        let decode = crate::object::decode::<Map>;

        let decoder = Decoder {
            source,
            decode,
            is_lean: false,
            reported: UnreadableObjects::new(),
        };

        let map = crate::object::typed::<Map>(decoder.decode(text).unwrap());
        assert_eq!(map.metadata.managed_fields.is_some(), is_kept);

        assert_eq!(
            (map.key().name.as_str(), map.data.as_ref().map(|data| data.len())),
            ("a", Some(1))
        );
    }
}
