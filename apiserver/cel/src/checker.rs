//! Determines the types of all parts of an expression. Errors have upstream's texts.
//!
//! Upstream: `github.com/google/cel-go/checker`.

use std::collections::HashMap;

use values::compilation;

use crate::ast::{Comprehension, Expr, ExprKind, FieldInit, Literal, RESULT, operators};
use crate::environment::CelEnvironment;
use crate::functions::{self, FunctionDecl, Overload};
use crate::issues::CompileIssues;
use crate::messages::{NULL_VALUE, ProtobufMessage};
use crate::parser::ParsedExpr;
use crate::types::CelType;

mod unify;

use unify::Unifier;

/// An expression whose names and functions are resolved.
#[derive(Debug)]
pub(crate) struct CheckedExpr {
    pub(crate) root: Expr,
    pub(crate) places: Vec<u32>,
    /// The type of every node, by its number.
    pub(crate) types: Vec<CelType>,
    /// The overloads that each call can mean, by the number of its node.
    pub(crate) calls: HashMap<u32, Vec<&'static Overload>>,
}

impl CheckedExpr {
    pub(crate) fn type_of(&self, expr: &Expr) -> &CelType {
        &self.types[expr.id as usize]
    }

    pub(crate) fn overloads(&self, expr: &Expr) -> &[&'static Overload] {
        self.calls.get(&expr.id).map_or(&[], Vec::as_slice)
    }
}

struct TypeChecker<'e> {
    environment: &'e CelEnvironment,
    places: Vec<u32>,
    types: Vec<CelType>,
    calls: HashMap<u32, Vec<&'static Overload>>,
    unifier: Unifier,
    /// Variables of loops, innermost last.
    scope: Vec<(String, CelType)>,
    issues: CompileIssues,
}

/// Checks an expression, or returns all errors.
pub(crate) fn check(parsed: ParsedExpr, environment: &CelEnvironment) -> Result<CheckedExpr, CompileIssues> {
    let mut checker = TypeChecker {
        environment,
        types: vec![CelType::Error; parsed.places.len()],
        places: parsed.places,
        calls: HashMap::new(),
        unifier: Unifier::default(),
        scope: Vec::new(),
        issues: CompileIssues::default(),
    };

    let mut root = parsed.root;
    checker.check(&mut root);

    let types = checker
        .types
        .iter()
        .map(|of| checker.unifier.resolve(of, true))
        .collect();

    // The next call of `Program::compile` fails if the budget is used up.
    let _ = compilation::spend(checker.unifier.steps() * size_of::<CelType>());

    if checker.unifier.is_exhausted() {
        checker.issues = CompileIssues::default();

        checker
            .issues
            .report_general("the types of the expression are too large; nest fewer lists and maps");
    }

    if !checker.issues.is_empty() {
        return Err(checker.issues);
    }

    Ok(CheckedExpr {
        root,
        places: checker.places,
        types,
        calls: checker.calls,
    })
}

