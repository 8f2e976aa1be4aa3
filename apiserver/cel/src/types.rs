//! The static types of expressions. The fields of an object type are described in [`schema`].
//!
//! Upstream: `github.com/google/cel-go/common/types`.

pub(crate) mod schema;

use std::fmt;
use std::sync::Arc;

use schema::ObjectDecl;

/// The type of an expression. Parameterized types share their parameters, so that copies are cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CelType {
    /// Any type; the evaluation checks the values.
    Dyn,
    /// The type of an expression that contains an error. It is compatible with all types.
    Error,
    /// The type of `null`.
    Null,
    /// `true` and `false`.
    Bool,
    /// Signed integers with 64 bits.
    Int,
    /// Unsigned integers with 64 bits.
    Uint,
    /// Floating-point numbers.
    Double,
    /// Text.
    String,
    /// Byte sequences.
    Bytes,
    /// Points in time.
    Timestamp,
    /// Signed lengths of time.
    Duration,
    /// Lists with the type of their elements.
    List(Arc<CelType>),
    /// Maps with the types of their keys and values.
    Map(Arc<(CelType, CelType)>),
    /// A value that may be absent.
    Optional(Arc<CelType>),
    /// The type of a type.
    Type(Option<Arc<CelType>>),
    /// A type of the Kubernetes libraries, such as `kubernetes.URL`.
    Named(&'static str),
    /// An object with declared fields.
    Object(Arc<ObjectDecl>),
    /// An object of a mutation, which has any field: `Object` or `Object.spec`, and `JSONPatch`.
    Open(Arc<str>),
    /// A type parameter of a function, or a type that is not known yet.
    Parameter(u32),
}

/// Types of the Kubernetes libraries that are opaque; all others behave as messages in upstream.
const OPAQUE: [&str; 2] = ["net.IP", "net.CIDR"];

impl CelType {
    /// A list with elements of a type.
    pub fn list(item: Self) -> Self {
        Self::List(Arc::new(item))
    }

    /// A map.
    pub fn map(key: Self, value: Self) -> Self {
        Self::Map(Arc::new((key, value)))
    }

    /// An optional value.
    pub fn optional(value: Self) -> Self {
        Self::Optional(Arc::new(value))
    }

    /// An object with fields, for example the variables of a policy. [`crate::Fields`] provides their values.
    pub fn object(name: impl Into<String>, fields: impl IntoIterator<Item = (String, Self)>) -> Self {
        Self::Object(Arc::new(ObjectDecl::new(name.into(), fields)))
    }

    /// The type of a variable of a policy whose expression has this type. As in upstream, objects and the types of the
    /// Kubernetes libraries can have any fields.
    pub(crate) fn composed(&self) -> Self {
        match self {
            Self::Bool
            | Self::Bytes
            | Self::Double
            | Self::Duration
            | Self::Int
            | Self::Null
            | Self::String
            | Self::Timestamp
            | Self::Uint => self.clone(),
            Self::List(item) => Self::list(item.composed()),
            Self::Map(entry) => Self::map(entry.0.composed(), entry.1.composed()),
            _ => Self::Dyn,
        }
    }

    pub(crate) fn of_type(of: Self) -> Self {
        Self::Type(Some(Arc::new(of)))
    }

    pub(crate) fn is_any(&self) -> bool {
        matches!(self, Self::Dyn | Self::Error)
    }

    /// Whether upstream's checker lets `null` stand for a value of this type.
    pub(crate) fn is_nullable(&self) -> bool {
        matches!(
            self,
            Self::Null
                | Self::Timestamp
                | Self::Duration
                | Self::Optional(_)
                | Self::Named(_)
                | Self::Object(_)
                | Self::Open(_)
        )
    }

    pub(crate) fn is_opaque(&self) -> bool {
        matches!(self, Self::Named(name) if OPAQUE.contains(name))
    }

    /// Whether a value of this type has a constant size.
    pub(crate) fn is_scalar(&self) -> bool {
        match self {
            Self::Optional(of) => of.is_scalar(),
            Self::Bool | Self::Int | Self::Uint | Self::Double | Self::Timestamp | Self::Duration => true,
            _ => false,
        }
    }

    /// Returns the type of the elements or keys, which is the first parameter.
    pub(crate) fn first_parameter(&self) -> Option<&Self> {
        match self {
            Self::List(item) | Self::Optional(item) => Some(item),
            Self::Map(entry) => Some(&entry.0),
            Self::Type(of) => of.as_deref(),
            _ => None,
        }
    }

    /// The name of the type without parameters, as error messages of the evaluation contain it.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::List(_) => "list".to_owned(),
            Self::Map(_) => "map".to_owned(),
            Self::Optional(_) => "optional_type".to_owned(),
            Self::Type(_) => "type".to_owned(),
            other => other.to_string(),
        }
    }

    /// The type as messages of the type checker contain it.
    pub(crate) fn label(&self) -> TypeDisplay<'_> {
        TypeDisplay(self)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, label: bool) -> fmt::Result {
        let shown = |of: &Self| {
            if label {
                of.label().to_string()
            } else {
                of.to_string()
            }
        };

        let fixed = match self {
            Self::List(item) => return write!(f, "list({})", shown(item)),
            Self::Map(entry) => return write!(f, "map({}, {})", shown(&entry.0), shown(&entry.1)),
            Self::Optional(of) => return write!(f, "optional_type({})", shown(of)),
            Self::Type(Some(of)) => return write!(f, "type({})", shown(of)),
            Self::Object(object) => return f.write_str(object.name()),
            Self::Open(name) => return f.write_str(name),
            Self::Parameter(number) => return write!(f, "_var{number}"),
            Self::Type(None) => "type",
            Self::Dyn => "dyn",
            Self::Error => "!error!",
            Self::Null if label => "null",
            Self::Null => "null_type",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Double => "double",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Timestamp if label => "timestamp",
            Self::Timestamp => "google.protobuf.Timestamp",
            Self::Duration if label => "duration",
            Self::Duration => "google.protobuf.Duration",
            Self::Named(name) => name,
        };

        f.write_str(fixed)
    }
}

impl fmt::Display for CelType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, false)
    }
}

/// Prints a type as the messages of the type checker do.
pub(crate) struct TypeDisplay<'a>(&'a CelType);

impl fmt::Display for TypeDisplay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.write(f, true)
    }
}
