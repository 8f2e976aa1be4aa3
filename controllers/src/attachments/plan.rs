//! Decides the next step for one CSI volume on one node.
//!
//! A node reports a volume as in use before it mounts it, and mounts it only while the Node object lists it as attached. The
//! volume is taken from that list before it is detached, on the condition that the object has not changed. A volume is
//! therefore never detached from a healthy node that has it mounted.
//!
//! Upstream: `pkg/controller/volume/attachdetach/reconciler`.

use std::time::Duration;

/// Time for an unhealthy node to unmount a volume before it is detached anyway, as upstream.
pub(super) const UNMOUNT_MAX: Duration = Duration::from_mins(6);

/// The state of the VolumeAttachment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttachmentState {
    Missing,
    Requested,
    Attached,
    Deleting,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct AttachmentView {
    pub(super) attachment: AttachmentState,
    /// How long no pod has needed the volume while the node was not ready. `None` if a pod of the node needs it.
    pub(super) unneeded: Option<Duration>,
    /// Whether only one node can have the volume, and another one has it.
    pub(super) is_taken: bool,
    pub(super) is_listed: bool,
    /// False on a node that is declared out of service. True if the Node object was deleted, because the host may still run.
    pub(super) is_in_use: bool,
    pub(super) is_node_ready: bool,
    /// Whether a mounted volume is detached after [`UNMOUNT_MAX`].
    pub(super) may_force: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttachmentAction {
    Attach,
    /// Tells the pods that another node has the volume.
    Refuse,
    List,
    Unlist,
    Detach,
    Wait(Duration),
}

pub(super) fn plan(view: &AttachmentView) -> Option<AttachmentAction> {
    match (view.attachment, view.unneeded) {
        (AttachmentState::Missing | AttachmentState::Deleting, _) if view.is_listed => {
            Some(AttachmentAction::Unlist)
        }
        (AttachmentState::Missing, None) => Some(if view.is_taken {
            AttachmentAction::Refuse
        } else {
            AttachmentAction::Attach
        }),
        (AttachmentState::Attached, None) => (!view.is_listed).then_some(AttachmentAction::List),
        (AttachmentState::Missing | AttachmentState::Deleting, _) | (AttachmentState::Requested, None) => {
            None
        }
        (_, Some(_)) if view.is_in_use && (view.is_node_ready || !view.may_force) => None,
        (_, Some(time)) if view.is_in_use && time < UNMOUNT_MAX => {
            Some(AttachmentAction::Wait(UNMOUNT_MAX - time))
        }
        (_, Some(_)) => Some(if view.is_listed {
            AttachmentAction::Unlist
        } else {
            AttachmentAction::Detach
        }),
    }
}

/// Says who has an exclusive volume. `names` are the pods of the same namespace; those of others are only counted.
pub(super) fn refusal(names: &[&str], others: usize) -> String {
    let foreign = format!("{others} pod(s) in different namespaces");

    match (names.join(", "), others) {
        (_, 0) if names.is_empty() => {
            "Volume is already exclusively attached to one node and can't be attached to another".to_owned()
        }
        _ if names.is_empty() => format!("Volume is already used by {foreign}"),
        (names, 0) => format!("Volume is already used by pod(s) {names}"),
        (names, _) => format!("Volume is already used by pod(s) {names} and {foreign}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `facts` are words; `minutes` is the time for which the volume is not needed.
    fn check(attachment: AttachmentState, minutes: Option<u64>, facts: &str, step: Option<AttachmentAction>) {
        let view = AttachmentView {
            attachment,
            unneeded: minutes.map(Duration::from_mins),
            is_taken: facts.contains("taken"),
            is_listed: facts.contains("listed"),
            is_in_use: facts.contains("mounted"),
            is_node_ready: !facts.contains("silent"),
            may_force: !facts.contains("patient"),
        };

        assert_eq!(plan(&view), step, "{view:?}");
    }

    #[test]
    fn a_volume_is_attached_to_one_node_and_detached_after_it_is_unmounted() {
        check(
            AttachmentState::Missing,
            None,
            "taken",
            Some(AttachmentAction::Refuse),
        );

        check(AttachmentState::Missing, None, "", Some(AttachmentAction::Attach));
        check(AttachmentState::Requested, None, "", None);
        check(AttachmentState::Attached, None, "", Some(AttachmentAction::List));
        check(AttachmentState::Attached, Some(60), "listed mounted", None);

        check(
            AttachmentState::Attached,
            Some(1),
            "listed mounted silent",
            Some(AttachmentAction::Wait(Duration::from_mins(5))),
        );

        check(
            AttachmentState::Attached,
            Some(6),
            "listed mounted silent",
            Some(AttachmentAction::Unlist),
        );

        check(
            AttachmentState::Attached,
            Some(60),
            "listed mounted silent patient",
            None,
        );

        check(
            AttachmentState::Attached,
            Some(0),
            "listed silent patient",
            Some(AttachmentAction::Unlist),
        );

        check(
            AttachmentState::Attached,
            Some(0),
            "listed",
            Some(AttachmentAction::Unlist),
        );

        check(
            AttachmentState::Attached,
            Some(0),
            "",
            Some(AttachmentAction::Detach),
        );

        check(AttachmentState::Deleting, None, "", None);
    }

    #[test]
    fn pods_of_other_namespaces_are_only_counted() {
        assert!(refusal(&[], 0).contains("exclusively attached to one node"));

        assert_eq!(
            refusal(&[], 2),
            "Volume is already used by 2 pod(s) in different namespaces"
        );

        assert!(refusal(&["a", "b"], 1).ends_with("by pod(s) a, b and 1 pod(s) in different namespaces"));
    }
}
