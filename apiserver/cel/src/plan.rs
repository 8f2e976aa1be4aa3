//! Turns a checked expression into the form that is evaluated. Constant parts are calculated here.
//!
//! Upstream: `github.com/google/cel-go/interpreter`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use values::patterns::Pattern;

use crate::ast::{Entry, Expr, Fold, Item, Kind, Literal, RESULT, operators};
use crate::checker::Checked;
use crate::cost::Charge;
use crate::environment::Environment;
use crate::error::Error;
use crate::functions::{self, Overload};
use crate::library::{self, Native};
use crate::pattern;
use crate::types::Type;
use crate::value::{Key, List, Map, Text, Value};

/// A part of an expression that can be evaluated.
#[derive(Debug)]
pub(crate) enum Node {
    Constant(Value<'static>),
    /// A variable of the caller, by its place in [`Plan::variables`].
    Variable(usize),
    /// A variable of a loop.
    Local(usize),
    Select(Box<Select>),
    /// A test whether a field exists.
    Has(Box<Node>, Value<'static>),
    Conditional(Box<[Node; 3]>),
    And(Vec<Node>),
    Or(Vec<Node>),
    Equal {
        sides: Box<[Node; 2]>,
        negated: bool,
    },
    /// A search in constant values.
    OneOf(Box<Node>, BTreeSet<Key<'static>>),
    Call(Box<Call>),
    /// True unless the value is false. The conditions of loops use it.
    NotFalse(Box<Node>),
    /// `or` and `orValue`.
    OrElse {
        sides: Box<[Node; 2]>,
        unwraps: bool,
    },
    List(Vec<(Node, bool)>),
    Map(Vec<(Node, Node, bool)>),
    Struct(Arc<str>, Vec<(Arc<str>, Node, bool)>),
    Loop(Box<Loop>),
    /// Evaluates the last node with a variable, whose value is calculated when it is used.
    Bind(usize, Box<[Node; 2]>),
    /// Adds an element to the list, or entries to the map, that a loop creates.
    Gather {
        result: usize,
        parts: Vec<Node>,
        is_list: bool,
    },
}

/// `operand.field` or `operand[key]`.
#[derive(Debug)]
pub(crate) struct Select {
    pub(crate) operand: Node,
    pub(crate) key: Node,
    pub(crate) optional: bool,
    /// Whether the first operand is a conditional, which upstream does not charge as a reference.
    pub(crate) is_of_choice: bool,
}

impl Select {
    fn node(operand: Node, key: Node, optional: bool) -> Node {
        let is_of_choice = is_of_choice(&operand);
        Node::Select(Box::new(Self { operand, key, optional, is_of_choice }))
    }
}

/// Whether a reference begins with a conditional.
pub(crate) fn is_of_choice(node: &Node) -> bool {
    match node {
        Node::Conditional(_) => true,
        Node::Select(select) => select.is_of_choice,
        _ => false,
    }
}

/// A call of a function.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) function: &'static str,
    pub(crate) native: Native,
    pub(crate) arguments: Vec<Node>,
    pub(crate) charge: Charge,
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
pub(crate) struct Loop {
    pub(crate) range: Node,
    pub(crate) first: usize,
    pub(crate) second: Option<usize>,
    pub(crate) result_so_far: usize,
    pub(crate) initial: Value<'static>,
    pub(crate) condition: Node,
    pub(crate) step: Node,
    pub(crate) result: Node,
}

/// An expression that is ready to be evaluated.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) root: Node,
    /// The variables that the expression uses.
    pub(crate) variables: Vec<String>,
    /// The number of variables of loops.
    pub(crate) locals: usize,
}

struct Planner<'c> {
    checked: &'c Checked,
    environment: &'c Environment,
    variables: Vec<String>,
    scope: Vec<(String, usize)>,
    locals: usize,
}

/// Plans the evaluation. Fails if a constant part of the expression fails.
pub(crate) fn plan(checked: &Checked, environment: &Environment) -> Result<Plan, Error> {
    let mut planner = Planner { checked, environment, variables: Vec::new(), scope: Vec::new(), locals: 0 };
    let root = planner.plan(&checked.root)?;
    Ok(Plan { root, variables: planner.variables, locals: planner.locals })
}

/// The value of a literal.
pub(crate) fn literal(literal: &Literal) -> Value<'static> {
    match literal {
        Literal::Null => Value::Null,
        Literal::Bool(value) => Value::Bool(*value),
        Literal::Int(value) => Value::Int(*value),
        Literal::Uint(value) => Value::Uint(*value),
        Literal::Double(value) => Value::Double(*value),
        Literal::String(text) => Value::String(Text::Shared(text.as_str().into())),
        Literal::Bytes(bytes) => Value::Bytes(bytes.as_slice().into()),
    }
}

