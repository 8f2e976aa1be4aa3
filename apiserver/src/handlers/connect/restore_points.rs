//! The states to which the data of a built-in volume can be restored. Each server has its own directory of backups, so the
//! server that checks the permission also asks its peers, as for the [reasons of the scheduler](super::scheduling).

use super::scheduling::ask_peer;
use super::tunnel::RELAY;
use crate::filters::authentication::ConnectionInfo;
use crate::resources::encoding::negotiate::PLAIN;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::request::query::QueryParams;
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::state::ApiServerState;
use crate::state::config::RestorePointQuery;
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use access::{UserInfo, users};
use futures::future::{BoxFuture, join_all};
use http::request::Parts;
use json_tree::json;
use kinds::tree::{list_at, str_at};
use schema::Tree;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use values::percent;

const PATH: &str = "/kontiki/v1/restore-points";
/// Number of points in a report. Backups every 15 minutes make 672 in a week.
const POINTS_MAX: usize = 1000;
/// Time limit for the list of one server. An object store needs a request for each backup.
const LISTING_MAX: Duration = Duration::from_secs(25);

/// Answers a user who may read the volume.
pub(crate) async fn report(context: &RequestContext) -> ApiResult<Tree> {
    let server = &context.server;
    let volume = context.query.text("volume");

    context.check(&RequestAttributes::resource("get", "", "persistentvolumes").named(volume))?;

    if server
        .store
        .view()
        .find("persistentvolumes", "", volume)
        .is_none()
    {
        let resource = GroupResource::new("", "persistentvolumes");
        return Err(ApiError::not_found(&resource, volume));
    }

    let own = own_list(server, volume).await;
    let addresses = (server.config.advertised)();

    if own["isShared"] == true || addresses.len() < 2 {
        return Ok(merged(&[own]));
    }

    let target = &format!("{PATH}?volume={}", percent::component(volume));

    let of_peer = |address| async move {
        let answer = timeout(LISTING_MAX, ask_peer(server, address, target)).await;

        answer
            .ok()
            .flatten()
            .unwrap_or_else(|| failed(&format!("the server {address} does not answer")))
    };

    let mut lists = join_all(addresses.into_iter().map(of_peer)).await;
    lists.push(own);
    Ok(merged(&lists))
}

/// Answers another server. `None` for every other request.
pub(crate) fn page(
    server: &Arc<ApiServerState>,
    parts: &Parts,
) -> Option<BoxFuture<'static, (ApiResponse, Option<UserInfo>)>> {
    let link = parts.extensions.get::<ConnectionInfo>()?;

    if parts.uri.path() != PATH || !link.is_server || !parts.headers.contains_key(RELAY) {
        return None;
    }

    let server = server.clone();
    let query = QueryParams::parse(parts.uri.query().unwrap_or_default());

    Some(Box::pin(async move {
        let list = merged(&[own_list(&server, query.text("volume")).await]);
        let user = UserInfo::authenticated(users::KUBELET_CLIENT, &[]);
        (reply::tree(200, PLAIN, &list), Some(user))
    }))
}

async fn own_list(server: &ApiServerState, volume: &str) -> Tree {
    // A server that is no member of a cluster makes no backups.
    let Some(queries) = &server.config.restore_points else {
        return json!({});
    };

    let (reply, answer) = oneshot::channel();
    let host = &server.config.hostname;

    let query = RestorePointQuery {
        volume: volume.to_owned(),
        reply,
    };

    if queries.try_send(query).is_err() {
        return failed(&format!("{host} is busy with the backups of other volumes"));
    }

    match timeout(LISTING_MAX, answer).await {
        Ok(Ok(list)) => list,
        Ok(Err(_)) | Err(_) => failed(&format!("{host} has not listed its backups in time")),
    }
}

fn failed(why: &str) -> Tree {
    json!({"failures": [why]})
}

/// The newest points of all lists, each once. Their times have a fixed length, so they sort as texts.
fn merged(lists: &[Tree]) -> Tree {
    let points: BTreeMap<(&str, &str), &Tree> = lists
        .iter()
        .flat_map(|list| list_at(list, "points"))
        .map(|point| ((str_at(point, "time"), str_at(point, "at")), point))
        .collect();

    let failures: BTreeSet<&str> = lists
        .iter()
        .flat_map(|list| list_at(list, "failures"))
        .filter_map(Tree::as_str)
        .collect();

    let is_cut = points.len() > POINTS_MAX || lists.iter().any(|list| list["isCut"] == true);
    let newest: Tree = points.into_values().rev().take(POINTS_MAX).cloned().collect();
    let failures: Tree = failures.into_iter().collect();

    json!({"points": newest, "failures": failures, "isCut": is_cut})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_of_the_servers_are_joined_and_bounded() {
        let list = |times: std::ops::Range<usize>| {
            let points: Tree = times.map(|time| json!({"time": format!("{time:04}")})).collect();
            json!({"points": points})
        };

        assert_eq!(
            merged(&[list(1..3), failed("down"), list(2..4), failed("down")]),
            json!({
                "points": [{"time": "0003"}, {"time": "0002"}, {"time": "0001"}], "failures": ["down"], "isCut": false,
            })
        );

        let relayed = merged(&[merged(&[list(0..POINTS_MAX + 1)])]);
        assert_eq!(list_at(&relayed, "points").len(), POINTS_MAX);
        assert_eq!(relayed["points"][0]["time"], "1000");
        assert_eq!(relayed["isCut"], true);
    }
}
