//! Functions of lists and sets.

use std::cmp::Ordering;

use crate::error::EvalError;
use crate::library::operators;
use crate::memory::ITEMS_MAX;
use crate::reading;
use crate::value::{CelValue, ListValue};

/// Nested lists that `flatten` opens at most.
const DEPTH_MAX: i64 = 250;

/// Calls a function of lists.
pub(crate) fn call<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    if let ("lists.range", [CelValue::Int(end)]) = (function, arguments) {
        return Ok(CelValue::List(
            (0..*end).map(CelValue::Int).collect::<Vec<_>>().into(),
        ));
    }

    let Some(CelValue::List(list)) = arguments.first() else {
        return Err(EvalError::NO_OVERLOAD);
    };

    Ok(match (function, &arguments[1..]) {
        ("isSorted", []) => CelValue::Bool(is_sorted(list)?),
        ("min", []) => extreme(list, "min", Ordering::Greater)?,
        ("max", []) => extreme(list, "max", Ordering::Less)?,
        ("indexOf", [item]) => CelValue::Int(position(list, item, 0..list.len())?),
        ("lastIndexOf", [item]) => CelValue::Int(position(list, item, (0..list.len()).rev())?),
        ("first", []) => CelValue::optional(list.get(0).transpose()?),
        ("last", []) => CelValue::optional(
            list.len()
                .checked_sub(1)
                .and_then(|last| list.get(last))
                .transpose()?,
        ),
        ("reverse", []) => {
            let mut items = list.to_vec()?;
            items.reverse();
            CelValue::List(items.into())
        }
        ("distinct", []) => {
            let mut kept: Vec<CelValue<'a>> = Vec::new();

            for item in list.iter() {
                let item = item?;

                if !kept.iter().any(|other| item.equals(other) == Ok(true)) {
                    kept.push(item);
                }
            }

            CelValue::List(kept.into())
        }
        ("flatten", rest) => {
            let depth = if let [CelValue::Int(depth)] = rest {
                *depth
            } else {
                1
            };

            if depth < 0 {
                return Err(EvalError::new("level must be non-negative"));
            }

            let mut items = Vec::new();
            flatten(list, depth.min(DEPTH_MAX), &mut items)?;
            CelValue::List(items.into())
        }
        ("slice", [CelValue::Int(start), CelValue::Int(end)]) => slice(list, *start, *end)?,
        ("sort", []) => sort(list, list)?,
        ("@sortByAssociatedKeys", [CelValue::List(keys)]) => sort(list, keys)?,
        ("unwrapOpt" | "optional.unwrap", []) => {
            let mut items = Vec::new();

            for item in list.iter() {
                match item? {
                    CelValue::Optional(Some(value)) => items.push((*value).clone()),
                    CelValue::Optional(None) => {}
                    other => return Err(EvalError::new(format!("value {other} is not optional"))),
                }
            }

            CelValue::List(items.into())
        }
        _ => return Err(EvalError::NO_OVERLOAD),
    })
}

fn is_sorted(list: &ListValue<'_>) -> Result<bool, EvalError> {
    let mut previous: Option<CelValue<'_>> = None;

    for item in list.iter() {
        let item = item?;

        if !item.has_order() {
            return Err(EvalError::NO_OVERLOAD);
        }

        // An impossible comparison does not count as wrong order, as in upstream.
        if previous.is_some_and(|previous| previous.order(&item) == Ok(Ordering::Greater)) {
            return Ok(false);
        }

        previous = Some(item);
    }

    Ok(true)
}

fn extreme<'a>(list: &ListValue<'a>, name: &str, replace: Ordering) -> Result<CelValue<'a>, EvalError> {
    let mut found: Option<CelValue<'a>> = None;

    for item in list.iter() {
        let item = item?;

        if !item.has_order() {
            return Err(EvalError::NO_OVERLOAD);
        }

        if found
            .as_ref()
            .is_none_or(|found| found.order(&item) == Ok(replace))
        {
            found = Some(item);
        }
    }

    found.ok_or_else(|| EvalError::new(format!("{name} called on empty list")))
}

