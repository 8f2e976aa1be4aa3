//! Calls conversion webhooks to convert the objects of a custom resource from and to their stored version.
//!
//! Every read of an object through another version asks the webhook. Lists and watches, which would ask about the same
//! objects again and again, keep the answers until the object or the definition changes.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver/conversion`.

mod review;

use crate::remote::{EndpointResolver, WebhookClient};
use crate::resources::catalog::{CustomResourceConverter, ServedKind};
use crate::resources::clock;
use crate::resources::encoding::versions::{VersionKey, VersionSlot};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kinds::tree;
use mvcc::{Entry, Key, StoredObject};
use schema::Tree;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Time limit of a conversion, as upstream.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Size limit of an answer. A batch is at most [`BATCH_BYTES`] and one object long, and objects rarely grow much.
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// Stored size of the objects in one request. An object that is larger is sent alone.
const BATCH_BYTES: usize = 1 << 20;
/// Number of objects in one request, so that a webhook answers in time.
const BATCH_OBJECTS: usize = 500;
/// Number of requests that a list sends at the same time.
const BATCHES_AT_ONCE: usize = 4;

/// The conversion webhook of a definition.
pub(super) struct WebhookConverter {
    server: Weak<ApiServerState>,
    webhook: WebhookClient,
    /// The version of ConversionReview that it gets.
    version: &'static str,
}

impl WebhookConverter {
    /// Reads `spec.conversion` of a definition.
    pub(super) fn read(server: Weak<ApiServerState>, conversion: &Tree) -> Self {
        let mut config = tree::at(conversion, "webhook.clientConfig")
            .cloned()
            .unwrap_or_default();

        // As in upstream, a bundle of white space stands for the authorities of the host.
        let bundle = STANDARD
            .decode(tree::str_at(&config, "caBundle"))
            .unwrap_or_default();

        if bundle.iter().all(u8::is_ascii_whitespace) {
            tree::remove(&mut config, "caBundle");
        }

        let versions = tree::strings_at(conversion, "webhook.conversionReviewVersions");

        let version = versions.iter().find_map(|version| match *version {
            "v1" => Some("v1"),
            "v1beta1" => Some("v1beta1"),
            _ => None,
        });

        let webhook = WebhookClient::read(&config, ANSWER_BYTES_MAX);

        Self {
            server,
            webhook,
            version: version.unwrap_or("v1"),
        }
    }

    async fn ask(&self, objects: Vec<Tree>, api_version: &str) -> ApiResult<Vec<Tree>> {
        let Some(server) = self.server.upgrade() else {
            return Err(ApiError::Unavailable("the server is stopping".into()));
        };

        let uid = clock::uid(&server.env);
        let body = Bytes::from(review::request(self.version, &uid, api_version, &objects));
        let catalog = server.catalog();

        let services = EndpointResolver {
            store: &server.store,
            codec: &server.codec,
            catalog: &catalog,
            env: &server.env,
            slices: &server.slices,
            reach: server.reach(),
        };

        let answer = self
            .webhook
            .post(services, body, TIMEOUT)
            .await
            .map_err(|error| error.to_string());

        let answer = answer.and_then(|answer| review::read(&answer, self.version, &uid));
        review::accept(answer, objects, api_version).map_err(ApiError::Plain)
    }
}

impl CustomResourceConverter for WebhookConverter {
    fn translate<'a>(
        &'a self,
        objects: Vec<Tree>,
        api_version: &'a str,
    ) -> BoxFuture<'a, ApiResult<Vec<Tree>>> {
        Box::pin(self.ask(objects, api_version))
    }
}

/// Converts stored objects to the version of a kind.
async fn convert(
    server: &ApiServerState,
    kind: &ServedKind,
    entries: &[Arc<Entry>],
) -> ApiResult<Vec<Arc<Entry>>> {
    let Some(translation) = &kind.translation else {
        return Ok(entries.to_vec());
    };

    let Some(custom) = &kind.custom else {
        return Ok(entries.to_vec());
    };

    let read = |entry: &Arc<Entry>| {
        server
            .codec
            .stored_tree(&entry.object)
            .map(|stored| custom.revived(stored))
    };

    let objects = entries.iter().map(read).collect::<ApiResult<Vec<Tree>>>()?;

    let converted = translation
        .translator
        .translate(objects, &kind.api_version)
        .await?;

    let converted = converted.into_iter().zip(entries).map(|(mut object, entry)| {
        kind.fit(&mut object);
        Arc::new(server.codec.converted(kind, entry, &object))
    });

    Ok(converted.collect())
}

