//! Deployments.
//!
//! Upstream: `pkg/registry/apps/deployment`, `pkg/apis/apps/validation`.

use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Value, json};

use super::{amount, collisions};
use crate::columns::{self, TableColumn};
use crate::core::pod::internal;
use crate::core::pod::validate::PodValidationOptions;
use crate::core::podtemplate::container_cell;
use crate::core::workload::counts::count_errors;
use crate::core::workload::{selector, template};
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::not_negative;
use crate::names::subdomain_rule;
use crate::tree::{at, carry_over, int_at, set, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, Tree, meta};

pub(super) struct DeploymentStrategy;

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("apps", "v1", "deployments"));

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Ready", "Number of ready pods and of desired pods."),
    TableColumn::text("Up-to-date", "Pods that were created from the current template."),
    TableColumn::text(
        "Available",
        "Pods that have been ready for at least minReadySeconds.",
    ),
    TableColumn::AGE,
    TableColumn::text("Containers", "Names of the template's containers.").wide(),
    TableColumn::text("Images", "Images of the template's containers.").wide(),
    TableColumn::text("Selector", "Selector of the pods.").wide(),
];

impl Strategy for DeploymentStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn default(&self, obj: &mut Tree) {
        set_default(obj, "spec.replicas", 1);

        if str_at(obj, "spec.strategy.type").is_empty() {
            set(obj, "spec.strategy.type", "RollingUpdate");
        }

        if str_at(obj, "spec.strategy.type") == "RollingUpdate" {
            set_default(obj, "spec.strategy.rollingUpdate.maxUnavailable", "25%");
            set_default(obj, "spec.strategy.rollingUpdate.maxSurge", "25%");
        }

        set_default(obj, "spec.revisionHistoryLimit", 10);
        set_default(obj, "spec.progressDeadlineSeconds", 600);
        template::default(obj);
    }

    fn default_status(&self, _obj: &mut Tree) {}

    fn prepare_create(&self, obj: &mut Tree) {
        set(obj, "status", json!({}));
        meta::start_generation(obj);
        template::drop_disabled(obj, None);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Tree, old: &Tree) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            carry_over(new, old, "metadata.labels");
            return;
        }

        carry_over(new, old, "status");
        template::drop_disabled(new, Some(old));

        // A change of the annotations counts too, because the controller copies them to the ReplicaSets.
        meta::count_generation(new, old, &["spec", "metadata.annotations"]);
    }

    fn validate(&self, obj: &Tree) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        errors.extend(spec_errors(obj, &template::options(None)));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            errors.extend(status_errors(new, old));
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
        let number = |name: &str| int_at(obj, name).unwrap_or(0);

        let selector = match columns::label_selector(obj, "spec.selector").as_str() {
            "<none>" => String::new(),
            "<error>" => "<invalid>".to_owned(),
            text => text.to_owned(),
        };

        vec![
            columns::name(obj),
            json!(format!(
                "{}/{}",
                number("status.readyReplicas"),
                number("spec.replicas")
            )),
            json!(number("status.updatedReplicas")),
            json!(number("status.availableReplicas")),
            columns::age(obj, now),
            json!(container_cell(obj, "spec.template.spec.containers", "name")),
            json!(container_cell(obj, "spec.template.spec.containers", "image")),
            json!(selector),
        ]
    }
}

fn spec_errors(obj: &Value, options: &PodValidationOptions) -> FieldErrors {
    let null = Value::Null;
    let spec = at(obj, "spec").unwrap_or(&null);
    let path = FieldPath::new("spec");
    let mut errors: FieldErrors = not_negative(spec, "replicas", &path).into_iter().collect();
    errors.extend(template::selected(spec, &path, options));
    errors.extend(strategy_errors(spec, &path.child("strategy")));

    for name in [
        "minReadySeconds",
        "revisionHistoryLimit",
        "progressDeadlineSeconds",
    ] {
        errors.extend(not_negative(spec, name, &path));
    }

    if let Some(deadline) = int_at(spec, "progressDeadlineSeconds")
        && deadline <= int_at(spec, "minReadySeconds").unwrap_or(0)
    {
        let path = path.child("progressDeadlineSeconds");

        errors.push(field::invalid(
            &path,
            deadline,
            "must be greater than minReadySeconds",
        ));
    }

    errors
}

fn strategy_errors(spec: &Value, path: &FieldPath) -> FieldErrors {
    let null = Value::Null;
    let strategy = at(spec, "strategy").unwrap_or(&null);
    let rolling = at(strategy, "rollingUpdate");
    let rolling_path = path.child("rollingUpdate");

    match (str_at(strategy, "type"), rolling) {
        ("Recreate", Some(_)) => field::forbidden(
            &rolling_path,
            "may not be specified when strategy `type` is 'Recreate'",
        )
        .into(),
        ("Recreate", None) => FieldErrors::new(),
        ("RollingUpdate", Some(rolling)) => rolling_errors(rolling, &rolling_path),
        ("RollingUpdate", None) => {
            field::required(&rolling_path, "this should be defaulted and never be nil").into()
        }
        _ => {
            let value = internal::bad_value("DeploymentStrategy", Some(strategy));
            field::not_supported(path, value, &["Recreate", "RollingUpdate"]).into()
        }
    }
}

fn rolling_errors(rolling: &Value, path: &FieldPath) -> FieldErrors {
    let unavailable = at(rolling, "maxUnavailable");
    let surge = at(rolling, "maxSurge");
    let unavailable_path = path.child("maxUnavailable");
    let mut errors = amount::validate(unavailable, &unavailable_path);
    errors.extend(amount::validate(surge, &path.child("maxSurge")));

    if amount::is_zero(unavailable) && amount::is_zero(surge) {
        errors.push(field::invalid(
            &unavailable_path,
            unavailable,
            "may not be 0 when `maxSurge` is 0",
        ));
    }

    errors.extend(amount::at_most_all(unavailable, &unavailable_path));
    errors
}

fn status_errors(new: &Value, old: &Value) -> FieldErrors {
    let null = Value::Null;
    let status = at(new, "status").unwrap_or(&null);
    let path = FieldPath::new("status");
    let mut errors = FieldErrors::new();

    for name in [
        "observedGeneration",
        "replicas",
        "updatedReplicas",
        "readyReplicas",
        "availableReplicas",
        "unavailableReplicas",
        "terminatingReplicas",
        "collisionCount",
    ] {
        errors.extend(not_negative(status, name, &path));
    }

    errors.extend(count_errors(
        status,
        &["updatedReplicas", "readyReplicas", "availableReplicas"],
        &path,
    ));

    errors.extend(collisions::not_decremented(new, old));
    errors
}
