//! DELETE of a collection: lists the objects, then deletes them one by one.

use super::delete::{Admission, DeleteOutcome, delete_key};
use super::list::{self, Selection};
use super::propose::linearizable;
use crate::handlers::admission::{self, Effects, Operation, Review};
use crate::handlers::custom::conversion;
use crate::resources::catalog::Kind;
use crate::resources::encoding::negotiate::{self, Offer};
use crate::resources::encoding::reply::Reply;
use crate::resources::request::options::{DeleteOptions, ListOptions};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::Context;
use bytes::Bytes;
use kinds::Subresource;
use schema::Tree;
use std::sync::Arc;

/// Deletes all selected objects and responds with a list of them.
pub(super) async fn delete_collection(context: &Context, kind: &Arc<Kind>, bytes: Bytes) -> ApiResult<Reply> {
    let accepted =
        context.negotiate(Offer { table: true, partial: true, partial_list: true, watch: false })?;
    let selection =
        Selection::new(context, kind, ListOptions::parse(&context.query, context.query.flag("watch"))?)?;
    let options =
        DeleteOptions::parse(&context.query, &bytes, || negotiate::body_format(context.content_type()))?;
    super::delete::warn_of_orphans(context, kind, &options);
    // Invalid options are refused before anything is deleted.
    let (mut items, meta) = list::select(context, &selection).await?;
    let view = linearizable(context).await?;
    let mut effects = Effects::default();
    let mut review = Review::new(
        context,
        kind,
        Subresource::None,
        Operation::Delete,
        &view,
        options.dry_run,
        &mut effects,
    );
    admission::validate(&mut review, &Tree::Null, None)?;
    drop(view);
    for entry in &items {
        match delete_key(context, kind, &entry.object.key, &options, Admission::Needed).await {
            Ok(DeleteOutcome::Gone(..) | DeleteOutcome::Waiting(_) | DeleteOutcome::Dry(..))
            | Err(ApiError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    items.retain(|entry| !context.server.codec.is_lost(&entry.object));
    if !accepted.shape.is_metadata() {
        items = conversion::all(&context.server, kind, items).await?;
    }
    let body = context.renderer(kind, accepted)?.list(&items, &meta)?;
    Ok(context.reply(200, accepted, body))
}
