//! PodTemplates, which external controllers can use.
//!
//! Upstream: `pkg/registry/core/podtemplate`, `pkg/apis/core/validation`.

use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Value, json};

use super::pod::validate::{self, PodValidationOptions};
use super::pod::{defaults, features, warnings};
use crate::columns::{self, TableColumn};
use crate::field::{FieldErrors, FieldPath};
use crate::names::subdomain_rule;
use crate::tree::{at, at_mut, list_at, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, Tree, meta};

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&PodTemplateStrategy]
}

struct PodTemplateStrategy;

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("", "v1", "podtemplates"));

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Containers", "Names of the template's containers."),
    TableColumn::text("Images", "Images of the template's containers."),
    TableColumn::text("Pod Labels", "Labels of the template."),
];

impl Strategy for PodTemplateStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn default(&self, obj: &mut Tree) {
        set_default(obj, "template", json!({}));

        if let Some(template) = at_mut(obj, "template") {
            defaults::template(template);
        }
    }

    fn prepare_create(&self, obj: &mut Tree) {
        meta::start_generation(obj);

        if let Some(template) = at_mut(obj, "template") {
            features::drop_disabled(template, None);
        }
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Tree, old: &Tree) {
        if let Some(template) = at_mut(new, "template") {
            features::drop_disabled(template, at(old, "template"));
        }

        meta::count_generation(new, old, &["template"]);
    }

    fn validate(&self, obj: &Tree) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        errors.extend(template_errors(obj, None));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);
        errors.extend(template_errors(new, at(old, "template")));
        errors
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        if old.is_some_and(|old| meta::generation(old) == meta::generation(new)) {
            return Vec::new();
        }

        at(new, "template").map_or_else(Vec::new, |template| {
            warnings::template(template, &FieldPath::new("template"))
        })
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Tree, _now: Timestamp) -> Vec<Tree> {
        vec![
            columns::name(obj),
            json!(container_cell(obj, "template.spec.containers", "name")),
            json!(container_cell(obj, "template.spec.containers", "image")),
            json!(columns::labels(obj, "template.metadata.labels")),
        ]
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}

fn template_errors(obj: &Value, old: Option<&Value>) -> FieldErrors {
    let template = at(obj, "template").unwrap_or(&Value::Null);

    validate::template(
        template,
        &FieldPath::new("template"),
        &PodValidationOptions::template(old),
    )
}

/// One field of every container in the list at `path`, separated by commas.
pub(crate) fn container_cell(obj: &Value, path: &str, field: &str) -> String {
    let cells: Vec<&str> = list_at(obj, path)
        .iter()
        .map(|container| str_at(container, field))
        .collect();

    cells.join(",")
}
