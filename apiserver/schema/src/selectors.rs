//! Label and field selectors: parsing with upstream's error messages, and matching.
//!
//! Selectors do not depend on the format of objects. Matching takes a function that returns the value for a name.
//!
//! Upstream: `k8s.io/apimachinery/pkg/labels`, `k8s.io/apimachinery/pkg/fields`.

pub mod fields;
pub mod labels;
mod lexer;
pub mod names;

/// The reason why a selector is malformed. The message is upstream's, as in the 400 response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SelectorError(pub String);
