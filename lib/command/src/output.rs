//! Prints the result of a command.

use crate::failure::{Failure, FailureCode};

/// Prints the result of a command to stdout, with control characters as escape sequences of JSON.
///
/// # Errors
/// stdout cannot be written to.
pub fn answer(text: &str) -> Result<(), Failure> {
    use std::io::Write;

    match writeln!(std::io::stdout(), "{}", crate::terminal::lines(text)) {
        // The reader, for example `head`, has all that it wants.
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::new(FailureCode::Other, "cannot write to stdout").why(error))
        }
        _ => Ok(()),
    }
}
