//! DaemonSets. An annotation that only the server may set counts the changes of the pod template.
//!
//! Upstream: `pkg/registry/apps/daemonset`, `pkg/apis/apps/validation`.

use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Value, json};

use super::{amount, collisions};
use crate::columns::{self, TableColumn};
use crate::core::pod::internal;
use crate::core::pod::validate::{self, PodValidationOptions};
use crate::core::podtemplate::container_cell;
use crate::core::workload::{selector, template};
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::not_negative;
use crate::names::subdomain_rule;
use crate::selector::{SelectorValidationOptions, has_invalid_value, validate_label_selector};
use crate::tree::{at, carry_over, int_at, map_at, same_at, set, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, Tree, meta};

pub(super) struct DaemonSetStrategy;

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("apps", "v1", "daemonsets"));

/// The annotation that counts the changes of the pod template.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::integer("Desired", "Nodes that should run a pod."),
    TableColumn::integer("Current", "Nodes that have a pod."),
    TableColumn::integer("Ready", "Nodes whose pod is ready."),
    TableColumn::integer(
        "Up-to-date",
        "Nodes whose pod was created from the current template.",
    ),
    TableColumn::integer(
        "Available",
        "Nodes whose pod has been ready for at least minReadySeconds.",
    ),
    TableColumn::text("Node Selector", "Labels of the nodes that should run a pod."),
    TableColumn::AGE,
    TableColumn::text("Containers", "Names of the template's containers.").wide(),
    TableColumn::text("Images", "Images of the template's containers.").wide(),
    TableColumn::text("Selector", "Selector of the pods.").wide(),
];

impl Strategy for DaemonSetStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn default(&self, obj: &mut Tree) {
        template::default(obj);

        if str_at(obj, "spec.updateStrategy.type").is_empty() {
            set(obj, "spec.updateStrategy.type", "RollingUpdate");
        }

        if str_at(obj, "spec.updateStrategy.type") == "RollingUpdate" {
            set_default(obj, "spec.updateStrategy.rollingUpdate.maxUnavailable", 1);
            set_default(obj, "spec.updateStrategy.rollingUpdate.maxSurge", 0);
        }

        set_default(obj, "spec.revisionHistoryLimit", 10);
        self.default_status(obj);
    }

    fn default_status(&self, obj: &mut Tree) {
        // The annotation is always present. `bad_request` rejects a value that is not a number.
        if meta::annotation(obj, TEMPLATE_GENERATION).is_none() {
            set_template_generation(obj, 0);
        }
    }

    fn prepare_create(&self, obj: &mut Tree) {
        let status = json!({
            "currentNumberScheduled": 0, "numberMisscheduled": 0, "desiredNumberScheduled": 0, "numberReady": 0,
        });

        set(obj, "status", status);
        meta::start_generation(obj);
        set_template_generation(obj, template_generation(obj).max(1));
        template::drop_disabled(obj, None);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Tree, old: &Tree) {
        let before = template_generation(old);

        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            set_template_generation(new, before);
            return;
        }

        template::drop_disabled(new, Some(old));
        carry_over(new, old, "status");
        let same = same_at(new, old, "spec.template");
        set_template_generation(new, if same { before } else { meta::next(before) });
        meta::count_generation(new, old, &["spec"]);
    }

    fn bad_request(&self, obj: &Tree) -> Option<String> {
        let text = meta::annotation(obj, TEMPLATE_GENERATION)?;

        text.parse::<i64>().is_err().then(|| {
            let quoted = field::quote(text);

            format!(
                "DaemonSet in version \"v1\" cannot be handled as a DaemonSet: strconv.ParseInt: parsing {quoted}: invalid syntax"
            )
        })
    }

    fn validate(&self, obj: &Tree) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);

        errors.extend(spec_errors(
            obj,
            &template::options(None),
            SelectorValidationOptions::default(),
        ));

        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            errors.extend(status_errors(new));
            errors.extend(collisions::not_decremented(new, old));
            return errors;
        }

        let null = Value::Null;
        let any_values = has_invalid_value(at(old, "spec").unwrap_or(&null), "selector");

        let leniency = SelectorValidationOptions {
            any_values,
            ..SelectorValidationOptions::default()
        };

        errors.extend(selector::immutable(new, old));
        errors.extend(spec_errors(new, &template::options(Some(old)), leniency));
        errors
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        match old {
            Some(old) if template_generation(new) == template_generation(old) => Vec::new(),
            _ => template::content_warnings(new, None),
        }
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Tree, now: Timestamp) -> Vec<Tree> {
        let number = |name: &str| json!(int_at(obj, &format!("status.{name}")).unwrap_or(0));

        vec![
            columns::name(obj),
            number("desiredNumberScheduled"),
            number("currentNumberScheduled"),
            number("numberReady"),
            number("updatedNumberScheduled"),
            number("numberAvailable"),
            json!(columns::labels(obj, "spec.template.spec.nodeSelector")),
            columns::age(obj, now),
            json!(container_cell(obj, "spec.template.spec.containers", "name")),
            json!(container_cell(obj, "spec.template.spec.containers", "image")),
            json!(columns::label_selector(obj, "spec.selector")),
        ]
    }
}

