//! The syntax tree.
//!
//! Upstream: `github.com/google/cel-go/common/ast`.

/// An expression. Its number identifies it in the results of the type checker.
#[derive(Debug, Clone)]
pub(crate) struct Expr {
    pub(crate) id: u32,
    /// The number of nested operators and selections, which upstream limits.
    pub(crate) depth: u16,
    /// The number of nodes on the longest way down.
    pub(crate) height: u16,
    pub(crate) kind: ExprKind,
}

#[derive(Debug, Clone)]
pub(crate) enum ExprKind {
    Literal(Literal),
    Name(String),
    /// `operand.field`, or a test whether the field exists.
    Select {
        operand: Box<Expr>,
        field: String,
        test: bool,
    },
    Call {
        target: Option<Box<Expr>>,
        function: String,
        arguments: Vec<Expr>,
    },
    List(Vec<ListElement>),
    Map(Vec<MapEntryExpr>),
    Struct {
        name: String,
        fields: Vec<FieldInit>,
    },
    Fold(Box<Comprehension>),
    /// Evaluates `body` with a variable.
    Bind {
        name: String,
        value: Box<Expr>,
        body: Box<Expr>,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(String),
    Bytes(Vec<u8>),
}

/// An element of a list. An optional element is left out if it has no value.
#[derive(Debug, Clone)]
pub(crate) struct ListElement {
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct MapEntryExpr {
    pub(crate) key: Expr,
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// A field of a constructed object.
#[derive(Debug, Clone)]
pub(crate) struct FieldInit {
    pub(crate) id: u32,
    pub(crate) name: String,
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// A loop over a list or map: `all`, `map` and the other macros are written with it.
#[derive(Debug, Clone)]
pub(crate) struct Comprehension {
    pub(crate) range: Expr,
    /// The variable for the element or key, or for the index or key if there is a second variable.
    pub(crate) first: String,
    pub(crate) second: Option<String>,
    /// The result so far, in the variable [`RESULT`].
    pub(crate) initial: Expr,
    pub(crate) condition: Expr,
    pub(crate) step: Expr,
    pub(crate) result: Expr,
}

/// The variable that contains the result of a loop so far. No name in an expression equals it.
pub(crate) const RESULT: &str = "@result";

/// The functions that operators call.
pub(crate) mod operators {
    pub(crate) const AND: &str = "_&&_";
    pub(crate) const OR: &str = "_||_";
    pub(crate) const NOT: &str = "!_";
    pub(crate) const NEGATE: &str = "-_";
    pub(crate) const CONDITIONAL: &str = "_?_:_";
    pub(crate) const ADD: &str = "_+_";
    pub(crate) const EQUALS: &str = "_==_";
    pub(crate) const NOT_EQUALS: &str = "_!=_";
    pub(crate) const IN: &str = "@in";
    pub(crate) const INDEX: &str = "_[_]";
    pub(crate) const OPTIONAL_INDEX: &str = "_[?_]";
    pub(crate) const OPTIONAL_SELECT: &str = "_?._";
    pub(crate) const NOT_FALSE: &str = "@not_strictly_false";
    pub(crate) const INSERT: &str = "cel.@mapInsert";
    pub(crate) const SORT_BY: &str = "@sortByAssociatedKeys";
}

impl Expr {
    /// The length of the names and literals of this node, without those of its parts.
    pub(crate) fn text_bytes(&self) -> usize {
        match &self.kind {
            ExprKind::Literal(Literal::Bytes(bytes)) => bytes.len(),
            ExprKind::Literal(Literal::String(text))
            | ExprKind::Name(text)
            | ExprKind::Select { field: text, .. }
            | ExprKind::Call { function: text, .. }
            | ExprKind::Bind { name: text, .. } => text.len(),
            ExprKind::Struct { name, fields } => {
                name.len() + fields.iter().map(|field| field.name.len()).sum::<usize>()
            }
            ExprKind::Fold(fold) => fold.first.len() + fold.second.as_ref().map_or(0, String::len),
            ExprKind::Literal(_) | ExprKind::List(_) | ExprKind::Map(_) => 0,
        }
    }

    /// Calls a function for every direct part of the expression.
    pub(crate) fn for_each_part<'a>(&'a self, visit: &mut dyn FnMut(&'a Expr)) {
        match &self.kind {
            ExprKind::Literal(_) | ExprKind::Name(_) => {}
            ExprKind::Select { operand, .. } => visit(operand),
            ExprKind::Call {
                target, arguments, ..
            } => {
                target.iter().for_each(|target| visit(target));
                arguments.iter().for_each(visit);
            }
            ExprKind::List(items) => items.iter().for_each(|item| visit(&item.value)),
            ExprKind::Map(entries) => entries.iter().for_each(|entry| {
                visit(&entry.key);
                visit(&entry.value);
            }),
            ExprKind::Struct { fields, .. } => fields.iter().for_each(|field| visit(&field.value)),
            ExprKind::Fold(fold) => {
                let parts = [
                    &fold.range,
                    &fold.initial,
                    &fold.condition,
                    &fold.step,
                    &fold.result,
                ];

                parts.into_iter().for_each(visit);
            }
            ExprKind::Bind { value, body, .. } => {
                visit(value);
                visit(body);
            }
        }
    }

    /// Calls a function for every direct part of the expression, which may change it.
    pub(crate) fn for_each_part_mut(&mut self, visit: &mut dyn FnMut(&mut Expr)) {
        match &mut self.kind {
            ExprKind::Literal(_) | ExprKind::Name(_) => {}
            ExprKind::Select { operand, .. } => visit(operand),
            ExprKind::Call {
                target, arguments, ..
            } => {
                target.iter_mut().for_each(|target| visit(target));
                arguments.iter_mut().for_each(visit);
            }
            ExprKind::List(items) => items.iter_mut().for_each(|item| visit(&mut item.value)),
            ExprKind::Map(entries) => entries.iter_mut().for_each(|entry| {
                visit(&mut entry.key);
                visit(&mut entry.value);
            }),
            ExprKind::Struct { fields, .. } => fields.iter_mut().for_each(|field| visit(&mut field.value)),
            ExprKind::Fold(fold) => {
                let Comprehension {
                    range,
                    initial,
                    condition,
                    step,
                    result,
                    ..
                } = &mut **fold;

                [range, initial, condition, step, result]
                    .into_iter()
                    .for_each(visit);
            }
            ExprKind::Bind { value, body, .. } => {
                visit(value);
                visit(body);
            }
        }
    }

    /// Returns the dotted name that the expression may be: `a.b.c`.
    pub(crate) fn qualified_name(&self) -> Option<String> {
        match &self.kind {
            ExprKind::Name(name) => Some(name.clone()),
            ExprKind::Select {
                operand,
                field,
                test: false,
            } => Some(format!("{}.{field}", operand.qualified_name()?)),
            _ => None,
        }
    }
}
