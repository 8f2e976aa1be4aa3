//! Reads and rounds quantities in decoded objects. [`schema::quantity`] defines their syntax and output
//! format.

use json_tree::Value;

pub(crate) use schema::quantity::Quantity;

/// The quantity in a tree. A value that is not a quantity reads as zero.
pub(crate) fn of(value: &Value) -> Quantity {
    Quantity::from_tree(value).unwrap_or(Quantity::ZERO)
}

/// The format of plain numbers.
pub(crate) const DECIMAL: schema::quantity::Format = schema::quantity::Format::DecimalSi;

/// The amount rounded up to a whole number.
pub(crate) fn rounded_to_whole(quantity: &Quantity) -> Quantity {
    if is_whole(quantity) { quantity.clone() } else { Quantity::new(quantity.value(), quantity.format()) }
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
        for (text, rounded, whole) in
            [("1u", "1m", false), ("1500m", "1500m", false), ("2k", "2k", true), ("-1", "-1", true)]
        {
            let quantity = of(&json!(text));
            assert_eq!(rounded_to_milli(&quantity).to_string(), rounded, "{text}");
            assert_eq!(is_whole(&quantity), whole, "{text}");
        }
        assert!(is_negative(&of(&json!("-1"))));
        assert!(of(&json!("not one")).is_zero());
    }

    #[test]
    fn rounding_keeps_large_amounts() {
        for (text, expected) in
            [("100u", "1m"), ("1Pi", "1Pi"), ("10Pi", "10Pi"), ("-1E", "-1E"), ("1000E", "1e21")]
        {
            assert_eq!(rounded_to_milli(&Quantity::parse(text).unwrap()).to_string(), expected);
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
}
