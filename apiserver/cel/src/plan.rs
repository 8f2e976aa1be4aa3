//! Turns a checked expression into the form that is evaluated. Constant parts are calculated here.
//!
//! Upstream: `github.com/google/cel-go/interpreter`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use values::patterns::Pattern;

use crate::ast::{Comprehension, Expr, ExprKind, ListElement, Literal, MapEntryExpr, RESULT, operators};
use crate::checker::CheckedExpr;
use crate::cost::CallCost;
use crate::environment::CelEnvironment;
use crate::error::EvalError;
use crate::functions::{self, Overload, fits};
use crate::library::{self, NativeFunction};
use crate::pattern;
use crate::value::{CelMapKey, CelValue, ListValue, MapValue, StringValue};

/// A part of an expression that can be evaluated.
#[derive(Debug)]
pub(crate) enum PlanNode {
    Constant(CelValue<'static>),
    /// A variable of the caller, by its place in [`EvalPlan::variables`].
    Variable(usize),
    /// A variable of a loop.
    Local(usize),
    Select(Box<SelectNode>),
    /// A test whether a field exists.
    Has(Box<PlanNode>, CelValue<'static>),
    Conditional(Box<[PlanNode; 3]>),
    And(Vec<PlanNode>),
    Or(Vec<PlanNode>),
    Equal {
        sides: Box<[PlanNode; 2]>,
        negated: bool,
    },
    /// A search in constant values.
    OneOf(Box<PlanNode>, BTreeSet<CelMapKey<'static>>),
    Call(Box<CallNode>),
    /// True unless the value is false. The conditions of loops use it.
    NotFalse(Box<PlanNode>),
    /// `or` and `orValue`.
    OrElse {
        sides: Box<[PlanNode; 2]>,
        unwraps: bool,
    },
    List(Vec<(PlanNode, bool)>),
    Map(Vec<(PlanNode, PlanNode, bool)>),
    Struct(Arc<str>, Vec<(Arc<str>, PlanNode, bool)>),
    Loop(Box<LoopNode>),
    /// Evaluates the last node with a variable, whose value is calculated when it is used.
    Bind(usize, Box<[PlanNode; 2]>),
    /// Adds an element to the list, or entries to the map, that a loop creates.
    Gather {
        result: usize,
        parts: Vec<PlanNode>,
        is_list: bool,
    },
}

/// `operand.field` or `operand[key]`.
#[derive(Debug)]
pub(crate) struct SelectNode {
    pub(crate) operand: PlanNode,
    pub(crate) key: PlanNode,
    pub(crate) optional: bool,
    /// Whether the first operand is a conditional, which upstream does not charge as a reference.
    pub(crate) is_of_choice: bool,
}

impl SelectNode {
    fn node(operand: PlanNode, key: PlanNode, optional: bool) -> PlanNode {
        let is_of_choice = is_of_choice(&operand);

        PlanNode::Select(Box::new(Self {
            operand,
            key,
            optional,
            is_of_choice,
        }))
    }
}

/// Whether a reference begins with a conditional.
pub(crate) fn is_of_choice(node: &PlanNode) -> bool {
    match node {
        PlanNode::Conditional(_) => true,
        PlanNode::Select(select) => select.is_of_choice,
        _ => false,
    }
}

/// A call of a function.
#[derive(Debug)]
pub(crate) struct CallNode {
    pub(crate) function: &'static str,
    pub(crate) native: NativeFunction,
    pub(crate) arguments: Vec<PlanNode>,
    pub(crate) charge: CallCost,
    /// The overloads whose parameters are compared with the arguments. The static types can be wrong, because elements of
    /// dynamic lists get the type that they are used as.
    pub(crate) guard: Vec<&'static Overload>,
    /// The overload, if there is only one.
    pub(crate) overload: &'static str,
    /// Whether all arguments are evaluated even if one fails.
    pub(crate) is_complete: bool,
    pub(crate) pattern: Option<Arc<Pattern>>,
}

/// A loop over a list or map.
#[derive(Debug)]
pub(crate) struct LoopNode {
    pub(crate) range: PlanNode,
    pub(crate) first: usize,
    pub(crate) second: Option<usize>,
    pub(crate) result_so_far: usize,
    pub(crate) initial: CelValue<'static>,
    pub(crate) condition: PlanNode,
    pub(crate) step: PlanNode,
    pub(crate) result: PlanNode,
}

/// An expression that is ready to be evaluated.
#[derive(Debug)]
pub(crate) struct EvalPlan {
    pub(crate) root: PlanNode,
    /// The variables that the expression uses.
    pub(crate) variables: Vec<String>,
    /// The number of variables of loops.
    pub(crate) locals: usize,
}

struct ExprPlanner<'c> {
    checked: &'c CheckedExpr,
    environment: &'c CelEnvironment,
    variables: Vec<String>,
    scope: Vec<(String, usize)>,
    locals: usize,
}

/// Plans the evaluation. Fails if a constant part of the expression fails.
pub(crate) fn plan(checked: &CheckedExpr, environment: &CelEnvironment) -> Result<EvalPlan, EvalError> {
    let mut planner = ExprPlanner {
        checked,
        environment,
        variables: Vec::new(),
        scope: Vec::new(),
        locals: 0,
    };

    let root = planner.plan(&checked.root)?;

    Ok(EvalPlan {
        root,
        variables: planner.variables,
        locals: planner.locals,
    })
}

/// The value of a literal.
pub(crate) fn literal(literal: &Literal) -> CelValue<'static> {
    match literal {
        Literal::Null => CelValue::Null,
        Literal::Bool(value) => CelValue::Bool(*value),
        Literal::Int(value) => CelValue::Int(*value),
        Literal::Uint(value) => CelValue::Uint(*value),
        Literal::Double(value) => CelValue::Double(*value),
        Literal::String(text) => CelValue::String(StringValue::Shared(text.as_str().into())),
        Literal::Bytes(bytes) => CelValue::Bytes(bytes.as_slice().into()),
    }
}

impl ExprPlanner<'_> {
    fn plan(&mut self, expr: &Expr) -> Result<PlanNode, EvalError> {
        Ok(match &expr.kind {
            ExprKind::Literal(value) => PlanNode::Constant(literal(value)),
            ExprKind::Name(name) => self.plan_name(name),
            ExprKind::Select { operand, field, test } => {
                let key = CelValue::String(StringValue::Shared(field.as_str().into()));
                let operand = self.plan(operand)?;

                if *test {
                    PlanNode::Has(Box::new(operand), key)
                } else {
                    SelectNode::node(operand, PlanNode::Constant(key), false)
                }
            }
            ExprKind::Call {
                target,
                function,
                arguments,
            } => {
                let parts = target.iter().map(|target| &**target).chain(arguments);
                let parts: Result<Vec<PlanNode>, EvalError> = parts.map(|part| self.plan(part)).collect();
                self.plan_call(expr, function, parts?)?
            }
            ExprKind::List(items) => self.plan_list(items)?,
            ExprKind::Map(entries) => self.plan_map(entries)?,
            ExprKind::Struct { name, fields } => {
                let fields = fields.iter().map(|field| {
                    Ok((
                        field.name.as_str().into(),
                        self.plan(&field.value)?,
                        field.optional,
                    ))
                });

                PlanNode::Struct(
                    name.trim_start_matches('.').into(),
                    fields.collect::<Result<_, EvalError>>()?,
                )
            }
            ExprKind::Fold(fold) => PlanNode::Loop(Box::new(self.plan_loop(fold)?)),
            ExprKind::Bind { name, value, body } => {
                let value = self.plan(value)?;
                let local = self.declare(name);
                let body = self.plan(body)?;
                self.scope.pop();
                PlanNode::Bind(local, Box::new([value, body]))
            }
        })
    }

