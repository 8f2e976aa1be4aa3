//! ReplicaSets.
//!
//! Upstream: `pkg/registry/apps/replicaset`, `pkg/apis/apps/validation`.

use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::core::pod::validate::PodValidationOptions;
use crate::core::podtemplate::container_cell;
use crate::core::workload::counts::status_errors;
use crate::core::workload::{selector, template};
use crate::field::{FieldErrors, FieldPath};
use crate::meta::not_negative;
use crate::names::subdomain_rule;
use crate::tree::{at, carry_over, int_at, set, set_default};
use crate::{ResourceDescriptor, Strategy, Subresource, Tree, meta};

pub(super) struct ReplicaSetStrategy;

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("apps", "v1", "replicasets"));

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::integer("Desired", "Desired number of pods."),
    TableColumn::integer("Current", "Current number of pods."),
    TableColumn::integer("Ready", "Pods that are ready."),
    TableColumn::AGE,
    TableColumn::text("Containers", "Names of the template's containers.").wide(),
    TableColumn::text("Images", "Images of the template's containers.").wide(),
    TableColumn::text("Selector", "Selector of the pods.").wide(),
];

impl Strategy for ReplicaSetStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn default(&self, obj: &mut Tree) {
        set_default(obj, "spec.replicas", 1);
        template::default(obj);
    }

    fn default_status(&self, _obj: &mut Tree) {}

    fn prepare_create(&self, obj: &mut Tree) {
        set(obj, "status", json!({"replicas": 0}));
        meta::start_generation(obj);
        template::drop_disabled(obj, None);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Tree, old: &Tree) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            return;
        }

        carry_over(new, old, "status");
        template::drop_disabled(new, Some(old));
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Tree) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        errors.extend(spec_errors(obj, &template::options(None)));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            errors.extend(status_errors(new));
        } else {
            errors.extend(spec_errors(new, &template::options(Some(old))));
            errors.extend(selector::immutable(new, old));
        }

        errors
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        template::warnings(new, old)
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Tree, now: Timestamp) -> Vec<Tree> {
        let number = |name: &str| json!(int_at(obj, name).unwrap_or(0));

        vec![
            columns::name(obj),
            number("spec.replicas"),
            number("status.replicas"),
            number("status.readyReplicas"),
            columns::age(obj, now),
            json!(container_cell(obj, "spec.template.spec.containers", "name")),
            json!(container_cell(obj, "spec.template.spec.containers", "image")),
            json!(columns::label_selector(obj, "spec.selector")),
        ]
    }
}

fn spec_errors(obj: &Value, options: &PodValidationOptions) -> FieldErrors {
    let null = Value::Null;
    let spec = at(obj, "spec").unwrap_or(&null);
    let path = FieldPath::new("spec");
    let mut errors = FieldErrors::new();

    for name in ["replicas", "minReadySeconds"] {
        errors.extend(not_negative(spec, name, &path));
    }

    errors.extend(template::selected(spec, &path, options));
    errors
}
