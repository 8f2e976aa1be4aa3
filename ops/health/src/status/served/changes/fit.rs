//! Judges how well a change fits the way in which a pod fails. It orders the changes, and proves no cause. Pure.

use std::collections::BTreeSet;

use json_tree::Value;

use super::super::symptoms::{Symptom, SymptomKind};
use super::fields::FieldChange;

pub(super) const POD_SECURITY: &str = "pod-security.kubernetes.io/enforce";

const OF_PULLS: [&str; 4] = [
    "image",
    "imagePullPolicy",
    "imagePullSecrets",
    "serviceAccountName",
];
const OF_SCHEDULING: [&str; 11] = [
    "requests",
    "limits",
    "nodeSelector",
    "nodeName",
    "affinity",
    "tolerations",
    "topologySpreadConstraints",
    "hostPort",
    "schedulerName",
    "schedulingGates",
    "persistentVolumeClaim",
];
const OF_SETUP: [&str; 8] = [
    "volumes",
    "volumeMounts",
    "valueFrom",
    "envFrom",
    "securityContext",
    "runtimeClassName",
    "command",
    "image",
];
const OF_ADMISSION: [&str; 7] = [
    "resources",
    "securityContext",
    "serviceAccountName",
    "priorityClassName",
    "runtimeClassName",
    "hostPath",
    "hostNetwork",
];
/// What a program is, and what else it notices of its pod.
const OF_PROGRAM: [&str; 3] = ["image", "command", "args"];
const OF_SURROUNDINGS: [&str; 14] = [
    "env",
    "envFrom",
    "volumes",
    "volumeMounts",
    "securityContext",
    "serviceAccountName",
    "workingDir",
    "limits",
    "ports",
    "lifecycle",
    "livenessProbe",
    "startupProbe",
    "dnsPolicy",
    "dnsConfig",
];

/// From worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) enum Fit {
    /// Such a change does not make a pod fail in this way.
    Weak,
    Possible,
    Likely,
    /// The failure names what was changed.
    Named,
}

/// What an object is to a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ObjectRole {
    Workload,
    /// A ConfigMap or a Secret, with the keys that the pods read; `None` for all.
    Settings(Option<BTreeSet<String>>),
    /// A pull secret, or the service account that may name one.
    Credential,
    Claim,
    Image,
    /// A Service that the settings of the workload name.
    CalledService,
    /// A Service or a NetworkPolicy for the connections to its own pods.
    Inbound,
    /// A NetworkPolicy for the connections that its pods open.
    Outbound,
    /// A quota or a policy for the creation of pods.
    Admission,
    /// An object whose [breaking change](super::breaking) is known.
    Reference,
}

impl ObjectRole {
    /// Whether the creation of such an object takes something away.
    pub(super) fn restricts(&self) -> bool {
        matches!(self, Self::Inbound | Self::Outbound | Self::Admission)
    }

    /// The fit of a change that creates or deletes the object with this name.
    pub(super) fn fit_of_object(&self, name: &str, symptom: &Symptom) -> Fit {
        match (self, symptom.kind) {
            (Self::Workload | Self::Inbound, _) => Fit::Weak,
            (Self::Image, SymptomKind::ImagePull) => Fit::Named,
            (Self::Credential, SymptomKind::ImagePull) => Fit::Likely,
            (Self::Credential | Self::Admission, SymptomKind::Refused)
            | (Self::Settings(_), SymptomKind::Setup)
            | (Self::Claim, SymptomKind::Unschedulable | SymptomKind::Setup)
                if symptom.mentions(name) =>
            {
                Fit::Named
            }
            (Self::Admission, SymptomKind::Refused) if !symptom.is_of_quota() => Fit::Possible,
            (Self::Credential | Self::Admission, _) => Fit::Weak,
            _ if symptom.is_of_program() => Fit::Likely,
            _ => Fit::Weak,
        }
    }

    /// The fit of an updated field; `None` if the pods do not read it.
    pub(super) fn fit_of_field(&self, name: &str, field: &FieldChange, symptom: &Symptom) -> Option<Fit> {
        Some(match self {
            Self::Workload if field.is_of_pod() => of_pod_field(field, symptom),
            Self::Workload
                if field.path == ["activeDeadlineSeconds"] && symptom.mentions("DeadlineExceeded") =>
            {
                Fit::Named
            }
            Self::Admission if field.last() == POD_SECURITY => {
                if names_value(field, symptom) {
                    Fit::Named
                } else {
                    Fit::Weak
                }
            }
            // A quota that was raised or lifted refuses no further pod.
            Self::Admission
                if field.is_within(&["hard"])
                    && field.from.is_some()
                    && (field.is_raised() || field.to.is_none()) =>
            {
                Fit::Weak
            }
            Self::Settings(Some(keys)) if !keys.contains(field.last()) => return None,
            // The cluster binds a claim.
            Self::Claim if field.last() == "volumeName" && field.from.is_none() => return None,
            Self::Claim if field.last() != "volumeName" => Fit::Weak,
            Self::Settings(_) if symptom.kind == SymptomKind::Setup => {
                let is_missed = field.to.is_none() && symptom.mentions(field.last());
                if is_missed { Fit::Named } else { Fit::Weak }
            }
            Self::Image if !symptom.is_of_program() => Fit::Possible,
            Self::Settings(_) | Self::CalledService
                if field.from.is_none() && !field.is_within(&["selector"]) =>
            {
                self.fit_of_object(name, symptom).min(Fit::Possible)
            }
            _ => self.fit_of_object(name, symptom),
        })
    }
}

