//! Validation rules of a schema: whether their expressions can be compiled, and what they may cost.
//!
//! The estimated cost of a rule is that of one evaluation, multiplied by how many values the schema allows in one object.

use std::collections::BTreeSet;
use std::ops::Bound;

use cel_k8s::limits;
use json_tree::Value;

use super::children;
use crate::apiextensions::rules::{CompiledRule, RULES};
use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath, go_json};
use crate::tree::{at, int_at, list_at, str_at};

/// Number of rules that are named if all rules together cost too much.
const EXPENSIVE_MAX: usize = 4;
const ADVICE: &str = "(try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)";

/// Validates the rules of a schema whose form has been checked. Rules at and above the paths in `wrong` are not
/// compiled. The cost of a single rule is not limited if the schema is `unchanged`.
pub(super) fn validate(
    schema: &Value,
    path: &FieldPath,
    wrong: &[FieldError],
    unchanged: bool,
) -> FieldErrors {
    let wrong = wrong.iter().map(|error| &*error.field).collect();

    let mut rules = RuleValidator {
        wrong,
        unchanged,
        errors: FieldErrors::new(),
        total: 0,
        expensive: Vec::new(),
    };

    rules.below(
        schema,
        path,
        &RuleScope {
            values_max: Some(1),
            unrelated: None,
            is_resource: true,
        },
    );

    let mut errors = rules.errors;

    if rules.total > limits::DEFINITION_ESTIMATE {
        let text =
            "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";

        errors.extend(
            rules
                .expensive
                .iter()
                .map(|(_, path)| field::forbidden(&FieldPath::new(path), text)),
        );

        let name = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";

        errors.push(field::forbidden(
            path,
            too_expensive(name, rules.total, limits::DEFINITION_ESTIMATE),
        ));
    }

    errors
}

/// The facts that a schema inherits from the schemas above it.
struct RuleScope {
    /// How many values the schemas above allow; `None` if they do not limit the number.
    values_max: Option<u64>,
    /// The closest list to the root whose items have no predecessors.
    unrelated: Option<String>,
    is_resource: bool,
}

struct RuleValidator<'a> {
    /// The paths of other errors.
    wrong: BTreeSet<&'a str>,
    unchanged: bool,
    errors: FieldErrors,
    total: u64,
    /// The rules with the highest cost, in descending order.
    expensive: Vec<(u64, String)>,
}

