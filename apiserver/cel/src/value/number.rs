//! Comparison and printing of numbers.

use std::cmp::Ordering;

use super::CelValue;

const TWO_TO_63: f64 = 9_223_372_036_854_775_808.0;
const TWO_TO_64: f64 = 18_446_744_073_709_551_616.0;

/// Compares numbers by value. Returns `None` if one is not a number. As in upstream, an integer that is compared with a double
/// is rounded to one.
pub(super) fn compare(left: &CelValue<'_>, right: &CelValue<'_>) -> Option<Ordering> {
    match (left, right) {
        (CelValue::Int(left), CelValue::Int(right)) => Some(left.cmp(right)),
        (CelValue::Uint(left), CelValue::Uint(right)) => Some(left.cmp(right)),
        (CelValue::Double(left), CelValue::Double(right)) => left.partial_cmp(right),
        (CelValue::Int(left), CelValue::Uint(right)) => Some(i128::from(*left).cmp(&(*right).into())),
        (CelValue::Double(left), CelValue::Int(right)) if left.abs() < TWO_TO_63 => {
            left.partial_cmp(&(*right as f64))
        }
        (CelValue::Double(left), CelValue::Int(right)) if left.abs() == TWO_TO_63 => {
            left.partial_cmp(&(*right as f64))
        }
        (CelValue::Double(left), CelValue::Uint(right)) if (0.0..=TWO_TO_64).contains(left) => {
            left.partial_cmp(&(*right as f64))
        }
        // The double is out of the range of the integer.
        (CelValue::Double(left), _) => left.partial_cmp(&0.0),
        _ => compare(right, left).map(Ordering::reverse),
    }
}

/// Prints a double with the fewest digits, as Go's `%g` does.
pub(crate) fn shortest(number: f64) -> String {
    if number.is_nan() {
        return "NaN".to_owned();
    }

    if number.is_infinite() {
        return if number > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }

    let text = format!("{number:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();

    if number != 0.0 && !(-4..6).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{digits}e{sign}{:02}", exponent.abs());
    }

    format!("{number}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_the_fewest_digits() {
        for (number, expected) in [
            (3.0, "3"),
            (3.25, "3.25"),
            (1e21, "1e+21"),
            (1e-9, "1e-09"),
            (0.0001, "0.0001"),
            (100_000.0, "100000"),
            (1_000_000.0, "1e+06"),
            (123_456_789.0, "1.23456789e+08"),
            (-0.0, "-0"),
            (f64::NEG_INFINITY, "-Inf"),
        ] {
            assert_eq!(shortest(number), expected);
        }
    }

    #[test]
    fn compares_numbers_of_different_types() {
        use Ordering::{Equal, Greater, Less};

        for (left, right, expected) in [
            (CelValue::Int(-1), CelValue::Uint(1), Some(Less)),
            (CelValue::Uint(u64::MAX), CelValue::Int(i64::MAX), Some(Greater)),
            (CelValue::Int(i64::MAX), CelValue::Double(TWO_TO_63), Some(Equal)),
            (CelValue::Double(1e30), CelValue::Int(i64::MAX), Some(Greater)),
            (CelValue::Double(-0.5), CelValue::Uint(0), Some(Less)),
            (CelValue::Double(f64::NAN), CelValue::Int(0), None),
        ] {
            assert_eq!(compare(&left, &right), expected, "{left} {right}");
        }
    }
}
