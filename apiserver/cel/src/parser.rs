//! Turns an expression into a syntax tree. Syntax errors have the texts of upstream's generated parser.
//!
//! Upstream: `github.com/google/cel-go/parser`.

use values::compilation;

use crate::ast::{Expr, ExprKind, FieldInit, ListElement, Literal, MapEntryExpr, operators};
use crate::issues::CompileIssues;
use crate::lexer::{self, CelToken, Lexeme};
use crate::literal;

/// Longest expression, in characters.
const LENGTH_MAX: usize = 100_000;
/// Nested brackets, and nested operators and selections.
const NESTING_MAX: u16 = 250;
/// Height of a syntax tree, which limits the stack that its evaluation needs. Upstream has no such limit, but only generated
/// expressions reach it.
const HEIGHT_MAX: u16 = 400;
/// Nodes of a syntax tree. Only macros that repeat a part of the expression reach it.
const NODES_MAX: usize = 200_000;

/// Words that cannot be names of variables or functions.
const RESERVED: [&str; 18] = [
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
    "in",
];

const EXPRESSION: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

/// A parsed expression.
#[derive(Debug)]
pub(crate) struct ParsedExpr {
    pub(crate) root: Expr,
    /// The place of every node in the source, by its number.
    pub(crate) places: Vec<u32>,
}

/// The parser cannot continue after an error that it has reported.
#[derive(Debug)]
pub(crate) struct ParseAborted;

pub(crate) struct ExprParser<'s> {
    source: &'s str,
    tokens: Vec<Lexeme>,
    at: usize,
    places: Vec<u32>,
    /// The texts in the nodes that macros have copied. They count as further nodes.
    copied_bytes: usize,
    nesting: u16,
    issues: CompileIssues,
    /// Whether `cel.bind` is a macro.
    pub(crate) bindings: bool,
}

/// Parses an expression, or returns the text of all syntax errors.
pub(crate) fn parse(source: &str, bindings: bool) -> Result<ParsedExpr, String> {
    let mut issues = CompileIssues::default();
    let length = source.chars().take(LENGTH_MAX + 1).count();

    if length > LENGTH_MAX {
        issues.report_general(format!(
            "expression code point size exceeds limit: size: {}, limit {LENGTH_MAX}",
            source.chars().count()
        ));

        return Err(issues.display(source));
    }

    let tokens = lexer::split(source, &mut issues);

    let mut parser = ExprParser {
        source,
        tokens,
        at: 0,
        places: Vec::new(),
        copied_bytes: 0,
        nesting: 0,
        issues,
        bindings,
    };

    let parsed = parser.start();

    if parsed.as_ref().is_ok_and(|root| root.height > HEIGHT_MAX) {
        parser
            .issues
            .report_general(format!("the expression has more than {HEIGHT_MAX} nested parts"));
    }

    match parsed {
        Ok(root) if parser.issues.is_empty() => Ok(ParsedExpr {
            root,
            places: parser.places,
        }),
        _ => Err(parser.issues.display(source)),
    }
}

