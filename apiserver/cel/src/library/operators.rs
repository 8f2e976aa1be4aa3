//! Arithmetic and comparisons.

use std::cmp::Ordering;

use crate::error::EvalError;
use crate::value::CelValue;

const OVERFLOW: EvalError = EvalError::new_const("integer overflow");
const UNSIGNED_OVERFLOW: EvalError = EvalError::new_const("unsigned integer overflow");

/// The error for an operand that an operator does not support. Its text depends on the left operand, as in upstream.
fn unsupported(operator: &str, is_supported: bool, left: &CelValue<'_>) -> EvalError {
    if is_supported
        || matches!(
            left,
            CelValue::String(_) | CelValue::Timestamp(_) | CelValue::Duration(_)
        )
    {
        EvalError::NO_OVERLOAD
    } else {
        EvalError::no_overload(operator)
    }
}

pub(crate) fn add<'a>(operator: &'static str, operands: &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError> {
    Ok(match operands {
        [CelValue::Int(left), CelValue::Int(right)] => {
            CelValue::Int(left.checked_add(*right).ok_or(OVERFLOW)?)
        }
        [CelValue::Uint(left), CelValue::Uint(right)] => {
            CelValue::Uint(left.checked_add(*right).ok_or(UNSIGNED_OVERFLOW)?)
        }
        [CelValue::Double(left), CelValue::Double(right)] => CelValue::Double(left + right),
        [CelValue::String(left), CelValue::String(right)] => CelValue::text([&**left, &**right].concat()),
        [CelValue::Bytes(left), CelValue::Bytes(right)] => {
            CelValue::Bytes([&**left, &**right].concat().into())
        }
        [CelValue::List(left), CelValue::List(right)] => CelValue::List(left.clone().join(right)?),
        [CelValue::Duration(left), CelValue::Duration(right)] => {
            CelValue::Duration(left.checked_add(*right).ok_or(OVERFLOW)?)
        }
        [CelValue::Timestamp(time), CelValue::Duration(length)]
        | [CelValue::Duration(length), CelValue::Timestamp(time)] => {
            CelValue::Timestamp(time.plus((*length).into())?)
        }
        [left, ..] => {
            let has_sum = matches!(
                left,
                CelValue::Int(_)
                    | CelValue::Uint(_)
                    | CelValue::Double(_)
                    | CelValue::Bytes(_)
                    | CelValue::List(_)
            );

            return Err(unsupported(operator, has_sum, left));
        }
        [] => return Err(EvalError::NO_OVERLOAD),
    })
}

pub(crate) fn subtract<'a>(
    operator: &'static str,
    operands: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    Ok(match operands {
        [CelValue::Int(left), CelValue::Int(right)] => {
            CelValue::Int(left.checked_sub(*right).ok_or(OVERFLOW)?)
        }
        [CelValue::Uint(left), CelValue::Uint(right)] => {
            CelValue::Uint(left.checked_sub(*right).ok_or(UNSIGNED_OVERFLOW)?)
        }
        [CelValue::Double(left), CelValue::Double(right)] => CelValue::Double(left - right),
        [CelValue::Duration(left), CelValue::Duration(right)] => {
            CelValue::Duration(left.checked_sub(*right).ok_or(OVERFLOW)?)
        }
        [CelValue::Timestamp(time), CelValue::Duration(length)] => {
            CelValue::Timestamp(time.plus(-i128::from(*length))?)
        }
        [CelValue::Timestamp(left), CelValue::Timestamp(right)] => CelValue::Duration(left.since(right)?),
        _ => return Err(unsupported_number(operator, operands)),
    })
}

fn unsupported_number(operator: &str, operands: &[CelValue<'_>]) -> EvalError {
    let left = operands.first().unwrap_or(&CelValue::Null);

    unsupported(
        operator,
        matches!(left, CelValue::Int(_) | CelValue::Uint(_) | CelValue::Double(_)),
        left,
    )
}

pub(crate) fn multiply<'a>(
    operator: &'static str,
    operands: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    Ok(match operands {
        [CelValue::Int(left), CelValue::Int(right)] => {
            CelValue::Int(left.checked_mul(*right).ok_or(OVERFLOW)?)
        }
        [CelValue::Uint(left), CelValue::Uint(right)] => {
            CelValue::Uint(left.checked_mul(*right).ok_or(UNSIGNED_OVERFLOW)?)
        }
        [CelValue::Double(left), CelValue::Double(right)] => CelValue::Double(left * right),
        _ => return Err(unsupported_number(operator, operands)),
    })
}

