//! JSON paths of columns and selectable fields, in the syntax of kubectl: `.status.conditions[?(@.type=="Ready")].status`.
//!
//! Upstream: `k8s.io/client-go/util/jsonpath`.

use json_tree::Value;
use schema::budget::{TreeBudget, TreeLimitError};

/// Filters inside of filters. Upstream's parser has none, and each level takes stack and a pass over the path.
const FILTERS_NESTED_MAX: usize = 8;

type SearchResult<'a> = Result<Option<&'a Value>, TreeLimitError>;

/// A parsed path.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JsonPath(Vec<JsonPathStep>);

#[derive(Debug, Clone, PartialEq)]
enum JsonPathStep {
    Field(String),
    /// An item; a negative number counts from the end.
    Index(i64),
    /// All items or fields.
    All,
    /// The fields with this name at any depth.
    Anywhere(String),
    /// The items for which a comparison is true.
    Filter {
        path: JsonPath,
        comparison: Option<(FilterOperator, Value)>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum FilterOperator {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

const OPERATORS: [(&str, FilterOperator); 6] = [
    ("==", FilterOperator::Equal),
    ("!=", FilterOperator::Unequal),
    ("<=", FilterOperator::LessOrEqual),
    (">=", FilterOperator::GreaterOrEqual),
    ("<", FilterOperator::Less),
    (">", FilterOperator::Greater),
];

impl JsonPath {
    /// Parses a path; `None` if it is malformed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::parse_within(text, 0)
    }

    /// The first value at the path. Each visited value is spent: `..a..a..a` reaches a value in very many ways.
    pub(super) fn first<'a>(&self, tree: &'a Value, budget: &mut TreeBudget) -> SearchResult<'a> {
        first(&self.0, tree, budget)
    }

    fn parse_within(mut text: &str, filters: usize) -> Option<Self> {
        if filters > FILTERS_NESTED_MAX {
            return None;
        }

        let mut steps = Vec::new();

        while !text.is_empty() {
            if let Some(rest) = text.strip_prefix("..") {
                let (name, rest) = name(rest);
                steps.push(JsonPathStep::Anywhere(name));
                text = rest;
            } else if let Some(rest) = text.strip_prefix('.') {
                let (name, rest) = name(rest);

                match name.as_str() {
                    "" => {}
                    "*" => steps.push(JsonPathStep::All),
                    _ => steps.push(JsonPathStep::Field(name)),
                }

                text = rest;
            } else {
                let inner = text.strip_prefix('[')?;
                let end = closing(inner)?;
                steps.push(bracket(inner[..end].trim(), filters)?);
                text = &inner[end + 1..];
            }
        }

        Some(Self(steps))
    }
}

/// Reads a name up to the next dot or bracket. A backslash escapes the following character.
fn name(text: &str) -> (String, &str) {
    let mut name = String::new();
    let mut escaped = false;

    for (at, next) in text.char_indices() {
        match next {
            '\\' if !escaped => escaped = true,
            '.' | '[' if !escaped => return (name, &text[at..]),
            _ => {
                name.push(next);
                escaped = false;
            }
        }
    }

    (name, "")
}

/// The end of a text in brackets, which can contain quoted and nested brackets.
fn closing(text: &str) -> Option<usize> {
    let mut depth = 0;
    let mut quote = None;

    for (at, next) in text.char_indices() {
        match (next, quote) {
            ('\'' | '"', None) => quote = Some(next),
            (_, Some(open)) if next == open => quote = None,
            (_, Some(_)) => {}
            ('[', None) => depth += 1,
            (']', None) if depth == 0 => return Some(at),
            (']', None) => depth -= 1,
            _ => {}
        }
    }

    None
}

fn unquoted(text: &str) -> Option<&str> {
    let strip = |mark: char| text.strip_prefix(mark)?.strip_suffix(mark);
    strip('\'').or_else(|| strip('"'))
}

fn bracket(text: &str, filters: usize) -> Option<JsonPathStep> {
    if text == "*" {
        return Some(JsonPathStep::All);
    }

    if let Some(name) = unquoted(text) {
        return Some(JsonPathStep::Field(name.to_owned()));
    }

    if let Ok(index) = text.parse() {
        return Some(JsonPathStep::Index(index));
    }

    let condition = text
        .strip_prefix("?(")?
        .strip_suffix(')')?
        .trim()
        .strip_prefix('@')?;

    let operator = OPERATORS
        .iter()
        .filter_map(|(word, operator)| Some((condition.find(word)?, *word, *operator)));

    let Some((at, word, operator)) =
        operator.min_by_key(|(at, word, _)| (*at, std::cmp::Reverse(word.len())))
    else {
        return Some(JsonPathStep::Filter {
            path: JsonPath::parse_within(condition, filters + 1)?,
            comparison: None,
        });
    };

    let literal = condition[at + word.len()..].trim();

    let value = match unquoted(literal) {
        Some(text) => text.into(),
        None => serde_json::from_str(literal).ok()?,
    };

    let path = JsonPath::parse_within(condition[..at].trim(), filters + 1)?;

    Some(JsonPathStep::Filter {
        path,
        comparison: Some((operator, value)),
    })
}

