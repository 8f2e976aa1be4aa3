//! The cost of function calls during an evaluation, in upstream's units.
//!
//! Upstream: `github.com/google/cel-go/interpreter`, `k8s.io/apiserver/pkg/cel/library`.

use crate::value::CelValue;

/// How the cost of a call is calculated from its arguments.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum CallCost {
    Fixed(u64),
    /// Every part of the first argument is read.
    Traversal,
    /// The first text is read, as often as the number says.
    Text(f64),
    /// The resulting text is written twice.
    Joined,
    /// A pattern (second argument) is applied to a text.
    Pattern,
    /// A text is searched for another.
    Contains,
    /// A range is compared with an address or a range, which may have to be parsed.
    Range {
        parses: bool,
        is_range: bool,
    },
    Format,
    Selector,
    /// A list (second argument) is searched.
    Search,
    /// The smaller of both arguments is read.
    Smaller,
    /// Both arguments are copied.
    Sum,
    /// A list is created.
    Output,
    Flatten,
    /// The elements of an argument are compared with each other.
    SelfCompare(usize),
    /// The elements of two lists are compared with each other.
    Sets(f64),
}

/// The cost of a reference to a variable or field.
pub(crate) const REFERENCE: u64 = 1;
pub(crate) const LIST: u64 = 10;
pub(crate) const MAP: u64 = 30;
pub(crate) const STRUCT: u64 = 40;
pub(crate) const AUTHORIZATION: u64 = 350_000;
/// Cost of a character that is read.
pub(crate) const CHARACTER: f64 = 0.1;
/// Cost of a character of a pattern, per character of the text.
pub(crate) const PATTERN: f64 = 0.25;

