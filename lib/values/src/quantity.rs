//! Resource quantities: numbers with a suffix, such as `500m`, `1.5Gi` or `1e3`.
//!
//! A quantity is a decimal number and the family of suffixes that it is printed with. If upstream regards the text as
//! canonical, it is kept (`1.500` stays `1.500`). Every other quantity is printed in canonical form: without a fraction, and
//! with the largest suffix that keeps the exact value. A number has at most 38 digits. Upstream calculates with more; here
//! parsing such a number fails.
//!
//! Upstream: `k8s.io/apimachinery/pkg/api/resource`.

use std::cmp::Ordering;
use std::fmt;

mod decimal;

use decimal::Decimal;

/// The family of suffixes that a quantity is printed with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuantityFormat {
    /// `1e3`.
    DecimalExponent,
    /// `n u m k M G T P E`.
    DecimalSi,
    /// `Ki Mi Gi Ti Pi Ei`.
    BinarySi,
}

/// A number and the family of its suffixes. Comparisons look only at the number: `1` equals `1000m`.
#[derive(Debug, Clone)]
pub struct Quantity {
    amount: Decimal,
    format: QuantityFormat,
    /// The text it was read from, if that text is canonical.
    text: Option<Box<str>>,
}

/// The reason why a text is not a quantity. The messages are upstream's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// The text is not a number with a suffix.
    #[error("quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'")]
    Format,
    /// The number cannot be read, or it has more than 38 digits.
    #[error("unable to parse numeric part of quantity")]
    Numeric,
    /// There is no such suffix.
    #[error("unable to parse quantity's suffix")]
    Suffix,
}

/// Number of digits that upstream's fast path reads. A longer number does not keep its text.
const DIGITS_MAX: i32 = 18;
/// The smallest unit is a billionth. Smaller amounts are rounded up.
const NANO: i32 = -9;

/// Reads a quantity as a number of thousandths, rounded away from zero. Returns `None` if the text is not a quantity.
pub fn millis(text: &str) -> Option<i128> {
    Some(Quantity::parse(text).ok()?.amount.in_wide_units(-3))
}

/// Reads a quantity as a whole number, rounded away from zero and limited to 64 bits. Returns `None` if the text is not a
/// quantity.
pub fn whole(text: &str) -> Option<i64> {
    Some(Quantity::parse(text).ok()?.value())
}

impl Quantity {
    /// Zero, with decimal suffixes.
    pub const ZERO: Self = Self {
        amount: Decimal::ZERO,
        format: QuantityFormat::DecimalSi,
        text: None,
    };

    /// Returns the quantity of a whole number.
    pub fn new(value: i64, format: QuantityFormat) -> Self {
        Self {
            amount: Decimal::new(value.into(), 0),
            format,
            text: None,
        }
    }

    /// Returns the quantity of a number of thousandths.
    pub fn new_milli(value: i64, format: QuantityFormat) -> Self {
        Self {
            amount: Decimal::new(value.into(), -3),
            format,
            text: None,
        }
    }

    /// Reads a quantity.
    pub fn parse(text: &str) -> Result<Self, QuantityError> {
        Self::parse_whole(text).map_or_else(|| Self::parse_any(text), Ok)
    }

    /// Reads the usual form: a whole number without a sign, and a suffix of letters. It need not keep its text, because that is
    /// either the canonical form or not canonical.
    fn parse_whole(text: &str) -> Option<Self> {
        let (digits, suffix) = split_digits(text);

        if !(1..=DIGITS_MAX as usize).contains(&digits.len()) || digits.starts_with('0') {
            return None;
        }

        let value = digits
            .bytes()
            .fold(0, |value, digit| value * 10 + i64::from(digit - b'0'));

        let (amount, format) = match letters(suffix)? {
            (_, bits, QuantityFormat::BinarySi) => (
                Decimal::new(value.checked_mul(1 << bits)?.into(), 0),
                QuantityFormat::BinarySi,
            ),
            (_, scale, format) => (Decimal::new(value.into(), scale), format),
        };

        Some(Self {
            amount,
            format,
            text: None,
        })
    }

