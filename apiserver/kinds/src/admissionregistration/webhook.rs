//! MutatingWebhookConfigurations and ValidatingWebhookConfigurations. They differ only in the reinvocation
//! policy.

use std::collections::HashSet;

use json_tree::{Value, json};

use super::{client_config, match_conditions, policy, rule};
use crate::columns::{self, TableColumn};
use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::names::{dns_1035_label, dns_subdomain, subdomain_rule};
use crate::selector::{SelectorValidationOptions, has_invalid_value, validate_label_selector};
use crate::tree::{at, int_at, list_at, list_at_mut, set_default, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

/// The versions of AdmissionReview that the server sends.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const SIDE_EFFECTS: [&str; 2] = ["None", "NoneOnDryRun"];
/// The values of older versions of the API, which stored objects may still have.
const OLD_SIDE_EFFECTS: [&str; 4] = ["None", "NoneOnDryRun", "Some", "Unknown"];
const TIMEOUT_SECONDS_MAX: i64 = 30;
const DEFAULT_TIMEOUT_SECONDS: i64 = 10;

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::integer("Webhooks", "Number of webhooks in the configuration."),
    TableColumn::AGE,
];

pub(super) struct MutatingWebhookStrategy;
pub(super) struct ValidatingWebhookStrategy;

impl Strategy for MutatingWebhookStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!(
            "admissionregistration.k8s.io",
            "v1",
            "mutatingwebhookconfigurations"
        )
    }

    fn default(&self, obj: &mut Value) {
        default(obj);

        for webhook in list_at_mut(obj, "webhooks") {
            set_default(webhook, "reinvocationPolicy", "Never");
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        meta::start_generation(obj);
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, old: &Value) {
        meta::count_generation(new, old, &["webhooks"]);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        validate(obj, RelaxedRules::default())
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        validate_update(new, old)
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        policy::warn_of_name(new)
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        row(obj, now)
    }
}

impl Strategy for ValidatingWebhookStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!(
            "admissionregistration.k8s.io",
            "v1",
            "validatingwebhookconfigurations"
        )
    }

    fn default(&self, obj: &mut Value) {
        default(obj);
    }

    fn prepare_create(&self, obj: &mut Value) {
        meta::start_generation(obj);
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, old: &Value) {
        meta::count_generation(new, old, &["webhooks"]);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        validate(obj, RelaxedRules::default())
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        validate_update(new, old)
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        policy::warn_of_name(new)
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        row(obj, now)
    }
}

fn row(obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
    vec![
        columns::name(obj),
        json!(list_at(obj, "webhooks").len()),
        columns::age(obj, now),
    ]
}

fn default(obj: &mut Value) {
    for webhook in list_at_mut(obj, "webhooks") {
        set_default(webhook, "failurePolicy", "Fail");
        set_default(webhook, "matchPolicy", "Equivalent");
        set_default(webhook, "namespaceSelector", json!({}));
        set_default(webhook, "objectSelector", json!({}));
        set_default(webhook, "timeoutSeconds", DEFAULT_TIMEOUT_SECONDS);

        if at(webhook, "clientConfig.service").is_some() {
            set_default(webhook, "clientConfig.service.port", client_config::DEFAULT_PORT);
        }

        for rule in list_at_mut(webhook, "rules") {
            set_default(rule, "scope", "*");
        }
    }
}

/// The rules that are relaxed because the stored object already violates them.
#[derive(Clone, Copy, Default)]
struct RelaxedRules {
    has_side_effects: bool,
    has_unknown_versions: bool,
    has_repeated_names: bool,
    /// Conditions are not checked again if an update keeps them.
    has_same_conditions: bool,
    selectors: SelectorValidationOptions,
}

impl RelaxedRules {
    fn of(old: &Value, new: &Value) -> Self {
        let webhooks = list_at(old, "webhooks");
        let mut names = HashSet::new();

        let any_values = webhooks.iter().any(|webhook| {
            has_invalid_value(webhook, "namespaceSelector") || has_invalid_value(webhook, "objectSelector")
        });

        Self {
            has_side_effects: webhooks
                .iter()
                .any(|webhook| !SIDE_EFFECTS.contains(&str_at(webhook, "sideEffects"))),
            has_unknown_versions: webhooks.iter().any(|webhook| !has_known_version(webhook)),
            has_repeated_names: !webhooks
                .iter()
                .all(|webhook| names.insert(str_at(webhook, "name"))),
            has_same_conditions: conditions(old).eq(conditions(new)),
            selectors: SelectorValidationOptions {
                any_values,
                any_operator: false,
            },
        }
    }
}

/// The match conditions of each webhook.
fn conditions(configuration: &Value) -> impl Iterator<Item = &[Value]> {
    list_at(configuration, "webhooks")
        .iter()
        .map(|webhook| list_at(webhook, "matchConditions"))
}