impl Planner<'_> {
    fn plan(&mut self, expr: &Expr) -> Result<Node, Error> {
        Ok(match &expr.kind {
            Kind::Literal(value) => Node::Constant(literal(value)),
            Kind::Name(name) => self.plan_name(name),
            Kind::Select { operand, field, test } => {
                let key = Value::String(Text::Shared(field.as_str().into()));
                let operand = self.plan(operand)?;
                if *test {
                    Node::Has(Box::new(operand), key)
                } else {
                    Select::node(operand, Node::Constant(key), false)
                }
            }
            Kind::Call { target, function, arguments } => {
                let parts = target.iter().map(|target| &**target).chain(arguments);
                let parts: Result<Vec<Node>, Error> = parts.map(|part| self.plan(part)).collect();
                self.plan_call(expr, function, parts?)?
            }
            Kind::List(items) => self.plan_list(items)?,
            Kind::Map(entries) => self.plan_map(entries)?,
            Kind::Struct { name, fields } => {
                let fields = fields
                    .iter()
                    .map(|field| Ok((field.name.as_str().into(), self.plan(&field.value)?, field.optional)));
                Node::Struct(name.trim_start_matches('.').into(), fields.collect::<Result<_, Error>>()?)
            }
            Kind::Fold(fold) => Node::Loop(Box::new(self.plan_loop(fold)?)),
            Kind::Bind { name, value, body } => {
                let value = self.plan(value)?;
                let local = self.declare(name);
                let body = self.plan(body)?;
                self.scope.pop();
                Node::Bind(local, Box::new([value, body]))
            }
        })
    }

    fn declare(&mut self, name: &str) -> usize {
        self.scope.push((name.to_owned(), self.locals));
        self.locals += 1;
        self.locals - 1
    }

    fn plan_name(&mut self, name: &str) -> Node {
        if let Some((_, local)) = self.scope.iter().rev().find(|(known, _)| known == name) {
            return Node::Local(*local);
        }
        let name = name.trim_start_matches('.');
        if self.environment.position(name).is_none() {
            let of = self.environment.find_type(name).map_or_else(|| name.to_owned(), |of| of.name());
            return Node::Constant(Value::Type(Cow::Owned(of)));
        }
        let known = self.variables.iter().position(|known| known == name);
        Node::Variable(known.unwrap_or_else(|| {
            self.variables.push(name.to_owned());
            self.variables.len() - 1
        }))
    }

    fn plan_list(&mut self, items: &[Item]) -> Result<Node, Error> {
        let items = items.iter().map(|item| Ok((self.plan(&item.value)?, item.optional)));
        let items: Vec<(Node, bool)> = items.collect::<Result<_, Error>>()?;
        let values: Option<Vec<Value<'static>>> =
            items.iter().map(|(item, optional)| constant(item).filter(|_| !optional)).collect();
        Ok(match values {
            Some(values) => Node::Constant(Value::List(List::from(values))),
            None => Node::List(items),
        })
    }

    fn plan_map(&mut self, entries: &[Entry]) -> Result<Node, Error> {
        let entries = entries
            .iter()
            .map(|entry| Ok((self.plan(&entry.key)?, self.plan(&entry.value)?, entry.optional)));
        let entries: Vec<(Node, Node, bool)> = entries.collect::<Result<_, Error>>()?;
        let values: Option<BTreeMap<Key<'static>, Value<'static>>> = entries
            .iter()
            .map(|(key, value, optional)| {
                let key = constant(key).and_then(Key::new)?;
                Some((key, constant(value).filter(|_| !optional)?))
            })
            .collect();
        Ok(match values {
            Some(values) => Node::Constant(Value::Map(Map::Shared(Arc::new(values)))),
            None => Node::Map(entries),
        })
    }

    fn plan_loop(&mut self, fold: &Fold) -> Result<Loop, Error> {
        let range = self.plan(&fold.range)?;
        let initial = match self.plan(&fold.initial)? {
            Node::Constant(initial) => initial,
            _ => return Err(Error::NO_OVERLOAD),
        };
        let result_so_far = self.declare(RESULT);
        let first = self.declare(&fold.first);
        let second = fold.second.as_ref().map(|second| self.declare(second));
        let condition = self.plan(&fold.condition)?;
        let step = self.plan(&fold.step)?;
        self.scope.truncate(self.scope.len() - 1 - usize::from(second.is_some()));
        let result = self.plan(&fold.result)?;
        self.scope.pop();
        Ok(Loop { range, first, second, result_so_far, initial, condition, step, result })
    }

    fn plan_call(&mut self, expr: &Expr, function: &str, mut parts: Vec<Node>) -> Result<Node, Error> {
        let pair = |parts: Vec<Node>| -> Result<Box<[Node; 2]>, Error> {
            parts.into_boxed_slice().try_into().map_err(|_| Error::NO_OVERLOAD)
        };
        Ok(match function {
            operators::AND => Node::And(parts),
            operators::OR => Node::Or(parts),
            operators::CONDITIONAL => {
                Node::Conditional(parts.into_boxed_slice().try_into().map_err(|_| Error::NO_OVERLOAD)?)
            }
            operators::EQUALS | operators::NOT_EQUALS => {
                Node::Equal { sides: pair(parts)?, negated: function == operators::NOT_EQUALS }
            }
            operators::NOT_FALSE => Node::NotFalse(Box::new(parts.remove(0))),
            operators::INDEX | operators::OPTIONAL_INDEX | operators::OPTIONAL_SELECT => {
                let [operand, key] = *pair(parts)?;
                Select::node(operand, key, function != operators::INDEX)
            }
            "or" | "orValue" => Node::OrElse { sides: pair(parts)?, unwraps: function == "orValue" },
            operators::ADD | operators::INSERT if self.gathers(function, &parts) => {
                let Node::Local(result) = parts.remove(0) else { return Err(Error::NO_OVERLOAD) };
                let is_list = function == operators::ADD;
                if let Some(Node::List(items)) = parts.first_mut().filter(|_| is_list) {
                    parts = items.drain(..).map(|(item, _)| item).collect();
                }
                Node::Gather { result, parts, is_list }
            }
            _ => return self.plan_function(expr, function, parts),
        })
    }

    /// Whether a call adds to the result of the innermost loop.
    fn gathers(&self, function: &str, parts: &[Node]) -> bool {
        let result = self.scope.iter().rev().find(|(name, _)| name == RESULT).map(|(_, local)| *local);
        let is_result = matches!(parts.first(), Some(Node::Local(local)) if Some(*local) == result);
        is_result && (function == operators::INSERT || matches!(parts.get(1), Some(Node::List(_))))
    }

    fn plan_function(&mut self, expr: &Expr, function: &str, parts: Vec<Node>) -> Result<Node, Error> {
        let overloads = self.checked.overloads(expr);
        let found = functions::find(function, true).ok_or(Error::NO_OVERLOAD)?;
        let overload = if let [overload] = overloads { overload.id } else { "" };
        if overload == "in_list"
            && let Some(Node::Constant(Value::List(list))) = parts.get(1)
            && let Some(choices) = choices(list)
        {
            if choices.is_empty() {
                return Ok(Node::Constant(Value::Bool(false)));
            }
            let item = parts.into_iter().next().ok_or(Error::NO_OVERLOAD)?;
            return Ok(Node::OneOf(Box::new(item), choices));
        }
        let native = library::native(found.name);
        if CONVERSIONS.contains(&found.name)
            && let [Node::Constant(value)] = &parts[..]
        {
            let fits = overloads.iter().any(|overload| fits(&overload.parameters[0], value));
            if !fits {
                return Err(no_overload(found.name, std::slice::from_ref(value)));
            }
            return native(found.name, std::slice::from_ref(value)).map(Node::Constant);
        }
        let mut pattern = None;
        if library::SEARCHES.contains(&found.name)
            && let Some(Node::Constant(Value::String(source))) = parts.get(1)
        {
            pattern = Some(pattern::compile(source).map_err(Error::new)?);
        }
        let is_operator = !found.name.starts_with(|first: char| first.is_ascii_alphabetic());
        let is_open = is_operator || UNGUARDED.contains(&found.name) || pattern.is_some();
        Ok(Node::Call(Box::new(Call {
            function: found.name,
            native,
            charge: Charge::of(found.name, overload),
            guard: if is_open { Vec::new() } else { overloads.to_vec() },
            overload,
            is_complete: parts.len() <= 2 && pattern.is_none() && (is_operator || !overload.is_empty()),
            pattern,
            arguments: parts,
        })))
    }
}