    fn parse_any(text: &str) -> Result<Self, QuantityError> {
        if text.is_empty() {
            return Err(QuantityError::Format);
        }

        if text == "0" {
            return Ok(Self {
                amount: Decimal::ZERO,
                format: QuantityFormat::DecimalSi,
                text: Some("0".into()),
            });
        }

        let parts = QuantityParts::split(text)?;
        let (base, exponent, format) = interpret(parts.suffix)?;

        if let Some(quantity) = Self::fast(text, &parts, exponent, format) {
            return quantity;
        }

        Self::slow(&parts, base, exponent, format)
    }

    /// Reads a quantity from JSON, where it is a string or a number.
    pub fn from_tree(tree: &json_tree::Value) -> Result<Self, QuantityError> {
        match tree {
            json_tree::Value::String(text) => {
                Self::parse_whole(text).map_or_else(|| Self::parse_any(text.trim()), Ok)
            }
            other => Self::parse(&other.to_string()),
        }
    }

    /// Reads numbers of up to 18 digits, and returns `None` for those that [`Self::slow`] has to read. As in upstream, some
    /// texts read here count as canonical although there is a shorter one.
    fn fast(
        text: &str,
        parts: &QuantityParts<'_>,
        exponent: i32,
        format: QuantityFormat,
    ) -> Option<Result<Self, QuantityError>> {
        let whole = parts.whole.len() as i32;
        let fraction = parts.fraction.len() as i32;

        let (precision, scale, mantissa) = match format {
            QuantityFormat::BinarySi if exponent >= 0 && fraction == 0 => (
                15 - whole - (exponent as f32 * 3.0 / 10.0) as i32 - 1,
                0,
                1_i64.checked_shl(exponent as u32)?,
            ),
            QuantityFormat::BinarySi => return None,
            _ => (DIGITS_MAX - whole - fraction, exponent, 1),
        };

        let scale = scale - fraction;

        if precision < 0 || scale < NANO {
            return None;
        }

        let shifted = format!("{}{}", parts.whole, parts.fraction);

        let Ok(value) = shifted.parse::<i64>() else {
            return Some(Err(QuantityError::Numeric));
        };

        let result = value.checked_mul(mantissa)?;
        let result = if parts.negative { -result } else { result };

        let canonical = match format {
            QuantityFormat::BinarySi => exponent % 10 == 0 && value & 7 != 0,
            _ => scale % 3 == 0 && !shifted.ends_with("000") && !shifted.starts_with('0'),
        };

        Some(Ok(Self {
            amount: Decimal::new(result.into(), scale),
            format,
            text: canonical.then(|| text.into()),
        }))
    }

    fn slow(
        parts: &QuantityParts<'_>,
        base: i32,
        exponent: i32,
        mut format: QuantityFormat,
    ) -> Result<Self, QuantityError> {
        let digits = format!("{}{}", parts.whole, parts.fraction);
        let mantissa: i128 = digits.parse().map_err(|_| QuantityError::Numeric)?;
        let mut amount = Decimal::new(mantissa, -(parts.fraction.len() as i32));

        if base == 10 {
            amount = Decimal::new(amount.mantissa, amount.scale + exponent);
        } else {
            let factor = 1_i128
                .checked_shl(exponent as u32)
                .ok_or(QuantityError::Numeric)?;

            amount.mantissa = amount
                .mantissa
                .checked_mul(factor)
                .ok_or(QuantityError::Numeric)?;
        }

        // An amount below a billionth becomes a billionth, so that a small request does not turn into no request.
        amount = amount.rounded_up(NANO).0;

        if format == QuantityFormat::BinarySi {
            let most = Decimal::new(i64::MAX.into(), 0);

            if amount.cmp(&most) == Ordering::Greater {
                amount = most;
            }

            if amount.mantissa > 0 && amount.cmp(&Decimal::new(1, 0)) == Ordering::Less {
                format = QuantityFormat::DecimalSi;
            }
        }

        if parts.negative {
            amount.mantissa = -amount.mantissa;
        }

        Ok(Self {
            amount,
            format,
            text: None,
        })
    }

