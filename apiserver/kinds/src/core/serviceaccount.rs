//! ServiceAccounts. Of the references to secrets, only the names are stored.
//!
//! Upstream: `pkg/registry/core/serviceaccount`, `pkg/apis/core/validation`.

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::names::subdomain_rule;
use crate::tree::{at, list_at_mut, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

/// Minimum validity of a requested token in seconds.
const TOKEN_SECONDS_MIN: i64 = 10 * 60;

/// Maximum validity of a requested token in seconds.
const TOKEN_SECONDS_MAX: i64 = 1 << 32;

const MOUNTABLE_SECRETS: &str = "kubernetes.io/enforce-mountable-secrets";

const COLUMNS: &[TableColumn] = &[TableColumn::NAME, TableColumn::AGE];

pub(super) struct ServiceAccountStrategy;

impl Strategy for ServiceAccountStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("", "v1", "serviceaccounts")
    }

    fn prepare_create(&self, obj: &mut Value) {
        keep_secret_names(obj);
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, _old: &Value) {
        keep_secret_names(new);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        meta::validate(obj, true, subdomain_rule)
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);
        errors.extend(self.validate(new));
        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let has = |obj: &Value| meta::annotation(obj, MOUNTABLE_SECRETS).is_some();

        if !has(new) || old.is_some_and(has) {
            return Vec::new();
        }

        vec![format!(
            "metadata.annotations[{MOUNTABLE_SECRETS}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
        )]
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![columns::name(obj), columns::age(obj, now)]
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}

/// Returns the error in the requested validity of a token.
pub(crate) fn token_validity_error(seconds: i64, path: &FieldPath) -> Option<FieldError> {
    let text = match seconds {
        ..TOKEN_SECONDS_MIN => "may not specify a duration less than 10 minutes",
        TOKEN_SECONDS_MIN..=TOKEN_SECONDS_MAX => return None,
        _ => "may not specify a duration larger than 2^32 seconds",
    };

    Some(field::invalid(path, seconds, text))
}

fn keep_secret_names(obj: &mut Value) {
    if at(obj, "secrets").is_none() {
        return;
    }

    for secret in list_at_mut(obj, "secrets") {
        let name = str_at(secret, "name");

        *secret = if name.is_empty() {
            json!({})
        } else {
            json!({"name": name})
        };
    }
}
