//! Applies MutatingAdmissionPolicies to the object of a write.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/policy/mutating`,
//! `k8s.io/apiserver/pkg/admission/plugin/policy/mutating/patch`.

use super::params::{self, ConvertedParams};
use super::refusal;
use super::source::{CompiledPolicy, PolicyBinding, PolicyIndex, PolicyMutation};
use super::validate::{missing_kind, namespace};
use crate::filters::metrics::admission::{PolicyCheck, PolicyErrorType};
use crate::handlers::admission::expression::{ExpressionError, ExpressionInputs};
use crate::handlers::admission::form::{ReviewedForm, UnknownFields};
use crate::handlers::admission::json_patch;
use crate::handlers::admission::self_repair;
use crate::handlers::admission::variables::PolicyVariables;
use crate::resources::catalog::ConversionCache;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::reviewers::{ReinvocationContext, ReviewedWrite};
use cel_k8s::{CelValue, StructValue, limits};
use json_tree::{Map, json};
use kinds::tree;
use schema::Tree;
use schema::budget::{self, FINDINGS_MAX, GROWTH, TreeBudget};
use schema::fields::apply::overlay;
use schema::go::quote;
use std::time::Instant;

/// A policy that runs for a write, with one object of parameters.
struct Invocation<'a> {
    policy: &'a CompiledPolicy,
    binding: &'a PolicyBinding,
    form: ReviewedForm<'a>,
    params: Option<Tree>,
}

/// Why an object was not changed.
enum MutationError {
    /// The expression has no result. The failure policy decides what this means.
    Expression(ExpressionError),
    /// The result of the expression cannot be applied. The failure policy decides what this means.
    Patch(String),
    /// The request fails in any case.
    Request(Box<ApiError>),
}

/// Messages with the reasons of the response.
type MutationFailures = Vec<(String, &'static str)>;

/// Returns the object as the policies change it.
pub(super) async fn run(
    index: &PolicyIndex,
    write: &ReviewedWrite<'_>,
    mut object: Tree,
    old: Option<&Tree>,
    converted: &ConvertedParams,
    rounds: &mut ReinvocationContext,
) -> ApiResult<Tree> {
    let mut failures = MutationFailures::new();
    let translated = ConversionCache::default();
    let invocations = find(index, write, &object, old, converted, &translated, &mut failures)?;

    let uses_namespace = invocations
        .iter()
        .any(|invocation| invocation.policy.uses_namespace);

    let namespace = if uses_namespace {
        namespace(write)?
    } else {
        Tree::Null
    };

    for invocation in &invocations {
        let Invocation {
            policy,
            binding,
            params,
            ..
        } = invocation;

        let id = || {
            let param = |place: &str| params.as_ref().map_or("", |params| tree::str_at(params, place));

            format!(
                "{}/{}/{}/{}",
                policy.name,
                binding.name,
                param("metadata.namespace"),
                param("metadata.name")
            )
        };

        if !rounds.includes(id) {
            continue;
        }

        let mut changed = false;
        let conditions = || write.evaluate(|| invocation.conditions_hold(write, &object, old));

        match translated.complete(write.target.kind, conditions).await? {
            Ok(true) => {}
            Ok(false) => continue,
            Err(why) => {
                invocation.note(write, &why.to_string(), &mut failures);
                continue;
            }
        }

        for mutation in &policy.mutations {
            let began = Instant::now();
            let apply = || write.evaluate(|| invocation.apply(mutation, write, &object, old, &namespace));
            let outcome = translated.complete(write.target.kind, apply).await?;

            let check = PolicyCheck {
                policy: &policy.name,
                binding: &binding.name,
                took: began.elapsed(),
            };

            let metrics = write.target.cluster.metrics;

            match outcome {
                Ok(new) => {
                    metrics.mutated(&check, None);
                    changed |= new != object;
                    object = new;
                }
                Err(MutationError::Expression(why)) => {
                    metrics.mutated(&check, Some(why.error_type()));
                    invocation.note(write, &why.to_string(), &mut failures);
                }
                Err(MutationError::Patch(why)) => {
                    metrics.mutated(&check, Some(PolicyErrorType::Invalid));
                    invocation.note(write, &why, &mut failures);
                }
                Err(MutationError::Request(error)) => return Err(*error),
            }
        }

        rounds.ran(policy.is_reinvoked, id, changed);
    }

    if failures.is_empty() {
        Ok(object)
    } else {
        Err(refusal::of_mutations(write, &object, &failures))
    }
}

/// Finds the policies that match a write.
fn find<'a>(
    index: &'a PolicyIndex,
    write: &ReviewedWrite<'a>,
    object: &Tree,
    old: Option<&Tree>,
    converted: &ConvertedParams,
    translated: &'a ConversionCache,
    failures: &mut MutationFailures,
) -> ApiResult<Vec<Invocation<'a>>> {
    let mut invocations = Vec::new();

    for bound in index.candidates(&write.target) {
        let policy = &*bound.policy;

        let Some(kind) = policy.constraints.kind(write, object, old)? else {
            continue;
        };

        let form = ReviewedForm::new(&write.target, kind, translated);
        let ignores = policy.ignores_failures || self_repair::reports_state(write);

        for binding in &bound.bindings {
            if let Some(constraints) = &binding.constraints
                && constraints.kind(write, object, old)?.is_none()
            {
                continue;
            }

            let found = policy.param_kind.as_ref().map(|kind| {
                let found = kind.find(write.target.cluster.catalog);

                found.ok_or_else(|| {
                    let why = missing_kind(kind);

                    format!(
                        "policy {} denied request: failed to configure policy: {why}",
                        quote(&policy.name)
                    )
                })
            });

            let params = found.transpose().and_then(|kind| {
                params::collect(
                    kind,
                    binding.params.as_ref(),
                    converted.get(&binding.name),
                    &write.target,
                )
                .map_err(|why| {
                    format!(
                        "policy '{}' with binding '{}' denied request: failed to configure binding: {why}",
                        policy.name, binding.name
                    )
                })
            });

            match params {
                Ok(params) => invocations.extend(params.into_iter().map(|params| Invocation {
                    policy,
                    binding,
                    form,
                    params,
                })),
                Err(_) if ignores => {}
                Err(why) => failures.push((why, "Forbidden")),
            }
        }
    }

    Ok(invocations)
}