    fn declare(&mut self, name: &str) -> usize {
        self.scope.push((name.to_owned(), self.locals));
        self.locals += 1;
        self.locals - 1
    }

    fn plan_name(&mut self, name: &str) -> PlanNode {
        if let Some((_, local)) = self.scope.iter().rev().find(|(known, _)| known == name) {
            return PlanNode::Local(*local);
        }

        let name = name.trim_start_matches('.');

        if self.environment.position(name).is_none() {
            let of = self
                .environment
                .find_type(name)
                .map_or_else(|| name.to_owned(), |of| of.name());

            return PlanNode::Constant(CelValue::Type(Cow::Owned(of)));
        }

        let known = self.variables.iter().position(|known| known == name);

        PlanNode::Variable(known.unwrap_or_else(|| {
            self.variables.push(name.to_owned());
            self.variables.len() - 1
        }))
    }

    fn plan_list(&mut self, items: &[ListElement]) -> Result<PlanNode, EvalError> {
        let items = items
            .iter()
            .map(|item| Ok((self.plan(&item.value)?, item.optional)));

        let items: Vec<(PlanNode, bool)> = items.collect::<Result<_, EvalError>>()?;

        let values: Option<Vec<CelValue<'static>>> = items
            .iter()
            .map(|(item, optional)| constant(item).filter(|_| !optional))
            .collect();

        Ok(match values {
            Some(values) => PlanNode::Constant(CelValue::List(ListValue::from(values))),
            None => PlanNode::List(items),
        })
    }

