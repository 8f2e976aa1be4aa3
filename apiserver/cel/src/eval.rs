//! Evaluates a planned expression and counts its cost.
//!
//! Upstream: `github.com/google/cel-go/interpreter`.

use std::collections::BTreeMap;
use std::sync::Arc;

use values::patterns::Pattern;

use crate::cost::{self, Charge};
use crate::error::Error;
use crate::library;
use crate::memory::{ITEMS_MAX, Memory};
use crate::plan::{Call, Loop, Node, Plan, Select, fits, is_of_choice, no_overload};
use crate::reading::{self, ReadCounter};
use crate::value::{Key, List, Map, Struct, Value};

type Outcome<'a> = Result<Value<'a>, Error>;

/// The value of a variable of a loop.
enum Local<'p, 'a> {
    Unset,
    /// Calculated when it is used.
    Pending(&'p Node),
    Ready(Outcome<'a>),
}

pub(crate) struct Machine<'p, 'a> {
    plan: &'p Plan,
    variables: Vec<Option<Value<'a>>>,
    locals: Vec<Local<'p, 'a>>,
    pub(crate) cost: u64,
    limit: u64,
    memory: Memory,
    /// The patterns that the evaluation has compiled, by their source.
    patterns: BTreeMap<Box<str>, Result<Arc<Pattern>, Error>>,
}

/// Passes on an error that ends the evaluation. Others are returned as part of the result.
fn soft(outcome: Outcome<'_>) -> Result<Outcome<'_>, Error> {
    match outcome {
        Err(error) if error.is_final() => Err(error),
        outcome => Ok(outcome),
    }
}

impl<'p, 'a> Machine<'p, 'a> {
    /// `variables` contains the values in the order of [`Plan::variables`].
    pub(crate) fn new(plan: &'p Plan, variables: Vec<Option<Value<'a>>>, limit: u64) -> Self {
        let locals = (0..plan.locals).map(|_| Local::Unset).collect();
        Self { plan, variables, locals, cost: 0, limit, memory: Memory::default(), patterns: BTreeMap::new() }
    }

    pub(crate) fn run(&mut self) -> Outcome<'a> {
        let (plan, reading) = (self.plan, ReadCounter::start(self.limit));
        let outcome = self.eval(&plan.root);
        self.cost = self.cost.max(reading.cost());
        reading::values(0).and(outcome)
    }

    fn charge(&mut self, cost: u64) -> Result<(), Error> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > self.limit { Err(Error::COST) } else { reading::values(0) }
    }

    fn eval(&mut self, node: &'p Node) -> Outcome<'a> {
        // Constants and logical operators have no cost in upstream's units.
        reading::values(1)?;
        match node {
            Node::Constant(value) => Ok(value.clone()),
            Node::Select(select) if select.is_of_choice => self.resolve(node),
            Node::Variable(_) | Node::Local(_) | Node::Select(_) => {
                let outcome = soft(self.resolve(node))?;
                self.charge(cost::REFERENCE)?;
                outcome
            }
            Node::Has(..) | Node::Conditional(_) => self.resolve(node),
            Node::And(terms) => self.any(terms, false),
            Node::Or(terms) => self.any(terms, true),
            Node::Equal { sides, negated } => self.equal(sides, *negated),
            Node::OneOf(item, choices) => {
                let item = self.eval(item)?;
                Ok(Value::Bool(Key::new(item).is_some_and(|item| choices.contains(&item))))
            }
            Node::Call(call) => self.call(call),
            Node::NotFalse(operand) => {
                let outcome = soft(self.eval(operand))?;
                self.charge(1)?;
                Ok(Value::Bool(!matches!(outcome, Ok(Value::Bool(false)))))
            }
            Node::OrElse { sides, unwraps } => match self.eval(&sides[0])? {
                Value::Optional(None) => self.eval(&sides[1]),
                Value::Optional(Some(value)) if *unwraps => Ok((*value).clone()),
                value => Ok(value),
            },
            Node::List(items) => self.list(items),
            Node::Map(entries) => self.map(entries),
            Node::Struct(name, fields) => self.object(name, fields),
            Node::Loop(body) => self.repeat(body),
            Node::Bind(local, parts) => {
                self.locals[*local] = Local::Pending(&parts[0]);
                self.eval(&parts[1])
            }
            Node::Gather { result, parts, is_list } => self.gather(*result, parts, *is_list),
        }
    }

    /// Evaluates a reference without the cost that its last part has, and other nodes as usual.
    fn resolve(&mut self, node: &'p Node) -> Outcome<'a> {
        match node {
            Node::Variable(variable) => self.variables[*variable].clone().ok_or_else(|| {
                Error::new(format!("no such attribute(s): {}", self.plan.variables[*variable]))
            }),
            Node::Local(local) => {
                if let Local::Pending(value) = self.locals[*local] {
                    let outcome = soft(self.eval(value))?;
                    self.locals[*local] = Local::Ready(outcome);
                }
                match &self.locals[*local] {
                    Local::Ready(outcome) => outcome.clone(),
                    _ => Err(Error::NO_OVERLOAD),
                }
            }
            Node::Select(select) => self.select(select),
            Node::Has(operand, key) => self.has(operand, key),
            Node::Conditional(parts) => match self.eval(&parts[0])? {
                Value::Bool(true) => self.resolve(&parts[1]),
                Value::Bool(false) => self.resolve(&parts[2]),
                _ => Err(Error::NO_OVERLOAD),
            },
            other => self.eval(other),
        }
    }

    fn select(&mut self, select: &'p Select) -> Outcome<'a> {
        let operand = self.resolve(&select.operand)?;
        let (operand, optional) = match operand {
            Value::Optional(None) => return Ok(Value::Optional(None)),
            Value::Optional(Some(value)) => ((*value).clone(), true),
            operand => (operand, select.optional),
        };
        let key = soft(self.resolve(&select.key))?;
        let found = key.and_then(|key| Ok((lookup(&operand, &key)?, key)));
        if optional {
            let found = found?.0;
            if found.is_some() {
                self.charge(cost::REFERENCE)?;
            }
            return Ok(Value::optional(found));
        }
        self.charge(cost::REFERENCE)?;
        match found? {
            (Some(value), _) => Ok(value),
            (None, key) if matches!(operand, Value::List(_)) => {
                Err(Error::new(format!("index out of bounds: {key}")))
            }
            (None, key) => Err(Error::new(format!("no such key: {key}"))),
        }
    }

    fn has(&mut self, node: &'p Node, key: &Value<'static>) -> Outcome<'a> {
        let operand = self.resolve(node)?;
        let (operand, optional) = match operand {
            Value::Optional(None) => return Ok(Value::Bool(false)),
            Value::Optional(Some(value)) => ((*value).clone(), true),
            operand => (operand, false),
        };
        let found = match &operand {
            Value::Struct(object) => {
                let name = key.as_str().unwrap_or_default();
                Ok(object.fields.contains_key(name))
            }
            _ => lookup(&operand, key).map(|found| found.is_some()),
        };
        if (!optional || found == Ok(true)) && !is_of_choice(node) {
            self.charge(cost::REFERENCE)?;
        }
        Ok(Value::Bool(found?))
    }

    /// Evaluates `&&` (until a term is false) or `||` (until a term is true). Errors count only if no term decides.
    fn any(&mut self, terms: &'p [Node], decides: bool) -> Outcome<'a> {
        let mut failure = None;
        for term in terms {
            match soft(self.eval(term))? {
                Ok(Value::Bool(value)) if value == decides => return Ok(Value::Bool(decides)),
                Ok(Value::Bool(_)) => {}
                Ok(_) => failure = failure.or(Some(Error::NO_OVERLOAD)),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure.map_or(Ok(Value::Bool(!decides)), Err)
    }

    fn equal(&mut self, sides: &'p [Node; 2], negated: bool) -> Outcome<'a> {
        let left = soft(self.eval(&sides[0]))?;
        let right = soft(self.eval(&sides[1]))?;
        let of_failure = Value::Null;
        self.charge(cost::of_equality(
            left.as_ref().unwrap_or(&of_failure),
            right.as_ref().unwrap_or(&of_failure),
            negated,
        ))?;
        let equal = left?.equals(&right?);
        // As in upstream, values that cannot be compared are unequal only for `!=`.
        Ok(Value::Bool(if negated { equal != Ok(true) } else { equal? }))
    }

    fn call(&mut self, call: &'p Call) -> Outcome<'a> {
        let mut arguments = Vec::with_capacity(call.arguments.len());
        let mut failure = None;
        for (index, argument) in call.arguments.iter().enumerate() {
            match soft(self.eval(argument))? {
                Ok(value) => arguments.push(value),
                Err(error) if call.is_complete || index + 1 == call.arguments.len() => {
                    failure = failure.or(Some(error));
                    arguments.push(Value::Null);
                }
                Err(error) => return Err(error),
            }
        }
        if let Some(failure) = failure {
            self.charge(call.charge.cost(&arguments, None))?;
            return Err(failure);
        }
        self.check_growth(call, &arguments)?;
        reading::text(arguments.iter().filter_map(Value::as_str).map(str::len).sum())?;
        if !call.charge.is_of_result() {
            self.charge(call.charge.cost(&arguments, None))?;
        }
        let outcome = soft(self.invoke(call, &arguments))?;
        if call.charge.is_of_result() {
            self.charge(call.charge.cost(&arguments, outcome.as_ref().ok()))?;
        }
        outcome.and_then(|value| self.memory.result(&value).map(|()| value))
    }

    fn invoke(&mut self, call: &Call, arguments: &[Value<'a>]) -> Outcome<'a> {
        let accepts = |parameters: &[crate::types::Type]| {
            parameters.iter().zip(arguments).all(|(parameter, value)| fits(parameter, value))
        };
        if !call.guard.is_empty() && !call.guard.iter().any(|overload| accepts(&overload.parameters)) {
            return Err(no_overload(call.function, arguments));
        }
        match (&call.pattern, arguments) {
            (Some(pattern), _) => library::search(call.function, pattern, arguments),
            (None, [_, Value::String(source), ..]) if library::SEARCHES.contains(&call.function) => {
                library::search(call.function, &*self.pattern(call.function, source)?, arguments)
            }
            _ if call.function == "sum" => library::lists::sum(arguments, call.overload),
            _ => (call.native)(call.function, arguments),
        }
    }

    /// Compiles a pattern that is no constant. Each source is compiled and counted once.
    fn pattern(&mut self, function: &str, source: &str) -> Result<Arc<Pattern>, Error> {
        if let Some(known) = self.patterns.get(source) {
            return known.clone();
        }
        let (compiled, bytes) = library::pattern_of(function, source);
        // A byte of a compiled pattern takes about as long as a step of a search.
        reading::steps(bytes)?;
        self.memory.spend(bytes)?;
        self.patterns.insert(source.into(), compiled.clone());
        compiled
    }

    /// Evaluates a value that becomes a part of another one.
    fn part(&mut self, node: &'p Node) -> Outcome<'a> {
        let value = self.eval(node)?;
        self.memory.nest(&value)?;
        Ok(value)
    }

    /// Refuses calls whose result would be too large before it is created.
    fn check_growth(&mut self, call: &Call, arguments: &[Value<'a>]) -> Result<(), Error> {
        match arguments {
            [Value::List(left), Value::List(right)]
                if call.function == "_+_" && left.len() + right.len() > ITEMS_MAX =>
            {
                Err(Error::MEMORY)
            }
            [Value::Int(count)] if call.charge == Charge::Output => {
                let count = u64::try_from(*count).unwrap_or_default();
                if count > self.limit.saturating_sub(self.cost) { self.charge(count) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    fn list(&mut self, items: &'p [(Node, bool)]) -> Outcome<'a> {
        let mut values = Vec::with_capacity(items.len());
        let mut failure = None;
        for (item, optional) in items {
            match soft(self.part(item))? {
                Ok(Value::Optional(value)) if *optional => values.extend(value.map(|value| (*value).clone())),
                Ok(value) if *optional => {
                    failure = Some(Error::new(format!(
                        "cannot initialize optional list element from non-optional value {value}"
                    )));
                }
                Ok(value) => values.push(value),
                Err(error) => failure = Some(error),
            }
            if failure.is_some() {
                break;
            }
        }
        self.charge(cost::LIST)?;
        failure.map_or_else(|| Ok(Value::List(values.into())), Err)
    }

    fn map(&mut self, entries: &'p [(Node, Node, bool)]) -> Outcome<'a> {
        let created = self.entries(entries);
        let created = if let Err(error) = &created
            && error.is_final()
        {
            return Err(error.clone());
        } else {
            created
        };
        self.charge(cost::MAP)?;
        Ok(Value::Map(Map::Shared(Arc::new(created?))))
    }

    #[expect(
        clippy::mutable_key_type,
        reason = "a map of JSON only caches its parsed members, and is no key"
    )]
    fn entries(&mut self, entries: &'p [(Node, Node, bool)]) -> Result<BTreeMap<Key<'a>, Value<'a>>, Error> {
        let mut map = BTreeMap::new();
        for (key, value, optional) in entries {
            let key = self.eval(key)?;
            let value = self.part(value)?;
            let wrong = || Error::new(format!("unsupported key type: {}", key.type_name()));
            let new = Key::new(key.clone()).ok_or_else(wrong)?;
            match value {
                Value::Optional(Some(value)) if *optional => map.insert(new, (*value).clone()),
                Value::Optional(None) if *optional => map.remove(&new),
                value if *optional => return Err(not_optional(&key.to_string(), &value)),
                value => map.insert(new, value),
            };
        }
        Ok(map)
    }

    fn object(&mut self, name: &Arc<str>, fields: &'p [(Arc<str>, Node, bool)]) -> Outcome<'a> {
        let mut values = BTreeMap::new();
        let mut failure = None;
        for (field, value, optional) in fields {
            match soft(self.part(value))? {
                Ok(Value::Optional(value)) if *optional => {
                    values.extend(value.map(|value| (field.clone(), (*value).clone())));
                }
                Ok(value) if *optional => failure = Some(not_optional(field, &value)),
                Ok(value) => {
                    values.insert(field.clone(), value);
                }
                Err(error) => failure = Some(error),
            }
            if failure.is_some() {
                break;
            }
        }
        self.charge(cost::STRUCT)?;
        let object = || Ok(Value::Struct(Arc::new(Struct { name: name.clone(), fields: values })));
        failure.map_or_else(object, Err)
    }

    fn repeat(&mut self, body: &'p Loop) -> Outcome<'a> {
        let range = self.eval(&body.range)?;
        self.locals[body.result_so_far] = Local::Ready(Ok(body.initial.clone()));
        match (&range, body.second) {
            (Value::List(list), second) => {
                for index in 0..list.len() {
                    let item = list.get(index).unwrap_or(Err(Error::NO_OVERLOAD));
                    let first = if second.is_some() { Ok(Value::Int(index as i64)) } else { item.clone() };
                    if !self.step(body, first, item)? {
                        break;
                    }
                }
            }
            (Value::Map(map), _) => {
                reading::values(map.len())?;
                for key in map.keys() {
                    let value = match body.second {
                        Some(_) => map.get(&key).map(|value| value.unwrap_or(Value::Null)),
                        None => Ok(Value::Null),
                    };
                    if !self.step(body, Ok(key), value)? {
                        break;
                    }
                }
            }
            (other, Some(_)) => {
                return Err(Error::new(format!("unsupported comprehension range type: {}", go_type(other))));
            }
            (other, None) => {
                return Err(Error::new(format!("got '{}', expected iterable type", go_type(other))));
            }
        }
        let outcome = self.eval(&body.result);
        self.locals[body.result_so_far] = Local::Unset;
        outcome
    }

    /// Runs a loop for one element. Returns whether it continues.
    fn step(&mut self, body: &'p Loop, first: Outcome<'a>, second: Outcome<'a>) -> Result<bool, Error> {
        self.locals[body.first] = Local::Ready(first);
        if let Some(local) = body.second {
            self.locals[local] = Local::Ready(second);
        }
        if matches!(soft(self.eval(&body.condition))?, Ok(Value::Bool(false))) {
            return Ok(false);
        }
        let outcome = soft(self.eval(&body.step))?;
        self.locals[body.result_so_far] = Local::Ready(outcome);
        Ok(true)
    }

    /// Adds to the result of a loop in place. The result is taken from its variable, so it is not copied.
    fn gather(&mut self, result: usize, parts: &'p [Node], is_list: bool) -> Outcome<'a> {
        self.charge(cost::REFERENCE)?;
        // Upstream evaluates the arguments of functions with three parameters only until one fails.
        let is_complete = parts.len() < 2;
        let has_failed = matches!(&self.locals[result], Local::Ready(Err(_)));
        let mut values = Vec::with_capacity(parts.len());
        let mut failure = None;
        for (index, part) in parts.iter().enumerate().filter(|_| is_complete || !has_failed) {
            match soft(self.part(part))? {
                Ok(value) => values.push(value),
                Err(error) if is_complete || index == 1 => failure = Some(error),
                Err(error) => return Err(error),
            }
        }
        if is_list {
            self.charge(cost::LIST)?;
        }
        if is_complete || !has_failed {
            self.charge(1)?;
        }
        let so_far = match std::mem::replace(&mut self.locals[result], Local::Unset) {
            Local::Ready(outcome) => outcome?,
            _ => Err(Error::NO_OVERLOAD)?,
        };
        failure.map_or(Ok(()), Err)?;
        let mut values = values.into_iter();
        match (so_far, values.next(), values.next()) {
            (Value::List(mut list), Some(item), None) => {
                list.push(item)?;
                Ok(Value::List(list))
            }
            (Value::Map(map), Some(key), Some(value)) => Ok(Value::Map(map.insert(key, value)?)),
            (Value::Map(map), Some(Value::Map(entries)), None) => {
                let added = entries.entries().try_fold(map, |map, (key, value)| map.insert(key, value?));
                Ok(Value::Map(added?))
            }
            _ => Err(Error::NO_OVERLOAD),
        }
    }
}

fn not_optional(field: &str, value: &Value<'_>) -> Error {
    Error::new(format!("cannot initialize optional entry '{field}' from non-optional value {value}"))
}

/// Finds a field, an entry or an element.
fn lookup<'a>(operand: &Value<'a>, key: &Value<'a>) -> Result<Option<Value<'a>>, Error> {
    match operand {
        Value::Map(map) => map.get(key),
        Value::List(list) => index(list, key),
        Value::Struct(object) => {
            let found = object.fields.get(key.as_str().unwrap_or_default()).cloned();
            // Fields without a value have the empty one of their type.
            let empty = if &*object.name == "JSONPatch" { Value::text("") } else { Value::Null };
            Ok(Some(found.unwrap_or(empty)))
        }
        _ => Ok(None),
    }
}

fn index<'a>(list: &List<'a>, key: &Value<'a>) -> Result<Option<Value<'a>>, Error> {
    let index = match key {
        Value::Int(index) => usize::try_from(*index).ok(),
        Value::Uint(index) => usize::try_from(*index).ok(),
        Value::Double(index) if index.fract() == 0.0 => (*index >= 0.0).then_some(*index as usize),
        Value::Double(_) => return Err(Error::new(format!("unsupported index value {key} in list"))),
        _ => return Err(Error::new(format!("unsupported index type '{}' in list", key.type_name()))),
    };
    index.and_then(|index| list.get(index)).transpose()
}

/// The name of a value's type in upstream's program, which two error messages contain.
fn go_type(value: &Value<'_>) -> String {
    let name = value.type_name();
    match value {
        Value::Null => "types.Null".to_owned(),
        Value::Timestamp(_) => "types.Timestamp".to_owned(),
        Value::Duration(_) => "types.Duration".to_owned(),
        Value::Optional(_) => "*types.Optional".to_owned(),
        _ => format!("types.{}{}", name[..1].to_uppercase(), &name[1..]),
    }
}
