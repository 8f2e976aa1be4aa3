//! Splits manifests into documents and tells whether their API versions are served, for clients that send them.

use kinds::resource::catalogue;
use schema::Tree;
use schema::decode::{YamlNumbers, yaml_file};

/// Whether this version serves a resource in an API version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionSupport {
    /// It is served, or its group is not built in.
    Served,
    /// It is served with a warning.
    Deprecated,
    /// Its group is built in, but this version of it is not served.
    Removed,
}

/// Whether a built-in group version exists, also behind a gate; with `plural`, whether it has that resource.
pub fn has_resource(group: &str, version: &str, plural: Option<&str>) -> bool {
    let mut all = kinds::resource::catalogue().iter();

    all.any(|one| {
        one.group == group && one.version == version && plural.is_none_or(|name| one.plural == name)
    })
}

/// Says whether this version serves a resource, given by its plural, in a version such as `apps/v1`.
pub fn support(api_version: &str, plural: &str) -> VersionSupport {
    let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));

    let is_it = |known: &kinds::ResourceDescriptor| {
        known.group == group && known.version == version && known.plural == plural
    };

    match kinds::all().iter().find(|strategy| is_it(strategy.resource())) {
        Some(strategy) if strategy.deprecation().is_some() => VersionSupport::Deprecated,
        None if catalogue().iter().any(|known| known.group == group) => VersionSupport::Removed,
        _ => VersionSupport::Served,
    }
}

/// Parses the objects of a file with documents of YAML or JSON. The items of a `List` count as objects.
///
/// # Errors
/// The line at which an invalid document begins, and what is wrong with it.
pub fn documents(text: &str) -> Result<Vec<Tree>, String> {
    let mut texts = vec![(1, String::new())];

    for (line, number) in text.lines().zip(1..) {
        let rest = line
            .strip_prefix("---")
            .filter(|rest| rest.is_empty() || rest.starts_with([' ', '\t']));

        if rest.is_some() {
            texts.push((number, String::new()));
        }

        texts.last_mut().expect("never empty").1 += &format!("{}\n", rest.unwrap_or(line));
    }

    let mut objects = Vec::new();

    for (line, text) in texts {
        let invalid = |why: String| format!("the document from line {line} on: {why}");

        match yaml_file(&text, YamlNumbers::Resolved).map_err(|error| invalid(error.to_string()))? {
            Tree::Null => {}
            list if kinds::tree::str_at(&list, "kind").ends_with("List") && list["items"].is_array() => {
                objects.extend_from_slice(kinds::tree::list_at(&list, "items"));
            }
            object @ Tree::Object(_) => objects.push(object),
            _ => return Err(invalid("it is not an object".to_owned())),
        }
    }

    Ok(objects)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_documents_and_lists() {
        let text = "# head\r\n---\r\na: |\r\n  ---\r\n--- # next\r\n{kind: List, items: [{b: 1}, {c: 2}]}\r\n---\r\n";

        assert_eq!(
            json_tree::json!(documents(text).unwrap()).to_string(),
            r#"[{"a":"---\n"},{"b":1},{"c":2}]"#
        );

        assert_eq!(
            documents("a: 1\n---\n- b").unwrap_err(),
            "the document from line 2 on: it is not an object"
        );
    }

    #[test]
    fn versions_are_served_deprecated_or_removed() {
        assert_eq!(support("apps/v1", "deployments"), VersionSupport::Served);
        assert_eq!(support("v1", "endpoints"), VersionSupport::Deprecated);
        assert_eq!(support("batch/v1beta1", "cronjobs"), VersionSupport::Removed);
        assert_eq!(support("example.com/v1", "widgets"), VersionSupport::Served);
    }
}
