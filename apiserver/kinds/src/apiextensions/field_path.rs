//! Paths of fields in a schema, as selectable fields and validation rules name them: `.spec.a['b']`.

use schema::structural::{AdditionalProperties, StructuralSchema};

use crate::field::FieldPath;

/// Finds the schema of a field. Returns it with the names on the way, or why the path is invalid.
pub(super) fn find<'a>(
    path: &str,
    root: &'a StructuralSchema,
    brackets: bool,
) -> Result<(Vec<String>, &'a StructuralSchema), String> {
    const END: &str = "unexpected end of JSON path";
    let mut names = Vec::new();
    let mut schema = root;
    let mut rest = path;

    while let Some(mark) = rest.chars().next() {
        let name;

        match mark {
            '.' => {
                let end = rest[1..].find(['.', '[', ']']).map_or(rest.len(), |end| end + 1);

                if end == 1 {
                    return Err(if rest.len() == 1 {
                        END
                    } else {
                        "does not refer to a valid field"
                    }
                    .to_owned());
                }

                name = rest[1..end].to_owned();
                rest = &rest[end..];
            }
            '[' if !brackets => return Err("array notation is not allowed".to_owned()),
            '[' => {
                let Some(inner) = rest[1..].strip_prefix('\'') else {
                    let token = rest[1..].split(['.', '[', ']']).next().unwrap_or_default();
                    return Err(format!("expected single quoted string but got {token}"));
                };

                let end = closing(inner).ok_or(END)?;
                name = inner[..end].replace("\\'", "'").replace("\\\\", "\\");

                rest = inner[end + 1..]
                    .strip_prefix(']')
                    .ok_or("expected ] after the name")?;
            }
            other => return Err(format!("expected [ or . but got: {other}")),
        }

        schema = member(schema, &name).ok_or("does not refer to a valid field")?;
        names.push(name);
    }

    if names.is_empty() {
        Err(END.to_owned())
    } else {
        Ok((names, schema))
    }
}

/// The path of a field as errors contain it, below the path of the value: `spec.m[k]`. Returns `None` for an invalid path.
pub(super) fn place(path: &str, root: &StructuralSchema) -> Option<String> {
    let (names, _) = find(path, root, true).ok()?;
    let mut place = String::new();
    let mut schema = root;

    for name in names {
        let above = FieldPath::new(&place);

        place = if schema.properties.is_empty() {
            above.key(&name)
        } else {
            above.child(&name)
        }
        .to_string();

        schema = member(schema, &name)?;
    }

    Some(place)
}

fn member<'a>(schema: &'a StructuralSchema, name: &str) -> Option<&'a StructuralSchema> {
    if !schema.properties.is_empty() {
        return schema.property(name);
    }

    match &schema.additional {
        AdditionalProperties::Schema(schema) => Some(schema),
        _ => None,
    }
}

/// The end of a text in single quotes.
fn closing(text: &str) -> Option<usize> {
    let mut escaped = false;

    text.char_indices().find_map(|(at, next)| {
        let ends = next == '\'' && !escaped;
        escaped = next == '\\' && !escaped;
        ends.then_some(at)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn paths_lead_to_fields() {
        let schema = StructuralSchema::read(&json!({"type": "object", "properties": {
            "a": {"type": "string"}, "x.y": {"type": "integer"}, "m": {"type": "object", "additionalProperties": {"type": "boolean"}}}}));

        let check = |path: &str, wanted: Result<&[&str], &str>| match (find(path, &schema, true), wanted) {
            (Ok((names, _)), Ok(wanted)) => assert_eq!(names, wanted, "{path}"),
            (Err(error), Err(wanted)) => assert_eq!(error, wanted, "{path}"),
            (found, _) => panic!("{path}: {:?}", found.map(|(names, _)| names)),
        };

        check(".a", Ok(&["a"]));
        check("['x.y']", Ok(&["x.y"]));
        check(".m['k']", Ok(&["m", "k"]));
        check("a", Err("expected [ or . but got: a"));
        check(".b", Err("does not refer to a valid field"));
        check(".m[0]", Err("expected single quoted string but got 0"));
        check("", Err("unexpected end of JSON path"));
        assert_eq!(place("['x.y']", &schema).as_deref(), Some("x.y"));
        assert_eq!(place(".m['k']", &schema).as_deref(), Some("m[k]"));
        assert_eq!(place(".b", &schema), None);
    }
}
