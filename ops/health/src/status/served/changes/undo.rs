//! Words an edit, and builds the command that takes it back.

use api_objects::images;
use raft_store::{ChangeKind, Entry, Key, Revision, View};
use values::command_line;
use values::shell::CommandLine;

use super::super::outcome::word;
use super::super::past::time_of;
use super::edits::{JudgedEdit, ObjectEdit};
use super::fit::ObjectRole;
use super::uses::{CLAIMS, SECRETS};
use crate::status::finding::PrecedingChange;

/// The fields of one change that are spelled out.
const FIELDS_SHOWN_MAX: usize = 2;
/// The records of one Helm release that are searched. Helm keeps ten by default.
const RELEASES_MAX: usize = 1000;
/// The length of the names of a user and a client. A client chooses its own.
const NAME_CHARS_MAX: usize = 100;

/// `before` is the revision to which an undo returns.
pub(super) fn described(
    judged: &JudgedEdit,
    namespace: &str,
    before: Revision,
    now: &View,
) -> PrecedingChange {
    let record = &judged.edit.record;
    let origin = record.origin.as_deref().cloned().unwrap_or_default();
    let short = |name: &str| name.chars().take(NAME_CHARS_MAX).collect();

    let (resource, namespace) = match judged.role {
        ObjectRole::Image if record.key.name.starts_with(&images::prefix("")) => {
            (format!("images.{}", images::GROUP), "")
        }
        ObjectRole::Image => (format!("images.{}", images::GROUP), namespace),
        _ => (record.key.resource.to_string(), &*record.key.namespace),
    };

    let [user, client] = match judged.role {
        ObjectRole::Image => [judged.edit.pushed_by.as_deref().unwrap_or_default(), ""],
        _ => [&*origin.user, &*origin.client],
    };

    PrecedingChange {
        what: what(judged, &resource),
        resource,
        namespace: namespace.to_owned(),
        name: judged.name.clone(),
        revision: record.revision.0,
        before: before.0,
        time: time_of(record),
        user: short(user),
        client: short(client),
        change: verb(judged.edit.kind).to_owned(),
        undo: undo(judged, before, now).map(String::from),
        managed_by: judged.edit.keeper.as_ref().map(|keeper| keeper.to_string()),
        repair: None,
    }
}

/// How a change is taken back for good.
pub(super) fn advice(change: &PrecedingChange) -> Option<String> {
    match (&change.managed_by, &change.undo) {
        (None, undo) => undo.clone(),
        (Some(keeper), None) => Some(format!(
            "undo the change in {keeper}, because a revert would not last"
        )),
        (Some(keeper), Some(undo)) => Some(format!(
            "undo the change in {keeper}, but first bring the data back: {undo}"
        )),
    }
}

fn verb(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Created => "created",
        ChangeKind::Updated => "updated",
        ChangeKind::Deleted => "deleted",
    }
}

fn what(JudgedEdit { edit, role, name, .. }: &JudgedEdit, resource: &str) -> String {
    let plural = resource.split('.').next().unwrap_or_default();

    let kind = match plural.strip_suffix("ies") {
        Some(stem) => format!("{stem}y"),
        None if plural.ends_with("sses") => plural.trim_end_matches("es").to_owned(),
        None => plural.trim_end_matches('s').to_owned(),
    };

    if edit.kind != ChangeKind::Updated {
        return format!("{kind} {name} {}", verb(edit.kind));
    }

    let mut fields: Vec<String> = edit
        .fields
        .iter()
        .take(FIELDS_SHOWN_MAX)
        .map(|field| match resource {
            SECRETS => field.without_values(),
            _ => field.with_values(),
        })
        .collect();

    if edit.fields.len() > FIELDS_SHOWN_MAX {
        fields.push("and more".to_owned());
    }

    match role {
        ObjectRole::Workload => fields.join(", "),
        _ => format!("{kind} {name}: {}", fields.join(", ")),
    }
}

/// `None` if no single command can do it.
fn undo(judged: &JudgedEdit, before: Revision, now: &View) -> Option<CommandLine> {
    let edit = &judged.edit;
    let key = &edit.record.key;

    let mut object = command_line!("{}/{}", *key.resource, *key.name);

    if !key.namespace.is_empty() {
        object = command_line!("{} -n {}", object, *key.namespace);
    }

    match edit.kind {
        // The nodes do not keep a replaced image.
        _ if judged.role == ObjectRole::Image => None,
        ChangeKind::Deleted if judged.exists => None,
        // Helm would create an empty claim, and a claim can neither shrink nor get another volume.
        ChangeKind::Deleted if &*key.resource == CLAIMS => Some(command_line!("kontiki undelete {}", object)),
        _ if &*key.resource == CLAIMS || edit.keeper.is_some() => None,
        kind => helm_rollback(edit, now).or(Some(match kind {
            ChangeKind::Created => command_line!("kubectl delete {}", object),
            ChangeKind::Updated => command_line!("kontiki revert {} --to rev:{}", object, before.0),
            ChangeKind::Deleted => command_line!("kontiki undelete {}", object),
        })),
    }
}

/// Returns to the last successful revision of the release before the one that has made the edit. Helm writes the Secret of a
/// revision before it changes any object.
fn helm_rollback(edit: &ObjectEdit, now: &View) -> Option<CommandLine> {
    let client = &edit.first.origin.as_ref()?.client;
    let release = edit.release.as_deref()?;
    let Key { namespace, .. } = &edit.first.key;

    if !client.eq_ignore_ascii_case("helm") || word(release) != release {
        return None;
    }

    let prefix = format!("sh.helm.release.v1.{release}.v");

    let mut revisions: Vec<(u64, bool)> = now
        .list(SECRETS, Some(namespace), Some((namespace, &prefix)))
        .take_while(|entry| entry.object.key.name.starts_with(&prefix))
        .take(RELEASES_MAX)
        .filter(|entry| entry.created < edit.first.revision)
        .filter_map(|entry| {
            Some((
                entry.object.key.name[prefix.len()..].parse().ok()?,
                has_succeeded(entry),
            ))
        })
        .collect();

    revisions.sort_unstable();
    revisions.pop()?;

    let (target, _) = revisions.into_iter().rfind(|(_, has_succeeded)| *has_succeeded)?;
    Some(command_line!(
        "helm rollback {} {} -n {}",
        release,
        target,
        **namespace
    ))
}

fn has_succeeded(release: &Entry) -> bool {
    let mut labels = release.object.labels.iter();
    labels.any(|(name, value)| &**name == "status" && ["deployed", "superseded"].contains(&&**value))
}
