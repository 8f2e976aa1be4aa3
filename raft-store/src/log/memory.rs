//! A log in memory. It is also the simplest implementation of every operation.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use super::{LogBackend, LogOp, LogRecord, LogStats, RecoveredLog};

/// Keeps everything in memory.
#[derive(Debug, Clone, Default)]
pub struct MemBackend {
    kept: RecoveredLog,
    records: VecDeque<LogRecord>,
}

impl MemBackend {
    /// Executes one operation.
    pub(super) fn apply(&mut self, op: LogOp) {
        match op {
            LogOp::Append(records) => {
                for record in records {
                    let next = self.records.back().map_or(record.index, |last| last.index + 1);
                    assert_eq!(record.index, next, "the log has no gaps");
                    self.records.push_back(record);
                }
            }
            LogOp::Truncate { from } => {
                while self.records.back().is_some_and(|last| last.index >= from) {
                    self.records.pop_back();
                }
            }
            LogOp::Purge { through, marker } => {
                while self.records.front().is_some_and(|first| first.index <= through) {
                    self.records.pop_front();
                }

                self.kept.purged = Some(marker);
            }
            LogOp::Vote(vote) => self.kept.vote = Some(vote),
            LogOp::Committed(committed) => self.kept.committed = Some(committed),
        }
    }

    /// Whether the operation appends records that do not continue the log.
    pub(super) fn would_leave_gap(&self, op: &LogOp) -> bool {
        let LogOp::Append(records) = op else { return false };

        self.records
            .back()
            .zip(records.first())
            .is_some_and(|(last, first)| last.index + 1 != first.index)
    }

    /// The records of a range.
    pub(super) fn range(&self, indexes: &Range<u64>) -> Vec<LogRecord> {
        let first = self
            .records
            .partition_point(|record| record.index < indexes.start);

        let end = self.records.partition_point(|record| record.index < indexes.end);
        self.records.range(first..end.max(first)).cloned().collect()
    }
}

impl LogBackend for MemBackend {
    fn commit(&mut self, ops: Vec<LogOp>) -> io::Result<()> {
        ops.into_iter().for_each(|op| self.apply(op));
        Ok(())
    }

    fn load(&mut self) -> io::Result<RecoveredLog> {
        Ok(RecoveredLog {
            records: self.records.iter().cloned().collect(),
            ..self.kept.clone()
        })
    }

    fn read(&mut self, indexes: Range<u64>) -> io::Result<Vec<LogRecord>> {
        Ok(self.range(&indexes))
    }

    fn stats(&self) -> LogStats {
        LogStats::default()
    }

    fn is_inline(&self) -> bool {
        true
    }
}
