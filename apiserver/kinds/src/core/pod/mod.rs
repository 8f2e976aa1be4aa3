//! Pods. The strategy in this module calls the submodules, each of which covers one concept.
//!
//! [`admission`], [`binding`] and [`eviction`] contain decisions that the API server makes outside of
//! ordinary writes.
//!
//! Upstream: `pkg/registry/core/pod`, `pkg/api/pod`, `pkg/apis/core/validation`.

pub mod admission;
mod app_armor;
pub mod binding;
mod cells;
mod conditions;
mod container_status;
pub(crate) mod containers;
pub(crate) mod defaults;
pub(crate) mod diff;
pub mod eviction;
pub(crate) mod features;
mod fields;
mod image;
pub(crate) mod internal;
mod label_keys;
pub mod logs;
pub mod node_fit;
mod overlaps;
pub mod qos;
mod resize;
mod resource_defaults;
pub(crate) mod resource_names;
mod status;
mod update;
pub(crate) mod validate;
pub(crate) mod warnings;

pub use resource_names::is_extended;

use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Value, json};

use crate::field::FieldErrors;
use crate::gates::GatedBehavior;
use crate::members::change_at;
use crate::names::dns_label;
use crate::tree::{at, bool_at, carry_over, int_at, list_at, remove, same_at, set, str_at};
use crate::{FeatureGates, ResourceDescriptor, Strategy, Subresource, TableColumn, Tree, meta};

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&PodStrategy {
        defaults_late: false,
        ignores_empty: false,
    }]
}

/// The strategy with these gates, if they change it.
pub(crate) fn gated_strategy(gates: FeatureGates) -> Option<&'static dyn Strategy> {
    let defaults_late = gates.enables(GatedBehavior::DefaultPodResourcesLate);
    let ignores_empty = gates.enables(GatedBehavior::IgnoreEmptyPodResources);

    let strategy: &'static PodStrategy = match (defaults_late, ignores_empty) {
        (false, false) => return None,
        (true, false) => &PodStrategy {
            defaults_late: true,
            ignores_empty: false,
        },
        (false, true) => &PodStrategy {
            defaults_late: false,
            ignores_empty: true,
        },
        (true, true) => &PodStrategy {
            defaults_late: true,
            ignores_empty: true,
        },
    };

    Some(strategy)
}

struct PodStrategy {
    /// Whether pod-level resources get their defaults after admission, which can add containers.
    defaults_late: bool,
    /// Whether the containers decide the QoS class if the pod-level resources are empty.
    ignores_empty: bool,
}

impl PodStrategy {
    fn qos_class(&self, pod: &Value) -> &'static str {
        if self.ignores_empty
            && at(pod, "spec.resources").is_some()
            && !resource_defaults::has_pod_level(&pod["spec"])
        {
            let mut without = pod.clone();
            remove(&mut without, "spec.resources");
            return qos::compute(&without);
        }

        qos::compute(pod)
    }
}

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("", "v1", "pods"));

impl Strategy for PodStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn default(&self, obj: &mut Tree) {
        let resources = if self.defaults_late {
            resource_defaults::containers
        } else {
            resource_defaults::pod
        };

