//! Finds what an object of the Gateway API asks for and Kontiki does not know. A later release of the API can add a field that
//! protects a backend, so no field is skipped.

use json_tree::Value;

use super::plan::PlanProblem;

pub fn unsupported(what: impl std::fmt::Display) -> PlanProblem {
    (
        "UnsupportedValue",
        format!("not supported: {:.500}", what.to_string()),
    )
}

/// Checks that a value is absent, or an object with only these fields.
pub fn check_known(given: &Value, known: &[&str]) -> Result<(), PlanProblem> {
    let fields = match given {
        Value::Null => return Ok(()),
        Value::Object(fields) => fields,
        other => return Err(unsupported(format_args!("the value {other}"))),
    };

    for (name, value) in fields.iter() {
        if !value.is_null() && !known.contains(&&name[..]) {
            return Err(unsupported(format_args!("the field {name}")));
        }
    }

    Ok(())
}
