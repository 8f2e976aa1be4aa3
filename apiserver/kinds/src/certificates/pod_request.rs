//! PodCertificateRequests: a node asks a signer for the certificate of one of its pods.
//!
//! Admission checks that the pod runs on the node, that the writer of the status may sign, and that the certificate is new.
//!
//! Upstream: `pkg/registry/certificates/podcertificaterequest`, `pkg/apis/certificates/validation`.

mod issued;
mod key;

use json_tree::{Value, json};

use super::signer_name;
use crate::columns::{self, TableColumn};
use crate::field::{self, BadValue, FieldErrors, FieldPath};
use crate::names::{dns_subdomain, subdomain_rule};
use crate::tree::{carry_over, entries_at, int_at, list_at, same_at, set, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, conditions, meta};

const UID_BYTES_MAX: usize = 128;
const ANNOTATION_BYTES_MAX: usize = 256 << 10;
const SECONDS: &str = "spec.maxExpirationSeconds";
const DAY_SECONDS: i64 = 24 * 3600;
const OUTCOMES: [&str; 3] = ["Issued", "Denied", "Failed"];
const SELECTABLE: [&str; 3] = ["spec.nodeName", "spec.podName", "spec.signerName"];

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("PodName", "The pod that gets the certificate."),
    TableColumn::text("ServiceAccountName", "The service account of the pod."),
    TableColumn::text("NodeName", "The node of the pod."),
    TableColumn::text("SignerName", "Name of the signer."),
    TableColumn::text(
        "State",
        "Whether the request is pending, issued, denied or has failed.",
    ),
    TableColumn::text(
        "UnverifiedUserAnnotations",
        "What the author of the pod tells the signer.",
    ),
];

pub(super) struct PodCertificateRequestStrategy;

impl Strategy for PodCertificateRequestStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("certificates.k8s.io", "v1beta1", "podcertificaterequests")
    }

    fn default(&self, obj: &mut Value) {
        if int_at(obj, SECONDS).is_none() {
            set_default(obj, SECONDS, DAY_SECONDS);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({}));
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            meta::keep_for_status(new, old);
        } else {
            carry_over(new, old, "status");
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let spec = &obj["spec"];
        let path = FieldPath::new("spec");
        let mut errors = meta::validate(obj, true, subdomain_rule);

        errors.extend(signer_name::validate(
            str_at(spec, "signerName"),
            &path.child("signerName"),
        ));

        errors.extend(annotation_errors(spec, "unverifiedUserAnnotations", &path));

        for [name, uid] in [
            ["podName", "podUID"],
            ["serviceAccountName", "serviceAccountUID"],
            ["nodeName", "nodeUID"],
        ] {
            let text = str_at(spec, name);
            errors.extend(field::invalid_each(&path.child(name), text, dns_subdomain(text)));

            match str_at(spec, uid).len() {
                0 => errors.push(field::invalid(&path.child(uid), "", "must not be empty")),
                1..=UID_BYTES_MAX => {}
                _ => errors.push(field::too_long(&path.child(uid), UID_BYTES_MAX)),
            }
        }

        let seconds = int_at(obj, SECONDS).unwrap_or(0);
        let max = seconds_max(str_at(spec, "signerName"));

        if !(3600..=max).contains(&seconds) {
            errors.push(field::invalid(
                &FieldPath::new(SECONDS),
                seconds,
                format!("must be in the range [3600, {max}]"),
            ));
        }

        errors.extend(key::proven(spec).err().map(|error| *error));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status && errors.is_empty() {
            return status_errors(new, old);
        }

        if !given(&new["spec"]).eq(given(&old["spec"])) {
            errors.push(field::invalid(
                &FieldPath::new("spec"),
                printed(&new["spec"]),
                meta::IMMUTABLE,
            ));
        }

        errors
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn selectable(&self) -> &'static [&'static str] {
        &SELECTABLE
    }

    fn attributes(&self, obj: &Value) -> Vec<(&str, String)> {
        SELECTABLE.map(|path| (path, str_at(obj, path).to_owned())).into()
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, _now: jiff::Timestamp) -> Vec<Value> {
        let mut cells = vec![columns::name(obj)];
        let names = ["podName", "serviceAccountName", "nodeName", "signerName"];
        cells.extend(names.map(|name| json!(str_at(&obj["spec"], name))));
        cells.push(json!(outcome(obj).unwrap_or("Pending")));
        cells.push(json!(columns::labels(obj, "spec.unverifiedUserAnnotations")));
        cells
    }
}

