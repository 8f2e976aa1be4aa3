//! StatefulSets.
//!
//! Upstream: `pkg/registry/apps/statefulset`, `pkg/apis/apps/validation`.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use jiff::Timestamp;
use json_tree::{Value, json};

use super::{amount, collisions};
use crate::columns::{self, TableColumn};
use crate::core::claims;
use crate::core::pod::internal;
use crate::core::pod::validate::{self, PodValidationOptions, volume_claims};
use crate::core::podtemplate::container_cell;
use crate::core::workload::{selector, template};
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta::not_negative;
use crate::names::{dns_label, label_rule};
use crate::selector::{SelectorValidationOptions, validate_label_selector};
use crate::tree::{
    at, carry_over, int_at, list_at, list_at_mut, map_at, remove, same_at, set, set_default, str_at,
};
use crate::{ResourceDescriptor, Strategy, Subresource, Tree, meta};

pub(super) struct StatefulSetStrategy;

static RESOURCE: LazyLock<&'static ResourceDescriptor> =
    LazyLock::new(|| ResourceDescriptor::known("apps", "v1", "statefulsets"));

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Ready", "Number of ready pods and of desired pods."),
    TableColumn::AGE,
    TableColumn::text("Containers", "Names of the template's containers.").wide(),
    TableColumn::text("Images", "Images of the template's containers.").wide(),
];

const FIXED: &str = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";

/// The fields of the spec that an update may change.
const CHANGEABLE: [&str; 7] = [
    "replicas",
    "template",
    "updateStrategy",
    "minReadySeconds",
    "ordinals",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
];

impl Strategy for StatefulSetStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        &RESOURCE
    }

    fn default(&self, obj: &mut Tree) {
        if str_at(obj, "spec.podManagementPolicy").is_empty() {
            set(obj, "spec.podManagementPolicy", "OrderedReady");
        }

        if str_at(obj, "spec.updateStrategy.type").is_empty() {
            set(obj, "spec.updateStrategy.type", "RollingUpdate");
            set_default(obj, "spec.updateStrategy.rollingUpdate", json!({}));
        }

        if str_at(obj, "spec.updateStrategy.type") == "RollingUpdate"
            && at(obj, "spec.updateStrategy.rollingUpdate").is_some()
        {
            set_default(obj, "spec.updateStrategy.rollingUpdate.partition", 0);
        }

        for when in ["whenDeleted", "whenScaled"] {
            let path = format!("spec.persistentVolumeClaimRetentionPolicy.{when}");

            if str_at(obj, &path).is_empty() {
                set(obj, &path, "Retain");
            }
        }

        set_default(obj, "spec.replicas", 1);
        set_default(obj, "spec.revisionHistoryLimit", 10);
        template::default(obj);

        list_at_mut(obj, "spec.volumeClaimTemplates")
            .iter_mut()
            .for_each(default_claim);
    }

    fn default_status(&self, _obj: &mut Tree) {}

    fn prepare_create(&self, obj: &mut Tree) {
        set(obj, "status", json!({"replicas": 0, "availableReplicas": 0}));
        meta::start_generation(obj);
        template::drop_disabled(obj, None);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Tree, old: &Tree) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            return;
        }

        carry_over(new, old, "status");
        template::drop_disabled(new, Some(old));
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Tree) -> FieldErrors {
        let mut errors = meta::validate(obj, true, label_rule);

        errors.extend(spec_errors(
            obj,
            &template::options(None),
            SkippedRules::default(),
        ));

        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> FieldErrors {
        if sub == Subresource::Status {
            let mut errors = status_errors(new);
            errors.extend(meta::validate_update(new, old));
            errors.extend(collisions::not_decremented(new, old));
            return errors;
        }

        let mut errors = meta::validate_update(new, old);
        let options = template::options(Some(old));

        let mut skipped = SkippedRules {
            any_service_name: true,
            any_claims: true,
            any_template: false,
        };

        // The stored object may violate a rule that was added later. The template is then not validated.
        skipped.any_template = !spec_errors(old, &options, skipped).is_empty();
        errors.extend(spec_errors(new, &options, skipped));
        errors.extend(fixed(new, old));
        errors
    }

    fn warnings(&self, new: &Tree, old: Option<&Tree>) -> Vec<String> {
        let mut warnings = template::content_warnings(new, old);

        for (index, claim) in list_at(new, "spec.volumeClaimTemplates").iter().enumerate() {
            let path = FieldPath::new("spec.volumeClaimTemplates");
            let path = path.index(index);

            // For an update, upstream adds `Spec` to the path of this warning.
            let path = if old.is_some() { path.child("Spec") } else { path };
            warnings.extend(claims::fractional(claim, &path));
        }

        if int_at(new, "spec.revisionHistoryLimit").is_some_and(|limit| limit < 0) {
            warnings.push("spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is recommended".to_owned());
        }

        warnings
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Tree, now: Timestamp) -> Vec<Tree> {
        let number = |name: &str| int_at(obj, name).unwrap_or(0);

        vec![
            columns::name(obj),
            json!(format!(
                "{}/{}",
                number("status.readyReplicas"),
                number("spec.replicas")
            )),
            columns::age(obj, now),
            json!(container_cell(obj, "spec.template.spec.containers", "name")),
            json!(container_cell(obj, "spec.template.spec.containers", "image")),
        ]
    }
}