    /// Returns whether the number is zero.
    pub fn is_zero(&self) -> bool {
        self.amount.mantissa == 0
    }

    /// Returns -1 for a negative number, 0 for zero and 1 for a positive number.
    pub fn sign(&self) -> i32 {
        self.amount.mantissa.signum() as i32
    }

    /// Returns the number as a whole number, rounded away from zero and limited to 64 bits.
    pub fn value(&self) -> i64 {
        self.scaled_value(0)
    }

    /// Returns the number of thousandths, rounded away from zero and limited to 64 bits.
    pub fn milli_value(&self) -> i64 {
        self.scaled_value(-3)
    }

    /// Returns the number in units of 10^`scale`, rounded away from zero and limited to 64 bits.
    pub fn scaled_value(&self, scale: i32) -> i64 {
        self.amount.in_units(scale)
    }

    /// Returns the number as a double, which may be rounded.
    pub fn as_f64(&self) -> f64 {
        self.amount.mantissa as f64 * 10_f64.powi(self.amount.scale)
    }

    /// Returns the family of suffixes that the quantity is printed with.
    pub fn format(&self) -> QuantityFormat {
        self.format
    }

    /// Adds another quantity. The sum has this quantity's suffixes, or the other's if this one is zero.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        let format = if self.is_zero() { other.format } else { self.format };

        Self {
            amount: self.amount.plus(&other.amount),
            format,
            text: None,
        }
    }

    /// Multiplies by a whole number.
    #[must_use]
    pub fn times(&self, factor: i64) -> Self {
        let mantissa = self.amount.mantissa.saturating_mul(factor.into());

        Self {
            amount: Decimal::new(mantissa, self.amount.scale),
            format: self.format,
            text: None,
        }
    }

    fn write_canonical(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_zero() {
            return f.write_str("0");
        }

        if self.format == QuantityFormat::BinarySi {
            let small = self.amount.cmp(&Decimal::new(1024, 0)) == Ordering::Less
                && self.amount.cmp(&Decimal::new(-1024, 0)) == Ordering::Greater;

            let (rounded, exact) = self.amount.rounded_up(0);

            if !small && exact {
                return write_binary(rounded, f);
            }
        }

        let (mantissa, exponent) = self.amount.in_thousands();
        write!(f, "{mantissa}")?;

        match decimal_suffix(exponent) {
            Some(suffix) if exponent == 0 || self.format != QuantityFormat::DecimalExponent => {
                f.write_str(suffix)
            }
            // Above the largest suffix, upstream prints none, which turns `1000E` into `1`.
            _ => write!(f, "e{exponent}"),
        }
    }
}

fn write_binary(amount: Decimal, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    const SUFFIXES: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    let mut mantissa = amount.in_wide_units(0);
    let mut times = 0;

    while mantissa != 0 && mantissa % 1024 == 0 && times + 1 < SUFFIXES.len() {
        mantissa /= 1024;
        times += 1;
    }

    write!(f, "{mantissa}{}", SUFFIXES[times])
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.text {
            Some(text) => f.write_str(text),
            None => self.write_canonical(f),
        }
    }
}

impl std::str::FromStr for Quantity {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        Self::parse(text)
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Quantity {}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Self) -> Ordering {
        self.amount.cmp(&other.amount)
    }
}

/// The parts of a quantity's text.
struct QuantityParts<'a> {
    negative: bool,
    /// The digits before the decimal point without leading zeros, or `0` if there are no others.
    whole: &'a str,
    fraction: &'a str,
    suffix: &'a str,
}

