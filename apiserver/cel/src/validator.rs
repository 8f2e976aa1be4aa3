//! Checks of literals after the type check: durations, timestamps, patterns, placeholders and mixed lists.
//!
//! Upstream: `github.com/google/cel-go/cel`.

use crate::ast::{Expr, ExprKind, ListElement, Literal};
use crate::checker::CheckedExpr;
use crate::issues::CompileIssues;
use crate::library::{conversions, format};
use crate::pattern;
use crate::plan::literal;
use crate::types::CelType;

/// Reports literals that would always fail.
pub(crate) fn validate(checked: &CheckedExpr) -> CompileIssues {
    let mut validator = LiteralValidator {
        checked,
        issues: CompileIssues::default(),
    };

    validator.visit(&checked.root, false);
    validator.issues
}

struct LiteralValidator<'c> {
    checked: &'c CheckedExpr,
    issues: CompileIssues,
}

impl LiteralValidator<'_> {
    /// `is_formatted` tells whether the part belongs to a call of `format`, whose lists may be mixed.
    fn visit(&mut self, expr: &Expr, mut is_formatted: bool) {
        match &expr.kind {
            ExprKind::Call {
                target,
                function,
                arguments,
            } => {
                self.check_literal_argument(function, arguments);

                if function == "format" {
                    is_formatted = true;

                    if let (
                        Some(target),
                        [
                            Expr {
                                kind: ExprKind::List(items),
                                ..
                            },
                        ],
                    ) = (target, &arguments[..])
                        && let ExprKind::Literal(Literal::String(template)) = &target.kind
                    {
                        self.check_placeholders(expr, template, items);
                    }
                }
            }
            ExprKind::List(items) if !is_formatted => {
                let mut elements = items
                    .iter()
                    .map(|item| (&item.value, self.element_type(&item.value, item.optional)));

                if let Some((_, first)) = elements.next()
                    && let Some((element, of)) = elements.find(|(_, of)| *of != first)
                {
                    self.report_mixed(element, &first, &of);
                }
            }
            ExprKind::Map(entries) if !is_formatted => {
                let types = entries.iter().map(|entry| {
                    (
                        self.checked.type_of(&entry.key).clone(),
                        self.element_type(&entry.value, entry.optional),
                    )
                });

                let types: Vec<(CelType, CelType)> = types.collect();

                for (entry, (key, value)) in entries.iter().zip(&types) {
                    let (first_key, first_value) = &types[0];

                    if key != first_key {
                        self.report_mixed(&entry.key, first_key, key);
                    }

                    if value != first_value {
                        self.report_mixed(&entry.value, first_value, value);
                    }
                }
            }
            _ => {}
        }

        expr.for_each_part(&mut |part| self.visit(part, is_formatted));
    }

    fn element_type(&self, value: &Expr, optional: bool) -> CelType {
        match self.checked.type_of(value) {
            CelType::Optional(inner) if optional => (**inner).clone(),
            of => of.clone(),
        }
    }

    fn report(&mut self, id: u32, message: String) {
        self.issues.report(self.checked.places[id as usize], message);
    }

    fn report_mixed(&mut self, element: &Expr, expected: &CelType, found: &CelType) {
        self.report(
            element.id,
            format!(
                "expected type '{}' but found '{}'",
                expected.label(),
                found.label()
            ),
        );
    }

    fn check_literal_argument(&mut self, function: &str, arguments: &[Expr]) {
        let Some(Expr {
            id,
            kind: ExprKind::Literal(value),
            ..
        }) = arguments.first()
        else {
            return;
        };

        let is_valid = match (function, value) {
            ("duration", _) => conversions::call("duration", &[literal(value)]).is_ok(),
            ("timestamp", _) => conversions::call("timestamp", &[literal(value)]).is_ok(),
            ("matches", Literal::String(source)) => pattern::compile(source).is_ok(),
            _ => true,
        };

        if !is_valid {
            self.report(*id, format!("invalid {function} argument"));
        }
    }

    fn check_placeholders(&mut self, call: &Expr, template: &str, items: &[ListElement]) {
        let mut rest = template;
        let mut count = 0;

        while let Some(percent) = rest.find('%') {
            rest = &rest[percent + 1..];

            if let Some(after) = rest.strip_prefix('%') {
                rest = after;
                continue;
            }

            if rest.is_empty() {
                return self.report(call.id, "unexpected end of string".to_owned());
            }

            let Some(item) = items.get(count) else {
                return self.report(call.id, format!("index {count} out of range"));
            };

            let (placeholder, length) = match format::read(rest) {
                Ok(found) => found,
                Err(message) => return self.report(call.id, message),
            };

            if let Some((part, of)) = self.find_unfit(placeholder.letter, &item.value) {
                let message = format!(
                    "error during formatting: {}",
                    format::unfit(placeholder.letter, &of)
                );

                return self.report(part, message);
            }

            rest = &rest[length..];
            count += 1;
        }

        if items.len() > count {
            let message = format!(
                "too many arguments supplied to string.format (expected {count}, got {})",
                items.len()
            );

            self.report(call.id, message);
        }
    }

    /// Returns the part of a value that a placeholder cannot show, and the name of its type.
    fn find_unfit(&self, letter: char, value: &Expr) -> Option<(u32, String)> {
        let of = self.checked.type_of(value);

        let fits = match (letter, of) {
            (_, CelType::Dyn)
            | ('d' | 'o' | 'b' | 'x' | 'X', CelType::Int | CelType::Uint)
            | ('b', CelType::Bool) => true,
            ('f' | 'e', CelType::Double | CelType::String)
            | ('x' | 'X', CelType::String | CelType::Bytes) => true,
            ('s', CelType::Optional(_) | CelType::Named(_) | CelType::Object(_) | CelType::Open(_)) => false,
            ('s', _) => true,
            _ => false,
        };

        if !fits {
            return Some((value.id, of.name()));
        }

        let mut unfit = None;

        if letter == 's' && matches!(value.kind, ExprKind::List(_) | ExprKind::Map(_)) {
            value.for_each_part(&mut |part| {
                if unfit.is_none() {
                    unfit = self.find_unfit(letter, part);
                }
            });
        }

        unfit
    }
}
