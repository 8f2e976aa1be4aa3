//! Upstream's feature gates that a cluster can enable, and the preview of the next release, which enables several of them.
//!
//! Upstream: `pkg/features`.

mod error;
mod table;

use json_tree::Value;
use schema::{ApiRelease, Schema};

pub use self::error::GateError;
pub use self::table::{FeatureGate, GATES, GatedBehavior};
use self::table::{GatedField, UNGATED_PREVIEW_FIELDS};
use crate::ResourceDescriptor;
use crate::field::{BadValue, FieldErrors};
use crate::members::{change_at, change_items, shares};
use crate::tree::{at, list_at, remove, set_default};

/// The release of Kubernetes whose features the setting `preview` enables.
pub const PREVIEW: &str = "1.37";

/// The enabled gates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FeatureGates {
    /// What the setting `feature-gates` says about each of [`GATES`]. It takes precedence over the preview.
    listed: [Option<bool>; GATES.len()],
    /// Whether the gates have the defaults of [`PREVIEW`], its stable API versions are served, and its fields are known.
    pub is_preview: bool,
}

/// The gate of a built-in resource, with the version in which its objects are stored.
pub fn gate_of(group: &str, plural: &str) -> Option<(&'static FeatureGate, &'static str)> {
    GATES.iter().find_map(|gate| {
        let (_, version, _) = gate
            .resources
            .iter()
            .find(|own| (own.0, own.2) == (group, plural))?;

        Some((gate, *version))
    })
}

impl FeatureGates {
    /// All gates enabled.
    pub const ALL: FeatureGates = FeatureGates {
        listed: [Some(true); GATES.len()],
        is_preview: true,
    };

