//! Applies the rules of a custom resource to an object.

use cel_k8s::{CelValue, Program, Variables, limits};
use json_tree::Value;
use schema::structural::StructuralSchema;

use super::ratchet::{CorrelatedValue, Ratchet};
use super::{CompiledRule, RuleNode};
use crate::apiextensions::effort::{self, VISIT};
use crate::apiextensions::keyed::ItemsByKey;
use crate::apiextensions::value::NOWHERE;
use crate::field::{self, BadValue, FieldError, FieldErrorType, FieldErrors, FieldPath, quote};

/// The cost of all rules for one write.
pub(in crate::apiextensions) const BUDGET: u64 = limits::REQUEST;
/// Their [`effort`], which also counts the rules without a cost. It leaves room for the whole budget.
pub(in crate::apiextensions) const STEPS_MAX: u64 = BUDGET * limits::STEPS_PER_COST + effort::STEPS_MAX / 2;

/// What the rules say about an object.
#[derive(Default)]
pub(in crate::apiextensions) struct RuleEvaluation {
    /// The violations.
    pub(in crate::apiextensions) errors: FieldErrors,
    /// Violations of values that the update does not change.
    pub(in crate::apiextensions) ignored: FieldErrors,
    /// The rest of the budget; `None` if it did not suffice.
    pub(in crate::apiextensions) rest: Option<u64>,
}

/// Applies all rules to a value at a path. `old` is the value that it replaces, with the schema that finds unchanged parts;
/// without the schema, violations of unchanged values count.
pub(in crate::apiextensions) fn evaluate(
    node: &RuleNode,
    path: &FieldPath,
    value: &Value,
    old: Option<(&Value, Option<&StructuralSchema>)>,
    budget: u64,
) -> RuleEvaluation {
    let pair = old.and_then(|(old, schema)| Some(CorrelatedValue::new(schema?, value, old)));

    let mut machine = RuleEvaluator {
        evaluation: RuleEvaluation::default(),
        budget,
    };

    let done = machine.value(
        node,
        path,
        value,
        old.map(|(old, _)| old),
        Ratchet::new(pair.as_ref()),
    );

    RuleEvaluation {
        rest: done.ok().map(|()| machine.budget),
        ..machine.evaluation
    }
}

/// The budget is used up, so no further rules run.
struct BudgetExhausted;

struct RuleEvaluator {
    evaluation: RuleEvaluation,
    budget: u64,
}

/// The value that a rule checks.
struct RuleInput<'a> {
    node: &'a RuleNode,
    path: &'a FieldPath<'a>,
    value: &'a Value,
    has_old: bool,
    ratchet: Ratchet<'a>,
}

impl RuleInput<'_> {
    /// An error that contains the type of the value.
    fn failed(&self, path: &FieldPath, text: String) -> FieldError {
        field::invalid(&shown(path), &self.node.ty, text)
    }
}

/// The path of the whole object has its own text in errors.
fn shown<'a>(path: &FieldPath<'a>) -> FieldPath<'a> {
    if path.to_string().is_empty() {
        FieldPath::new(NOWHERE)
    } else {
        *path
    }
}

/// Counts the visit of a value or a rule, and further steps.
fn visit(steps: usize) -> Result<(), BudgetExhausted> {
    if effort::spend(VISIT + steps) {
        Ok(())
    } else {
        Err(BudgetExhausted)
    }
}

