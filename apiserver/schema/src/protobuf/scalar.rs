//! The types whose JSON is not an object with their protobuf fields.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use json_tree::Value as Tree;

use super::ProtobufError;
use super::message::FieldType;
use super::text::{JsonCursor, NotJson};
use super::wire::{WireReader, WireValue, begin, end, put_bytes, put_number};
use crate::{double, time};

/// Converts an encoded scalar to JSON. Returns `None` if there is no value, as for a time that is not set.
pub(super) fn decode(
    ty: FieldType,
    value: WireValue<'_>,
    message: &'static str,
    field: &'static str,
) -> Result<Option<Tree>, ProtobufError> {
    let malformed = || ProtobufError::Malformed { message };

    Ok(Some(match (ty, value) {
        (FieldType::String, WireValue::Bytes(bytes)) => Tree::String(text(bytes, message, field)?),
        (FieldType::Bytes, WireValue::Bytes(bytes)) => Tree::String(STANDARD.encode(bytes)),
        (FieldType::Bool, WireValue::Varint(number)) => Tree::Bool(number != 0),
        (FieldType::Int32, WireValue::Varint(number)) => Tree::from(i64::from(number as i32)),
        (FieldType::Int64, WireValue::Varint(number)) => Tree::from(number as i64),
        (FieldType::Double, WireValue::Fixed64(bits)) => double::tree(f64::from_bits(bits)),
        (FieldType::Quantity, WireValue::Bytes(bytes)) => match only_field(bytes, 1, message)? {
            Some(WireValue::Bytes(quantity)) => Tree::String(text(quantity, message, field)?),
            _ => Tree::String("0".to_owned()),
        },
        (FieldType::IntOrString, WireValue::Bytes(bytes)) => int_or_string(bytes, message, field)?,
        (FieldType::Time, WireValue::Bytes(bytes)) => return time(bytes, false, message),
        (FieldType::MicroTime, WireValue::Bytes(bytes)) => return time(bytes, true, message),
        (FieldType::RawJson, WireValue::Bytes(bytes)) => match only_field(bytes, 1, message)? {
            Some(WireValue::Bytes(raw)) => crate::decode::json(raw).map_err(|_| malformed())?.0,
            _ => return Ok(None),
        },
        _ => return Err(malformed()),
    }))
}

pub(super) fn only_field<'a>(
    bytes: &'a [u8],
    wanted: u32,
    message: &'static str,
) -> Result<Option<WireValue<'a>>, ProtobufError> {
    let mut reader = WireReader::new(bytes, message);
    let mut found = None;

    while let Some((number, value)) = reader.field()? {
        if number == wanted {
            found = Some(value);
        }
    }

    Ok(found)
}

fn text(bytes: &[u8], message: &'static str, field: &'static str) -> Result<String, ProtobufError> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(text.to_owned()),
        Err(_) => Err(ProtobufError::NotText { message, field }),
    }
}

fn int_or_string(bytes: &[u8], message: &'static str, field: &'static str) -> Result<Tree, ProtobufError> {
    let mut is_text = false;
    let mut number = 0_i32;
    let mut words = String::new();
    let mut reader = WireReader::new(bytes, message);

    while let Some(read) = reader.field()? {
        match read {
            (1, WireValue::Varint(kind)) => is_text = kind == 1,
            (2, WireValue::Varint(value)) => number = value as i32,
            (3, WireValue::Bytes(value)) => words = text(value, message, field)?,
            _ => {}
        }
    }

    Ok(if is_text {
        Tree::String(words)
    } else {
        Tree::from(number)
    })
}

fn time(bytes: &[u8], micro: bool, message: &'static str) -> Result<Option<Tree>, ProtobufError> {
    if bytes.is_empty() {
        return Ok(None);
    }

    let mut seconds = 0_i64;
    let mut nanoseconds = 0_i32;
    let mut reader = WireReader::new(bytes, message);

    while let Some(read) = reader.field()? {
        match read {
            (1, WireValue::Varint(value)) => seconds = value as i64,
            (2, WireValue::Varint(value)) => nanoseconds = value as i32,
            _ => {}
        }
    }

    let timestamp = Timestamp::new(seconds, nanoseconds).map_err(|_| ProtobufError::Malformed { message })?;

    // Times before the year 0 have no text form and could not be encoded again.
    if seconds <= 0 && timestamp.to_zoned(TimeZone::UTC).year() < 0 {
        return Err(ProtobufError::Malformed { message });
    }

    Ok(Some(Tree::String(if micro {
        time::format_micro(timestamp)
    } else {
        time::format(timestamp)
    })))
}

