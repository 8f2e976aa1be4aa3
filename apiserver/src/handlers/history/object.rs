//! The reports about one object: its versions, the difference between two moments, and the last writer of each field.

use super::fields::{self, Difference, FieldWrites, Path};
use super::reach::Reach;
use super::{Moment, automatic, described, hides_automatic, limit, since, unreadable, view_at};
use crate::resources::catalog::Kind;
use crate::resources::encoding::negotiate::PLAIN;
use crate::resources::encoding::reply::{self, Reply};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::Context;
use json_tree::json;
use mvcc::{Entry, Key};
use raft_store::past::{Reader, Record, Scope};
use schema::Tree;
use std::collections::BTreeMap;
use std::sync::Arc;

const VERSIONS_DEFAULT: usize = 100;
const VERSIONS_MAX: usize = 1000;
/// Number of versions that one request decodes, shown or not. A node has 2,000 in a week.
const EXAMINED_MAX: usize = 10_000;
/// Number of fields that are listed for one version.
const FIELDS_MAX: usize = 50;

/// Responds with the report that the parameter `history` names.
pub(crate) async fn report(context: &Context, kind: &Arc<Kind>) -> ApiResult<Reply> {
    let kind = context.catalog.stored_as(&kind.stored_as).unwrap_or(kind).clone();
    let report = super::read(context, move |context, reader| {
        let reach = Reach::of_request(context, reader)?;
        let object = ObjectHistory { context, kind: &kind, key: context.key(&kind), reach };
        let mut report = match context.query.text("history") {
            "versions" => object.versions(reader),
            "diff" => object.diff(reader),
            "blame" => object.blame(reader),
            _ => Err(ApiError::BadRequest("the parameter history must be versions, diff or blame".into())),
        }?;
        report["since"] = since(reader.oldest());
        Ok(report)
    });
    Ok(reply::tree(200, PLAIN, &report.await?))
}

/// The fields in which two versions differ, as reports show them.
pub(crate) fn changed_fields(kind: &Kind, old: &Tree, new: &Tree) -> Vec<Tree> {
    fields::differences(&kind.schema, old, new).iter().map(|one| shown(kind, one)).collect()
}

fn shown(kind: &Kind, Difference { path, from, to }: &Difference) -> Tree {
    let [from, to] =
        [from, to].map(|value| fields::shown(value.as_ref(), path, &*kind.stored_as == "secrets"));
    json!({"path": fields::name(path), "from": from, "to": to})
}

struct ObjectHistory<'a> {
    context: &'a Context,
    kind: &'a Kind,
    key: Key,
    reach: Reach,
}

