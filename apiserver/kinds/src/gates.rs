//! Upstream's feature gates that a cluster can enable, and the resources and fields behind them.
//!
//! Upstream: `pkg/features`.

use json_tree::Value;

use crate::Resource;
use crate::members::{change_at, shares};
use crate::tree::{at, remove, set_default};

/// The enabled gates. All are off by default, as in upstream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Gates {
    /// GenericWorkload and GangScheduling: PodGroups, Workloads and `schedulingGroup` of pods.
    pub pod_groups: bool,
    /// MaxUnavailableStatefulSet: an update of a StatefulSet replaces several pods at a time.
    pub max_unavailable: bool,
    /// StorageVersionMigrator: StorageVersionMigrations.
    pub migrations: bool,
}

const NAMES: [&str; 4] =
    ["GangScheduling", "GenericWorkload", "MaxUnavailableStatefulSet", "StorageVersionMigrator"];

impl Gates {
    /// All gates enabled.
    pub const ALL: Gates = Gates { pod_groups: true, max_unavailable: true, migrations: true };

    /// Reads a list such as `A=true,B=false`.
    ///
    /// # Errors
    /// What is wrong with the list.
    pub fn parse(text: &str) -> Result<Gates, String> {
        let mut enabled = [false; NAMES.len()];
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
            let index = NAMES.iter().position(|known| *known == name.trim());
            let index = index
                .ok_or_else(|| format!("the gate {name} cannot be set; there are {}", NAMES.join(", ")))?;
            let value = value.trim().parse();
            enabled[index] = value.map_err(|_| format!("must be {name}=true or {name}=false"))?;
        }
        let [gangs, pod_groups, max_unavailable, migrations] = enabled;
        if gangs != pod_groups {
            return Err("GenericWorkload and GangScheduling must be enabled together".to_owned());
        }
        Ok(Gates { pod_groups, max_unavailable, migrations })
    }

    /// Whether a built-in group version is served.
    pub fn serves(self, group: &str, version: &str) -> bool {
        match (group, version) {
            ("scheduling.k8s.io", "v1alpha2") => self.pod_groups,
            ("storagemigration.k8s.io", "v1beta1") => self.migrations,
            _ => true,
        }
    }

    /// Removes the fields of disabled gates, unless the stored object has them, and sets the defaults of enabled ones.
    pub(crate) fn apply(self, resource: &Resource, new: &mut Value, old: Option<&Value>) {
        const UPDATE: &str = "spec.updateStrategy.rollingUpdate";
        const UNAVAILABLE: &str = "spec.updateStrategy.rollingUpdate.maxUnavailable";
        let had = |path: &str| old.is_some_and(|old| at(old, path).is_some());
        let names = (resource.group.as_str(), resource.plural.as_str());
        let Some(path) = scheduling_group(names) else { return };
        if old.is_some_and(|old| shares(new, old, "spec")) {
            return;
        }
        if !self.pod_groups && (at(new, path).is_none() || !had(path)) {
            remove(new, path);
        }
        if names != ("apps", "statefulsets") {
            return;
        }
        if !self.max_unavailable && !had(UNAVAILABLE) {
            remove(new, UNAVAILABLE);
        }
        // A set from before the gate stays as it is, so that a change of its labels is no change of its specification.
        let is_older = had(UPDATE) && !had(UNAVAILABLE);
        if self.max_unavailable && !is_older {
            change_at(new, UPDATE, |update| set_default(update, "maxUnavailable", 1));
        }
    }
}

/// The path of the field `schedulingGroup` in the objects of a resource.
fn scheduling_group(names: (&str, &str)) -> Option<&'static str> {
    match names {
        ("", "pods") => Some("spec.schedulingGroup"),
        ("", "podtemplates") => Some("template.spec.schedulingGroup"),
        ("batch", "cronjobs") => Some("spec.jobTemplate.spec.template.spec.schedulingGroup"),
        ("", "replicationcontrollers")
        | ("batch", "jobs")
        | ("apps", "daemonsets" | "deployments" | "replicasets" | "statefulsets") => {
            Some("spec.template.spec.schedulingGroup")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn lists_are_checked() {
        assert_eq!(Gates::parse(" "), Ok(Gates::default()));
        assert_eq!(Gates::parse(&NAMES.map(|name| format!("{name} = true,")).concat()), Ok(Gates::ALL));
        for (text, error) in [
            ("MemoryQoS=true", "the gate MemoryQoS cannot be set"),
            ("StorageVersionMigrator", "must be StorageVersionMigrator=true or"),
            ("GenericWorkload=true", "GenericWorkload and GangScheduling must be enabled together"),
        ] {
            assert!(Gates::parse(text).is_err_and(|why| why.starts_with(error)), "{text}");
        }
    }

    #[test]
    fn a_field_stays_if_its_gate_is_enabled_or_the_stored_object_has_it() {
        let whole = json!({"spec": {
            "updateStrategy": {"rollingUpdate": {"maxUnavailable": 2}},
            "template": {"spec": {"schedulingGroup": {"podGroupName": "a"}}},
        }});
        let bare = json!({"spec": {"updateStrategy": {"rollingUpdate": {}}, "template": {"spec": {}}}});
        let applied = |gates: Gates, new: &Value, old| {
            let mut new = new.clone();
            gates.apply(Resource::known("apps", "v1", "statefulsets"), &mut new, old);
            new
        };
        assert_eq!(applied(Gates::default(), &whole, None), bare);
        assert_eq!(applied(Gates::default(), &whole, Some(&whole)), whole);
        assert_eq!(applied(Gates::ALL, &whole, Some(&bare)), whole);
        assert_eq!(applied(Gates::ALL, &bare, Some(&bare)), bare);
        let created = applied(Gates::ALL, &bare, None);
        assert_eq!(created["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"], 1);
    }
}
