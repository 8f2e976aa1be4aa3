//! Turns the versions of one object into the edits that users have made, and drops those that have been undone.

use std::ops::ControlFlow;

use api_objects::images::{PushedImage, PushedImageRecord};
use jiff::Timestamp;
use json_tree::{Value, json};
use raft_store::history::HistoryRecord;
use raft_store::{ChangeKind, Revision};

use super::super::past::time_of;
use super::super::symptoms::Symptom;
use super::fields::{FieldChange, differences};
use super::fit::{Fit, ObjectRole, POD_SECURITY};
use super::keeper::Keeper;
use super::pod_source;
use super::uses::{CLAIMS, CONFIG_MAPS, SECRETS};

/// The newest edits of one object that are looked at.
const EDITS_MAX: usize = 20;
/// The characters of a digest that are shown, with `sha256:`.
const DIGEST_CHARS: usize = 19;

/// A change of what an object means to pods. A deletion and the next creation are one update.
#[derive(Clone)]
pub(super) struct ObjectEdit {
    pub(super) kind: ChangeKind,
    /// The write that has its time and its author.
    pub(super) record: HistoryRecord,
    /// The first write that an undo has to take back.
    pub(super) first: HistoryRecord,
    /// The Helm release that the object belonged to at that write.
    pub(super) release: Option<String>,
    /// The program that has made one of these writes, and would make it again.
    pub(super) keeper: Option<Keeper>,
    /// The user who has pushed an image. The server writes the record, so the history has only its name.
    pub(super) pushed_by: Option<String>,
    /// The fields that still differ from their earlier values.
    pub(super) fields: Vec<FieldChange>,
    /// Whether later edits have set all these fields again.
    pub(super) is_overwritten: bool,
}

/// Collects the edits of an object from its versions, the newest first.
pub(super) struct EditLog {
    role: ObjectRole,
    resource: String,
    /// The name of the object, or that of the image in a record.
    pub(super) name: String,
    /// The present version, and the one after the next change. They are null if the object is absent.
    present: Value,
    newer: Value,
    /// Each with the content before and after it.
    edits: Vec<(ObjectEdit, [Value; 2])>,
}

/// The times against which edits are judged.
#[derive(Clone, Copy)]
pub(super) struct FailureTimes {
    /// When the workload began to fail.
    pub(super) onset: Timestamp,
    /// Pods have worked that started with the edits before this revision.
    pub(super) proven: Revision,
    /// The end of the last time in which all pods worked.
    pub(super) worked_until: Option<Timestamp>,
}

/// An edit that is still in effect.
pub(super) struct JudgedEdit {
    pub(super) edit: ObjectEdit,
    pub(super) role: ObjectRole,
    pub(super) name: String,
    pub(super) fit: Fit,
    /// Whether the object exists, perhaps only until its deletion ends.
    pub(super) exists: bool,
}

impl ObjectEdit {
    pub(super) fn new(kind: ChangeKind, record: &HistoryRecord, older: &Value, newer: &Value) -> Self {
        let marked = if newer.is_null() { older } else { newer };

        Self {
            kind,
            record: record.clone(),
            first: record.clone(),
            release: release(newer).or_else(|| release(older)),
            keeper: record
                .origin
                .as_deref()
                .and_then(|origin| Keeper::of(marked, origin)),
            pushed_by: image(newer).map(|image| image.pushed_by),
            fields: Vec::new(),
            is_overwritten: false,
        }
    }

    /// An autoscaler would only scale the workload again.
    fn is_of_autoscaler(&self) -> bool {
        let origin = self.record.origin.as_deref();
        origin.is_some_and(|origin| origin.user.starts_with("system:") && origin.request.ends_with("scale"))
    }
}

impl EditLog {
    pub(super) fn new(role: ObjectRole, resource: &str, name: &str, present: Value) -> Self {
        Self {
            role,
            resource: resource.to_owned(),
            name: image(&present).map_or_else(|| name.to_owned(), |image| image.name),
            newer: present.clone(),
            present,
            edits: Vec::new(),
        }
    }

    /// Whether the next change, which replaced this version, has changed a field of a workload.
    pub(super) fn changes(&self, field: &str, older: &Value) -> bool {
        pod_source(older)[field] != pod_source(&self.newer)[field]
    }

