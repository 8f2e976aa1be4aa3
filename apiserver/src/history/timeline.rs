//! The changes of all objects between two moments. A user sees those of the objects that the user may list.

use super::{Moment, described, limit, revision_of, since, unreadable};
use crate::context::Context;
use crate::status::{ApiError, ApiResult};
use access::rbac::Attributes;
use mvcc::{Key, Revision};
use raft_store::past::{Reader, Record};
use schema::Tree;
use serde_json::json;
use std::collections::HashMap;

const CHANGES_DEFAULT: usize = 200;
const CHANGES_MAX: usize = 5000;
/// Number of changes that one request looks at, selected or not.
const EXAMINED_MAX: usize = 100_000;

/// The newest changes. `continue` is the parameter `to` for the older ones.
pub(crate) async fn changes(context: &Context) -> ApiResult<Tree> {
    super::read(context, |context, reader| page(context, reader)).await
}

fn page(context: &Context, reader: &Reader) -> ApiResult<Tree> {
    let until = revision_of(reader, "", Moment::of(context, "to")?.unwrap_or(Moment::Now))?;
    let after = match Moment::of(context, "from")?.map(|from| revision_of(reader, "", from)) {
        None | Some(Err(ApiError::Expired { .. })) => Revision::ZERO,
        Some(found) => found?,
    };
    let (most, namespace) = (limit(context, CHANGES_DEFAULT, CHANGES_MAX)?, context.query.text("namespace"));
    let (mut changes, mut resume, mut examined, mut decided) = (Vec::new(), None, 0, HashMap::new());
    let mut visit = |record: &Record| {
        let Key { resource, namespace: own, name } = &record.key;
        if record.revision <= after {
            return Ok(false);
        }
        if changes.len() == most || examined == EXAMINED_MAX {
            resume = Some(format!("rev:{}", record.revision));
            return Ok(false);
        }
        examined += 1;
        let place = if &**resource == "namespaces" { name } else { own };
        if (namespace.is_empty() || **place == *namespace)
            && *decided
                .entry((resource.clone(), own.clone()))
                .or_insert_with(|| may_list(context, &record.key))
        {
            let mut change = described(record);
            (change["resource"], change["namespace"], change["name"]) =
                (json!(resource), json!(own), json!(name));
            changes.push(change);
        }
        Ok(true)
    };
    reader.changes(until, &mut visit).map_err(unreadable)?;
    Ok(json!({"since": since(reader.oldest()), "revision": until.0, "changes": changes, "continue": resume}))
}

fn may_list(context: &Context, key: &Key) -> bool {
    let (plural, group) = key.resource.split_once('.').unwrap_or((&key.resource, ""));
    context.check(&Attributes::resource("list", group, plural).in_namespace(&key.namespace)).is_ok()
}
