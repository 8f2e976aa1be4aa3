//! The reports about one object: its versions, the difference between two moments, and the last writer of each field.
//! A report that reaches a limit is shorter and says so.

use super::conflicts::ConflictDetector;
use super::deletions::DeletionTracer;
use super::fields::{self, FieldDiff};
use super::reach::ReadableRevisions;
use super::{
    HistoryPoint, automatic, described, evidence, hides_automatic, limit, since, unreadable, view_at,
};
use crate::filters::bodies::weight;
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::negotiate::PLAIN;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use json_tree::json;
use mvcc::{Entry, Key, Revision};
use raft_store::history::{HistoryReader, HistoryRecord, HistoryScope};
use schema::Tree;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use values::budget::TreeSize;

const VERSIONS_DEFAULT: usize = 100;
const VERSIONS_MAX: usize = 1000;
/// Number of versions that one request decodes, shown or not. A node has 2,000 in a week.
const EXAMINED_MAX: usize = 10_000;
/// Number of fields that are listed for one version.
const FIELDS_MAX: usize = 50;
/// Number of lines that are listed for a changed file: in a comparison of two moments, and in each of many versions.
const DIFF_LINES_MAX: usize = 2000;
const VERSION_LINES_MAX: usize = 40;
/// The weight of the versions that one request decodes, and its time for them. Those of a node in a week weigh 300 MiB.
const EXAMINED_WEIGHT_MAX: usize = 512 << 20;
const EXAMINING_MAX: Duration = Duration::from_secs(20);
/// The weight of the fields that one report lists. It is enough for 30,000 fields of ordinary size.
const REPORT_WEIGHT_MAX: usize = 24 << 20;
/// The weight of a listed field without its texts.
const LINE_WEIGHT: usize = 768;

/// Responds with the report that the parameter `history` names.
pub(crate) async fn report(context: &RequestContext, kind: &Arc<ServedKind>) -> ApiResult<ApiResponse> {
    let kind = context.catalog.stored_as(&kind.stored_as).unwrap_or(kind).clone();

    let report = super::read(context, move |context, reader| {
        let reach = ReadableRevisions::of_request(context, reader)?;

        let object = ObjectHistory {
            context,
            kind: &kind,
            key: context.key(&kind),
            reach,
        };

        let mut report = match context.query.text("history") {
            "versions" => object.versions(reader),
            "diff" => object.diff(reader),
            "blame" => object.blame(reader),
            "evidence" => evidence::report(context, reader, &object.key, &object.reach),
            _ => Err(ApiError::BadRequest(
                "the parameter history must be versions, diff, blame or evidence".into(),
            )),
        }?;

        let oldest = reader.oldest_of(HistoryScope::of(&object.key));
        report["since"] = since(object.reach.beginning(reader, oldest)?);
        Ok(reply::tree(200, PLAIN, &report))
    });

    report.await
}

/// The fields of a report.
#[derive(Default)]
pub(crate) struct ReportFields {
    pub(crate) listed: Vec<Tree>,
    /// The number of those for which the report has no room.
    pub(crate) more: usize,
    pub(crate) weight: usize,
}

impl ReportFields {
    /// Returns whether the line is listed.
    fn add(&mut self, count_max: usize, line: impl FnOnce() -> Tree) -> bool {
        let has_room = self.listed.len() < count_max && self.weight < REPORT_WEIGHT_MAX;

        if has_room {
            let line = line();
            let TreeSize { values, bytes, .. } = TreeSize::of(&line);
            self.weight += LINE_WEIGHT.max(values * size_of::<Tree>()) + bytes;
            self.listed.push(line);
        }

        self.more += usize::from(!has_room);
        has_room
    }
}

/// The fields in which two versions differ, as reports show them.
pub(crate) fn changed_fields(
    context: &RequestContext,
    kind: &ServedKind,
    old: &Tree,
    new: &Tree,
) -> ApiResult<ReportFields> {
    let mut lines = ReportFields::default();

    fields::differences(&kind.schema, old, new, &mut |field| {
        lines.add(usize::MAX, || shown(kind, field, DIFF_LINES_MAX));
        context.spend(0)
    })?;

    Ok(lines)
}

fn shown(kind: &ServedKind, field: &FieldDiff<'_>, lines_max: usize) -> Tree {
    let is_secret = &*kind.stored_as == "secrets";
    let [from, to] = [field.from, field.to].map(|value| field.shown(value, is_secret));
    let mut shown = json!({"path": field.name(), "from": from, "to": to});

    if field.is_readable(is_secret)
        && let Some(diff) = super::lines::diff(field.from, field.to, lines_max)
    {
        shown["diff"] = diff;
    }

    shown
}

/// Adds a list to a report without a copy.
fn report_of(mut report: Tree, name: &str, list: Vec<Tree>) -> Tree {
    report[name] = Tree::Array(list);
    report
}

struct ObjectHistory<'a> {
    context: &'a RequestContext,
    kind: &'a ServedKind,
    key: Key,
    reach: ReadableRevisions,
}