impl TypeChecker<'_> {
    fn check(&mut self, expr: &mut Expr) {
        let of = match &mut expr.kind {
            ExprKind::Literal(literal) => type_of_literal(literal),
            ExprKind::Name(name) => match self.find(name) {
                Some(of) => of,
                None => {
                    let message = format!("undeclared reference to '{name}' (in container '')");
                    self.report(expr.id, message);
                    CelType::Error
                }
            },
            ExprKind::Select { .. } => self.check_select(expr),
            ExprKind::Call { .. } => self.check_call(expr),
            ExprKind::List(items) => {
                let mut item_type = None;

                for item in items {
                    self.check(&mut item.value);
                    let of = self.element_type(&item.value, item.optional);
                    item_type = Some(self.common(item_type, of));
                }

                CelType::list(item_type.unwrap_or_else(|| self.unifier.fresh()))
            }
            ExprKind::Map(entries) => {
                let mut types: Option<(CelType, CelType)> = None;

                for entry in entries {
                    self.check(&mut entry.key);
                    self.check(&mut entry.value);
                    let key = self.type_of(&entry.key);
                    let value = self.element_type(&entry.value, entry.optional);
                    let (keys, values) = types.unzip();
                    types = Some((self.common(keys, key), self.common(values, value)));
                }

                let (key, value) = types.unwrap_or_else(|| (self.unifier.fresh(), self.unifier.fresh()));
                CelType::map(key, value)
            }
            ExprKind::Struct { .. } => self.check_struct(expr),
            ExprKind::Fold(fold) => self.check_fold(fold),
            ExprKind::Bind { name, value, body } => {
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

    fn report_mismatch(&mut self, id: u32, expected: &CelType, found: &CelType) {
        self.report(
            id,
            format!(
                "expected type '{}' but found '{}'",
                expected.label(),
                found.label()
            ),
        );
    }

    fn type_of(&self, expr: &Expr) -> CelType {
        self.types[expr.id as usize].clone()
    }

    /// Finds a variable or the name of a type.
    fn find(&self, name: &str) -> Option<CelType> {
        let local = self
            .scope
            .iter()
            .rev()
            .find(|(known, _)| known == name)
            .map(|(_, of)| of.clone());

        local.or_else(|| self.environment.find(name.strip_prefix('.').unwrap_or(name)))
    }

    /// Returns the type that an element adds to a list or map.
    fn element_type(&mut self, value: &Expr, optional: bool) -> CelType {
        let of = self.type_of(value);

        match of {
            CelType::Optional(inner) if optional => (*inner).clone(),
            _ => {
                if optional && of != CelType::Dyn {
                    self.report_mismatch(value.id, &CelType::optional(of.clone()), &of);
                }

                of
            }
        }
    }

    /// Returns the type of elements with two types. Different types become `dyn`, which a later check refuses.
    fn common(&mut self, previous: Option<CelType>, current: CelType) -> CelType {
        match previous {
            None => current,
            Some(previous) if !self.unifier.is_assignable(&previous, &current) => CelType::Dyn,
            Some(previous) if unify::is_general(&previous, &current) => previous,
            Some(_) => current,
        }
    }

    fn check_select(&mut self, expr: &mut Expr) -> CelType {
        let qualified = expr.qualified_name();

        if qualified.as_deref() == Some(NULL_VALUE) {
            expr.kind = ExprKind::Literal(Literal::Int(0));
            return CelType::Int;
        }

        // A name with dots can be a variable.
        if let Some(name) = qualified
            && let Some(of) = self.find(&name)
        {
            expr.kind = ExprKind::Name(name);
            return of;
        }

        let ExprKind::Select { operand, field, test } = &mut expr.kind else {
            return CelType::Error;
        };

        let of = self.check_field(expr.id, operand, field, false);

        if *test {
            CelType::Bool
        } else {
            self.unifier.resolve(&of, false)
        }
    }

    fn check_field(&mut self, id: u32, operand: &mut Expr, field: &str, optional: bool) -> CelType {
        self.check(operand);
        let of = self.unifier.resolve(&self.type_of(operand), false);

        let (of, is_optional) = match of {
            CelType::Optional(inner) => ((*inner).clone(), true),
            of => (of, optional),
        };

        let found = match &of {
            CelType::Map(entry) => entry.1.clone(),
            CelType::Object(object) => match object.field(field) {
                Some(field) => field.schema.of.clone(),
                None => {
                    self.report(id, format!("undefined field '{field}'"));
                    CelType::Error
                }
            },
            CelType::Open(name) => open_field(name, field).unwrap_or(CelType::Dyn),
            CelType::Named(_) if !of.is_opaque() => {
                self.report(id, format!("unexpected failed resolution of '{of}'"));
                CelType::Error
            }
            CelType::Parameter(_) => {
                self.unifier.is_assignable(&CelType::Dyn, &of);
                CelType::Dyn
            }
            _ => {
                if !of.is_any() {
                    self.report(
                        id,
                        format!("type '{}' does not support field selection", of.label()),
                    );
                }

                CelType::Dyn
            }
        };

        if is_optional {
            CelType::optional(found)
        } else {
            found
        }
    }

    fn check_call(&mut self, expr: &mut Expr) -> CelType {
        let id = expr.id;

        let ExprKind::Call {
            target,
            function,
            arguments,
        } = &mut expr.kind
        else {
            return CelType::Error;
        };

        if function == operators::OPTIONAL_SELECT
            && let [
                operand,
                Expr {
                    kind: ExprKind::Literal(Literal::String(field)),
                    ..
                },
            ] = &mut arguments[..]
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
            return CelType::Error;
        };

        found.name.clone_into(function);

        let types: Vec<CelType> = target
            .iter()
            .map(|target| &**target)
            .chain(&*arguments)
            .map(|part| self.type_of(part))
            .collect();

        if [operators::AND, operators::OR].contains(&found.name) {
            for (argument, of) in arguments.iter().zip(&types) {
                if !self.unifier.is_assignable(of, &CelType::Bool) {
                    self.report_mismatch(argument.id, &CelType::Bool, of);
                }
            }

            return CelType::Bool;
        }

        let is_member = target.is_some();
        self.resolve_overloads(id, found, is_member, &types)
    }

    fn find_function(&self, name: &str) -> Option<&'static FunctionDecl> {
        functions::find(
            name.strip_prefix('.').unwrap_or(name),
            self.environment.is_mutation(),
        )
    }

    fn resolve_overloads(
        &mut self,
        id: u32,
        function: &'static FunctionDecl,
        member: bool,
        types: &[CelType],
    ) -> CelType {
        let mut result: Option<CelType> = None;
        let mut fitting = Vec::new();

        for overload in function
            .overloads
            .iter()
            .filter(|overload| overload.member == member)
        {
            let (parameters, returned) = self.unifier.instantiate(overload);

            if !self.unifier.are_assignable(types, &parameters) {
                continue;
            }

            fitting.push(overload);
            let returned = self.unifier.resolve(&returned, false);

            result = Some(match result {
                Some(previous) if previous != returned => CelType::Dyn,
                _ => returned,
            });
        }

        let Some(result) = result else {
            let labels: Vec<String> = types
                .iter()
                .map(|of| self.unifier.resolve(of, true).label().to_string())
                .collect();

            let signature = match labels.split_first() {
                Some((target, arguments)) if member => format!("{target}.({})", arguments.join(", ")),
                _ => format!("({})", labels.join(", ")),
            };

            self.report(
                id,
                format!(
                    "found no matching overload for '{}' applied to '{signature}'",
                    function.name
                ),
            );

            return CelType::Error;
        };

        self.calls.insert(id, fitting);
        result
    }

    fn check_struct(&mut self, expr: &mut Expr) -> CelType {
        let id = expr.id;

        let ExprKind::Struct { name, fields } = &mut expr.kind else {
            return CelType::Error;
        };

        if let Some(message) = ProtobufMessage::find(name) {
            for field in fields {
                match message.field_type(&field.name) {
                    Some(expected) => self.check_initializer(field, Some(expected)),
                    None => self.report(field.id, format!("undefined field '{}'", field.name)),
                }
            }

            return message.result_type();
        }

        let Some(found) = self.find(name) else {
            let message = format!("undeclared reference to '{name}' (in container '')");
            self.report(id, message);
            return CelType::Error;
        };

        let of = match &found {
            CelType::Type(Some(of)) => (**of).clone(),
            other => {
                let message = format!("'{}' is not a type", other.name());
                self.report(id, message);
                return CelType::Error;
            }
        };

        let CelType::Open(open) = &of else {
            let message = format!("'{}' is not a message type", of.name());
            self.report(id, message);
            return CelType::Error;
        };

        for field in fields {
            let expected = open_field(open, &field.name);
            self.check_initializer(field, expected);
        }

        of
    }

    /// Checks the value of a field of a constructed object. Without an expected type, every value is wrong.
    fn check_initializer(&mut self, field: &mut FieldInit, expected: Option<CelType>) {
        self.check(&mut field.value);
        let value = self.element_type(&field.value, field.optional);

        if !expected
            .as_ref()
            .is_some_and(|expected| self.unifier.is_assignable(expected, &value))
        {
            let expected = expected
                .map(|expected| expected.label().to_string())
                .unwrap_or_default();

            let message = format!(
                "expected type of field '{}' is '{expected}' but provided type is '{}'",
                field.name,
                value.label()
            );

            self.report(field.id, message);
        }
    }

    fn check_fold(&mut self, fold: &mut Comprehension) -> CelType {
        self.check(&mut fold.range);
        self.check(&mut fold.initial);
        let range = self.unifier.resolve(&self.type_of(&fold.range), false);
        let result_type = self.type_of(&fold.initial);

        let (first, second) = match &range {
            CelType::List(item) if fold.second.is_some() => (CelType::Int, (**item).clone()),
            CelType::List(item) => ((**item).clone(), CelType::Error),
            CelType::Map(entry) => (entry.0.clone(), entry.1.clone()),
            CelType::Dyn | CelType::Error | CelType::Parameter(_) => {
                self.unifier.is_assignable(&CelType::Dyn, &range);
                (CelType::Dyn, CelType::Dyn)
            }
            _ => {
                let message = format!(
                    "expression of type '{}' cannot be range of a comprehension (must be list, map, or dynamic)",
                    range.label()
                );

                self.report(fold.range.id, message);
                (CelType::Error, CelType::Error)
            }
        };

        self.scope.push((RESULT.to_owned(), result_type.clone()));
        let outer = self.scope.len();
        self.scope.push((fold.first.clone(), first));
        self.scope.extend(fold.second.clone().map(|name| (name, second)));

        for (part, expected) in [
            (&mut fold.condition, CelType::Bool),
            (&mut fold.step, result_type),
        ] {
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

fn type_of_literal(literal: &Literal) -> CelType {
    match literal {
        Literal::Null => CelType::Null,
        Literal::Bool(_) => CelType::Bool,
        Literal::Int(_) => CelType::Int,
        Literal::Uint(_) => CelType::Uint,
        Literal::Double(_) => CelType::Double,
        Literal::String(_) => CelType::String,
        Literal::Bytes(_) => CelType::Bytes,
    }
}

/// The type of a field of an object that mutating policies construct.
fn open_field(object: &str, field: &str) -> Option<CelType> {
    match (object, field) {
        ("JSONPatch", "op" | "from" | "path") => Some(CelType::String),
        ("JSONPatch", "value") => Some(CelType::Dyn),
        ("JSONPatch", _) => None,
        _ => Some(CelType::Dyn),
    }
}