fn template_generation(obj: &Value) -> i64 {
    meta::annotation(obj, TEMPLATE_GENERATION)
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}

/// Sets the annotation in the whole map, because its name contains dots and is therefore not a path.
fn set_template_generation(obj: &mut Value, generation: i64) {
    let mut annotations = map_at(obj, "metadata.annotations").cloned().unwrap_or_default();
    annotations.insert(TEMPLATE_GENERATION.to_owned(), json!(generation.to_string()));
    set(obj, "metadata.annotations", annotations);
}

fn spec_errors(
    obj: &Value,
    options: &PodValidationOptions,
    leniency: SelectorValidationOptions,
) -> FieldErrors {
    let null = Value::Null;
    let spec = at(obj, "spec").unwrap_or(&null);
    let path = FieldPath::new("spec");
    let selector_path = path.child("selector");
    let mut errors = validate_label_selector(spec, "selector", leniency, &selector_path);
    let template = at(spec, "template").unwrap_or(&null);

    if selector::is_usable(spec) {
        errors.extend(selector::mismatch(spec, template, &path.child("template")));
    }

    if selector::selects_all(spec) {
        let value = selector::printed(at(spec, "selector"));

        errors.push(field::invalid(
            &selector_path,
            value,
            "empty selector is invalid for daemonset",
        ));
    }

    errors.extend(validate::template(template, &path.child("template"), options));
    errors.extend(template::runs_always(spec, &path.child("template"), "DaemonSet"));
    errors.extend(not_negative(spec, "minReadySeconds", &path));
    errors.extend(strategy_errors(spec, &path.child("updateStrategy")));
    errors.extend(not_negative(spec, "revisionHistoryLimit", &path));
    errors
}

fn strategy_errors(spec: &Value, path: &FieldPath) -> FieldErrors {
    let null = Value::Null;
    let strategy = at(spec, "updateStrategy").unwrap_or(&null);

    match (str_at(strategy, "type"), at(strategy, "rollingUpdate")) {
        ("OnDelete", _) => FieldErrors::new(),
        ("RollingUpdate", Some(rolling)) => rolling_errors(rolling, &path.child("rollingUpdate")),
        ("RollingUpdate", None) => field::required(&path.child("rollingUpdate"), "").into(),
        _ => {
            let value = internal::bad_value("DaemonSetUpdateStrategy", Some(strategy));
            field::not_supported(path, value, &["RollingUpdate", "OnDelete"]).into()
        }
    }
}

fn rolling_errors(rolling: &Value, path: &FieldPath) -> FieldErrors {
    let unavailable = at(rolling, "maxUnavailable");
    let surge = at(rolling, "maxSurge");
    let unavailable_path = path.child("maxUnavailable");
    let surge_path = path.child("maxSurge");
    let mut errors = amount::validate(unavailable, &unavailable_path);
    errors.extend(amount::validate(surge, &surge_path));
    errors.extend(amount::at_most_all(unavailable, &unavailable_path));
    errors.extend(amount::at_most_all(surge, &surge_path));

    match (amount::is_zero(unavailable), amount::is_zero(surge)) {
        (false, false) => {
            errors.push(field::invalid(
                &surge_path,
                surge,
                "may not be set when maxUnavailable is non-zero",
            ));
        }
        (true, true) => {
            errors.push(field::required(
                &unavailable_path,
                "cannot be 0 when maxSurge is 0",
            ));
        }
        _ => {}
    }

    errors
}

fn status_errors(obj: &Value) -> FieldErrors {
    let status = Value::Object(map_at(obj, "status").cloned().unwrap_or_default());
    let path = FieldPath::new("status");

    [
        "currentNumberScheduled",
        "numberMisscheduled",
        "desiredNumberScheduled",
        "numberReady",
        "observedGeneration",
        "updatedNumberScheduled",
        "numberAvailable",
        "numberUnavailable",
        "collisionCount",
    ]
    .into_iter()
    .filter_map(|name| not_negative(&status, name, &path))
    .collect()
}