pub(crate) fn divide<'a>(
    operator: &'static str,
    operands: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    Ok(match operands {
        [CelValue::Int(_), CelValue::Int(0)] | [CelValue::Uint(_), CelValue::Uint(0)] => {
            return Err(EvalError::new("division by zero"));
        }
        [CelValue::Int(left), CelValue::Int(right)] => {
            CelValue::Int(left.checked_div(*right).ok_or(OVERFLOW)?)
        }
        [CelValue::Uint(left), CelValue::Uint(right)] => CelValue::Uint(left / right),
        [CelValue::Double(left), CelValue::Double(right)] => CelValue::Double(left / right),
        _ => return Err(unsupported_number(operator, operands)),
    })
}

pub(crate) fn modulo<'a>(
    operator: &'static str,
    operands: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    Ok(match operands {
        [CelValue::Int(_), CelValue::Int(0)] | [CelValue::Uint(_), CelValue::Uint(0)] => {
            return Err(EvalError::new("modulus by zero"));
        }
        [CelValue::Int(left), CelValue::Int(right)] => {
            CelValue::Int(left.checked_rem(*right).ok_or(OVERFLOW)?)
        }
        [CelValue::Uint(left), CelValue::Uint(right)] => CelValue::Uint(left % right),
        _ => return Err(unsupported_number(operator, operands)),
    })
}

pub(crate) fn negate<'a>(
    operator: &'static str,
    operands: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    Ok(match operands {
        [CelValue::Int(value)] => CelValue::Int(value.checked_neg().ok_or(OVERFLOW)?),
        [CelValue::Double(value)] => CelValue::Double(-value),
        [CelValue::Duration(value)] => CelValue::Duration(value.checked_neg().ok_or(OVERFLOW)?),
        _ => {
            return Err(unsupported(
                operator,
                false,
                operands.first().unwrap_or(&CelValue::Null),
            ));
        }
    })
}

pub(crate) fn not<'a>(_: &'static str, operands: &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError> {
    match operands {
        [CelValue::Bool(value)] => Ok(CelValue::Bool(!value)),
        _ => Err(EvalError::NO_OVERLOAD),
    }
}

/// `<`, `<=`, `>` and `>=`.
pub(crate) fn compare<'a>(
    operator: &'static str,
    operands: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let [left, right] = operands else {
        return Err(EvalError::NO_OVERLOAD);
    };

    if !left.has_order() {
        return Err(unsupported(operator, false, left));
    }

    let order = left.order(right)?;

    Ok(CelValue::Bool(match operator {
        "_<_" => order == Ordering::Less,
        "_<=_" => order != Ordering::Greater,
        "_>_" => order == Ordering::Greater,
        _ => order != Ordering::Less,
    }))
}

/// `item in list` and `key in map`.
pub(crate) fn is_in<'a>(_: &'static str, operands: &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError> {
    match operands {
        [item, CelValue::List(list)] => {
            for other in list.iter() {
                if item.equals(&other?) == Ok(true) {
                    return Ok(CelValue::Bool(true));
                }
            }

            Ok(CelValue::Bool(false))
        }
        [key, CelValue::Map(map)] => Ok(CelValue::Bool(map.contains(key)?)),
        _ => Err(EvalError::NO_OVERLOAD),
    }
}

pub(crate) fn size<'a>(_: &'static str, operands: &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError> {
    match operands {
        [value @ (CelValue::String(_) | CelValue::Bytes(_) | CelValue::List(_) | CelValue::Map(_))] => {
            Ok(CelValue::Int(value.size() as i64))
        }
        _ => Err(EvalError::no_overload("size")),
    }
}

/// Adds one entry or all entries of a map to a map.
pub(crate) fn insert<'a>(_: &'static str, operands: &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError> {
    match operands {
        [CelValue::Map(map), key, value] => {
            Ok(CelValue::Map(map.clone().insert(key.clone(), value.clone())?))
        }
        [CelValue::Map(map), CelValue::Map(entries)] => {
            let added = entries
                .entries()
                .try_fold(map.clone(), |map, (key, value)| map.insert(key, value?));

            Ok(CelValue::Map(added?))
        }
        _ => Err(EvalError::NO_OVERLOAD),
    }
}
