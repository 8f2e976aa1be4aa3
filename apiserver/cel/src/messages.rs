//! The messages of `google.protobuf` that an expression can construct. Each becomes an ordinary value:
//! `google.protobuf.Duration{seconds: 60}` is `duration('1m')`.
//!
//! Upstream: `github.com/google/cel-go/common/types/pb`.

use std::sync::Arc;

use json_tree::Value as Tree;

use crate::error::EvalError;
use crate::functions::fits;
use crate::reading;
use crate::types::CelType;
use crate::value::{CelMapKey, CelValue, MapValue, StructValue, TimestampValue};

/// The only value of the enumeration `NullValue`. It is the integer 0.
pub(crate) const NULL_VALUE: &str = "google.protobuf.NullValue.NULL_VALUE";

const NANOSECONDS: i64 = 1_000_000_000;
/// The largest integer that JSON has as a number. Larger ones are texts.
const JSON_INTEGER_MAX: u64 = (1 << 53) - 1;

/// A type of message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProtobufMessage {
    Timestamp,
    Duration,
    Bool,
    Bytes,
    Double,
    Float,
    Int32,
    Int64,
    String,
    Uint32,
    Uint64,
    Value,
    Struct,
    List,
    Empty,
}

impl ProtobufMessage {
    /// Finds a message by its full name.
    pub(crate) fn find(name: &str) -> Option<Self> {
        let name = name.trim_start_matches('.').strip_prefix("google.protobuf.")?;

        Some(match name {
            "Timestamp" => Self::Timestamp,
            "Duration" => Self::Duration,
            "BoolValue" => Self::Bool,
            "BytesValue" => Self::Bytes,
            "DoubleValue" => Self::Double,
            "FloatValue" => Self::Float,
            "Int32Value" => Self::Int32,
            "Int64Value" => Self::Int64,
            "StringValue" => Self::String,
            "UInt32Value" => Self::Uint32,
            "UInt64Value" => Self::Uint64,
            "Value" => Self::Value,
            "Struct" => Self::Struct,
            "ListValue" => Self::List,
            "Empty" => Self::Empty,
            _ => return None,
        })
    }

    /// The type of the constructed value. A wrapper has any type, because it can also be compared with `null`.
    pub(crate) fn result_type(self) -> CelType {
        match self {
            Self::Timestamp => CelType::Timestamp,
            Self::Duration => CelType::Duration,
            Self::Struct => CelType::map(CelType::String, CelType::Dyn),
            Self::List => CelType::list(CelType::Dyn),
            _ => CelType::Dyn,
        }
    }

    /// The type of a field; `None` if the message has no such field.
    pub(crate) fn field_type(self, field: &str) -> Option<CelType> {
        Some(match (self, field) {
            (Self::Timestamp | Self::Duration, "seconds" | "nanos")
            | (Self::Int32 | Self::Int64, "value")
            | (Self::Value, "null_value") => CelType::Int,
            (Self::Uint32 | Self::Uint64, "value") => CelType::Uint,
            (Self::Double | Self::Float, "value") | (Self::Value, "number_value") => CelType::Double,
            (Self::Bool, "value") | (Self::Value, "bool_value") => CelType::Bool,
            (Self::String, "value") | (Self::Value, "string_value") => CelType::String,
            (Self::Bytes, "value") => CelType::Bytes,
            (Self::Struct, "fields") | (Self::Value, "struct_value") => Self::Struct.result_type(),
            (Self::List, "values") | (Self::Value, "list_value") => Self::List.result_type(),
            _ => return None,
        })
    }

    /// The value of a message whose fields are evaluated.
    pub(crate) fn construct(self, message: StructValue<'_>) -> Result<CelValue<'_>, EvalError> {
        for (field, value) in &message.fields {
            if !self.field_type(field).is_some_and(|of| fits(&of, value)) {
                return Err(EvalError::new(format!(
                    "field type conversion error for {}.{field} value type: {}",
                    message.name,
                    value.type_name()
                )));
            }
        }

        // All messages but the times have at most one field with a value.
        let given = message.fields.values().next_back().cloned();

        match (self, given) {
            (Self::Timestamp, _) => {
                TimestampValue::from_nanosecond(nanoseconds(&message)?).map(CelValue::Timestamp)
            }
            (Self::Duration, _) => {
                let length = nanoseconds(&message)?.clamp(i64::MIN.into(), i64::MAX.into());
                Ok(CelValue::Duration(length as i64))
            }
            (Self::Empty, _) => Ok(CelValue::Struct(Arc::new(message))),
            (_, None) => Ok(self.zero()),
            (Self::Int32, Some(CelValue::Int(number))) => int32(number).map(CelValue::Int),
            (Self::Uint32, Some(CelValue::Uint(number))) if number > u32::MAX.into() => {
                Err(EvalError::new("unsigned integer overflow"))
            }
            (Self::Float, Some(CelValue::Double(number))) => Ok(CelValue::Double((number as f32).into())),
            (Self::Value, Some(CelValue::Int(_))) => Ok(CelValue::Null),
            (_, Some(value @ (CelValue::List(_) | CelValue::Map(_)))) => {
                let tree = value.to_json()?;
                reading::tree(&tree)?;
                Ok(json_value(&tree))
            }
            (_, Some(value)) => Ok(value),
        }
    }

    /// The value of a message without fields.
    fn zero(self) -> CelValue<'static> {
        match self {
            Self::Bool => CelValue::Bool(false),
            Self::Bytes => CelValue::Bytes(Arc::default()),
            Self::Double | Self::Float => CelValue::Double(0.0),
            Self::Int32 | Self::Int64 => CelValue::Int(0),
            Self::Uint32 | Self::Uint64 => CelValue::Uint(0),
            Self::String => CelValue::text(""),
            Self::Struct => CelValue::Map(MapValue::Shared(Arc::default())),
            Self::List => CelValue::List(Vec::new().into()),
            Self::Timestamp | Self::Duration | Self::Value | Self::Empty => CelValue::Null,
        }
    }
}

