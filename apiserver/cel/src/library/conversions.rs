//! Conversions between types, and the parts of points in time.

use std::borrow::Cow;
use std::sync::Arc;

use crate::error::EvalError;
use crate::value::{CelValue, TimestampValue, duration_text, parse_duration, shortest};

const OVERFLOW: EvalError = EvalError::new_const("integer overflow");
const UNSIGNED_OVERFLOW: EvalError = EvalError::new_const("unsigned integer overflow");

fn impossible(from: &str, to: &str) -> EvalError {
    EvalError::new(format!("type conversion error from '{from}' to '{to}'"))
}

/// Converts a value to the type that the function is named after.
pub(crate) fn call<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let [value] = arguments else {
        return Err(EvalError::NO_OVERLOAD);
    };

    match function {
        "type" => Ok(CelValue::Type(match value {
            // Upstream's objects of mutations do not know their type.
            CelValue::Struct(object) if &*object.name != "JSONPatch" => Cow::Borrowed("type"),
            _ => Cow::Owned(value.type_name().to_owned()),
        })),
        "dyn" => Ok(value.clone()),
        "int" => to_int(value),
        "uint" => to_uint(value),
        "double" => to_double(value),
        "string" => to_text(value),
        "bool" => to_bool(value),
        "bytes" => match value {
            CelValue::Bytes(_) => Ok(value.clone()),
            CelValue::String(text) => Ok(CelValue::Bytes(text.as_bytes().into())),
            _ => Err(EvalError::NO_OVERLOAD),
        },
        "timestamp" => to_timestamp(value),
        _ => match value {
            CelValue::Duration(_) => Ok(value.clone()),
            CelValue::String(text) => parse_duration(text)
                .map(CelValue::Duration)
                .ok_or_else(|| impossible("string", "google.protobuf.Duration")),
            other => Err(impossible(other.type_name(), "google.protobuf.Duration")),
        },
    }
}

fn to_int<'a>(value: &CelValue<'a>) -> Result<CelValue<'a>, EvalError> {
    Ok(CelValue::Int(match value {
        CelValue::Int(value) | CelValue::Duration(value) => *value,
        CelValue::Uint(value) => (*value).try_into().map_err(|_| OVERFLOW)?,
        CelValue::Double(value) if value.abs() < 9_223_372_036_854_775_808.0 => *value as i64,
        CelValue::Double(_) => return Err(OVERFLOW),
        CelValue::Timestamp(time) => time.second(),
        CelValue::String(text) => text.parse().map_err(|_| impossible("string", "int"))?,
        _ => return Err(EvalError::NO_OVERLOAD),
    }))
}

fn to_uint<'a>(value: &CelValue<'a>) -> Result<CelValue<'a>, EvalError> {
    Ok(CelValue::Uint(match value {
        CelValue::Uint(value) => *value,
        CelValue::Int(value) => (*value).try_into().map_err(|_| UNSIGNED_OVERFLOW)?,
        CelValue::Double(value) if (0.0..18_446_744_073_709_551_615.0).contains(value) => *value as u64,
        CelValue::Double(_) => return Err(UNSIGNED_OVERFLOW),
        CelValue::String(text) if !text.starts_with('+') => {
            text.parse().map_err(|_| impossible("string", "uint"))?
        }
        CelValue::String(_) => return Err(impossible("string", "uint")),
        _ => return Err(EvalError::NO_OVERLOAD),
    }))
}

fn to_double<'a>(value: &CelValue<'a>) -> Result<CelValue<'a>, EvalError> {
    Ok(CelValue::Double(match value {
        CelValue::Double(value) => *value,
        CelValue::Int(value) => *value as f64,
        CelValue::Uint(value) => *value as f64,
        CelValue::String(text) => {
            let number: f64 = text.parse().map_err(|_| impossible("string", "double"))?;
            let names_infinity = text.contains(['i', 'I']);

            if number.is_infinite() && !names_infinity {
                return Err(impossible("string", "double"));
            }

            number
        }
        _ => return Err(EvalError::NO_OVERLOAD),
    }))
}

