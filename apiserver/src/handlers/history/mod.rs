//! Reads the history: objects and lists with the parameter `at`, the reports about one object with `history`, and the
//! changes of the whole cluster. These reads need the same permissions as reads of the present, and `reach` decides how
//! far back a permission holds.

mod automatic;
mod conflicts;
mod deletions;
pub(crate) mod disclosure;
mod evidence;
mod fields;
mod horizon;
mod items;
mod lines;
mod moment;
mod object;
mod periods;
pub(crate) mod reach;
mod timeline;

pub(crate) use evidence::add_recovered;
pub(crate) use horizon::HistoryLimit;
pub(crate) use moment::HistoryPoint;
pub(crate) use object::{ReportFields, changed_fields, report};
pub(crate) use timeline::changes;

use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use json_tree::json;
use mvcc::{ChangeKind, Revision, View};
use raft_store::history::{FLEETING, HistoryReader, HistoryRecord, HistoryScope, RevisionTime};
use reach::ReadableRevisions;
use schema::Tree;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Refuses the parameters of the history where they would be ignored: the client would take the present for the past.
pub(crate) fn check_query(context: &RequestContext, is_read: bool) -> ApiResult<()> {
    let query = &context.query;

    let Some(name) = ["at", "history"]
        .into_iter()
        .find(|name| query.first(name).is_some())
    else {
        return Ok(());
    };

    let other = ["resourceVersion", "continue"]
        .into_iter()
        .find(|other| !matches!(query.text(other), "" | "0"));

    let why = match other {
        Some(other) => format!("cannot be combined with {other}"),
        None if !is_read => "is only for a get or a list of objects".to_owned(),
        None if query.first("history").is_some() && context.info.path_name.is_empty() => {
            "needs the name of an object; /kontiki/v1/changes lists the changes of all".to_owned()
        }
        None => return Ok(()),
    };

    Err(ApiError::BadRequest(format!("the parameter {name} {why}")))
}

/// A view in which the selected objects are as they were at the moment in the parameter `at`.
pub(crate) fn view<'a>(
    context: &'a RequestContext,
    resource: &str,
    namespace: Option<&str>,
    name: Option<&str>,
) -> BoxFuture<'a, ApiResult<View>> {
    let resource = resource.to_owned();
    let namespace = namespace.map(str::to_owned);
    let name = name.map(str::to_owned);

    read(context, move |context, reader| {
        let scope = HistoryScope {
            resource: &resource,
            namespace: namespace.as_deref(),
            name: name.as_deref(),
        };

        let reach = ReadableRevisions::of_request(context, reader)?;

        view_at(
            reader,
            &reach,
            scope,
            HistoryPoint::of(context, "at")?.unwrap_or(HistoryPoint::Now),
        )
    })
    .boxed()
}

/// Reads the history up to the present. With `resourceVersion=0`, the present is what this server has, also without a quorum.
pub(crate) async fn read<T: Send + 'static>(
    context: &RequestContext,
    work: impl FnOnce(&RequestContext, &mut HistoryReader) -> ApiResult<T> + Send + 'static,
) -> ApiResult<T> {
    let store = &context.server.store;

    if !store.is_sound() || context.query.text("resourceVersion") != "0" {
        store
            .linearizable()
            .await
            .map_err(|error| ApiError::Unavailable(error.to_string()))?;
    }

    let oldest = store.history().oldest();

    match context
        .scan(move |context| work(context, &mut reader(context)))
        .await
    {
        Err(ApiError::Internal(_)) if store.history().oldest() != oldest => Err(ApiError::Unavailable(
            "a part of the history has expired while it was being read; try again".to_owned(),
        )),
        read => read,
    }
}

/// A reader that spends the budget of the scan.
fn reader(context: &RequestContext) -> HistoryReader {
    let reader = context.server.store.history().reader();

    let Some(budget) = context.scan_budget.clone() else {
        return reader;
    };

    reader.metered(Arc::new(move |kept_bytes| {
        budget.spend(kept_bytes).map_err(std::io::Error::other)
    }))
}

