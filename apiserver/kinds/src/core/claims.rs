//! Fields that volumes and claims share: access modes, storage class, size.

use json_tree::Value;

use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::annotation;
use crate::quantity::{self, Quantity};
use crate::tree::{at, map_at, str_at, strings_at};

/// The access modes of volumes, in alphabetical order.
const ACCESS_MODES: [&str; 4] = [
    "ReadOnlyMany",
    "ReadWriteMany",
    "ReadWriteOnce",
    "ReadWriteOncePod",
];

/// Validates the access modes in `spec`. `ReadWriteOncePod` cannot be combined with others.
pub(crate) fn access_mode_errors(spec: &Value, path: &FieldPath) -> FieldErrors {
    let modes = strings_at(spec, "accessModes");

    let (known, unknown): (Vec<&str>, Vec<&str>) =
        modes.into_iter().partition(|mode| ACCESS_MODES.contains(mode));

    let mut errors: FieldErrors = unknown
        .into_iter()
        .map(|mode| field::not_supported(path, mode, &ACCESS_MODES))
        .collect();

    let is_exclusive = |mode: &&str| *mode == "ReadWriteOncePod";

    if known.iter().any(is_exclusive) && !known.iter().all(is_exclusive) {
        errors.push(field::forbidden(
            path,
            "may not use ReadWriteOncePod with other access modes",
        ));
    }

    errors
}

/// The annotation that specified the class before the field existed.
pub(crate) const BETA_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// The class of a volume or claim, or `None` when it has none. The annotation takes precedence over the
/// field.
pub fn class(obj: &Value) -> Option<&str> {
    annotation(obj, BETA_CLASS).or_else(|| at(obj, "spec.storageClassName")?.as_str())
}

/// The amount of storage in the resource list at a path, zero when absent.
pub(crate) fn storage(obj: &Value, path: &str) -> Quantity {
    let amount = map_at(obj, path).and_then(|amounts| amounts.get("storage"));
    amount.map_or(Quantity::ZERO, quantity::of)
}

/// The amount of storage that a claim requests.
pub fn requested(claim: &Value) -> Quantity {
    storage(claim, "spec.resources.requests")
}

/// The amount of storage that a volume provides.
pub fn capacity(volume: &Value) -> Quantity {
    storage(volume, "spec.capacity")
}

/// The access modes at a path in short form, without repetitions: `RWO,ROX`.
pub(crate) fn short_modes(obj: &Value, path: &str) -> String {
    const SHORT: [(&str, &str); 4] = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];

    let modes = strings_at(obj, path);

    let short = SHORT
        .iter()
        .filter(|(mode, _)| modes.contains(mode))
        .map(|(_, short)| *short);

    short.collect::<Vec<_>>().join(",")
}

/// The phase as a table cell. An object that is being deleted is shown as `Terminating`.
pub(crate) fn phase(obj: &Value) -> &str {
    let is_deleted = at(obj, "metadata.deletionTimestamp").is_some();

    if is_deleted {
        "Terminating"
    } else {
        str_at(obj, "status.phase")
    }
}

/// The string at a path, `<unset>` when absent.
pub(crate) fn or_unset<'a>(obj: &'a Value, path: &str) -> &'a str {
    at(obj, path).and_then(Value::as_str).unwrap_or("<unset>")
}

/// Warnings for sizes that are not a whole number of bytes. `path` is the path of the claim's spec.
pub(crate) fn fractional(claim: &Value, path: &FieldPath) -> Vec<String> {
    let amounts =
        ["requests", "limits"].map(|list| (list, storage(claim, &format!("spec.resources.{list}"))));

    let odd = amounts
        .into_iter()
        .filter(|(_, amount)| !quantity::is_whole(amount));

    odd.map(|(list, amount)| {
        let path = path.child("resources");
        let path = path.child(list);
        let path = path.key("storage");
        let amount = field::quote(&amount.to_string());
        format!("{path}: fractional byte value {amount} is invalid, must be an integer")
    })
    .collect()
}