impl RuleValidator<'_> {
    fn below(&mut self, schema: &Value, path: &FieldPath, scope: &RuleScope) {
        let values_max = scope
            .values_max
            .and_then(|max| Some(max.saturating_mul(elements_max(schema)?)));

        for (name, child) in children(schema) {
            let is_item = name == "items";

            if !is_item && name != "additionalProperties" && !name.starts_with("properties[") {
                continue;
            }

            let has_relatives = !is_item || str_at(schema, "x-kubernetes-list-type") == "map";

            let unrelated = scope
                .unrelated
                .clone()
                .or_else(|| (!has_relatives).then(|| path.to_string()));

            let is_resource = at(child, "x-kubernetes-embedded-resource") == Some(&Value::Bool(true));

            self.below(
                child,
                &path.child(&name),
                &RuleScope {
                    values_max,
                    unrelated,
                    is_resource,
                },
            );
        }

        let rules = list_at(schema, RULES);

        if rules.is_empty() || self.is_wrong(path) {
            return;
        }

        let path = path.child(RULES);

        let Some((types, compiled)) = CompiledRule::read_all(rules, schema, scope.is_resource) else {
            let text = "unable to convert structural schema to CEL declarations";

            let text =
                format!("internal error: failed to construct type information for {RULES} rules: {text}");

            self.errors.push(field::internal(&path, text));
            return;
        };

        let values_max = scope.values_max.unwrap_or_else(|| types.cardinality_max());

        for (index, (source, rule)) in rules.iter().zip(&compiled).enumerate() {
            self.rule(source, rule, values_max, &path.index(index));
            self.predecessor(source, rule, scope, &path.index(index));
        }
    }

    /// Whether there are other errors at a path or below it.
    fn is_wrong(&self, path: &FieldPath) -> bool {
        let path = &*path.to_string();

        let mut next = self
            .wrong
            .range::<str, _>((Bound::Included(path), Bound::Unbounded));

        next.next().is_some_and(|field| field.starts_with(path))
    }

    /// Checks the expressions of a rule and what they cost.
    fn rule(&mut self, source: &Value, rule: &CompiledRule, values_max: u64, path: &FieldPath) {
        let place = path.child("rule");

        match &rule.program {
            Ok(program) => {
                let cost = program.cost_max().saturating_mul(values_max);
                self.cost("estimated rule cost", cost, &place);
            }
            Err(why) => self.errors.push(FieldError {
                bad_value: shown(source),
                ..field::invalid(&place, "", why)
            }),
        }

        let place = path.child("messageExpression");

        match &rule.message_program {
            Ok(Some(program)) => self.cost("estimated messageExpression cost", program.cost_max(), &place),
            Ok(None) => {}
            Err(why) => self.errors.push(FieldError {
                bad_value: shown(source),
                ..field::invalid(&place, "", why)
            }),
        }
    }

    /// Checks whether a rule can use the old value.
    fn predecessor(&mut self, source: &Value, rule: &CompiledRule, scope: &RuleScope, path: &FieldPath) {
        if rule.uses_old() {
            if let Some(list) = &scope.unrelated {
                let text = format!(
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within {list}"
                );

                self.errors
                    .push(field::invalid(&path.child("rule"), str_at(source, "rule"), text));
            }
        } else if let Some(optional) = at(source, "optionalOldSelf") {
            let text = "may not be set if oldSelf is not used in rule";

            self.errors
                .push(field::invalid(&path.child("optionalOldSelf"), optional, text));
        }
    }

    fn cost(&mut self, name: &str, cost: u64, path: &FieldPath) {
        if !self.unchanged && cost > limits::RULE_ESTIMATE {
            self.errors.push(field::forbidden(
                path,
                too_expensive(name, cost, limits::RULE_ESTIMATE),
            ));
        }

        self.total = self.total.saturating_add(cost);

        if cost >= limits::DEFINITION_ESTIMATE / 100 {
            let place = self.expensive.partition_point(|(other, _)| *other >= cost);
            self.expensive.insert(place, (cost, path.to_string()));
            self.expensive.truncate(EXPENSIVE_MAX);
        }
    }
}

/// How many values below it a value can have; `None` if the schema does not limit the number.
fn elements_max(schema: &Value) -> Option<u64> {
    let limit = |name: &str| int_at(schema, name).map(|max| u64::try_from(max).unwrap_or(0));

    match str_at(schema, "type") {
        "object" if at(schema, "additionalProperties").is_some() => limit("maxProperties"),
        "array" => limit("maxItems"),
        _ => Some(1),
    }
}

fn too_expensive(name: &str, cost: u64, max: u64) -> String {
    #[expect(
        clippy::cast_precision_loss,
        reason = "the text contains at most seven digits"
    )]
    let factor = cost as f64 / max as f64;

    let factor = match factor {
        ..1.5 => format!("{factor:.6}x"),
        ..=100.0 => format!("{factor:.1}x"),
        _ => "more than 100x".to_owned(),
    };

    format!("{name} exceeds budget by factor of {factor} {ADVICE}")
}

/// A rule as upstream prints it in errors.
fn shown(rule: &Value) -> BadValue {
    let text = |name: &str| go_json(&Value::from(str_at(rule, name)));
    let other = |name: &str| go_json(at(rule, name).unwrap_or(&Value::Null));

    BadValue::Printed(format!(
        r#"{{"Rule":{},"Message":{},"MessageExpression":{},"Reason":{},"FieldPath":{},"OptionalOldSelf":{}}}"#,
        text("rule"),
        text("message"),
        text("messageExpression"),
        other("reason"),
        text("fieldPath"),
        other("optionalOldSelf"),
    ))
}