    /// Takes a change with the version before it. Breaks when it has enough.
    pub(super) fn visit(&mut self, record: &HistoryRecord, older: Value) -> ControlFlow<()> {
        let newer = std::mem::replace(&mut self.newer, older);
        let older = &self.newer;
        let contents = [self.content(older), self.content(&newer)];
        let begins_deletion = is_deleting(&newer) && !is_deleting(older);

        if let Some(image) = image(older) {
            self.name = image.name;
        }

        match (record.kind, self.edits.last_mut()) {
            (ChangeKind::Deleted, Some((next, [before, _]))) if next.kind == ChangeKind::Created => {
                let [older_content, _] = contents;
                next.kind = ChangeKind::Updated;
                next.first = record.clone();
                *before = older_content;
            }
            // A controller only completes the deletion of an object with finalizers.
            (ChangeKind::Updated, Some((next, _)))
                if begins_deletion && next.first.kind == ChangeKind::Deleted =>
            {
                next.first = record.clone();

                if next.kind == ChangeKind::Deleted {
                    *next = ObjectEdit::new(ChangeKind::Deleted, record, older, &newer);
                }
            }
            (ChangeKind::Updated, _) if !begins_deletion && contents[0] == contents[1] => {}
            (kind, _) => {
                let kind = if begins_deletion {
                    ChangeKind::Deleted
                } else {
                    kind
                };
                let edit = ObjectEdit::new(kind, record, older, &newer);
                self.edits.push((edit, contents));
            }
        }

        if self.edits.len() < EDITS_MAX {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }

    /// The edits that are still in effect, and the time of the last one that has taken back a suspicious one.
    pub(super) fn judge(
        &self,
        symptom: &Symptom,
        times: FailureTimes,
    ) -> (Vec<JudgedEdit>, Option<Timestamp>) {
        let present = self.content(&self.present);
        let exists = !self.present.is_null();
        let mut earlier = Vec::<(&ObjectEdit, FieldChange)>::new();
        let mut judged = Vec::new();
        let mut repaired = None;

        for (original, [before, after]) in self.edits.iter().rev() {
            let mut edit = original.clone();
            let time = time_of(&edit.record);
            let is_late = time > times.onset;
            let of_object = self.role.fit_of_object(&self.name, symptom);

            // More replicas are at fault only if all was well until then.
            let has_overloaded = Some(time) == times.worked_until && !original.is_of_autoscaler();

            let fit_of = |field: &FieldChange| match self.role {
                ObjectRole::Workload
                    if has_overloaded
                        && field.path == ["replicas"]
                        && field.is_raised()
                        && symptom.is_of_capacity() =>
                {
                    Some(Fit::Likely)
                }
                _ => self.role.fit_of_field(&self.name, field, symptom),
            };

            let (fit, is_repair) = match edit.kind {
                ChangeKind::Created if self.role.restricts() => (exists.then_some(of_object), false),
                ChangeKind::Created => (None, of_object > Fit::Weak),
                ChangeKind::Deleted if self.role.restricts() && is_late => (None, of_object > Fit::Weak),
                ChangeKind::Deleted => (Some(of_object), false),
                ChangeKind::Updated => {
                    let all = differences(before, after);

                    let (restored, mut kept): (Vec<_>, Vec<_>) = all.iter().cloned().partition(|field| {
                        is_late
                            && earlier
                                .iter()
                                .any(|(_, old)| old.path == field.path && old.from == field.to)
                    });

                    let in_effect = differences(before, &present);
                    kept.retain(|field| exists && fit_of(field).is_some() && has_path(&in_effect, field));
                    kept.sort_by_cached_key(|field| std::cmp::Reverse(fit_of(field)));

                    if let Some(best) = kept.first() {
                        edit.is_overwritten = has_path(&differences(after, &present), best);

                        // After two wrong values or templates in a row, the undo returns to the one that has worked.
                        let unproven = earlier.iter().find(|(old, field)| {
                            let is_of_template =
                                times.worked_until.is_some() && field.is_of_pod() && best.is_of_pod();
                            (field.path == best.path || is_of_template) && old.record.revision > times.proven
                        });

                        if let Some((old, _)) = unproven {
                            edit.first = old.first.clone();
                            edit.keeper = edit.keeper.take().or_else(|| old.keeper.clone());
                        }
                    }

                    // An undelete changes no field.
                    let is_repair = (all.is_empty() && of_object > Fit::Weak)
                        || restored.iter().any(|field| fit_of(field) > Some(Fit::Weak));

                    earlier.extend(all.into_iter().map(|field| (original, field)));
                    edit.fields = kept;
                    (edit.fields.first().and_then(fit_of), is_repair)
                }
            };

            if is_repair && is_late {
                repaired = Some(time);
            }

            judged.extend(fit.map(|fit| JudgedEdit {
                edit,
                role: self.role.clone(),
                name: self.name.clone(),
                fit,
                exists,
            }));
        }

        (judged, repaired)
    }

    /// The part of a version that matters to pods. It has no annotation, because kubectl repeats the data of a Secret in one.
    fn content(&self, object: &Value) -> Value {
        match self.resource.as_str() {
            _ if self.role == ObjectRole::Image => {
                let digest = PushedImageRecord::of(object).map(|record| record.image.digest);
                json!({"digest": digest.map(|digest| digest.chars().take(DIGEST_CHARS).collect::<String>())})
            }
            CONFIG_MAPS | SECRETS => json!({"data": object["data"], "binaryData": object["binaryData"]}),
            CLAIMS => {
                json!({"resources": object["spec"]["resources"], "volumeName": object["spec"]["volumeName"]})
            }
            "serviceaccounts" => json!({"imagePullSecrets": object["imagePullSecrets"]}),
            "namespaces" => json!({POD_SECURITY: object["metadata"]["labels"][POD_SECURITY]}),
            _ => pod_source(object).clone(),
        }
    }
}

fn has_path(fields: &[FieldChange], field: &FieldChange) -> bool {
    fields.iter().any(|other| other.path == field.path)
}

fn is_deleting(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

fn image(object: &Value) -> Option<PushedImage> {
    let is_of_system = object["metadata"]["namespace"] == "kube-system";
    let record = is_of_system.then(|| PushedImageRecord::of(object)).flatten();

    record.map(|record| record.image)
}

/// A tenant writes these annotations, and must not get the release of another namespace rolled back.
fn release(object: &Value) -> Option<String> {
    let metadata = &object["metadata"];
    let name = metadata["annotations"]["meta.helm.sh/release-name"].as_str()?;

    (metadata["annotations"]["meta.helm.sh/release-namespace"] == metadata["namespace"])
        .then(|| name.to_owned())
}
