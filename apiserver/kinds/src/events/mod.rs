//! Events in the format of the events.k8s.io group. They are stored in the format of the core group; the
//! conversion only renames fields.
//!
//! Upstream: `pkg/apis/events/v1`.

use json_tree::{Map, Value, json};

use crate::columns::Column;
use crate::core::event;
use crate::field::Errors;
use crate::tree::at;
use crate::{Resource, Strategy, Subresource};

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&Events]
}

/// The field names for selectors in this group and in the core group.
const FIELDS: &[(&str, &str)] = &[
    ("regarding.kind", "involvedObject.kind"),
    ("regarding.namespace", "involvedObject.namespace"),
    ("regarding.name", "involvedObject.name"),
    ("regarding.uid", "involvedObject.uid"),
    ("regarding.apiVersion", "involvedObject.apiVersion"),
    ("regarding.resourceVersion", "involvedObject.resourceVersion"),
    ("regarding.fieldPath", "involvedObject.fieldPath"),
    ("reason", "reason"),
    ("reportingController", "reportingComponent"),
    ("type", "type"),
];

struct Events;

impl Strategy for Events {
    fn resource(&self) -> &'static Resource {
        crate::resource!("events.k8s.io", "v1", "events")
    }

    fn error_kind(&self) -> (&'static str, &'static str) {
        // As upstream, errors contain the kind and the group of the stored object.
        ("Event", "")
    }

    fn validate(&self, obj: &Value) -> Errors {
        event::validate_strict(&to_core(obj))
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> Errors {
        event::validate_strict_update(&to_core(new), &to_core(old))
    }

    fn columns(&self) -> &'static [Column] {
        event::COLUMNS
    }

    fn row(&self, stored: &Value, now: jiff::Timestamp) -> Vec<Value> {
        event::event_row(stored, now)
    }

    fn selectable(&self) -> &'static [&'static str] {
        &[
            "regarding.kind",
            "regarding.namespace",
            "regarding.name",
            "regarding.uid",
            "regarding.apiVersion",
            "regarding.resourceVersion",
            "regarding.fieldPath",
            "reason",
            "reportingController",
            "type",
        ]
    }

    fn stored_field<'a>(&self, field: &'a str) -> Option<&'a str> {
        if field == "metadata.name" || field == "metadata.namespace" {
            return Some(field);
        }
        FIELDS.iter().find(|(shown, _)| *shown == field).map(|(_, stored)| *stored)
    }

    fn attributes(&self, stored: &Value) -> Vec<(&'static str, String)> {
        event::event_attributes(stored)
    }

    fn create_on_update(&self) -> bool {
        true
    }

    fn garbage_collected(&self) -> bool {
        false
    }

    fn to_stored(&self, obj: Value) -> Value {
        to_core(&obj)
    }

    fn from_stored(&self, stored: Value) -> Value {
        from_core(&stored)
    }
}

/// The fields of an event: the name in this group, the name in the core group, and what each group has if the field is absent.
const CONVERTED: [(&str, &str, Absent, Absent); 15] = [
    ("action", "action", Absent::Omitted, Absent::Omitted),
    ("deprecatedCount", "count", Absent::Omitted, Absent::Omitted),
    ("deprecatedFirstTimestamp", "firstTimestamp", Absent::Null, Absent::Null),
    ("deprecatedLastTimestamp", "lastTimestamp", Absent::Null, Absent::Null),
    ("deprecatedSource", "source", Absent::EmptyMap, Absent::EmptyMap),
    ("eventTime", "eventTime", Absent::Null, Absent::Null),
    ("metadata", "metadata", Absent::Omitted, Absent::Omitted),
    ("note", "message", Absent::Omitted, Absent::Omitted),
    ("reason", "reason", Absent::Omitted, Absent::Omitted),
    ("regarding", "involvedObject", Absent::EmptyMap, Absent::EmptyMap),
    ("related", "related", Absent::Omitted, Absent::Omitted),
    ("reportingController", "reportingComponent", Absent::Omitted, Absent::EmptyText),
    ("reportingInstance", "reportingInstance", Absent::Omitted, Absent::EmptyText),
    ("series", "series", Absent::Omitted, Absent::Omitted),
    ("type", "type", Absent::Omitted, Absent::Omitted),
];

#[derive(Clone, Copy)]
enum Absent {
    /// The field is also left out if it is an empty string or zero.
    Omitted,
    Null,
    EmptyMap,
    EmptyText,
}

/// Converts an event from the events.k8s.io group to the core group.
pub(crate) fn to_core(event: &Value) -> Value {
    convert(event, "v1", CONVERTED.map(|(own, core, _, absent)| (own, core, absent)))
}

/// Converts an event from the core group to the events.k8s.io group.
pub(crate) fn from_core(core: &Value) -> Value {
    convert(core, "events.k8s.io/v1", CONVERTED.map(|(own, core, absent, _)| (core, own, absent)))
}

fn convert(event: &Value, api_version: &str, fields: [(&str, &str, Absent); CONVERTED.len()]) -> Value {
    let mut members = Vec::with_capacity(fields.len() + 2);
    members.extend([("apiVersion".into(), json!(api_version)), ("kind".into(), json!("Event"))]);
    for (from, to, absent) in fields {
        let value = match (at(event, from), absent) {
            (None, Absent::Omitted) => continue,
            (Some(value), Absent::Omitted) if value.as_str() == Some("") || value.as_i64() == Some(0) => {
                continue;
            }
            (Some(value), _) => value.clone(),
            (None, Absent::Null) => Value::Null,
            (None, Absent::EmptyMap) => json!({}),
            (None, Absent::EmptyText) => json!(""),
        };
        members.push((to.into(), value));
    }
    Value::Object(Map::split_off(&mut members, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converting_an_event_to_the_newer_group_and_back_keeps_it() {
        let core = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "count": 3, "message": "m",
            "involvedObject": {"kind": "Pod", "name": "p"}, "source": {"component": "c"}, "type": "Normal", "reason": "R",
            "firstTimestamp": "2020-01-01T00:00:00Z", "lastTimestamp": null, "eventTime": null,
            "reportingComponent": "", "reportingInstance": ""});
        let event = from_core(&core);
        assert_eq!(
            event,
            json!({"apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {"name": "e"}, "deprecatedCount": 3,
                "note": "m", "regarding": {"kind": "Pod", "name": "p"}, "deprecatedSource": {"component": "c"},
                "type": "Normal", "reason": "R", "deprecatedFirstTimestamp": "2020-01-01T00:00:00Z",
                "deprecatedLastTimestamp": null, "eventTime": null})
        );
        assert_eq!(to_core(&event), core);
    }
}
