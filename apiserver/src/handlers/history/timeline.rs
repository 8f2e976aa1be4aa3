//! The changes of all objects between two moments. A user sees those of the objects that the user may list, as far
//! as that permission reaches.

use super::deletions::DeletionTracer;
use super::periods::PermissionTracer;
use super::reach::ReadableRevisions;
use super::{HistoryPoint, automatic, expired, hides_automatic, limit, revision_of, since, unreadable};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use json_tree::json;
use mvcc::{Key, Revision};
use raft_store::history::{EVIDENCE, HistoryReader, HistoryRecord};
use schema::Tree;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

const CHANGES_DEFAULT: usize = 200;
const CHANGES_MAX: usize = 5000;
/// Number of changes that one request looks at, selected or not.
const EXAMINED_MAX: usize = 100_000;
/// Number of objects in whose versions one request looks for the beginning of a deletion.
const SEARCHES_MAX: usize = 2000;

/// The newest changes. `continue` is the parameter `to` for the older ones.
pub(crate) async fn changes(context: &RequestContext) -> ApiResult<Tree> {
    super::read(context, |context, reader| page(context, reader)).await
}

fn page(context: &RequestContext, reader: &HistoryReader) -> ApiResult<Tree> {
    let until = revision_of(
        reader,
        "",
        HistoryPoint::of(context, "to")?.unwrap_or(HistoryPoint::Now),
    )?;

    let is_strict = context.query.flag("strict");
    let hides = hides_automatic(context);

    let after = match HistoryPoint::of(context, "from")?.map(|from| revision_of(reader, "", from)) {
        None => Revision::ZERO,
        Some(Err(ApiError::Expired { .. })) if !is_strict => Revision::ZERO,
        Some(found) => found?,
    };

    let earliest = if context.query.first("from").is_some() {
        after.min(until)
    } else {
        until
    };

    let namespace = context.query.text("namespace");

    let oldest = if namespace.is_empty() {
        reader.oldest()
    } else {
        reader.oldest_in(namespace)
    };

    if is_strict && earliest < oldest.revision {
        return Err(expired(reader, "", oldest));
    }

    let most = limit(context, CHANGES_DEFAULT, CHANGES_MAX)?;
    let mut changes = Vec::new();
    let mut resume = None;
    let mut examined = 0;

    let mut sight = Visibility {
        context,
        reader: None,
        permissions: PermissionTracer::default(),
        decided: HashMap::new(),
    };

    let mut deletions = DeletionTracer::new(context);

    let mut visit = |record: &HistoryRecord| {
        let Key {
            resource,
            namespace: own,
            name,
        } = &record.key;

        if record.revision <= after {
            return Ok(false);
        }

        if changes.len() == most || examined == EXAMINED_MAX || deletions.searches() >= SEARCHES_MAX {
            resume = Some(format!("rev:{}", record.revision));
            return Ok(false);
        }

        examined += 1;
        let place = if &**resource == "namespaces" { name } else { own };

        if &**resource != EVIDENCE
            && !api_objects::credentials::is_record(resource)
            && (namespace.is_empty() || **place == *namespace)
            && !(hides && automatic::in_timeline(resource, record.origin.as_deref()))
            && sight.includes(record).map_err(std::io::Error::other)?
        {
            let mut change = deletions.described(record).map_err(std::io::Error::other)?;
            change["resource"] = json!(resource);
            change["namespace"] = json!(own);
            change["name"] = json!(name);
            changes.push(change);
        }

        Ok(true)
    };

    let visited = if namespace.is_empty() {
        reader.changes(until, &mut visit)
    } else {
        reader.changes_in(namespace, until, &mut visit)
    };

    visited.map_err(unreadable)?;
    Ok(json!({"since": since(oldest), "revision": until.0, "changes": changes, "continue": resume}))
}

/// The changes that the user may see.
struct Visibility<'a> {
    context: &'a RequestContext,
    /// Reads the namespaces and the permissions of the past while the other reader visits the changes.
    reader: Option<HistoryReader>,
    permissions: PermissionTracer,
    /// By resource and namespace.
    decided: HashMap<(Arc<str>, Arc<str>), Option<ReadableRevisions>>,
}

impl Visibility<'_> {
    fn includes(&mut self, record: &HistoryRecord) -> ApiResult<bool> {
        let context = self.context;

        let Key {
            resource, namespace, ..
        } = &record.key;

        let reach = match self.decided.entry((resource.clone(), namespace.clone())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
                let list = RequestAttributes::resource("list", group, plural).in_namespace(namespace);

                let reader = self.reader.get_or_insert_with(|| super::reader(context));

                unknown.insert(ReadableRevisions::if_granted(
                    context,
                    reader,
                    &mut self.permissions,
                    &list,
                )?)
            }
        };

        Ok(reach.as_ref().is_some_and(|reach| reach.covers(record.revision)))
    }
}