/// Sets the kind, the version and the initial phase, which upstream returns in every claim template.
fn default_claim(claim: &mut Value) {
    // The server ignores the kind and version that the client sent.
    set(claim, "kind", "PersistentVolumeClaim");
    set(claim, "apiVersion", "v1");
    set_default(claim, "spec.volumeMode", "Filesystem");

    if str_at(claim, "status.phase").is_empty() {
        set(claim, "status.phase", "Pending");
    }
}

/// Rules that an update skips, because the fields that they check cannot change.
#[derive(Debug, Clone, Copy, Default)]
struct SkippedRules {
    any_service_name: bool,
    any_claims: bool,
    any_template: bool,
}

fn spec_errors(obj: &Value, options: &PodValidationOptions, skipped: SkippedRules) -> FieldErrors {
    let null = Value::Null;
    let spec = at(obj, "spec").unwrap_or(&null);
    let path = FieldPath::new("spec");
    let mut errors: FieldErrors = management_error(spec, &path).into_iter().collect();
    errors.extend(strategy_errors(spec, &path.child("updateStrategy")));

    errors.extend(retention_errors(
        spec,
        &path.child("persistentVolumeClaimRetentionPolicy"),
    ));

    if !skipped.any_claims {
        let claims = volume_claims::ClaimValidationOptions::default();

        for (index, claim) in list_at(spec, "volumeClaimTemplates").iter().enumerate() {
            let path = path.item("volumeClaimTemplates", index);
            let path = path.child("spec");

            errors.extend(volume_claims::claim_spec(
                at(claim, "spec").unwrap_or(&null),
                claims,
                &path,
            ));
        }
    }

    for name in ["replicas", "minReadySeconds", "ordinals.start"] {
        errors.extend(not_negative(spec, name, &path));
    }

    let service = str_at(spec, "serviceName");

    if !skipped.any_service_name && !service.is_empty() {
        let path = path.child("serviceName");
        errors.extend(field::invalid_each(&path, service, dns_label(service)));
    }

    errors.extend(selector_errors(spec, &path.child("selector")));

    if selector::is_usable(spec) {
        errors.extend(template_errors(spec, &path.child("template"), options, skipped));
    } else {
        errors.push(field::invalid(
            &path.child("selector"),
            selector::printed(at(spec, "selector")),
            "",
        ));
    }

    errors.extend(template::runs_always(
        spec,
        &path.child("template"),
        "StatefulSet",
    ));

    errors
}

fn management_error(spec: &Value, path: &FieldPath) -> Option<FieldError> {
    let path = path.child("podManagementPolicy");

    match str_at(spec, "podManagementPolicy") {
        "OrderedReady" | "Parallel" => None,
        "" => Some(field::required(&path, "")),
        policy => Some(field::invalid(
            &path,
            policy,
            "must be 'OrderedReady' or 'Parallel'",
        )),
    }
}

fn strategy_errors(spec: &Value, path: &FieldPath) -> FieldErrors {
    let null = Value::Null;
    let strategy = at(spec, "updateStrategy").unwrap_or(&null);
    let rolling = at(strategy, "rollingUpdate");
    let rolling_path = path.child("rollingUpdate");

    match (str_at(strategy, "type"), rolling) {
        ("", _) => field::required(path, "").into(),
        ("OnDelete", Some(rolling)) => {
            let value = internal::bad_value("RollingUpdateStatefulSetStrategy", Some(rolling));

            field::invalid(
                &rolling_path,
                value,
                "only allowed for updateStrategy 'RollingUpdate'",
            )
            .into()
        }
        ("RollingUpdate", Some(rolling)) => rolling_errors(rolling, &rolling_path),
        ("OnDelete" | "RollingUpdate", None) => FieldErrors::new(),
        _ => {
            let value = internal::bad_value("StatefulSetUpdateStrategy", Some(strategy));
            field::invalid(path, value, "must be 'RollingUpdate' or 'OnDelete'").into()
        }
    }
}

