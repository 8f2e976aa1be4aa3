//! Decides whether an object is deleted, from the live state of its owners.

use runtime::OwnerReference;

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
pub(crate) struct Finalizers {
    pub(crate) orphan: bool,
    pub(crate) foreground: bool,
}

/// The object's own dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dependents {
    None,
    Some,
    /// One of them waits for its own dependents, so there may be a cycle.
    SomeWaiting,
}

/// The decision about the object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decision {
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
    finalizers: Finalizers,
    dependents: Dependents,
) -> Decision {
    let has = |state| owners.iter().any(|(_, have)| *have == state);
    if owners.is_empty() {
        return Decision::Keep;
    }
    if has(OwnerState::Solid) {
        let lost = owners.iter().filter(|(_, state)| *state != OwnerState::Solid);
        let uids: Vec<String> = lost.map(|(reference, _)| reference.uid.clone()).collect();
        return if uids.is_empty() { Decision::Keep } else { Decision::RemoveOwners(uids) };
    }
    if has(OwnerState::Waiting) && dependents != Dependents::None {
        return Decision::DeleteForeground { unblock: dependents == Dependents::SomeWaiting };
    }
    match finalizers {
        Finalizers { orphan: true, .. } => Decision::Delete("Orphan"),
        Finalizers { foreground: true, .. } => Decision::Delete("Foreground"),
        Finalizers { .. } => Decision::Delete("Background"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `owners` has a letter per owner: `s` solid, `d` dangling, `w` waiting. The uid of an owner is its
    /// index.
    fn check(owners: &str, dependents: Dependents, finalizers: Finalizers, expect: &Decision) {
        let references: Vec<OwnerReference> = (0..owners.len())
            .map(|at| OwnerReference { uid: at.to_string(), ..OwnerReference::default() })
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
        let (none, orphan) = (Finalizers::default(), Finalizers { orphan: true, foreground: true });
        check("", Dependents::None, none, &Decision::Keep);
        check("ss", Dependents::Some, none, &Decision::Keep);
        check("sdw", Dependents::Some, none, &Decision::RemoveOwners(vec!["1".into(), "2".into()]));
        check("dw", Dependents::Some, none, &Decision::DeleteForeground { unblock: false });
        check("w", Dependents::SomeWaiting, none, &Decision::DeleteForeground { unblock: true });
        check("w", Dependents::None, none, &Decision::Delete("Background"));
        check("dd", Dependents::SomeWaiting, none, &Decision::Delete("Background"));
        check("d", Dependents::None, orphan, &Decision::Delete("Orphan"));
        check(
            "d",
            Dependents::None,
            Finalizers { orphan: false, foreground: true },
            &Decision::Delete("Foreground"),
        );
    }
}
