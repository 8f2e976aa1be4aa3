//! Compiles the patterns of expressions, with the errors of Go.

use std::sync::Arc;

use values::patterns::{Pattern, PatternError, PatternSyntax};

/// Compiles a pattern as Go understands it, or returns Go's error.
pub(crate) fn compile(source: &str) -> Result<Arc<Pattern>, String> {
    PatternSyntax::Go
        .compile(source)
        .map_err(|error| message(&error, source))
}

/// The text that Go has for an error.
pub(crate) fn message(error: &PatternError, source: &str) -> String {
    match error {
        PatternError::Exhausted(exhausted) => exhausted.to_string(),
        PatternError::Syntax(why) => format!("error parsing regexp: {why}"),
        PatternError::TooLarge => format!("error parsing regexp: expression too large: `{source}`"),
    }
}
