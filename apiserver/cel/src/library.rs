//! The functions that expressions call.
//!
//! Upstream: `k8s.io/apiserver/pkg/cel/library`, `github.com/google/cel-go/common/stdlib`, `github.com/google/cel-go/ext`.

use std::sync::Arc;

use values::patterns::Pattern;

use crate::error::Error;
use crate::value::Value;
use crate::{memory, pattern};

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
pub(crate) type Native = for<'a> fn(&'static str, &[Value<'a>]) -> Result<Value<'a>, Error>;

/// Finds the implementation of a declared function.
pub(crate) fn native(function: &str) -> Native {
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
        _ if SEARCHES.contains(&function) => |_, _| Err(Error::NO_OVERLOAD),
        "join" => |_, arguments| strings::join(arguments),
        "format" => |_, arguments| format::format(arguments),
        "format.named" => |_, arguments| formats::named(arguments),
        "validate" => |_, arguments| formats::validate(arguments),
        "isGreaterThan" | "isLessThan" | "compareTo" => quantities::compare,
        "sets.contains" | "sets.equivalent" | "sets.intersects" => lists::sets,
        "indexOf" | "lastIndexOf" => |function, arguments| match arguments.first() {
            Some(Value::List(_)) => lists::call(function, arguments),
            _ => strings::call(function, arguments),
        },
        _ if function.starts_with("format.") => |function, _| {
            let name = function.trim_start_matches("format.");
            formats::find(name).map(Value::Format).ok_or(Error::NO_OVERLOAD)
        },
        _ => {
            let group = GROUPS.iter().find(|(names, _)| names.contains(&function));
            group.map_or(strings::call, |(_, native)| *native)
        }
    }
}

/// Functions that share an implementation. All others belong to texts.
const GROUPS: [(&[&str], Native); 9] = [
    (
        &["type", "dyn", "int", "uint", "double", "string", "bool", "bytes", "timestamp", "duration"],
        conversions::call,
    ),
    (
        &["optional.none", "optional.of", "optional.ofNonZeroValue", "hasValue", "value"],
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
        &["quantity", "isQuantity", "sign", "isInteger", "asInteger", "asApproximateFloat", "add", "sub"],
        quantities::call,
    ),
    (&["semver", "isSemver", "major", "minor", "patch"], semver::call),
    (
        &["url", "isURL", "getScheme", "getHost", "getHostname", "getPort", "getEscapedPath", "getQuery"],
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

/// Compiles a pattern that is only known during the evaluation.
pub(crate) fn pattern_of(function: &str, source: &str) -> Result<Arc<Pattern>, Error> {
    let worded = |error| if function == "matches" { error } else { format!("Illegal regex: {error}") };
    pattern::compile(source).map_err(|error| Error::new(worded(error)))
}

/// `matches`, `find` and `findAll` with a compiled pattern.
pub(crate) fn search<'a>(
    function: &str,
    pattern: &Pattern,
    arguments: &[Value<'a>],
) -> Result<Value<'a>, Error> {
    let Some(Value::String(text)) = arguments.first() else { return Err(Error::NO_OVERLOAD) };
    Ok(match function {
        "matches" => Value::Bool(pattern.is_match(text)),
        "find" => Value::text(pattern.find(text).map_or("", |found| found.as_str())),
        _ => {
            let count = match arguments.get(2) {
                Some(Value::Int(count)) => usize::try_from(*count).unwrap_or(usize::MAX),
                _ => usize::MAX,
            };
            let found = pattern.find_iter(text).take(count).map(|found| Value::text(found.as_str()));
            memory::list(found)?
        }
    })
}
