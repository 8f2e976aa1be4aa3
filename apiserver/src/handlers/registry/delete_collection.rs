//! DELETE of a collection: lists the objects, then deletes each of them.

use super::chunks;
use super::delete::{DeleteAdmission, delete_key};
use super::list::{self, ListSelection};
use super::propose::linearizable;
use super::remaining::stored_bytes;
use crate::handlers::admission::{self, AdmissionEffects, AdmissionOperation, PluginRequest};
use crate::handlers::custom::conversion;
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::negotiate::{self, OfferedMedia};
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::request::options::{DeleteOptions, ListOptions};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kinds::Subresource;
use mvcc::Entry;
use schema::Tree;
use std::sync::Arc;

/// Deletions that run at the same time in a namespace that is being deleted, so that they share the syncs of the log. Elsewhere
/// the order matters: a refusal must keep the objects after it.
const TERMINATING_CONCURRENCY: usize = 32;

/// Deletes all selected objects and responds with a list of them.
pub(super) async fn delete_collection(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    let accepted = context.negotiate(OfferedMedia {
        table: true,
        partial: true,
        partial_list: true,
        watch: false,
    })?;

    let selection = ListSelection::new(
        context,
        kind,
        ListOptions::parse(&context.query, context.query.flag("watch"))?,
    )?;

    let options = DeleteOptions::parse(&context.query, &bytes, || {
        negotiate::body_format(context.content_type())
    })?;

    super::delete::warn_of_orphans(context, kind, &options);

    // Invalid options are refused before anything is deleted.
    let (mut items, meta) = list::select(context, &selection).await?;

    // The store forgets the objects while this request keeps them for its response.
    context.keep(stored_bytes(&items))?;
    let view = linearizable(context).await?;
    let mut effects = AdmissionEffects::default();

    let mut request = PluginRequest::new(
        context,
        kind,
        Subresource::None,
        AdmissionOperation::Delete,
        &view,
        options.dry_run,
        &mut effects,
    );

    admission::validate(&mut request, &Tree::Null, None)?;

    let is_terminating = view
        .find("namespaces", "", context.namespace())
        .and_then(|namespace| namespace.object.attribute("status.phase"))
        .is_some_and(|phase| &**phase == "Terminating");

    drop(view);

    let concurrency = if is_terminating {
        TERMINATING_CONCURRENCY
    } else {
        1
    };

    delete_each(context, kind, &items, &options, concurrency).await?;
    items.retain(|entry| !context.server.codec.is_lost(&entry.object));

    if !accepted.shape.is_metadata() {
        items = conversion::all(&context.server, kind, items).await?;
    }

    chunks::list(context, kind, accepted, items, &meta).await
}

/// Begins no deletion after one has failed, and returns the first failure when those that run have ended.
async fn delete_each(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    items: &[Arc<Entry>],
    options: &DeleteOptions,
    concurrency: usize,
) -> ApiResult<()> {
    let mut left = items.iter();
    let mut running = FuturesUnordered::new();
    let mut result = Ok(());

    loop {
        while result.is_ok()
            && running.len() < concurrency
            && let Some(entry) = left.next()
        {
            running.push(delete_key(
                context,
                kind,
                &entry.object.key,
                options,
                DeleteAdmission::Needed,
            ));
        }

        match running.next().await {
            None => return result,
            Some(Ok(_) | Err(ApiError::NotFound { .. })) => {}
            Some(Err(error)) => result = result.and(Err(error)),
        }
    }
}
