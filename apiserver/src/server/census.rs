//! Lists every kind through the request chain, to show that a stored state can be served. It writes nothing, and calls neither
//! a webhook nor an aggregated server.

use crate::resources::catalog::ServedKind;
use crate::server::ApiServer;
use access::{UserInfo, groups, users};
use axum::body::Body;
use futures::future::BoxFuture;
use schema::Tree;
use std::collections::BTreeSet;
use tower::Service as _;
use values::percent;

/// The most objects in one response, and their bytes. A response is in memory twice, as text and as a tree.
const PAGE_MAX: usize = 500;
const PAGE_BYTES_MAX: usize = 4 << 20;
/// The only form in which a server without the keys lists encrypted objects.
const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

/// The result of [`ApiServer::census`].
#[derive(Debug, Default)]
pub struct ObjectCensus {
    /// The number of kinds. Each version counts.
    pub kinds: usize,
    /// The number of objects.
    pub objects: usize,
    /// The stored resources that were not listed: they need a conversion webhook, or none of their versions is served.
    pub skipped: Vec<String>,
}

impl ApiServer {
    /// Lists every kind, and compares the lists with the store. It is called instead of [`ApiServer::bootstrap`], on a store
    /// without other writers.
    ///
    /// # Errors
    /// A list fails, or lacks objects.
    pub fn census(&self) -> BoxFuture<'_, Result<ObjectCensus, String>> {
        Box::pin(async move {
            let view = self.inner.store.view();
            self.inner.apply_settings(&view);
            crate::handlers::custom::load_once(&self.inner);
            let catalog = self.inner.catalog();
            let mut census = ObjectCensus::default();
            let mut listed = BTreeSet::new();

            for kind in catalog
                .kinds()
                .iter()
                .filter(|kind| kind.is_stored() && kind.has_verb("list"))
            {
                if view
                    .list(&kind.stored_as, None, None)
                    .any(|entry| kind.is_foreign(&entry.object))
                {
                    continue;
                }

                let is_lost = view
                    .list(&kind.stored_as, None, None)
                    .any(|entry| self.inner.codec.is_lost(&entry.object));

                let accept = if is_lost {
                    METADATA_ONLY
                } else {
                    "application/json"
                };

                let found = self.count(kind, accept).await?;
                let stored = view.count(&kind.stored_as, None);

                if found < stored {
                    return Err(format!("{} lists {found} of {stored} objects", path(kind)));
                }

                census.kinds += 1;

                census.objects += if listed.insert(kind.stored_as.clone()) {
                    stored
                } else {
                    0
                };
            }

            census.skipped = view
                .resources()
                .filter(|name| !listed.contains(*name) && !api_objects::credentials::is_record(name))
                .map(ToString::to_string)
                .collect();

            Ok(census)
        })
    }

    async fn count(&self, kind: &ServedKind, accept: &str) -> Result<usize, String> {
        let mut client = self.local(
            UserInfo::authenticated(users::ADMIN, &[groups::MASTERS]),
            "kontiki",
        );

        let path = path(kind);
        let view = self.inner.store.view();
        let objects = view.list(&kind.stored_as, None, None);
        let largest = objects.map(|entry| entry.object.bytes.len()).fold(1, usize::max);
        let limit = (PAGE_BYTES_MAX / largest).clamp(1, PAGE_MAX);

        let mut token = String::new();
        let mut count = 0;
        let failed = |error: &dyn std::fmt::Display| format!("cannot list {path}: {error}");

        loop {
            let request = http::Request::get(format!("{path}?limit={limit}&continue={token}"))
                .header(http::header::ACCEPT, accept)
                .body(Body::empty());

            let request = request.map_err(|error| failed(&error))?;
            let Ok(response) = client.call(request).await;
            let status = response.status();

            let bytes = axum::body::to_bytes(response.into_body(), usize::MAX)
                .await
                .map_err(|error| failed(&error))?;

            let page: Tree = serde_json::from_slice(&bytes).map_err(|error| failed(&error))?;

            if !status.is_success() {
                return Err(failed(&page["message"].as_str().unwrap_or(status.as_str())));
            }

            count += page["items"].as_array().map_or(0, Vec::len);

            match page["metadata"]["continue"]
                .as_str()
                .filter(|next| !next.is_empty())
            {
                Some(next) => token = percent::encode(next, percent::EVERYTHING),
                None => return Ok(count),
            }
        }
    }
}

fn path(kind: &ServedKind) -> String {
    let root = if kind.resource.group.is_empty() {
        "api"
    } else {
        "apis"
    };

    format!("/{root}/{}/{}", kind.api_version, kind.resource.plural)
}
