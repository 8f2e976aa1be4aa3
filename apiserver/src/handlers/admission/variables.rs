//! The variables that a policy defines. Each is evaluated when an expression first uses it.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/cel`.

use super::expression::{AdmissionExpression, VariableValues};
use cel_k8s::{CelEnvironment, CelValue, ComputedFields, EvalError, MapValue, Program, Variables, limits};
use kinds::tree;
use schema::Tree;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Bytes of the stack that variables may take that use each other. Threads have 2 MiB, and one expression needs most of it in
/// the worst case.
const STACK_MAX: usize = 256 << 10;

/// A variable of a policy.
pub(super) struct PolicyVariable {
    name: String,
    expression: AdmissionExpression,
}

impl PolicyVariable {
    /// Compiles the variables and adds them to the environment.
    pub(super) fn read_all(policy: &Tree, environment: &mut CelEnvironment) -> Vec<Self> {
        let read = |variable: &Tree| {
            let name = tree::str_at(variable, "name").to_owned();
            let expression = AdmissionExpression::read(environment, tree::str_at(variable, "expression"));
            environment.compose(&name, expression.program.as_ref().ok().map(Program::result_type));
            Self { name, expression }
        };

        tree::list_at(policy, "spec.variables").iter().map(read).collect()
    }

    /// Whether the variable needs a value of the request.
    pub(super) fn uses(&self, name: &str) -> bool {
        self.expression.uses(name)
    }
}

/// The values of a policy's variables for one request.
pub(super) struct PolicyVariables<'a> {
    variables: &'a [PolicyVariable],
    results: Vec<OnceLock<Result<CelValue<'a>, EvalError>>>,
    /// Which variables are being evaluated.
    running: Vec<AtomicBool>,
    /// The cost of the variables that no expression has been charged for yet.
    cost: AtomicU64,
    /// The values that the variables use, with the variables themselves.
    values: OnceLock<Variables<'a>>,
    /// The address of the stack where the evaluation began.
    stack: usize,
}

impl<'a> PolicyVariables<'a> {
    pub(super) fn new(variables: &'a [PolicyVariable]) -> Self {
        Self {
            variables,
            results: variables.iter().map(|_| OnceLock::new()).collect(),
            running: variables.iter().map(|_| AtomicBool::new(false)).collect(),
            cost: AtomicU64::new(0),
            values: OnceLock::new(),
            stack: stack_address(),
        }
    }

    /// Adds the variables to the values of a request.
    pub(super) fn with(&'a self, values: Variables<'a>) -> VariableValues<'a> {
        let all = || values.with("variables", CelValue::Map(MapValue::Computed(self)));

        VariableValues {
            variables: self.values.get_or_init(all).clone(),
            variables_cost: Some(&self.cost),
        }
    }

    fn evaluate(&self, at: usize) -> Result<CelValue<'a>, EvalError> {
        let PolicyVariable { name, expression } = &self.variables[at];

        let failed = |why: &dyn std::fmt::Display| {
            EvalError::new(format!("composited variable \"{name}\" fails to evaluate: {why}"))
        };

        let program = expression.program.as_ref().map_err(|why| {
            EvalError::new(format!("composited variable \"{name}\" fails to compile: {why}"))
        })?;

        if self.stack.abs_diff(stack_address()) > STACK_MAX {
            return Err(failed(&"too many variables use each other"));
        }

        let values = self.values.get().ok_or_else(|| failed(&"it has no values"))?;
        let evaluation = program.evaluate(values, limits::EXPRESSION);
        self.cost.fetch_add(evaluation.cost, Ordering::Relaxed);
        evaluation.result.map_err(|error| failed(&error))
    }
}

impl ComputedFields for PolicyVariables<'_> {
    fn get(&self, name: &str) -> Option<Result<CelValue<'_>, EvalError>> {
        // A later variable replaces an earlier one with the same name.
        let at = self
            .variables
            .iter()
            .rposition(|variable| variable.name == name)?;

        if let Some(result) = self.results[at].get() {
            return Some(result.clone());
        }

        if self.running[at].swap(true, Ordering::Relaxed) {
            return Some(Err(EvalError::new(format!(
                "composited variable \"{name}\" uses itself"
            ))));
        }

        let result = self.evaluate(at);
        Some(self.results[at].get_or_init(|| result).clone())
    }
}

/// Approximately the address of the end of the stack.
fn stack_address() -> usize {
    let here = 0_u8;
    std::hint::black_box(&raw const here).addr()
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    /// Evaluates an expression with variables, which are written as `name=expression`.
    fn evaluate(variables: &[String], expression: &str) -> Result<String, String> {
        let variables: Vec<Tree> = variables
            .iter()
            .map(|text| text.split_once('=').expect("name=expression"))
            .map(|(name, expression)| json!({"name": name, "expression": expression}))
            .collect();

        let mut environment = CelEnvironment::for_admission().composed();

        let variables =
            PolicyVariable::read_all(&json!({"spec": {"variables": variables}}), &mut environment);

        let expression = AdmissionExpression::read(&environment, expression);
        let object = json!({"n": 2});
        let composed = PolicyVariables::new(&variables);
        let values = composed.with(Variables::new().with("object", CelValue::json(&object)));
        let mut budget = limits::REQUEST;
        let result = expression.evaluate(&values, &mut budget).expect("enough budget");

        result
            .map(|value| value.to_string())
            .map_err(|error| error.to_string())
    }

    fn check(variables: &[&str], expression: &str, expect: Result<&str, &str>) {
        let variables: Vec<String> = variables.iter().map(|text| (*text).to_owned()).collect();
        let expect = expect.map(str::to_owned);
        let expect = expect.map_err(|why| format!("expression '{expression}' resulted in error: {why}"));
        assert_eq!(evaluate(&variables, expression), expect);
    }

    #[test]
    fn variables_are_evaluated_when_they_are_used() {
        check(
            &["a=object.n", "b=variables.a + 1"],
            "variables.b * variables.b",
            Ok("9"),
        );

        check(&["a=object.none"], "object.n == 2 || variables.a", Ok("true"));
        let failed = "composited variable \"a\" fails to evaluate: no such key: none";
        check(&["a=object.none"], "variables.a", Err(failed));
    }

    #[test]
    fn variables_cannot_use_up_the_stack() {
        check(
            &["a=1", "a=variables.a + 1"],
            "variables.a",
            Err("composited variable \"a\" fails to evaluate: composited variable \"a\" uses itself"),
        );

        let chain = (0..5000).map(|at| format!("v{}=variables.v{at}", at + 1));
        let chain: Vec<String> = std::iter::once("v0=1".to_owned()).chain(chain).collect();
        let thread = std::thread::Builder::new().stack_size(2 << 20);

        let thread = thread
            .spawn(move || evaluate(&chain, "variables.v5000"))
            .expect("a thread");

        let error = thread
            .join()
            .expect("no stack overflow")
            .expect_err("the chain is too long");

        assert!(error.ends_with("too many variables use each other"));
    }
}