impl ExprParser<'_> {
    fn start(&mut self) -> Result<Expr, ParseAborted> {
        let root = self.expression()?;

        match self.token() {
            CelToken::End => Ok(root),
            _ if self.peek(1) == CelToken::End => Err(self.unexpected("extraneous", "<EOF>")),
            _ => Err(self.unexpected("mismatched", "<EOF>")),
        }
    }

    /// Parses a conditional or any simpler expression.
    pub(crate) fn expression(&mut self) -> Result<Expr, ParseAborted> {
        self.nesting += 1;

        if self.nesting > NESTING_MAX {
            self.issues
                .report_general(format!("expression recursion limit exceeded: {NESTING_MAX}"));

            return Err(ParseAborted);
        }

        let condition = self.logical(0)?;

        let result = if self.token() == CelToken::Symbol("?") {
            let place = self.advance();
            let then = self.logical(0)?;
            self.require(":")?;
            let otherwise = self.expression()?;
            self.operator(place, operators::CONDITIONAL, vec![condition, then, otherwise])
        } else {
            Ok(condition)
        };

        self.nesting -= 1;
        result
    }

    /// Parses terms joined by `||` (level 0) or `&&` (level 1).
    fn logical(&mut self, level: usize) -> Result<Expr, ParseAborted> {
        let Some((symbol, function)) = [("||", operators::OR), ("&&", operators::AND)].get(level) else {
            return self.binary(0);
        };

        let mut terms = vec![self.logical(level + 1)?];
        let mut place = None;

        while self.token() == CelToken::Symbol(symbol) {
            let operator = self.advance();
            place.get_or_insert(operator);
            terms.push(self.logical(level + 1)?);
        }

        match place {
            Some(place) => Ok(self.call(place, function, terms)),
            None => terms.pop().ok_or(ParseAborted),
        }
    }

    /// Parses operators from the given precedence on: comparisons, then sums, then products.
    fn binary(&mut self, level: usize) -> Result<Expr, ParseAborted> {
        const LEVELS: [&[(&str, &str)]; 3] = [
            &[
                ("<", "_<_"),
                ("<=", "_<=_"),
                (">=", "_>=_"),
                (">", "_>_"),
                ("==", operators::EQUALS),
                ("!=", operators::NOT_EQUALS),
                ("in", operators::IN),
            ],
            &[("+", operators::ADD), ("-", "_-_")],
            &[("*", "_*_"), ("/", "_/_"), ("%", "_%_")],
        ];

        let Some(level_operators) = LEVELS.get(level) else {
            return self.unary();
        };

        let mut left = self.binary(level + 1)?;

        while let CelToken::Symbol(symbol) = self.token() {
            let Some((_, function)) = level_operators.iter().find(|(known, _)| *known == symbol) else {
                break;
            };

            let place = self.advance();
            let right = self.binary(level + 1)?;
            left = self.operator(place, function, vec![left, right])?;
        }

        Ok(left)
    }

    fn unary(&mut self) -> Result<Expr, ParseAborted> {
        let (symbol, function) = match self.token() {
            CelToken::Symbol("!") => ("!", operators::NOT),
            CelToken::Symbol("-") if !matches!(self.peek(1), CelToken::Int | CelToken::Double) => {
                ("-", operators::NEGATE)
            }
            _ => return self.member(),
        };

        let place = self.advance();
        let mut count = 1;

        while self.token() == CelToken::Symbol(symbol) {
            self.advance();
            count += 1;
        }

        if self.token() == CelToken::End && symbol == "-" {
            self.report("Syntax error: no viable alternative at input '-'");
        }

        let operand = self.member()?;

        Ok(if count % 2 == 0 {
            operand
        } else {
            self.call(place, function, vec![operand])
        })
    }

    /// Parses a primary expression with its selections, indexes and member calls.
    fn member(&mut self) -> Result<Expr, ParseAborted> {
        let mut operand = self.primary()?;

        loop {
            operand = match self.token() {
                CelToken::Symbol(".") => self.selection(operand)?,
                CelToken::Symbol("[") => {
                    let place = self.advance();
                    let optional = self.accept("?");

                    if self.token() == CelToken::End && !optional {
                        return Err(self.unexpected("mismatched", &EXPRESSION.replace("'!'", "'!', '?'")));
                    }

                    let index = self.expression()?;
                    self.require("]")?;

                    let function = if optional {
                        operators::OPTIONAL_INDEX
                    } else {
                        operators::INDEX
                    };

                    self.operator(place, function, vec![operand, index])?
                }
                _ => return Ok(operand),
            };
        }
    }

    fn selection(&mut self, operand: Expr) -> Result<Expr, ParseAborted> {
        let place = self.advance();
        let optional = self.accept("?");
        let name_place = self.place();
        let name = self.field_name(optional)?;

        if optional {
            let field = self.node(name_place, ExprKind::Literal(Literal::String(name)));
            return self.operator(place, operators::OPTIONAL_SELECT, vec![operand, field]);
        }

        if self.token() == CelToken::Symbol("(") {
            let place = self.advance();
            let arguments = self.arguments()?;
            return self.member_call(place, name, operand, arguments);
        }

        let kind = ExprKind::Select {
            operand: Box::new(operand),
            field: name,
            test: false,
        };

        self.counted(place, kind)
    }

    fn field_name(&mut self, optional: bool) -> Result<String, ParseAborted> {
        match self.token() {
            CelToken::Name => Ok(self.take_text()),
            CelToken::QuotedName => {
                self.report("unsupported syntax: '`'");
                Ok(self.take_text())
            }
            _ if optional => Err(self.unexpected("mismatched", "{IDENTIFIER, ESC_IDENTIFIER}")),
            CelToken::Symbol("true" | "false" | "null") => Err(self.unexpected("mismatched", "IDENTIFIER")),
            _ => {
                let text = self.text().to_owned();
                self.report(format!("Syntax error: no viable alternative at input '.{text}'"));
                Err(ParseAborted)
            }
        }
    }

    fn primary(&mut self) -> Result<Expr, ParseAborted> {
        if !self.begins_expression(self.token()) {
            let before = self.at.checked_sub(1).map(|at| self.tokens[at].token);
            let after_not = self.token() == CelToken::End && before == Some(CelToken::Symbol("!"));

            if after_not || !self.begins_expression(self.peek(1)) {
                return Err(self.unexpected(if after_not { "extraneous" } else { "mismatched" }, EXPRESSION));
            }

            // Upstream skips a single wrong token and continues.
            let _ = self.unexpected("extraneous", EXPRESSION);
            self.advance();
        }

        let place = self.place();

        match self.token() {
            CelToken::Symbol("(") => {
                self.advance();
                let inner = self.expression()?;
                self.require(")")?;
                Ok(inner)
            }
            CelToken::Symbol("[") => self.list(),
            CelToken::Symbol("{") => self.map(),
            CelToken::Symbol(".") | CelToken::Name => self.name(),
            _ => {
                let literal = self.literal();
                Ok(self.node(place, ExprKind::Literal(literal)))
            }
        }
    }

    fn literal(&mut self) -> Literal {
        let place = self.place();
        let negative = self.accept("-");
        let token = self.token();
        let text = self.take_text();

        match literal::read(token, &text, negative) {
            Ok(literal) => literal,
            Err(message) => {
                self.issues.report(place, message);
                Literal::Null
            }
        }
    }

    /// Parses a variable, a function call or the construction of an object.
    fn name(&mut self) -> Result<Expr, ParseAborted> {
        let dot = if self.accept(".") { "." } else { "" };

        if self.token() != CelToken::Name {
            let text = self.text().to_owned();
            self.report(format!("Syntax error: no viable alternative at input '.{text}'"));
            return Err(ParseAborted);
        }

        if self.begins_object() {
            return self.object(dot);
        }

        let place = self.place();
        let name = self.take_text();

        if RESERVED.contains(&name.as_str()) {
            self.issues.report(place, format!("reserved identifier: {name}"));
        }

        let name = format!("{dot}{name}");

        if self.token() != CelToken::Symbol("(") {
            return Ok(self.node(place, ExprKind::Name(name)));
        }

        let place = self.advance();
        let arguments = self.arguments()?;
        self.global_call(place, name, arguments)
    }

    /// Whether a dotted name followed by `{` begins here.
    fn begins_object(&self) -> bool {
        let mut ahead = 1;

        while self.peek(ahead) == CelToken::Symbol(".") && self.peek(ahead + 1) == CelToken::Name {
            ahead += 2;
        }

        self.peek(ahead) == CelToken::Symbol("{")
    }

    fn object(&mut self, dot: &str) -> Result<Expr, ParseAborted> {
        let mut name = format!("{dot}{}", self.take_text());

        while self.accept(".") {
            name.push('.');
            name.push_str(&self.take_text());
        }

        let place = self.advance();
        let mut fields = Vec::new();

        while self.has_more("}", !fields.is_empty())? {
            let optional = self.accept("?");
            let field = self.field_name(true)?;
            let colon = self.place();
            self.require(":")?;
            let id = self.number(colon);
            let value = self.expression()?;

            fields.push(FieldInit {
                id,
                name: field,
                value,
                optional,
            });
        }

        Ok(self.node(place, ExprKind::Struct { name, fields }))
    }

    fn list(&mut self) -> Result<Expr, ParseAborted> {
        let place = self.advance();
        let mut items = Vec::new();

        while self.has_more("]", !items.is_empty())? {
            let optional = self.accept("?");

            items.push(ListElement {
                value: self.expression()?,
                optional,
            });
        }

        Ok(self.node(place, ExprKind::List(items)))
    }

    fn map(&mut self) -> Result<Expr, ParseAborted> {
        let place = self.advance();
        let mut entries = Vec::new();

        while self.has_more("}", !entries.is_empty())? {
            let optional = self.accept("?");
            let key = self.expression()?;
            self.require(":")?;

            entries.push(MapEntryExpr {
                key,
                value: self.expression()?,
                optional,
            });
        }

        Ok(self.node(place, ExprKind::Map(entries)))
    }

    /// Moves to the next element of a list or map, or behind its closing bracket. A comma may follow the last element.
    fn has_more(&mut self, closing: &'static str, after_element: bool) -> Result<bool, ParseAborted> {
        let expected = format!("{{'{closing}', ','}}");

        if after_element
            && !matches!(self.token(), CelToken::Symbol(symbol) if symbol == closing || symbol == ",")
        {
            let next_fits =
                matches!(self.peek(1), CelToken::Symbol(symbol) if symbol == closing || symbol == ",");

            if !next_fits {
                return Err(self.unexpected("mismatched", &expected));
            }

            let _ = self.unexpected("extraneous", &expected);
            self.advance();
        }

        let comma = if after_element || self.peek(1) == CelToken::Symbol(closing) {
            self.accept(",")
        } else {
            false
        };

        if self.accept(closing) {
            return Ok(false);
        }

        Ok(after_element == comma || !after_element)
    }

    fn arguments(&mut self) -> Result<Vec<Expr>, ParseAborted> {
        let mut arguments = Vec::new();

        if self.accept(")") {
            return Ok(arguments);
        }

        if self.token() == CelToken::End {
            return Err(self.unexpected("mismatched", &EXPRESSION.replace("'('", "'(', ')'")));
        }

        loop {
            arguments.push(self.expression()?);

            if !self.accept(",") {
                self.require(")")?;
                return Ok(arguments);
            }
        }
    }

    /// Skips a symbol that must come here. As upstream does, continues after a single superfluous or missing token.
    fn require(&mut self, symbol: &'static str) -> Result<(), ParseAborted> {
        if self.accept(symbol) {
            return Ok(());
        }

        let expected = format!("'{symbol}'");

        if self.peek(1) == CelToken::Symbol(symbol) {
            let _ = self.unexpected("extraneous", &expected);
            self.at += 2;
            return Ok(());
        }

        if self.begins_expression(self.token()) == (symbol == ":") {
            let text = self.shown_text().to_owned();
            self.report(format!("Syntax error: missing {expected} at '{text}'"));
            return Ok(());
        }

        Err(self.unexpected("mismatched", &expected))
    }

    fn unexpected(&mut self, how: &str, expected: &str) -> ParseAborted {
        let text = self.shown_text();
        let message = format!("Syntax error: {how} input '{text}' expecting {expected}");
        self.report(message);
        ParseAborted
    }

    pub(crate) fn report(&mut self, message: impl Into<String>) {
        self.issues.report(self.place(), message);
    }

    /// Reports an error at a node.
    pub(crate) fn report_at(&mut self, expr: &Expr, message: impl Into<String>) {
        self.issues.report(self.places[expr.id as usize], message);
    }

    fn begins_expression(&self, token: CelToken) -> bool {
        match token {
            CelToken::End | CelToken::QuotedName => false,
            CelToken::Symbol(symbol) => {
                ["[", "{", "(", ".", "-", "!", "true", "false", "null"].contains(&symbol)
            }
            _ => true,
        }
    }

    fn token(&self) -> CelToken {
        self.tokens[self.at].token
    }

    fn peek(&self, ahead: usize) -> CelToken {
        self.tokens
            .get(self.at + ahead)
            .map_or(CelToken::End, |lexeme| lexeme.token)
    }

    fn place(&self) -> u32 {
        self.tokens[self.at].begin
    }

    fn text(&self) -> &str {
        let Lexeme { begin, end, .. } = self.tokens[self.at];
        &self.source[begin as usize..end as usize]
    }

    fn shown_text(&self) -> &str {
        if self.token() == CelToken::End {
            "<EOF>"
        } else {
            self.text()
        }
    }

    fn take_text(&mut self) -> String {
        let text = self.text().to_owned();
        self.advance();
        text
    }

    /// Moves to the next token and returns the place of this one. The last token is never left.
    fn advance(&mut self) -> u32 {
        let place = self.place();
        self.at = (self.at + 1).min(self.tokens.len() - 1);
        place
    }

    fn accept(&mut self, symbol: &str) -> bool {
        let found = matches!(self.token(), CelToken::Symbol(found) if found == symbol);

        if found {
            self.advance();
        }

        found
    }

    fn number(&mut self, place: u32) -> u32 {
        self.places.push(place);
        self.places.len() as u32 - 1
    }

    /// Creates a node that does not count as nested.
    pub(crate) fn node(&mut self, place: u32, kind: ExprKind) -> Expr {
        let mut depth = 0;
        let mut height = 0;

        let expr = Expr {
            id: self.number(place),
            depth,
            height,
            kind,
        };

        expr.for_each_part(&mut |part| {
            depth = depth.max(part.depth);
            height = height.max(part.height);
        });

        Expr {
            depth,
            height: height.saturating_add(1),
            ..expr
        }
    }

    /// Creates a node that counts as nested in its parts.
    pub(crate) fn counted(&mut self, place: u32, kind: ExprKind) -> Result<Expr, ParseAborted> {
        let expr = self.node(place, kind);
        self.deepen(expr)
    }

    /// Counts a node as nested in its parts.
    pub(crate) fn deepen(&mut self, mut expr: Expr) -> Result<Expr, ParseAborted> {
        expr.depth += 1;

        if expr.depth > NESTING_MAX {
            self.issues.report_general("max recursion depth exceeded");
            return Err(ParseAborted);
        }

        Ok(expr)
    }

    pub(crate) fn call(&mut self, place: u32, function: &str, arguments: Vec<Expr>) -> Expr {
        self.node(
            place,
            ExprKind::Call {
                target: None,
                function: function.to_owned(),
                arguments,
            },
        )
    }

    fn operator(&mut self, place: u32, function: &str, arguments: Vec<Expr>) -> Result<Expr, ParseAborted> {
        self.counted(
            place,
            ExprKind::Call {
                target: None,
                function: function.to_owned(),
                arguments,
            },
        )
    }

    /// Copies an expression. The copy has its own numbers.
    pub(crate) fn copy(&mut self, expr: &Expr) -> Result<Expr, ParseAborted> {
        let mut copy = expr.clone();
        self.renumber(&mut copy)?;
        Ok(copy)
    }

    fn renumber(&mut self, expr: &mut Expr) -> Result<(), ParseAborted> {
        self.copied_bytes += expr.text_bytes();

        // The copies are paid for even if the expression is refused. `Program::compile` reports a budget that is used up.
        let _ = compilation::spend(size_of::<Expr>() + expr.text_bytes());

        if self.places.len() + self.copied_bytes / size_of::<Expr>() >= NODES_MAX {
            self.issues
                .report_general(format!("the expression has more than {NODES_MAX} parts"));

            return Err(ParseAborted);
        }

        expr.id = self.number(self.places[expr.id as usize]);
        let mut result = Ok(());

        expr.for_each_part_mut(&mut |part| {
            if result.is_ok() {
                result = self.renumber(part);
            }
        });

        result
    }
}