    fn plan_map(&mut self, entries: &[MapEntryExpr]) -> Result<PlanNode, EvalError> {
        let entries = entries
            .iter()
            .map(|entry| Ok((self.plan(&entry.key)?, self.plan(&entry.value)?, entry.optional)));

        let entries: Vec<(PlanNode, PlanNode, bool)> = entries.collect::<Result<_, EvalError>>()?;

        let values: Option<BTreeMap<CelMapKey<'static>, CelValue<'static>>> = entries
            .iter()
            .map(|(key, value, optional)| {
                let key = constant(key).and_then(CelMapKey::new)?;
                Some((key, constant(value).filter(|_| !optional)?))
            })
            .collect();

        Ok(match values {
            Some(values) => PlanNode::Constant(CelValue::Map(MapValue::Shared(Arc::new(values)))),
            None => PlanNode::Map(entries),
        })
    }

    fn plan_loop(&mut self, fold: &Comprehension) -> Result<LoopNode, EvalError> {
        let range = self.plan(&fold.range)?;

        let initial = match self.plan(&fold.initial)? {
            PlanNode::Constant(initial) => initial,
            _ => return Err(EvalError::NO_OVERLOAD),
        };

        let result_so_far = self.declare(RESULT);
        let first = self.declare(&fold.first);
        let second = fold.second.as_ref().map(|second| self.declare(second));
        let condition = self.plan(&fold.condition)?;
        let step = self.plan(&fold.step)?;

        self.scope
            .truncate(self.scope.len() - 1 - usize::from(second.is_some()));

        let result = self.plan(&fold.result)?;
        self.scope.pop();

        Ok(LoopNode {
            range,
            first,
            second,
            result_so_far,
            initial,
            condition,
            step,
            result,
        })
    }

    fn plan_call(
        &mut self,
        expr: &Expr,
        function: &str,
        mut parts: Vec<PlanNode>,
    ) -> Result<PlanNode, EvalError> {
        let pair = |parts: Vec<PlanNode>| -> Result<Box<[PlanNode; 2]>, EvalError> {
            parts
                .into_boxed_slice()
                .try_into()
                .map_err(|_| EvalError::NO_OVERLOAD)
        };

        Ok(match function {
            operators::AND => PlanNode::And(parts),
            operators::OR => PlanNode::Or(parts),
            operators::CONDITIONAL => PlanNode::Conditional(
                parts
                    .into_boxed_slice()
                    .try_into()
                    .map_err(|_| EvalError::NO_OVERLOAD)?,
            ),
            operators::EQUALS | operators::NOT_EQUALS => PlanNode::Equal {
                sides: pair(parts)?,
                negated: function == operators::NOT_EQUALS,
            },
            operators::NOT_FALSE => PlanNode::NotFalse(Box::new(parts.remove(0))),
            operators::INDEX | operators::OPTIONAL_INDEX | operators::OPTIONAL_SELECT => {
                let [operand, key] = *pair(parts)?;
                SelectNode::node(operand, key, function != operators::INDEX)
            }
            "or" | "orValue" => PlanNode::OrElse {
                sides: pair(parts)?,
                unwraps: function == "orValue",
            },
            operators::ADD | operators::INSERT if self.gathers(function, &parts) => {
                let PlanNode::Local(result) = parts.remove(0) else {
                    return Err(EvalError::NO_OVERLOAD);
                };

                let is_list = function == operators::ADD;

                if let Some(PlanNode::List(items)) = parts.first_mut().filter(|_| is_list) {
                    parts = items.drain(..).map(|(item, _)| item).collect();
                }

                PlanNode::Gather {
                    result,
                    parts,
                    is_list,
                }
            }
            _ => return self.plan_function(expr, function, parts),
        })
    }