/// Encodes a scalar as field `number`. Values with an unexpected type are ignored.
pub(super) fn encode(
    out: &mut Vec<u8>,
    number: u32,
    ty: FieldType,
    text: &mut JsonCursor<'_>,
) -> Result<(), NotJson> {
    match (ty, text.peek()) {
        (FieldType::String, b'"') => put_bytes(out, number, &text.string()?),
        (FieldType::Bytes, b'"') => put_bytes(
            out,
            number,
            &STANDARD.decode(&*text.string()?).unwrap_or_default(),
        ),
        (FieldType::Bool, b't' | b'f') => put_number(out, number, u64::from(text.scalar()? == "true")),
        (FieldType::Int32 | FieldType::Int64, b'-' | b'0'..=b'9') => {
            put_number(out, number, integer(text.scalar()?) as u64);
        }
        (FieldType::Double, b'-' | b'0'..=b'9') => {
            super::wire::put_double(out, number, text.scalar()?.parse().unwrap_or_default());
        }
        (FieldType::Quantity, b'"') => put_quantity(out, number, &text.string()?),
        (FieldType::Quantity, _) => put_quantity(out, number, text.raw()?),
        (FieldType::IntOrString, b'"') => put_int_or_string(out, number, IntOrText::Text(&text.string()?)),
        (FieldType::IntOrString, b'-' | b'0'..=b'9') => {
            put_int_or_string(out, number, IntOrText::Number(integer(text.scalar()?)));
        }
        (FieldType::Time | FieldType::MicroTime, b'"') => {
            put_time(out, number, &text.string()?, matches!(ty, FieldType::MicroTime))
        }
        // An item of a list, such as an enumeration. Members that are null do not get here.
        (FieldType::RawJson, b'n') => {
            text.raw()?;
            put_bytes(out, number, b"");
        }
        (FieldType::RawJson, _) => {
            let start = begin(out, number);
            put_bytes(out, 1, text.raw()?);
            end(out, start);
        }
        _ => drop(text.raw()?),
    }

    Ok(())
}

/// Parses an integer. Numbers with a fraction or more than 64 bits do not occur, because such requests have been
/// refused.
fn integer(text: &str) -> i64 {
    text.parse().unwrap_or_default()
}

/// The value of an int-or-string.
pub(super) enum IntOrText<'a> {
    Number(i64),
    Text(&'a [u8]),
}

pub(super) fn put_int_or_string(out: &mut Vec<u8>, number: u32, amount: IntOrText<'_>) {
    let (kind, value, text) = match amount {
        IntOrText::Number(value) => (0, value as u64, &b""[..]),
        IntOrText::Text(text) => (1, 0, text),
    };

    let start = begin(out, number);
    put_number(out, 1, kind);
    put_number(out, 2, value);
    put_bytes(out, 3, text);
    end(out, start);
}

pub(super) fn put_quantity(out: &mut Vec<u8>, number: u32, text: &[u8]) {
    let start = begin(out, number);
    put_bytes(out, 1, text);
    end(out, start);
}

/// Encodes a time. Invalid times do not occur, because such requests have been refused.
fn put_time(out: &mut Vec<u8>, number: u32, text: &[u8], micro: bool) {
    let parse = |text: &str| {
        time::parse(text, micro)
            .ok()
            .or_else(|| text.parse::<Timestamp>().ok())
    };

    let parsed = std::str::from_utf8(text).ok().and_then(parse);

    if let Some(timestamp) = parsed {
        let start = begin(out, number);

        // Go stores a time before 1970 as the previous whole second and the nanoseconds since then.
        let seconds = timestamp.as_second();
        let nanoseconds = i64::from(timestamp.subsec_nanosecond());
        put_number(out, 1, (seconds + nanoseconds.div_euclid(1_000_000_000)) as u64);
        put_number(out, 2, nanoseconds.rem_euclid(1_000_000_000) as u64);
        end(out, start);
    }
}
