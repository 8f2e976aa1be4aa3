//! Functions of lists and sets.

use std::cmp::Ordering;

use crate::error::Error;
use crate::library::operators;
use crate::memory::ITEMS_MAX;
use crate::reading;
use crate::value::{List, Value};

/// Nested lists that `flatten` opens at most.
const DEPTH_MAX: i64 = 250;

/// Calls a function of lists.
pub(crate) fn call<'a>(function: &'static str, arguments: &[Value<'a>]) -> Result<Value<'a>, Error> {
    if let ("lists.range", [Value::Int(end)]) = (function, arguments) {
        return Ok(Value::List((0..*end).map(Value::Int).collect::<Vec<_>>().into()));
    }
    let Some(Value::List(list)) = arguments.first() else { return Err(Error::NO_OVERLOAD) };
    Ok(match (function, &arguments[1..]) {
        ("isSorted", []) => Value::Bool(is_sorted(list)?),
        ("min", []) => extreme(list, "min", Ordering::Greater)?,
        ("max", []) => extreme(list, "max", Ordering::Less)?,
        ("indexOf", [item]) => Value::Int(position(list, item, 0..list.len())?),
        ("lastIndexOf", [item]) => Value::Int(position(list, item, (0..list.len()).rev())?),
        ("first", []) => Value::optional(list.get(0).transpose()?),
        ("last", []) => {
            Value::optional(list.len().checked_sub(1).and_then(|last| list.get(last)).transpose()?)
        }
        ("reverse", []) => {
            let mut items = list.to_vec()?;
            items.reverse();
            Value::List(items.into())
        }
        ("distinct", []) => {
            let mut kept: Vec<Value<'a>> = Vec::new();
            for item in list.iter() {
                let item = item?;
                if !kept.iter().any(|other| item.equals(other) == Ok(true)) {
                    kept.push(item);
                }
            }
            Value::List(kept.into())
        }
        ("flatten", rest) => {
            let depth = if let [Value::Int(depth)] = rest { *depth } else { 1 };
            if depth < 0 {
                return Err(Error::new("level must be non-negative"));
            }
            let mut items = Vec::new();
            flatten(list, depth.min(DEPTH_MAX), &mut items)?;
            Value::List(items.into())
        }
        ("slice", [Value::Int(start), Value::Int(end)]) => slice(list, *start, *end)?,
        ("sort", []) => sort(list, list)?,
        ("@sortByAssociatedKeys", [Value::List(keys)]) => sort(list, keys)?,
        ("unwrapOpt" | "optional.unwrap", []) => {
            let mut items = Vec::new();
            for item in list.iter() {
                match item? {
                    Value::Optional(Some(value)) => items.push((*value).clone()),
                    Value::Optional(None) => {}
                    other => return Err(Error::new(format!("value {other} is not optional"))),
                }
            }
            Value::List(items.into())
        }
        _ => return Err(Error::NO_OVERLOAD),
    })
}

fn is_sorted(list: &List<'_>) -> Result<bool, Error> {
    let mut previous: Option<Value<'_>> = None;
    for item in list.iter() {
        let item = item?;
        if !item.has_order() {
            return Err(Error::NO_OVERLOAD);
        }
        // An impossible comparison does not count as wrong order, as in upstream.
        if previous.is_some_and(|previous| previous.order(&item) == Ok(Ordering::Greater)) {
            return Ok(false);
        }
        previous = Some(item);
    }
    Ok(true)
}

fn extreme<'a>(list: &List<'a>, name: &str, replace: Ordering) -> Result<Value<'a>, Error> {
    let mut found: Option<Value<'a>> = None;
    for item in list.iter() {
        let item = item?;
        if !item.has_order() {
            return Err(Error::NO_OVERLOAD);
        }
        if found.as_ref().is_none_or(|found| found.order(&item) == Ok(replace)) {
            found = Some(item);
        }
    }
    found.ok_or_else(|| Error::new(format!("{name} called on empty list")))
}