/// Multiplies a size by a factor and rounds up.
pub(crate) fn scaled(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

impl CallCost {
    /// Finds how a call is charged. `overload` is empty if it is only known during the evaluation.
    pub(crate) fn of(function: &str, overload: &str) -> Self {
        match (function, overload) {
            (_, "list_slice" | "lists_range" | "list_reverse") => Self::Output,
            (_, "list_flatten" | "list_flatten_int") => Self::Flatten,
            (_, "list_distinct") => Self::SelfCompare(0),
            ("sort", "") | ("@sortByAssociatedKeys", "") => Self::Fixed(1),
            ("sort", _) => Self::SelfCompare(0),
            ("@sortByAssociatedKeys", _) => Self::SelfCompare(1),
            ("sets.contains" | "sets.intersects", _) => Self::Sets(1.0),
            ("sets.equivalent", _) => Self::Sets(2.0),
            ("check", _) => Self::Fixed(AUTHORIZATION),
            ("fieldSelector" | "labelSelector", _) => Self::Selector,
            ("isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" | "includes", _) => {
                Self::Traversal
            }
            ("ip", "cidr_ip") => Self::Fixed(1),
            (
                "url"
                | "lowerAscii"
                | "upperAscii"
                | "substring"
                | "trim"
                | "jsonpatch.escapeKey"
                | "cidr"
                | "isIP"
                | "isCIDR"
                | "ip"
                | "quantity"
                | "isQuantity"
                | "semver"
                | "isSemver",
                _,
            ) => Self::Text(CHARACTER),
            ("replace" | "split" | "ip.isCanonical", _) => Self::Text(2.0 * CHARACTER),
            ("join", _) => Self::Joined,
            ("find" | "findAll", _) => Self::Pattern,
            ("containsIP", _) => Self::Range {
                parses: overload == "cidr_contains_ip_string",
                is_range: false,
            },
            ("containsCIDR", _) => Self::Range {
                parses: overload == "cidr_contains_cidr_string",
                is_range: true,
            },
            ("validate", _) => Self::Format,
            (_, "matches_string") => Self::Pattern,
            (_, "contains_string") => Self::Contains,
            (_, "in_list") => Self::Search,
            (
                _,
                "starts_with_string" | "ends_with_string" | "string_to_bytes" | "bytes_to_string"
                | "strings_quote" | "string_format",
            ) => Self::Text(CHARACTER),
            (
                _,
                "less_string"
                | "less_equals_string"
                | "greater_string"
                | "greater_equals_string"
                | "less_bytes"
                | "less_equals_bytes"
                | "greater_bytes"
                | "greater_equals_bytes",
            ) => Self::Smaller,
            (_, "add_string" | "add_bytes") => Self::Sum,
            _ => Self::Fixed(1),
        }
    }

    /// Whether the cost depends on the result.
    pub(crate) fn is_of_result(self) -> bool {
        matches!(self, Self::Joined | Self::Output)
    }

    /// Calculates the cost. An argument that failed is represented by `null`.
    pub(crate) fn cost(self, arguments: &[CelValue<'_>], result: Option<&CelValue<'_>>) -> u64 {
        let size = |index: usize| arguments.get(index).map_or(1, CelValue::size);
        let read = |index: usize| scaled(size(index), CHARACTER);

        match self {
            Self::Fixed(cost) => cost,
            Self::Traversal => arguments.first().map_or(1, CelValue::traversal_cost),
            Self::Text(factor) => scaled(size(0), factor),
            Self::Joined => scaled(result.map_or(1, CelValue::size), 2.0 * CHARACTER),
            Self::Pattern => scaled(size(0) + 1, CHARACTER) * scaled(size(1), PATTERN),
            Self::Contains => read(0) * read(1),
            Self::Range { parses, is_range } => {
                let compared = scaled(2 * size(0), CHARACTER) + if is_range { read(0) + 1 } else { 0 };
                compared + if parses { read(1) } else { 0 }
            }
            Self::Format => match arguments.first() {
                Some(CelValue::Format(format)) => {
                    scaled(size(1) + 1, CHARACTER) * scaled(format.pattern_length, PATTERN)
                }
                _ => 1,
            },
            Self::Selector => {
                let requirements = scaled(size(1), 0.5);
                LIST + read(1) + requirements * (LIST + STRUCT)
            }
            Self::Search => size(1),
            Self::Smaller => scaled(size(0).min(size(1)), CHARACTER),
            Self::Sum => scaled(size(0) + size(1), CHARACTER),
            Self::Output => result.map_or(1, CelValue::size) + 1 + LIST,
            Self::Flatten => {
                let depth = if let Some(CelValue::Int(depth)) = arguments.get(1) {
                    *depth
                } else {
                    1
                };

                // A negative depth lowers the cost, as in upstream.
                ((size(0) as f64 * depth as f64) as i64)
                    .saturating_add(1 + LIST as i64)
                    .max(0) as u64
            }
            Self::SelfCompare(index) => {
                let first = match arguments.get(index) {
                    Some(CelValue::List(list)) => list.get(0).and_then(Result::ok),
                    _ => None,
                };

                let is_text = matches!(first, Some(CelValue::String(_) | CelValue::Bytes(_)));
                let factor = if is_text { 2.0 + CHARACTER } else { 2.0 };
                let size = size(index);
                (size.saturating_mul(size) as f64 * factor) as u64 + 1 + LIST
            }
            Self::Sets(factor) => (size(0).saturating_mul(size(1)) as f64 * factor) as u64 + 1,
        }
    }
}

/// The cost of `==` and `!=`.
pub(crate) fn of_equality(left: &CelValue<'_>, right: &CelValue<'_>, negated: bool) -> u64 {
    let is_of_library = matches!(
        left,
        CelValue::Quantity(_)
            | CelValue::Ip(_)
            | CelValue::Cidr(_)
            | CelValue::Format(_)
            | CelValue::Url(_)
            | CelValue::Semver(_)
            | CelValue::Access(_)
    );

    if is_of_library && !negated {
        1
    } else {
        scaled(inner_size(left).min(inner_size(right)), CHARACTER)
    }
}

fn inner_size(value: &CelValue<'_>) -> u64 {
    match value {
        CelValue::Optional(Some(value)) => inner_size(value),
        other => other.size(),
    }
}
