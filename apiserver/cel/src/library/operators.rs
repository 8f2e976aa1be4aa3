//! Arithmetic and comparisons.

use std::cmp::Ordering;

use crate::error::Error;
use crate::value::Value;

const OVERFLOW: Error = Error::new_const("integer overflow");
const UNSIGNED_OVERFLOW: Error = Error::new_const("unsigned integer overflow");

/// The error for an operand that an operator does not support. Its text depends on the left operand, as in upstream.
fn unsupported(operator: &str, is_supported: bool, left: &Value<'_>) -> Error {
    if is_supported || matches!(left, Value::String(_) | Value::Timestamp(_) | Value::Duration(_)) {
        Error::NO_OVERLOAD
    } else {
        Error::no_overload(operator)
    }
}

pub(crate) fn add<'a>(operator: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    Ok(match operands {
        [Value::Int(left), Value::Int(right)] => Value::Int(left.checked_add(*right).ok_or(OVERFLOW)?),
        [Value::Uint(left), Value::Uint(right)] => {
            Value::Uint(left.checked_add(*right).ok_or(UNSIGNED_OVERFLOW)?)
        }
        [Value::Double(left), Value::Double(right)] => Value::Double(left + right),
        [Value::String(left), Value::String(right)] => Value::text([&**left, &**right].concat()),
        [Value::Bytes(left), Value::Bytes(right)] => Value::Bytes([&**left, &**right].concat().into()),
        [Value::List(left), Value::List(right)] => Value::List(left.clone().join(right)?),
        [Value::Duration(left), Value::Duration(right)] => {
            Value::Duration(left.checked_add(*right).ok_or(OVERFLOW)?)
        }
        [Value::Timestamp(time), Value::Duration(length)]
        | [Value::Duration(length), Value::Timestamp(time)] => Value::Timestamp(time.plus((*length).into())?),
        [left, ..] => {
            let has_sum = matches!(
                left,
                Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::Bytes(_) | Value::List(_)
            );
            return Err(unsupported(operator, has_sum, left));
        }
        [] => return Err(Error::NO_OVERLOAD),
    })
}

pub(crate) fn subtract<'a>(operator: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    Ok(match operands {
        [Value::Int(left), Value::Int(right)] => Value::Int(left.checked_sub(*right).ok_or(OVERFLOW)?),
        [Value::Uint(left), Value::Uint(right)] => {
            Value::Uint(left.checked_sub(*right).ok_or(UNSIGNED_OVERFLOW)?)
        }
        [Value::Double(left), Value::Double(right)] => Value::Double(left - right),
        [Value::Duration(left), Value::Duration(right)] => {
            Value::Duration(left.checked_sub(*right).ok_or(OVERFLOW)?)
        }
        [Value::Timestamp(time), Value::Duration(length)] => {
            Value::Timestamp(time.plus(-i128::from(*length))?)
        }
        [Value::Timestamp(left), Value::Timestamp(right)] => Value::Duration(left.since(right)?),
        _ => return Err(unsupported_number(operator, operands)),
    })
}

fn unsupported_number(operator: &str, operands: &[Value<'_>]) -> Error {
    let left = operands.first().unwrap_or(&Value::Null);
    unsupported(operator, matches!(left, Value::Int(_) | Value::Uint(_) | Value::Double(_)), left)
}

pub(crate) fn multiply<'a>(operator: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    Ok(match operands {
        [Value::Int(left), Value::Int(right)] => Value::Int(left.checked_mul(*right).ok_or(OVERFLOW)?),
        [Value::Uint(left), Value::Uint(right)] => {
            Value::Uint(left.checked_mul(*right).ok_or(UNSIGNED_OVERFLOW)?)
        }
        [Value::Double(left), Value::Double(right)] => Value::Double(left * right),
        _ => return Err(unsupported_number(operator, operands)),
    })
}

pub(crate) fn divide<'a>(operator: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    Ok(match operands {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            return Err(Error::new("division by zero"));
        }
        [Value::Int(left), Value::Int(right)] => Value::Int(left.checked_div(*right).ok_or(OVERFLOW)?),
        [Value::Uint(left), Value::Uint(right)] => Value::Uint(left / right),
        [Value::Double(left), Value::Double(right)] => Value::Double(left / right),
        _ => return Err(unsupported_number(operator, operands)),
    })
}

pub(crate) fn modulo<'a>(operator: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    Ok(match operands {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            return Err(Error::new("modulus by zero"));
        }
        [Value::Int(left), Value::Int(right)] => Value::Int(left.checked_rem(*right).ok_or(OVERFLOW)?),
        [Value::Uint(left), Value::Uint(right)] => Value::Uint(left % right),
        _ => return Err(unsupported_number(operator, operands)),
    })
}

pub(crate) fn negate<'a>(operator: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    Ok(match operands {
        [Value::Int(value)] => Value::Int(value.checked_neg().ok_or(OVERFLOW)?),
        [Value::Double(value)] => Value::Double(-value),
        [Value::Duration(value)] => Value::Duration(value.checked_neg().ok_or(OVERFLOW)?),
        _ => return Err(unsupported(operator, false, operands.first().unwrap_or(&Value::Null))),
    })
}

pub(crate) fn not<'a>(_: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    match operands {
        [Value::Bool(value)] => Ok(Value::Bool(!value)),
        _ => Err(Error::NO_OVERLOAD),
    }
}

/// `<`, `<=`, `>` and `>=`.
pub(crate) fn compare<'a>(operator: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    let [left, right] = operands else { return Err(Error::NO_OVERLOAD) };
    if !left.has_order() {
        return Err(unsupported(operator, false, left));
    }
    let order = left.order(right)?;
    Ok(Value::Bool(match operator {
        "_<_" => order == Ordering::Less,
        "_<=_" => order != Ordering::Greater,
        "_>_" => order == Ordering::Greater,
        _ => order != Ordering::Less,
    }))
}

/// `item in list` and `key in map`.
pub(crate) fn is_in<'a>(_: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    match operands {
        [item, Value::List(list)] => {
            for other in list.iter() {
                if item.equals(&other?) == Ok(true) {
                    return Ok(Value::Bool(true));
                }
            }
            Ok(Value::Bool(false))
        }
        [key, Value::Map(map)] => Ok(Value::Bool(map.contains(key)?)),
        _ => Err(Error::NO_OVERLOAD),
    }
}

pub(crate) fn size<'a>(_: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    match operands {
        [value @ (Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_))] => {
            Ok(Value::Int(value.size() as i64))
        }
        _ => Err(Error::no_overload("size")),
    }
}

/// Adds one entry or all entries of a map to a map.
pub(crate) fn insert<'a>(_: &'static str, operands: &[Value<'a>]) -> Result<Value<'a>, Error> {
    match operands {
        [Value::Map(map), key, value] => Ok(Value::Map(map.clone().insert(key.clone(), value.clone())?)),
        [Value::Map(map), Value::Map(entries)] => {
            let added = entries.entries().try_fold(map.clone(), |map, (key, value)| map.insert(key, value?));
            Ok(Value::Map(added?))
        }
        _ => Err(Error::NO_OVERLOAD),
    }
}
