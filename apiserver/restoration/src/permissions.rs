//! Announces the permissions that come back and the restrictions that go, as far as `present_access` lets that happen: the user has
//! named the object, or its namespace was gone.

use std::collections::BTreeSet;

use api_objects::tree::{list_at, same_at, str_at, strings_at};
use json_tree::Value;
use mvcc::Key;

use crate::state::NAMESPACES;
use crate::{ObjectDecision, RestorationPlanner};

pub(crate) const BINDINGS: [&str; 2] = [
    "rolebindings.rbac.authorization.k8s.io",
    "clusterrolebindings.rbac.authorization.k8s.io",
];

pub(crate) const ROLES: [&str; 2] = [
    "roles.rbac.authorization.k8s.io",
    "clusterroles.rbac.authorization.k8s.io",
];

pub(crate) const POLICIES: &str = "networkpolicies.networking.k8s.io";

pub(crate) const ADMISSION: [&str; 6] = [
    "mutatingadmissionpolicies.admissionregistration.k8s.io",
    "mutatingadmissionpolicybindings.admissionregistration.k8s.io",
    "mutatingwebhookconfigurations.admissionregistration.k8s.io",
    "validatingadmissionpolicies.admissionregistration.k8s.io",
    "validatingadmissionpolicybindings.admissionregistration.k8s.io",
    "validatingwebhookconfigurations.admissionregistration.k8s.io",
];

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
/// The number of subjects or permissions that a warning names.
const NAMED_MAX: usize = 3;
/// Comparing rules takes the product of their numbers. Beyond this, a rule must be equal to a present one.
const COMPARISONS_MAX: usize = 10_000;

impl RestorationPlanner<'_> {
    pub(crate) fn announce_permissions(&mut self, key: &Key) {
        if self.request.is_last_state
            || self.plan.decisions[key] == ObjectDecision::Keep
            || !concerns(&key.resource)
        {
            return;
        }

        if let Some(text) = loosening(
            &key.resource,
            self.after(key).as_ref(),
            self.request.now.get(key).as_ref(),
        ) {
            self.warn(key, text);
        }
    }
}

/// Whether [`loosening`] says anything about a resource.
pub(crate) fn concerns(resource: &str) -> bool {
    is_rbac(resource) || resource == NAMESPACES || restricted_by(resource).is_some()
}

pub(crate) fn is_rbac(resource: &str) -> bool {
    BINDINGS.contains(&resource) || ROLES.contains(&resource)
}

/// What the objects of a resource restrict.
fn restricted_by(resource: &str) -> Option<&'static str> {
    match resource {
        POLICIES => Some("traffic"),
        "resourcequotas" | "limitranges" => Some("the use of resources"),
        "poddisruptionbudgets.policy" => Some("evictions"),
        _ => ADMISSION.contains(&resource).then_some("writes"),
    }
}

/// What the restored version of an object may allow that the later one does not.
pub(crate) fn loosening(resource: &str, restored: Option<&Value>, later: Option<&Value>) -> Option<String> {
    const CHECK: &str = "remove that again if it was revoked";

    if BINDINGS.contains(&resource) {
        let role = &restored?["roleRef"];
        let restored = restored?;

        let kept = later
            .filter(|later| later["roleRef"] == *role)
            .map_or(&[][..], |it| list_at(it, "subjects"));

        let gained = list_at(restored, "subjects")
            .iter()
            .filter(|subject| !kept.contains(subject));

        let names = listed(gained.map(|one| format!("{} {}", str_at(one, "kind"), str_at(one, "name"))))?;

        return Some(format!(
            "grants the {} {} to {names} again; {CHECK}",
            str_at(role, "kind"),
            str_at(role, "name")
        ));
    }

    if ROLES.contains(&resource) {
        let rules = list_at(restored?, "rules");
        let kept = later.map_or(&[][..], |later| list_at(later, "rules"));
        let is_small = rules.len() * kept.len() <= COMPARISONS_MAX;

        let is_kept = |(at, rule): &(usize, &Value)| {
            kept.get(*at) == Some(rule) || (is_small && kept.iter().any(|other| includes(other, rule)))
        };

        let gained = rules
            .iter()
            .enumerate()
            .filter(|rule| !is_kept(rule))
            .map(|(_, rule)| described(rule));

        return Some(format!("grants {} again; {CHECK}", listed(gained)?));
    }

    if resource == NAMESPACES {
        let level = |namespace: &Value| {
            namespace["metadata"]["labels"][ENFORCE]
                .as_str()
                .map(str::to_owned)
        };

        let restored = level(restored?);
        let later = level(later?)?;
        let is_as_strict = restored.is_some_and(|level| level == later || level == "restricted");

        return (!is_as_strict && later != "privileged").then(|| {
            format!(
                "no longer restricts pods to the level {later}; set the label {ENFORCE} again to keep that"
            )
        });
    }

    let what = restricted_by(resource)?;

    match (restored, later) {
        (None, Some(_)) => Some(format!(
            "goes, and no longer restricts {what}; create it again to keep that"
        )),
        (Some(restored), Some(later))
            if ["spec", "webhooks"]
                .iter()
                .any(|path| !same_at(restored, later, path)) =>
        {
            Some(format!(
                "restricts {what} as it did then, which may allow more; check that"
            ))
        }
        // Policies add up, so one that returns can open a connection.
        (Some(policy), None) if resource == POLICIES => {
            let allows = ["spec.ingress", "spec.egress"]
                .iter()
                .any(|path| !list_at(policy, path).is_empty());

            allows
                .then(|| format!("allows its traffic again, also where other policies restrict it; {CHECK}"))
        }
        _ => None,
    }
}

/// Whether a rule allows all that another one does.
fn includes(rule: &Value, other: &Value) -> bool {
    let covers = |path: &str| {
        let own: BTreeSet<_> = strings_at(rule, path).into_iter().collect();
        own.contains("*") || strings_at(other, path).iter().all(|word| own.contains(word))
    };

    let has_names = |rule: &Value| !list_at(rule, "resourceNames").is_empty();
    let names: BTreeSet<_> = strings_at(rule, "resourceNames").into_iter().collect();

    ["verbs", "apiGroups", "resources", "nonResourceURLs"]
        .into_iter()
        .all(covers)
        && (!has_names(rule)
            || has_names(other)
                && strings_at(other, "resourceNames")
                    .iter()
                    .all(|name| names.contains(name)))
}

fn described(rule: &Value) -> String {
    let targets = [strings_at(rule, "resources"), strings_at(rule, "nonResourceURLs")].concat();
    format!("{} on {}", strings_at(rule, "verbs").join(","), targets.join(","))
}

/// The first names, and the number of the others. `None` if there are none.
pub(crate) fn listed(mut names: impl Iterator<Item = String>) -> Option<String> {
    let first = names.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join(", ");

    match names.count() {
        _ if first.is_empty() => None,
        0 => Some(first),
        more => Some(format!("{first} and {more} more")),
    }
}
