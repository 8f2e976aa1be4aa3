//! The declared functions and their overloads, read from `functions.tsv`.
//!
//! Upstream: `github.com/google/cel-go/common/stdlib`, `k8s.io/apiserver/pkg/cel/environment`.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::release::CelRelease;
use crate::types::CelType;
use crate::value::CelValue;

/// A function with all its overloads.
#[derive(Debug)]
pub(crate) struct FunctionDecl {
    pub(crate) name: &'static str,
    pub(crate) overloads: Vec<Overload>,
}

/// One way to call a function.
#[derive(Debug)]
pub(crate) struct Overload {
    pub(crate) id: &'static str,
    /// Whether the first parameter is written before the function: `text.size()`.
    pub(crate) member: bool,
    pub(crate) parameters: Vec<CelType>,
    pub(crate) result: CelType,
    /// The number of distinct type parameters, which are numbered from 0.
    pub(crate) generics: u32,
}

/// The function that only mutating policies have.
const OF_MUTATIONS: &str = "jsonpatch.escapeKey";
/// The function that only the next release has.
const OF_PREVIEW: &str = "includes";

static FUNCTIONS: LazyLock<HashMap<&'static str, FunctionDecl>> =
    LazyLock::new(|| read(include_str!("functions.tsv")));

/// Finds a function by its full name.
pub(crate) fn find(name: &str, mutation: bool) -> Option<&'static FunctionDecl> {
    FUNCTIONS
        .get(name)
        .filter(|function| mutation || function.name != OF_MUTATIONS)
        .filter(|function| function.name != OF_PREVIEW || !CelRelease::Served.is_applied())
}

/// Whether a value can be an argument for a parameter. Only the first element of a list is compared.
pub(crate) fn fits(parameter: &CelType, value: &CelValue<'_>) -> bool {
    match (parameter, value) {
        (CelType::Dyn | CelType::Parameter(_), _) => true,
        (CelType::List(item), CelValue::List(list)) => list
            .get(0)
            .is_none_or(|first| first.is_ok_and(|first| fits(item, &first))),
        (CelType::Map(entry), CelValue::Map(map)) => map.entries().next().is_none_or(|(key, value)| {
            fits(&entry.0, &key) && value.is_ok_and(|value| fits(&entry.1, &value))
        }),
        (CelType::Optional(of), CelValue::Optional(value)) => {
            value.as_ref().is_none_or(|value| fits(of, value))
        }
        (CelType::Null, CelValue::Null)
        | (CelType::Bool, CelValue::Bool(_))
        | (CelType::Int, CelValue::Int(_))
        | (CelType::Uint, CelValue::Uint(_))
        | (CelType::Double, CelValue::Double(_))
        | (CelType::String, CelValue::String(_))
        | (CelType::Bytes, CelValue::Bytes(_))
        | (CelType::Timestamp, CelValue::Timestamp(_))
        | (CelType::Duration, CelValue::Duration(_))
        | (CelType::Type(_), CelValue::Type(_)) => true,
        (CelType::Named(name), value) => *name == value.type_name(),
        _ => false,
    }
}

fn read(table: &'static str) -> HashMap<&'static str, FunctionDecl> {
    let mut functions: HashMap<&'static str, FunctionDecl> = HashMap::new();

    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let mut cells = line.split('\t');
        let mut cell = || cells.next().unwrap_or_default();
        let name = cell();
        let id = cell();
        let style = cell();
        let parameters = cell();
        let result = cell();
        let mut letters = Vec::new();

        let parameters = parameters
            .split("; ")
            .filter(|text| !text.is_empty())
            .map(|text| read_type(text, &mut letters));

        let parameters = parameters.collect();
        let result = read_type(result, &mut letters);

        let overload = Overload {
            id,
            member: style == "member",
            parameters,
            result,
            generics: letters.len() as u32,
        };

        functions
            .entry(name)
            .or_insert_with(|| FunctionDecl {
                name,
                overloads: Vec::new(),
            })
            .overloads
            .push(overload);
    }

    functions
}

fn read_type(text: &'static str, letters: &mut Vec<&'static str>) -> CelType {
    if let Some((outer, inner)) = text.strip_suffix(')').and_then(|text| text.split_once('(')) {
        return match outer {
            "list" => CelType::list(read_type(inner, letters)),
            "optional_type" => CelType::optional(read_type(inner, letters)),
            "type" => CelType::of_type(read_type(inner, letters)),
            _ => {
                let (key, value) = inner.split_once(", ").unwrap_or((inner, "dyn"));
                CelType::map(read_type(key, letters), read_type(value, letters))
            }
        };
    }

    match text {
        "dyn" => CelType::Dyn,
        "bool" => CelType::Bool,
        "int" => CelType::Int,
        "uint" => CelType::Uint,
        "double" => CelType::Double,
        "string" => CelType::String,
        "bytes" => CelType::Bytes,
        "timestamp" => CelType::Timestamp,
        "duration" => CelType::Duration,
        _ if text.len() == 1 => {
            let known = letters.iter().position(|letter| *letter == text);

            CelType::Parameter(known.unwrap_or_else(|| {
                letters.push(text);
                letters.len() - 1
            }) as u32)
        }
        _ => CelType::Named(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_every_line() {
        let lines = include_str!("functions.tsv")
            .lines()
            .filter(|line| !line.starts_with('#'))
            .count();

        assert_eq!(
            FUNCTIONS
                .values()
                .map(|function| function.overloads.len())
                .sum::<usize>(),
            lines
        );
    }

    #[test]
    fn numbers_type_parameters() {
        let insert = &find("cel.@mapInsert", false).unwrap().overloads[0];
        assert_eq!(insert.generics, 2);
        assert_eq!(insert.parameters[1], CelType::Parameter(0));

        assert_eq!(
            insert.result,
            CelType::map(CelType::Parameter(0), CelType::Parameter(1))
        );

        assert!(find("jsonpatch.escapeKey", false).is_none() && find("jsonpatch.escapeKey", true).is_some());
    }
}