/// Collects a report from the changes of an object, newest first.
trait ReportCollector {
    /// Gets a field that the next change has updated.
    fn field(&mut self, field: &FieldDiff<'_>);

    /// Gets the change after its fields. Returns whether it wants an older one.
    fn change(&mut self, record: &HistoryRecord) -> ApiResult<bool>;
}

/// The report `versions`.
struct VersionsReport<'a> {
    kind: &'a ServedKind,
    deletions: DeletionTracer<'a>,
    count_max: usize,
    hides: bool,
    listed: Vec<Tree>,
    hidden: usize,
    /// The fields of the next version, and the weight of those of all listed ones.
    lines: ReportFields,
    listed_weight: usize,
    /// The first elements of the fields of the next version, as far as they decide whether it is automatic.
    parts: BTreeSet<&'static str>,
}

impl ReportCollector for VersionsReport<'_> {
    fn field(&mut self, field: &FieldDiff<'_>) {
        self.lines
            .add(FIELDS_MAX, || shown(self.kind, field, VERSION_LINES_MAX));
        let first = field.path.first().map(|first| &**first);

        self.parts.insert(
            ["f:status", "f:metadata"]
                .into_iter()
                .find(|part| first == Some(part))
                .unwrap_or_default(),
        );
    }

    fn change(&mut self, record: &HistoryRecord) -> ApiResult<bool> {
        let lines = std::mem::take(&mut self.lines);
        let parts: Vec<_> = std::mem::take(&mut self.parts).into_iter().collect();
        let described = self.deletions.described(record)?;
        let is_update = described["change"] == "updated";

        if self.hides && is_update && automatic::in_versions(record.origin.as_deref(), &parts) {
            self.hidden += 1;
            return Ok(true);
        }

        let mut version = report_of(described, "fields", lines.listed);
        version["moreFields"] = json!(lines.more);
        self.listed.push(version);
        self.listed_weight += lines.weight;
        Ok(self.listed.len() < self.count_max && self.listed_weight < REPORT_WEIGHT_MAX)
    }
}

/// The last changes of the fields in the report `blame`.
struct LastChanges {
    created: Revision,
    /// For each id of a listed field, the place of its last change in `changes`.
    fields: HashMap<u64, Option<usize>>,
    /// The ids of the listed fields that the next change is the last to update.
    updated: Vec<u64>,
    changes: Vec<Tree>,
    creation: Option<Tree>,
}

impl ReportCollector for LastChanges {
    fn field(&mut self, field: &FieldDiff<'_>) {
        self.updated
            .extend((self.fields.get(&field.id) == Some(&None)).then_some(field.id));
    }

    fn change(&mut self, record: &HistoryRecord) -> ApiResult<bool> {
        let updated = std::mem::take(&mut self.updated);

        if record.revision > self.created && !updated.is_empty() {
            self.fields
                .extend(updated.into_iter().map(|id| (id, Some(self.changes.len()))));

            self.changes.push(described(record));
        }

        if record.revision == self.created {
            self.creation = Some(described(record));
        }

        Ok(true)
    }
}

