//! GET of one object.

use super::propose::{linearizable, view_at_least};
use crate::handlers::custom::conversion;
use crate::handlers::history;
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::request::query::parse_uint;
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::codec::ResponseContent;
use crate::state::context::RequestContext;
use mvcc::View;
use schema::go::quote;
use std::sync::Arc;

/// Responds with the object in the request path.
pub(super) async fn get(context: &RequestContext, kind: &Arc<ServedKind>) -> ApiResult<ApiResponse> {
    let accepted = context.accept_object()?;
    let name = &context.info.path_name;

    let view = match context.query.first("at") {
        None => view(context).await?,
        Some(_) => history::view(context, &kind.stored_as, Some(context.namespace()), Some(name)).await?,
    };

    let entry = view
        .find(&kind.stored_as, context.namespace(), name)
        .ok_or_else(|| ApiError::not_found(&kind.group_resource, name))?;

    if !kind.is_foreign(&entry.object) || accepted.shape.is_metadata() {
        return context.show(kind, accepted, 200, ResponseContent::Entry(entry, entry.revision));
    }

    let entry = entry.clone();
    drop(view);
    let converted = Box::pin(conversion::entry(&context.server, kind, &entry)).await?;
    context.show_fresh(kind, accepted, 200, &converted)
}

/// The store view for the `resourceVersion` of a read request.
pub(super) async fn view(context: &RequestContext) -> ApiResult<View> {
    match context.query.text("resourceVersion") {
        "" => linearizable(context).await,
        "0" => Ok(context.server.store.view()),
        text => view_at_least(context, revision(text)?).await,
    }
}

/// Parses the resourceVersion of a get or a watch. For an invalid one, upstream returns status 500 without
/// details.
pub(super) fn revision(text: &str) -> ApiResult<u64> {
    parse_uint(text)
        .map_err(|why| ApiError::Plain(format!("resourceVersion: Invalid value: {}: {why}", quote(text))))
}
