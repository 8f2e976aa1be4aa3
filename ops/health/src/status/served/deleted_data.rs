//! Finds the deleted volumes whose data a node is about to remove. The node lists them, and the history has their claims.
//!
//! A node counts only the time in which it runs, and removes data earlier if its disk runs short. So the time is an estimate.

use std::ops::ControlFlow;

use api_objects::directories::{self, KEPT, SETTING, USED};
use api_objects::tree::str_at;
use controller_runtime::ObjectKey;
use jiff::{SignedDuration, Timestamp};
use netproxy::views::UntypedObject;
use raft_store::{ChangeKind, Key, View};
use values::command_line;

use super::outcome::{CheckOutput, age, word};
use super::past::{self, BudgetedHistory, time_of};
use super::sources::{CONFIG_MAPS, CheckError, CheckSources};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

const VOLUMES: &str = "persistentvolumes";
/// The finding appears in the last quarter of the time for which data is kept, and at least this long before its end.
const NOTICE_MIN: SignedDuration = SignedDuration::from_hours(1);
/// The deleted volumes that one status looks up. Each node gets an equal part.
const VOLUMES_MAX: usize = 250;

/// A deleted volume that a node lists.
struct KeptVolume {
    node: String,
    name: String,
}

struct DeletedClaim {
    key: ObjectKey,
    deleted: Timestamp,
}

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let view = sources.view().await?;
    let mut kept = Vec::new();

    for node in sources.nodes().await? {
        let listed = node.metadata.annotations.get(KEPT).map_or("", String::as_str);

        // The list has the newest first.
        let names = listed
            .rsplit(',')
            .filter_map(|item| item.split('/').next())
            .filter(|name| directories::is_name(name) && view.find(VOLUMES, "", name).is_none());

        kept.extend(names.take(VOLUMES_MAX).enumerate().map(|(place, name)| {
            let volume = KeptVolume {
                node: node.metadata.name.clone(),
                name: name.to_owned(),
            };

            (place, volume)
        }));
    }

    if kept.is_empty() {
        return Ok(CheckOutput::default());
    }

    kept.sort_by_key(|(place, _)| *place);
    let kept = kept
        .into_iter()
        .take(VOLUMES_MAX)
        .map(|(_, volume)| volume)
        .collect();

    let settings = ObjectKey::new("kube-system", apiserver::SETTINGS_NAME);
    let settings = sources.get::<UntypedObject>(&CONFIG_MAPS, &settings).await?;
    let setting = settings
        .as_ref()
        .and_then(|settings| settings.data.get(SETTING.0));

    let kept_for = directories::age(setting.map_or(SETTING.1, String::as_str))
        .and_then(|age| SignedDuration::try_from(age).ok())
        .unwrap_or_default();

    let claims = past::read_each(sources, kept, |volume| &volume.node, deleted_claim).await?;

    let findings = claims
        .into_iter()
        .filter_map(|(volume, claim)| finding(&volume, &claim?, kept_for, view, sources.now()));

    Ok(CheckOutput::of(findings))
}

/// `None` if no pod has used the volume, or if the history does not have its deletion.
fn deleted_claim(history: &mut BudgetedHistory, volume: &KeptVolume) -> Option<DeletedClaim> {
    let mut found = None;

    let walked = history.versions(&Key::new(VOLUMES, "", &*volume.name), &mut |record, last| {
        if record.kind == ChangeKind::Deleted && directories::annotation(&last, USED).is_some() {
            found = Some(DeletedClaim {
                key: ObjectKey::new(
                    str_at(&last, "spec.claimRef.namespace"),
                    str_at(&last, "spec.claimRef.name"),
                ),
                deleted: time_of(record),
            });
        }

        ControlFlow::Break(())
    });

    walked.ok().and(found)
}

fn finding(
    volume: &KeptVolume,
    DeletedClaim { key, deleted }: &DeletedClaim,
    kept_for: SignedDuration,
    view: &View,
    now: Timestamp,
) -> Option<HealthFinding> {
    let end = deleted.checked_add(kept_for).ok()?;

    if kept_for.is_zero() || end.duration_since(now) > (kept_for / 4).max(NOTICE_MIN) {
        return None;
    }

    let what = format!(
        "the claim {key} was deleted {} ago, and the node {} removes its data in about {}",
        age(*deleted, now),
        volume.node,
        age(now, end)
    );

    let [namespace, name] = [&key.namespace, &key.name].map(|name| word(name));

    let fix = if view.find("persistentvolumeclaims", namespace, name).is_some() {
        "a new claim has its name; if you need the data, see \"Undelete\" in docs/operate/history.md"
            .to_owned()
    } else if view.find("namespaces", "", namespace).is_some() {
        let undelete = command_line!("kontiki undelete persistentvolumeclaim/{} -n {}", name, namespace);
        format!("if you need the data: {undelete}")
    } else {
        let undelete = command_line!("kontiki undelete namespace/{}", namespace);
        format!("if you need the data: {undelete}")
    };

    let subject = format!("persistentvolumeclaim/{key}");
    Some(HealthFinding::new(
        FindingName::DeletedDataExpiring,
        subject,
        what,
        fix,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_comes_in_the_last_quarter_or_the_last_hour() {
        let volume = KeptVolume {
            node: "a".to_owned(),
            name: "pvc-1".to_owned(),
        };

        let claim = DeletedClaim {
            key: ObjectKey::new("shop", "data"),
            deleted: Timestamp::UNIX_EPOCH,
        };

        for (kept_minutes, passed_minutes, expected) in [
            (24 * 60, 17 * 60, None),
            (24 * 60, 19 * 60, Some("5h")),
            (30, 0, Some("30m")),
            (0, 0, None),
        ] {
            let now = Timestamp::constant(passed_minutes * 60, 0);
            let found = finding(
                &volume,
                &claim,
                SignedDuration::from_mins(kept_minutes),
                &View::default(),
                now,
            );
            let left = found.as_ref().and_then(|finding| finding.what.rsplit(' ').next());

            assert_eq!(left, expected, "{kept_minutes} {passed_minutes}");
        }
    }
}