/// The longest lifetime that can be requested from a signer.
pub(crate) fn seconds_max(signer: &str) -> i64 {
    let domain = signer.split('/').next().unwrap_or_default();

    if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") {
        DAY_SECONDS
    } else {
        91 * DAY_SECONDS
    }
}

/// Validates what a pod tells its signer.
pub(crate) fn annotation_errors(owner: &Value, name: &str, path: &FieldPath) -> FieldErrors {
    let entries = entries_at(owner, name);
    let path = path.child(name);
    let mut errors = FieldErrors::new();

    for key in entries.iter().map(|(key, _)| key.to_lowercase()) {
        let faults = meta::validate_label_name(&key, &path);

        if key.is_empty() {
            errors.push(field::required(&path, ""));
        } else if faults.is_empty() && !key.contains('/') {
            errors.push(field::invalid(
                &path,
                &key,
                "must be a domain-prefixed key (such as \"acme.io/foo\")",
            ));
        } else {
            errors.extend(faults);
        }
    }

    if entries
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum::<usize>()
        > ANNOTATION_BYTES_MAX
    {
        errors.push(field::too_long(&path, ANNOTATION_BYTES_MAX));
    }

    errors
}

/// The fields that are not empty. Clients send bytes that are not set as null or as an empty text.
fn given(spec: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let is_empty =
        |value: &Value| value.as_str() == Some("") || value.as_object().is_some_and(json_tree::Map::is_empty);

    crate::members::present(spec).filter(move |(_, value)| !is_empty(value))
}

/// A valid status has at most one condition.
fn outcome(obj: &Value) -> Option<&str> {
    list_at(obj, "status.conditions").first()?["type"].as_str()
}

fn status_errors(new: &Value, old: &Value) -> FieldErrors {
    let errors = condition_errors(&new["status"]);
    let is_changed = |name: &str| !same_at(&new["status"], &old["status"], name);

    let has_certificate = ["certificateChain", "notBefore", "beginRefreshAt", "notAfter"]
        .into_iter()
        .any(is_changed);

    let text = match (outcome(old), outcome(new)) {
        _ if !errors.is_empty() || same_at(new, old, "status") => return errors,
        (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
        (None, Some("Issued")) => return issued::errors(&old["spec"], &new["status"]),
        (None, Some(_)) if !has_certificate => return errors,
        (None, Some(_)) => {
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
        }
        (None, None) => r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
    };

    field::invalid(&FieldPath::new("status"), BadValue::Omitted, text).into()
}

fn condition_errors(status: &Value) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut has_outcome = false;

    for (index, condition) in list_at(status, "conditions").iter().enumerate() {
        // Upstream's path has this dot too.
        let place = format!("status.conditions.[{index}]");
        let path = FieldPath::new(&place);
        let kind = str_at(condition, "type");
        let state = str_at(condition, "status");

        if !OUTCOMES.contains(&kind) {
            errors.push(field::not_supported(&path.child("type"), kind, &OUTCOMES));
            continue;
        }

        if std::mem::replace(&mut has_outcome, true) {
            let text = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            errors.push(field::invalid(&path.child("type"), kind, text));
        }

        if state != "True" {
            errors.push(field::not_supported(&path.child("status"), state, &["True"]));
        }
    }

    errors.extend(conditions::validate(status, &FieldPath::new("status.conditions")));
    errors
}

/// The spec with the names of upstream's internal type.
fn printed(spec: &Value) -> BadValue {
    const NAMES: &str = "SignerName PodName PodUID ServiceAccountName ServiceAccountUID NodeName NodeUID MaxExpirationSeconds \
        PKIXPublicKey ProofOfPossession StubPKCS10Request UnverifiedUserAnnotations";

    let members = NAMES.split(' ').map(|name| {
        let found = crate::members::present(spec).find(|(own, _)| own.eq_ignore_ascii_case(name));

        format!(
            "\"{name}\":{}",
            field::go_json(found.map_or(&Value::Null, |(_, value)| value))
        )
    });

    BadValue::Printed(format!(
        "{{{}}}",
        members.into_iter().collect::<Vec<_>>().join(",")
    ))
}