    /// Whether a call adds to the result of the innermost loop.
    fn gathers(&self, function: &str, parts: &[PlanNode]) -> bool {
        let result = self
            .scope
            .iter()
            .rev()
            .find(|(name, _)| name == RESULT)
            .map(|(_, local)| *local);

        let is_result = matches!(parts.first(), Some(PlanNode::Local(local)) if Some(*local) == result);
        is_result && (function == operators::INSERT || matches!(parts.get(1), Some(PlanNode::List(_))))
    }

    fn plan_function(
        &mut self,
        expr: &Expr,
        function: &str,
        parts: Vec<PlanNode>,
    ) -> Result<PlanNode, EvalError> {
        let overloads = self.checked.overloads(expr);
        let found = functions::find(function, true).ok_or(EvalError::NO_OVERLOAD)?;

        let overload = if let [overload] = overloads {
            overload.id
        } else {
            ""
        };

        if overload == "in_list"
            && let Some(PlanNode::Constant(CelValue::List(list))) = parts.get(1)
            && let Some(choices) = choices(list)
        {
            if choices.is_empty() {
                return Ok(PlanNode::Constant(CelValue::Bool(false)));
            }

            let item = parts.into_iter().next().ok_or(EvalError::NO_OVERLOAD)?;
            return Ok(PlanNode::OneOf(Box::new(item), choices));
        }

        let native = library::native(found.name);

        if CONVERSIONS.contains(&found.name)
            && let [PlanNode::Constant(value)] = &parts[..]
        {
            let fits = overloads
                .iter()
                .any(|overload| fits(&overload.parameters[0], value));

            if !fits {
                return Err(no_overload(found.name, std::slice::from_ref(value)));
            }

            return native(found.name, std::slice::from_ref(value)).map(PlanNode::Constant);
        }

        let mut pattern = None;

        if library::SEARCHES.contains(&found.name)
            && let Some(PlanNode::Constant(CelValue::String(source))) = parts.get(1)
        {
            pattern = Some(pattern::compile(source).map_err(EvalError::new)?);
        }

        let is_operator = !found.name.starts_with(|first: char| first.is_ascii_alphabetic());
        let is_open = is_operator || UNGUARDED.contains(&found.name) || pattern.is_some();

        Ok(PlanNode::Call(Box::new(CallNode {
            function: found.name,
            native,
            charge: CallCost::of(found.name, overload),
            guard: if is_open { Vec::new() } else { overloads.to_vec() },
            overload,
            is_complete: parts.len() <= 2 && pattern.is_none() && (is_operator || !overload.is_empty()),
            pattern,
            arguments: parts,
        })))
    }
}

/// Functions whose calls with a constant are calculated before the evaluation.
const CONVERSIONS: [&str; 10] = [
    "bool",
    "bytes",
    "double",
    "duration",
    "dyn",
    "int",
    "string",
    "timestamp",
    "type",
    "uint",
];

/// Functions that check their arguments themselves. Their errors do not contain the types.
const UNGUARDED: [&str; 10] = [
    "size",
    "type",
    "dyn",
    "contains",
    "startsWith",
    "endsWith",
    "matches",
    "sort",
    "distinct",
    "flatten",
];

fn constant(node: &PlanNode) -> Option<CelValue<'static>> {
    match node {
        PlanNode::Constant(value) => Some(value.clone()),
        _ => None,
    }
}

/// Returns the elements of a constant list if all are simple values.
fn choices(list: &ListValue<'static>) -> Option<BTreeSet<CelMapKey<'static>>> {
    let is_simple = |value: &CelValue<'static>| {
        matches!(
            value,
            CelValue::Bool(_)
                | CelValue::Int(_)
                | CelValue::Uint(_)
                | CelValue::Double(_)
                | CelValue::String(_)
        )
    };

    list.iter()
        .map(|item| item.ok().filter(is_simple).and_then(CelMapKey::new))
        .collect()
}

/// The error for arguments that no overload accepts.
pub(crate) fn no_overload(function: &str, arguments: &[CelValue<'_>]) -> EvalError {
    let types: Vec<&str> = arguments.iter().map(CelValue::type_name).collect();
    EvalError::no_overload(format!("{function}({})", types.join(", ")))
}
