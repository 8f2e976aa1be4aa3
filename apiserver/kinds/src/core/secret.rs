//! Secrets: the data that each type requires, and optional immutability. Errors never contain the secret
//! data.
//!
//! Upstream: `pkg/registry/core/secret`, `pkg/apis/core/validation`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{config_key, subdomain_rule};
use crate::tree::{at, bool_at, carry_over, entries_at, map_at, remove, same_at, set, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

/// Maximum total size of all values of a ConfigMap or Secret.
pub(super) const DATA_BYTES_MAX: usize = 1024 * 1024;
/// The annotation with the name of the token's service account.
const ACCOUNT_ANNOTATION: &str = "kubernetes.io/service-account.name";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Type", "Type of the secret."),
    TableColumn::text("Data", "Number of entries."),
    TableColumn::AGE,
];

pub(super) struct SecretStrategy;

impl Strategy for SecretStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("", "v1", "secrets")
    }

    fn default(&self, obj: &mut Value) {
        if str_at(obj, "type").is_empty() {
            set(obj, "type", "Opaque");
        }

        merge_string_data(obj);
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, old: &Value) {
        if str_at(new, "type").is_empty() {
            carry_over(new, old, "type");
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        let data = FieldPath::new("data");
        let mut bytes = 0;

        for (key, value) in entries_at(obj, "data") {
            errors.extend(field::invalid_each(&data.key(key), key, config_key(key)));
            bytes += decoded_len(value);
        }

        if bytes > DATA_BYTES_MAX {
            errors.push(field::too_long(&data, DATA_BYTES_MAX));
        }

        errors.extend(validate_type(obj, &data));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if str_at(new, "type") != str_at(old, "type") {
            // The value is a string type in Go, which is printed with JSON's escapes.
            errors.push(field::invalid(
                &FieldPath::new("type"),
                at(new, "type"),
                meta::IMMUTABLE,
            ));
        }

        errors.extend(validate_frozen(new, old, &["data"]));
        errors.extend(self.validate(new));
        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        if str_at(new, "type") != "kubernetes.io/tls" {
            return Vec::new();
        }

        let bytes = |key: &str| decode(entry(new, key).unwrap_or(""));

        super::keypair::check(&bytes("tls.crt"), &bytes("tls.key"))
            .err()
            .into_iter()
            .collect()
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let entries = map_at(obj, "data").map_or(0, json_tree::Map::len);

        vec![
            columns::name(obj),
            json!(str_at(obj, "type")),
            json!(entries),
            columns::age(obj, now),
        ]
    }

    fn selectable(&self) -> &'static [&'static str] {
        &["type"]
    }

    fn attributes(&self, obj: &Value) -> Vec<(&'static str, String)> {
        vec![("type", str_at(obj, "type").to_owned())]
    }
}

/// Rejects changes of the given fields, and of `immutable` itself, once `immutable` is set.
pub(super) fn validate_frozen(new: &Value, old: &Value, fields: &[&str]) -> FieldErrors {
    const TEXT: &str = "field is immutable when `immutable` is set";

    if bool_at(old, "immutable") != Some(true) {
        return FieldErrors::new();
    }

    let mut errors = FieldErrors::new();

    if bool_at(new, "immutable") != Some(true) {
        errors.push(field::forbidden(&FieldPath::new("immutable"), TEXT));
    }

    let changed = fields.iter().filter(|name| !same_at(new, old, name));
    errors.extend(changed.map(|name| field::forbidden(&FieldPath::new(name), TEXT)));
    errors
}

/// The number of bytes that a base64 text encodes.
pub(super) fn decoded_len(text: &str) -> usize {
    let digits = text.trim_end_matches('=').len();
    digits * 3 / 4
}

fn decode(text: &str) -> Vec<u8> {
    STANDARD.decode(text).unwrap_or_default()
}

/// `stringData` is write-only: its values are encoded and stored in `data`.
fn merge_string_data(obj: &mut Value) {
    let Some(Value::Object(texts)) = remove(obj, "stringData") else {
        return;
    };

    if texts.is_empty() {
        return;
    }

    set_default(obj, "data", json!({}));

    for (key, text) in texts {
        obj["data"][key] = json!(STANDARD.encode(text.as_str().unwrap_or("")));
    }
}

fn entry<'a>(obj: &'a Value, key: &str) -> Option<&'a str> {
    map_at(obj, "data")?
        .get(key)
        .map(|value| value.as_str().unwrap_or(""))
}

fn validate_type(obj: &Value, data: &FieldPath) -> FieldErrors {
    let require = |key: &str| {
        entry(obj, key)
            .is_none()
            .then(|| field::required(&data.key(key), ""))
    };

    match str_at(obj, "type") {
        "kubernetes.io/service-account-token" => {
            let is_set = meta::annotation(obj, ACCOUNT_ANNOTATION).is_some_and(|name| !name.is_empty());
            let path = FieldPath::new("metadata.annotations");
            let path = path.key(ACCOUNT_ANNOTATION);

            if is_set {
                FieldErrors::new()
            } else {
                field::required(&path, "").into()
            }
        }
        "kubernetes.io/dockercfg" => validate_json(obj, ".dockercfg", data),
        "kubernetes.io/dockerconfigjson" => validate_json(obj, ".dockerconfigjson", data),
        "kubernetes.io/basic-auth" => {
            let missing: FieldErrors = ["username", "password"].into_iter().filter_map(require).collect();

            if missing.len() == 2 {
                missing
            } else {
                FieldErrors::new()
            }
        }
        "kubernetes.io/ssh-auth" => {
            let key = "ssh-privatekey";

            if entry(obj, key).unwrap_or("").is_empty() {
                field::required(&data.key(key), "").into()
            } else {
                FieldErrors::new()
            }
        }
        "kubernetes.io/tls" => ["tls.crt", "tls.key"].into_iter().filter_map(require).collect(),
        _ => FieldErrors::new(),
    }
}

fn validate_json(obj: &Value, key: &str, data: &FieldPath) -> FieldErrors {
    let path = data.key(key);

    let Some(text) = entry(obj, key) else {
        return field::required(&path, "").into();
    };

    match super::gojson::object_error(&decode(text)) {
        Some(error) => field::invalid(&path, "<secret contents redacted>", error).into(),
        None => FieldErrors::new(),
    }
}