impl Invocation<'_> {
    /// Notes a failure, unless the policy ignores it.
    fn note(&self, write: &ReviewedWrite<'_>, why: &str, failures: &mut MutationFailures) {
        let Self { policy, binding, .. } = self;

        if !policy.ignores_failures && !self_repair::reports_state(write) {
            let text = format!(
                "policy '{}' with binding '{}' denied request: {why}",
                policy.name, binding.name
            );

            failures.push((text, "Invalid"));
        }
    }

    fn conditions_hold(
        &self,
        write: &ReviewedWrite<'_>,
        object: &Tree,
        old: Option<&Tree>,
    ) -> Result<bool, ExpressionError> {
        let conditions = &self.policy.conditions;

        if conditions.is_empty() {
            return Ok(true);
        }

        let inputs = ExpressionInputs::new(write, self.form, object, old);
        let composed = PolicyVariables::new(&self.policy.variables);
        conditions.hold(&composed.with(inputs.full(self.params.as_ref(), &Tree::Null)))
    }

    /// Returns the object after one mutation.
    fn apply(
        &self,
        mutation: &PolicyMutation,
        write: &ReviewedWrite<'_>,
        object: &Tree,
        old: Option<&Tree>,
        namespace: &Tree,
    ) -> Result<Tree, MutationError> {
        let inputs = ExpressionInputs::new(write, self.form, object, old);
        let composed = PolicyVariables::new(&self.policy.variables);
        let values = composed.with(inputs.full(self.params.as_ref(), namespace));
        let mut budget = limits::REQUEST;
        let value = mutation.expression.evaluate(&values, &mut budget);

        let value = value
            .map_err(|why| MutationError::Expression(why.into()))?
            .map_err(MutationError::Expression)?;

        if mutation.is_json_patch {
            let operations = operations(&value).map_err(MutationError::Patch)?;
            let mut shown = (*inputs.object).clone();

            match json_patch::apply(&mut shown, &operations) {
                Ok(()) => {}
                // A patch whose test fails is not applied.
                Err(failure) if failure.is_test => return Ok(object.clone()),
                Err(failure) => return Err(MutationError::Patch(format!("JSON Patch: {}", failure.text))),
            }

            let changed = self.form.take_back(shown, object, UnknownFields::Refused);
            return changed.map_err(|why| MutationError::Request(ApiError::Internal(why).into()));
        }

        let config = configuration(&value, &inputs.object).map_err(MutationError::Patch)?;

        let Some(schema) = self.form.schema() else {
            let resource = &self.form.kind.resource;

            return Err(MutationError::Request(Box::new(ApiError::Unavailable(format!(
                "Resource kind {}, Kind={} not found. There can be a delay between when CustomResourceDefinitions are created and when they are available.",
                self.form.kind.api_version, resource.kind
            )))));
        };

        let merged = overlay(schema, &inputs.object, &config)
            .map_err(|why| MutationError::Patch(format!("error applying patch: {why}")))?;

        self.form
            .take_back(merged, object, UnknownFields::Dropped)
            .map_err(MutationError::Patch)
    }
}

