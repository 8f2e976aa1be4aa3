//! The positions of records in the segments, so that a range can be read without reading the whole log. If the frames
//! of a span contain a record more than once, the last version counts.

use std::collections::VecDeque;
use std::ops::Range;

use super::LogOp;
use super::frame::FramePosition;

/// Consecutive frames are combined into one span up to this size. Large enough that the list of spans needs little
/// memory, and small enough that little is read for a single record.
const SPAN_BYTES: usize = 64 << 10;

/// Debug builds check all spans after each frame while there are at most this many.
const CHECKED_SPANS_MAX: usize = 64;

/// Consecutive frames in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FrameRange {
    pub(super) segment: u64,
    pub(super) offset: usize,
    pub(super) bytes: usize,
    /// The frame before the first of them.
    pub(super) before: FramePosition,
}

/// Consecutive records, and the frames that contain them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RecordSpan {
    pub(super) indexes: Range<u64>,
    pub(super) frames: FrameRange,
}

/// The spans of a log, in order of index and without gaps.
#[derive(Debug, Default)]
pub(super) struct SpanIndex(VecDeque<RecordSpan>);

impl SpanIndex {
    /// Adds a frame.
    pub(super) fn note(&mut self, frames: FrameRange, ops: &[LogOp]) {
        for op in ops {
            match op {
                LogOp::Append(records) => {
                    if let (Some(first), Some(last)) = (records.first(), records.last()) {
                        self.append(first.index..last.index + 1, frames);
                    }
                }
                LogOp::Truncate { from } => self.truncate(*from),
                LogOp::Purge { through, .. } => self.purge(*through),
                LogOp::Vote(_) | LogOp::Committed(_) => {}
            }
        }

        if cfg!(debug_assertions) && self.0.len() <= CHECKED_SPANS_MAX {
            self.check();
        }
    }

    /// The spans that contain records of a range.
    pub(super) fn of(&self, indexes: &Range<u64>) -> impl Iterator<Item = &RecordSpan> {
        let first = self.0.partition_point(|span| span.indexes.end <= indexes.start);

        self.0
            .range(first..)
            .take_while(move |span| span.indexes.start < indexes.end)
    }

    /// Asserts what the binary search in [`SpanIndex::of`] relies on.
    fn check(&self) {
        for span in &self.0 {
            assert!(!span.indexes.is_empty(), "a span without records is absent");
        }

        for (span, next) in self.0.iter().zip(self.0.iter().skip(1)) {
            assert_eq!(
                span.indexes.end, next.indexes.start,
                "the spans have no gaps and do not overlap"
            );
        }
    }

    fn append(&mut self, indexes: Range<u64>, frames: FrameRange) {
        debug_assert!(
            self.0.back().is_none_or(|last| last.indexes.end == indexes.start),
            "the log has no gaps"
        );

        if let Some(last) = self.0.back_mut()
            && last.indexes.end == indexes.start
            && last.frames.is_continued_by(frames)
        {
            last.indexes.end = indexes.end;
            last.frames.bytes = frames.offset + frames.bytes - last.frames.offset;
            return;
        }

        self.0.push_back(RecordSpan { indexes, frames });
    }

    fn truncate(&mut self, from: u64) {
        while self.0.pop_back_if(|last| last.indexes.start >= from).is_some() {}

        if let Some(last) = self.0.back_mut() {
            last.indexes.end = last.indexes.end.min(from);
        }
    }

    fn purge(&mut self, through: u64) {
        while self
            .0
            .pop_front_if(|first| first.indexes.end <= through + 1)
            .is_some()
        {}

        if let Some(first) = self.0.front_mut() {
            first.indexes.start = first.indexes.start.max(through + 1);
        }
    }
}

impl FrameRange {
    /// Whether a frame belongs to this range already, or follows it and keeps it within the maximum size.
    fn is_continued_by(&self, frame: Self) -> bool {
        let end = self.offset + self.bytes;
        let frame_end = frame.offset + frame.bytes;
        let is_near = frame_end == end || (frame.offset == end && frame_end - self.offset <= SPAN_BYTES);
        self.segment == frame.segment && is_near
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::LogRecord;
    use super::*;

    fn append(indexes: Range<u64>) -> LogOp {
        LogOp::Append(
            indexes
                .map(|index| LogRecord {
                    index,
                    bytes: Bytes::new(),
                })
                .collect(),
        )
    }

    fn frames(segment: u64, offset: usize, bytes: usize) -> FrameRange {
        FrameRange {
            segment,
            offset,
            bytes,
            before: FramePosition::default(),
        }
    }

    fn spans(index: &SpanIndex) -> Vec<(Range<u64>, u64, usize, usize)> {
        let span = |span: &RecordSpan| {
            (
                span.indexes.clone(),
                span.frames.segment,
                span.frames.offset,
                span.frames.bytes,
            )
        };

        index.0.iter().map(span).collect()
    }

    #[test]
    fn small_consecutive_frames_are_one_span() {
        let mut index = SpanIndex::default();
        index.note(frames(0, 0, 100), &[append(0..2)]);
        index.note(frames(0, 100, 100), &[append(2..3)]);
        index.note(frames(1, 0, 100), &[append(3..4)]);
        index.note(frames(1, 300, 100), &[append(4..5)]);
        index.note(frames(1, 400, SPAN_BYTES), &[append(5..6)]);

        let expected = [
            (0..3, 0, 0, 200),
            (3..4, 1, 0, 100),
            (4..5, 1, 300, 100),
            (5..6, 1, 400, SPAN_BYTES),
        ];

        assert_eq!(spans(&index), expected);

        let of = |range: Range<u64>| {
            index
                .of(&range)
                .map(|span| span.indexes.start)
                .collect::<Vec<_>>()
        };

        assert_eq!(of(2..5), [0, 3, 4]);
        assert_eq!(of(3..4), [3]);
        assert_eq!(of(6..9), [0; 0]);
    }

    #[test]
    fn removed_records_have_no_position() {
        let mut index = SpanIndex::default();

        index.note(
            frames(0, 0, 100),
            &[append(0..5), LogOp::Truncate { from: 3 }, append(3..4)],
        );

        index.note(frames(2, 0, 100), &[append(4..9)]);
        index.note(frames(2, 100, 100), &[LogOp::Truncate { from: 6 }]);

        index.note(
            frames(2, 200, 100),
            &[LogOp::Purge {
                through: 0,
                marker: Bytes::new(),
            }],
        );

        assert_eq!(spans(&index), [(1..4, 0, 0, 100), (4..6, 2, 0, 100)]);

        index.note(
            frames(2, 300, 100),
            &[
                LogOp::Purge {
                    through: 7,
                    marker: Bytes::new(),
                },
                append(8..9),
            ],
        );

        assert_eq!(spans(&index), [(8..9, 2, 300, 100)]);
    }

    #[test]
    #[should_panic(expected = "the spans have no gaps and do not overlap")]
    fn the_check_finds_a_gap() {
        let frames = frames(0, 0, 100);
        let spans = [0..2, 3..4].map(|indexes| RecordSpan { indexes, frames });

        SpanIndex(spans.into()).check();
    }
}
