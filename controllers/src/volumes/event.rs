//! The events that the plans for claims and volumes return.

use controller_runtime::EventType;

/// An event about an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VolumeEvent {
    pub(super) severity: EventType,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

pub(super) fn normal(reason: &'static str, message: impl Into<String>) -> VolumeEvent {
    VolumeEvent {
        severity: EventType::Normal,
        reason,
        message: message.into(),
    }
}

pub(super) fn warning(reason: &'static str, message: impl Into<String>) -> VolumeEvent {
    VolumeEvent {
        severity: EventType::Warning,
        reason,
        message: message.into(),
    }
}