impl<'a> QuantityParts<'a> {
    fn split(text: &'a str) -> Result<Self, QuantityError> {
        let negative = text.starts_with('-');
        let rest = text.strip_prefix(['-', '+']).unwrap_or(text);
        let rest = rest.trim_start_matches('0');
        let (whole, rest) = split_digits(rest);
        let whole = if whole.is_empty() { "0" } else { whole };

        let (fraction, suffix) = match rest.strip_prefix('.') {
            Some(rest) => split_digits(rest),
            None => ("", rest),
        };

        let tail = suffix.trim_start_matches(['e', 'E', 'i', 'n', 'u', 'm', 'k', 'K', 'M', 'G', 'T', 'P']);
        let tail = tail.strip_prefix(['-', '+']).unwrap_or(tail);

        if !tail.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(QuantityError::Format);
        }

        Ok(Self {
            negative,
            whole,
            fraction,
            suffix,
        })
    }
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// Returns the base, the exponent and the family of a suffix.
fn interpret(suffix: &str) -> Result<(i32, i32, QuantityFormat), QuantityError> {
    if let Some(known) = letters(suffix) {
        return Ok(known);
    }

    let exponent = suffix
        .strip_prefix(['e', 'E'])
        .and_then(|digits| digits.parse::<i64>().ok());

    match exponent.and_then(|exponent| i32::try_from(exponent).ok()) {
        Some(exponent) if exponent.abs() < 1_000_000 => Ok((10, exponent, QuantityFormat::DecimalExponent)),
        _ => Err(QuantityError::Suffix),
    }
}

/// The same for a suffix without digits.
fn letters(suffix: &str) -> Option<(i32, i32, QuantityFormat)> {
    let step = |letter: u8, letters: &[u8]| {
        letters
            .iter()
            .position(|own| *own == letter)
            .map(|at| at as i32 + 1)
    };

    match *suffix.as_bytes() {
        [] => Some((10, 0, QuantityFormat::DecimalSi)),
        [letter] => {
            let thousands = step(letter, b"mun")
                .map(|step| -step)
                .or_else(|| step(letter, b"kMGTPE"))?;

            Some((10, 3 * thousands, QuantityFormat::DecimalSi))
        }
        [letter, b'i'] => Some((2, 10 * step(letter, b"KMGTPE")?, QuantityFormat::BinarySi)),
        _ => None,
    }
}

