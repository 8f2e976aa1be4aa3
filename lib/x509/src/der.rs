//! The little of the encoding DER that is needed to take a certificate apart and to put it together.

use x509_parser::asn1_rs::{Any, FromDer as _};

/// The tag of an integer.
pub const INTEGER: u8 = 0x02;
/// The tag of a string of bits.
pub const BIT_STRING: u8 = 0x03;
/// The tag of a sequence.
pub const SEQUENCE: u8 = 0x30;
/// The first field in the body of a certificate. One of version 1 lacks it.
pub const VERSION_3: &[u8] = &[0xa0, 3, INTEGER, 1, 2];

/// Encodes a value: tag, length and content.
pub fn tagged(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut der = vec![tag];

    if length < 0x80 {
        der.push(u8::try_from(length).expect("below 128"));
    } else {
        let bytes = length.to_be_bytes();
        let significant = &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..];
        der.push(0x80 | u8::try_from(significant.len()).expect("eight at most"));
        der.extend_from_slice(significant);
    }

    parts.iter().for_each(|part| der.extend_from_slice(part));
    der
}

/// Returns the encoded fields of a sequence. `None` unless [`tagged`] makes the same bytes of them again, so that no second
/// encoding of a certificate is accepted.
pub fn fields(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = content(sequence)?;
    let mut fields = Vec::new();

    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).ok()?;
        fields.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }

    (tagged(SEQUENCE, &fields) == sequence).then_some(fields)
}

/// Returns a value without its tag and length.
pub fn content(value: &[u8]) -> Option<&[u8]> {
    let (_, value) = Any::from_der(value).ok()?;
    Some(value.data)
}
