//! Functions of resource quantities, and comparisons that versions have too.

use std::cmp::Ordering;
use std::sync::Arc;

use values::quantity::{Quantity, QuantityFormat};

use crate::error::EvalError;
use crate::value::CelValue;

/// Calls a function of quantities.
pub(crate) fn call<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let quantity = match arguments.first() {
        Some(CelValue::String(text)) if function == "isQuantity" => {
            return Ok(CelValue::Bool(Quantity::parse(text).is_ok()));
        }
        Some(CelValue::String(text)) => {
            let quantity = Quantity::parse(text).map_err(|error| EvalError::new(error.to_string()))?;
            return Ok(CelValue::Quantity(Arc::new(quantity)));
        }
        Some(CelValue::Quantity(quantity)) => quantity,
        _ => return Err(EvalError::NO_OVERLOAD),
    };

    let whole = quantity.value();
    let is_whole = Quantity::new(whole, QuantityFormat::DecimalSi) == **quantity;

    Ok(match (function, arguments.get(1)) {
        ("sign", None) => CelValue::Int(quantity.sign().into()),
        ("isInteger", None) => CelValue::Bool(is_whole),
        ("asInteger", None) if is_whole => CelValue::Int(whole),
        ("asInteger", None) => return Err(EvalError::new("cannot convert value to integer")),
        ("asApproximateFloat", None) => CelValue::Double(quantity.as_f64()),
        ("add" | "sub", Some(other)) => {
            let other = match other {
                CelValue::Quantity(other) => (**other).clone(),
                CelValue::Int(other) => Quantity::new(*other, QuantityFormat::DecimalExponent),
                _ => return Err(EvalError::NO_OVERLOAD),
            };

            let other = if function == "sub" { other.times(-1) } else { other };
            CelValue::Quantity(Arc::new(quantity.plus(&other)))
        }
        _ => return Err(EvalError::NO_OVERLOAD),
    })
}

/// Compares two quantities or two versions.
pub(crate) fn compare<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let order = match arguments {
        [CelValue::Quantity(left), CelValue::Quantity(right)] => Ord::cmp(&**left, &**right),
        [CelValue::Semver(left), CelValue::Semver(right)] => left.cmp(right),
        _ => return Err(EvalError::NO_OVERLOAD),
    };

    Ok(match function {
        "isGreaterThan" => CelValue::Bool(order == Ordering::Greater),
        "isLessThan" => CelValue::Bool(order == Ordering::Less),
        _ => CelValue::Int(order as i64),
    })
}