        defaults::pod(obj, resources);
    }

    fn default_status(&self, obj: &mut Tree) {
        defaults::outside_spec(obj);
    }

    fn prepare_create(&self, obj: &mut Tree) {
        meta::start_generation(obj);

        if self.defaults_late {
            change_at(obj, "spec", resource_defaults::admitted_pod);
        }

        let class = self.qos_class(obj);
        set(obj, "status", json!({"phase": "Pending", "qosClass": class}));
        features::drop_disabled(obj, None);

        if !list_at(obj, "spec.schedulingGates").is_empty() {
            set_gated(obj);
        }

        label_keys::merge(obj);
        app_armor::annotations_to_fields(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Tree, old: &Tree) {
        if self.defaults_late && matches!(sub, Subresource::None | Subresource::Resize) {
            // A client that does not know the field drops it.
            if at(new, "spec.resources").is_none() {
                carry_over(new, old, "spec.resources");
            }

            if sub == Subresource::Resize {
                change_at(new, "spec", resource_defaults::admitted_pod);
            }
        }

        match sub {
            Subresource::Status => prepare_status(new, old),
            Subresource::EphemeralContainers => {
                let containers = at(new, "spec.ephemeralContainers").cloned();
                carry_over(new, old, "spec");
                carry_over(new, old, "status");
                reset_metadata(new, old);

                match containers {
                    Some(containers) => set(new, "spec.ephemeralContainers", containers),
                    None => drop(remove(new, "spec.ephemeralContainers")),
                }
            }
            Subresource::Resize => resize::keep_resources(new, old),
            _ => carry_over(new, old, "status"),
        }

        features::drop_disabled_status(new, old);

        if sub == Subresource::Status {
            return;
        }

        features::drop_disabled(new, Some(old));

        if !same_at(new, old, "spec") {
            set(new, "metadata.generation", meta::next(meta::generation(new)));
        }
    }

    fn validate(&self, obj: &Tree) -> FieldErrors {
        validate::create(obj, &validate::PodValidationOptions::pod(None))
    }

    fn validate_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        match sub {
            Subresource::Status => status::validate(new, old),
            Subresource::EphemeralContainers => update::ephemeral_containers(new, old),
            Subresource::Resize => resize::validate(new, old, self.qos_class(new)),
            _ => update::validate(new, old),
        }
    }

    fn status_warns(&self) -> bool {
        true
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        if let Some(old) = old {
            return if same_at(new, old, "spec") {
                warnings::status(new)
            } else {
                Vec::new()
            };
        }

        let name = str_at(new, "metadata.name");
        let texts = dns_label(name);
        let mut warnings = app_armor::warnings(new);

        if !texts.is_empty() {
            warnings.push(format!(
                "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS label is recommended: [{}]",
                texts.join(" ")
            ));
        }

        warnings.extend(warnings::pod(new));
        warnings
    }

    fn columns(&self) -> &'static [TableColumn] {
        cells::COLUMNS
    }

    fn row(&self, obj: &Tree, now: Timestamp) -> Vec<Tree> {
        cells::row(obj, now)
    }

    fn row_conditions(&self, obj: &Tree) -> Vec<Tree> {
        cells::conditions(obj)
    }

    fn selectable(&self) -> &'static [&'static str] {
        &[
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.podIPs",
            "status.nominatedNodeName",
        ]
    }

    fn stored_field<'a>(&self, field: &'a str) -> Option<&'a str> {
        // The deprecated name of the field.
        let field = if field == "spec.host" {
            "spec.nodeName"
        } else {
            field
        };

        let is_known =
            matches!(field, "metadata.name" | "metadata.namespace") || self.selectable().contains(&field);

        is_known.then_some(field)
    }

    fn attributes(&self, obj: &Tree) -> Vec<(&'static str, String)> {
        let ip = list_at(obj, "status.podIPs")
            .first()
            .map_or("", |entry| str_at(entry, "ip"));

        let host_network = bool_at(obj, "spec.hostNetwork").unwrap_or(false);

        let value = |name: &'static str| match name {
            "spec.hostNetwork" => host_network.to_string(),
            "status.podIP" => ip.to_owned(),
            // Selectors may use this field but never match, because no pod has a value for it.
            "status.podIPs" => String::new(),
            plain => str_at(obj, plain).to_owned(),
        };

        self.selectable()
            .iter()
            .map(|name| (*name, value(name)))
            .collect()
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }

    fn graceful_period(&self, obj: &Tree, requested: Option<i64>) -> Option<i64> {
        let never_ran = str_at(obj, "spec.nodeName").is_empty();
        let has_ended = matches!(str_at(obj, "status.phase"), "Failed" | "Succeeded");

        if never_ran || has_ended {
            return Some(0);
        }

        let period = requested
            .or_else(|| int_at(obj, "spec.terminationGracePeriodSeconds"))
            .unwrap_or(0);

        Some(if period < 0 { 1 } else { period })
    }
}

/// Sets the condition that scheduling is blocked by a gate. Its transition time is the pod's creation time.
fn set_gated(pod: &mut Value) {
    let now = at(pod, "metadata.creationTimestamp")
        .cloned()
        .unwrap_or(Value::Null);

    let condition = conditions::PodCondition {
        ty: "PodScheduled",
        status: "False",
        reason: "SchedulingGated",
        message: "Scheduling is blocked due to non-empty scheduling gates",
    };

    conditions::update(pod, condition, &now);
}

fn prepare_status(new: &mut Value, old: &Value) {
    carry_over(new, old, "spec");
    carry_over(new, old, "metadata.ownerReferences");
    carry_over(new, old, "metadata.deletionTimestamp");

    if str_at(new, "status.qosClass").is_empty() {
        carry_over(new, old, "status.qosClass");
    }

    status::keep_observed_generations(new, old);
}

/// Restores from `old` the metadata that a subresource may not change, which is all except the managed
/// fields.
fn reset_metadata(new: &mut Value, old: &Value) {
    for name in [
        "deletionTimestamp",
        "generation",
        "selfLink",
        "labels",
        "annotations",
        "finalizers",
        "ownerReferences",
    ] {
        carry_over(new, old, &format!("metadata.{name}"));
    }
}

#[cfg(test)]
mod tests;
