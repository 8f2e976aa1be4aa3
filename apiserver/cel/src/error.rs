//! Errors of an evaluation.

use std::borrow::Cow;
use std::fmt;

/// Why an evaluation has no result. The texts are upstream's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EvalError {
    message: Cow<'static, str>,
    kind: EvalErrorKind,
}

/// The causes that the evaluation and its callers tell apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EvalErrorKind {
    NoOverload,
    CostExceeded,
    TooLarge,
    Other,
}

impl EvalError {
    pub(crate) const NO_OVERLOAD: Self = Self::fixed(EvalErrorKind::NoOverload, "no such overload");

    pub(crate) const COST: Self = Self::fixed(
        EvalErrorKind::CostExceeded,
        "operation cancelled: actual cost limit exceeded",
    );

    /// Some functions create large values at a low cost.
    pub(crate) const MEMORY: Self = Self::fixed(
        EvalErrorKind::TooLarge,
        "operation cancelled: the expression creates values that are too large",
    );

    /// Creates an error. Functions that the caller provides, see [`crate::Fields`], fail with it.
    pub fn new(message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            message: message.into(),
            kind: EvalErrorKind::Other,
        }
    }

    pub(crate) const fn new_const(message: &'static str) -> Self {
        Self::fixed(EvalErrorKind::Other, message)
    }

    const fn fixed(kind: EvalErrorKind, message: &'static str) -> Self {
        Self {
            message: Cow::Borrowed(message),
            kind,
        }
    }

    /// Like [`Self::NO_OVERLOAD`], with the call in the message.
    pub(crate) fn no_overload(call: impl fmt::Display) -> Self {
        Self {
            message: format!("no such overload: {call}").into(),
            kind: EvalErrorKind::NoOverload,
        }
    }

    /// Whether a function or operator has no overload for the types of its arguments.
    pub fn is_no_overload(&self) -> bool {
        self.kind == EvalErrorKind::NoOverload
    }

    /// Whether the evaluation exceeded its cost limit.
    pub fn is_cost_exceeded(&self) -> bool {
        self.kind == EvalErrorKind::CostExceeded
    }

    /// Whether the evaluation must end. Other errors can be irrelevant: `failed || true` is true.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self.kind, EvalErrorKind::CostExceeded | EvalErrorKind::TooLarge)
    }
}

impl From<values::budget::TreeLimitError> for EvalError {
    fn from(excess: values::budget::TreeLimitError) -> Self {
        Self {
            message: format!("operation cancelled: the value has {excess}").into(),
            kind: EvalErrorKind::TooLarge,
        }
    }
}
