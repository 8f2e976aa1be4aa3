//! The reasons why a feature gate cannot have a value.

use std::fmt;

use super::table::GATES;

/// A refused value of a feature gate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GateError {
    /// Neither the served nor the next release has a gate with this name.
    Unknown(String),
    /// The gate cannot be changed.
    Fixed {
        /// The name of the gate.
        name: String,
        /// The value that it always has.
        value: bool,
    },
}

impl fmt::Display for GateError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown(name) => write!(out, "the gate {name} is unknown")?,
            Self::Fixed { name, value } => write!(out, "the gate {name} is always {value}")?,
        }

        let names: Vec<_> = GATES.iter().map(|gate| gate.name).collect();
        write!(out, "; only these can be changed: {}", names.join(", "))
    }
}

impl std::error::Error for GateError {}
