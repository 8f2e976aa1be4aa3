//! The blocks of a committed table in two arrays. A cluster that runs each job in a new namespace has tens of thousands of
//! groups with one block each, and the map of a draft needs more than twice the memory for them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::shares::{ChangeGroup, GroupShare, NamespaceShares};
use super::table::{KeptBlock, KeptTable};
use crate::history::mark::RevisionTime;

pub(super) struct PackedShares {
    /// Sorted by group.
    groups: Vec<PackedGroup>,
    blocks: Vec<KeptBlock>,
}

struct PackedGroup {
    group: ChangeGroup,
    lost: Option<RevisionTime>,
    blocks: Range<usize>,
}

/// What is kept of one group, as in a [`GroupShare`].
#[derive(Clone, Copy)]
pub(super) struct PackedShare<'a> {
    pub(super) group: &'a ChangeGroup,
    pub(super) blocks: &'a [KeptBlock],
    pub(super) lost: Option<RevisionTime>,
}

/// Returns the first text that was equal to this one, so that all groups have a single copy of each.
fn shared(known: &mut BTreeSet<Arc<str>>, text: &Arc<str>) -> Arc<str> {
    if let Some(first) = known.get(text) {
        return first.clone();
    }

    known.insert(text.clone());
    text.clone()
}

impl KeptTable {
    pub(super) fn pack(&self) -> KeptTable<PackedShares> {
        self.with_blocks(PackedShares::pack(&self.blocks))
    }
}

impl KeptTable<PackedShares> {
    pub(super) fn unpack(&self) -> KeptTable {
        self.with_blocks(self.blocks.unpack())
    }
}

impl PackedShares {
    fn pack(shares: &NamespaceShares<KeptBlock>) -> Self {
        let mut groups = Vec::with_capacity(shares.0.len());
        let mut blocks = Vec::with_capacity(shares.0.values().map(|share| share.items.len()).sum());
        let mut texts = BTreeSet::new();

        for ((namespace, resource), share) in &shares.0 {
            let first = blocks.len();
            blocks.extend(share.items.iter().cloned());

            groups.push(PackedGroup {
                group: (shared(&mut texts, namespace), shared(&mut texts, resource)),
                lost: share.lost,
                blocks: first..blocks.len(),
            });
        }

        Self { groups, blocks }
    }

    fn unpack(&self) -> NamespaceShares<KeptBlock> {
        let unpacked = self.iter().map(|share| {
            let items = share.blocks.iter().cloned().collect();
            let lost = share.lost;
            (share.group.clone(), GroupShare { items, lost })
        });

        NamespaceShares(unpacked.collect())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = PackedShare<'_>> {
        self.groups.iter().map(|packed| self.share(packed))
    }

    pub(super) fn get(&self, group: &ChangeGroup) -> Option<PackedShare<'_>> {
        let found = self.groups.binary_search_by(|packed| packed.group.cmp(group));
        Some(self.share(&self.groups[found.ok()?]))
    }

    fn share<'a>(&'a self, packed: &'a PackedGroup) -> PackedShare<'a> {
        PackedShare {
            group: &packed.group,
            blocks: &self.blocks[packed.blocks.clone()],
            lost: packed.lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use mvcc::Revision;
    use proptest::prelude::*;

    use super::super::shares::group;
    use super::*;

    fn block(revision: u64) -> KeptBlock {
        KeptBlock {
            offset: revision,
            length: 1,
            checksum: 0,
            last: RevisionTime {
                revision: Revision(revision),
                time_us: 0,
            },
            names: Arc::new([]),
        }
    }

    fn offsets<'a>(blocks: impl IntoIterator<Item = &'a KeptBlock>) -> Vec<u64> {
        blocks.into_iter().map(|block| block.offset).collect()
    }

    proptest! {
        #[test]
        fn packing_keeps_each_block_and_loss_with_its_group(
            changes in prop::collection::vec((0..4_u8, 0..3_u8, any::<bool>()), 0..40),
        ) {
            let mut shares = NamespaceShares::<KeptBlock>::default();

            for (revision, (namespace, resource, is_lost)) in (1..).zip(changes) {
                let group = group(&resource.to_string(), &namespace.to_string(), "");

                if is_lost {
                    shares.0.entry(group).or_default().lose(block(revision).last);
                } else {
                    shares.push(group, block(revision));
                }
            }

            let packed = PackedShares::pack(&shares);
            let unpacked = packed.unpack();
            prop_assert!(unpacked.0.keys().eq(shares.0.keys()));
            prop_assert!(packed.get(&group("other", "0", "")).is_none());

            for (group, share) in &shares.0 {
                let expected = (offsets(&share.items), share.lost);
                let found = packed.get(group).expect("each group");
                prop_assert_eq!(&(offsets(found.blocks), found.lost), &expected);
                prop_assert_eq!(&(offsets(&unpacked.0[group].items), unpacked.0[group].lost), &expected);
            }
        }
    }

    #[test]
    fn groups_have_one_copy_of_each_text() {
        let mut shares = NamespaceShares::default();
        shares.push(group("pods", "a", ""), block(1));
        shares.push(group("pods", "b", ""), block(2));
        shares.push(group("secrets", "b", ""), block(3));

        let packed = PackedShares::pack(&shares);
        let groups: Vec<_> = packed.iter().map(|share| share.group).collect();

        assert!(Arc::ptr_eq(&groups[0].1, &groups[1].1));
        assert!(Arc::ptr_eq(&groups[1].0, &groups[2].0));
    }
}
