//! CEL expressions of webhooks and policies. They are compiled when their configuration changes, and evaluated with the values
//! of one request.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/cel`, `k8s.io/apiserver/pkg/admission/plugin/webhook/matchconditions`.

use super::form::{self, ReviewedForm};
use crate::filters::authorization::PermissionSnapshot;
use crate::filters::metrics::admission::PolicyErrorType;
use crate::state::reviewers::ReviewedWrite;
use access::{UserInfo, rbac};
use cel_k8s::{
    AuthzCheck, AuthzDecision, CelAuthorizer, CelEnvironment, CelValue, Program, Variables, limits,
};
use json_tree::json;
use kinds::tree;
use schema::Tree;
use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use values::go;

/// The expressions of a webhook or policy cost too much together.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("validation failed due to running out of cost budget, no further validation rules will be run")]
pub(super) struct OutOfBudget;

/// Why an expression has no result. The texts are upstream's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ExpressionError {
    #[error("compilation error: {0}")]
    Compilation(String),
    #[error("expression '{expression}' resulted in error: {why}")]
    Evaluation { expression: String, why: String },
    #[error(transparent)]
    OutOfBudget(#[from] OutOfBudget),
    /// The budget ended in the expression for the message of a refusal.
    #[error("failed messageExpression: {0}")]
    Message(OutOfBudget),
    /// Match conditions failed with different errors.
    #[error("{}", go::aggregate(.0))]
    Conditions(Vec<String>),
}

impl ExpressionError {
    /// The label of the error in metrics. As in upstream, an error that wraps others counts as invalid.
    pub(super) fn error_type(&self) -> PolicyErrorType {
        match self {
            Self::Compilation(_) => PolicyErrorType::Compile,
            Self::OutOfBudget(_) => PolicyErrorType::OutOfBudget,
            Self::Evaluation { .. } | Self::Message(_) | Self::Conditions(_) => PolicyErrorType::Invalid,
        }
    }
}

/// A compiled expression.
pub(super) struct AdmissionExpression {
    pub(super) source: String,
    pub(super) program: Result<Program, String>,
}

impl AdmissionExpression {
    /// Validation has accepted the expression. If it cannot be compiled, for example after an upgrade, its evaluation fails.
    pub(super) fn read(environment: &CelEnvironment, source: &str) -> Self {
        let program = environment.compile(source).map_err(|error| error.to_string());

        Self {
            source: source.to_owned(),
            program,
        }
    }

    /// Whether the expression uses a variable of the request.
    pub(super) fn uses(&self, variable: &str) -> bool {
        self.program.as_ref().is_ok_and(|program| program.uses(variable))
    }

    /// Evaluates the expression and subtracts the cost. The outer error ends the evaluation of all expressions.
    pub(super) fn evaluate<'a>(
        &self,
        values: &VariableValues<'a>,
        budget: &mut u64,
    ) -> Result<Result<CelValue<'a>, ExpressionError>, OutOfBudget> {
        let program = match &self.program {
            Ok(program) => program,
            Err(why) => return Ok(Err(ExpressionError::Compilation(why.clone()))),
        };

        let evaluation = program.evaluate(&values.variables, limits::EXPRESSION);

        let variables_cost = values
            .variables_cost
            .map_or(0, |cost| cost.swap(0, Ordering::Relaxed));

        let cost = evaluation.cost.saturating_add(variables_cost);
        *budget = budget.checked_sub(cost).ok_or(OutOfBudget)?;

        Ok(evaluation.result.map_err(|error| ExpressionError::Evaluation {
            expression: self.source.clone(),
            why: error.to_string(),
        }))
    }
}

/// The values of variables.
pub(super) struct VariableValues<'a> {
    pub(super) variables: Variables<'a>,
    /// Collects the cost of the variables that a policy defines. The expression that evaluates them is charged for it.
    pub(super) variables_cost: Option<&'a AtomicU64>,
}

/// Conditions that must all be true.
#[derive(Default)]
pub(super) struct MatchConditions(Vec<AdmissionExpression>);

