//! The paragraph in the description of a field that explains the values of its enumeration.
//!
//! Upstream takes the texts from the comments of Go constants, which no dependency of this crate contains. Those in `enums.tsv` are
//! our own. Its columns are the Go type, the value and the text.
//!
//! Upstream: `k8s.io/kube-openapi/pkg/generators`.

use k8s::tables;

use crate::Tree;

const MEANINGS: &str = include_str!("enums.tsv");

/// Returns the last paragraph in the description of a field, which is empty unless the field has an enumeration.
pub(super) fn possible_values(definition: &str, field: &str, values: Option<&Tree>) -> String {
    let Some(values) = values.and_then(Tree::as_array) else {
        return String::new();
    };

    let lines = values
        .iter()
        .map(|value| match meaning(definition, field, value) {
            Some(text) => format!("\n - `{value}` {text}"),
            None => format!("\n - `{value}`"),
        });

    std::iter::once("\n\nPossible enum values:".to_owned())
        .chain(lines)
        .collect()
}

fn meaning(definition: &str, field: &str, value: &Tree) -> Option<&'static str> {
    let (_, go_type) = tables::go_type(definition, field)?.rsplit_once('.')?;
    let key = format!("{go_type}\t{}\t", value.as_str()?);
    MEANINGS.lines().find_map(|line| line.strip_prefix(&key))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use k8s::tables::ApiRelease;

    use super::super::components::closure;
    use super::*;

    /// The names of signals explain themselves, and upstream has no texts for them either.
    #[test]
    fn every_value_has_a_meaning_and_every_meaning_is_used() {
        let names = tables::definition_names().map(str::to_owned).collect();
        let mut used = BTreeSet::new();

        for (definition, schema) in &closure(ApiRelease::Preview, names) {
            let properties = schema["properties"].as_object().into_iter().flatten();

            for (field, property) in properties.filter(|(field, _)| *field != "stopSignal") {
                for value in property["enum"].as_array().into_iter().flatten() {
                    let text = meaning(definition, field, value);
                    used.insert(text.unwrap_or_else(|| panic!("{definition} {field} {value}")));
                }
            }
        }

        for line in MEANINGS.lines() {
            assert!(
                line.rsplit('\t').next().is_some_and(|text| used.contains(text)),
                "{line}"
            );
        }
    }
}