fn of_pod_field(field: &FieldChange, symptom: &Symptom) -> Fit {
    // A full quota blocks any rollout, however harmless its change is.
    if symptom.is_of_quota() {
        let takes_more =
            field.is_within(&["resources"]) && field.is_raised() && symptom.mentions(field.last());
        return if takes_more { Fit::Named } else { Fit::Weak };
    }

    let related: &[&str] = match symptom.kind {
        SymptomKind::Starting => return Fit::Weak,
        SymptomKind::Crash | SymptomKind::OutOfMemory | SymptomKind::Unready => {
            return of_program(field, symptom);
        }
        SymptomKind::ImagePull => &OF_PULLS,
        SymptomKind::Unschedulable => &OF_SCHEDULING,
        SymptomKind::Setup => &OF_SETUP,
        SymptomKind::Refused => &OF_ADMISSION,
    };

    // The scheduler says "Insufficient cpu", and "node affinity/selector".
    let is_named = names_value(field, symptom)
        || (field.is_within(&["resources"]) && symptom.mentions(field.last()))
        || (field.is_within(&["nodeSelector", "affinity"]) && symptom.mentions("affinity"));

    match (field.is_within(related), is_named) {
        (true, true) => Fit::Named,
        (true, false) => Fit::Likely,
        // An admission policy or a webhook can read any field.
        (false, _) if symptom.kind == SymptomKind::Refused && symptom.mentions("denied") => Fit::Possible,
        (false, _) => Fit::Weak,
    }
}

fn of_program(field: &FieldChange, symptom: &Symptom) -> Fit {
    let is_named = (symptom.kind == SymptomKind::OutOfMemory
        && field.is_within(&["limits"])
        && field.last() == "memory")
        || (symptom.kind == SymptomKind::Unready && field.is_within(&["readinessProbe", "startupProbe"]))
        || (symptom.mentions("Liveness") && field.is_within(&["livenessProbe"]))
        || (symptom.mentions("Startup") && field.is_within(&["startupProbe"]))
        || (field.is_within(&["command", "workingDir"]) && names_value(field, symptom));

    // A program rarely minds a further variable or file.
    let replaces_setting =
        field.from.is_some() && field.is_within(&["env", "envFrom", "volumes", "volumeMounts"]);

    if is_named {
        Fit::Named
    } else if field.is_within(&OF_PROGRAM) || replaces_setting {
        Fit::Likely
    } else if field.is_within(&OF_SURROUNDINGS) {
        Fit::Possible
    } else {
        Fit::Weak
    }
}

/// Whether the failure has the new value, or the program of a new command.
fn names_value(field: &FieldChange, symptom: &Symptom) -> bool {
    let value = match &field.to {
        Some(Value::Array(words)) => words.first(),
        other => other.as_ref(),
    };

    value
        .and_then(Value::as_str)
        .is_some_and(|text| symptom.mentions(text))
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_field_of_the_pod_fits_only_some_symptoms() {
        use SymptomKind::{Crash, ImagePull, OutOfMemory, Refused, Starting, Unready, Unschedulable};
        let quota = "exceeded quota: team, requested: requests.cpu=2";

        for (kind, evidence, path, value, expected) in [
            (ImagePull, "db:1.5", "image", "db:1.5", Fit::Named),
            (ImagePull, "db:1.55", "image", "db:1.5", Fit::Likely),
            (ImagePull, "db:1.5", "env [TAG] value", "db:1.5", Fit::Weak),
            (
                Unschedulable,
                "1 Insufficient cpu.",
                "resources requests cpu",
                "9",
                Fit::Named,
            ),
            (Unschedulable, "1 Insufficient cpu.", "image", "db:1.5", Fit::Weak),
            (OutOfMemory, "", "resources limits memory", "8Mi", Fit::Named),
            (Crash, "", "resources requests cpu", "1", Fit::Weak),
            (Crash, "", "env [MODE] value", "slow", Fit::Likely),
            (
                Crash,
                "Liveness probe failed",
                "livenessProbe httpGet path",
                "/a",
                Fit::Named,
            ),
            (Crash, "", "readinessProbe httpGet path", "/a", Fit::Weak),
            (Unready, "", "readinessProbe httpGet path", "/a", Fit::Named),
            (Starting, "", "image", "db:1.5", Fit::Weak),
            (Refused, quota, "image", "db:1.5", Fit::Weak),
            (Refused, quota, "resources requests cpu", "2", Fit::Named),
            (Refused, quota, "resources requests cpu", "500m", Fit::Weak),
            (Refused, quota, "resources requests memory", "2Gi", Fit::Weak),
            (
                Refused,
                "policy 'tags' denied request",
                "image",
                "db:1.5",
                Fit::Possible,
            ),
        ] {
            let field = FieldChange {
                path: format!("template spec containers [db] {path}")
                    .split(' ')
                    .map(str::to_owned)
                    .collect(),
                from: Some(json!("1")),
                to: Some(json!(value)),
            };

            let fit = ObjectRole::Workload.fit_of_field("db", &field, &Symptom::new(kind, evidence));
            assert_eq!(fit, Some(expected), "{kind:?} {path}");
        }
    }
}