impl MatchConditions {
    pub(super) fn read(environment: &CelEnvironment, conditions: &[Tree]) -> Self {
        let sources = conditions
            .iter()
            .map(|condition| tree::str_at(condition, "expression"));

        Self(
            sources
                .map(|source| AdmissionExpression::read(environment, source))
                .collect(),
        )
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all conditions hold. One that is false decides, even if others fail.
    pub(super) fn hold(&self, values: &VariableValues<'_>) -> Result<bool, ExpressionError> {
        let mut budget = limits::MATCH_CONDITIONS;
        let mut errors = Vec::new();

        for condition in &self.0 {
            match condition.evaluate(values, &mut budget)? {
                Ok(CelValue::Bool(true)) => {}
                Ok(_) => return Ok(false),
                Err(why) => errors.push(why),
            }
        }

        errors.dedup();

        if errors.len() > 1 {
            return Err(ExpressionError::Conditions(
                errors.iter().map(ToString::to_string).collect(),
            ));
        }

        errors.pop().map_or(Ok(true), Err)
    }
}

/// The objects and attributes of one request that expressions can read.
pub(super) struct ExpressionInputs<'a> {
    pub(super) object: Cow<'a, Tree>,
    old: Cow<'a, Tree>,
    request: Tree,
    permissions: ExpressionAuthorizer<'a>,
    /// What `authorizer.requestResource` asks for.
    check: AuthzCheck,
}

impl<'a> ExpressionInputs<'a> {
    pub(super) fn new(
        write: &'a ReviewedWrite<'a>,
        form: ReviewedForm<'a>,
        object: &'a Tree,
        old: Option<&'a Tree>,
    ) -> Self {
        let target = &write.target;

        let check = AuthzCheck {
            group: target.kind.resource.group.clone(),
            resource: target.kind.resource.plural.clone(),
            subresource: target.sub.to_owned(),
            namespace: target.namespace.to_owned(),
            name: form::name(write, object).to_owned(),
            ..AuthzCheck::default()
        };

        Self {
            object: form.show(object),
            old: form.show(old.unwrap_or(&Tree::Null)),
            request: Tree::Object(form::attributes(write, form, object)),
            permissions: ExpressionAuthorizer {
                user: write.user,
                snapshot: LazyLock::new(Box::new(move || write.target.cluster.permissions())),
            },
            check,
        }
    }

    /// The values for message expressions, which have no authorizer.
    pub(super) fn plain<'s>(&'s self, params: Option<&'s Tree>, namespace: &'s Tree) -> Variables<'s> {
        Variables::new()
            .with("object", CelValue::json(&self.object))
            .with("oldObject", CelValue::json(&self.old))
            .with("request", CelValue::json(&self.request))
            .with("namespaceObject", CelValue::json(namespace))
            .with("params", params.map_or(CelValue::Null, CelValue::json))
    }

    /// The values for all other expressions.
    pub(super) fn full<'s>(&'s self, params: Option<&'s Tree>, namespace: &'s Tree) -> Variables<'s> {
        self.plain(params, namespace)
            .with("authorizer", CelValue::authorizer(&self.permissions))
            .with(
                "authorizer.requestResource",
                CelValue::request_resource(&self.permissions, self.check.clone()),
            )
    }
}

/// Answers the authorization checks of expressions.
struct ExpressionAuthorizer<'a> {
    user: &'a UserInfo,
    /// Read when an expression asks.
    snapshot: LazyLock<Arc<PermissionSnapshot>, Box<dyn FnOnce() -> Arc<PermissionSnapshot> + Send + 'a>>,
}

