//! The functions that expressions call.
//!
//! Upstream: `k8s.io/apiserver/pkg/cel/library`, `github.com/google/cel-go/common/stdlib`, `github.com/google/cel-go/ext`.

use std::sync::Arc;

use values::patterns::{Pattern, PatternSyntax};

use crate::error::EvalError;
use crate::value::CelValue;
use crate::{memory, pattern, reading};

mod authorizer;
pub(crate) mod conversions;
pub(crate) mod format;
pub(crate) mod formats;
pub(crate) mod lists;
pub(crate) mod net;
pub(crate) mod operators;
pub(crate) mod quantities;
pub(crate) mod semver;
pub(crate) mod strings;
pub(crate) mod url;

/// The implementation of a function. It gets the name of the function, because many functions share one implementation.
pub(crate) type NativeFunction = for<'a> fn(&'static str, &[CelValue<'a>]) -> Result<CelValue<'a>, EvalError>;

/// Finds the implementation of a declared function.
pub(crate) fn native(function: &str) -> NativeFunction {
    match function {
        "_+_" => operators::add,
        "_-_" => operators::subtract,
        "_*_" => operators::multiply,
        "_/_" => operators::divide,
        "_%_" => operators::modulo,
        "-_" => operators::negate,
        "!_" => operators::not,
        "_<_" | "_<=_" | "_>_" | "_>=_" => operators::compare,
        "@in" => operators::is_in,
        "size" => operators::size,
        "cel.@mapInsert" => operators::insert,
        _ if SEARCHES.contains(&function) => |_, _| Err(EvalError::NO_OVERLOAD),
        "join" => |_, arguments| strings::join(arguments),
        "format" => |_, arguments| format::format(arguments),
        "format.named" => |_, arguments| formats::named(arguments),
        "validate" => |_, arguments| formats::validate(arguments),
        "isGreaterThan" | "isLessThan" | "compareTo" => quantities::compare,
        "sets.contains" | "sets.equivalent" | "sets.intersects" => lists::sets,
        "includes" => |_, arguments| lists::includes(arguments),
        "indexOf" | "lastIndexOf" => |function, arguments| match arguments.first() {
            Some(CelValue::List(_)) => lists::call(function, arguments),
            _ => strings::call(function, arguments),
        },
        _ if function.starts_with("format.") => |function, _| {
            let name = function.trim_start_matches("format.");

            formats::find(name)
                .map(CelValue::Format)
                .ok_or(EvalError::NO_OVERLOAD)
        },
        _ => {
            let group = GROUPS.iter().find(|(names, _)| names.contains(&function));
            group.map_or(strings::call, |(_, native)| *native)
        }
    }
}

/// Functions that share an implementation. All others belong to texts.
const GROUPS: [(&[&str], NativeFunction); 9] = [
    (
        &[
            "type",
            "dyn",
            "int",
            "uint",
            "double",
            "string",
            "bool",
            "bytes",
            "timestamp",
            "duration",
        ],
        conversions::call,
    ),
    (
        &[
            "optional.none",
            "optional.of",
            "optional.ofNonZeroValue",
            "hasValue",
            "value",
        ],
        conversions::optional,
    ),
    (
        &[
            "getFullYear",
            "getMonth",
            "getDate",
            "getDayOfMonth",
            "getDayOfYear",
            "getDayOfWeek",
            "getHours",
            "getMinutes",
            "getSeconds",
            "getMilliseconds",
        ],
        conversions::time,
    ),
    (
        &[
            "quantity",
            "isQuantity",
            "sign",
            "isInteger",
            "asInteger",
            "asApproximateFloat",
            "add",
            "sub",
        ],
        quantities::call,
    ),
    (&["semver", "isSemver", "major", "minor", "patch"], semver::call),
    (
        &[
            "url",
            "isURL",
            "getScheme",
            "getHost",
            "getHostname",
            "getPort",
            "getEscapedPath",
            "getQuery",
        ],
        url::call,
    ),
    (
        &[
            "ip",
            "isIP",
            "ip.isCanonical",
            "family",
            "isUnspecified",
            "isLoopback",
            "isGlobalUnicast",
            "isLinkLocalUnicast",
            "isLinkLocalMulticast",
            "cidr",
            "isCIDR",
            "masked",
            "prefixLength",
            "containsIP",
            "containsCIDR",
        ],
        net::call,
    ),
    (
        &[
            "path",
            "group",
            "serviceAccount",
            "resource",
            "subresource",
            "namespace",
            "name",
            "fieldSelector",
            "labelSelector",
            "check",
            "allowed",
            "reason",
            "error",
            "errored",
        ],
        authorizer::call,
    ),
    (
        &[
            "isSorted",
            "min",
            "max",
            "first",
            "last",
            "reverse",
            "distinct",
            "flatten",
            "slice",
            "sort",
            "@sortByAssociatedKeys",
            "unwrapOpt",
            "optional.unwrap",
            "lists.range",
        ],
        lists::call,
    ),
];

/// The functions whose second argument is a pattern. The evaluation compiles it and calls [`search`].
pub(crate) const SEARCHES: [&str; 3] = ["matches", "find", "findAll"];

/// Compiles a pattern that is only known during the evaluation. Also returns the memory that this took.
pub(crate) fn pattern_of(function: &str, source: &str) -> (Result<Arc<Pattern>, EvalError>, usize) {
    let worded = |error| {
        if function == "matches" {
            error
        } else {
            format!("Illegal regex: {error}")
        }
    };

    let (compiled, bytes) = PatternSyntax::Go.compile_plain(source);

    (
        compiled
            .map(Arc::new)
            .map_err(|error| EvalError::new(worded(pattern::message(&error, source)))),
        bytes,
    )
}

/// `matches`, `find` and `findAll` with a compiled pattern.
pub(crate) fn search<'a>(
    function: &str,
    pattern: &Pattern,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let Some(CelValue::String(text)) = arguments.first() else {
        return Err(EvalError::NO_OVERLOAD);
    };

    if function == "matches" {
        return reading::search(|budget| pattern.matches(text, budget)).map(CelValue::Bool);
    }

    let count = match arguments.get(2) {
        _ if function == "find" => 1,
        Some(CelValue::Int(count)) => usize::try_from(*count).unwrap_or(usize::MAX),
        _ => usize::MAX,
    };

    let mut found = Vec::new();

    let keep = |part| {
        found.push(part);
        found.len() < count && found.len() <= memory::ITEMS_MAX
    };

    reading::search(|budget| pattern.find_each(text, budget, keep))?;
    let mut found = found.into_iter().take(count).map(CelValue::text);

    if function == "find" {
        Ok(found.next().unwrap_or_else(|| CelValue::text("")))
    } else {
        memory::list(found)
    }
}