impl RuleEvaluator {
    fn value(
        &mut self,
        node: &RuleNode,
        path: &FieldPath,
        value: &Value,
        old: Option<&Value>,
        ratchet: Ratchet<'_>,
    ) -> Result<(), BudgetExhausted> {
        if value.is_null() {
            return Ok(());
        }

        // Reading a text can decode it, and each name of an object is looked up.
        let members = value.as_object().map_or(0, |fields| fields.len());
        visit(value.as_str().map_or(0, str::len) / 4 + effort::LOOKUP * members)?;
        let old = old.filter(|old| !old.is_null());

        self.rules(
            &RuleInput {
                node,
                path,
                value,
                has_old: old.is_some(),
                ratchet,
            },
            old,
        )?;

        for part in &node.all_of {
            self.value(part, path, value, old, ratchet.for_parts())?;
        }

        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let (node, path) = match (node.property(name), &node.additional) {
                        (Some(node), _) => (node, path.child(name)),
                        (None, Some(node)) => (&**node, path.key(name)),
                        (None, None) => continue,
                    };

                    let old = old.and_then(|old| old.get(name));
                    let schema = ratchet.field(name);
                    let pair = old.and_then(|old| Some(CorrelatedValue::new(schema?, value, old)));
                    let is_type = ratchet.is_root() && matches!(&**name, "apiVersion" | "kind");

                    let below = if is_type {
                        Ratchet::default()
                    } else {
                        ratchet.below(pair.as_ref())
                    };

                    self.value(node, &path, value, old, below)?;
                }
            }
            Value::Array(items) => self.items(node, path, items, old, ratchet)?,
            _ => {}
        }

        Ok(())
    }

    fn items(
        &mut self,
        node: &RuleNode,
        path: &FieldPath,
        items: &[Value],
        old: Option<&Value>,
        ratchet: Ratchet<'_>,
    ) -> Result<(), BudgetExhausted> {
        let Some(below) = &node.items else { return Ok(()) };
        let keyed = ItemsByKey::new(node.list.as_ref(), old);

        for (index, item) in items.iter().enumerate() {
            let old = keyed.get(item);
            let pair = old.and_then(|old| Some(CorrelatedValue::new(ratchet.items()?, item, old)));
            self.value(below, &path.index(index), item, old, ratchet.below(pair.as_ref()))?;
        }

        Ok(())
    }

    /// Applies the rules of a value itself.
    fn rules(&mut self, subject: &RuleInput<'_>, old: Option<&Value>) -> Result<(), BudgetExhausted> {
        let RuleInput {
            node, path, value, ..
        } = subject;

        let Some(types) = &node.types else { return Ok(()) };

        if self.budget == 0 {
            return self.exhausted(subject);
        }

        let read = |value| CelValue::typed(value, types);
        let values = read(value).and_then(|value| Ok((value, old.map(read).transpose()?)));

        let (value, old) = match values {
            Ok(values) => values,
            Err(error) => {
                self.evaluation
                    .errors
                    .push(subject.failed(path, error.to_string()));

                return Ok(());
            }
        };

        let variables = Variables::new().with("self", value);

        let plain = match &old {
            Some(old) => variables.clone().with("oldSelf", old.clone()),
            None => variables.clone(),
        };

        let optional = variables.with("oldSelf", CelValue::optional(old));

        for rule in &node.rules {
            self.rule(
                subject,
                rule,
                if rule.is_old_optional { &optional } else { &plain },
            )?;
        }

        Ok(())
    }

    fn exhausted(&mut self, subject: &RuleInput<'_>) -> Result<(), BudgetExhausted> {
        let text =
            "validation failed due to running out of cost budget, no further validation rules will be run";

        self.evaluation
            .errors
            .push(subject.failed(subject.path, text.to_owned()));

        Err(BudgetExhausted)
    }

    fn rule(
        &mut self,
        subject: &RuleInput<'_>,
        rule: &CompiledRule,
        variables: &Variables<'_>,
    ) -> Result<(), BudgetExhausted> {
        visit(0)?;

        let program = match &rule.program {
            Ok(program) => program,
            Err(why) => {
                let text = format!("rule compile error: {why}");
                self.evaluation.errors.push(subject.failed(subject.path, text));
                return Ok(());
            }
        };

        if rule.uses_old() && !subject.has_old && !rule.is_old_optional {
            return Ok(());
        }

        let evaluation = program.evaluate(variables, limits::EXPRESSION);

        let Some(rest) = self.budget.checked_sub(evaluation.cost) else {
            return self.exhausted(subject);
        };

        self.budget = rest;

        let error = match evaluation.result {
            Ok(CelValue::Bool(true)) => return Ok(()),
            Ok(_) => return self.violated(subject, rule, variables),
            Err(error) => error,
        };

        let title = &rule.title;
        let text = error.to_string();
        visit((title.len() + text.len()) / 4 + 2 * VISIT)?;

        let text = if error.is_cost_exceeded() {
            format!(
                "'{text}': no further validation rules will be run due to call cost exceeds limit for rule: {title}"
            )
        } else if error.is_no_overload() {
            format!(
                "'{text}': call arguments did not match a supported operator, function or macro signature for rule: {title}"
            )
        } else {
            format!("{text} evaluating rule: {title}")
        };

        self.evaluation.errors.push(subject.failed(subject.path, text));

        if error.is_cost_exceeded() {
            Err(BudgetExhausted)
        } else {
            Ok(())
        }
    }

    /// Reports a violation.
    fn violated(
        &mut self,
        subject: &RuleInput<'_>,
        rule: &CompiledRule,
        variables: &Variables<'_>,
    ) -> Result<(), BudgetExhausted> {
        visit((rule.title.len() + subject.value.as_str().map_or(0, str::len)) / 4 + 2 * VISIT)?;

        let path = rule
            .field
            .as_ref()
            .map_or(*subject.path, |field| subject.path.child(field));

        let is_ignored = !rule.uses_old() && subject.ratchet.is_unchanged();

        let message = match &rule.message_program {
            Ok(Some(program)) => self.message(program, rule, variables),
            _ => Ok(None),
        };

        let list = if is_ignored {
            &mut self.evaluation.ignored
        } else {
            &mut self.evaluation.errors
        };

        let detail = match message {
            Ok(Some(message)) => message,
            Ok(None) if rule.has_message => rule.title.clone(),
            Ok(None) => format!("failed rule: {}", rule.title),
            Err(why) => {
                list.push(subject.failed(&path, why));
                return Err(BudgetExhausted);
            }
        };

        let value = match &*subject.node.ty {
            "object" | "array" => BadValue::Omitted,
            _ => subject.value.into(),
        };

        let detail = if rule.reason == FieldErrorType::Duplicate {
            String::new()
        } else {
            detail
        };

        if !list.is_full() {
            list.push(FieldError {
                ty: rule.reason,
                bad_value: value,
                ..field::invalid(&shown(&path), "", detail)
            });
        }

        Ok(())
    }

    /// The message that an expression returns; `None` if it returns no usable text. Fails if the budget does not suffice.
    fn message(
        &mut self,
        program: &Program,
        rule: &CompiledRule,
        variables: &Variables<'_>,
    ) -> Result<Option<String>, String> {
        let evaluation = program.evaluate(variables, limits::EXPRESSION);

        let Some(rest) = self.budget.checked_sub(evaluation.cost) else {
            return Err("messageExpression evaluation failed due to running out of cost budget, no further validation rules will be run".to_owned());
        };

        if evaluation
            .result
            .as_ref()
            .is_err_and(cel_k8s::EvalError::is_cost_exceeded)
        {
            let source = quote(&rule.message_source);

            return Err(format!(
                "no further validation rules will be run due to call cost exceeds limit for messageExpression: {source}"
            ));
        }

        self.budget = rest;

        let message = evaluation
            .result
            .ok()
            .and_then(|value| Some(value.as_str()?.trim().to_owned()));

        Ok(message
            .filter(|text| !text.is_empty() && text.len() <= limits::MESSAGE_BYTES && !text.contains('\n')))
    }
}
