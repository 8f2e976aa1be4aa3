//! The content of an object: one buffer, or edits of a buffer that similar versions share. No reader sees a difference.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::edits;

/// The bytes of an object. Those of a proposed object are contiguous, and reading them copies nothing.
#[derive(Clone)]
pub struct ObjectBytes(pub(crate) BytesLayout);

#[derive(Clone)]
pub(crate) enum BytesLayout {
    Plain(Bytes),
    /// Whole bytes to which other versions may refer.
    Base(Arc<EditBase>),
    /// A base is always whole, so there are no chains.
    Edited {
        base: Arc<EditBase>,
        script: Arc<[u8]>,
        len: u16,
    },
}

#[derive(Debug)]
pub(crate) struct EditBase {
    pub(crate) bytes: Bytes,
    /// Counts the bases of one state or of one snapshot.
    pub(crate) number: u64,
}

impl ObjectBytes {
    /// The number of bytes.
    pub fn len(&self) -> usize {
        match &self.0 {
            BytesLayout::Plain(bytes) => bytes.len(),
            BytesLayout::Base(base) => base.bytes.len(),
            BytesLayout::Edited { len, .. } => usize::from(*len),
        }
    }

    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All bytes.
    pub fn read(&self) -> Cow<'_, [u8]> {
        self.read_part(0..self.len())
    }

    /// The bytes of a range, which must lie within [`Self::len`].
    pub fn read_part(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        if let Some(whole) = self.whole() {
            return Cow::Borrowed(&whole[range]);
        }

        let mut part = Vec::with_capacity(range.len());
        self.append_to(range, &mut part);
        Cow::Owned(part)
    }

    /// All bytes. The buffer may be a new one, so keeping it may take more memory than keeping the object.
    pub fn to_bytes(&self) -> Bytes {
        self.whole()
            .map_or_else(|| self.read().into_owned().into(), Bytes::clone)
    }

    /// Appends the bytes of a range, which must lie within [`Self::len`].
    pub fn append_to(&self, range: Range<usize>, out: &mut Vec<u8>) {
        let (base, script) = match &self.0 {
            BytesLayout::Plain(bytes) => return out.extend_from_slice(&bytes[range]),
            BytesLayout::Base(base) => return out.extend_from_slice(&base.bytes[range]),
            BytesLayout::Edited { base, script, .. } => (base, script),
        };

        assert!(range.start <= range.end, "the range is in order");
        assert!(range.end <= self.len(), "the range lies within the object");
        out.reserve(range.len());
        let mut skipped = range.start;
        let mut wanted = range.len();

        let visited = edits::for_each_part(&base.bytes, script, |part| {
            let Some(part) = part.get(skipped..) else {
                skipped -= part.len();
                return true;
            };

            let part = &part[..part.len().min(wanted)];
            out.extend_from_slice(part);
            skipped = 0;
            wanted -= part.len();
            wanted > 0
        });

        visited.expect("the script was made for this base, or checked against it");
    }

    /// The bytes of memory beside those that this version shares with the one from which it was edited.
    pub fn own_len(&self) -> usize {
        if let BytesLayout::Edited { script, .. } = &self.0 {
            script.len()
        } else {
            self.len()
        }
    }

    pub(crate) fn base(&self) -> Option<&Arc<EditBase>> {
        match &self.0 {
            BytesLayout::Plain(_) => None,
            BytesLayout::Base(base) | BytesLayout::Edited { base, .. } => Some(base),
        }
    }

    fn whole(&self) -> Option<&Bytes> {
        match &self.0 {
            BytesLayout::Plain(bytes) => Some(bytes),
            BytesLayout::Base(base) => Some(&base.bytes),
            BytesLayout::Edited { .. } => None,
        }
    }
}

macro_rules! from_buffers {
    ($($buffer:ty),*) => {$(
        impl From<$buffer> for ObjectBytes {
            fn from(buffer: $buffer) -> Self {
                Self(BytesLayout::Plain(buffer.into()))
            }
        }
    )*};
}

from_buffers!(Bytes, Vec<u8>, String, &'static str);

impl Default for ObjectBytes {
    fn default() -> Self {
        Bytes::new().into()
    }
}

impl PartialEq for ObjectBytes {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.read() == other.read()
    }
}

impl Eq for ObjectBytes {}

impl PartialEq<&str> for ObjectBytes {
    fn eq(&self, text: &&str) -> bool {
        *self.read() == *text.as_bytes()
    }
}

impl fmt::Debug for ObjectBytes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_bytes().fmt(formatter)
    }
}
