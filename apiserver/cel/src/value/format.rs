//! Named formats as values. The library has the list of formats.

/// A format that texts can have.
#[derive(Debug)]
pub struct NamedFormat {
    /// The name in expressions.
    pub name: &'static str,
    /// The name that upstream's values have.
    pub title: &'static str,
    /// The length of the regular expression that costs are calculated with.
    pub(crate) pattern_length: u64,
    /// Returns the violations of a text.
    pub(crate) validate: fn(&str) -> Vec<String>,
}
