//! Errors of an evaluation.

use std::borrow::Cow;

/// Why an evaluation has no result. The texts are upstream's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    message: Cow<'static, str>,
    /// Whether the evaluation must end. Other errors can be irrelevant: `failed || true` is true.
    is_final: bool,
}

impl Error {
    pub(crate) const NO_OVERLOAD: Self = Self::new_const("no such overload");
    pub(crate) const COST: Self =
        Self { message: Cow::Borrowed("operation cancelled: actual cost limit exceeded"), is_final: true };
    /// Some functions create large values at a low cost.
    pub(crate) const MEMORY: Self = Self {
        message: Cow::Borrowed("operation cancelled: the expression creates values that are too large"),
        is_final: true,
    };

    /// Creates an error. Functions that the caller provides, see [`crate::Fields`], fail with it.
    pub fn new(message: impl Into<Cow<'static, str>>) -> Self {
        Self { message: message.into(), is_final: false }
    }

    pub(crate) const fn new_const(message: &'static str) -> Self {
        Self { message: Cow::Borrowed(message), is_final: false }
    }

    /// Whether the evaluation exceeded its cost limit.
    pub fn is_cost_exceeded(&self) -> bool {
        *self == Self::COST
    }

    pub(crate) fn is_final(&self) -> bool {
        self.is_final
    }
}

impl From<values::budget::Excess> for Error {
    fn from(excess: values::budget::Excess) -> Self {
        Self { message: format!("operation cancelled: the value has {excess}").into(), is_final: true }
    }
}
