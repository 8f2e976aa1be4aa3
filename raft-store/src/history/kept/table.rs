//! The file `table`, which says where the kept changes of each group are. It is replaced as a whole.
//!
//! ```text
//! <format> <number of the data file> <its length> <from> <until> <group>* <CRC-32 of all before, 4 bytes>
//! group: <namespace> <resource> <lost, or revision 0> <count> (<offset> <length> <CRC-32> <last> <names>)*
//! ```
//!
//! Numbers are varints. A mark is a revision and a time; in format 1, which the deletions have, `from` is only a revision.
//! Texts and lists begin with their length.

use std::io;
use std::sync::Arc;

use mvcc::Revision;
use prost::encoding::{decode_varint, encode_varint};

use super::kind::KeptKind;
use super::shares::{GroupShare, NamespaceShares, ShareItem};
use crate::history::mark::RevisionTime;
use crate::history::record::damaged;

/// What a block is counted with besides its bytes. It covers its entry in the file, and bounds the memory of the table.
const BLOCK_OVERHEAD_BYTES: u64 = 1 << 10;
/// Number of groups without blocks whose loss is remembered. Beyond it, the oldest losses count for all groups.
const LOSSES_MAX: usize = 16_384;

pub(super) struct KeptTable<Blocks = NamespaceShares<KeptBlock>> {
    pub(super) kind: KeptKind,
    /// The number in the name of the data file, and the length of its valid part.
    pub(super) number: u64,
    pub(super) length: u64,
    /// Every selected change after `from`, up to `until`, is in a block, unless its group has lost it. Blocks before
    /// `from` precede a gap.
    pub(super) from: RevisionTime,
    pub(super) until: RevisionTime,
    pub(super) blocks: Blocks,
}

/// Changes of one group, compressed together.
#[derive(Clone)]
pub(super) struct KeptBlock {
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) checksum: u32,
    pub(super) last: RevisionTime,
    /// The [`name_hash`] of each of its objects, sorted.
    pub(super) names: Arc<[u16]>,
}

fn format(kind: KeptKind) -> u64 {
    match kind {
        KeptKind::Deletions => 1,
        KeptKind::Changes => 2,
    }
}

/// It must never change.
pub(super) fn name_hash(name: &str) -> u16 {
    let [low, high, ..] = crc32fast::hash(name.as_bytes()).to_le_bytes();
    u16::from_le_bytes([low, high])
}

impl ShareItem for KeptBlock {
    fn bytes(&self) -> u64 {
        u64::from(self.length) + 3 * self.names.len() as u64 + BLOCK_OVERHEAD_BYTES
    }

    fn last(&self) -> RevisionTime {
        self.last
    }
}

impl<Blocks> KeptTable<Blocks> {
    pub(super) fn with_blocks<Other>(&self, blocks: Other) -> KeptTable<Other> {
        KeptTable {
            kind: self.kind,
            number: self.number,
            length: self.length,
            from: self.from,
            until: self.until,
            blocks,
        }
    }
}

impl KeptTable {
    /// The time of the oldest block or loss.
    pub(super) fn oldest_us(&self) -> i64 {
        let oldest = |share: &GroupShare<KeptBlock>| share.lost.or(share.items.front().map(KeptBlock::last));

        self.blocks
            .0
            .values()
            .filter_map(oldest)
            .map(|mark| mark.time_us)
            .min()
            .unwrap_or(i64::MAX)
    }

    /// The bytes of the data file that belong to a block.
    pub(super) fn used_length(&self) -> u64 {
        let blocks = self.blocks.0.values().flat_map(|share| &share.items);
        blocks.map(|block| u64::from(block.length)).sum()
    }

    /// Removes the blocks and the losses before a time, and the losses beyond their limit.
    pub(super) fn forget(&mut self, before_us: i64) {
        let shares = self.blocks.0.values();

        let marks = shares
            .clone()
            .flat_map(|share| share.items.iter().map(KeptBlock::last).chain(share.lost));

        let aged = marks.filter(|mark| mark.time_us < before_us).max();

        let emptied = shares.filter(|share| share.items.is_empty());
        let mut losses: Vec<_> = emptied.filter_map(|share| share.lost).collect();
        losses.sort_unstable();
        let surplus = losses.into_iter().rev().nth(LOSSES_MAX);
        let from = self.from.max(aged.max(surplus).unwrap_or_default());
        self.from = from;

        self.blocks.0.retain(|_, share| {
            share
                .items
                .retain(|block| block.last.revision > aged.unwrap_or_default().revision);

            share.lost = share.lost.filter(|lost| lost.revision > from.revision);
            !share.items.is_empty() || share.lost.is_some()
        });
    }