fn rolling_errors(rolling: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors: FieldErrors = not_negative(rolling, "partition", path).into_iter().collect();
    let unavailable = at(rolling, "maxUnavailable");

    if unavailable.is_some() {
        let path = path.child("maxUnavailable");
        errors.extend(amount::validate(unavailable, &path));

        if amount::is_zero(unavailable) {
            errors.push(field::invalid(&path, unavailable, "cannot be 0"));
        }

        errors.extend(amount::at_most_all(unavailable, &path));
    }

    errors
}

fn retention_errors(spec: &Value, path: &FieldPath) -> FieldErrors {
    let Some(policy) = at(spec, "persistentVolumeClaimRetentionPolicy") else {
        return FieldErrors::new();
    };

    ["whenDeleted", "whenScaled"]
        .into_iter()
        .filter(|when| !matches!(str_at(policy, when), "Retain" | "Delete"))
        .map(|when| field::not_supported(&path.child(when), str_at(policy, when), &["Retain", "Delete"]))
        .collect()
}

fn selector_errors(spec: &Value, path: &FieldPath) -> FieldErrors {
    let Some(selector) = at(spec, "selector") else {
        return field::required(path, "").into();
    };

    let mut errors = validate_label_selector(spec, "selector", SelectorValidationOptions::default(), path);

    if selector::selects_all(spec) {
        let value = selector::printed(Some(selector));

        errors.push(field::invalid(
            path,
            value,
            "empty selector is invalid for statefulset",
        ));
    }

    errors
}

fn template_errors(
    spec: &Value,
    path: &FieldPath,
    options: &PodValidationOptions,
    skipped: SkippedRules,
) -> FieldErrors {
    let template = completed_template(spec);
    let mut errors: FieldErrors = selector::mismatch(spec, &template, path).into_iter().collect();

    if !skipped.any_template {
        errors.extend(validate::template(&template, path, options));
    }

    errors.extend(validate::template_metadata(&template, path, options));
    errors
}

/// The template as the controller completes it: without the hostname and subdomain, which the StatefulSet
/// sets, and with one volume for each claim template.
fn completed_template(spec: &Value) -> Value {
    let mut template = at(spec, "template").cloned().unwrap_or(Value::Null);
    let claims = list_at(spec, "volumeClaimTemplates");

    if !template.is_object() {
        return template;
    }

    remove(&mut template, "spec.subdomain");
    remove(&mut template, "spec.hostname");

    if claims.is_empty() {
        return template;
    }

    let names: Vec<&str> = claims
        .iter()
        .map(|claim| str_at(claim, "metadata.name"))
        .collect();

    let mut volumes: Vec<Value> = names
        .iter()
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
        .collect();

    volumes.dedup();
    let others = list_at(&template, "spec.volumes");
    let names: BTreeSet<_> = names.into_iter().collect();

    volumes.extend(
        others
            .iter()
            .filter(|volume| !names.contains(&str_at(volume, "name")))
            .cloned(),
    );

    set(&mut template, "spec.volumes", volumes);
    template
}

fn fixed(new: &Value, old: &Value) -> Option<FieldError> {
    let mut new = new.clone();

    for name in CHANGEABLE {
        carry_over(&mut new, old, &format!("spec.{name}"));
    }

    // Stored claim templates contain a default status that the client may omit.
    (!same_at(&new, old, "spec")).then(|| field::forbidden(&FieldPath::new("spec"), FIXED))
}

fn status_errors(obj: &Value) -> FieldErrors {
    let status = Value::Object(map_at(obj, "status").cloned().unwrap_or_default());
    let path = FieldPath::new("status");
    let number = |name: &str| int_at(&status, name).unwrap_or(0);
    let mut errors = FieldErrors::new();

    for name in [
        "replicas",
        "readyReplicas",
        "currentReplicas",
        "updatedReplicas",
        "availableReplicas",
        "observedGeneration",
        "collisionCount",
    ] {
        errors.extend(not_negative(&status, name, &path));
    }

    let mut at_most = |name: &str, limit: &str| {
        if number(name) > number(limit) {
            let text = format!("cannot be greater than status.{limit}");
            errors.push(field::invalid(&path.child(name), number(name), text));
        }
    };

    for name in [
        "readyReplicas",
        "currentReplicas",
        "updatedReplicas",
        "availableReplicas",
    ] {
        at_most(name, "replicas");
    }

    at_most("availableReplicas", "readyReplicas");
    errors
}
