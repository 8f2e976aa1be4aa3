//! The status of a definition: which names it got, whether it is served, and how its deletion proceeds.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/controller`.

use std::collections::BTreeSet;

use json_tree::{Map, Value, json};

use super::CLEANUP;
use super::approval::{ApiApproval, approval, is_protected};
use crate::field::quote;
use crate::tree::{at, list_at, set, str_at, strings_at};

/// The names that the other definitions of a group have.
#[derive(Default)]
struct NamesInUse<'a> {
    resources: BTreeSet<&'a str>,
    kinds: BTreeSet<&'a str>,
}

impl<'a> NamesInUse<'a> {
    fn by(others: impl Iterator<Item = &'a Value>) -> Self {
        let mut taken = Self::default();

        for names in others.filter_map(|other| at(other, "status.acceptedNames")) {
            taken
                .resources
                .extend([str_at(names, "plural"), str_at(names, "singular")]);

            taken.resources.extend(strings_at(names, "shortNames"));

            taken
                .kinds
                .extend([str_at(names, "kind"), str_at(names, "listKind")]);
        }

        taken.resources.remove("");
        taken.kinds.remove("");
        taken
    }
}

/// The names that a definition gets, and the last conflict.
struct AcceptedNames {
    accepted: Map,
    conflict: Option<(&'static str, String)>,
}

impl AcceptedNames {
    fn check(&mut self, name: &str, reason: &'static str, wanted: &str, have: &str, taken: &BTreeSet<&str>) {
        let free = wanted == have || !taken.contains(wanted);

        if !free {
            self.conflict = Some((reason, in_use(wanted)));
        }

        let value = if free { wanted } else { have };

        if !value.is_empty() || matches!(name, "plural" | "kind") {
            self.accepted.insert(name.to_owned(), value.into());
        }
    }
}

fn in_use(name: &str) -> String {
    format!("{} is already in use", quote(name))
}

fn names<'a>(definition: &Value, others: impl Iterator<Item = &'a Value>) -> AcceptedNames {
    let taken = NamesInUse::by(others);
    let wanted = |name: &str| str_at(definition, &format!("spec.names.{name}"));
    let have = |name: &str| str_at(definition, &format!("status.acceptedNames.{name}"));

    let mut names = AcceptedNames {
        accepted: Map::new(),
        conflict: None,
    };

    names.check(
        "plural",
        "PluralConflict",
        wanted("plural"),
        have("plural"),
        &taken.resources,
    );

    names.check(
        "singular",
        "SingularConflict",
        wanted("singular"),
        have("singular"),
        &taken.resources,
    );

    let short = strings_at(definition, "spec.names.shortNames");
    let had = strings_at(definition, "status.acceptedNames.shortNames");

    let conflicts: Vec<String> = short
        .iter()
        .filter(|name| !had.contains(name) && taken.resources.contains(**name))
        .map(|name| in_use(name))
        .collect();

    let short = if conflicts.is_empty() { short } else { had };

    if !conflicts.is_empty() {
        names.conflict = Some(("ShortNamesConflict", schema::go::aggregate(&conflicts)));
    }

    if !short.is_empty() {
        names.accepted.insert("shortNames".to_owned(), json!(short));
    }

    names.check("kind", "KindConflict", wanted("kind"), have("kind"), &taken.kinds);

    names.check(
        "listKind",
        "ListKindConflict",
        wanted("listKind"),
        have("listKind"),
        &taken.kinds,
    );

    if let Some(categories) = at(definition, "spec.names.categories") {
        names.accepted.insert("categories".to_owned(), categories.clone());
    }

    names
}

/// Returns the definition with its names and conditions, given the other definitions of its group. Returns `None` if
/// nothing changes.
pub fn settle<'a>(definition: &Value, others: impl Iterator<Item = &'a Value>, now: &str) -> Option<Value> {
    let AcceptedNames { accepted, conflict } = names(definition, others);
    let mut settled = definition.clone();
    set(&mut settled, "status.acceptedNames", Value::Object(accepted));
    let is_accepted = conflict.is_none();
    let (reason, message) = conflict.unwrap_or_else(|| ("NoConflicts", "no conflicts found".to_owned()));
    set_condition(&mut settled, "NamesAccepted", is_accepted, reason, &message, now);

    if is_protected(str_at(definition, "spec.group")) {
        let (approval, message) = approval(definition);

        let reason = match approval {
            ApiApproval::Given => "ApprovedAnnotation",
            ApiApproval::Bypassed => "UnapprovedAnnotation",
            ApiApproval::Missing => "MissingAnnotation",
            ApiApproval::Invalid => "InvalidAnnotation",
        };

        let given = approval == ApiApproval::Given;

        set_condition(
            &mut settled,
            "KubernetesAPIApprovalPolicyConformant",
            given,
            reason,
            &message,
            now,
        );
    }

    if !is_true(definition, "Established") {
        let (reason, message) = if is_accepted {
            ("InitialNamesAccepted", "the initial names have been accepted")
        } else {
            ("NotAccepted", "not all names are accepted")
        };

        set_condition(&mut settled, "Established", is_accepted, reason, message, now);
    }

    (settled != *definition).then_some(settled)
}