    /// The gates in the settings of a cluster. An entry that this version does not understand has no effect, and the others apply.
    pub fn from_settings<'a>(setting: impl Fn(&str) -> Option<&'a str>) -> FeatureGates {
        let mut gates = FeatureGates {
            is_preview: setting("preview").map(str::trim) == Some(PREVIEW),
            ..FeatureGates::default()
        };

        for (name, value) in k8s::gates::entries(setting("feature-gates").unwrap_or_default()) {
            if let Some(value) = k8s::gates::switch(value) {
                gates = gates.with_gate(name, value).unwrap_or(gates);
            }
        }

        gates
    }

    /// Sets one gate. A gate that cannot be changed is accepted with the value that it has anyway.
    ///
    /// # Errors
    /// The gate is unknown, or cannot have this value.
    pub fn with_gate(mut self, name: &str, value: bool) -> Result<FeatureGates, GateError> {
        match (
            GATES.iter().position(|gate| gate.name == name),
            k8s::gates::default(name),
        ) {
            (Some(index), _) => self.listed[index] = Some(value),
            (None, Some(default)) if default == value => {}
            (None, Some(default)) => {
                return Err(GateError::Fixed {
                    name: name.to_owned(),
                    value: default,
                });
            }
            (None, None) => return Err(GateError::Unknown(name.to_owned())),
        }

        Ok(self)
    }

    /// Replaces the listed gates by a list such as `A=true,B=false`.
    ///
    /// # Errors
    /// What is wrong with the list.
    pub fn with_list(self, text: &str) -> Result<FeatureGates, String> {
        let mut gates = FeatureGates::default();

        for (name, value) in k8s::gates::entries(text) {
            let value =
                k8s::gates::switch(value).ok_or_else(|| format!("must be {name}=true or {name}=false"))?;
            gates = gates.with_gate(name, value).map_err(|error| error.to_string())?;
        }

        for gate in GATES.iter().filter(|gate| gates.is_set(gate.name)) {
            if let Some(needed) = gate.needs.filter(|needed| !gates.is_set(needed)) {
                return Err(format!("{} and {needed} must be enabled together", gate.name));
            }
        }

        Ok(FeatureGates {
            is_preview: self.is_preview,
            ..gates
        })
    }

    fn is_set(self, name: &str) -> bool {
        let mut all = GATES.iter().zip(self.listed);
        all.any(|(gate, listed)| listed.unwrap_or(self.is_preview && gate.is_in_preview) && gate.name == name)
    }

    fn has(self, gate: &FeatureGate) -> bool {
        self.is_set(gate.name) && gate.needs.is_none_or(|needed| self.is_set(needed))
    }

    /// The rows of the enabled gates.
    pub fn enabled(self) -> impl Iterator<Item = &'static FeatureGate> {
        GATES.iter().filter(move |gate| self.has(gate))
    }

    /// Whether an enabled gate brings this behavior.
    pub fn enables(self, behavior: GatedBehavior) -> bool {
        GATES
            .iter()
            .any(|gate| gate.behavior == Some(behavior) && self.has(gate))
    }

    /// The release whose fields are known.
    pub fn release(self) -> ApiRelease {
        if self.is_preview {
            ApiRelease::Preview
        } else {
            ApiRelease::Served
        }
    }

    /// The flags with which upstream's API server of the served release has these gates, as far as it knows them.
    pub fn upstream_flags(self) -> Vec<String> {
        let mut flags = Vec::new();

        for gate in self.enabled().filter(|gate| k8s::gates::is_released(gate.name)) {
            flags.push(format!("--feature-gates={}=true", gate.name));

            for (group, version, plural) in gate.resources {
                flags.push(format!("--runtime-config={group}/{version}/{plural}=true"));
            }
        }

        flags
    }

    /// Whether a built-in resource is served.
    pub fn serves(self, resource: &ResourceDescriptor) -> bool {
        gate_of(&resource.group, &resource.plural)
            .is_none_or(|(gate, stored)| self.has(gate) && (self.is_preview || resource.version == stored))
    }

    /// Removes the fields of disabled gates, unless the stored object has them, and sets the defaults of enabled ones.
    pub(crate) fn apply(self, resource: &ResourceDescriptor, new: &mut Value, old: Option<&Value>) {
        if let Some(schema) = self.preview_schema(resource) {
            self.drop_preview_fields(schema, new, old);
        }

        self.set_defaults(resource, new, old);
        let old = old.unwrap_or(&Value::Null);

        if shares(new, old, "spec") {
            return;
        }

        if let Some(spec) = pod_spec(resource) {
            self.drop_pod_fields(spec, new, old);
        }

        for (gate, field) in fields_of(resource) {
            if !self.has(gate) && at(old, field.path).is_none() {
                remove(new, field.path);
            }
        }
    }

    /// Removes the fields of the next release whose gates are off. Returns a warning that names them, because some are restrictions.
    pub fn drop_preview_fields(
        self,
        schema: &Schema,
        new: &mut Value,
        old: Option<&Value>,
    ) -> Option<String> {
        if schema.release == ApiRelease::Served {
            return None;
        }

        let gated = self.enabled().flat_map(|gate| gate.preview_fields);
        let kept: Vec<_> = gated.chain(UNGATED_PREVIEW_FIELDS).copied().collect();
        let dropped: Vec<_> = schema::preview::remove_fields(schema, new, old, &kept)
            .into_iter()
            .collect();

        (!dropped.is_empty()).then(|| {
            format!(
                "these fields are dropped, because their feature gates are off: {}",
                dropped.join(", ")
            )
        })
    }

    /// The schema of a built-in resource, if the preview is on.
    fn preview_schema(self, resource: &ResourceDescriptor) -> Option<&'static Schema> {
        if !self.is_preview {
            return None;
        }

        let row = k8s::tables::resource(&resource.group, &resource.version, &resource.plural)?;
        schema::kind_in(ApiRelease::Preview, row.group, row.version, row.kind)
    }

    /// Sets the defaults of the enabled gates. The writer of an object owns them only if this precedes the field manager.
    pub fn set_defaults(self, resource: &ResourceDescriptor, new: &mut Value, old: Option<&Value>) {
        let old = old.unwrap_or(&Value::Null);

        for (_, GatedField { path, default, .. }) in fields_of(resource).filter(|(gate, _)| self.has(gate)) {
            let (parent, name) = path.rsplit_once('.').expect("a field of the spec");

            // An object from before the gate stays as it is, so that a change of its labels is no change of its spec.
            let is_older = at(old, parent).is_some() && at(old, path).is_none();

            if !is_older && at(new, path).is_none() {
                change_at(new, parent, |parent| set_default(parent, name, default()));
            }
        }
    }

    fn drop_pod_fields(self, spec: &str, new: &mut Value, old: &Value) {
        let uses = |object: &Value, path| at(object, spec).is_some_and(|spec| has_field(spec, path));

        for gate in GATES {
            for path in gate.pod_fields.iter().copied() {
                if uses(new, path) && !self.has(gate) && !uses(old, path) {
                    change_at(new, spec, |spec| remove_field(spec, path));
                }
            }
        }
    }

    /// Corrects the errors of a validation, which is that without any gate.
    pub fn relax(self, resource: &ResourceDescriptor, errors: FieldErrors) -> FieldErrors {
        let zeros = || self.enabled().flat_map(|gate| gate.zeros);

        let corrected = errors.into_iter().filter_map(|mut error| {
            if zeros().any(|(owner, path)| *owner == resource.stored_as && *path == error.field) {
                if matches!(&error.bad_value, BadValue::Json(value) if value.as_i64() == Some(0)) {
                    return None;
                }

                error.detail = "must be greater than or equal to 0".to_owned();
            }

            Some(error)
        });

        corrected.collect()
    }
}

