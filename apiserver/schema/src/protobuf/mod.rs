//! Conversion between protobuf and JSON trees for the built-in kinds, based on the table of field numbers.
//!
//! Clients written in typed languages use protobuf, whereas the server represents objects as trees. The table contains
//! the JSON names of the fields. The module `scalar` implements the types whose JSON is not an object with their fields
//! (times, quantities, int-or-string, raw JSON).
//!
//! There is no validation here. Unknown field numbers are ignored, as in upstream, and callers pass decoded trees to
//! [`crate::decode::conform`] like those of a JSON body. [`ordinary`] does both in one pass.
//!
//! Upstream: `k8s.io/apimachinery/pkg/runtime/serializer/protobuf`.

mod decode;
mod encode;
mod envelope;
mod message;
mod one_pass;
mod scalar;
mod text;
mod unknown;
pub(crate) mod wire;

pub use decode::{decode, decode_in};
pub use encode::{ProtobufEncoder, encode};
pub use envelope::{MAGIC, ProtobufEnvelope, unwrap, wrap, wrap_parts};
pub use one_pass::ordinary;
pub use unknown::unknown_fields;
pub use wire::renumbered;

/// The reason why bytes cannot be decoded or encoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ProtobufError {
    /// The first four bytes of the envelope are missing.
    #[error("provided data does not appear to be a protobuf message, expected prefix {MAGIC:?}")]
    NoMagic,
    /// The bytes end inside of a field.
    #[error("unexpected EOF")]
    Truncated,
    /// A length, a tag or a number is not valid.
    #[error("proto: illegal wire format in {message}")]
    Malformed {
        /// The name of the message.
        message: &'static str,
    },
    /// A string is not UTF-8.
    #[error("proto: {message}.{field} contains invalid UTF-8")]
    NotText {
        /// The name of the message.
        message: &'static str,
        /// The name of the field.
        field: &'static str,
    },
    /// The messages are nested more deeply than in any object.
    #[error("proto: message nested too deeply")]
    TooDeep,
    /// The decoded object exceeds a limit.
    #[error("proto: the message has {0}")]
    TooLarge(#[from] crate::budget::TreeLimitError),
    /// The table has no such message.
    #[error("no kind {0:?} is registered for protobuf")]
    UnknownMessage(String),
}

#[cfg(test)]
mod tests;
