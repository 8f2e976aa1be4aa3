//! Values that expressions work with. They borrow from the JSON values and from the program.
//!
//! Upstream: `github.com/google/cel-go/common/types`, `k8s.io/apiserver/pkg/cel/common`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use json_tree::Value as Tree;
use values::cidr::IpNet;

use crate::error::EvalError;
use crate::reading;
use crate::types::schema::{DeclShape, DeclType};

mod access;
mod convert;
mod format;
mod list;
mod map;
mod number;
mod semver;
mod text;
mod time;
mod url;

pub(crate) use access::AuthzStage;
pub use access::{AuthzCheck, AuthzDecision, AuthzValue, CelAuthorizer};
pub use format::NamedFormat;
pub use list::ListValue;
pub use map::{CelMapKey, ComputedFields, MapValue};
pub(crate) use number::shortest;
pub use semver::Semver;
pub use text::StringValue;
pub use time::TimestampValue;
pub(crate) use time::{duration_text, parse_duration};
pub use url::UrlValue;

/// A value. Copies are cheap: large contents are shared or borrowed.
#[derive(Debug, Clone)]
pub enum CelValue<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A floating-point number.
    Double(f64),
    /// A text.
    String(StringValue<'a>),
    /// A byte sequence.
    Bytes(Arc<[u8]>),
    /// A point in time.
    Timestamp(TimestampValue),
    /// A length of time in nanoseconds.
    Duration(i64),
    /// A list.
    List(ListValue<'a>),
    /// A map or an object.
    Map(MapValue<'a>),
    /// The name of a type.
    Type(Cow<'static, str>),
    /// A value that may be absent.
    Optional(Option<Arc<CelValue<'a>>>),
    /// A resource quantity.
    Quantity(Arc<values::quantity::Quantity>),
    /// An IP address.
    Ip(IpAddr),
    /// An address range.
    Cidr(IpNet),
    /// A URL.
    Url(Arc<UrlValue>),
    /// A semantic version.
    Semver(Arc<Semver>),
    /// A named format of texts.
    Format(&'static NamedFormat),
    /// An object that the expression constructed: `JSONPatch` or `Object`.
    Struct(Arc<StructValue<'a>>),
    /// The authorizer, a check that is being described, or its decision.
    Access(Arc<AuthzValue<'a>>),
}

/// An object that an expression of a mutating policy constructed.
#[derive(Debug)]
pub struct StructValue<'a> {
    /// `JSONPatch`, `Object`, or `Object.` and the path of a field.
    pub name: Arc<str>,
    /// The fields in the order of their names.
    pub fields: std::collections::BTreeMap<Arc<str>, CelValue<'a>>,
}

impl<'a> CelValue<'a> {
    /// Reads a JSON value without a schema: objects are maps, and whole numbers are integers.
    pub fn json(tree: &'a Tree) -> Self {
        match tree {
            Tree::Null => CelValue::Null,
            Tree::Bool(value) => CelValue::Bool(*value),
            Tree::Number(number) => match number.as_i64() {
                Some(number) => CelValue::Int(number),
                None => CelValue::Double(number.as_f64().unwrap_or(f64::NAN)),
            },
            Tree::String(text) => CelValue::String(StringValue::Borrowed(text)),
            Tree::Array(items) => CelValue::List(ListValue::json(items, None)),
            Tree::Object(fields) => CelValue::Map(MapValue::Json(fields)),
        }
    }

    /// Reads a JSON value as its schema says. Fails if the value does not match the schema.
    pub fn typed(tree: &'a Tree, schema: &'a DeclType) -> Result<Self, EvalError> {
        if tree.is_null() {
            return if schema.nullable {
                Ok(CelValue::Null)
            } else {
                Err(EvalError::new(
                    "invalid data, got null for schema with nullable=false",
                ))
            };
        }

        let value = match (&schema.shape, tree) {
            (DeclShape::Any, _) => Some(CelValue::json(tree)),
            (DeclShape::IntOrString | DeclShape::String, Tree::String(text)) => {
                Some(CelValue::String(StringValue::Borrowed(text)))
            }
            (DeclShape::Int | DeclShape::IntOrString, Tree::Number(number)) => {
                number.as_i64().map(CelValue::Int)
            }
            (DeclShape::Double, Tree::Number(number)) => number.as_f64().map(CelValue::Double),
            (DeclShape::Bool, Tree::Bool(value)) => Some(CelValue::Bool(*value)),
            (DeclShape::Bytes, Tree::String(text)) => STANDARD
                .decode(text)
                .ok()
                .map(|bytes| CelValue::Bytes(Arc::from(bytes))),
            (DeclShape::Duration, Tree::String(text)) => parse_duration(text).map(CelValue::Duration),
            (DeclShape::Date, Tree::String(text)) => {
                TimestampValue::parse_date(text).map(CelValue::Timestamp)
            }
            (DeclShape::DateTime, Tree::String(text)) => TimestampValue::parse(text)
                .and_then(Result::ok)
                .map(CelValue::Timestamp),
            (DeclShape::List(item, kind), Tree::Array(items)) => {
                Some(CelValue::List(ListValue::json(items, Some((item, kind)))))
            }
            (DeclShape::Map(_) | DeclShape::Object(_), Tree::Object(fields)) => {
                Some(CelValue::Map(map::typed(fields, schema)))
            }
            _ => None,
        };

        value.ok_or_else(|| {
            EvalError::new(format!(
                "invalid data, expected a value of type {}",
                schema.of.name()
            ))
        })
    }

    /// Wraps a value that may be absent.
    pub fn optional(value: Option<Self>) -> Self {
        Self::Optional(value.map(Arc::new))
    }

    /// A text that the expression created.
    pub(crate) fn text(text: impl Into<Arc<str>>) -> Self {
        Self::String(StringValue::Shared(text.into()))
    }

    /// Returns the text, if the value is one.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    /// The name of the value's type.
    pub fn type_name(&self) -> &str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Type(_) => "type",
            Self::Optional(_) => "optional_type",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Ip(_) => "net.IP",
            Self::Cidr(_) => "net.CIDR",
            Self::Url(_) => "kubernetes.URL",
            Self::Semver(_) => "kubernetes.Semver",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Struct(object) => &object.name,
            Self::Access(access) => access.type_name(),
        }
    }

    /// The size that costs are calculated with.
    pub(crate) fn size(&self) -> u64 {
        match self {
            Self::String(text) => text.chars().count() as u64,
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::List(list) => list.len() as u64,
            Self::Map(map) => map.len() as u64,
            Self::Ip(IpAddr::V4(_)) => 4,
            Self::Ip(IpAddr::V6(_)) => 16,
            Self::Cidr(cidr) => u64::from(cidr.prefix_len().div_ceil(8)),
            _ => 1,
        }
    }

    /// The cost of reading the whole value.
    pub(crate) fn traversal_cost(&self) -> u64 {
        if reading::values(1).is_err() {
            return 0;
        }

        match self {
            Self::String(text) => text.len() as u64 / 10,
            Self::Bytes(bytes) => bytes.len() as u64 / 10,
            Self::List(list) => list
                .iter()
                .map(|item| item.map_or(1, |item| item.traversal_cost()))
                .sum(),
            Self::Map(map) => map
                .entries()
                .map(|(key, value)| key.traversal_cost() + value.map_or(1, |value| value.traversal_cost()))
                .sum(),
            _ => 1,
        }
    }

    /// Whether the value is the empty one of its type.
    pub(crate) fn is_zero(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Bool(value) => !value,
            Self::Int(value) | Self::Duration(value) => *value == 0,
            Self::Uint(value) => *value == 0,
            Self::Double(value) => *value == 0.0,
            Self::String(text) => text.is_empty(),
            Self::Bytes(bytes) => bytes.is_empty(),
            Self::Timestamp(time) => time.is_first(),
            Self::List(list) => list.len() == 0,
            Self::Map(map) => map.len() == 0,
            Self::Struct(object) => object.fields.is_empty(),
            _ => false,
        }
    }

    /// Compares two values for equality. Numbers of different types are equal if their values are.
    pub fn equals(&self, other: &Self) -> Result<bool, EvalError> {
        reading::values(1)?;

        if matches!(self, Self::Null) || matches!(other, Self::Null) {
            return Ok(matches!((self, other), (Self::Null, Self::Null)));
        }

        Ok(match (self, other) {
            (
                Self::Int(_) | Self::Uint(_) | Self::Double(_),
                Self::Int(_) | Self::Uint(_) | Self::Double(_),
            ) => number::compare(self, other) == Some(Ordering::Equal),
            (Self::Bool(left), Self::Bool(right)) => left == right,
            (Self::String(left), Self::String(right)) => {
                reading::text(left.len().min(right.len()))?;
                **left == **right
            }
            (Self::Bytes(left), Self::Bytes(right)) => {
                reading::text(left.len().min(right.len()))?;
                left == right
            }
            (Self::Timestamp(left), Self::Timestamp(right)) => left == right,
            (Self::Duration(left), Self::Duration(right)) => left == right,
            (Self::Type(left), Self::Type(right)) => left == right,
            (Self::List(left), Self::List(right)) => return left.equals(right),
            (Self::Map(left), Self::Map(right)) => return left.equals(right),
            (Self::Optional(Some(left)), Self::Optional(Some(right))) => return left.equals(right),
            (Self::Optional(None), Self::Optional(None)) => true,
            (Self::Struct(left), Self::Struct(right)) => return left.equals(right),
            _ => return self.equals_of_library(other),
        })
    }

    /// Compares values of the Kubernetes libraries. Another type at the right is an error, as upstream has it.
    fn equals_of_library(&self, other: &Self) -> Result<bool, EvalError> {
        Ok(match (self, other) {
            (Self::Quantity(left), Self::Quantity(right)) => left == right,
            (Self::Ip(left), Self::Ip(right)) => left == right,
            (Self::Cidr(left), Self::Cidr(right)) => left == right,
            (Self::Url(left), Self::Url(right)) => left.to_string() == right.to_string(),
            (Self::Semver(left), Self::Semver(right)) => left.cmp(right) == Ordering::Equal,
            (Self::Format(left), Self::Format(right)) => left.name == right.name,
            (
                Self::Quantity(_)
                | Self::Ip(_)
                | Self::Cidr(_)
                | Self::Url(_)
                | Self::Semver(_)
                | Self::Format(_)
                | Self::Access(_),
                _,
            ) => return Err(EvalError::NO_OVERLOAD),
            _ => false,
        })
    }

    /// Orders two values. Fails for types without an order and for different types, except numbers.
    pub(crate) fn order(&self, other: &Self) -> Result<Ordering, EvalError> {
        match (self, other) {
            (
                Self::Int(_) | Self::Uint(_) | Self::Double(_),
                Self::Int(_) | Self::Uint(_) | Self::Double(_),
            ) => number::compare(self, other).ok_or(EvalError::new("NaN values cannot be ordered")),
            (Self::Bool(left), Self::Bool(right)) => Ok(left.cmp(right)),
            (Self::String(left), Self::String(right)) => Ok(left.as_bytes().cmp(right.as_bytes())),
            (Self::Bytes(left), Self::Bytes(right)) => Ok(left.cmp(right)),
            (Self::Timestamp(left), Self::Timestamp(right)) => Ok(left.cmp(right)),
            (Self::Duration(left), Self::Duration(right)) => Ok(left.cmp(right)),
            _ => Err(EvalError::NO_OVERLOAD),
        }
    }

    /// Whether values of this type have an order.
    pub(crate) fn has_order(&self) -> bool {
        matches!(
            self,
            Self::Bool(_)
                | Self::Int(_)
                | Self::Uint(_)
                | Self::Double(_)
                | Self::String(_)
                | Self::Bytes(_)
                | Self::Timestamp(_)
                | Self::Duration(_)
        )
    }
}

impl StructValue<'_> {
    fn equals(&self, other: &Self) -> Result<bool, EvalError> {
        if self.name != other.name || self.fields.len() != other.fields.len() {
            return Ok(false);
        }

        for (name, value) in &self.fields {
            let Some(other) = other.fields.get(name) else {
                return Ok(false);
            };

            if !value.equals(other)? {
                return Ok(false);
            }
        }

        Ok(true)
    }
}

/// Prints values as error messages contain them.
impl fmt::Display for CelValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("0"),
            Self::Bool(value) => value.fmt(f),
            Self::Int(value) => value.fmt(f),
            Self::Uint(value) => value.fmt(f),
            Self::Double(value) => f.write_str(&number::shortest(*value)),
            Self::String(text) => f.write_str(text),
            Self::Type(name) => f.write_str(name),
            Self::Timestamp(time) => time.fmt(f),
            Self::Duration(nanoseconds) => f.write_str(&time::duration_text(*nanoseconds)),
            Self::Quantity(quantity) => quantity.fmt(f),
            Self::Ip(address) => address.fmt(f),
            Self::Cidr(range) => range.fmt(f),
            Self::Url(url) => url.fmt(f),
            Self::Semver(version) => version.fmt(f),
            other => f.write_str(other.type_name()),
        }
    }
}
