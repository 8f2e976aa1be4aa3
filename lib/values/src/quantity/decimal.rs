//! Decimal numbers: a mantissa times a power of ten.

use std::cmp::Ordering;

/// `mantissa * 10^scale`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Decimal {
    pub(super) mantissa: i128,
    pub(super) scale: i32,
}

/// The largest exponent of ten that fits into an `i128`.
const POWER_MAX: u32 = 38;

impl Decimal {
    pub(super) const ZERO: Self = Self {
        mantissa: 0,
        scale: 0,
    };

    pub(super) const fn new(mantissa: i128, scale: i32) -> Self {
        Self { mantissa, scale }
    }

    /// Returns the number in units of 10^`scale`, or `None` if it overflows or is not a whole number of units.
    fn exactly(&self, scale: i32) -> Option<i128> {
        let shift = u32::try_from(self.scale.checked_sub(scale)?).ok()?;

        if self.mantissa == 0 || shift == 0 {
            return Some(self.mantissa);
        }

        self.mantissa.checked_mul(power(shift)?)
    }

    pub(super) fn cmp(&self, other: &Self) -> Ordering {
        let signs = self.mantissa.signum().cmp(&other.mantissa.signum());

        if signs != Ordering::Equal || self.mantissa == 0 {
            return signs;
        }

        let scale = self.scale.min(other.scale);

        match (self.exactly(scale), other.exactly(scale)) {
            (Some(a), Some(b)) => a.cmp(&b),
            // The number that needs more than 38 digits at the common scale is farther from zero.
            (None, _) if self.mantissa > 0 => Ordering::Greater,
            (None, _) => Ordering::Less,
            (_, None) if self.mantissa > 0 => Ordering::Less,
            (_, None) => Ordering::Greater,
        }
    }

    /// Adds two numbers. The sum saturates at the limits of an `i128`.
    pub(super) fn plus(&self, other: &Self) -> Self {
        if self.mantissa == 0 {
            return *other;
        }

        if other.mantissa == 0 {
            return *self;
        }

        let scale = self.scale.min(other.scale);

        let saturated = |decimal: &Self| {
            decimal.exactly(scale).unwrap_or(if decimal.mantissa < 0 {
                i128::MIN
            } else {
                i128::MAX
            })
        };

        Self {
            mantissa: saturated(self).saturating_add(saturated(other)),
            scale,
        }
    }

    /// Rounds away from zero to units of 10^`scale`. Also returns whether the result is exact.
    pub(super) fn rounded_up(&self, scale: i32) -> (Self, bool) {
        if self.scale >= scale {
            return (*self, true);
        }

        let Some(divisor) = power(scale.abs_diff(self.scale)) else {
            return (
                Self {
                    mantissa: self.mantissa.signum(),
                    scale,
                },
                self.mantissa == 0,
            );
        };

        let rest = self.mantissa % divisor;
        let away = if rest == 0 { 0 } else { self.mantissa.signum() };

        (
            Self {
                mantissa: self.mantissa / divisor + away,
                scale,
            },
            rest == 0,
        )
    }

    /// Returns the number in units of 10^`scale`, rounded away from zero and limited to 64 bits.
    pub(super) fn in_units(&self, scale: i32) -> i64 {
        let cap = if self.mantissa < 0 { i64::MIN } else { i64::MAX };
        i64::try_from(self.in_wide_units(scale)).unwrap_or(cap)
    }

    /// Returns the number in units of 10^`scale`, rounded away from zero. The result saturates.
    pub(super) fn in_wide_units(&self, scale: i32) -> i128 {
        let cap = if self.mantissa < 0 { i128::MIN } else { i128::MAX };
        self.rounded_up(scale).0.exactly(scale).unwrap_or(cap)
    }

    /// Returns the mantissa and the exponent for the largest possible exponent that is a multiple of three.
    pub(super) fn in_thousands(&self) -> (i128, i32) {
        let mut mantissa = self.mantissa;
        let mut exponent = self.scale;

        while mantissa != 0 && mantissa % 10 == 0 {
            mantissa /= 10;
            exponent += 1;
        }

        while exponent % 3 != 0 {
            mantissa = mantissa.saturating_mul(10);
            exponent -= 1;
        }

        (mantissa, exponent)
    }
}

fn power(exponent: u32) -> Option<i128> {
    (exponent <= POWER_MAX).then(|| 10_i128.pow(exponent))
}