fn to_text<'a>(value: &CelValue<'a>) -> Result<CelValue<'a>, EvalError> {
    Ok(match value {
        CelValue::String(_) => value.clone(),
        CelValue::Bytes(bytes) => {
            let text = std::str::from_utf8(bytes);

            CelValue::text(
                text.map_err(|_| EvalError::new("invalid UTF-8 in bytes, cannot convert to string"))?,
            )
        }
        CelValue::Double(number) => CelValue::text(shortest(*number)),
        CelValue::Duration(nanoseconds) => CelValue::text(duration_text(*nanoseconds)),
        CelValue::Bool(_)
        | CelValue::Int(_)
        | CelValue::Uint(_)
        | CelValue::Timestamp(_)
        | CelValue::Ip(_)
        | CelValue::Cidr(_) => CelValue::text(value.to_string()),
        _ => return Err(EvalError::NO_OVERLOAD),
    })
}

fn to_bool<'a>(value: &CelValue<'a>) -> Result<CelValue<'a>, EvalError> {
    match value {
        CelValue::Bool(_) => Ok(value.clone()),
        CelValue::String(text) => match &**text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(CelValue::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(CelValue::Bool(false)),
            _ => Err(impossible("string", "bool")),
        },
        _ => Err(EvalError::NO_OVERLOAD),
    }
}

fn to_timestamp<'a>(value: &CelValue<'a>) -> Result<CelValue<'a>, EvalError> {
    Ok(CelValue::Timestamp(match value {
        CelValue::Timestamp(time) => *time,
        CelValue::Int(second) => TimestampValue::from_second(*second)?,
        CelValue::String(text) => {
            TimestampValue::parse(text).ok_or_else(|| impossible("string", "google.protobuf.Timestamp"))??
        }
        _ => return Err(EvalError::NO_OVERLOAD),
    }))
}

/// Reads a part of a point in time, optionally in another time zone, or a length of time in a unit.
pub(crate) fn time<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let (time, zone) = match arguments {
        [CelValue::Timestamp(time)] => (time, "UTC"),
        [CelValue::Timestamp(time), CelValue::String(zone)] => (time, &**zone),
        [CelValue::Duration(length)] => {
            let nanoseconds = match function {
                "getHours" => 3_600_000_000_000,
                "getMinutes" => 60_000_000_000,
                "getSeconds" => 1_000_000_000,
                "getMilliseconds" => 1_000_000,
                _ => return Err(EvalError::NO_OVERLOAD),
            };

            return Ok(CelValue::Int(length / nanoseconds));
        }
        _ => return Err(EvalError::NO_OVERLOAD),
    };

    let civil = time.civil(zone)?;

    Ok(CelValue::Int(match function {
        "getFullYear" => civil.year().into(),
        "getMonth" => i64::from(civil.month()) - 1,
        "getDate" => civil.day().into(),
        "getDayOfMonth" => i64::from(civil.day()) - 1,
        "getDayOfYear" => i64::from(civil.day_of_year()) - 1,
        "getDayOfWeek" => civil.weekday().to_sunday_zero_offset().into(),
        "getHours" => civil.hour().into(),
        "getMinutes" => civil.minute().into(),
        "getSeconds" => civil.second().into(),
        _ => civil.millisecond().into(),
    }))
}

/// Creates and reads optional values.
pub(crate) fn optional<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    Ok(match (function, arguments) {
        ("optional.none", []) => CelValue::Optional(None),
        ("optional.of", [value]) => CelValue::optional(Some(value.clone())),
        ("optional.ofNonZeroValue", [value]) => CelValue::optional((!value.is_zero()).then(|| value.clone())),
        ("hasValue", [CelValue::Optional(value)]) => CelValue::Bool(value.is_some()),
        ("value", [CelValue::Optional(Some(value))]) => Arc::unwrap_or_clone(value.clone()),
        ("value", [CelValue::Optional(None)]) => return Err(EvalError::new("optional.none() dereference")),
        _ => return Err(EvalError::NO_OVERLOAD),
    })
}
