//! The highest cost that an expression can have, calculated from the limits in a schema.
//!
//! Upstream refuses a definition whose rules can be too expensive. The numbers must therefore equal upstream's, including where
//! its estimate is rough.
//!
//! Upstream: `github.com/google/cel-go/checker`, `k8s.io/apiserver/pkg/cel/library`.

use std::collections::HashMap;

use crate::ast::{Comprehension, Expr, ExprKind, Literal, operators};
use crate::checker::CheckedExpr;
use crate::cost::{CHARACTER, LIST, MAP, PATTERN, REFERENCE, STRUCT};
use crate::types::CelType;
use crate::types::schema::DeclType;

mod calls;
mod size;

use size::{CallEstimate, ElementSizes, OperandEstimate, SizeEstimate};

/// Estimates the highest cost of an expression.
pub(crate) fn cost_max(checked: &CheckedExpr, sizes: Option<&DeclType>) -> u64 {
    let mut estimator = CostEstimator {
        checked,
        schema: sizes,
        sizes: HashMap::new(),
        elements: HashMap::new(),
        paths: HashMap::new(),
        locals: Vec::new(),
    };

    estimator.cost(&checked.root)
}

struct CostEstimator<'c> {
    checked: &'c CheckedExpr,
    schema: Option<&'c DeclType>,
    /// By the number of the node, like the following.
    sizes: HashMap<u32, SizeEstimate>,
    elements: HashMap<u32, ElementSizes>,
    paths: HashMap<u32, Vec<String>>,
    locals: Vec<LocalEstimate<'c>>,
}

/// A variable of a loop or of a macro.
struct LocalEstimate<'c> {
    name: &'c str,
    path: Vec<String>,
    size: Option<SizeEstimate>,
    elements: Option<ElementSizes>,
}

impl<'c> CostEstimator<'c> {
    fn cost(&mut self, expr: &'c Expr) -> u64 {
        match &expr.kind {
            ExprKind::Literal(_) => 0,
            ExprKind::Name(name) => {
                let path = self
                    .local(name)
                    .map_or_else(|| vec![name.clone()], |local| local.path.clone());

                self.paths.insert(expr.id, path);
                REFERENCE
            }
            ExprKind::Select {
                operand, test: true, ..
            } => self.cost(operand),
            ExprKind::Select { operand, field, .. } => {
                let cost = self.cost(operand);
                self.extend_path(expr, operand, field);

                let is_counted = matches!(
                    self.checked.type_of(operand),
                    CelType::Map(_)
                        | CelType::Object(_)
                        | CelType::Open(_)
                        | CelType::Named(_)
                        | CelType::Parameter(_)
                );

                cost.saturating_add(if is_counted { REFERENCE } else { 0 })
            }
            ExprKind::Call { .. } => self.cost_of_call(expr),
            ExprKind::List(items) => {
                let mut values = SizeEstimate {
                    min: if items.is_empty() { 0 } else { u64::MAX },
                    max: 0,
                };

                let mut cost = LIST;

                for item in items {
                    cost = cost.saturating_add(self.cost(&item.value));
                    values = values.union(self.size_or_unknown(&item.value));
                }

                self.elements.insert(
                    expr.id,
                    ElementSizes {
                        is_list: true,
                        key: SizeEstimate::fixed(1),
                        value: values,
                    },
                );

                cost
            }
            ExprKind::Map(entries) => {
                let mut keys = SizeEstimate {
                    min: if entries.is_empty() { 0 } else { u64::MAX },
                    max: 0,
                };

                let mut values = keys;
                let mut cost = MAP;

                for entry in entries {
                    cost = cost
                        .saturating_add(self.cost(&entry.key))
                        .saturating_add(self.cost(&entry.value));

                    keys = keys.union(self.size_or_unknown(&entry.key));
                    values = values.union(self.size_or_unknown(&entry.value));
                }

                self.elements.insert(
                    expr.id,
                    ElementSizes {
                        is_list: false,
                        key: keys,
                        value: values,
                    },
                );

                cost
            }
            ExprKind::Struct { fields, .. } => fields
                .iter()
                .fold(STRUCT, |cost, field| cost.saturating_add(self.cost(&field.value))),
            ExprKind::Fold(fold) => self.cost_of_loop(expr, fold),
            ExprKind::Bind { name, value, body } => {
                // Upstream counts an empty list that its syntax tree contains.
                let cost = LIST.saturating_add(self.cost(value));
                self.push(name, value);
                let cost = cost.saturating_add(self.cost(body));

                // The size of the result is known only while the variable is.
                let size = self.size(body);
                let elements = self.elements(body);
                self.locals.pop();
                self.sizes.extend(size.map(|size| (expr.id, size)));
                self.elements.extend(elements.map(|elements| (expr.id, elements)));
                cost
            }
        }
    }

