//! Validation of a device's capacity: the total amount, and the amounts that can be requested from it.

use std::cmp::Ordering;

use json_tree::Value;

use super::items;
use crate::field::{self, FieldErrors, FieldPath};
use crate::quantity::{Quantity, of};
use crate::tree::{at, list_at};

const OPTIONS_MAX: usize = 10;

/// Validates a capacity. Only devices that several claims can share may have a request policy.
pub(super) fn validate(capacity: &Value, is_shared: bool, path: &FieldPath) -> FieldErrors {
    let Some(policy) = at(capacity, "requestPolicy") else {
        return FieldErrors::new();
    };

    let path = path.child("requestPolicy");

    if !is_shared {
        return field::forbidden(&path, "allowMultipleAllocations must be true").into();
    }

    let whole = quantity(capacity, "value").unwrap_or(Quantity::ZERO);
    let options = list_at(policy, "validValues");
    let range = at(policy, "validRange");
    let default = quantity(policy, "default");

    let required = |name: &str| {
        FieldErrors::from(field::required(
            &path.child("default"),
            format!("required when {name} is defined"),
        ))
    };

    match (options.is_empty(), range, default) {
        (false, Some(_), _) => {
            let text = "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the same time";
            field::forbidden(&path, text).into()
        }
        (false, None, None) => required("validValues"),
        (true, Some(_), None) => required("validRange"),
        (false, None, Some(default)) => {
            validate_options(options, &default, &whole, &path.child("validValues"))
        }
        (true, Some(range), Some(default)) => {
            validate_range(range, &default, &whole, &path.child("validRange"))
        }
        (true, None, _) => FieldErrors::new(),
    }
}

fn quantity(owner: &Value, name: &str) -> Option<Quantity> {
    at(owner, name).map(of)
}

fn is_more(left: &Quantity, right: &Quantity) -> bool {
    left.partial_cmp(right) == Some(Ordering::Greater)
}

fn validate_options(
    options: &[Value],
    default: &Quantity,
    whole: &Quantity,
    path: &FieldPath,
) -> FieldErrors {
    let amounts: Vec<Quantity> = options.iter().map(of).collect();
    let mut errors = FieldErrors::new();

    for (index, pair) in amounts.windows(2).enumerate() {
        if is_more(&pair[0], &pair[1]) {
            let text = "values must be sorted in ascending order";
            errors.push(field::invalid(&path.index(index + 1), pair[1].to_string(), text));
        }
    }

    let rule = |amount: &Quantity, path: &FieldPath| {
        let error = is_more(amount, whole).then(|| {
            let text = format!("option is larger than capacity value: {whole}");
            field::invalid(path, amount.to_string(), text)
        });

        error.into_iter().collect()
    };

    let by_value = |amount: &Quantity| amount.value().to_string();
    errors.extend(items::set(&amounts, OPTIONS_MAX, path, rule, by_value));

    if amounts.len() > OPTIONS_MAX || !amounts.iter().any(|amount| amount == default) {
        let text = "default value is not valid according to the requestPolicy";
        errors.push(field::invalid(path, default.to_string(), text));
    }

    errors
}

fn validate_range(range: &Value, default: &Quantity, whole: &Quantity, path: &FieldPath) -> FieldErrors {
    let min_path = path.child("min");
    let max_path = path.child("max");

    let Some(min) = quantity(range, "min") else {
        return field::required(&min_path, "required when validRange is defined").into();
    };

    let max = quantity(range, "max");

    let mut rules = vec![
        (
            is_more(&min, whole),
            &min_path,
            &min,
            format!("min is larger than capacity value: {whole}"),
        ),
        (
            is_more(&min, default),
            &min_path,
            default,
            format!("default is less than min: {min}"),
        ),
    ];

    if let Some(max) = &max {
        rules.extend([
            (
                is_more(&min, max),
                &max_path,
                &min,
                format!("min is larger than max: {max}"),
            ),
            (
                is_more(max, whole),
                &max_path,
                max,
                format!("max is larger than capacity value: {whole}"),
            ),
            (
                is_more(default, max),
                &max_path,
                default,
                format!("default is more than max: {max}"),
            ),
        ]);
    }

    let broken = rules.into_iter().filter(|(is_broken, ..)| *is_broken);

    let mut errors: FieldErrors = broken
        .map(|(_, path, value, text)| field::invalid(path, value.to_string(), text))
        .collect();

    if let Some(step) = quantity(range, "step") {
        errors.extend(validate_step(
            &step,
            &min,
            [Some(default), max.as_ref()],
            whole,
            &path.child("step"),
        ));
    }

    errors
}

fn validate_step(
    step: &Quantity,
    min: &Quantity,
    fitting: [Option<&Quantity>; 2],
    whole: &Quantity,
    path: &FieldPath,
) -> FieldErrors {
    let next = min.plus(step);
    let mut errors = FieldErrors::new();

    if is_more(&next, whole) {
        let text = format!("one step {next} is larger than capacity value: {whole}");
        errors.push(field::invalid(path, step.to_string(), text));
    }

    for value in fitting.into_iter().flatten() {
        let distance = value.value().saturating_sub(min.value());

        // No value is a multiple of zero. Upstream would fail with a division by zero.
        if distance.checked_rem(step.value()) != Some(0) {
            let text = format!("value is not a multiple of a given step ({step}) from ({min})");
            errors.push(field::invalid(path, value.to_string(), text));
        }
    }

    errors
}