impl ObjectHistory<'_> {
    fn versions(&self, reader: &mut Reader) -> ApiResult<Tree> {
        let (most, hides) =
            (limit(self.context, VERSIONS_DEFAULT, VERSIONS_MAX)?, hides_automatic(self.context));
        let (mut versions, mut hidden) = (Vec::new(), 0);
        let conflicts = self.walk(reader, EXAMINED_MAX, &mut |record, found| {
            let is_update = record.kind == mvcc::ChangeKind::Updated;
            if hides && is_update && automatic::in_versions(record.origin.as_deref(), found) {
                hidden += 1;
                return true;
            }
            let mut version = described(record);
            version["fields"] = found.iter().take(FIELDS_MAX).map(|one| shown(self.kind, one)).collect();
            version["moreFields"] = json!(found.len().saturating_sub(FIELDS_MAX));
            versions.push(version);
            versions.len() < most
        })?;
        if versions.is_empty() && reader.now().entry(&self.key).is_none() {
            return Err(self.missing());
        }
        let mut report = json!({"versions": versions, "conflicts": conflicts});
        if hides {
            (report["hidden"], report["isCut"]) =
                (json!(hidden), json!(versions.len() + hidden == EXAMINED_MAX));
        }
        Ok(report)
    }

    fn diff(&self, reader: &mut Reader) -> ApiResult<Tree> {
        let from = Moment::of(self.context, "from")?;
        let from =
            from.ok_or_else(|| ApiError::BadRequest("history=diff needs the parameter from".into()))?;
        let mut side = |moment| -> ApiResult<(Tree, Tree)> {
            let view = view_at(reader, &self.reach, Scope::of(&self.key), moment)?;
            let entry = view.entry(&self.key);
            Ok((json!({"revision": view.revision().0, "exists": entry.is_some()}), self.tree(entry)?))
        };
        let ((from, old), (to, new)) =
            (side(from)?, side(Moment::of(self.context, "to")?.unwrap_or(Moment::Now))?);
        if from["exists"] == false && to["exists"] == false {
            return Err(self.missing());
        }
        let found = fields::differences(&self.kind.schema, &old, &new);
        Ok(
            json!({"from": from, "to": to, "fields": found.iter().map(|one| shown(self.kind, one)).collect::<Tree>()}),
        )
    }

    /// A field that has not changed within the history is attributed to its managers.
    fn blame(&self, reader: &mut Reader) -> ApiResult<Tree> {
        let entry = reader.now().get(&self.key).ok_or_else(|| self.missing())?;
        let whole = self.context.server.codec.stored_tree(&entry.object)?;
        let managers =
            schema::fields::decode_managers(&whole["metadata"]["managedFields"]).unwrap_or_default();
        let (mut writers, mut creator) = (BTreeMap::<Path, Tree>::new(), None);
        let conflicts = self.walk(reader, VERSIONS_MAX, &mut |record, found| {
            for one in found.iter().filter(|_| record.revision > entry.created) {
                writers.entry(one.path.clone()).or_insert_with(|| described(record));
            }
            if record.revision == entry.created {
                creator = Some(described(record));
            }
            true
        })?;
        let object = fields::essence(whole);
        let line = |path: Path| {
            let owners: Vec<_> = managers.iter().filter(|manager| manager.fields.contains(&path)).collect();
            let managed = || owners.first().map(|owner| json!({"client": owner.name, "time": owner.time}));
            let mut line =
                writers.get(&path).or(creator.as_ref()).cloned().or_else(managed).unwrap_or_default();
            line["path"] = json!(fields::name(&path));
            line["value"] = fields::shown(fields::find(&object, &path), &path, self.is_secret());
            line["managers"] = owners.iter().map(|owner| owner.name.as_str()).collect();
            line
        };
        let paths = schema::fields::of(&self.kind.schema, &object).leaves().paths();
        Ok(json!({"fields": paths.into_iter().map(line).collect::<Tree>(), "conflicts": conflicts}))
    }

    /// Visits the newest changes with the fields that each update has changed, while `visit` returns true. Returns the
    /// contested fields.
    fn walk(
        &self,
        reader: &mut Reader,
        most: usize,
        visit: &mut dyn FnMut(&Record, &[Difference]) -> bool,
    ) -> ApiResult<Tree> {
        let mut newer = self.tree(reader.now().entry(&self.key))?;
        let (mut contests, mut left) = (BTreeMap::<Path, FieldWrites>::new(), most);
        let mut step = |record: &Record| {
            let older = self.tree(record.previous()?.as_ref()).map_err(std::io::Error::other)?;
            if !self.reach.covers(record.revision) {
                newer = older;
                return Ok(true);
            }
            let found = match record.kind {
                mvcc::ChangeKind::Updated => fields::differences(&self.kind.schema, &older, &newer),
                _ => Vec::new(),
            };
            if let Some(origin) = &record.origin {
                let writer = format!("{} ({})", origin.client, origin.user);
                found.iter().for_each(|one| contests.entry(one.path.clone()).or_default().add(&writer, one));
            }
            let wants_more = visit(record, &found);
            (newer, left) = (older, left - 1);
            Ok(wants_more && left > 0)
        };
        reader.changes_of(&self.key, &mut step).map_err(unreadable)?;
        let conflict = |(path, contest): (&Path, &FieldWrites)| {
            Some(json!({"path": fields::name(path), "writers": contest.writers()?}))
        };
        Ok(contests.iter().filter_map(conflict).collect())
    }

    fn tree(&self, entry: Option<&Arc<Entry>>) -> ApiResult<Tree> {
        entry.map_or_else(
            || Ok(json!({})),
            |entry| self.context.server.codec.stored_tree(&entry.object).map(fields::essence),
        )
    }

    fn is_secret(&self) -> bool {
        &*self.key.resource == "secrets"
    }

    fn missing(&self) -> ApiError {
        ApiError::not_found(&self.kind.group_resource, &self.key.name)
    }
}