fn fields_of(
    resource: &ResourceDescriptor,
) -> impl Iterator<Item = (&'static FeatureGate, &'static GatedField)> {
    let all = GATES
        .iter()
        .flat_map(|gate| gate.fields.iter().map(move |field| (gate, field)));

    all.filter(move |(_, field)| field.stored_as == resource.stored_as)
}

/// The path of the pod's spec in the objects of a resource.
pub(crate) fn pod_spec(resource: &ResourceDescriptor) -> Option<&'static str> {
    match (resource.group.as_str(), resource.plural.as_str()) {
        ("", "pods") => Some("spec"),
        ("", "podtemplates") => Some("template.spec"),
        ("batch", "cronjobs") => Some("spec.jobTemplate.spec.template.spec"),
        ("", "replicationcontrollers")
        | ("batch", "jobs")
        | ("apps", "daemonsets" | "deployments" | "replicasets" | "statefulsets") => {
            Some("spec.template.spec")
        }
        _ => None,
    }
}

/// The path of the first list in a path, and the path in its items.
fn split_at_list(path: &str) -> Option<(&str, &str)> {
    path.split_once('*')
        .map(|(list, rest)| (list.trim_end_matches('.'), rest.trim_start_matches('.')))
}

fn has_field(owner: &Value, path: &str) -> bool {
    match split_at_list(path) {
        Some((list, rest)) => list_at(owner, list).iter().any(|item| has_field(item, rest)),
        None => at(owner, path).is_some(),
    }
}