/// Marks a definition for deletion. It stays until its objects are deleted.
pub fn mark(definition: &Value, now: &str) -> Value {
    let mut marked = definition.clone();
    set(&mut marked, "metadata.deletionTimestamp", now);
    let mut finalizers = strings_at(definition, "metadata.finalizers");

    if !finalizers.contains(&CLEANUP) {
        finalizers.push(CLEANUP);
    }

    set(&mut marked, "metadata.finalizers", json!(finalizers));
    let message = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";

    set_condition(
        &mut marked,
        "Terminating",
        true,
        "InstanceDeletionPending",
        message,
        now,
    );

    marked
}

/// Notes that the objects of a definition are being deleted. Returns `None` if that is noted already.
pub fn proceed(definition: &Value, now: &str) -> Option<Value> {
    let mut proceeding = definition.clone();
    let message = "CustomResource deletion is in progress";

    set_condition(
        &mut proceeding,
        "Terminating",
        true,
        "InstanceDeletionInProgress",
        message,
        now,
    );

    (proceeding != *definition).then_some(proceeding)
}

/// Removes the finalizer of a definition whose objects are deleted.
pub fn finish(definition: &Value, now: &str) -> Value {
    let mut finished = definition.clone();
    let mut finalizers = strings_at(definition, "metadata.finalizers");
    finalizers.retain(|name| *name != CLEANUP);
    set(&mut finished, "metadata.finalizers", json!(finalizers));
    let message = "removed all instances";

    set_condition(
        &mut finished,
        "Terminating",
        false,
        "InstanceDeletionCompleted",
        message,
        now,
    );

    finished
}

/// Whether a condition has the status `True`.
pub(super) fn is_true(definition: &Value, ty: &str) -> bool {
    let mut conditions = list_at(definition, "status.conditions").iter();
    conditions.any(|condition| str_at(condition, "type") == ty && str_at(condition, "status") == "True")
}

/// Sets a condition. Its time changes only with its status.
fn set_condition(definition: &mut Value, ty: &str, status: bool, reason: &str, message: &str, now: &str) {
    let status = if status { "True" } else { "False" };
    let mut conditions = list_at(definition, "status.conditions").to_vec();

    let place = conditions
        .iter()
        .position(|condition| str_at(condition, "type") == ty);

    let old = place
        .map(|place| &conditions[place])
        .filter(|old| str_at(old, "status") == status);

    let since = old.map_or(now, |old| str_at(old, "lastTransitionTime"));

    let condition = json!({
        "type": ty, "status": status, "reason": reason, "message": message, "lastTransitionTime": since,
    });

    match place {
        Some(place) => conditions[place] = condition,
        None => conditions.push(condition),
    }

    set(definition, "status.conditions", Value::Array(conditions));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(plural: &str, kind: &str, singular: &str, short: &[&str]) -> Value {
        json!({"spec": {"group": "a.example", "names": {
            "plural": plural, "kind": kind, "listKind": format!("{kind}List"), "singular": singular, "shortNames": short}}})
    }

    fn condition<'a>(definition: &'a Value, ty: &str) -> (&'a str, &'a str, &'a str) {
        let all = list_at(definition, "status.conditions").iter();

        let found = all
            .clone()
            .find(|condition| str_at(condition, "type") == ty)
            .expect(ty);

        (
            str_at(found, "status"),
            str_at(found, "reason"),
            str_at(found, "message"),
        )
    }

    #[test]
    fn the_first_definition_gets_its_names_and_others_a_conflict() {
        let pears = definition("pears", "Pear", "pear", &["pr"]);
        let pears = settle(&pears, [].iter(), "t").expect("a change");
        assert_eq!(condition(&pears, "Established").0, "True");
        assert_eq!(pears["status"]["acceptedNames"], pears["spec"]["names"]);
        assert_eq!(settle(&pears, [].iter(), "later"), None);

        let check = |other: Value, reason: &str, message: &str| {
            let settled = settle(&other, [&pears].into_iter(), "t").expect("a change");
            assert_eq!(condition(&settled, "NamesAccepted"), ("False", reason, message));
            assert_eq!(condition(&settled, "Established").1, "NotAccepted");
        };

        check(
            definition("pearls", "Pear", "pearl", &[]),
            "ListKindConflict",
            "\"PearList\" is already in use",
        );

        check(
            definition("pecans", "Pecan", "pecan", &["pr"]),
            "ShortNamesConflict",
            "\"pr\" is already in use",
        );

        check(
            definition("plums", "Plum", "pear", &[]),
            "SingularConflict",
            "\"pear\" is already in use",
        );
    }

    #[test]
    fn a_deleted_definition_waits_for_its_objects() {
        let marked = mark(&definition("pears", "Pear", "pear", &[]), "t");
        assert_eq!(marked["metadata"]["finalizers"], json!([CLEANUP]));
        assert!(is_true(&marked, "Terminating"));
        let finished = finish(&marked, "t");
        assert_eq!(finished["metadata"]["finalizers"], json!([]));
        assert_eq!(condition(&finished, "Terminating").1, "InstanceDeletionCompleted");
    }
}
