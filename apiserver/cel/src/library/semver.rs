//! Functions of semantic versions.

use std::sync::Arc;

use crate::error::EvalError;
use crate::value::{CelValue, Semver};

/// Calls a function of versions.
pub(crate) fn call<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let parse = |text: &str, tolerant: bool| {
        if tolerant {
            Semver::parse_tolerant(text)
        } else {
            Semver::parse(text)
        }
    };

    Ok(match (function, arguments) {
        ("semver" | "isSemver", [CelValue::String(text), rest @ ..]) => {
            let version = parse(text, matches!(rest, [CelValue::Bool(true)]));

            if function == "isSemver" {
                return Ok(CelValue::Bool(version.is_ok()));
            }

            CelValue::Semver(Arc::new(version.map_err(EvalError::new)?))
        }
        ("major", [CelValue::Semver(version)]) => CelValue::Int(version.numbers[0] as i64),
        ("minor", [CelValue::Semver(version)]) => CelValue::Int(version.numbers[1] as i64),
        ("patch", [CelValue::Semver(version)]) => CelValue::Int(version.numbers[2] as i64),
        _ => return Err(EvalError::NO_OVERLOAD),
    })
}