/// A stored object in the version of a kind.
pub(crate) async fn entry(
    server: &ApiServerState,
    kind: &ServedKind,
    entry: &Arc<Entry>,
) -> ApiResult<Arc<Entry>> {
    if !kind.is_foreign(&entry.object) {
        return Ok(entry.clone());
    }

    let converted = convert(server, kind, std::slice::from_ref(entry)).await?;
    Ok(converted.into_iter().next().expect("one answer for each object"))
}

/// The same for a reader that sees many objects, such as a watch: the answer is kept, and readers that ask at the same time
/// share one request.
pub(crate) async fn shared(
    server: &ApiServerState,
    kind: &ServedKind,
    stored: &Arc<Entry>,
) -> ApiResult<Arc<Entry>> {
    if !kind.is_foreign(&stored.object) {
        return Ok(stored.clone());
    }

    let slot = slot(server, kind, stored);

    slot.cell
        .get_or_try_init(|| entry(server, kind, stored))
        .await
        .cloned()
}

/// Stored objects in the version of a kind. Those that are not known yet are converted in batches.
pub(crate) async fn all(
    server: &ApiServerState,
    kind: &ServedKind,
    mut entries: Vec<Arc<Entry>>,
) -> ApiResult<Vec<Arc<Entry>>> {
    let mut batches: Vec<Vec<usize>> = Vec::new();
    let mut bytes = 0;

    for (index, entry) in entries.iter_mut().enumerate() {
        if !kind.is_foreign(&entry.object) {
            continue;
        }

        if let Some(known) = slot(server, kind, entry).cell.get() {
            *entry = known.clone();
            continue;
        }

        let size = entry.object.bytes.len();

        match batches
            .last_mut()
            .filter(|batch| bytes + size <= BATCH_BYTES && batch.len() < BATCH_OBJECTS)
        {
            Some(batch) => batch.push(index),
            None => {
                batches.push(vec![index]);
                bytes = 0;
            }
        }

        bytes += size;
    }

    if batches.is_empty() {
        return Ok(entries);
    }

    let sources: Vec<Vec<Arc<Entry>>> = batches
        .iter()
        .map(|batch| batch.iter().map(|index| entries[*index].clone()).collect())
        .collect();

    let converted: Vec<Vec<Arc<Entry>>> = stream::iter(sources)
        .map(async |batch| convert(server, kind, &batch).await)
        .buffered(BATCHES_AT_ONCE)
        .try_collect()
        .await?;

    for (index, converted) in batches.into_iter().flatten().zip(converted.into_iter().flatten()) {
        // Another list may have been faster; both answers are valid.
        let _ = slot(server, kind, &entries[index]).cell.set(converted.clone());
        entries[index] = converted;
    }

    Ok(entries)
}

fn slot(server: &ApiServerState, kind: &ServedKind, entry: &Entry) -> VersionSlot {
    let revision = entry.revision.0;

    let slot = server.versions.get(
        revision,
        VersionKey {
            revision,
            kind: kind.id,
        },
        || Ok::<_, std::convert::Infallible>(VersionSlot::new(entry.object.bytes.len())),
    );

    let Ok(slot) = slot;
    slot
}

/// Encodes an object for the store, in the version in which objects of its kind are stored.
pub(crate) async fn object(
    server: &ApiServerState,
    kind: &ServedKind,
    key: Key,
    object: &Tree,
) -> ApiResult<StoredObject> {
    let translation = kind.translation.as_ref();

    let Some((translation, storage)) = translation.and_then(|own| Some((own, own.storage.as_ref()?))) else {
        return server.codec.object(kind, key, object);
    };

    let answer = translation
        .translator
        .translate(vec![object.clone()], &storage.api_version)
        .await?;

    let mut stored = answer.into_iter().next().expect("one answer for each object");
    storage.fit(&mut stored);
    server.codec.object(storage, key, &stored)
}

/// The result of a dry run: the object as it would be read after it was stored. The version in which a custom resource is
/// stored may lack fields, and may have defaults.
pub(crate) async fn as_if_stored(
    server: &ApiServerState,
    kind: &ServedKind,
    key: Key,
    wanted: Tree,
) -> ApiResult<Tree> {
    if kind.custom.is_none() || *kind.api_version == *kind.stored.api_version {
        return Ok(wanted);
    }

    let revision = mvcc::Revision(0);

    let stored = Arc::new(Entry::new(
        object(server, kind, key, &wanted).await?,
        revision,
        revision,
    ));

    let mut read = server
        .codec
        .tree(kind, &*entry(server, kind, &stored).await?, revision)?;

    match tree::at(&wanted, "metadata.resourceVersion") {
        Some(version) => tree::set(&mut read, "metadata.resourceVersion", version.clone()),
        None => drop(tree::remove(&mut read, "metadata.resourceVersion")),
    }

    Ok(read)
}