/// Functions whose calls with a constant are calculated before the evaluation.
const CONVERSIONS: [&str; 10] =
    ["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

/// Functions that check their arguments themselves. Their errors do not contain the types.
const UNGUARDED: [&str; 10] =
    ["size", "type", "dyn", "contains", "startsWith", "endsWith", "matches", "sort", "distinct", "flatten"];

fn constant(node: &Node) -> Option<Value<'static>> {
    match node {
        Node::Constant(value) => Some(value.clone()),
        _ => None,
    }
}

/// Returns the elements of a constant list if all are simple values.
fn choices(list: &List<'static>) -> Option<BTreeSet<Key<'static>>> {
    let is_simple = |value: &Value<'static>| {
        matches!(value, Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::String(_))
    };
    list.iter().map(|item| item.ok().filter(is_simple).and_then(Key::new)).collect()
}

/// The error for arguments that no overload accepts.
pub(crate) fn no_overload(function: &str, arguments: &[Value<'_>]) -> Error {
    let types: Vec<&str> = arguments.iter().map(Value::type_name).collect();
    Error::no_overload(format!("{function}({})", types.join(", ")))
}

/// Whether a value can be an argument for a parameter. Only the first element of a list is compared.
pub(crate) fn fits(parameter: &Type, value: &Value<'_>) -> bool {
    match (parameter, value) {
        (Type::Dyn | Type::Parameter(_), _) => true,
        (Type::List(item), Value::List(list)) => {
            list.get(0).is_none_or(|first| first.is_ok_and(|first| fits(item, &first)))
        }
        (Type::Map(entry), Value::Map(map)) => map.entries().next().is_none_or(|(key, value)| {
            fits(&entry.0, &key) && value.is_ok_and(|value| fits(&entry.1, &value))
        }),
        (Type::Optional(of), Value::Optional(value)) => value.as_ref().is_none_or(|value| fits(of, value)),
        (Type::Null, Value::Null)
        | (Type::Bool, Value::Bool(_))
        | (Type::Int, Value::Int(_))
        | (Type::Uint, Value::Uint(_))
        | (Type::Double, Value::Double(_))
        | (Type::String, Value::String(_))
        | (Type::Bytes, Value::Bytes(_))
        | (Type::Timestamp, Value::Timestamp(_))
        | (Type::Duration, Value::Duration(_))
        | (Type::Type(_), Value::Type(_)) => true,
        (Type::Named(name), value) => *name == value.type_name(),
        _ => false,
    }
}
