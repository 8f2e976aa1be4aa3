//! The dependents that a watch reports only after their owner has orphaned the others.
//!
//! The watches of two resources have no common order, so the deletion of an owner can overtake the write that gave it a
//! dependent. That dependent must be kept too. Their resource versions tell it from one that was written after the deletion.

use std::collections::{BTreeMap, VecDeque};

use controller_runtime::OwnerReference;

/// Number of orphaning owners that are remembered.
const OWNERS_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct LateDependents {
    /// The uids of the owners, with the position of their deletion.
    owners: BTreeMap<String, u64>,
    order: VecDeque<String>,
    /// For the uid of each late dependent, those of the owners that it has to lose.
    dependents: BTreeMap<String, Vec<String>>,
}

impl LateDependents {
    /// Records that the observed dependents of an owner are being orphaned.
    pub(super) fn orphaning(&mut self, owner: &str, position: u64) {
        if self.owners.insert(owner.to_owned(), position).is_none() {
            self.order.push_back(owner.to_owned());
        }

        if self.order.len() > OWNERS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.owners.remove(&oldest);
        }
    }

    /// Records the references of a version of an object. Returns whether it has owners to lose.
    pub(super) fn observe(&mut self, uid: &str, position: u64, references: &[OwnerReference]) -> bool {
        let earlier = self.dependents.remove(uid).unwrap_or_default();

        let is_late = |owner: &&String| {
            earlier.contains(owner)
                || self
                    .owners
                    .get(*owner)
                    .is_some_and(|deleted| position <= *deleted)
        };

        let owners: Vec<String> = references
            .iter()
            .map(|reference| &reference.uid)
            .filter(is_late)
            .cloned()
            .collect();

        if owners.is_empty() {
            return false;
        }

        self.dependents.insert(uid.to_owned(), owners);
        true
    }

    pub(super) fn remove(&mut self, uid: &str) {
        self.dependents.remove(uid);
    }

    /// The uids of the owners that an object has to lose.
    pub(super) fn owners_of(&self, uid: &str) -> Vec<String> {
        self.dependents.get(uid).cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dependent_is_late_until_it_loses_a_reference_from_before_the_deletion() {
        let to = |uid: &str| OwnerReference {
            uid: uid.to_owned(),
            ..OwnerReference::default()
        };

        let mut late = LateDependents::default();
        late.orphaning("gone", 5);
        assert!(!late.observe("after", 6, &[to("gone")]));
        assert!(late.observe("before", 4, &[to("gone")]));
        assert!(late.observe("before", 7, &[to("other"), to("gone")]));
        assert_eq!(late.owners_of("before"), ["gone"]);
        assert!(!late.observe("before", 8, &[to("other")]));
        assert!(late.dependents.is_empty());

        (0..OWNERS_MAX).for_each(|number| late.orphaning(&number.to_string(), 9));
        assert_eq!((late.owners.len(), late.owners.get("gone")), (OWNERS_MAX, None));
    }
}