/// In an earlier namespace of the same name, a user finds no objects, as before the first one.
pub(crate) fn view_at(
    reader: &mut HistoryReader,
    reach: &ReadableRevisions,
    scope: HistoryScope<'_>,
    moment: HistoryPoint,
) -> ApiResult<View> {
    let view = match revision_of(reader, scope.resource, moment) {
        Err(ApiError::Expired { .. }) => None,
        revision => reader.view_at(&[scope], revision?).map_err(unreadable)?,
    };

    let view = view.ok_or_else(|| expired(reader, scope.resource, reader.oldest_of(scope)))?;

    if reach.precedes_permission(view.revision()) {
        let asked = RevisionTime {
            revision: view.revision(),
            time_us: 0,
        };

        let RevisionTime { revision, time_us } = reach.beginning(reader, asked)?;

        return Err(ApiError::Expired {
            text: format!(
                "your history begins with your permission, at {:.3}, revision {revision}; an administrator can read further back",
                time(time_us)
            ),
            resume: None,
        });
    }

    Ok(if reach.covers(view.revision()) {
        view
    } else {
        View::default().rewritten(view.revision(), &BTreeMap::new())
    })
}

pub(crate) fn revision_of(
    reader: &HistoryReader,
    resource: &str,
    moment: HistoryPoint,
) -> ApiResult<Revision> {
    let current = reader.now().revision();

    match moment {
        HistoryPoint::Now => Ok(current),
        HistoryPoint::Revision(revision) if revision <= current => Ok(revision),
        HistoryPoint::Revision(revision) => Err(ApiError::BadRequest(format!(
            "revision {revision} does not exist yet; the newest is {current}"
        ))),
        HistoryPoint::Time(time) => {
            let found = reader
                .kept_revision_at(resource, time.as_microsecond())
                .map_err(unreadable)?;

            found.ok_or_else(|| too_old(reader, resource))
        }
    }
}

pub(crate) fn too_old(reader: &HistoryReader, resource: &str) -> ApiError {
    expired(reader, resource, reader.oldest())
}

/// `oldest` is where the history of the requested objects begins.
fn expired(reader: &HistoryReader, resource: &str, oldest: RevisionTime) -> ApiError {
    let RevisionTime { revision, time_us } = oldest;
    let whose = if oldest == reader.oldest() {
        "of this server"
    } else {
        "of these objects"
    };

    let text = if FLEETING.contains(&resource) {
        format!("the history of {resource} reaches back ten minutes at most")
    } else {
        format!(
            "the history {whose} reaches back to {:.3}, revision {revision}",
            time(time_us)
        )
    };

    ApiError::Expired { text, resume: None }
}

pub(crate) fn unreadable(error: std::io::Error) -> ApiError {
    if error.kind() == std::io::ErrorKind::WouldBlock {
        return ApiError::Unavailable(error.to_string());
    }

    ApiError::Internal(format!("cannot read the history of this server: {error}"))
}

pub(crate) fn time(time_us: i64) -> Timestamp {
    Timestamp::from_microsecond(time_us).unwrap_or_default()
}

/// The beginning of the history in a report.
pub(crate) fn since(RevisionTime { revision, time_us }: RevisionTime) -> Tree {
    json!({"revision": revision.0, "time": time(time_us)})
}

/// What every report says about a change.
pub(crate) fn described(record: &HistoryRecord) -> Tree {
    let change = match record.kind {
        ChangeKind::Created => "created",
        ChangeKind::Updated => "updated",
        ChangeKind::Deleted => "deleted",
    };

    let mut described = writer(record.origin.as_deref());
    described["revision"] = json!(record.revision.0);
    described["time"] = json!(time(record.time_us));
    described["change"] = json!(change);
    described
}

/// Who made a request. The texts are empty if that is unknown.
fn writer(origin: Option<&mvcc::WriteOrigin>) -> Tree {
    let mvcc::WriteOrigin {
        user,
        client,
        request,
        ..
    } = origin.cloned().unwrap_or_default();

    json!({
        "user": *user, "client": *client, "request": reach::shown(&request), "actor": automatic::actor(origin).word(),
    })
}

/// Whether the parameter `automatic` asks to leave out the [automatic] writes.
fn hides_automatic(context: &RequestContext) -> bool {
    context.query.optional_flag("automatic") == Some(false)
}

/// The parameter `limit`.
fn limit(context: &RequestContext, default: usize, most: usize) -> ApiResult<usize> {
    let Some(limit) = context.query.integer("limit")? else {
        return Ok(default);
    };

    let limit = usize::try_from(limit)
        .ok()
        .filter(|limit| (1..=most).contains(limit));

    limit.ok_or_else(|| ApiError::BadRequest(format!("the parameter limit must be between 1 and {most}")))
}
