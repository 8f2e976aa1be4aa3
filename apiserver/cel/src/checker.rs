//! Determines the types of all parts of an expression. Errors have upstream's texts.
//!
//! Upstream: `github.com/google/cel-go/checker`.

use std::collections::HashMap;

use values::compilation;

use crate::ast::{Expr, Fold, Kind, Literal, RESULT, operators};
use crate::environment::Environment;
use crate::functions::{self, Function, Overload};
use crate::issues::Issues;
use crate::parser::Parsed;
use crate::types::Type;

mod unify;

use unify::Unifier;

/// An expression whose names and functions are resolved.
#[derive(Debug)]
pub(crate) struct Checked {
    pub(crate) root: Expr,
    pub(crate) places: Vec<u32>,
    /// The type of every node, by its number.
    pub(crate) types: Vec<Type>,
    /// The overloads that each call can mean, by the number of its node.
    pub(crate) calls: HashMap<u32, Vec<&'static Overload>>,
}

impl Checked {
    pub(crate) fn type_of(&self, expr: &Expr) -> &Type {
        &self.types[expr.id as usize]
    }

    pub(crate) fn overloads(&self, expr: &Expr) -> &[&'static Overload] {
        self.calls.get(&expr.id).map_or(&[], Vec::as_slice)
    }
}

struct Checker<'e> {
    environment: &'e Environment,
    places: Vec<u32>,
    types: Vec<Type>,
    calls: HashMap<u32, Vec<&'static Overload>>,
    unifier: Unifier,
    /// Variables of loops, innermost last.
    scope: Vec<(String, Type)>,
    issues: Issues,
}

/// Checks an expression, or returns all errors.
pub(crate) fn check(parsed: Parsed, environment: &Environment) -> Result<Checked, Issues> {
    let mut checker = Checker {
        environment,
        types: vec![Type::Error; parsed.places.len()],
        places: parsed.places,
        calls: HashMap::new(),
        unifier: Unifier::default(),
        scope: Vec::new(),
        issues: Issues::default(),
    };
    let mut root = parsed.root;
    checker.check(&mut root);
    let types = checker.types.iter().map(|of| checker.unifier.resolve(of, true)).collect();
    // The next call of `Program::compile` fails if the budget is used up.
    let _ = compilation::spend(checker.unifier.steps() * size_of::<Type>());
    if checker.unifier.is_exhausted() {
        checker.issues = Issues::default();
        checker.issues.report_general("the types of the expression are too large; nest fewer lists and maps");
    }
    if !checker.issues.is_empty() {
        return Err(checker.issues);
    }
    Ok(Checked { root, places: checker.places, types, calls: checker.calls })
}