/// Searches depth first. Each call goes one level down, so the depth of the tree bounds the recursion.
fn first<'a>(steps: &[JsonPathStep], value: &'a Value, budget: &mut TreeBudget) -> SearchResult<'a> {
    budget.spend(1, 0)?;

    let Some((step, rest)) = steps.split_first() else {
        return Ok(Some(value));
    };

    let members = value.as_object().into_iter().flat_map(|object| object.values());
    let items = value.as_array().map_or(&[][..], Vec::as_slice);

    match step {
        JsonPathStep::Field(name) => first_of(value.get(name), |member| first(rest, member, budget)),
        JsonPathStep::Index(index) => {
            let at = if *index < 0 {
                i64::try_from(items.len()).unwrap_or(i64::MAX) + index
            } else {
                *index
            };

            first_of(usize::try_from(at).ok().and_then(|at| items.get(at)), |item| {
                first(rest, item, budget)
            })
        }
        JsonPathStep::All => first_of(members.chain(items), |child| first(rest, child, budget)),
        JsonPathStep::Anywhere(name) => match first_of(value.get(name), |own| first(rest, own, budget))? {
            None => first_of(members.chain(items), |child| first(steps, child, budget)),
            found => Ok(found),
        },
        JsonPathStep::Filter { path, comparison } => first_of(items, |item| {
            let holds = |found| {
                comparison
                    .as_ref()
                    .is_none_or(|(operator, wanted)| operator.holds(found, wanted))
            };

            if path.first(item, budget)?.is_some_and(holds) {
                first(rest, item, budget)
            } else {
                Ok(None)
            }
        }),
    }
}

fn first_of<'a>(
    values: impl IntoIterator<Item = &'a Value>,
    mut search: impl FnMut(&'a Value) -> SearchResult<'a>,
) -> SearchResult<'a> {
    values
        .into_iter()
        .find_map(|value| search(value).transpose())
        .transpose()
}

impl FilterOperator {
    fn holds(self, left: &Value, right: &Value) -> bool {
        let order = match (left, right) {
            (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
            (Value::Number(left), Value::Number(right)) => left
                .as_f64()
                .zip(right.as_f64())
                .and_then(|(left, right)| left.partial_cmp(&right)),
            (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
            _ => None,
        };

        order.is_some_and(|order| match self {
            Self::Equal => order.is_eq(),
            Self::Unequal => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;
    use schema::budget::DOCUMENT;

    #[test]
    fn the_first_value_is_found() {
        let tree = json!({"a": {"b": [1, 2], "x.y/z": "q"}, "conditions": [
            {"type": "Other", "status": "no"}, {"type": "Ready", "status": "yes", "n": 3}]});

        let check = |path: &str, wanted: Value| {
            let found = JsonPath::parse(path).and_then(|path| {
                path.first(&tree, &mut TreeBudget::new(DOCUMENT))
                    .unwrap()
                    .cloned()
            });

            assert_eq!(found.unwrap_or(Value::Null), wanted, "{path}");
        };

        check(".a.b[0]", json!(1));
        check(".a.b[-1]", json!(2));
        check(".a.b[*]", json!(1));
        check(".a.b", json!([1, 2]));
        check(".a['x.y/z']", json!("q"));
        check(r".a.x\.y/z", json!("q"));
        check(r#".conditions[?(@.type=="Ready")].status"#, json!("yes"));
        check(r#".conditions[?(@.n >= 3)].type"#, json!("Ready"));
        check(r#".conditions[?(@.n)].type"#, json!("Ready"));
        check("..status", json!("no"));
        check(".missing.field", Value::Null);
        check(".spec[?(@.x", Value::Null);
    }

    #[test]
    fn filters_have_a_limit_of_depth() {
        let nested = |depth: usize| JsonPath::parse(&["[?(@".repeat(depth), ")]".repeat(depth)].concat());
        assert!(nested(FILTERS_NESTED_MAX).is_some());
        assert!(nested(50_000).is_none());
    }
}
