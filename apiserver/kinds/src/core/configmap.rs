//! ConfigMaps: keys that are valid file names, a size limit, and optional immutability.
//!
//! Upstream: `pkg/registry/core/configmap`, `pkg/apis/core/validation`.

use json_tree::{Value, json};

use super::secret::{DATA_BYTES_MAX, decoded_len, validate_frozen};
use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{config_key, subdomain_rule};
use crate::tree::map_at;
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Data", "Number of entries."),
    TableColumn::AGE,
];

pub(super) struct ConfigMapStrategy;

impl Strategy for ConfigMapStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("", "v1", "configmaps")
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        let binary = map_at(obj, "binaryData");
        let mut bytes = 0;
        let data_path = FieldPath::new("data");
        let binary_path = FieldPath::new("binaryData");

        for (key, value) in map_at(obj, "data").into_iter().flatten() {
            let path = data_path.key(key);
            errors.extend(field::invalid_each(&path, key, config_key(key)));

            if binary.is_some_and(|binary| binary.contains_key(key)) {
                errors.push(field::invalid(
                    &path,
                    key,
                    "duplicate of key present in binaryData",
                ));
            }

            bytes += value.as_str().map_or(0, str::len);
        }

        for (key, value) in binary.into_iter().flatten() {
            let path = binary_path.key(key);
            errors.extend(field::invalid_each(&path, key, config_key(key)));
            bytes += value.as_str().map_or(0, decoded_len);
        }

        if bytes > DATA_BYTES_MAX {
            // The error concerns the whole object, which has no path. Upstream prints an empty name as `[]`.
            errors.push(field::too_long(&FieldPath::new("[]"), DATA_BYTES_MAX));
        }

        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);
        errors.extend(validate_frozen(new, old, &["data", "binaryData"]));
        errors.extend(self.validate(new));
        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let entries = ["data", "binaryData"]
            .iter()
            .map(|name| map_at(obj, name).map_or(0, json_tree::Map::len));

        vec![
            columns::name(obj),
            json!(entries.sum::<usize>()),
            columns::age(obj, now),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients of client-go read the path before the message.
    #[test]
    fn the_error_for_too_much_data_has_an_empty_path() {
        let large = json!({"metadata": {"name": "a", "namespace": "b"}, "data": {"k": "x".repeat(DATA_BYTES_MAX + 1)}});

        let errors: Vec<String> = ConfigMapStrategy
            .validate(&large)
            .iter()
            .map(ToString::to_string)
            .collect();

        assert_eq!(errors, ["[]: Too long: may not be more than 1048576 bytes"]);
    }
}
