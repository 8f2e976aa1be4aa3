//! ReplicationControllers, the predecessor of ReplicaSets, whose selector is a plain map of labels.
//!
//! Upstream: `pkg/registry/core/replicationcontroller`, `pkg/apis/core/validation`.

use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Value, json};

use super::pod::validate::{self, PodValidationOptions};
use super::podtemplate::container_cell;
use super::workload::{counts, template};
use crate::columns::{self, TableColumn};
use crate::field::{self, BadValue, FieldErrors, FieldPath};
use crate::meta::not_negative;
use crate::names::long_name_rule;
use crate::tree::{at, carry_over, entries_at, int_at, map_at, set, set_default};
use crate::{ResourceDescriptor, Strategy, Subresource, Tree, meta};

pub(super) struct ReplicationControllerStrategy;

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("", "v1", "replicationcontrollers"));

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::integer("Desired", "Desired number of pods."),
    TableColumn::integer("Current", "Current number of pods."),
    TableColumn::integer("Ready", "Pods that are ready."),
    TableColumn::AGE,
    TableColumn::text("Containers", "Names of the template's containers.").wide(),
    TableColumn::text("Images", "Images of the template's containers.").wide(),
    TableColumn::text("Selector", "Labels of the pods.").wide(),
];

impl Strategy for ReplicationControllerStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn default(&self, obj: &mut Tree) {
        if let Some(labels) = map_at(obj, "spec.template.metadata.labels").cloned() {
            for path in ["spec.selector", "metadata.labels"] {
                if map_at(obj, path).is_none_or(json_tree::Map::is_empty) {
                    set(obj, path, labels.clone());
                }
            }
        }

        set_default(obj, "spec.replicas", 1);

        if at(obj, "spec.template").is_some() {
            template::default(obj);
        }
    }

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
        let mut errors = meta::validate(obj, true, long_name_rule);
        errors.extend(spec_errors(obj, &template::options(None)));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            errors.extend(counts::status_errors(new));
        } else {
            errors.extend(spec_errors(new, &template::options(Some(old))));
        }

        errors
    }

    fn status_warns(&self) -> bool {
        true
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
            json!(columns::labels(obj, "spec.selector")),
        ]
    }

    fn selectable(&self) -> &'static [&'static str] {
        &["status.replicas"]
    }

    fn attributes(&self, obj: &Tree) -> Vec<(&'static str, String)> {
        vec![(
            "status.replicas",
            int_at(obj, "status.replicas").unwrap_or(0).to_string(),
        )]
    }

    fn orphans_by_default(&self) -> bool {
        true
    }
}

fn spec_errors(obj: &Value, options: &PodValidationOptions) -> FieldErrors {
    let null = Value::Null;
    let spec = at(obj, "spec").unwrap_or(&null);
    let path = FieldPath::new("spec");
    let mut errors: FieldErrors = not_negative(spec, "minReadySeconds", &path).into_iter().collect();

    if entries_at(spec, "selector").is_empty() {
        errors.push(field::required(&path.child("selector"), ""));
    }

    errors.extend(not_negative(spec, "replicas", &path));
    errors.extend(template_errors(spec, &path.child("template"), options));
    errors
}

fn template_errors(spec: &Value, path: &FieldPath, options: &PodValidationOptions) -> FieldErrors {
    let Some(template) = at(spec, "template") else {
        return field::required(path, "").into();
    };

    let mut errors = FieldErrors::new();
    let labels = map_at(template, "metadata.labels");

    let has =
        |(key, value): (&str, &str)| labels.is_some_and(|labels| labels.get(key) == Some(&json!(value)));

    if !entries_at(spec, "selector").into_iter().all(has) {
        let labels = labels.map_or(Value::Null, |labels| Value::Object(labels.clone()));
        let path = path.child("metadata.labels");
        let text = "`selector` does not match template `labels`";
        errors.push(field::invalid(&path, BadValue::Json(labels), text));
    }

    errors.extend(validate::template(template, path, options));
    errors.extend(template::runs_always(spec, path, "ReplicationController"));
    errors
}
