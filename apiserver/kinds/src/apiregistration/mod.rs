//! APIServices: which server answers for a group version, and the order of groups in discovery.
//!
//! Upstream: `k8s.io/kube-aggregator/pkg/registry/apiservice`, `k8s.io/kube-aggregator/pkg/apis/apiregistration`.

use jiff::Timestamp;
use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta;
use crate::names::{dns_1035_label, dns_subdomain, path_segment_rule, port_number};
use crate::tree::{at, bool_at, carry_over, int_at, list_at, remove, set, set_default, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// The label of APIServices that the servers manage themselves.
pub const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";

const PRIORITY_MAX: i64 = 20_000;
const VERSION_PRIORITY_MAX: i64 = 1000;
const PORT: i64 = 443;

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Service", "The Service whose pods answer, or Local."),
    TableColumn::text("Available", "Whether requests are answered."),
    TableColumn::AGE,
];

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&ApiServiceStrategy]
}

struct ApiServiceStrategy;

impl Strategy for ApiServiceStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("apiregistration.k8s.io", "v1", "apiservices")
    }

    fn default(&self, obj: &mut Value) {
        if at(obj, "spec.service").is_some() {
            set_default(obj, "spec.service.port", PORT);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        remove(obj, "status");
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

    fn stamp(&self, _: Subresource, new: &mut Value, old: Option<&Value>, now: &str) {
        if old.is_none() && at(new, "spec.service").is_none() {
            let condition =
                AvailableCondition::new("True", "Local", "Local APIServices are always available");

            *new = with_condition(new, &condition, now);
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let wanted = format!("{}.{}", str_at(obj, "spec.version"), str_at(obj, "spec.group"));
        let mut errors = meta::validate(obj, false, path_segment_rule);
        let name = str_at(obj, "metadata.name");

        if errors.is_empty() && name != wanted {
            let text = format!(
                "must be `spec.version+\".\"+spec.group`: {}",
                field::quote(&wanted)
            );

            errors.push(field::invalid(&FieldPath::new("metadata.name"), name, text));
        }

        errors.extend(spec(obj));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            errors.extend(conditions(new));
        } else {
            errors.extend(self.validate(new));
        }

        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let service = match at(obj, "spec.service") {
            None => "Local".to_owned(),
            Some(service) => format!("{}/{}", str_at(service, "namespace"), str_at(service, "name")),
        };

        let available = available(obj).map_or_else(
            || "Unknown".to_owned(),
            |condition| match (str_at(condition, "status"), str_at(condition, "reason")) {
                (status @ "True", _) | (status, "") => status.to_owned(),
                (status, reason) => format!("{status} ({reason})"),
            },
        );

        vec![
            columns::name(obj),
            json!(service),
            json!(available),
            columns::age(obj, now),
        ]
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

fn spec(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("spec");
    let group = str_at(obj, "spec.group");
    let version = str_at(obj, "spec.version");
    let mut errors = FieldErrors::new();

    if group.is_empty() {
        if version != "v1" {
            let text = "only v1 may have an empty group and it better be legacy kube";
            errors.push(field::required(&path.child("group"), text));
        }
    } else {
        errors.extend(field::invalid_each(
            &path.child("group"),
            group,
            dns_subdomain(group),
        ));
    }

    errors.extend(field::invalid_each(
        &path.child("version"),
        version,
        dns_1035_label(version),
    ));

    let limits = [
        ("groupPriorityMinimum", PRIORITY_MAX),
        ("versionPriority", VERSION_PRIORITY_MAX),
    ];

    for (name, max) in limits {
        let value = int_at(obj, &format!("spec.{name}")).unwrap_or(0);

        if !(1..=max).contains(&value) {
            errors.push(field::invalid(
                &path.child(name),
                value,
                format!("must be positive and less than {max}"),
            ));
        }
    }

    let bundle = str_at(obj, "spec.caBundle");
    let is_unverified = bool_at(obj, "spec.insecureSkipTLSVerify") == Some(true);

    let Some(service) = at(obj, "spec.service") else {
        if !bundle.is_empty() {
            let size = format!("{} bytes", decoded_len(bundle));

            errors.push(field::invalid(
                &path.child("caBundle"),
                size,
                "local APIServices may not have a caBundle",
            ));
        }

        if is_unverified {
            let text = "local APIServices may not have insecureSkipTLSVerify";
            errors.push(field::invalid(&path.child("insecureSkipTLSVerify"), true, text));
        }

        return errors;
    };

    for name in ["namespace", "name"]
        .into_iter()
        .filter(|name| str_at(service, name).is_empty())
    {
        errors.push(field::required(&path.child(&format!("service.{name}")), ""));
    }

    let port = int_at(service, "port").unwrap_or(0);

    if let Some(problem) = port_number(port) {
        errors.push(field::invalid(
            &path.child("service.port"),
            port,
            format!("port is not valid: {problem}"),
        ));
    }

    if is_unverified && !bundle.is_empty() {
        let text = "may not be true if caBundle is present";
        errors.push(field::invalid(&path.child("insecureSkipTLSVerify"), true, text));
    }

    errors
}

/// Number of bytes that a base64 text encodes.
fn decoded_len(text: &str) -> usize {
    text.trim_end_matches('=').len() * 3 / 4
}

fn conditions(obj: &Value) -> FieldErrors {
    const STATUSES: [&str; 3] = ["True", "False", "Unknown"];
    let all = list_at(obj, "status.conditions").iter().enumerate();
    let wrong = all.filter(|(_, condition)| !STATUSES.contains(&str_at(condition, "status")));

    let error = |(index, condition): (usize, &Value)| {
        let path = FieldPath::new("status.conditions");
        let path = path.index(index);
        let path = path.child("status");
        field::not_supported(&path, str_at(condition, "status"), &STATUSES)
    };

    wrong.map(error).collect()
}

/// The condition Available of an APIService.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AvailableCondition {
    /// `True`, `False` or `Unknown`.
    pub status: &'static str,
    /// The reason in one word.
    pub reason: &'static str,
    /// The reason in a sentence.
    pub message: String,
}

impl AvailableCondition {
    /// Creates a condition.
    pub fn new(status: &'static str, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            reason,
            message: message.into(),
        }
    }
}

fn available(obj: &Value) -> Option<&Value> {
    list_at(obj, "status.conditions")
        .iter()
        .find(|condition| str_at(condition, "type") == "Available")
}

/// Whether the condition Available of an APIService is true.
pub fn is_available(obj: &Value) -> bool {
    available(obj).is_some_and(|condition| str_at(condition, "status") == "True")
}

/// Returns the APIService with this condition Available. The transition time changes only if the status does.
pub fn with_condition(obj: &Value, condition: &AvailableCondition, now: &str) -> Value {
    let known = available(obj).filter(|known| str_at(known, "status") == condition.status);
    let since = known.map_or(now, |known| str_at(known, "lastTransitionTime"));

    let new = json!({
        "type": "Available",
        "status": condition.status,
        "lastTransitionTime": since,
        "reason": condition.reason,
        "message": condition.message,
    });

    let others = list_at(obj, "status.conditions").iter();

    let others = others
        .filter(|other| str_at(other, "type") != "Available")
        .cloned();

    let all: Vec<Value> = others.chain([new]).collect();
    let mut changed = obj.clone();
    set(&mut changed, "status.conditions", Value::Array(all));
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(spec: Value) -> Value {
        let mut obj = json!({"metadata": {"name": "v1.sea.example.net"}, "spec": {
            "group": "sea.example.net", "version": "v1", "groupPriorityMinimum": 1000, "versionPriority": 10}});

        for (key, value) in spec.as_object().into_iter().flatten() {
            obj["spec"][key] = value.clone();
        }

        obj
    }

    fn check(spec: Value, expect: &[&str]) {
        let errors: Vec<String> = ApiServiceStrategy
            .validate(&service(spec))
            .iter()
            .map(ToString::to_string)
            .collect();

        assert_eq!(errors, expect);
    }

    #[test]
    fn invalid_services_are_refused_with_upstreams_texts() {
        check(json!({}), &[]);

        check(
            json!({"versionPriority": 1001}),
            &["spec.versionPriority: Invalid value: 1001: must be positive and less than 1000"],
        );

        let tls = "spec.insecureSkipTLSVerify: Invalid value: true: ";

        check(
            json!({"insecureSkipTLSVerify": true}),
            &[&format!(
                "{tls}local APIServices may not have insecureSkipTLSVerify"
            )],
        );

        let backend = json!({"namespace": "a", "name": "b", "port": 443});

        check(
            json!({"service": backend, "insecureSkipTLSVerify": true, "caBundle": "YQ=="}),
            &[&format!("{tls}may not be true if caBundle is present")],
        );

        check(
            json!({"version": "v2"}),
            &[
                "metadata.name: Invalid value: \"v1.sea.example.net\": must be `spec.version+\".\"+spec.group`: \"v2.sea.example.net\"",
            ],
        );
    }

    #[test]
    fn a_condition_keeps_its_time_until_the_status_changes() {
        let time =
            |obj: &Value| str_at(&list_at(obj, "status.conditions")[0], "lastTransitionTime").to_owned();

        let first = with_condition(
            &service(json!({})),
            &AvailableCondition::new("True", "Passed", "a"),
            "1",
        );

        let second = with_condition(&first, &AvailableCondition::new("True", "Passed", "b"), "2");

        let third = with_condition(
            &second,
            &AvailableCondition::new("False", "ServiceNotFound", "c"),
            "3",
        );

        assert_eq!([time(&first), time(&second), time(&third)], ["1", "1", "3"]);
        assert!(is_available(&second));
        assert!(!is_available(&third));
    }
}