/// Adds all elements to the neutral one of their type, which the type checker determined.
pub(crate) fn sum<'a>(arguments: &[CelValue<'a>], overload: &str) -> Result<CelValue<'a>, EvalError> {
    let [CelValue::List(list)] = arguments else {
        return Err(EvalError::NO_OVERLOAD);
    };

    let zero = match overload {
        "list_uint_sum_uint" => CelValue::Uint(0),
        "list_double_sum_double" => CelValue::Double(0.0),
        "list_duration_sum_duration" => CelValue::Duration(0),
        "list_int_sum_int" => CelValue::Int(0),
        // The type is only known now.
        _ => match list.get(0).transpose()? {
            Some(CelValue::Uint(_)) => CelValue::Uint(0),
            Some(CelValue::Double(_)) => CelValue::Double(0.0),
            Some(CelValue::Duration(_)) => CelValue::Duration(0),
            _ => CelValue::Int(0),
        },
    };

    list.iter()
        .try_fold(zero, |sum, item| operators::add("_+_", &[sum, item?]))
}

/// Whether a list has an element, or another value is equal to it.
pub(crate) fn includes<'a>(arguments: &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError> {
    match arguments {
        [CelValue::List(list), item] => Ok(CelValue::Bool(position(list, item, 0..list.len())? >= 0)),
        [value, item] => Ok(CelValue::Bool(value.equals(item) == Ok(true))),
        _ => Err(EvalError::NO_OVERLOAD),
    }
}

fn position(
    list: &ListValue<'_>,
    wanted: &CelValue<'_>,
    places: impl Iterator<Item = usize>,
) -> Result<i64, EvalError> {
    for place in places {
        if let Some(item) = list.get(place).transpose()?
            && item.equals(wanted) == Ok(true)
        {
            return Ok(place as i64);
        }
    }

    Ok(-1)
}

fn flatten<'a>(list: &ListValue<'a>, depth: i64, items: &mut Vec<CelValue<'a>>) -> Result<(), EvalError> {
    reading::values(list.len())?;

    for item in list.iter() {
        match item? {
            CelValue::List(inner) if depth > 0 => flatten(&inner, depth - 1, items)?,
            _ if items.len() == ITEMS_MAX => return Err(EvalError::MEMORY),
            item => items.push(item),
        }
    }

    Ok(())
}

fn slice<'a>(list: &ListValue<'a>, start: i64, end: i64) -> Result<CelValue<'a>, EvalError> {
    let failed = |why: String| Err(EvalError::new(format!("cannot slice({start}, {end}), {why}")));

    if start < 0 || end < 0 {
        return failed("negative indexes not supported".to_owned());
    }

    if start > end {
        return failed("start index must be less than or equal to end index".to_owned());
    }

    if end > list.len() as i64 {
        return failed(format!("list is length {}", list.len()));
    }

    let items: Result<Vec<_>, _> = list
        .iter()
        .skip(start as usize)
        .take((end - start) as usize)
        .collect();

    Ok(CelValue::List(items?.into()))
}

fn sort<'a>(list: &ListValue<'a>, keys: &ListValue<'a>) -> Result<CelValue<'a>, EvalError> {
    let keys = keys.to_vec()?;

    let Some(first) = keys.first() else {
        return Ok(CelValue::List(list.clone()));
    };

    if !first.has_order() {
        return Err(EvalError::new("list elements must be comparable"));
    }

    if keys.iter().any(|key| key.type_name() != first.type_name()) {
        return Err(EvalError::new("list elements must have the same type"));
    }

    let mut items: Vec<(CelValue<'a>, CelValue<'a>)> = keys.into_iter().zip(list.to_vec()?).collect();

    // NaN comes last. Without a total order, the sort may panic.
    let is_nan = |key: &CelValue<'_>| matches!(key, CelValue::Double(number) if number.is_nan());

    items.sort_by(|(left, _), (right, _)| {
        left.order(right)
            .unwrap_or_else(|_| is_nan(left).cmp(&is_nan(right)))
    });

    Ok(CelValue::List(
        items.into_iter().map(|(_, item)| item).collect::<Vec<_>>().into(),
    ))
}

/// Calls a function that regards two lists as sets.
pub(crate) fn sets<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let [CelValue::List(left), CelValue::List(right)] = arguments else {
        return Err(EvalError::NO_OVERLOAD);
    };

    let has = |list: &ListValue<'a>, item: &CelValue<'a>| {
        position(list, item, 0..list.len()).map(|place| place >= 0)
    };

    let has_all = |list: &ListValue<'a>, others: &ListValue<'a>| {
        others.iter().try_fold(true, |so_far, item| {
            Ok::<_, EvalError>(so_far && has(list, &item?)?)
        })
    };

    Ok(CelValue::Bool(match function {
        "sets.contains" => has_all(left, right)?,
        "sets.equivalent" => has_all(left, right)? && has_all(right, left)?,
        _ => left.iter().try_fold(false, |so_far, item| {
            Ok::<_, EvalError>(so_far || has(right, &item?)?)
        })?,
    }))
}