fn decimal_suffix(exponent: i32) -> Option<&'static str> {
    Some(match exponent {
        -9 => "n",
        -6 => "u",
        -3 => "m",
        0 => "",
        3 => "k",
        6 => "M",
        9 => "G",
        12 => "T",
        15 => "P",
        18 => "E",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &str) {
        let got = match Quantity::parse(text) {
            Ok(quantity) => quantity.to_string(),
            Err(error) => error.to_string(),
        };

        assert_eq!(got, expected, "{text:?}");
    }

    #[test]
    fn whole_numbers_are_read_like_all_others() {
        let suffixes = [
            "", "n", "u", "m", "k", "M", "G", "T", "P", "E", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei",
        ];

        let large = (3..18).flat_map(|power| [1, 7, 8].map(|digit| digit * 10_i64.pow(power)));

        let numbers = (1..130)
            .chain(large)
            .chain((8..59).flat_map(|bits| [1 << bits, (1 << bits) + 1]));

        for text in numbers.flat_map(|number| suffixes.map(|suffix| format!("{number}{suffix}"))) {
            let short = Quantity::parse(&text).unwrap();
            let general = Quantity::parse_any(&text).unwrap();
            let facts = |of: &Quantity| (of.amount.mantissa, of.amount.scale, of.format, of.to_string());
            assert_eq!(facts(&short), facts(&general), "{text}");
        }
    }

    #[test]
    fn quantities_print_in_canonical_form() {
        for (text, expected) in [
            ("0", "0"),
            ("0.0", "0"),
            ("1000m", "1"),
            ("0.5", "500m"),
            ("500m", "500m"),
            ("1500m", "1500m"),
            ("1.5", "1500m"),
            ("1.500", "1.500"),
            ("1000", "1k"),
            ("1100", "1100"),
            ("100k", "100k"),
            ("1024", "1024"),
            ("1Ki", "1Ki"),
            ("1024Ki", "1Mi"),
            ("1.5Gi", "1536Mi"),
            ("0.5Ki", "512"),
            ("1025Ki", "1025Ki"),
            ("1e3", "1e3"),
            ("1000e3", "1e6"),
            ("1E3", "1E3"),
            ("100000000", "100M"),
            ("-1", "-1"),
            ("+1", "+1"),
            ("-0.5", "-500m"),
            (".5", "500m"),
            ("5.", "5."),
            ("0.0000000001", "1n"),
            ("1n", "1n"),
            ("12345678901234567890", "12345678901234567890"),
            ("1Ei", "1Ei"),
            ("8Ei", "9223372036854775807"),
            ("0.1Ki", "102400m"),
            // Upstream reads a missing number as zero.
            (".", "0"),
            ("m", "0"),
            ("-", "0"),
            ("128Mi", "128Mi"),
            ("64Gi", "64Gi"),
            ("2Gi", "2Gi"),
            ("8Gi", "8Gi"),
            ("1024Mi", "1Gi"),
        ] {
            check(text, expected);
        }
    }

    #[test]
    fn numbers_above_the_largest_suffix_keep_their_value() {
        check("1000E", "1e21");
        check("-10000E", "-10e21");
        check("1000000000000000000000", "1e21");

        assert_eq!(
            Quantity::parse("1Ei")
                .expect("a quantity")
                .times(1024)
                .to_string(),
            "1024Ei"
        );
    }

    #[test]
    fn other_texts_are_refused_with_upstream_s_message() {
        let format =
            "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";

        for text in ["", "lots", "1 Gi", "1x", "true", "1.5.5"] {
            check(text, format);
        }

        check("1Gb", format);
        check("1mm", "unable to parse quantity's suffix");
        check("--1", "unable to parse quantity's suffix");
        check("1K", "unable to parse quantity's suffix");
    }

    #[test]
    fn numbers_compare_and_add_across_suffixes() {
        let quantity = |text| Quantity::parse(text).expect("a quantity");
        assert_eq!(quantity("1"), quantity("1000m"));
        assert!(quantity("1Gi") > quantity("1G"));
        assert!(quantity("1e-9") < quantity("1u"));
        assert_eq!(quantity("1Gi").plus(&quantity("512Mi")).to_string(), "1536Mi");
        assert_eq!(quantity("100m").plus(&quantity("1")).to_string(), "1100m");
        assert_eq!(Quantity::ZERO.plus(&quantity("1Ki")).to_string(), "1Ki");
        assert_eq!(quantity("1500m").value(), 2);
        assert_eq!(quantity("1.5Gi").value(), 1_610_612_736);
        assert_eq!(quantity("100m").milli_value(), 100);
        assert_eq!(quantity("-1500m").value(), -2);
    }

    #[test]
    fn numbers_are_read_in_thousandths_and_rounded_away_from_zero() {
        for (text, expected) in [
            ("1", Some(1_000)),
            ("100m", Some(100)),
            ("1.5", Some(1_500)),
            ("0.1m", Some(1)),
            ("1n", Some(1)),
            ("250u", Some(1)),
            ("64Mi", Some(67_108_864_000)),
            ("1.5Gi", Some(1_610_612_736_000)),
            ("2e3", Some(2_000_000)),
            ("25e-1", Some(2_500)),
            ("1E", Some(1_000_000_000_000_000_000_000)),
            ("-2", Some(-2_000)),
            ("12x", None),
            ("", None),
        ] {
            assert_eq!(millis(text), expected, "{text:?}");
        }

        assert_eq!(whole("100m"), Some(1));
        assert_eq!(whole("128Mi"), Some(134_217_728));
        assert_eq!(whole("1e30"), Some(i64::MAX));
        assert_eq!(whole("x"), None);
    }
}
