//! Numbers of pods that are given as an integer or as a percentage: `maxSurge: 1`, `maxUnavailable: 25%`.

use json_tree::Value;

use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta::NOT_NEGATIVE;
use crate::names::percent;

/// Validates an amount. An absent amount is the number zero.
pub(crate) fn validate(amount: Option<&Value>, path: &FieldPath) -> FieldErrors {
    match amount.unwrap_or(&Value::Null) {
        Value::String(share) => field::invalid_each(path, share.as_str(), percent(share)),
        number => {
            let number = number.as_i64().unwrap_or(0);

            (number < 0)
                .then(|| field::invalid(path, number, NOT_NEGATIVE))
                .into_iter()
                .collect()
        }
    }
}

/// Rejects a percentage above 100 %.
pub(crate) fn at_most_all(amount: Option<&Value>, path: &FieldPath) -> Option<FieldError> {
    let share = percentage(amount?)?;
    (share > 100).then(|| field::invalid(path, amount, "must not be greater than 100%"))
}

/// Whether the amount is zero, as a number or as a percentage.
pub(crate) fn is_zero(amount: Option<&Value>) -> bool {
    let amount = amount.unwrap_or(&Value::Null);

    let value = percentage(amount)
        .or_else(|| amount.as_i64())
        .or_else(|| amount.as_str()?.parse().ok());

    value.unwrap_or(0) == 0
}

/// The number before the percent sign.
fn percentage(amount: &Value) -> Option<i64> {
    let text = amount.as_str().filter(|text| percent(text).is_empty())?;
    Some(text.trim_end_matches('%').parse().unwrap_or(i64::MAX))
}