/// The operations of a JSON patch that an expression returned.
fn operations(value: &CelValue<'_>) -> Result<Tree, String> {
    let CelValue::List(list) = value else {
        return Err("type mismatch: JSONPatchType.expression should evaluate to array".to_owned());
    };

    let mut operations = Vec::new();
    let mut growth = TreeBudget::new(GROWTH);

    for item in list.iter() {
        let item = item.map_err(|error| error.to_string())?;

        let CelValue::Struct(patch) = &item else {
            return Err(
                "type mismatch: JSONPatchType.expression should evaluate to array of JSONPatch".into(),
            );
        };

        if let Some(CelValue::Struct(inner)) = patch.fields.get("value") {
            check_names(inner)?;
        }

        let mut operation = Map::new();

        for (name, value) in &patch.fields {
            let value = value.to_json_within(&mut growth).map_err(|error| {
                format!(
                    "JSONPath valueExpression evaluated to a type that could not marshal to JSON: {error}"
                )
            })?;

            operation.insert(name.to_string(), value);
        }

        operations.push(Tree::Object(operation));
    }

    Ok(Tree::Array(operations))
}

/// The configuration that an expression returned, with the type of the object.
fn configuration(value: &CelValue<'_>, object: &Tree) -> Result<Tree, String> {
    let CelValue::Struct(root) = value else {
        return Err(format!(
            "unsupported return type from ApplyConfiguration expression: {}",
            value.type_name()
        ));
    };

    check_names(root)?;
    let mut config = value.to_json().map_err(|error| error.to_string())?;

    for name in ["apiVersion", "kind"] {
        config[name] = json!(tree::str_at(object, name));
    }

    Ok(config)
}

/// Checks that objects have the type names of their places, such as `Object.spec`.
fn check_names(root: &StructValue<'_>) -> Result<(), String> {
    let mut errors = Vec::new();

    for (name, value) in &root.fields {
        check_name(value, &format!("{}.{name}", root.name), &mut errors);
    }

    if errors.is_empty() {
        Ok(())
    } else {
        Err(format!("type mismatch: {}", errors.join("\n")))
    }
}

fn check_name(value: &CelValue<'_>, place: &str, errors: &mut Vec<String>) {
    match value {
        CelValue::Struct(object) => {
            if *object.name != *place && errors.len() < FINDINGS_MAX {
                errors.push(format!(
                    "unexpected type name {}, expected {}, which matches field name path from root Object type",
                    quote(&object.name),
                    quote(place)
                ));
            }

            for (name, value) in &object.fields {
                check_name(value, &budget::path(format!("{place}.{name}")), errors);
            }
        }
        CelValue::List(list) => list
            .iter()
            .flatten()
            .for_each(|item| check_name(&item, place, errors)),
        // Only maps that the expression created can contain objects.
        CelValue::Map(cel_k8s::MapValue::Shared(entries)) => {
            entries
                .values()
                .for_each(|value| check_name(value, place, errors));
        }
        _ => {}
    }
}
