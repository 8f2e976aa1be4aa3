//! Checks of single CEL expressions.

use cel_k8s::{CelEnvironment, CelType, CompileError, Program};

use crate::field::{self, FieldError, FieldPath};

/// Compiles an expression. `shown` is the text that errors contain.
pub(super) fn compile(
    environment: &CelEnvironment,
    source: &str,
    shown: &str,
    path: &FieldPath,
) -> Result<Program, FieldError> {
    environment.compile(source).map_err(|error| match error {
        CompileError::Invalid(_) => field::invalid(path, shown, error.to_string()),
        CompileError::Constant(_) => field::internal(path, error.to_string()),
    })
}

/// Checks that an expression compiles and returns one of these types.
pub(super) fn check(
    environment: &CelEnvironment,
    source: &str,
    shown: &str,
    types: &[CelType],
    path: &FieldPath,
) -> Option<FieldError> {
    let program = match compile(environment, source, shown, path) {
        Ok(program) => program,
        Err(error) => return Some(error),
    };

    let found = program.result_type();

    if types.contains(found) {
        return None;
    }

    let text = match types {
        [wanted] => format!("must evaluate to {wanted} but got {found}"),
        _ => {
            let wanted: Vec<String> = types.iter().map(CelType::to_string).collect();
            format!("must evaluate to one of [{}] but got {found}", wanted.join(" "))
        }
    };

    Some(field::invalid(path, shown, text))
}
