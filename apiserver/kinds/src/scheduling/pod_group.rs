//! PodGroups: pods that are scheduled together.
//!
//! Upstream: `pkg/registry/scheduling/podgroup`, `pkg/apis/scheduling/validation`.

use json_tree::{Value, json};

use super::group_fields::{drop_disabled, immutable, named, policy};
use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{dns_label, dns_subdomain, subdomain_rule};
use crate::tree::{at, at_mut, carry_over, list_at, remove, set, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, conditions, meta};

/// The finalizer that keeps a group while it has pods.
pub const FINALIZER: &str = "scheduling.k8s.io/podgroup-protection";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Policy", "Whether the pods get nodes one by one or as a gang."),
    TableColumn::text("Workload", "The Workload that has the template of the group."),
    TableColumn::text("Status", "Whether the group was scheduled."),
    TableColumn::AGE,
];

pub(super) struct PodGroupStrategy;

impl Strategy for PodGroupStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("scheduling.k8s.io", "v1alpha2", "podgroups")
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({}));
        prepare(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            meta::keep_for_status(new, old);
            remove(new, "status.resourceClaimStatuses");
        } else {
            carry_over(new, old, "status");
            prepare(new);
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);

        if let Some(template) = at(obj, "spec.podGroupTemplateRef") {
            let path = FieldPath::new("spec.podGroupTemplateRef");

            match at(template, "workload") {
                None => errors.push(field::invalid(&path, "", "must specify one of: `workload`")),
                Some(workload) => {
                    let path = path.child("workload");
                    errors.extend(named(workload, "workloadName", &path, dns_subdomain));
                    errors.extend(named(workload, "podGroupTemplateName", &path, dns_label));
                }
            }
        }

        errors.extend(policy(&obj["spec"], &FieldPath::new("spec")));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        errors.extend(immutable(
            new,
            old,
            ["spec.podGroupTemplateRef", "spec.schedulingPolicy"],
        ));

        errors.extend(conditions::validate(
            &new["status"],
            &FieldPath::new("status.conditions"),
        ));

        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let policy = if at(obj, "spec.schedulingPolicy.gang").is_some() {
            "Gang"
        } else {
            "Basic"
        };

        let workload = columns::or_none(str_at(obj, "spec.podGroupTemplateRef.workload.workloadName"));

        let condition = |name| {
            list_at(obj, "status.conditions")
                .iter()
                .find(|one| one["type"] == name)
        };

        let status = match (condition("DisruptionTarget"), condition("PodGroupScheduled")) {
            (Some(disruption), _) => str_at(disruption, "reason"),
            (_, Some(scheduled)) if scheduled["status"] == "True" => "Scheduled",
            (_, Some(_)) => "Unschedulable",
            (None, None) => "Pending",
        };

        vec![
            columns::name(obj),
            json!(policy),
            json!(workload),
            json!(status),
            columns::age(obj, now),
        ]
    }
}

fn prepare(obj: &mut Value) {
    if let Some(spec) = at_mut(obj, "spec") {
        drop_disabled(spec);

        // Upstream drops it as well, and reads the default.
        set(spec, "disruptionMode", "Pod");
    }
}
