//! The dictionary for libFuzzer: field names and values of all kinds, which random mutations would not find.

use std::collections::BTreeSet;

use schema::{Schema, SchemaShape};

use crate::{grow, mutate};

/// The longest word that libFuzzer accepts.
const LENGTH_MAX: usize = 60;

/// The depth of all fields that do not contain themselves.
const DEPTH_MAX: usize = 14;

/// The dictionary with one word per line, each byte in hexadecimal.
pub fn dictionary() -> String {
    let mut words = BTreeSet::new();
    let mut seen = BTreeSet::new();

    for strategy in kinds::all() {
        let resource = strategy.resource();
        words.insert(format!("{} {}\n", resource.api_version(), resource.kind));

        if let Some(schema) = schema::kind(&resource.group, &resource.version, &resource.kind) {
            collect(schema, 0, &mut seen, &mut words);
        }
    }

    words.extend(mutate::words().map(str::to_owned));
    words.extend(grow::texts().map(|text| format!("\"{text}\"")));

    let escaped = |word: &String| {
        word.bytes()
            .map(|byte| format!("\\x{byte:02x}"))
            .collect::<String>()
    };

    let words = words.iter().filter(|word| (1..=LENGTH_MAX).contains(&word.len()));
    words.map(|word| format!("\"{}\"\n", escaped(word))).collect()
}

/// Adds the field names of a schema, each in the form of a JSON field.
fn collect(schema: &Schema, depth: usize, seen: &mut BTreeSet<String>, words: &mut BTreeSet<String>) {
    if depth > DEPTH_MAX {
        return;
    }

    match &schema.shape {
        SchemaShape::Struct(inner) if seen.insert(schema.name.to_string()) => {
            for field in &inner.fields {
                words.insert(format!("\"{}\":", field.name));
                collect(&field.child, depth + 1, seen, words);
            }
        }
        SchemaShape::List(list) => collect(&list.item, depth + 1, seen, words),
        SchemaShape::Map(map) => collect(&map.value, depth + 1, seen, words),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn contains_the_fields_of_pods() {
        let hex: String = "\"terminationGracePeriodSeconds\":"
            .bytes()
            .map(|byte| format!("\\x{byte:02x}"))
            .collect();

        assert!(
            super::dictionary()
                .lines()
                .any(|line| line == format!("\"{hex}\""))
        );
    }
}