fn remove_field(owner: &mut Value, path: &str) {
    match split_at_list(path) {
        Some((list, rest)) => change_items(owner, list, |item| remove_field(item, rest)),
        None => {
            remove(owner, path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn lists_are_checked() {
        assert_eq!(
            FeatureGates::default().with_list(" "),
            Ok(FeatureGates::default())
        );

        let all = GATES
            .iter()
            .map(|gate| format!("{} = true,", gate.name))
            .collect::<Vec<_>>()
            .concat();

        assert_eq!(
            FeatureGates {
                is_preview: true,
                ..FeatureGates::default()
            }
            .with_list(&all),
            Ok(FeatureGates::ALL)
        );

        for (text, error) in [
            (
                "QOSReserved=true",
                "the gate QOSReserved is always false; only these",
            ),
            (
                "SidecarContainers=false",
                "the gate SidecarContainers is always true",
            ),
            ("Missing=false", "the gate Missing is unknown"),
            ("StorageVersionMigrator", "must be StorageVersionMigrator=true or"),
            (
                "GenericWorkload=true",
                "GenericWorkload and GangScheduling must be enabled together",
            ),
        ] {
            assert!(
                FeatureGates::default()
                    .with_list(text)
                    .is_err_and(|why| why.starts_with(error)),
                "{text}"
            );
        }
    }

    #[test]
    fn a_gate_is_accepted_with_the_value_that_it_has_anyway() {
        let list = "SidecarContainers=true,DRADeviceTaints=True,QOSReserved=false,H2CContainerProbe=false";
        let gates = FeatureGates::default().with_list(list).unwrap();

        assert_eq!(gates.enabled().count(), 0);
    }

    #[test]
    fn the_gates_that_can_be_changed_are_off_in_upstream() {
        for gate in GATES {
            assert_eq!(k8s::gates::default(gate.name), Some(false), "{}", gate.name);
        }
    }

    #[test]
    fn an_entry_of_a_newer_version_leaves_the_others_in_effect() {
        let list = "OfTheFuture=true,StorageVersionMigrator=true,SidecarContainers=false";
        let gates = FeatureGates::from_settings(|name| (name == "feature-gates").then_some(list));

        assert_eq!(
            Ok(gates),
            FeatureGates::default().with_list("StorageVersionMigrator=true")
        );
    }

    #[test]
    fn upstream_gets_only_the_gates_that_its_release_knows() {
        let gates = FeatureGates::default()
            .with_list("HPAGeneration=true,SidecarContainers=true,DRADeviceTaintRules=true");

        assert_eq!(
            gates.unwrap().upstream_flags(),
            [
                "--feature-gates=DRADeviceTaintRules=true",
                "--runtime-config=resource.k8s.io/v1beta2/devicetaintrules=true"
            ]
        );
    }

    #[test]
    fn a_warning_names_each_dropped_field_of_the_next_release_once() {
        let dropped = |group, kind, mut object: Value| {
            let schema = schema::kind_in(ApiRelease::Preview, group, "v1", kind).unwrap();
            FeatureGates::ALL.drop_preview_fields(schema, &mut object, None)
        };

        let volume = json!({"emptyDir": {"mode": 448}});
        let pod = json!({"spec": {"evictionResponders": [{"name": "a"}], "volumes": [volume, volume]}});
        let warning = dropped("", "Pod", pod).unwrap();

        assert!(
            warning.ends_with(": EmptyDirVolumeSource.mode, PodSpec.evictionResponders"),
            "{warning}"
        );
        assert_eq!(dropped("storage.k8s.io", "CSINode", json!({"status": {}})), None);
    }

    #[test]
    fn the_list_takes_precedence_over_the_preview() {
        let preview = FeatureGates {
            is_preview: true,
            ..FeatureGates::default()
        };

        let served = |gates: FeatureGates| {
            ["v1beta1", "v1"].map(|version| {
                gates.serves(ResourceDescriptor::known(
                    "certificates.k8s.io",
                    version,
                    "clustertrustbundles",
                ))
            })
        };

        assert_eq!(served(preview), [true, true]);

        assert_eq!(
            served(
                FeatureGates::default()
                    .with_list("ClusterTrustBundle=true")
                    .unwrap()
            ),
            [true, false]
        );

        let without = preview.with_list("ClusterTrustBundle=false").unwrap();
        assert_eq!(served(without), [false, false]);

        assert!(
            without
                .enabled()
                .all(|gate| !gate.name.starts_with("ClusterTrustBundle"))
        );
    }

    #[test]
    fn a_field_stays_if_its_gate_is_enabled_or_the_stored_object_has_it() {
        let whole = json!({"spec": {
            "updateStrategy": {"rollingUpdate": {"maxUnavailable": 2}},
            "template": {"spec": {"schedulingGroup": {"podGroupName": "a"}}},
        }});

        let bare = json!({"spec": {"updateStrategy": {"rollingUpdate": {}}, "template": {"spec": {}}}});

        let applied = |gates: FeatureGates, new: &Value, old| {
            let mut new = new.clone();

            gates.apply(
                ResourceDescriptor::known("apps", "v1", "statefulsets"),
                &mut new,
                old,
            );

            new
        };

        assert_eq!(applied(FeatureGates::default(), &whole, None), bare);
        assert_eq!(applied(FeatureGates::default(), &whole, Some(&whole)), whole);
        assert_eq!(applied(FeatureGates::ALL, &whole, Some(&bare)), whole);
        assert_eq!(applied(FeatureGates::ALL, &bare, Some(&bare)), bare);
        let created = applied(FeatureGates::ALL, &bare, None);

        assert_eq!(
            created["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"],
            1
        );
    }
}
