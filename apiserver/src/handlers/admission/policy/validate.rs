//! Applies ValidatingAdmissionPolicies to a write.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/policy/validating`.

use super::decision::{PolicyDecisions, PolicyVerdict, decide};
use super::params::{self, ConvertedParams};
use super::refusal;
use super::source::{BoundPolicy, CompiledPolicy, PolicyBinding, PolicyIndex};
use crate::filters::metrics::admission::PolicyCheck;
use crate::handlers::admission::expression::ExpressionInputs;
use crate::handlers::admission::form::ReviewedForm;
use crate::handlers::admission::self_repair;
use crate::resources::catalog::ConversionCache;
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::state::reviewers::ReviewedWrite;
use json_tree::json;
use schema::Tree;
use std::collections::BTreeMap;

/// The audit annotation about the validations that failed.
const FAILURE: &str = "validation.policy.admission.k8s.io/validation_failure";
/// Number of failures in that annotation with the preview, as in upstream. Without the preview, it has only the first.
const FAILURES_MAX: usize = 50;
/// Longest value of an audit annotation, in bytes.
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;

/// Fails if a policy refuses the write. All policies are evaluated, because each can add warnings and audit annotations.
pub(super) fn run(
    indexes: &[&PolicyIndex],
    write: &ReviewedWrite<'_>,
    object: &Tree,
    old: Option<&Tree>,
    params: &ConvertedParams,
    translated: &ConversionCache,
) -> ApiResult<()> {
    let mut run = ValidationRun {
        write,
        object,
        old,
        params,
        translated,
        refusal: None,
        namespace: None,
        failures: Vec::new(),
    };

    let evaluated = indexes
        .iter()
        .flat_map(|index| index.candidates(&write.target))
        .try_for_each(|bound| run.policy(bound));

    if !run.failures.is_empty() {
        write.notes.annotate(FAILURE, &json!(run.failures).to_string());
    }

    evaluated?;
    run.refusal.map_or(Ok(()), Err)
}

/// Converts the objects to the versions in which policies see them.
pub(super) fn convert(
    index: &PolicyIndex,
    write: &ReviewedWrite<'_>,
    object: &Tree,
    old: Option<&Tree>,
    translated: &ConversionCache,
) -> ApiResult<()> {
    for bound in index.candidates(&write.target) {
        if let Some(kind) = bound.policy.constraints.kind(write, object, old)? {
            let form = ReviewedForm::new(&write.target, kind, translated);
            form.show(object);

            if let Some(old) = old {
                form.show(old);
            }
        }
    }

    Ok(())
}

/// The policies of one write.
struct ValidationRun<'a> {
    write: &'a ReviewedWrite<'a>,
    object: &'a Tree,
    old: Option<&'a Tree>,
    params: &'a ConvertedParams,
    translated: &'a ConversionCache,
    /// The first refusal, which is the response.
    refusal: Option<ApiError>,
    /// The namespace of the object, read for the first policy that uses it.
    namespace: Option<Tree>,
    /// The failed validations for the audit log.
    failures: Vec<Tree>,
}

