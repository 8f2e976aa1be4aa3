//! Functions of semantic versions.

use std::sync::Arc;

use crate::error::Error;
use crate::value::{Semver, Value};

/// Calls a function of versions.
pub(crate) fn call<'a>(function: &'static str, arguments: &[Value<'a>]) -> Result<Value<'a>, Error> {
    let parse = |text: &str, tolerant: bool| {
        if tolerant { Semver::parse_tolerant(text) } else { Semver::parse(text) }
    };
    Ok(match (function, arguments) {
        ("semver" | "isSemver", [Value::String(text), rest @ ..]) => {
            let version = parse(text, matches!(rest, [Value::Bool(true)]));
            if function == "isSemver" {
                return Ok(Value::Bool(version.is_ok()));
            }
            Value::Semver(Arc::new(version.map_err(Error::new)?))
        }
        ("major", [Value::Semver(version)]) => Value::Int(version.numbers[0] as i64),
        ("minor", [Value::Semver(version)]) => Value::Int(version.numbers[1] as i64),
        ("patch", [Value::Semver(version)]) => Value::Int(version.numbers[2] as i64),
        _ => return Err(Error::NO_OVERLOAD),
    })
}
