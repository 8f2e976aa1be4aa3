//! How much of a device's capacity a request consumes.

use std::collections::BTreeMap;

use api_objects::tree::{at, list_at};
use json_tree::Value;
use values::quantity::{self, Quantity, QuantityFormat};

/// Thousandths of each capacity, by its name.
pub(super) type ConsumedCapacity = BTreeMap<String, i128>;

/// A quantity in thousandths; zero if it is missing.
pub(super) fn amount(quantity: &Value) -> i128 {
    quantity.as_str().and_then(quantity::millis).unwrap_or(0)
}

/// The entries of an object that may be missing.
pub(super) fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Whether the device has every requested capacity in a sufficient size.
pub(super) fn suffices(capacities: &Value, requests: &Value) -> bool {
    entries(requests).all(|(name, wanted)| {
        capacities
            .get(name)
            .is_some_and(|has| amount(&has["value"]) >= amount(wanted))
    })
}

/// What a request takes from a shared device. `None` if a policy of the device does not allow the request.
pub(super) fn consumed(capacities: &Value, requests: &Value) -> Option<ConsumedCapacity> {
    let mut consumed = ConsumedCapacity::new();

    for (name, capacity) in entries(capacities) {
        let taken = match requests.get(name) {
            Some(wanted) => rounded(amount(wanted), &capacity["requestPolicy"])?,
            None => amount(at(capacity, "requestPolicy.default").unwrap_or(&capacity["value"])),
        };

        consumed.insert(name.clone(), taken);
    }

    Some(consumed)
}

/// The smallest valid amount that is not less than the wanted one.
fn rounded(wanted: i128, policy: &Value) -> Option<i128> {
    let values = list_at(policy, "validValues");

    if !values.is_empty() {
        return values.iter().map(amount).filter(|valid| *valid >= wanted).min();
    }

    let range = &policy["validRange"];
    let least = amount(&range["min"]);
    let step = amount(&range["step"]).max(1);
    let valid = least + ((wanted - least).max(0) + step - 1) / step * step;

    range
        .get("max")
        .is_none_or(|max| valid <= amount(max))
        .then_some(valid)
}

/// An amount in the notation of the capacity from which it is taken.
pub(super) fn text(millis: i128, capacity: &Value) -> String {
    let format =
        Quantity::from_tree(&capacity["value"]).map_or(QuantityFormat::DecimalSi, |whole| whole.format());

    match i64::try_from(millis) {
        Ok(millis) if millis % 1000 != 0 => Quantity::new_milli(millis, format).to_string(),
        _ => Quantity::new(i64::try_from(millis / 1000).unwrap_or(i64::MAX), format).to_string(),
    }
}
