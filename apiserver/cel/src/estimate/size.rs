//! Estimated sizes of values.

use crate::types::CelType;

/// The fewest and the most characters, elements or entries of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SizeEstimate {
    pub(super) min: u64,
    pub(super) max: u64,
}

impl SizeEstimate {
    pub(super) const UNKNOWN: Self = Self {
        min: 0,
        max: u64::MAX,
    };

    pub(super) fn fixed(size: u64) -> Self {
        Self { min: size, max: size }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            min: self.min.saturating_add(other.min),
            max: self.max.saturating_add(other.max),
        }
    }

    pub(super) fn times(self, other: Self) -> Self {
        Self {
            min: self.min.saturating_mul(other.min),
            max: self.max.saturating_mul(other.max),
        }
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self {
            min: self.min.min(other.min),
            max: self.max.max(other.max),
        }
    }

    /// The highest cost of reading the value.
    pub(super) fn cost(self, factor: f64) -> u64 {
        scaled(self.max, factor)
    }
}

/// Multiplies and rounds up. Results that do not fit are the largest number.
pub(super) fn scaled(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

/// The sizes of the elements of a list, or of the keys and values of a map.
#[derive(Debug, Clone, Copy)]
pub(super) struct ElementSizes {
    pub(super) is_list: bool,
    pub(super) key: SizeEstimate,
    pub(super) value: SizeEstimate,
}

impl ElementSizes {
    pub(super) fn union(self, other: Self) -> Self {
        Self {
            is_list: self.is_list,
            key: self.key.union(other.key),
            value: self.value.union(other.value),
        }
    }
}

/// An argument of a function, as far as the estimation knows it.
#[derive(Debug, Clone)]
pub(super) struct OperandEstimate {
    /// The path in the schema, beginning with the variable.
    pub(super) path: Vec<String>,
    pub(super) of: CelType,
    pub(super) size: Option<SizeEstimate>,
    /// The value, if it is a literal integer.
    pub(super) integer: Option<i64>,
}

/// The cost of a call without its arguments, and the size of its result.
#[derive(Debug, Clone, Copy)]
pub(super) struct CallEstimate {
    pub(super) cost: u64,
    pub(super) size: Option<SizeEstimate>,
}

impl CallEstimate {
    pub(super) fn of(cost: u64) -> Self {
        Self { cost, size: None }
    }

    pub(super) fn sized(cost: u64, size: SizeEstimate) -> Self {
        Self {
            cost,
            size: Some(size),
        }
    }
}
