//! The errors of compiling a pattern.

use crate::compilation::CompileBudgetExhausted;

/// Why a source cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The source is malformed.
    #[error("{0}")]
    Syntax(String),
    /// The compiled pattern exceeds its limit.
    #[error("expression is too large")]
    TooLarge,
    /// The patterns of the object exceed their limit.
    #[error(transparent)]
    Exhausted(#[from] CompileBudgetExhausted),
}