impl ObjectHistory<'_> {
    fn versions(&self, reader: &mut HistoryReader) -> ApiResult<Tree> {
        let mut versions = VersionsReport {
            kind: self.kind,
            deletions: DeletionTracer::new(self.context),
            count_max: limit(self.context, VERSIONS_DEFAULT, VERSIONS_MAX)?,
            hides: hides_automatic(self.context),
            listed: Vec::new(),
            hidden: 0,
            lines: ReportFields::default(),
            listed_weight: 0,
            parts: BTreeSet::new(),
        };

        let (conflicts, is_cut) = self.walk(reader, EXAMINED_MAX, &mut versions)?;

        if versions.listed.is_empty() && !is_cut && reader.now().entry(&self.key).is_none() {
            return Err(self.missing());
        }

        let is_cut = is_cut || versions.listed_weight >= REPORT_WEIGHT_MAX;

        let mut report = report_of(
            json!({"conflicts": conflicts, "isCut": is_cut}),
            "versions",
            versions.listed,
        );

        if versions.hides {
            report["hidden"] = json!(versions.hidden);
        }

        Ok(report)
    }

    fn diff(&self, reader: &mut HistoryReader) -> ApiResult<Tree> {
        let from = HistoryPoint::of(self.context, "from")?;

        let from =
            from.ok_or_else(|| ApiError::BadRequest("history=diff needs the parameter from".into()))?;

        let mut side = |moment| -> ApiResult<(Tree, Tree)> {
            let view = view_at(reader, &self.reach, HistoryScope::of(&self.key), moment)?;
            let entry = view.entry(&self.key);

            Ok((
                json!({"revision": view.revision().0, "exists": entry.is_some()}),
                self.tree(entry)?,
            ))
        };

        let (from, old) = side(from)?;
        let (to, new) = side(HistoryPoint::of(self.context, "to")?.unwrap_or(HistoryPoint::Now))?;

        if from["exists"] == false && to["exists"] == false {
            return Err(self.missing());
        }

        let ReportFields { listed, more, .. } = changed_fields(self.context, self.kind, &old, &new)?;

        Ok(report_of(
            json!({"from": from, "to": to, "moreFields": more}),
            "fields",
            listed,
        ))
    }

    /// A field that has not changed within the history is attributed to its managers.
    fn blame(&self, reader: &mut HistoryReader) -> ApiResult<Tree> {
        let entry = reader.now().get(&self.key).ok_or_else(|| self.missing())?;
        let whole = self.context.server.codec.stored_tree(&entry.object)?;

        let managers =
            schema::fields::decode_managers(&whole["metadata"]["managedFields"]).unwrap_or_default();

        let mut lines = ReportFields::default();
        let mut listed = Vec::new();

        fields::all(&self.kind.schema, &fields::essence(whole), &mut |field| {
            let mut first_owner = None;

            let is_listed = lines.add(usize::MAX, || {
                let owners: Vec<_> = managers.iter().filter(|manager| manager.fields.contains(field.path)).collect();
                first_owner = owners.first().copied();
                let names: Tree = owners.iter().map(|owner| owner.name.as_str()).collect();
                json!({"path": field.name(), "value": field.shown(field.to, self.is_secret()), "managers": names})
            });

            listed.extend(is_listed.then_some((field.id, first_owner)));
            self.context.spend(0)
        })?;

        let fields = listed.iter().map(|(id, _)| (*id, None)).collect();

        let mut last = LastChanges {
            created: entry.created,
            fields,
            updated: Vec::new(),
            changes: Vec::new(),
            creation: None,
        };

        let (conflicts, is_cut) = self.walk(reader, VERSIONS_MAX, &mut last)?;

        for (line, (id, owner)) in lines.listed.iter_mut().zip(listed) {
            let change = last.fields[&id]
                .map(|at| &last.changes[at])
                .or(last.creation.as_ref())
                .cloned();

            let change =
                change.or_else(|| owner.map(|owner| json!({"client": owner.name, "time": owner.time})));

            for (name, value) in change.iter().filter_map(Tree::as_object).flatten() {
                line[name.as_str()] = value.clone();
            }
        }

        Ok(report_of(
            json!({"conflicts": conflicts, "moreFields": lines.more, "isCut": is_cut}),
            "fields",
            lines.listed,
        ))
    }

    /// Passes the newest changes to a collector while it wants more. Returns the contested fields, and whether a limit has
    /// ended the walk.
    fn walk(
        &self,
        reader: &mut HistoryReader,
        count_max: usize,
        collector: &mut dyn ReportCollector,
    ) -> ApiResult<(Tree, bool)> {
        let mut newer = self.tree(reader.now().entry(&self.key))?;
        let mut conflicts = ConflictDetector::default();
        let began = Instant::now();
        let mut count = 0;
        let mut weight = 0;
        let mut is_cut = false;

        let mut step = |record: &HistoryRecord| {
            is_cut = count == count_max || weight > EXAMINED_WEIGHT_MAX || began.elapsed() > EXAMINING_MAX;

            if is_cut {
                return Ok(false);
            }

            let previous = record.previous()?;

            weight += previous
                .as_ref()
                .and_then(|entry| self.context.server.codec.plain(&entry.object).ok())
                .map_or(0, |plain| weight::of_json(&plain));

            let older = self.tree(previous.as_ref()).map_err(std::io::Error::other)?;
            let newer = std::mem::replace(&mut newer, older.clone());

            if !self.reach.covers(record.revision) {
                return Ok(true);
            }

            if record.kind == mvcc::ChangeKind::Updated {
                let writer = record
                    .origin
                    .as_ref()
                    .map(|origin| conflicts.writer(format!("{} ({})", origin.client, origin.user)));

                let mut visit = |field: &FieldDiff<'_>| {
                    writer.into_iter().for_each(|writer| conflicts.add(writer, field));
                    collector.field(field);
                    self.context.spend(0)
                };

                fields::differences(&self.kind.schema, &older, &newer, &mut visit)
                    .map_err(std::io::Error::other)?;
            }

            count += 1;
            collector.change(record).map_err(std::io::Error::other)
        };

        reader.changes_of(&self.key, &mut step).map_err(unreadable)?;
        Ok((conflicts.report(), is_cut))
    }

    fn tree(&self, entry: Option<&Arc<Entry>>) -> ApiResult<Tree> {
        entry.map_or_else(
            || Ok(json!({})),
            |entry| {
                self.context
                    .server
                    .codec
                    .stored_tree(&entry.object)
                    .map(fields::essence)
            },
        )
    }

    fn is_secret(&self) -> bool {
        &*self.key.resource == "secrets"
    }

    fn missing(&self) -> ApiError {
        ApiError::not_found(&self.kind.group_resource, &self.key.name)
    }
}
