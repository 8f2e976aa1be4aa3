//! Workloads: the templates from which a controller creates PodGroups.
//!
//! Upstream: `pkg/registry/scheduling/workload`, `pkg/apis/scheduling/validation`.

use json_tree::Value;

use super::group_fields::{drop_disabled, immutable, named, policy};
use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{dns_label, dns_subdomain, path_segment_rule, subdomain_rule};
use crate::tree::{at, list_at, list_at_mut, set, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const TEMPLATES: &str = "spec.podGroupTemplates";
const TEMPLATES_MAX: usize = 8;

pub(super) struct WorkloadStrategy;

impl Strategy for WorkloadStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("scheduling.k8s.io", "v1alpha2", "workloads")
    }

    fn prepare_create(&self, obj: &mut Value) {
        for template in list_at_mut(obj, TEMPLATES) {
            drop_disabled(template);
            set(template, "schedulingConstraints", Value::Null);
        }
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, _old: &Value) {
        self.prepare_create(new);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);

        if let Some(controller) = at(obj, "spec.controllerRef") {
            let path = FieldPath::new("spec.controllerRef");

            if !str_at(controller, "apiGroup").is_empty() {
                errors.extend(named(controller, "apiGroup", &path, dns_subdomain));
            }

            for name in ["kind", "name"] {
                errors.extend(named(controller, name, &path, |text| {
                    path_segment_rule(text, false)
                }));
            }
        }

        errors.extend(templates(list_at(obj, TEMPLATES)));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);
        errors.extend(immutable(new, old, ["spec.controllerRef", TEMPLATES]));
        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        &[TableColumn::NAME, TableColumn::AGE]
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![columns::name(obj), columns::age(obj, now)]
    }
}

fn templates(all: &[Value]) -> FieldErrors {
    let path = FieldPath::new(TEMPLATES);

    if all.is_empty() {
        return field::required(&path, "").into();
    }

    if all.len() > TEMPLATES_MAX {
        return field::too_many(&path, all.len(), TEMPLATES_MAX).into();
    }

    let mut errors = FieldErrors::new();

    for (index, template) in all.iter().enumerate() {
        let path = path.index(index);

        if all[..index]
            .iter()
            .any(|earlier| earlier["name"] == template["name"])
        {
            let name = &template["name"];
            let policy = &template["schedulingPolicy"];

            let text =
                format!(r#"{{"name":{name},"schedulingPolicy":{policy},"schedulingConstraints":null}}"#);

            errors.push(field::duplicate(&path, field::BadValue::Printed(text)));
        }

        errors.extend(named(template, "name", &path, dns_label));
        errors.extend(policy(template, &path));
    }

    errors
}