impl ValidationRun<'_> {
    fn policy(&mut self, bound: &BoundPolicy) -> ApiResult<()> {
        let Self {
            write,
            object,
            old,
            translated,
            ..
        } = *self;

        let policy = &bound.policy;

        let Some(kind) = policy.constraints.kind(write, object, old)? else {
            return Ok(());
        };

        let mut inputs = None;
        let mut annotations: BTreeMap<String, Vec<String>> = BTreeMap::new();

        for binding in &bound.bindings {
            if let Some(constraints) = &binding.constraints
                && constraints.kind(write, object, old)?.is_none()
            {
                continue;
            }

            let param_kind = match &policy.param_kind {
                None => None,
                Some(kind) => match kind.find(write.target.cluster.catalog) {
                    Some(found) => Some(found),
                    None => {
                        self.misconfigured(policy, None, &missing_kind(kind));
                        break;
                    }
                },
            };

            let converted = self.params.get(&binding.name);

            let params = match params::collect(param_kind, binding.params.as_ref(), converted, &write.target)
            {
                Ok(params) => params,
                Err(why) => {
                    self.misconfigured(policy, Some(binding), &why);
                    continue;
                }
            };

            if policy.uses_namespace && self.namespace.is_none() {
                self.namespace = Some(namespace(write)?);
            }

            let inputs = inputs.get_or_insert_with(|| {
                ExpressionInputs::new(
                    write,
                    ReviewedForm::new(&write.target, kind, translated),
                    object,
                    old,
                )
            });

            for params in &params {
                let namespace = self.namespace.as_ref().unwrap_or(&Tree::Null);
                let decisions = write.evaluate(|| decide(policy, inputs, params.as_ref(), namespace))?;
                self.apply(policy, binding, decisions, &mut annotations);
            }
        }

        for (key, values) in annotations {
            write
                .notes
                .annotate(&format!("{}/{key}", policy.name), &values.join(", "));
        }

        Ok(())
    }

    /// Whether a failed expression is ignored.
    fn ignores_failures(&self, policy: &CompiledPolicy) -> bool {
        policy.ignores_failures || self_repair::reports_state(self.write)
    }

    /// Refuses the write because a policy or binding cannot be used, unless the failure policy ignores this.
    fn misconfigured(&mut self, policy: &CompiledPolicy, binding: Option<&PolicyBinding>, why: &str) {
        if !self.ignores_failures(policy) {
            let object = if binding.is_some() { "binding" } else { "policy" };

            self.refuse(
                policy,
                binding,
                &format!("failed to configure {object}: {why}"),
                "",
            );
        }
    }

    fn refuse(&mut self, policy: &CompiledPolicy, binding: Option<&PolicyBinding>, why: &str, reason: &str) {
        if self.refusal.is_some() {
            return;
        }

        let name = &policy.name;

        let binding = binding
            .map(|binding| format!(" with binding '{}'", binding.name))
            .unwrap_or_default();

        let message = format!("ValidatingAdmissionPolicy '{name}'{binding} denied request: {why}");
        self.refusal = Some(refusal::of_validation(self.write, self.object, &message, reason));
    }

    /// Notes a failed validation for the audit log.
    fn audit(&mut self, policy: &CompiledPolicy, binding: &PolicyBinding, index: usize, message: &str) {
        let is_preview = self.write.target.cluster.catalog.gates.is_preview;
        let failures_max = if is_preview { FAILURES_MAX } else { 1 };

        if self.failures.len() < failures_max {
            self.failures.push(json!({
                "message": message,
                "policy": &*policy.name,
                "binding": &*binding.name,
                "expressionIndex": index,
                "validationActions": binding.actions,
            }));
        }
    }

    /// Does what the binding says about failed validations.
    fn apply(
        &mut self,
        policy: &CompiledPolicy,
        binding: &PolicyBinding,
        decisions: PolicyDecisions,
        annotations: &mut BTreeMap<String, Vec<String>>,
    ) {
        for (index, decision) in decisions.validations.into_iter().enumerate() {
            let (message, reason, error) = match decision.verdict {
                PolicyVerdict::Accepted => continue,
                PolicyVerdict::Refused { message, reason } => (message, reason, None),
                PolicyVerdict::Failed(why) => (why.to_string(), String::new(), Some(why.error_type())),
            };

            let check = PolicyCheck {
                policy: &policy.name,
                binding: &binding.name,
                took: decision.took,
            };

            let metrics = self.write.target.cluster.metrics;

            if error.is_some() && self.ignores_failures(policy) {
                metrics.validated(&check, error, "allow");
                continue;
            }

            for action in &binding.actions {
                match action.as_str() {
                    "Deny" => {
                        self.refuse(policy, Some(binding), &message, &reason);
                        metrics.validated(&check, error, "deny");
                    }
                    "Warn" => {
                        self.write.notes.warn(&format!(
                            "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {message}",
                            policy.name, binding.name
                        ));

                        metrics.validated(&check, error, "warn");
                    }
                    _ => {
                        self.audit(policy, binding, index, &message);
                        metrics.validated(&check, error, "audit");
                    }
                }
            }
        }

        for (key, value) in decisions.annotations {
            match value {
                Ok(None) => {}
                Ok(Some(mut value)) => {
                    value.truncate(value.floor_char_boundary(ANNOTATION_BYTES_MAX));
                    let values = annotations.entry(key).or_default();

                    if !values.contains(&value) {
                        values.push(value);
                    }
                }
                Err(_) if self.ignores_failures(policy) => {}
                Err(why) => self.refuse(policy, Some(binding), &why.to_string(), ""),
            }
        }
    }
}

pub(super) fn missing_kind(kind: &params::ParamKind) -> String {
    let (group, version) = kind.version();

    format!(
        "failed to find resource referenced by paramKind: '{group}/{version}, Kind={}'",
        kind.kind
    )
}

/// The namespace of the object as expressions see it; `null` for objects without one and for namespaces themselves.
pub(super) fn namespace(write: &ReviewedWrite<'_>) -> ApiResult<Tree> {
    let target = &write.target;

    if target.namespace.is_empty() || target.is_namespace() {
        return Ok(Tree::Null);
    }

    let view = target.cluster.view();

    let namespace = target
        .cluster
        .objects(&view)
        .core("namespaces", "", target.namespace);

    namespace.ok_or_else(|| ApiError::not_found(&GroupResource::new("", "namespaces"), target.namespace))
}