/// Adds all elements to the neutral one of their type, which the type checker determined.
pub(crate) fn sum<'a>(arguments: &[Value<'a>], overload: &str) -> Result<Value<'a>, Error> {
    let [Value::List(list)] = arguments else { return Err(Error::NO_OVERLOAD) };
    let zero = match overload {
        "list_uint_sum_uint" => Value::Uint(0),
        "list_double_sum_double" => Value::Double(0.0),
        "list_duration_sum_duration" => Value::Duration(0),
        "list_int_sum_int" => Value::Int(0),
        // The type is only known now.
        _ => match list.get(0).transpose()? {
            Some(Value::Uint(_)) => Value::Uint(0),
            Some(Value::Double(_)) => Value::Double(0.0),
            Some(Value::Duration(_)) => Value::Duration(0),
            _ => Value::Int(0),
        },
    };
    list.iter().try_fold(zero, |sum, item| operators::add("_+_", &[sum, item?]))
}

fn position(list: &List<'_>, wanted: &Value<'_>, places: impl Iterator<Item = usize>) -> Result<i64, Error> {
    for place in places {
        if let Some(item) = list.get(place).transpose()?
            && item.equals(wanted) == Ok(true)
        {
            return Ok(place as i64);
        }
    }
    Ok(-1)
}

fn flatten<'a>(list: &List<'a>, depth: i64, items: &mut Vec<Value<'a>>) -> Result<(), Error> {
    reading::values(list.len())?;
    for item in list.iter() {
        match item? {
            Value::List(inner) if depth > 0 => flatten(&inner, depth - 1, items)?,
            _ if items.len() == ITEMS_MAX => return Err(Error::MEMORY),
            item => items.push(item),
        }
    }
    Ok(())
}

fn slice<'a>(list: &List<'a>, start: i64, end: i64) -> Result<Value<'a>, Error> {
    let failed = |why: String| Err(Error::new(format!("cannot slice({start}, {end}), {why}")));
    if start < 0 || end < 0 {
        return failed("negative indexes not supported".to_owned());
    }
    if start > end {
        return failed("start index must be less than or equal to end index".to_owned());
    }
    if end > list.len() as i64 {
        return failed(format!("list is length {}", list.len()));
    }
    let items: Result<Vec<_>, _> = list.iter().skip(start as usize).take((end - start) as usize).collect();
    Ok(Value::List(items?.into()))
}

fn sort<'a>(list: &List<'a>, keys: &List<'a>) -> Result<Value<'a>, Error> {
    let keys = keys.to_vec()?;
    let Some(first) = keys.first() else { return Ok(Value::List(list.clone())) };
    if !first.has_order() {
        return Err(Error::new("list elements must be comparable"));
    }
    if keys.iter().any(|key| key.type_name() != first.type_name()) {
        return Err(Error::new("list elements must have the same type"));
    }
    let mut items: Vec<(Value<'a>, Value<'a>)> = keys.into_iter().zip(list.to_vec()?).collect();
    // NaN comes last. Without a total order, the sort may panic.
    let is_nan = |key: &Value<'_>| matches!(key, Value::Double(number) if number.is_nan());
    items.sort_by(|(left, _), (right, _)| {
        left.order(right).unwrap_or_else(|_| is_nan(left).cmp(&is_nan(right)))
    });
    Ok(Value::List(items.into_iter().map(|(_, item)| item).collect::<Vec<_>>().into()))
}

/// Calls a function that regards two lists as sets.
pub(crate) fn sets<'a>(function: &'static str, arguments: &[Value<'a>]) -> Result<Value<'a>, Error> {
    let [Value::List(left), Value::List(right)] = arguments else { return Err(Error::NO_OVERLOAD) };
    let has = |list: &List<'a>, item: &Value<'a>| position(list, item, 0..list.len()).map(|place| place >= 0);
    let has_all = |list: &List<'a>, others: &List<'a>| {
        others.iter().try_fold(true, |so_far, item| Ok::<_, Error>(so_far && has(list, &item?)?))
    };
    Ok(Value::Bool(match function {
        "sets.contains" => has_all(left, right)?,
        "sets.equivalent" => has_all(left, right)? && has_all(right, left)?,
        _ => left.iter().try_fold(false, |so_far, item| Ok::<_, Error>(so_far || has(right, &item?)?))?,
    }))
}
