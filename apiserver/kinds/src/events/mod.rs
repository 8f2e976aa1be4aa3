//! Events in the format of the events.k8s.io group. They are stored in the format of the core group; the
//! conversion only renames fields.
//!
//! Upstream: `pkg/apis/events/v1`.

use std::sync::LazyLock;

use json_tree::{JsonKey, Map, Value, json};

use crate::columns::TableColumn;
use crate::core::event;
use crate::field::FieldErrors;
use crate::{ResourceDescriptor, Strategy, Subresource};

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&EventStrategy]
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

struct EventStrategy;

impl Strategy for EventStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("events.k8s.io", "v1", "events")
    }

    fn error_kind(&self) -> (&'static str, &'static str) {
        // As upstream, errors contain the kind and the group of the stored object.
        ("Event", "")
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        event::validate_strict(&to_core(obj))
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        event::validate_strict_update(&to_core(new), &to_core(old))
    }

    fn columns(&self) -> &'static [TableColumn] {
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

        FIELDS
            .iter()
            .find(|(shown, _)| *shown == field)
            .map(|(_, stored)| *stored)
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
    (
        "deprecatedFirstTimestamp",
        "firstTimestamp",
        Absent::Null,
        Absent::Null,
    ),
    (
        "deprecatedLastTimestamp",
        "lastTimestamp",
        Absent::Null,
        Absent::Null,
    ),
    ("deprecatedSource", "source", Absent::EmptyMap, Absent::EmptyMap),
    ("eventTime", "eventTime", Absent::Null, Absent::Null),
    ("metadata", "metadata", Absent::Omitted, Absent::Omitted),
    ("note", "message", Absent::Omitted, Absent::Omitted),
    ("reason", "reason", Absent::Omitted, Absent::Omitted),
    ("regarding", "involvedObject", Absent::EmptyMap, Absent::EmptyMap),
    ("related", "related", Absent::Omitted, Absent::Omitted),
    (
        "reportingController",
        "reportingComponent",
        Absent::Omitted,
        Absent::EmptyText,
    ),
    (
        "reportingInstance",
        "reportingInstance",
        Absent::Omitted,
        Absent::EmptyText,
    ),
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
    static TO_CORE: LazyLock<EventConversion> = LazyLock::new(|| {
        EventConversion::new("v1", CONVERTED.map(|(own, core, _, absent)| (own, core, absent)))
    });

    TO_CORE.apply(event)
}

/// Converts an event from the core group to the events.k8s.io group.
pub(crate) fn from_core(core: &Value) -> Value {
    static FROM_CORE: LazyLock<EventConversion> = LazyLock::new(|| {
        EventConversion::new(
            "events.k8s.io/v1",
            CONVERTED.map(|(own, core, absent, _)| (core, own, absent)),
        )
    });

    FROM_CORE.apply(core)
}

/// The members of the result, in the order of their keys.
struct EventConversion(Vec<(JsonKey, MemberSource)>);

enum MemberSource {
    Fixed(&'static str),
    Field(JsonKey, Absent),
}

impl EventConversion {
    fn new(api_version: &'static str, fields: [(&str, &str, Absent); CONVERTED.len()]) -> Self {
        let mut members = Vec::from(
            fields.map(|(from, to, absent)| (JsonKey::from(to), MemberSource::Field(from.into(), absent))),
        );

        members.extend([
            ("apiVersion".into(), MemberSource::Fixed(api_version)),
            ("kind".into(), MemberSource::Fixed("Event")),
        ]);

        members.sort_by(|one, other| one.0.cmp(&other.0));
        Self(members)
    }

    fn apply(&self, event: &Value) -> Value {
        let mut members = Vec::with_capacity(self.0.len());

        members.extend(
            self.0
                .iter()
                .filter_map(|(key, source)| Some((key.clone(), source.read(event)?))),
        );

        Map::from_sorted(members.into_iter(), 0).into()
    }
}

impl MemberSource {
    fn read(&self, event: &Value) -> Option<Value> {
        let (key, absent) = match self {
            Self::Fixed(text) => return Some(Value::from(*text)),
            Self::Field(key, absent) => (key, absent),
        };

        match (
            event
                .as_object()
                .and_then(|event| event.get_key(key))
                .filter(|value| !value.is_null()),
            absent,
        ) {
            (None, Absent::Omitted) => None,
            (Some(value), Absent::Omitted) if value.as_str() == Some("") || value.as_i64() == Some(0) => None,
            (Some(value), _) => Some(value.clone()),
            (None, Absent::Null) => Some(Value::Null),
            (None, Absent::EmptyMap) => Some(json!({})),
            (None, Absent::EmptyText) => Some(json!("")),
        }
    }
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
