//! Reads and rounds quantities in decoded objects. [`schema::quantity`] defines their syntax and output
//! format.

use json_tree::Value;

pub(crate) use schema::quantity::Quantity;

/// The quantity in a tree. A value that is not a quantity reads as zero.
pub(crate) fn of(value: &Value) -> Quantity {
    Quantity::from_tree(value).unwrap_or(Quantity::ZERO)
}

/// The format of plain numbers.
pub(crate) const DECIMAL: schema::quantity::QuantityFormat = schema::quantity::QuantityFormat::DecimalSi;

/// Whether the notation alone shows that a value is a whole number, as that of `64Mi` does.
pub(crate) fn is_plainly_whole(value: &Value) -> bool {
    is_plainly_milli(value) && value.as_str().is_some_and(|text| !text.ends_with('m'))
}

/// Whether the notation alone shows that a value is a whole number of thousandths, as that of `100m` does.
pub(crate) fn is_plainly_milli(value: &Value) -> bool {
    let is_plain =
        |byte: u8| byte.is_ascii_digit() || matches!(byte, b'm' | b'k' | b'K' | b'M' | b'G' | b'T' | b'i');

    value.as_str().is_some_and(|text| text.bytes().all(is_plain))
}

/// The amount rounded up to a whole number.
pub(crate) fn rounded_to_whole(quantity: &Quantity) -> Quantity {
    if is_whole(quantity) {
        quantity.clone()
    } else {
        Quantity::new(quantity.value(), quantity.format())
    }
}

/// Whether the amount is below zero.
pub(crate) fn is_negative(quantity: &Quantity) -> bool {
    quantity.sign() < 0
}

/// Whether the amount is a whole number after rounding up to thousandths, as upstream does. One that does not fit into 64 bits
/// counts as whole.
pub(crate) fn is_whole(quantity: &Quantity) -> bool {
    match (quantity.milli_value(), quantity.value()) {
        (_, i64::MIN | i64::MAX) => true,
        (i64::MIN | i64::MAX, whole) => *quantity == Quantity::new(whole, DECIMAL),
        (millis, _) => millis % 1000 == 0,
    }
}

/// The amount rounded up to thousandths. One whose thousandths do not fit into 64 bits, such as `10Pi`, stays as it is.
pub(crate) fn rounded_to_milli(quantity: &Quantity) -> Quantity {
    match quantity.milli_value() {
        i64::MIN | i64::MAX => quantity.clone(),
        millis => Quantity::new_milli(millis, quantity.format()),
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn amounts_round_up_to_thousandths() {
        for (text, rounded, whole) in [
            ("1u", "1m", false),
            ("1500m", "1500m", false),
            ("2k", "2k", true),
            ("-1", "-1", true),
        ] {
            let quantity = of(&json!(text));
            assert_eq!(rounded_to_milli(&quantity).to_string(), rounded, "{text}");
            assert_eq!(is_whole(&quantity), whole, "{text}");
        }

        assert!(is_negative(&of(&json!("-1"))));
        assert!(of(&json!("not one")).is_zero());
    }

    #[test]
    fn rounding_keeps_large_amounts() {
        for (text, expected) in [
            ("100u", "1m"),
            ("1Pi", "1Pi"),
            ("10Pi", "10Pi"),
            ("-1E", "-1E"),
            ("1000E", "1e21"),
        ] {
            assert_eq!(
                rounded_to_milli(&Quantity::parse(text).unwrap()).to_string(),
                expected
            );
        }
    }

    #[test]
    fn large_amounts_can_be_whole() {
        for text in ["10Pi", "-1E", "8Ei", "1000E"] {
            let quantity = of(&json!(text));
            assert!(is_whole(&quantity), "{text}");
            assert_eq!(rounded_to_whole(&quantity), quantity, "{text}");
        }

        assert!(!is_whole(&of(&json!("10000000000000000.5"))));
    }

    #[test]
    fn a_plain_notation_needs_no_rounding() {
        let numbers = [
            "",
            "0",
            "1",
            "1500",
            "-1",
            "1.5",
            "0.0001",
            "1e-4",
            "9223372036854775807",
            "99999999999999999999999",
        ];

        let suffixes = [
            "", "n", "u", "m", "k", "Ki", "M", "Mi", "Gi", "T", "Ti", "E", "Ei", "mi", "mm", "m1",
        ];

        let values = numbers
            .iter()
            .flat_map(|number| suffixes.map(|suffix| Value::from(format!("{number}{suffix}"))));

        let plain: Vec<Value> = values.filter(is_plainly_milli).collect();
        assert!(plain.len() > 50);

        for value in plain {
            assert_eq!(rounded_to_milli(&of(&value)), of(&value), "{value}");
            assert!(!is_plainly_whole(&value) || is_whole(&of(&value)), "{value}");
        }
    }
}
