//! ControllerRevisions: a workload's pod template at some revision. An update may change the revision number,
//! but not the data.
//!
//! Upstream: `pkg/registry/apps/controllerrevision`, `pkg/apis/apps/validation`.

use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, BadValue, FieldErrors, FieldPath};
use crate::meta::not_negative;
use crate::names::subdomain_rule;
use crate::tree::{at, bool_at, int_at, list_at, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, Tree, meta};

pub(super) struct ControllerRevisionStrategy;

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("apps", "v1", "controllerrevisions"));

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Controller", "The workload that the revision belongs to."),
    TableColumn::text("Revision", "Number of the revision."),
    TableColumn::AGE,
];

impl Strategy for ControllerRevisionStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn validate(&self, obj: &Tree) -> FieldErrors {
        let mut errors = own_errors(obj);
        let path = FieldPath::new("data");

        match at(obj, "data") {
            Some(Value::Object(_)) => {}
            Some(_) => errors.push(field::required(&path, "data must be a valid JSON object")),
            None => errors.push(field::required(&path, "data is mandatory")),
        }

        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);
        errors.extend(own_errors(new));
        let data = at(new, "data");
        let before = at(old, "data");

        if data != before {
            let value = BadValue::Json(data.cloned().unwrap_or(Value::Null));
            errors.push(field::invalid(&FieldPath::new("data"), value, meta::IMMUTABLE));
        }

        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Tree, now: Timestamp) -> Vec<Tree> {
        vec![
            columns::name(obj),
            json!(controller(obj)),
            json!(int_at(obj, "revision").unwrap_or(0)),
            columns::age(obj, now),
        ]
    }
}

fn own_errors(obj: &Value) -> FieldErrors {
    let mut errors = meta::validate(obj, true, subdomain_rule);
    errors.extend(not_negative(obj, "revision", &FieldPath::root()));
    errors
}

/// `kind.group/name` of the controller, in lower case as kubectl prints resources.
fn controller(obj: &Value) -> String {
    let owners = list_at(obj, "metadata.ownerReferences");

    let Some(owner) = owners
        .iter()
        .find(|owner| bool_at(owner, "controller") == Some(true))
    else {
        return "<none>".to_owned();
    };

    let kind = str_at(owner, "kind").to_lowercase();

    let group = str_at(owner, "apiVersion")
        .split_once('/')
        .map_or("", |(group, _)| group);

    let dot = if group.is_empty() { "" } else { "." };
    format!("{kind}{dot}{group}/{}", str_at(owner, "name"))
}
