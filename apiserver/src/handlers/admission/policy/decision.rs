//! Evaluates the expressions of a ValidatingAdmissionPolicy for one request.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/policy/validating`.

use super::source::{CompiledPolicy, PolicyValidation};
use crate::handlers::admission::expression::{
    ExpressionError, ExpressionInputs, OutOfBudget, VariableValues,
};
use crate::handlers::admission::variables::PolicyVariables;
use cel_k8s::{CelValue, limits};
use schema::Tree;
use std::time::{Duration, Instant};

/// The result of one validation.
#[derive(Debug)]
pub(super) struct PolicyDecision {
    pub(super) verdict: PolicyVerdict,
    pub(super) took: Duration,
}

#[derive(Debug)]
pub(super) enum PolicyVerdict {
    Accepted,
    Refused {
        message: String,
        reason: String,
    },
    /// An expression failed. The failure policy decides what this means.
    Failed(ExpressionError),
}

/// The results of all validations, and the audit annotations with their keys. An annotation without a value is left out.
#[derive(Debug, Default)]
pub(super) struct PolicyDecisions {
    pub(super) validations: Vec<PolicyDecision>,
    pub(super) annotations: PolicyAnnotations,
}

impl PolicyDecisions {
    /// The policy as a whole failed.
    fn failed(why: impl Into<ExpressionError>) -> Self {
        let decision = PolicyDecision {
            verdict: PolicyVerdict::Failed(why.into()),
            took: Duration::ZERO,
        };

        Self {
            validations: vec![decision],
            ..Self::default()
        }
    }
}

/// Evaluates the expressions of a policy with one object of parameters.
pub(super) fn decide(
    policy: &CompiledPolicy,
    inputs: &ExpressionInputs<'_>,
    params: Option<&Tree>,
    namespace: &Tree,
) -> PolicyDecisions {
    if !policy.conditions.is_empty() {
        let composed = PolicyVariables::new(&policy.variables);

        match policy
            .conditions
            .hold(&composed.with(inputs.full(params, &Tree::Null)))
        {
            Ok(true) => {}
            Ok(false) => return PolicyDecisions::default(),
            Err(why) => return PolicyDecisions::failed(why),
        }
    }

    let composed = PolicyVariables::new(&policy.variables);
    let values = composed.with(inputs.full(params, namespace));
    let mut budget = limits::REQUEST;
    let mut validations = Vec::with_capacity(policy.validations.len());

    for validation in &policy.validations {
        let began = Instant::now();

        let verdict = match validation.expression.evaluate(&values, &mut budget) {
            Ok(Ok(CelValue::Bool(true))) => PolicyVerdict::Accepted,
            Ok(Ok(_)) => PolicyVerdict::Refused {
                message: String::new(),
                reason: validation.reason.clone(),
            },
            Ok(Err(why)) => PolicyVerdict::Failed(why),
            Err(why) => return PolicyDecisions::failed(why),
        };

        validations.push(PolicyDecision {
            verdict,
            took: began.elapsed(),
        });
    }

    explain(policy, inputs, (params, namespace), budget, &mut validations);

    match annotations(policy, &values) {
        Ok(annotations) => PolicyDecisions {
            validations,
            annotations,
        },
        Err(why) => PolicyDecisions::failed(why),
    }
}

/// Adds the messages of refusals. As in upstream, their variables have no authorizer.
fn explain(
    policy: &CompiledPolicy,
    inputs: &ExpressionInputs<'_>,
    (params, namespace): (Option<&Tree>, &Tree),
    mut budget: u64,
    decisions: &mut [PolicyDecision],
) {
    let composed = PolicyVariables::new(&policy.variables);
    let values = composed.with(inputs.plain(params, namespace));

    for (validation, decision) in policy.validations.iter().zip(decisions) {
        if let PolicyVerdict::Refused { message, .. } = &mut decision.verdict {
            match text(validation, &values, &mut budget) {
                Ok(text) => *message = text,
                Err(why) => decision.verdict = PolicyVerdict::Failed(ExpressionError::Message(why)),
            }
        }
    }
}

/// The message of a validation: the result of its message expression if it is a single line, or else its fixed message or the
/// expression.
fn text(
    validation: &PolicyValidation,
    values: &VariableValues<'_>,
    budget: &mut u64,
) -> Result<String, OutOfBudget> {
    if let Some(expression) = &validation.message_expression
        && let Ok(value) = expression.evaluate(values, budget)?
    {
        let text = value.as_str().unwrap_or_default().trim();

        if !text.is_empty() && text.len() <= limits::MESSAGE_BYTES && !text.contains('\n') {
            return Ok(text.to_owned());
        }
    }

    Ok(if validation.message.is_empty() {
        format!("failed expression: {}", validation.expression.source.trim())
    } else {
        validation.message.clone()
    })
}

type PolicyAnnotations = Vec<(String, Result<Option<String>, ExpressionError>)>;

fn annotations(
    policy: &CompiledPolicy,
    values: &VariableValues<'_>,
) -> Result<PolicyAnnotations, OutOfBudget> {
    let mut budget = limits::REQUEST;
    let mut annotations = Vec::with_capacity(policy.annotations.len());

    for annotation in &policy.annotations {
        let value = annotation.value.evaluate(values, &mut budget)?;
        let value = value.map(|value| value.as_str().map(|text| text.trim().to_owned()));

        annotations.push((
            annotation.key.clone(),
            value.map(|text| text.filter(|text| !text.is_empty())),
        ));
    }

    Ok(annotations)
}
