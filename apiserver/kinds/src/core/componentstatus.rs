//! ComponentStatuses: the health of the control plane's components. They are not stored; the API server
//! checks the components on each request.
//!
//! Upstream: `pkg/registry/core/componentstatus`.

use json_tree::{Value, json};

use crate::columns::{self, Column};
use crate::field::Errors;
use crate::tree::{list_at, str_at};
use crate::{Resource, Strategy, Subresource};

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Status", "Whether the component is healthy."),
    Column::text("Message", "Message of the component."),
    Column::text("Error", "Error of the health check."),
];

pub(super) struct ComponentStatuses;

impl Strategy for ComponentStatuses {
    fn resource(&self) -> &'static Resource {
        crate::resource!("", "v1", "componentstatuses")
    }

    fn validate(&self, _obj: &Value) -> Errors {
        Errors::new()
    }

    fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> Errors {
        Errors::new()
    }

    fn deprecation(&self) -> Option<&'static str> {
        Some("v1 ComponentStatus is deprecated in v1.19+")
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, obj: &Value, _now: jiff::Timestamp) -> Vec<Value> {
        let healthy =
            list_at(obj, "conditions").iter().find(|condition| str_at(condition, "type") == "Healthy");
        let Some(condition) = healthy else {
            return vec![columns::name(obj), json!("Unknown"), json!(""), json!("")];
        };
        let status = if str_at(condition, "status") == "True" { "Healthy" } else { "Unhealthy" };
        vec![
            columns::name(obj),
            json!(status),
            json!(str_at(condition, "message")),
            json!(str_at(condition, "error")),
        ]
    }
}
