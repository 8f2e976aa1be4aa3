//! Evaluates a planned expression and counts its cost.
//!
//! Upstream: `github.com/google/cel-go/interpreter`.

use std::collections::BTreeMap;
use std::sync::Arc;

use values::patterns::Pattern;

use crate::cost::{self, CallCost};
use crate::error::EvalError;
use crate::functions::fits;
use crate::library;
use crate::memory::{ITEMS_MAX, MemoryCounter};
use crate::messages::ProtobufMessage;
use crate::plan::{CallNode, EvalPlan, LoopNode, PlanNode, SelectNode, is_of_choice, no_overload};
use crate::reading::{self, ReadCounter};
use crate::value::{CelMapKey, CelValue, ListValue, MapValue, StructValue};

type EvalResult<'a> = Result<CelValue<'a>, EvalError>;

/// The value of a variable of a loop.
enum LocalValue<'p, 'a> {
    Unset,
    /// Calculated when it is used.
    Pending(&'p PlanNode),
    Ready(EvalResult<'a>),
}

pub(crate) struct Interpreter<'p, 'a> {
    plan: &'p EvalPlan,
    variables: Vec<Option<CelValue<'a>>>,
    locals: Vec<LocalValue<'p, 'a>>,
    pub(crate) cost: u64,
    limit: u64,
    memory: MemoryCounter,
    /// The patterns that the evaluation has compiled, by their source.
    patterns: BTreeMap<Box<str>, Result<Arc<Pattern>, EvalError>>,
}

/// Passes on an error that ends the evaluation. Others are returned as part of the result.
fn soft(outcome: EvalResult<'_>) -> Result<EvalResult<'_>, EvalError> {
    match outcome {
        Err(error) if error.is_final() => Err(error),
        outcome => Ok(outcome),
    }
}

impl<'p, 'a> Interpreter<'p, 'a> {
    /// `variables` contains the values in the order of [`EvalPlan::variables`].
    pub(crate) fn new(plan: &'p EvalPlan, variables: Vec<Option<CelValue<'a>>>, limit: u64) -> Self {
        let locals = (0..plan.locals).map(|_| LocalValue::Unset).collect();

        Self {
            plan,
            variables,
            locals,
            cost: 0,
            limit,
            memory: MemoryCounter::default(),
            patterns: BTreeMap::new(),
        }
    }

    pub(crate) fn run(&mut self) -> EvalResult<'a> {
        let plan = self.plan;
        let reading = ReadCounter::start(self.limit);
        let outcome = self.eval(&plan.root);
        self.cost = self.cost.max(reading.cost());
        reading::values(0).and(outcome)
    }

    fn charge(&mut self, cost: u64) -> Result<(), EvalError> {
        self.cost = self.cost.saturating_add(cost);

        if self.cost > self.limit {
            Err(EvalError::COST)
        } else {
            reading::values(0)
        }
    }

    fn eval(&mut self, node: &'p PlanNode) -> EvalResult<'a> {
        // Constants and logical operators have no cost in upstream's units.
        reading::values(1)?;

        match node {
            PlanNode::Constant(value) => Ok(value.clone()),
            PlanNode::Select(select) if select.is_of_choice => self.resolve(node),
            PlanNode::Variable(_) | PlanNode::Local(_) | PlanNode::Select(_) => {
                let outcome = soft(self.resolve(node))?;
                self.charge(cost::REFERENCE)?;
                outcome
            }
            PlanNode::Has(..) | PlanNode::Conditional(_) => self.resolve(node),
            PlanNode::And(terms) => self.any(terms, false),
            PlanNode::Or(terms) => self.any(terms, true),
            PlanNode::Equal { sides, negated } => self.equal(sides, *negated),
            PlanNode::OneOf(item, choices) => {
                let item = self.eval(item)?;

                Ok(CelValue::Bool(
                    CelMapKey::new(item).is_some_and(|item| choices.contains(&item)),
                ))
            }
            PlanNode::Call(call) => self.call(call),
            PlanNode::NotFalse(operand) => {
                let outcome = soft(self.eval(operand))?;
                self.charge(1)?;
                Ok(CelValue::Bool(!matches!(outcome, Ok(CelValue::Bool(false)))))
            }
            PlanNode::OrElse { sides, unwraps } => match self.eval(&sides[0])? {
                CelValue::Optional(None) => self.eval(&sides[1]),
                CelValue::Optional(Some(value)) if *unwraps => Ok((*value).clone()),
                value => Ok(value),
            },
            PlanNode::List(items) => self.list(items),
            PlanNode::Map(entries) => self.map(entries),
            PlanNode::Struct(name, fields) => self.object(name, fields),
            PlanNode::Loop(body) => self.repeat(body),
            PlanNode::Bind(local, parts) => {
                self.locals[*local] = LocalValue::Pending(&parts[0]);
                self.eval(&parts[1])
            }
            PlanNode::Gather {
                result,
                parts,
                is_list,
            } => self.gather(*result, parts, *is_list),
        }
    }

    /// Evaluates a reference without the cost that its last part has, and other nodes as usual.
    fn resolve(&mut self, node: &'p PlanNode) -> EvalResult<'a> {
        match node {
            PlanNode::Variable(variable) => self.variables[*variable].clone().ok_or_else(|| {
                EvalError::new(format!(
                    "no such attribute(s): {}",
                    self.plan.variables[*variable]
                ))
            }),
            PlanNode::Local(local) => {
                if let LocalValue::Pending(value) = self.locals[*local] {
                    let outcome = soft(self.eval(value))?;
                    self.locals[*local] = LocalValue::Ready(outcome);
                }

                match &self.locals[*local] {
                    LocalValue::Ready(outcome) => outcome.clone(),
                    _ => Err(EvalError::NO_OVERLOAD),
                }
            }
            PlanNode::Select(select) => self.select(select),
            PlanNode::Has(operand, key) => self.has(operand, key),
            PlanNode::Conditional(parts) => match self.eval(&parts[0])? {
                CelValue::Bool(true) => self.resolve(&parts[1]),
                CelValue::Bool(false) => self.resolve(&parts[2]),
                _ => Err(EvalError::NO_OVERLOAD),
            },
            other => self.eval(other),
        }
    }

    fn select(&mut self, select: &'p SelectNode) -> EvalResult<'a> {
        let operand = self.resolve(&select.operand)?;

        let (operand, optional) = match operand {
            CelValue::Optional(None) => return Ok(CelValue::Optional(None)),
            CelValue::Optional(Some(value)) => ((*value).clone(), true),
            operand => (operand, select.optional),
        };

        let key = soft(self.resolve(&select.key))?;
        let found = key.and_then(|key| Ok((lookup(&operand, &key)?, key)));

        if optional {
            let found = found?.0;

            if found.is_some() {
                self.charge(cost::REFERENCE)?;
            }

            return Ok(CelValue::optional(found));
        }

        self.charge(cost::REFERENCE)?;

        match found? {
            (Some(value), _) => Ok(value),
            (None, key) if matches!(operand, CelValue::List(_)) => {
                Err(EvalError::new(format!("index out of bounds: {key}")))
            }
            (None, key) => Err(EvalError::new(format!("no such key: {key}"))),
        }
    }

    fn has(&mut self, node: &'p PlanNode, key: &CelValue<'static>) -> EvalResult<'a> {
        let operand = self.resolve(node)?;

        let (operand, optional) = match operand {
            CelValue::Optional(None) => return Ok(CelValue::Bool(false)),
            CelValue::Optional(Some(value)) => ((*value).clone(), true),
            operand => (operand, false),
        };

        let found = match &operand {
            CelValue::Struct(object) => {
                let name = key.as_str().unwrap_or_default();
                Ok(object.fields.contains_key(name))
            }
            _ => lookup(&operand, key).map(|found| found.is_some()),
        };

        if (!optional || found == Ok(true)) && !is_of_choice(node) {
            self.charge(cost::REFERENCE)?;
        }

        Ok(CelValue::Bool(found?))
    }

    /// Evaluates `&&` (until a term is false) or `||` (until a term is true). Errors count only if no term decides.
    fn any(&mut self, terms: &'p [PlanNode], decides: bool) -> EvalResult<'a> {
        let mut failure = None;

        for term in terms {
            match soft(self.eval(term))? {
                Ok(CelValue::Bool(value)) if value == decides => return Ok(CelValue::Bool(decides)),
                Ok(CelValue::Bool(_)) => {}
                Ok(_) => failure = failure.or(Some(EvalError::NO_OVERLOAD)),
                Err(error) => failure = failure.or(Some(error)),
            }
        }

        failure.map_or(Ok(CelValue::Bool(!decides)), Err)
    }

    fn equal(&mut self, sides: &'p [PlanNode; 2], negated: bool) -> EvalResult<'a> {
        let left = soft(self.eval(&sides[0]))?;
        let right = soft(self.eval(&sides[1]))?;
        let of_failure = CelValue::Null;

        self.charge(cost::of_equality(
            left.as_ref().unwrap_or(&of_failure),
            right.as_ref().unwrap_or(&of_failure),
            negated,
        ))?;

        let equal = left?.equals(&right?);

        // As in upstream, values that cannot be compared are unequal only for `!=`.
        Ok(CelValue::Bool(if negated { equal != Ok(true) } else { equal? }))
    }

    fn call(&mut self, call: &'p CallNode) -> EvalResult<'a> {
        let mut arguments = Vec::with_capacity(call.arguments.len());
        let mut failure = None;

        for (index, argument) in call.arguments.iter().enumerate() {
            match soft(self.eval(argument))? {
                Ok(value) => arguments.push(value),
                Err(error) if call.is_complete || index + 1 == call.arguments.len() => {
                    failure = failure.or(Some(error));
                    arguments.push(CelValue::Null);
                }
                Err(error) => return Err(error),
            }
        }

        if let Some(failure) = failure {
            self.charge(call.charge.cost(&arguments, None))?;
            return Err(failure);
        }

        self.check_growth(call, &arguments)?;
        reading::text(arguments.iter().filter_map(CelValue::as_str).map(str::len).sum())?;

        if !call.charge.is_of_result() {
            self.charge(call.charge.cost(&arguments, None))?;
        }

        let outcome = soft(self.invoke(call, &arguments))?;

        if call.charge.is_of_result() {
            self.charge(call.charge.cost(&arguments, outcome.as_ref().ok()))?;
        }

        outcome.and_then(|value| self.memory.result(&value).map(|()| value))
    }

    fn invoke(&mut self, call: &CallNode, arguments: &[CelValue<'a>]) -> EvalResult<'a> {
        let accepts = |parameters: &[crate::types::CelType]| {
            parameters
                .iter()
                .zip(arguments)
                .all(|(parameter, value)| fits(parameter, value))
        };

        if !call.guard.is_empty() && !call.guard.iter().any(|overload| accepts(&overload.parameters)) {
            return Err(no_overload(call.function, arguments));
        }

        match (&call.pattern, arguments) {
            (Some(pattern), _) => library::search(call.function, pattern, arguments),
            (None, [_, CelValue::String(source), ..]) if library::SEARCHES.contains(&call.function) => {
                library::search(call.function, &*self.pattern(call.function, source)?, arguments)
            }
            _ if call.function == "sum" => library::lists::sum(arguments, call.overload),
            _ => (call.native)(call.function, arguments),
        }
    }

    /// Compiles a pattern that is no constant. Each source is compiled and counted once.
    fn pattern(&mut self, function: &str, source: &str) -> Result<Arc<Pattern>, EvalError> {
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
    fn part(&mut self, node: &'p PlanNode) -> EvalResult<'a> {
        let value = self.eval(node)?;
        self.memory.nest(&value)?;
        Ok(value)
    }

    /// Refuses calls whose result would be too large before it is created.
    fn check_growth(&mut self, call: &CallNode, arguments: &[CelValue<'a>]) -> Result<(), EvalError> {
        match arguments {
            [CelValue::List(left), CelValue::List(right)]
                if call.function == "_+_" && left.len() + right.len() > ITEMS_MAX =>
            {
                Err(EvalError::MEMORY)
            }
            [CelValue::Int(count)] if call.charge == CallCost::Output => {
                let count = u64::try_from(*count).unwrap_or_default();

                if count > self.limit.saturating_sub(self.cost) {
                    self.charge(count)
                } else {
                    Ok(())
                }
            }
            _ => Ok(()),
        }
    }

    fn list(&mut self, items: &'p [(PlanNode, bool)]) -> EvalResult<'a> {
        let mut values = Vec::with_capacity(items.len());
        let mut failure = None;

        for (item, optional) in items {
            match soft(self.part(item))? {
                Ok(CelValue::Optional(value)) if *optional => {
                    values.extend(value.map(|value| (*value).clone()))
                }
                Ok(value) if *optional => {
                    failure = Some(EvalError::new(format!(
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
        failure.map_or_else(|| Ok(CelValue::List(values.into())), Err)
    }

    fn map(&mut self, entries: &'p [(PlanNode, PlanNode, bool)]) -> EvalResult<'a> {
        let created = self.entries(entries);

        let created = if let Err(error) = &created
            && error.is_final()
        {
            return Err(error.clone());
        } else {
            created
        };

        self.charge(cost::MAP)?;
        Ok(CelValue::Map(MapValue::Shared(Arc::new(created?))))
    }

    #[expect(
        clippy::mutable_key_type,
        reason = "a map of JSON only caches its parsed members, and is no key"
    )]
    fn entries(
        &mut self,
        entries: &'p [(PlanNode, PlanNode, bool)],
    ) -> Result<BTreeMap<CelMapKey<'a>, CelValue<'a>>, EvalError> {
        let mut map = BTreeMap::new();

        for (key, value, optional) in entries {
            let key = self.eval(key)?;
            let value = self.part(value)?;
            let wrong = || EvalError::new(format!("unsupported key type: {}", key.type_name()));
            let new = CelMapKey::new(key.clone()).ok_or_else(wrong)?;

            match value {
                CelValue::Optional(Some(value)) if *optional => map.insert(new, (*value).clone()),
                CelValue::Optional(None) if *optional => map.remove(&new),
                value if *optional => return Err(not_optional(&key.to_string(), &value)),
                value => map.insert(new, value),
            };
        }

        Ok(map)
    }

    fn object(&mut self, name: &Arc<str>, fields: &'p [(Arc<str>, PlanNode, bool)]) -> EvalResult<'a> {
        let mut values = BTreeMap::new();
        let mut failure = None;

        for (field, value, optional) in fields {
            match soft(self.part(value))? {
                Ok(CelValue::Optional(value)) if *optional => {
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

        if let Some(failure) = failure {
            return Err(failure);
        }

        let object = StructValue {
            name: name.clone(),
            fields: values,
        };

        match ProtobufMessage::find(name) {
            Some(message) => message.construct(object),
            None => Ok(CelValue::Struct(Arc::new(object))),
        }
    }

    fn repeat(&mut self, body: &'p LoopNode) -> EvalResult<'a> {
        let range = self.eval(&body.range)?;
        self.locals[body.result_so_far] = LocalValue::Ready(Ok(body.initial.clone()));

        match (&range, body.second) {
            (CelValue::List(list), second) => {
                for index in 0..list.len() {
                    let item = list.get(index).unwrap_or(Err(EvalError::NO_OVERLOAD));

                    let first = if second.is_some() {
                        Ok(CelValue::Int(index as i64))
                    } else {
                        item.clone()
                    };

                    if !self.step(body, first, item)? {
                        break;
                    }
                }
            }
            (CelValue::Map(map), _) => {
                reading::values(map.len())?;

                for key in map.keys() {
                    let value = match body.second {
                        Some(_) => map.get(&key).map(|value| value.unwrap_or(CelValue::Null)),
                        None => Ok(CelValue::Null),
                    };

                    if !self.step(body, Ok(key), value)? {
                        break;
                    }
                }
            }
            (other, Some(_)) => {
                return Err(EvalError::new(format!(
                    "unsupported comprehension range type: {}",
                    go_type(other)
                )));
            }
            (other, None) => {
                return Err(EvalError::new(format!(
                    "got '{}', expected iterable type",
                    go_type(other)
                )));
            }
        }

        let outcome = self.eval(&body.result);
        self.locals[body.result_so_far] = LocalValue::Unset;
        outcome
    }

    /// Runs a loop for one element. Returns whether it continues.
    fn step(
        &mut self,
        body: &'p LoopNode,
        first: EvalResult<'a>,
        second: EvalResult<'a>,
    ) -> Result<bool, EvalError> {
        self.locals[body.first] = LocalValue::Ready(first);

        if let Some(local) = body.second {
            self.locals[local] = LocalValue::Ready(second);
        }

        if matches!(soft(self.eval(&body.condition))?, Ok(CelValue::Bool(false))) {
            return Ok(false);
        }

        let outcome = soft(self.eval(&body.step))?;
        self.locals[body.result_so_far] = LocalValue::Ready(outcome);
        Ok(true)
    }

    /// Adds to the result of a loop in place. The result is taken from its variable, so it is not copied.
    fn gather(&mut self, result: usize, parts: &'p [PlanNode], is_list: bool) -> EvalResult<'a> {
        self.charge(cost::REFERENCE)?;

        // Upstream evaluates the arguments of functions with three parameters only until one fails.
        let is_complete = parts.len() < 2;
        let has_failed = matches!(&self.locals[result], LocalValue::Ready(Err(_)));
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

        let so_far = match std::mem::replace(&mut self.locals[result], LocalValue::Unset) {
            LocalValue::Ready(outcome) => outcome?,
            _ => Err(EvalError::NO_OVERLOAD)?,
        };

        failure.map_or(Ok(()), Err)?;
        let mut values = values.into_iter();

        match (so_far, values.next(), values.next()) {
            (CelValue::List(mut list), Some(item), None) => {
                list.push(item)?;
                Ok(CelValue::List(list))
            }
            (CelValue::Map(map), Some(key), Some(value)) => Ok(CelValue::Map(map.insert(key, value)?)),
            (CelValue::Map(map), Some(CelValue::Map(entries)), None) => {
                let added = entries
                    .entries()
                    .try_fold(map, |map, (key, value)| map.insert(key, value?));

                Ok(CelValue::Map(added?))
            }
            _ => Err(EvalError::NO_OVERLOAD),
        }
    }
}

fn not_optional(field: &str, value: &CelValue<'_>) -> EvalError {
    EvalError::new(format!(
        "cannot initialize optional entry '{field}' from non-optional value {value}"
    ))
}

/// Finds a field, an entry or an element.
fn lookup<'a>(operand: &CelValue<'a>, key: &CelValue<'a>) -> Result<Option<CelValue<'a>>, EvalError> {
    match operand {
        CelValue::Map(map) => map.get(key),
        CelValue::List(list) => index(list, key),
        CelValue::Struct(object) => {
            let found = object.fields.get(key.as_str().unwrap_or_default()).cloned();

            // Fields without a value have the empty one of their type.
            let empty = if &*object.name == "JSONPatch" {
                CelValue::text("")
            } else {
                CelValue::Null
            };

            Ok(Some(found.unwrap_or(empty)))
        }
        _ => Ok(None),
    }
}

fn index<'a>(list: &ListValue<'a>, key: &CelValue<'a>) -> Result<Option<CelValue<'a>>, EvalError> {
    let index = match key {
        CelValue::Int(index) => usize::try_from(*index).ok(),
        CelValue::Uint(index) => usize::try_from(*index).ok(),
        CelValue::Double(index) if index.fract() == 0.0 => (*index >= 0.0).then_some(*index as usize),
        CelValue::Double(_) => return Err(EvalError::new(format!("unsupported index value {key} in list"))),
        _ => {
            return Err(EvalError::new(format!(
                "unsupported index type '{}' in list",
                key.type_name()
            )));
        }
    };

    index.and_then(|index| list.get(index)).transpose()
}

/// The name of a value's type in upstream's program, which two error messages contain.
fn go_type(value: &CelValue<'_>) -> String {
    let name = value.type_name();

    match value {
        CelValue::Null => "types.Null".to_owned(),
        CelValue::Timestamp(_) => "types.Timestamp".to_owned(),
        CelValue::Duration(_) => "types.Duration".to_owned(),
        CelValue::Optional(_) => "*types.Optional".to_owned(),
        _ => format!("types.{}{}", name[..1].to_uppercase(), &name[1..]),
    }
}
