//! The macros: calls that stand for loops and tests.
//!
//! Upstream: `github.com/google/cel-go/parser`, `github.com/google/cel-go/ext`.

use crate::ast::{Comprehension, Expr, ExprKind, ListElement, Literal, RESULT, operators};
use crate::parser::{ExprParser, ParseAborted};

/// A name that no expression can contain, for the sorted list of `sortBy`.
const SORTED: &str = "@sorted";

impl ExprParser<'_> {
    /// Creates the call of a function that is not a member, or expands `has`.
    pub(crate) fn global_call(
        &mut self,
        place: u32,
        function: String,
        mut arguments: Vec<Expr>,
    ) -> Result<Expr, ParseAborted> {
        if function != "has" || arguments.len() != 1 {
            return Ok(self.node(
                place,
                ExprKind::Call {
                    target: None,
                    function,
                    arguments,
                },
            ));
        }

        let argument = arguments.pop().ok_or(ParseAborted)?;

        if let ExprKind::Select { operand, field, .. } = argument.kind {
            return Ok(self.node(
                place,
                ExprKind::Select {
                    operand,
                    field,
                    test: true,
                },
            ));
        }

        self.report_at(&argument, "invalid argument to has() macro");
        Ok(argument)
    }

    /// Creates the call of a member function, or expands a macro.
    pub(crate) fn member_call(
        &mut self,
        place: u32,
        function: String,
        target: Expr,
        arguments: Vec<Expr>,
    ) -> Result<Expr, ParseAborted> {
        let depth = arguments
            .iter()
            .map(|argument| argument.depth)
            .fold(target.depth, u16::max);

        let mut expr = match (function.as_str(), arguments.len()) {
            ("all" | "exists" | "exists_one", 2 | 3) | ("existsOne", 3) => {
                self.quantifier(place, &function, target, arguments)?
            }
            ("map", 2 | 3) | ("filter", 2) => self.collection(place, &function, target, arguments)?,
            ("transformList" | "transformMap" | "transformMapEntry", 3 | 4) => {
                self.transformation(place, &function, target, arguments)?
            }
            ("optMap" | "optFlatMap", 2) => self.optional(place, &function, target, arguments)?,
            ("bind", 3) if self.bindings && matches!(&target.kind, ExprKind::Name(name) if name == "cel") => {
                self.binding(place, arguments)?
            }
            ("sortBy", 2) => self.sorting(place, target, arguments)?,
            _ => {
                let target = Some(Box::new(target));

                return self.counted(
                    place,
                    ExprKind::Call {
                        target,
                        function,
                        arguments,
                    },
                );
            }
        };

        // Only what is written counts as nested, not what the macro adds.
        expr.depth = depth;
        self.deepen(expr)
    }

    /// Expands `all`, `exists` and `exists_one`, with one or two variables.
    fn quantifier(
        &mut self,
        place: u32,
        function: &str,
        target: Expr,
        mut arguments: Vec<Expr>,
    ) -> Result<Expr, ParseAborted> {
        let predicate = arguments.pop().ok_or(ParseAborted)?;

        let Some((first, second)) = self.variables(&arguments, "argument must be a simple name") else {
            return Ok(predicate);
        };

        let literal = |literal| ExprKind::Literal(literal);
        let (initial, condition, step, result);

        if function == "all" {
            initial = self.node(place, literal(Literal::Bool(true)));
            let so_far = self.result(place);
            condition = self.call(place, operators::NOT_FALSE, vec![so_far]);
            let so_far = self.result(place);
            step = self.call(place, operators::AND, vec![so_far, predicate]);
            result = self.result(place);
        } else if function == "exists" {
            initial = self.node(place, literal(Literal::Bool(false)));
            let so_far = self.result(place);
            let not = self.call(place, operators::NOT, vec![so_far]);
            condition = self.call(place, operators::NOT_FALSE, vec![not]);
            let so_far = self.result(place);
            step = self.call(place, operators::OR, vec![so_far, predicate]);
            result = self.result(place);
        } else {
            initial = self.node(place, literal(Literal::Int(0)));
            condition = self.node(place, literal(Literal::Bool(true)));
            let so_far = self.result(place);
            let one = self.node(place, literal(Literal::Int(1)));
            let sum = self.call(place, operators::ADD, vec![so_far, one]);
            let so_far = self.result(place);
            step = self.call(place, operators::CONDITIONAL, vec![predicate, sum, so_far]);
            let so_far = self.result(place);
            let one = self.node(place, literal(Literal::Int(1)));
            result = self.call(place, operators::EQUALS, vec![so_far, one]);
        }

        let fold = Comprehension {
            range: target,
            first,
            second,
            initial,
            condition,
            step,
            result,
        };

        Ok(self.node(place, ExprKind::Fold(Box::new(fold))))
    }

    /// Expands `map` and `filter`.
    fn collection(
        &mut self,
        place: u32,
        function: &str,
        target: Expr,
        mut arguments: Vec<Expr>,
    ) -> Result<Expr, ParseAborted> {
        let last = arguments.pop().ok_or(ParseAborted)?;

        let Some((first, _)) = self.variables(&arguments[..1], "argument is not an identifier") else {
            return Ok(last);
        };

        let (filter, element) = if function == "filter" {
            (Some(last), arguments.swap_remove(0))
        } else {
            (arguments.drain(1..).next(), last)
        };

        self.listing(place, target, (first, None), filter, element)
    }

    /// Expands `transformList`, `transformMap` and `transformMapEntry`.
    fn transformation(
        &mut self,
        place: u32,
        function: &str,
        target: Expr,
        mut arguments: Vec<Expr>,
    ) -> Result<Expr, ParseAborted> {
        let element = arguments.pop().ok_or(ParseAborted)?;

        let Some((first, second)) = self.variables(&arguments[..2], "argument must be a simple name") else {
            return Ok(element);
        };

        let filter = arguments.drain(2..).next();

        if function == "transformList" {
            return self.listing(place, target, (first, second), filter, element);
        }

        let initial = self.node(place, ExprKind::Map(Vec::new()));
        let mut values = vec![self.result(place)];

        if function == "transformMap" {
            values.push(self.node(place, ExprKind::Name(first.clone())));
        }

        values.push(element);
        let step = self.call(place, operators::INSERT, values);
        self.gathering(place, target, (first, second), filter, initial, step)
    }

    /// Expands `cel.bind`.
    fn binding(&mut self, place: u32, mut arguments: Vec<Expr>) -> Result<Expr, ParseAborted> {
        let body = arguments.pop().ok_or(ParseAborted)?;
        let value = arguments.pop().ok_or(ParseAborted)?;

        let Some((name, _)) =
            self.variables(&arguments, "cel.bind() variable names must be simple identifiers")
        else {
            return Ok(body);
        };

        Ok(self.node(
            place,
            ExprKind::Bind {
                name,
                value: Box::new(value),
                body: Box::new(body),
            },
        ))
    }

    /// Expands `optMap` and `optFlatMap`.
    fn optional(
        &mut self,
        place: u32,
        function: &str,
        target: Expr,
        mut arguments: Vec<Expr>,
    ) -> Result<Expr, ParseAborted> {
        let body = arguments.pop().ok_or(ParseAborted)?;

        let Some(ExprKind::Name(name)) = arguments.first().map(|argument| argument.kind.clone()) else {
            let message = format!("{function}() variable name must be a simple identifier");
            self.report_at(&arguments[0], message);
            return Ok(body);
        };

        let copy = self.copy(&target)?;

        let mut member = |function: &str, target| {
            let target = Some(Box::new(target));

            self.node(
                place,
                ExprKind::Call {
                    target,
                    function: function.to_owned(),
                    arguments: Vec::new(),
                },
            )
        };

        let has_value = member("hasValue", target);
        let value = member("value", copy);

        let bind = ExprKind::Bind {
            name,
            value: Box::new(value),
            body: Box::new(body),
        };

        let mut found = self.node(place, bind);

        if function == "optMap" {
            found = self.call(place, "optional.of", vec![found]);
        }

        let none = self.call(place, "optional.none", Vec::new());
        Ok(self.call(place, operators::CONDITIONAL, vec![has_value, found, none]))
    }

    /// Expands `sortBy`.
    fn sorting(&mut self, place: u32, target: Expr, arguments: Vec<Expr>) -> Result<Expr, ParseAborted> {
        if !matches!(
            target.kind,
            ExprKind::List(_)
                | ExprKind::Select { .. }
                | ExprKind::Name(_)
                | ExprKind::Fold(_)
                | ExprKind::Bind { .. }
                | ExprKind::Call { .. }
        ) {
            self.report_at(
                &target,
                "sortBy can only be applied to a list, identifier, comprehension, call or select expression",
            );

            return Ok(target);
        }

        let range = self.node(place, ExprKind::Name(SORTED.to_owned()));
        let keys = self.collection(place, "map", range, arguments)?;
        let list = self.node(place, ExprKind::Name(SORTED.to_owned()));
        let function = operators::SORT_BY.to_owned();

        let body = self.node(
            place,
            ExprKind::Call {
                target: Some(Box::new(list)),
                function,
                arguments: vec![keys],
            },
        );

        let bind = ExprKind::Bind {
            name: SORTED.to_owned(),
            value: Box::new(target),
            body: Box::new(body),
        };

        Ok(self.node(place, bind))
    }

    /// Creates a loop that appends an element for every entry of the range that the filter accepts.
    fn listing(
        &mut self,
        place: u32,
        range: Expr,
        variables: (String, Option<String>),
        filter: Option<Expr>,
        element: Expr,
    ) -> Result<Expr, ParseAborted> {
        let initial = self.node(place, ExprKind::List(Vec::new()));
        let so_far = self.result(place);

        let element = self.node(
            place,
            ExprKind::List(vec![ListElement {
                value: element,
                optional: false,
            }]),
        );

        let step = self.call(place, operators::ADD, vec![so_far, element]);
        self.gathering(place, range, variables, filter, initial, step)
    }

    fn gathering(
        &mut self,
        place: u32,
        range: Expr,
        (first, second): (String, Option<String>),
        filter: Option<Expr>,
        initial: Expr,
        mut step: Expr,
    ) -> Result<Expr, ParseAborted> {
        let condition = self.node(place, ExprKind::Literal(Literal::Bool(true)));

        if let Some(filter) = filter {
            let so_far = self.result(place);
            step = self.call(place, operators::CONDITIONAL, vec![filter, step, so_far]);
        }

        let result = self.result(place);

        let fold = Comprehension {
            range,
            first,
            second,
            initial,
            condition,
            step,
            result,
        };

        Ok(self.node(place, ExprKind::Fold(Box::new(fold))))
    }

    fn result(&mut self, place: u32) -> Expr {
        self.node(place, ExprKind::Name(RESULT.to_owned()))
    }

    /// Returns the names of one or two loop variables, or reports why an argument is none.
    fn variables(&mut self, arguments: &[Expr], not_a_name: &str) -> Option<(String, Option<String>)> {
        let not_a_name = if arguments.len() == 2 {
            "argument must be a simple name"
        } else {
            not_a_name
        };

        let mut names: Vec<&String> = Vec::new();

        for argument in arguments {
            let ExprKind::Name(name) = &argument.kind else {
                self.report_at(argument, not_a_name);
                return None;
            };

            if names.contains(&name) {
                self.report_at(argument, format!("duplicate variable name: {name}"));
                return None;
            }

            names.push(name);
        }

        if let Some(position) = names.iter().position(|name| *name == "__result__") {
            self.report_at(
                &arguments[position],
                "iteration variable overwrites accumulator variable",
            );

            return None;
        }

        Some((
            names.first()?.to_string(),
            names.get(1).map(|name| name.to_string()),
        ))
    }
}
