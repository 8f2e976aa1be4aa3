//! The kind CustomResourceDefinition.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/registry/customresourcedefinition`.

use json_tree::{Value, json};

use super::validate;
use crate::field::FieldErrors;
use crate::meta;
use crate::tree::{at, bool_at, carry_over, list_at, remove, set, set_default, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

pub(super) struct CrdStrategy;

impl Strategy for CrdStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("apiextensions.k8s.io", "v1", "customresourcedefinitions")
    }

    fn default(&self, obj: &mut Value) {
        let kind = str_at(obj, "spec.names.kind").to_owned();

        if !kind.is_empty() {
            set_text_default(obj, "spec.names.singular", kind.to_lowercase());
            set_text_default(obj, "spec.names.listKind", format!("{kind}List"));
        }

        set_default(obj, "spec.conversion", json!({"strategy": "None"}));

        if at(obj, "spec.conversion.webhook.clientConfig.service").is_some() {
            set_default(obj, "spec.conversion.webhook.clientConfig.service.port", 443);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        meta::start_generation(obj);
        let names = json!({"kind": "", "plural": ""});

        set(
            obj,
            "status",
            json!({"acceptedNames": names, "conditions": null, "storedVersions": null}),
        );

        add_stored_version(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            meta::keep_for_status(new, old);

            if strings_at(new, "status.storedVersions").is_empty() {
                add_stored_version(new);
            }

            return;
        }

        carry_over(new, old, "status");
        meta::count_generation(new, old, &["spec"]);
        add_stored_version(new);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        validate::definition(obj)
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        if sub == Subresource::Status {
            validate::status(new)
        } else {
            validate::update(new, old)
        }
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

fn set_text_default(obj: &mut Value, path: &str, value: String) {
    if str_at(obj, path).is_empty() {
        set(obj, path, value);
    }
}

/// Adds the storage version to those in which objects may be stored.
fn add_stored_version(obj: &mut Value) {
    let versions = list_at(obj, "spec.versions").iter();

    let storage = versions
        .clone()
        .find(|version| bool_at(version, "storage") == Some(true));

    let Some(storage) = storage.map(|version| str_at(version, "name").to_owned()) else {
        return;
    };

    let mut stored: Vec<String> = strings_at(obj, "status.storedVersions")
        .into_iter()
        .map(str::to_owned)
        .collect();

    if !stored.contains(&storage) {
        stored.push(storage);
        remove(obj, "status.storedVersions");
        set(obj, "status.storedVersions", json!(stored));
    }
}
