//! Compiled expressions.
//!
//! Upstream: `github.com/google/cel-go/cel`.

use std::sync::Arc;

use values::{compilation, work};

use crate::checker;
use crate::environment::CelEnvironment;
use crate::error::EvalError;
use crate::estimate;
use crate::eval::Interpreter;
use crate::parser;
use crate::plan::{self, EvalPlan};
use crate::types::CelType;
use crate::validator;
use crate::value::CelValue;

/// The memory that compiling takes for each part of an expression.
const NODE_BYTES: usize = 128;

/// Why an expression cannot be used. The text is upstream's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    /// The expression has syntax or type errors.
    #[error("compilation failed: {0}")]
    Invalid(String),
    /// A constant part of the expression fails, for example `int('x')`.
    #[error("program instantiation failed: {0}")]
    Constant(String),
}

/// A compiled expression. Copies are cheap, and several threads can evaluate it at the same time.
#[derive(Debug, Clone)]
pub struct Program(Arc<CompiledExpr>);

#[derive(Debug)]
struct CompiledExpr {
    plan: EvalPlan,
    of: CelType,
    cost_max: u64,
}

/// The values of variables.
#[derive(Debug, Clone, Default)]
pub struct Variables<'a>(Vec<(&'a str, CelValue<'a>)>);

impl<'a> Variables<'a> {
    /// No variables.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a variable.
    #[must_use]
    pub fn with(mut self, name: &'a str, value: CelValue<'a>) -> Self {
        self.0.push((name, value));
        self
    }
}

/// The result of an evaluation and what it cost.
#[derive(Debug)]
pub struct EvalOutcome<'a> {
    /// The value, or why there is none.
    pub result: Result<CelValue<'a>, EvalError>,
    /// The cost in upstream's units. Subtract it from the budget of all expressions.
    pub cost: u64,
}

impl CelEnvironment {
    /// Parses and checks an expression.
    pub fn compile(&self, expression: &str) -> Result<Program, CompileError> {
        // Callers keep a program, or its error.
        work::uninterrupted(|| Program::compile(expression, self))
    }
}

impl Program {
    fn compile(source: &str, environment: &CelEnvironment) -> Result<Self, CompileError> {
        let spend =
            |bytes| compilation::spend(bytes).map_err(|error| CompileError::Invalid(error.to_string()));

        spend(0)?;
        let parsed = parser::parse(source, environment.bindings).map_err(CompileError::Invalid)?;
        spend(parsed.places.len() * NODE_BYTES)?;

        let checked = checker::check(parsed, environment)
            .map_err(|issues| CompileError::Invalid(issues.display(source)))?;

        let issues = validator::validate(&checked);

        if !issues.is_empty() {
            return Err(CompileError::Invalid(issues.display(source)));
        }

        let plan =
            plan::plan(&checked, environment).map_err(|error| CompileError::Constant(error.to_string()))?;

        let cost_max = estimate::cost_max(&checked, environment.sizes());
        let of = checked.type_of(&checked.root).clone();
        Ok(Self(Arc::new(CompiledExpr { plan, of, cost_max })))
    }

    /// The static type of the result.
    pub fn result_type(&self) -> &CelType {
        &self.0.of
    }

    /// The highest cost that an evaluation can have, according to the limits in the schema. Upstream refuses definitions whose
    /// rules can cost too much.
    pub fn cost_max(&self) -> u64 {
        self.0.cost_max
    }

    /// Whether the expression uses a variable.
    pub fn uses(&self, variable: &str) -> bool {
        self.0.plan.variables.iter().any(|used| used == variable)
    }

    /// Evaluates the expression. It ends with an error when its cost exceeds the limit.
    pub fn evaluate<'a>(&self, variables: &Variables<'a>, cost_limit: u64) -> EvalOutcome<'a> {
        let plan = &self.0.plan;

        let value = |used: &String| {
            variables
                .0
                .iter()
                .find(|(name, _)| *name == used.as_str())
                .map(|(_, value)| value.clone())
        };

        let mut machine = Interpreter::new(plan, plan.variables.iter().map(value).collect(), cost_limit);
        let result = machine.run();

        EvalOutcome {
            result,
            cost: machine.cost,
        }
    }
}
