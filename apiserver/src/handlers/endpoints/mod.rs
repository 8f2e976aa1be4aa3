//! Kontiki's additions to the API, below `/kontiki/v1/`. The command line and the web page read them, and
//! docs/reference/endpoints.md describes them. Their requests pass through the whole chain, except those of hosts that join.

pub(crate) mod administration;
mod certificates;
mod evidence;
pub(crate) mod images;
mod namespaces;
mod search;
mod states;
mod status;
mod store;
mod unreadable;
mod usage;
pub(crate) mod web;

use crate::handlers::{connect, history, transaction};
use crate::resources::encoding::negotiate::PLAIN;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use axum::body::Body;

pub(crate) const PREFIX: &str = "/kontiki/v1/";

/// The endpoints that check the permissions for each object.
const OF_OBJECTS: [&str; 13] = [
    "transactions",
    "undelete",
    "revert",
    "changes",
    "evidence",
    "search",
    "namespaces",
    "namespace-status",
    "scheduling",
    "claim-usage",
    "restore-points",
    "sign-in",
    "session",
];

/// The endpoints that need the permission for their path.
const OF_SERVER: [&str; 8] = [
    "certificates",
    "revocations",
    "status",
    "store",
    "unreadable",
    "usage",
    "clients",
    "trends",
];

/// The name of the endpoint that a request is for.
pub(crate) fn name(context: &RequestContext) -> Option<&str> {
    context.info.path.strip_prefix(PREFIX)
}

/// Whether every authenticated user may call the endpoint, because it checks the permissions for each object.
pub(crate) fn checks_for_itself(context: &RequestContext) -> bool {
    name(context).is_some_and(|name| OF_OBJECTS.contains(&name) || images::endpoint(context).is_some())
        && !context.user.in_group(access::groups::UNAUTHENTICATED)
}

pub(crate) async fn serve(context: &RequestContext, body: &mut Body) -> ApiResult<ApiResponse> {
    if let Some(operation) = administration::operation(&context.method, &context.info.path) {
        let answer = administration::serve(context, operation, body).await?;
        return Ok(reply::tree(200, PLAIN, &answer));
    }

    let answer = match (context.method.as_str(), name(context).unwrap_or_default()) {
        ("POST", "transactions") => transaction::serve(context, body).await?,
        ("POST", "undelete") => transaction::undelete(context).await?,
        ("POST", "revert") => transaction::revert(context).await?,
        ("GET", "search") => context.scan(search::report).await?,
        ("GET", "namespaces") => context.scan(namespaces::report).await?,
        ("GET", "scheduling") => connect::scheduling::report(context).await?,
        ("GET", "claim-usage") => connect::usage::of_claims(context).await?,
        ("GET", "restore-points") => Box::pin(connect::restore_points::report(context)).await?,
        ("GET", "trends") => context.server.metrics.trends.report(context.query.text("node")),
        ("GET", "changes") => history::changes(context).await?,
        ("POST", "evidence") => Box::pin(evidence::receive(context, body)).await?,
        ("GET", "status") => status::of_cluster(context).await,
        ("GET", "namespace-status") => Box::pin(status::of_namespace(context)).await?,
        ("GET", "store") if context.query.flag("watch") => return Ok(store::stream(context)),
        ("GET", "store") => store::report(&context.server),
        ("GET", "usage") => context.scan(|context| Ok(usage::report(&context.server))).await?,
        ("GET", "unreadable") => {
            context
                .scan(|context| Ok(unreadable::report(&context.server)))
                .await?
        }
        ("GET", "clients") if context.query.flag("recent") => context.server.metrics.strain(),
        ("GET", "clients") => context.server.metrics.activity.report(context.now),
        ("GET", "certificates") => Box::pin(certificates::list(context)).await?,
        ("POST", "revocations") => Box::pin(certificates::revoke(context)).await?,
        ("POST", "sign-in") => web::sign_in(context).await?,
        ("PUT" | "DELETE", "session") => Box::pin(web::change_session(context)).await?,
        (_, name) if name.starts_with(states::PREFIX) => states::serve(context, name).await?,
        (_, name) if OF_OBJECTS.contains(&name) || OF_SERVER.contains(&name) => {
            return Err(ApiError::MethodNotAllowed);
        }
        _ => return Err(ApiError::NoSuchPage),
    };

    Ok(reply::tree(200, PLAIN, &answer))
}