/// The sum of the fields `seconds` and `nanos`.
fn nanoseconds(message: &StructValue<'_>) -> Result<i128, EvalError> {
    let part = |name: &str| match message.fields.get(name) {
        Some(CelValue::Int(number)) => *number,
        _ => 0,
    };

    let seconds = i128::from(part("seconds"));
    let nanos = i128::from(int32(part("nanos"))?);
    Ok(seconds * i128::from(NANOSECONDS) + nanos)
}

fn int32(number: i64) -> Result<i64, EvalError> {
    match i32::try_from(number) {
        Ok(_) => Ok(number),
        Err(_) => Err(EvalError::new("integer overflow")),
    }
}

/// A copy of a JSON value as `google.protobuf.Value` has it: every number is a double.
fn json_value<'a>(tree: &Tree) -> CelValue<'a> {
    match tree {
        Tree::Null => CelValue::Null,
        Tree::Bool(value) => CelValue::Bool(*value),
        Tree::Number(number) => match number.as_i64() {
            Some(integer) if integer.unsigned_abs() > JSON_INTEGER_MAX => CelValue::text(integer.to_string()),
            _ => CelValue::Double(number.as_f64().unwrap_or(f64::NAN)),
        },
        Tree::String(text) => CelValue::text(text.as_str()),
        Tree::Array(items) => CelValue::List(items.iter().map(json_value).collect::<Vec<_>>().into()),
        Tree::Object(fields) => {
            let entries = fields.iter().map(|(name, value)| {
                let key = CelMapKey::new(CelValue::text(name.as_str())).expect("a text is a key");
                (key, json_value(value))
            });

            CelValue::Map(MapValue::Shared(Arc::new(entries.collect())))
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{CelEnvironment, Variables, limits};

    /// The result of an expression, or its error. `P.` stands for the package.
    fn outcome(source: &str) -> String {
        let program = match CelEnvironment::new().compile(&source.replace("P.", "google.protobuf.")) {
            Ok(program) => program,
            Err(error) => return error.to_string(),
        };

        match program.evaluate(&Variables::new(), limits::EXPRESSION).result {
            Ok(value) => value.to_string(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_message_of_protobuf_becomes_an_ordinary_value() {
        for source in [
            "P.Timestamp{seconds: 86400, nanos: 5} == timestamp('1970-01-02T00:00:00.000000005Z')",
            ".P.Timestamp{}.getFullYear() == 1970",
            "P.Duration{seconds: 90, ?nanos: optional.none()} == duration('1m30s')",
            "P.BoolValue{value: true} && !P.BoolValue{}",
            "P.Int32Value{value: 2} + 1 == 3 && P.Int64Value{} != null",
            "P.UInt64Value{value: 2u} == 2u && P.StringValue{} == '' && P.BytesValue{value: b'a'} == b'a'",
            "P.FloatValue{value: 0.1} != 0.1 && P.DoubleValue{value: 0.1} == 0.1",
            "P.Value{} == null && P.Value{null_value: P.NullValue.NULL_VALUE} == null",
            "P.Value{string_value: 'a'} == 'a' && P.Value{list_value: ['a']} == ['a']",
            "type(P.Struct{fields: {'a': [1]}}.a[0]) == double && P.Struct{}.size() == 0",
            "P.ListValue{values: [b'a']} == ['YQ==']",
            "P.Empty{} == P.Empty{}",
        ] {
            assert_eq!(outcome(source), "true", "{source}");
        }
    }

    #[test]
    fn a_message_needs_its_own_fields_in_their_ranges() {
        for (source, error) in [
            ("P.Duration{hours: 1}", "undefined field 'hours'"),
            (
                "P.Duration{seconds: 'a'}",
                "expected type of field 'seconds' is 'int'",
            ),
            ("P.Duration{seconds: dyn('a')}", "field type conversion error"),
            ("P.Duration{nanos: 3000000000}", "integer overflow"),
            ("P.Int32Value{value: 3000000000}", "integer overflow"),
            ("P.UInt32Value{value: 5000000000u}", "unsigned integer overflow"),
            ("P.Timestamp{seconds: 9000000000000}", "timestamp overflow"),
            ("P.Any{}", "undeclared reference"),
        ] {
            let outcome = outcome(source);
            assert!(outcome.contains(error), "{source}: {outcome}");
        }
    }
}
