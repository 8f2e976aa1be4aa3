//! FlowSchemas: assign requests to priority levels.
//!
//! Upstream: `pkg/registry/flowcontrol/flowschema`, `pkg/apis/flowcontrol/validation`.

use json_tree::{Value, json};

use super::{bootstrap, keep_all_but_status, rules, validate_conditions};
use crate::columns::{self, TableColumn};
use crate::core::pod::internal;
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::subdomain_rule;
use crate::tree::{at, int_at, list_at, same_at, set, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const PRECEDENCE_DEFAULT: i64 = 1000;
const PRECEDENCE_MAX: i64 = 10_000;
const METHODS: &[&str] = &["ByNamespace", "ByUser"];

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("PriorityLevel", "Priority level of the matching requests."),
    TableColumn::text(
        "MatchingPrecedence",
        "Precedence among matching schemas; the lowest number wins.",
    ),
    TableColumn::text(
        "DistinguisherMethod",
        "Attribute by which requests are grouped into flows.",
    ),
    TableColumn::AGE,
    TableColumn::text("MissingPL", "Whether the priority level is missing."),
];

pub(super) struct FlowSchemaStrategy;

impl Strategy for FlowSchemaStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("flowcontrol.apiserver.k8s.io", "v1", "flowschemas")
    }

    fn default(&self, obj: &mut Value) {
        if precedence(obj) == 0 {
            set(obj, "spec.matchingPrecedence", PRECEDENCE_DEFAULT);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({}));
        meta::start_generation(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            keep_all_but_status(new, old);
            return;
        }

        crate::tree::carry_over(new, old, "status");
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);
        errors.extend(validate_spec(obj));
        let name = str_at(obj, "metadata.name");

        if bootstrap::mandatory_spec("FlowSchema", name).is_some_and(|shipped| !same_at(obj, shipped, "spec"))
        {
            let spec = internal::bad_value("FlowSchemaSpec", at(obj, "spec"));
            let text = format!("spec of '{name}' must equal the fixed value");
            errors.push(field::invalid(&FieldPath::new("spec"), spec, text));
        }

        errors.extend(validate_conditions(obj));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, _old: &Value) -> FieldErrors {
        if sub == Subresource::Status {
            validate_conditions(new)
        } else {
            self.validate(new)
        }
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let method = at(obj, "spec.distinguisherMethod.type").and_then(Value::as_str);

        let dangling = list_at(obj, "status.conditions")
            .iter()
            .find(|condition| str_at(condition, "type") == "Dangling")
            .map_or("?", |condition| str_at(condition, "status"));

        vec![
            columns::name(obj),
            json!(str_at(obj, "spec.priorityLevelConfiguration.name")),
            json!(precedence(obj)),
            json!(method.unwrap_or("<none>")),
            columns::age(obj, now),
            json!(dangling),
        ]
    }
}

fn precedence(obj: &Value) -> i64 {
    int_at(obj, "spec.matchingPrecedence").unwrap_or(0)
}

fn validate_spec(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("spec");
    let mut errors = validate_precedence(obj, &path.child("matchingPrecedence"));

    if let Some(method) = at(obj, "spec.distinguisherMethod")
        && !METHODS.contains(&str_at(method, "type"))
    {
        let value = internal::bad_value("*FlowDistinguisherMethod", Some(method));

        errors.push(field::not_supported(
            &path.child("distinguisherMethod").child("type"),
            value,
            METHODS,
        ));
    }

    let level = str_at(obj, "spec.priorityLevelConfiguration.name");
    let level_path = path.child("priorityLevelConfiguration.name");

    if level.is_empty() {
        errors.push(field::required(&level_path, "must reference a priority level"));
    } else {
        errors.extend(field::invalid_each(
            &level_path,
            level,
            subdomain_rule(level, false),
        ));
    }

    for (index, rule) in list_at(obj, "spec.rules").iter().enumerate() {
        errors.extend(rules::validate(rule, &path.child("rules").index(index)));
    }

    errors
}

fn validate_precedence(obj: &Value, path: &FieldPath) -> FieldErrors {
    let precedence = precedence(obj);
    let is_exempt = str_at(obj, "metadata.name") == "exempt";

    let rules = [
        (precedence <= 0, "must be a positive value".to_owned()),
        (
            precedence > PRECEDENCE_MAX,
            format!("must not be greater than {PRECEDENCE_MAX}"),
        ),
        (
            precedence == 1 && !is_exempt,
            "only the schema named 'exempt' may have matchingPrecedence 1".to_owned(),
        ),
    ];

    let broken = rules.into_iter().filter(|(is_broken, _)| *is_broken);

    broken
        .map(|(_, text)| field::invalid(path, precedence, text))
        .collect()
}
