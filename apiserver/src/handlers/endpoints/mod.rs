//! Kontiki's additions to the API, below `/kontiki/v1/`. The command line and the web page read them, and
//! docs/reference/endpoints.md describes them. Their requests pass through the whole chain, except those of hosts that join.

pub(crate) mod administration;
pub(crate) mod images;
mod namespaces;
mod search;
mod states;
mod store;
mod unreadable;
mod usage;
pub(crate) mod web;

use crate::filters::authentication::AuthenticationMethod;
use crate::handlers::history::disclosure;
use crate::handlers::{connect, history, transaction};
use crate::resources::encoding::negotiate::PLAIN;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use axum::body::Body;
use json_tree::json;
use schema::Tree;

pub(crate) const PREFIX: &str = "/kontiki/v1/";

/// The endpoints that check the permissions for each object.
const OF_OBJECTS: [&str; 11] = [
    "transactions",
    "undelete",
    "revert",
    "changes",
    "search",
    "namespaces",
    "scheduling",
    "claim-usage",
    "restore-points",
    "sign-in",
    "session",
];

/// The endpoints that need the permission for their path.
const OF_SERVER: [&str; 6] = ["status", "store", "unreadable", "usage", "clients", "trends"];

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
        ("GET", "status") => status(context).await,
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
        ("POST", "sign-in") => web::sign_in(context).await?,
        ("PUT" | "DELETE", "session") => web::change_session(context)?,
        (_, name) if name.starts_with(states::PREFIX) => states::serve(context, name).await?,
        (_, name) if OF_OBJECTS.contains(&name) || OF_SERVER.contains(&name) => {
            return Err(ApiError::MethodNotAllowed);
        }
        _ => return Err(ApiError::NoSuchPage),
    };

    Ok(reply::tree(200, PLAIN, &answer))
}

/// A server that is no member of a cluster only knows whether it works.
async fn status(context: &RequestContext) -> Tree {
    let server = &context.server;

    let Some(host) = &server.config.host else {
        return json!({"health": if server.is_ready() { "healthy" } else { "unavailable" }, "members": [], "findings": []});
    };

    let own = access::UserInfo::authenticated(access::users::APISERVER, &[access::groups::MASTERS]);
    let mut status = host.status(server.client(own, "kontiki-status")).await;

    // The join token gives access to all objects and keys.
    let sees_all = context.sender.proof == AuthenticationMethod::JoinToken;
    disclosure::disclose_changes(&mut status, |change| {
        sees_all || disclosure::may_read(context, change)
    });
    status
}
