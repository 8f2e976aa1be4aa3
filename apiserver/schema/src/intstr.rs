//! Values that are either a whole number or a string, such as `maxSurge: 25%`.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/intstr`.

use crate::Tree;

/// A whole number or a string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IntOrString {
    /// A number.
    Int(i32),
    /// A string, which usually contains a percentage.
    Text(String),
}

/// The reason why a value cannot be converted to a number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScaleError {
    /// The string does not end with a percent sign.
    #[error("invalid value for IntOrString: invalid type: string is not a percentage")]
    NotAPercentage,
    /// The part before the percent sign is not a number.
    #[error("invalid value for IntOrString: invalid value {}: strconv.Atoi: parsing {}: invalid syntax", crate::go::quote(text), crate::go::quote(text.trim_end_matches('%')))]
    NotANumber {
        /// The complete string.
        text: String,
    },
}

/// The direction in which a percentage is rounded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rounding {
    /// To the next larger whole number.
    Up,
    /// To the next smaller whole number.
    Down,
}

impl IntOrString {
    /// Reads the value from JSON. Returns `None` if it is neither a 32-bit number nor a string.
    pub fn from_tree(tree: &Tree) -> Option<Self> {
        match tree {
            Tree::Number(number) => number
                .as_i64()
                .and_then(|value| i32::try_from(value).ok())
                .map(Self::Int),
            Tree::String(text) => Some(Self::Text(text.clone())),
            _ => None,
        }
    }

    /// Returns the number, or the percentage of `total`.
    pub fn scaled(&self, total: i32, rounding: Rounding) -> Result<i32, ScaleError> {
        let text = match self {
            Self::Int(number) => return Ok(*number),
            Self::Text(text) => text,
        };

        let percent = text.strip_suffix('%').ok_or(ScaleError::NotAPercentage)?;

        let percent: i64 = percent
            .parse()
            .map_err(|_| ScaleError::NotANumber { text: text.clone() })?;

        let product = percent.saturating_mul(i64::from(total));

        let scaled = match rounding {
            Rounding::Up => -(-product).div_euclid(100),
            Rounding::Down => product.div_euclid(100),
        };

        Ok(i32::try_from(scaled).unwrap_or(if scaled < 0 { i32::MIN } else { i32::MAX }))
    }
}

impl From<IntOrString> for Tree {
    fn from(value: IntOrString) -> Self {
        match value {
            IntOrString::Int(number) => number.into(),
            IntOrString::Text(text) => text.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_are_rounded_up_or_down() {
        let check = |value: Tree, total, up: i32, down: i32| {
            let value = IntOrString::from_tree(&value).expect("a number or a text");
            assert_eq!(value.scaled(total, Rounding::Up), Ok(up));
            assert_eq!(value.scaled(total, Rounding::Down), Ok(down));
        };

        check(3.into(), 10, 3, 3);
        check("25%".into(), 10, 3, 2);
        check("100%".into(), 7, 7, 7);
        check("0%".into(), 7, 0, 0);

        assert_eq!(
            IntOrString::Text("3".to_owned()).scaled(1, Rounding::Up),
            Err(ScaleError::NotAPercentage)
        );
    }
}