    fn local(&self, name: &str) -> Option<&LocalEstimate<'c>> {
        self.locals.iter().rev().find(|local| local.name == name)
    }

    fn push(&mut self, name: &'c str, value: &'c Expr) {
        let path = self.path(value);
        let size = self.size(value);
        let elements = self.elements(value);

        self.locals.push(LocalEstimate {
            name,
            path,
            size,
            elements,
        });
    }

    fn path(&self, expr: &Expr) -> Vec<String> {
        if let ExprKind::Name(name) = &expr.kind
            && let Some(local) = self.local(name)
        {
            return local.path.clone();
        }

        self.paths.get(&expr.id).cloned().unwrap_or_default()
    }

    fn extend_path(&mut self, expr: &Expr, operand: &Expr, step: &str) {
        let mut path = self.path(operand);
        path.push(step.to_owned());
        self.paths.insert(expr.id, path);
    }

    fn size_or_unknown(&mut self, expr: &Expr) -> SizeEstimate {
        self.size(expr).unwrap_or(SizeEstimate::UNKNOWN)
    }

    fn size(&mut self, expr: &Expr) -> Option<SizeEstimate> {
        if let Some(size) = self.sizes.get(&expr.id) {
            return Some(*size);
        }

        let literal = match &expr.kind {
            ExprKind::Literal(Literal::String(text)) => Some(text.chars().count()),
            ExprKind::Literal(Literal::Bytes(bytes)) => Some(bytes.len()),
            ExprKind::Literal(_) => Some(1),
            ExprKind::List(items) => Some(items.len()),
            ExprKind::Map(entries) => Some(entries.len()),
            _ => None,
        };

        if let Some(length) = literal {
            return Some(SizeEstimate::fixed(length as u64));
        }

        if let Some(size) = calls::size_at(&self.path(expr), self.schema) {
            self.sizes.insert(expr.id, size);
            return Some(size);
        }

        if self.checked.type_of(expr).is_scalar() {
            return Some(SizeEstimate::fixed(1));
        }

        match &expr.kind {
            ExprKind::Name(name) => self.local(name).and_then(|local| local.size),
            _ => None,
        }
    }

    fn elements(&self, expr: &Expr) -> Option<ElementSizes> {
        let of_local = || match &expr.kind {
            ExprKind::Name(name) => self.local(name).and_then(|local| local.elements),
            _ => None,
        };

        self.elements.get(&expr.id).copied().or_else(of_local)
    }

    fn part(&mut self, expr: &Expr) -> OperandEstimate {
        let integer = match &expr.kind {
            ExprKind::Literal(Literal::Int(value)) => Some(*value),
            _ => None,
        };

        OperandEstimate {
            path: self.path(expr),
            of: self.checked.type_of(expr).clone(),
            size: self.size(expr),
            integer,
        }
    }

    fn cost_of_call(&mut self, expr: &'c Expr) -> u64 {
        let ExprKind::Call {
            target,
            function,
            arguments,
        } = &expr.kind
        else {
            return 0;
        };

        if let ("dyn", [argument]) = (function.as_str(), &arguments[..]) {
            let cost = self.cost(argument);
            let size = self.size(argument);
            let elements = self.elements(argument);
            self.sizes.extend(size.map(|size| (expr.id, size)));
            self.elements.extend(elements.map(|elements| (expr.id, elements)));
            return cost.saturating_add(1);
        }

        let mut costs = Vec::with_capacity(arguments.len());
        let mut parts = Vec::with_capacity(arguments.len());

        for argument in arguments {
            costs.push(self.cost(argument));
            parts.push(self.part(argument));
        }

        let sum = costs.iter().fold(0_u64, |sum, cost| sum.saturating_add(*cost));

        match function.as_str() {
            // All terms can be evaluated.
            operators::AND | operators::OR => {
                self.sizes.insert(expr.id, SizeEstimate::fixed(1));
                return sum;
            }
            operators::CONDITIONAL => return self.cost_of_choice(expr, arguments, &costs),
            _ => {}
        }

        let cost_of_target = target.as_ref().map_or(0, |target| self.cost(target));
        let target = target.as_ref().map(|target| self.part(target));

        let overloads: Vec<&str> = match self.checked.overloads(expr) {
            [] => vec!["select_optional_field"],
            overloads => overloads.iter().map(|overload| overload.id).collect(),
        };

        let mut highest = 0;
        let mut size: Option<SizeEstimate> = None;

        for overload in overloads {
            let estimate = calls::estimate(function, overload, target.as_ref(), &parts, self.schema)
                .unwrap_or_else(|| self.cost_of_operator(expr, overload, target.as_ref(), arguments, &parts));

            highest = highest.max(estimate.cost);

            size = match (size, estimate.size) {
                (Some(size), Some(other)) => Some(size.union(other)),
                (size, other) => size.or(other),
            };

            if ["index_list", "index_map"].contains(&overload) {
                size = self.elements(&arguments[0]).map(|elements| elements.value);

                let step = if overload == "index_list" {
                    "@items"
                } else {
                    "@values"
                };

                self.extend_path(expr, &arguments[0], step);
            }

            size = size.or_else(|| self.size(expr));
        }

        self.sizes.extend(size.map(|size| (expr.id, size)));
        cost_of_target.saturating_add(sum).saturating_add(highest)
    }

    fn cost_of_choice(&mut self, expr: &Expr, arguments: &[Expr], costs: &[u64]) -> u64 {
        let size = self
            .size_or_unknown(&arguments[1])
            .union(self.size_or_unknown(&arguments[2]));

        if let (Some(then), Some(otherwise)) = (self.elements(&arguments[1]), self.elements(&arguments[2])) {
            self.elements.insert(expr.id, then.union(otherwise));
        }

        self.sizes.insert(expr.id, size);
        costs[0].saturating_add(costs[1].max(costs[2]))
    }

    /// Estimates the overloads of the standard library.
    fn cost_of_operator(
        &mut self,
        expr: &Expr,
        overload: &str,
        target: Option<&OperandEstimate>,
        arguments: &[Expr],
        parts: &[OperandEstimate],
    ) -> CallEstimate {
        let known =
            |part: Option<&OperandEstimate>| part.and_then(|part| part.size).unwrap_or(SizeEstimate::UNKNOWN);

        let first = known(parts.first());
        let second = known(parts.get(1));

        match overload {
            "string_format" => CallEstimate::of(known(target).cost(CHARACTER)),
            "string_to_bytes" => {
                let size = SizeEstimate {
                    min: first.min,
                    max: first.max.wrapping_mul(4),
                };

                CallEstimate::sized(first.cost(CHARACTER), size)
            }
            "bytes_to_string" => CallEstimate::sized(
                first.cost(CHARACTER),
                SizeEstimate {
                    min: first.min / 4,
                    max: first.max,
                },
            ),
            "strings_quote" => {
                let size = SizeEstimate {
                    min: first.min.wrapping_add(2),
                    max: first.max.wrapping_mul(2).wrapping_add(2),
                };

                CallEstimate::sized(first.cost(CHARACTER), size)
            }
            "starts_with_string" | "ends_with_string" => CallEstimate::of(first.cost(CHARACTER)),
            "in_list" => CallEstimate::of(second.cost(1.0)),
            "matches_string" => {
                let text = known(target).plus(SizeEstimate::fixed(1)).cost(CHARACTER);
                CallEstimate::of(text.saturating_mul(first.cost(PATTERN)))
            }
            "contains_string" => CallEstimate::of(
                known(target)
                    .cost(CHARACTER)
                    .saturating_mul(first.cost(CHARACTER)),
            ),
            "add_string" | "add_bytes" | "add_list" => {
                let size = first.plus(second);

                if let (Some(left), Some(right)) =
                    (self.elements(&arguments[0]), self.elements(&arguments[1]))
                {
                    self.elements.insert(expr.id, left.union(right));
                }

                CallEstimate::sized(
                    if overload == "add_list" {
                        1
                    } else {
                        size.cost(CHARACTER)
                    },
                    size,
                )
            }
            "less_string"
            | "less_equals_string"
            | "greater_string"
            | "greater_equals_string"
            | "less_bytes"
            | "less_equals_bytes"
            | "greater_bytes"
            | "greater_equals_bytes"
            | "equals"
            | "not_equals" => {
                CallEstimate::of(SizeEstimate::fixed(first.max.min(second.max)).cost(CHARACTER))
            }
            _ => CallEstimate::of(1),
        }
    }

    fn cost_of_loop(&mut self, expr: &Expr, fold: &'c Comprehension) -> u64 {
        let before = self.cost(&fold.range).saturating_add(self.cost(&fold.initial));
        let elements = self.elements(&fold.range);

        let is_list = elements.map_or_else(
            || matches!(self.checked.type_of(&fold.range), CelType::List(_)),
            |elements| elements.is_list,
        );

        let path = self.path(&fold.range);
        let below = |step: &str| path.iter().cloned().chain([step.to_owned()]).collect::<Vec<_>>();
        self.push(crate::ast::RESULT, &fold.initial);

        let local = |name, step: &str, size| LocalEstimate {
            name,
            path: below(step),
            size,
            elements: None,
        };

        let keys = elements.map(|elements| elements.key);
        let values = elements.map(|elements| elements.value);

        match &fold.second {
            Some(second) => {
                self.locals.push(local(
                    fold.first.as_str(),
                    if is_list { "@indices" } else { "@keys" },
                    keys,
                ));

                self.locals.push(local(
                    second.as_str(),
                    if is_list { "@items" } else { "@values" },
                    values,
                ));
            }
            None if is_list => self.locals.push(local(fold.first.as_str(), "@items", values)),
            None => self.locals.push(local(fold.first.as_str(), "@keys", keys)),
        }

        let each = self.cost(&fold.condition).saturating_add(self.cost(&fold.step));
        let variables = 1 + usize::from(fold.second.is_some());
        self.locals.truncate(self.locals.len() - variables);
        let after = self.cost(&fold.result);
        self.locals.pop();
        let count = self.size_or_unknown(&fold.range);

        if let ExprKind::Literal(_) = fold.initial.kind {
            self.sizes.insert(expr.id, SizeEstimate::fixed(1));
        } else {
            self.sizes.insert(expr.id, count);
            let of_step = self.elements(&fold.step);
            self.elements.extend(of_step.map(|elements| (expr.id, elements)));
        }

        before
            .saturating_add(after)
            .saturating_add(count.max.saturating_mul(each))
    }
}
