//! The wire format of protobuf: tags, varints and lengths.

use smallvec::SmallVec;

use super::ProtobufError;

/// The encoded value of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WireValue<'a> {
    /// A number of up to 64 bits.
    Varint(u64),
    /// Eight bytes in little-endian order.
    Fixed64(u64),
    /// Bytes with a length prefix.
    Bytes(&'a [u8]),
    /// Four bytes, which are not used by messages of Kubernetes.
    Fixed32,
}

/// Reads the fields of a message in order.
pub(crate) struct WireReader<'a> {
    rest: &'a [u8],
    message: &'static str,
}

impl<'a> WireReader<'a> {
    pub(crate) fn new(bytes: &'a [u8], message: &'static str) -> Self {
        Self { rest: bytes, message }
    }

    /// Returns the number and the value of the next field, or `None` at the end.
    #[inline]
    pub(crate) fn field(&mut self) -> Result<Option<(u32, WireValue<'a>)>, ProtobufError> {
        // Most tags, numbers and lengths have one byte.
        let (number, value, rest) = match *self.rest {
            [] => return Ok(None),
            [tag @ 8..0x80, short @ 0..0x80, ref rest @ ..] => {
                match (tag & 7, rest.split_at_checked(short.into())) {
                    (0, _) => (tag >> 3, WireValue::Varint(short.into()), rest),
                    (2, Some((bytes, rest))) => (tag >> 3, WireValue::Bytes(bytes), rest),
                    _ => return self.long_field(),
                }
            }
            _ => return self.long_field(),
        };

        self.rest = rest;
        Ok(Some((number.into(), value)))
    }

    /// Consumes the next field if it has this number, and returns its value.
    pub(crate) fn repetition(&mut self, number: u32) -> Option<WireValue<'a>> {
        let mut ahead = Self { ..*self };
        let (_, value) = ahead.field().ok()?.filter(|next| next.0 == number)?;
        self.rest = ahead.rest;
        Some(value)
    }

    fn long_field(&mut self) -> Result<Option<(u32, WireValue<'a>)>, ProtobufError> {
        let tag = self.varint()?;
        let number = u32::try_from(tag >> 3).map_err(|_| self.malformed())?;

        let value = match tag & 7 {
            0 => WireValue::Varint(self.varint()?),
            1 => WireValue::Fixed64(u64::from_le_bytes(self.take(8)?.try_into().expect("eight bytes"))),
            2 => {
                let length = usize::try_from(self.varint()?).map_err(|_| self.malformed())?;
                WireValue::Bytes(self.take(length)?)
            }
            5 => {
                self.take(4)?;
                WireValue::Fixed32
            }
            _ => return Err(self.malformed()),
        };

        if number == 0 {
            Err(self.malformed())
        } else {
            Ok(Some((number, value)))
        }
    }

    pub(crate) fn malformed(&self) -> ProtobufError {
        ProtobufError::Malformed {
            message: self.message,
        }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], ProtobufError> {
        let (taken, rest) = self
            .rest
            .split_at_checked(length)
            .ok_or(ProtobufError::Truncated)?;

        self.rest = rest;
        Ok(taken)
    }

    fn varint(&mut self) -> Result<u64, ProtobufError> {
        let mut value = 0_u64;

        for shift in (0..64).step_by(7) {
            let [byte] = self.take(1)? else {
                return Err(ProtobufError::Truncated);
            };

            value |= u64::from(byte & 0x7f) << shift;

            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }

        Err(self.malformed())
    }
}

/// Gives a field with a length prefix another number. `path` has the numbers of the fields that lead to it, and last its own.
///
/// # Errors
/// The bytes are malformed.
pub fn renumbered(bytes: &[u8], path: &[u32], new: u32) -> Result<Vec<u8>, ProtobufError> {
    let mut reader = WireReader::new(bytes, "a renumbered message");
    let mut out = Vec::new();

    loop {
        let before = reader.rest;

        match (reader.field()?, path) {
            (None, _) => return Ok(out),
            (Some((number, WireValue::Bytes(inner))), [old]) if number == *old => {
                put_bytes(&mut out, new, inner)
            }
            (Some((number, WireValue::Bytes(inner))), [outer, rest @ ..]) if number == *outer => {
                put_bytes(&mut out, number, &renumbered(inner, rest, new)?);
            }
            _ => out.extend_from_slice(&before[..before.len() - reader.rest.len()]),
        }
    }
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }

    out.push(value as u8);
}

pub(crate) fn put_number(out: &mut Vec<u8>, field: u32, value: u64) {
    put_varint(out, u64::from(field) << 3);
    put_varint(out, value);
}

pub(crate) fn put_double(out: &mut Vec<u8>, field: u32, value: f64) {
    put_varint(out, u64::from(field) << 3 | 1);
    out.extend_from_slice(&value.to_le_bytes());
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, field: u32, value: &[u8]) {
    match (u8::try_from(field), u8::try_from(value.len())) {
        (Ok(field @ 0..16), Ok(length @ 0..0x80)) => out.extend_from_slice(&[field << 3 | 2, length]),
        _ => {
            put_varint(out, u64::from(field) << 3 | 2);
            put_varint(out, value.len() as u64);
        }
    }

    out.extend_from_slice(value);
}

/// Begins a field with a length prefix. Returns the position of its content.
pub(super) fn begin(out: &mut Vec<u8>, number: u32) -> usize {
    put_varint(out, u64::from(number) << 3 | 2);

    // Most lengths fit into one byte. For longer ones, the content is moved at the end.
    out.push(0);
    out.len()
}

/// Ends a field and writes its length.
pub(super) fn end(out: &mut Vec<u8>, start: usize) {
    let length = out.len() - start;

    if let Ok(short @ 0..0x80) = u8::try_from(length) {
        out[start - 1] = short;
        return;
    }

    let mut prefix: SmallVec<u8, 10> = SmallVec::new();
    let mut rest = length;

    while rest >= 0x80 {
        prefix.push((rest & 0x7f) as u8 | 0x80);
        rest >>= 7;
    }

    prefix.push(rest as u8);
    let more = prefix.len() - 1;
    out.resize(out.len() + more, 0);
    out.copy_within(start..start + length, start + more);
    out[start - 1..start + more].copy_from_slice(&prefix);
}
