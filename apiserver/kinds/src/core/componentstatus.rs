//! ComponentStatuses: the health of the control plane's components. They are not stored; the API server
//! checks the components on each request.
//!
//! Upstream: `pkg/registry/core/componentstatus`.

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::FieldErrors;
use crate::tree::{list_at, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Status", "Whether the component is healthy."),
    TableColumn::text("Message", "Message of the component."),
    TableColumn::text("Error", "Error of the health check."),
];

pub(super) struct ComponentStatusStrategy;

impl Strategy for ComponentStatusStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("", "v1", "componentstatuses")
    }

    fn validate(&self, _obj: &Value) -> FieldErrors {
        FieldErrors::new()
    }

    fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> FieldErrors {
        FieldErrors::new()
    }

    fn deprecation(&self) -> Option<&'static str> {
        Some("v1 ComponentStatus is deprecated in v1.19+")
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, _now: jiff::Timestamp) -> Vec<Value> {
        let healthy = list_at(obj, "conditions")
            .iter()
            .find(|condition| str_at(condition, "type") == "Healthy");

        let Some(condition) = healthy else {
            return vec![columns::name(obj), json!("Unknown"), json!(""), json!("")];
        };

        let status = if str_at(condition, "status") == "True" {
            "Healthy"
        } else {
            "Unhealthy"
        };

        vec![
            columns::name(obj),
            json!(status),
            json!(str_at(condition, "message")),
            json!(str_at(condition, "error")),
        ]
    }
}