impl CelAuthorizer for ExpressionAuthorizer<'_> {
    fn authorize(&self, check: &AuthzCheck) -> AuthzDecision {
        let specification = match &check.path {
            Some(path) => json!({"nonResourceAttributes": {"verb": check.verb, "path": path}}),
            None => json!({"resourceAttributes": {
                "verb": check.verb, "group": check.group, "resource": check.resource, "subresource": check.subresource,
                "namespace": check.namespace, "name": check.name,
                "fieldSelector": {"rawSelector": check.field_selector}, "labelSelector": {"rawSelector": check.label_selector},
            }}),
        };

        let account = check.service_account.as_ref();
        let account = account.map(|(namespace, name)| UserInfo::service_account(namespace, name, ""));
        let specification = rbac::specification(&specification, Some(account.as_ref().unwrap_or(self.user)));

        let decision = self
            .snapshot
            .authorizer()
            .authorize(&specification.user, &specification.attributes);

        let error = decision.error().map(str::to_owned);

        AuthzDecision {
            allowed: decision.is_allowed(),
            reason: decision.reason().to_owned(),
            error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Allows everything in one namespace.
    struct Shop;

    impl CelAuthorizer for Shop {
        fn authorize(&self, check: &AuthzCheck) -> AuthzDecision {
            AuthzDecision {
                allowed: check.namespace == "shop",
                ..AuthzDecision::default()
            }
        }
    }

    /// The conditions are separated by `;`.
    fn check(expressions: &str, expect: Result<bool, &str>) {
        let conditions: Vec<Tree> = expressions
            .split(';')
            .map(|text| json!({"expression": text}))
            .collect();

        let request = json!({"operation": "CREATE", "namespace": "shop", "userInfo": {"username": "una"}});
        let object = json!({"metadata": {"name": "a"}});

        let own = AuthzCheck {
            namespace: "shop".to_owned(),
            ..AuthzCheck::default()
        };

        let variables = Variables::new()
            .with("object", CelValue::json(&object))
            .with("oldObject", CelValue::Null)
            .with("request", CelValue::json(&request))
            .with("namespaceObject", CelValue::Null)
            .with("authorizer", CelValue::authorizer(&Shop))
            .with(
                "authorizer.requestResource",
                CelValue::request_resource(&Shop, own),
            );

        let conditions = MatchConditions::read(&CelEnvironment::for_admission(), &conditions);

        let held = conditions.hold(&VariableValues {
            variables,
            variables_cost: None,
        });

        assert_eq!(
            held.map_err(|error| error.to_string()),
            expect.map_err(str::to_owned),
            "{expressions}"
        );
    }

    #[test]
    fn all_conditions_must_hold() {
        check(
            "object.metadata.name == 'a';request.userInfo.username == 'una'",
            Ok(true),
        );

        check(
            "oldObject == null && request.operation == 'CREATE' && namespaceObject == null",
            Ok(true),
        );

        check("authorizer.requestResource.check('get').allowed()", Ok(true));

        check(
            "authorizer.group('').resource('pods').namespace('x').check('get').allowed()",
            Ok(false),
        );

        let failed = "expression 'object.data.x == 1' resulted in error: no such key: data";
        check("object.data.x == 1;true", Err(failed));
        check("object.data.x == 1;false", Ok(false));

        check(
            "object.data.x == 1;object.y",
            Err(&format!(
                "[{failed}, expression 'object.y' resulted in error: no such key: y]"
            )),
        );
    }

    #[test]
    fn metrics_get_the_type_of_an_error() {
        let error_type = |sources: &[&str]| {
            let conditions: Vec<Tree> = sources.iter().map(|text| json!({"expression": text})).collect();
            let conditions = MatchConditions::read(&CelEnvironment::for_admission(), &conditions);
            let object = json!({});
            let variables = Variables::new().with("object", CelValue::json(&object));

            let held = conditions.hold(&VariableValues {
                variables,
                variables_cost: None,
            });

            held.expect_err("the conditions fail").error_type()
        };

        assert_eq!(error_type(&["1 +"]), PolicyErrorType::Compile);
        assert_eq!(error_type(&["1 +", "1 +"]), PolicyErrorType::Compile);
        assert_eq!(error_type(&["object.y"]), PolicyErrorType::Invalid);
        assert_eq!(error_type(&["1 +", "object.y"]), PolicyErrorType::Invalid);

        assert_eq!(
            ExpressionError::from(OutOfBudget).error_type(),
            PolicyErrorType::OutOfBudget
        );

        assert_eq!(
            ExpressionError::Message(OutOfBudget).error_type(),
            PolicyErrorType::Invalid
        );
    }
}