impl Checker<'_> {
    fn check(&mut self, expr: &mut Expr) {
        let of = match &mut expr.kind {
            Kind::Literal(literal) => type_of_literal(literal),
            Kind::Name(name) => match self.find(name) {
                Some(of) => of,
                None => {
                    let message = format!("undeclared reference to '{name}' (in container '')");
                    self.report(expr.id, message);
                    Type::Error
                }
            },
            Kind::Select { .. } => self.check_select(expr),
            Kind::Call { .. } => self.check_call(expr),
            Kind::List(items) => {
                let mut item_type = None;
                for item in items {
                    self.check(&mut item.value);
                    let of = self.element_type(&item.value, item.optional);
                    item_type = Some(self.common(item_type, of));
                }
                Type::list(item_type.unwrap_or_else(|| self.unifier.fresh()))
            }
            Kind::Map(entries) => {
                let mut types: Option<(Type, Type)> = None;
                for entry in entries {
                    self.check(&mut entry.key);
                    self.check(&mut entry.value);
                    let key = self.type_of(&entry.key);
                    let value = self.element_type(&entry.value, entry.optional);
                    let (keys, values) = types.unzip();
                    types = Some((self.common(keys, key), self.common(values, value)));
                }
                let (key, value) = types.unwrap_or_else(|| (self.unifier.fresh(), self.unifier.fresh()));
                Type::map(key, value)
            }
            Kind::Struct { .. } => self.check_struct(expr),
            Kind::Fold(fold) => self.check_fold(fold),
            Kind::Bind { name, value, body } => {
                self.check(value);
                self.scope.push((name.clone(), self.type_of(value)));
                self.check(body);
                self.scope.pop();
                self.unifier.resolve(&self.type_of(body), false)
            }
        };
        self.types[expr.id as usize] = self.unifier.limited(of);
    }

    fn report(&mut self, id: u32, message: String) {
        self.issues.report(self.places[id as usize], message);
    }

    fn report_mismatch(&mut self, id: u32, expected: &Type, found: &Type) {
        self.report(id, format!("expected type '{}' but found '{}'", expected.label(), found.label()));
    }

    fn type_of(&self, expr: &Expr) -> Type {
        self.types[expr.id as usize].clone()
    }

    /// Finds a variable or the name of a type.
    fn find(&self, name: &str) -> Option<Type> {
        let local = self.scope.iter().rev().find(|(known, _)| known == name).map(|(_, of)| of.clone());
        local.or_else(|| self.environment.find(name.strip_prefix('.').unwrap_or(name)))
    }

    /// Returns the type that an element adds to a list or map.
    fn element_type(&mut self, value: &Expr, optional: bool) -> Type {
        let of = self.type_of(value);
        match of {
            Type::Optional(inner) if optional => (*inner).clone(),
            _ => {
                if optional && of != Type::Dyn {
                    self.report_mismatch(value.id, &Type::optional(of.clone()), &of);
                }
                of
            }
        }
    }

    /// Returns the type of elements with two types. Different types become `dyn`, which a later check refuses.
    fn common(&mut self, previous: Option<Type>, current: Type) -> Type {
        match previous {
            None => current,
            Some(previous) if !self.unifier.is_assignable(&previous, &current) => Type::Dyn,
            Some(previous) if unify::is_general(&previous, &current) => previous,
            Some(_) => current,
        }
    }

    fn check_select(&mut self, expr: &mut Expr) -> Type {
        // A name with dots can be a variable.
        if let Some(name) = expr.qualified_name()
            && let Some(of) = self.find(&name)
        {
            expr.kind = Kind::Name(name);
            return of;
        }
        let Kind::Select { operand, field, test } = &mut expr.kind else { return Type::Error };
        let of = self.check_field(expr.id, operand, field, false);
        if *test { Type::Bool } else { self.unifier.resolve(&of, false) }
    }

    fn check_field(&mut self, id: u32, operand: &mut Expr, field: &str, optional: bool) -> Type {
        self.check(operand);
        let of = self.unifier.resolve(&self.type_of(operand), false);
        let (of, is_optional) = match of {
            Type::Optional(inner) => ((*inner).clone(), true),
            of => (of, optional),
        };
        let found = match &of {
            Type::Map(entry) => entry.1.clone(),
            Type::Object(object) => match object.field(field) {
                Some(field) => field.schema.of.clone(),
                None => {
                    self.report(id, format!("undefined field '{field}'"));
                    Type::Error
                }
            },
            Type::Open(name) => open_field(name, field).unwrap_or(Type::Dyn),
            Type::Named(_) if !of.is_opaque() => {
                self.report(id, format!("unexpected failed resolution of '{of}'"));
                Type::Error
            }
            Type::Parameter(_) => {
                self.unifier.is_assignable(&Type::Dyn, &of);
                Type::Dyn
            }
            _ => {
                if !of.is_any() {
                    self.report(id, format!("type '{}' does not support field selection", of.label()));
                }
                Type::Dyn
            }
        };
        if is_optional { Type::optional(found) } else { found }
    }

    fn check_call(&mut self, expr: &mut Expr) -> Type {
        let id = expr.id;
        let Kind::Call { target, function, arguments } = &mut expr.kind else { return Type::Error };
        if function == operators::OPTIONAL_SELECT
            && let [operand, Expr { kind: Kind::Literal(Literal::String(field)), .. }] = &mut arguments[..]
        {
            let field = field.clone();
            let of = self.check_field(id, operand, &field, true);
            return self.unifier.resolve(&of, false);
        }
        arguments.iter_mut().for_each(|argument| self.check(argument));
        // The target can be the first part of the name of a function: `ip.isCanonical(text)`.
        let qualified = target.as_ref().and_then(|target| target.qualified_name());
        let qualified = qualified.map(|target| format!("{target}.{function}"));
        if let Some(name) = qualified.filter(|name| self.find_function(name).is_some()) {
            *function = name;
            *target = None;
        }
        if let Some(target) = target {
            self.check(target);
        }
        let Some(found) = self.find_function(function) else {
            let message = format!("undeclared reference to '{function}' (in container '')");
            self.report(id, message);
            return Type::Error;
        };
        found.name.clone_into(function);
        let types: Vec<Type> =
            target.iter().map(|target| &**target).chain(&*arguments).map(|part| self.type_of(part)).collect();
        if [operators::AND, operators::OR].contains(&found.name) {
            for (argument, of) in arguments.iter().zip(&types) {
                if !self.unifier.is_assignable(of, &Type::Bool) {
                    self.report_mismatch(argument.id, &Type::Bool, of);
                }
            }
            return Type::Bool;
        }
        let is_member = target.is_some();
        self.resolve_overloads(id, found, is_member, &types)
    }

    fn find_function(&self, name: &str) -> Option<&'static Function> {
        functions::find(name.strip_prefix('.').unwrap_or(name), self.environment.is_mutation())
    }

    fn resolve_overloads(
        &mut self,
        id: u32,
        function: &'static Function,
        member: bool,
        types: &[Type],
    ) -> Type {
        let mut result: Option<Type> = None;
        let mut fitting = Vec::new();
        for overload in function.overloads.iter().filter(|overload| overload.member == member) {
            let (parameters, returned) = self.unifier.instantiate(overload);
            if !self.unifier.are_assignable(types, &parameters) {
                continue;
            }
            fitting.push(overload);
            let returned = self.unifier.resolve(&returned, false);
            result = Some(match result {
                Some(previous) if previous != returned => Type::Dyn,
                _ => returned,
            });
        }
        let Some(result) = result else {
            let labels: Vec<String> =
                types.iter().map(|of| self.unifier.resolve(of, true).label().to_string()).collect();
            let signature = match labels.split_first() {
                Some((target, arguments)) if member => format!("{target}.({})", arguments.join(", ")),
                _ => format!("({})", labels.join(", ")),
            };
            self.report(
                id,
                format!("found no matching overload for '{}' applied to '{signature}'", function.name),
            );
            return Type::Error;
        };
        self.calls.insert(id, fitting);
        result
    }

    fn check_struct(&mut self, expr: &mut Expr) -> Type {
        let id = expr.id;
        let Kind::Struct { name, fields } = &mut expr.kind else { return Type::Error };
        let Some(found) = self.find(name) else {
            let message = format!("undeclared reference to '{name}' (in container '')");
            self.report(id, message);
            return Type::Error;
        };
        let of = match &found {
            Type::Type(Some(of)) => (**of).clone(),
            other => {
                let message = format!("'{}' is not a type", other.name());
                self.report(id, message);
                return Type::Error;
            }
        };
        let Type::Open(open) = &of else {
            let message = format!("'{}' is not a message type", of.name());
            self.report(id, message);
            return Type::Error;
        };
        for field in fields {
            self.check(&mut field.value);
            let value = self.element_type(&field.value, field.optional);
            let expected = open_field(open, &field.name);
            if !expected.as_ref().is_some_and(|expected| self.unifier.is_assignable(expected, &value)) {
                let expected = expected.map(|expected| expected.label().to_string()).unwrap_or_default();
                let message = format!(
                    "expected type of field '{}' is '{expected}' but provided type is '{}'",
                    field.name,
                    value.label()
                );
                self.report(field.id, message);
            }
        }
        of
    }

    fn check_fold(&mut self, fold: &mut Fold) -> Type {
        self.check(&mut fold.range);
        self.check(&mut fold.initial);
        let range = self.unifier.resolve(&self.type_of(&fold.range), false);
        let result_type = self.type_of(&fold.initial);
        let (first, second) = match &range {
            Type::List(item) if fold.second.is_some() => (Type::Int, (**item).clone()),
            Type::List(item) => ((**item).clone(), Type::Error),
            Type::Map(entry) => (entry.0.clone(), entry.1.clone()),
            Type::Dyn | Type::Error | Type::Parameter(_) => {
                self.unifier.is_assignable(&Type::Dyn, &range);
                (Type::Dyn, Type::Dyn)
            }
            _ => {
                let message = format!(
                    "expression of type '{}' cannot be range of a comprehension (must be list, map, or dynamic)",
                    range.label()
                );
                self.report(fold.range.id, message);
                (Type::Error, Type::Error)
            }
        };
        self.scope.push((RESULT.to_owned(), result_type.clone()));
        let outer = self.scope.len();
        self.scope.push((fold.first.clone(), first));
        self.scope.extend(fold.second.clone().map(|name| (name, second)));
        for (part, expected) in [(&mut fold.condition, Type::Bool), (&mut fold.step, result_type)] {
            self.check(part);
            let found = self.type_of(part);
            if !self.unifier.is_assignable(&expected, &found) {
                self.report_mismatch(part.id, &expected, &found);
            }
        }
        self.scope.truncate(outer);
        self.check(&mut fold.result);
        self.scope.pop();
        self.unifier.resolve(&self.type_of(&fold.result), false)
    }
}

fn type_of_literal(literal: &Literal) -> Type {
    match literal {
        Literal::Null => Type::Null,
        Literal::Bool(_) => Type::Bool,
        Literal::Int(_) => Type::Int,
        Literal::Uint(_) => Type::Uint,
        Literal::Double(_) => Type::Double,
        Literal::String(_) => Type::String,
        Literal::Bytes(_) => Type::Bytes,
    }
}

/// The type of a field of an object that mutating policies construct.
fn open_field(object: &str, field: &str) -> Option<Type> {
    match (object, field) {
        ("JSONPatch", "op" | "from" | "path") => Some(Type::String),
        ("JSONPatch", "value") => Some(Type::Dyn),
        ("JSONPatch", _) => None,
        _ => Some(Type::Dyn),
    }
}
