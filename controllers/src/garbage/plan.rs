//! Decides whether an object is deleted, from the live state of its owners.

use controller_runtime::OwnerReference;

/// The state of an owner on the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OwnerState {
    /// The owner exists.
    Solid,
    /// The owner does not exist.
    Dangling,
    /// The owner is being deleted and waits for its dependents.
    Waiting,
}

/// The finalizers of the object that choose how its dependents are treated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct GcFinalizers {
    pub(crate) orphan: bool,
    pub(crate) foreground: bool,
}

/// The object's own dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DependentsState {
    None,
    Some,
    /// One of them waits for its own dependents, so there may be a cycle.
    SomeWaiting,
}

/// The decision about the object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum GcDecision {
    Keep,
    /// Remove the references to the owners with these uids.
    RemoveOwners(Vec<String>),
    /// Delete the object in the foreground. With `unblock`, it no longer blocks the deletion of its owners
    /// before.
    DeleteForeground {
        unblock: bool,
    },
    /// Delete the object with this propagation policy.
    Delete(&'static str),
}

/// Decides about one object.
pub(crate) fn plan(
    owners: &[(&OwnerReference, OwnerState)],
    finalizers: GcFinalizers,
    dependents: DependentsState,
) -> GcDecision {
    let has = |state| owners.iter().any(|(_, have)| *have == state);

    if owners.is_empty() {
        return GcDecision::Keep;
    }

    if has(OwnerState::Solid) {
        let lost = owners.iter().filter(|(_, state)| *state != OwnerState::Solid);
        let uids: Vec<String> = lost.map(|(reference, _)| reference.uid.clone()).collect();

        return if uids.is_empty() {
            GcDecision::Keep
        } else {
            GcDecision::RemoveOwners(uids)
        };
    }

    if has(OwnerState::Waiting) && dependents != DependentsState::None {
        return GcDecision::DeleteForeground {
            unblock: dependents == DependentsState::SomeWaiting,
        };
    }

    match finalizers {
        GcFinalizers { orphan: true, .. } => GcDecision::Delete("Orphan"),
        GcFinalizers { foreground: true, .. } => GcDecision::Delete("Foreground"),
        GcFinalizers { .. } => GcDecision::Delete("Background"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `owners` has a letter per owner: `s` solid, `d` dangling, `w` waiting. The uid of an owner is its
    /// index.
    fn check(owners: &str, dependents: DependentsState, finalizers: GcFinalizers, expect: &GcDecision) {
        let references: Vec<OwnerReference> = (0..owners.len())
            .map(|at| OwnerReference {
                uid: at.to_string(),
                ..OwnerReference::default()
            })
            .collect();

        let states: Vec<(&OwnerReference, OwnerState)> = references
            .iter()
            .zip(owners.chars())
            .map(|(reference, letter)| {
                let state = match letter {
                    's' => OwnerState::Solid,
                    'd' => OwnerState::Dangling,
                    _ => OwnerState::Waiting,
                };

                (reference, state)
            })
            .collect();

        assert_eq!(plan(&states, finalizers, dependents), *expect, "{owners}");
    }

    #[test]
    fn live_owners_keep_an_object() {
        let none = GcFinalizers::default();

        let orphan = GcFinalizers {
            orphan: true,
            foreground: true,
        };

        check("", DependentsState::None, none, &GcDecision::Keep);
        check("ss", DependentsState::Some, none, &GcDecision::Keep);

        check(
            "sdw",
            DependentsState::Some,
            none,
            &GcDecision::RemoveOwners(vec!["1".into(), "2".into()]),
        );

        check(
            "dw",
            DependentsState::Some,
            none,
            &GcDecision::DeleteForeground { unblock: false },
        );

        check(
            "w",
            DependentsState::SomeWaiting,
            none,
            &GcDecision::DeleteForeground { unblock: true },
        );

        check(
            "w",
            DependentsState::None,
            none,
            &GcDecision::Delete("Background"),
        );

        check(
            "dd",
            DependentsState::SomeWaiting,
            none,
            &GcDecision::Delete("Background"),
        );

        check("d", DependentsState::None, orphan, &GcDecision::Delete("Orphan"));

        check(
            "d",
            DependentsState::None,
            GcFinalizers {
                orphan: false,
                foreground: true,
            },
            &GcDecision::Delete("Foreground"),
        );
    }
}
