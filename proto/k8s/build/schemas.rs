//! Reads the descriptions from the implementations of `JsonSchema` in the generated source of k8s-openapi.
//!
//! The doc comments have the same texts, but changed for Markdown. The generator indents regularly, so the depth of a line
//! says what it describes: the definition, one of its fields, or a part of a field.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::Path;

/// The descriptions of one definition by field. That of the definition itself has the field `-`.
pub type Descriptions = BTreeMap<String, String>;

const DEFINITION_DEPTH: usize = 12;
const FIELD_NAME_DEPTH: usize = 16;
const FIELD_DEPTH: usize = 20;

/// Returns the descriptions of each definition in the files below a folder.
pub fn read(folder: &Path) -> Result<BTreeMap<String, Descriptions>, Box<dyn Error>> {
    let mut schemas = BTreeMap::new();

    for entry in fs::read_dir(folder).map_err(|error| format!("cannot read {}: {error}", folder.display()))? {
        let path = entry?.path();

        if path.is_dir() {
            schemas.extend(read(&path)?);
        } else if let Some((_, schema)) = fs::read_to_string(&path)?.split_once("fn schema_name()") {
            schemas.extend([parse(schema).map_err(|error| format!("{}: {error}", path.display()))?]);
        }
    }

    Ok(schemas)
}

/// Parses the text after `fn schema_name()`, whose first string is the name of the definition.
fn parse(schema: &str) -> Result<(String, Descriptions), Box<dyn Error>> {
    let name = first_string(schema)?;
    let mut descriptions = Descriptions::new();
    let mut field = String::new();

    for line in schema.lines() {
        let depth = line.len() - line.trim_start().len();

        match (depth, line.split_once("\"description\"")) {
            (FIELD_NAME_DEPTH, _) if line.trim_start().starts_with('"') => field = first_string(line)?,
            (DEFINITION_DEPTH, Some((_, rest))) => {
                descriptions.extend([("-".to_owned(), first_string(rest)?)])
            }
            (FIELD_DEPTH, Some((_, rest))) => descriptions.extend([(field.clone(), first_string(rest)?)]),
            _ => {}
        }
    }

    Ok((name, descriptions))
}

/// The value of the first string literal in a text. The literals use only escapes that JSON has too.
fn first_string(text: &str) -> Result<String, Box<dyn Error>> {
    let literal = &text[text.find('"').ok_or("a string is missing")?..];

    Ok(serde_json::Deserializer::from_str(literal)
        .into_iter()
        .next()
        .ok_or("a string is missing")??)
}