fn validate_update(new: &Value, old: &Value) -> FieldErrors {
    let mut errors = validate(new, RelaxedRules::of(old, new));
    errors.extend(meta::validate_update(new, old));
    errors
}

fn validate(obj: &Value, stored: RelaxedRules) -> FieldErrors {
    let mut errors = meta::validate(obj, false, subdomain_rule);
    let mut names = HashSet::new();

    for (index, webhook) in list_at(obj, "webhooks").iter().enumerate() {
        let path = FieldPath::new("webhooks");
        let path = path.index(index);
        errors.extend(validate_webhook(webhook, stored, &path));

        errors.extend(validate_versions(
            webhook,
            stored,
            &path.child("admissionReviewVersions"),
        ));

        let name = str_at(webhook, "name");

        if !stored.has_repeated_names && !name.is_empty() && !names.insert(name) {
            errors.push(field::duplicate(&path.child("name"), name));
        }
    }

    errors
}

fn validate_webhook(webhook: &Value, stored: RelaxedRules, path: &FieldPath) -> FieldErrors {
    let mut errors = validate_name(str_at(webhook, "name"), &path.child("name"));

    for (index, rule) in list_at(webhook, "rules").iter().enumerate() {
        errors.extend(rule::validate(rule, &path.child("rules").index(index)));
    }

    errors.extend(one_of(webhook, "failurePolicy", &["Fail", "Ignore"], path));
    errors.extend(one_of(webhook, "matchPolicy", &["Equivalent", "Exact"], path));

    let side_effects: &[&str] = if stored.has_side_effects {
        &OLD_SIDE_EFFECTS
    } else {
        &SIDE_EFFECTS
    };

    if str_at(webhook, "sideEffects").is_empty() {
        let text = format!("must specify one of {}", side_effects.join(", "));
        errors.push(field::required(&path.child("sideEffects"), text));
    }

    errors.extend(one_of(webhook, "sideEffects", side_effects, path));

    if let Some(seconds) =
        int_at(webhook, "timeoutSeconds").filter(|s| !(1..=TIMEOUT_SECONDS_MAX).contains(s))
    {
        let text = format!("the timeout value must be between 1 and {TIMEOUT_SECONDS_MAX} seconds");
        errors.push(field::invalid(&path.child("timeoutSeconds"), seconds, text));
    }

    for name in ["namespaceSelector", "objectSelector"] {
        errors.extend(validate_label_selector(
            webhook,
            name,
            stored.selectors,
            &path.child(name),
        ));
    }

    errors.extend(one_of(
        webhook,
        "reinvocationPolicy",
        &["IfNeeded", "Never"],
        path,
    ));

    let client = at(webhook, "clientConfig").unwrap_or(&Value::Null);
    errors.extend(client_config::validate(client, &path.child("clientConfig")));

    if !stored.has_same_conditions {
        let conditions = list_at(webhook, "matchConditions");

        errors.extend(match_conditions::validate(
            conditions,
            false,
            &path.child("matchConditions"),
        ));
    }

    errors
}

/// A name has at least three parts, so that it identifies the owner of the webhook.
fn validate_name(name: &str, path: &FieldPath) -> FieldErrors {
    if name.is_empty() {
        return field::required(path, "").into();
    }

    let problems = dns_subdomain(name);

    if !problems.is_empty() {
        return field::invalid(path, name, problems.join(",")).into();
    }

    if name.split('.').count() < 3 {
        let text = "should be a domain with at least three segments separated by dots";
        return field::invalid(path, name, text).into();
    }

    FieldErrors::new()
}

fn one_of(webhook: &Value, name: &str, supported: &[&str], path: &FieldPath) -> Option<FieldError> {
    let value = at(webhook, name)?.as_str()?;
    let is_fine = supported.contains(&value) || (name == "sideEffects" && value.is_empty());
    (!is_fine).then(|| field::not_supported(&path.child(name), value, supported))
}

fn has_known_version(webhook: &Value) -> bool {
    strings_at(webhook, "admissionReviewVersions")
        .iter()
        .any(|version| REVIEW_VERSIONS.contains(version))
}

fn validate_versions(webhook: &Value, stored: RelaxedRules, path: &FieldPath) -> FieldErrors {
    let versions = strings_at(webhook, "admissionReviewVersions");
    let known = REVIEW_VERSIONS.join(", ");

    if versions.is_empty() {
        return field::required(path, format!("must specify one of {known}")).into();
    }

    let mut errors = FieldErrors::new();
    let mut seen = HashSet::new();

    for (index, version) in versions.iter().enumerate() {
        let path = path.index(index);

        if !seen.insert(version) {
            errors.push(field::invalid(&path, *version, "duplicate version"));
        } else {
            errors.extend(field::invalid_each(&path, version, dns_1035_label(version)));
        }
    }

    if !stored.has_unknown_versions && !has_known_version(webhook) {
        let text = format!("must include at least one of {known}");
        errors.push(field::invalid(path, BadValue::Json(json!(versions)), text));
    }

    errors
}