    /// Asserts that the blocks fill the data file exactly, as they do after it was copied, and that their names can be searched.
    pub(super) fn check(&self) {
        let mut blocks: Vec<_> = self.blocks.0.values().flat_map(|share| &share.items).collect();
        blocks.sort_unstable_by_key(|block| block.offset);

        let mut end = 0;

        for block in blocks {
            assert_eq!(block.offset, end, "the blocks have no gaps and do not overlap");
            assert!(block.names.is_sorted(), "the names of a block are in order");

            end += u64::from(block.length);
        }

        assert_eq!(self.length, end, "the data file ends with the last block");
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        fn numbers(out: &mut Vec<u8>, numbers: &[u64]) {
            numbers.iter().for_each(|number| encode_varint(*number, out));
        }

        let mark = |mark: RevisionTime| [mark.revision.0, mark.time_us.cast_unsigned()];
        let mut out = Vec::new();
        numbers(&mut out, &[format(self.kind), self.number, self.length]);

        match self.kind {
            KeptKind::Deletions => numbers(&mut out, &[self.from.revision.0]),
            KeptKind::Changes => numbers(&mut out, &mark(self.from)),
        }

        numbers(&mut out, &mark(self.until));

        for ((namespace, resource), share) in &self.blocks.0 {
            for text in [namespace, resource] {
                numbers(&mut out, &[text.len() as u64]);
                out.extend_from_slice(text.as_bytes());
            }

            numbers(&mut out, &mark(share.lost.unwrap_or_default()));
            numbers(&mut out, &[share.items.len() as u64]);

            for block in &share.items {
                numbers(
                    &mut out,
                    &[block.offset, block.length.into(), block.checksum.into()],
                );

                numbers(&mut out, &mark(block.last));
                numbers(&mut out, &[block.names.len() as u64]);

                block
                    .names
                    .iter()
                    .for_each(|hash| numbers(&mut out, &[(*hash).into()]));
            }
        }

        let checksum = crc32fast::hash(&out);
        out.extend(checksum.to_le_bytes());
        out
    }

    pub(super) fn decode(kind: KeptKind, bytes: &[u8]) -> io::Result<Self> {
        let is_whole = |(content, sum): &(&[u8], &[u8; 4])| crc32fast::hash(content).to_le_bytes() == **sum;
        let whole = bytes.split_last_chunk().filter(is_whole);
        let mut fields = TableCursor(whole.ok_or_else(|| damaged("the table has a wrong checksum"))?.0);

        if fields.number::<u64>()? != format(kind) {
            return Err(damaged("the table has an unknown format"));
        }

        let number = fields.number()?;
        let length = fields.number()?;

        let from = match kind {
            KeptKind::Deletions => RevisionTime {
                revision: Revision(fields.number()?),
                time_us: 0,
            },
            KeptKind::Changes => fields.mark()?,
        };

        let until = fields.mark()?;
        let mut blocks = NamespaceShares::default();

        while !fields.0.is_empty() {
            let group = (fields.text()?, fields.text()?);
            let lost = Some(fields.mark()?).filter(|lost| lost.revision > Revision::ZERO);

            let items = (0..fields.number::<usize>()?)
                .map(|_| fields.block())
                .collect::<io::Result<_>>()?;

            blocks.0.insert(group, GroupShare { items, lost });
        }

        Ok(Self {
            kind,
            number,
            length,
            from,
            until,
            blocks,
        })
    }
}

/// The rest of the file.
struct TableCursor<'a>(&'a [u8]);

impl TableCursor<'_> {
    fn number<T: TryFrom<u64>>(&mut self) -> io::Result<T> {
        let number = decode_varint(&mut self.0).map_err(damaged)?;
        T::try_from(number).map_err(|_| damaged("a number in the table is too large"))
    }

    fn mark(&mut self) -> io::Result<RevisionTime> {
        Ok(RevisionTime {
            revision: Revision(self.number()?),
            time_us: self.number::<u64>()?.cast_signed(),
        })
    }

    fn text(&mut self) -> io::Result<Arc<str>> {
        let length: usize = self.number()?;

        let bytes = self
            .0
            .split_off(..length)
            .ok_or_else(|| damaged("the table ends early"))?;

        Ok(str::from_utf8(bytes).map_err(damaged)?.into())
    }

    fn block(&mut self) -> io::Result<KeptBlock> {
        let offset = self.number()?;
        let length = self.number()?;
        let checksum = self.number()?;
        let last = self.mark()?;

        let names = (0..self.number::<usize>()?)
            .map(|_| self.number::<u16>())
            .collect::<io::Result<_>>()?;

        Ok(KeptBlock {
            offset,
            length,
            checksum,
            last,
            names,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::shares::group;
    use super::*;

    fn empty_table() -> KeptTable {
        KeptTable {
            kind: KeptKind::Deletions,
            number: 0,
            length: 0,
            from: RevisionTime::default(),
            until: RevisionTime::default(),
            blocks: NamespaceShares::default(),
        }
    }

    #[test]
    #[should_panic(expected = "the data file ends with the last block")]
    fn the_check_finds_data_without_a_block() {
        let mut table = empty_table();
        table.length = 1;
        table.check();
    }

    #[test]
    fn the_losses_of_ever_new_namespaces_are_bounded_and_the_oldest_count_for_all() {
        const SURPLUS: u64 = 100;
        let mut table = empty_table();

        for revision in 1..=LOSSES_MAX as u64 + SURPLUS {
            let group = group("pods", &format!("job-{revision}"), "");

            table.blocks.0.entry(group).or_default().lose(RevisionTime {
                revision: Revision(revision),
                time_us: 0,
            });
        }

        table.forget(i64::MIN);

        assert_eq!(table.blocks.0.len(), LOSSES_MAX);
        assert_eq!(table.from.revision, Revision(SURPLUS));
    }
}
