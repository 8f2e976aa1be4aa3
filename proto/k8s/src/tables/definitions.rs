//! Definitions by their OpenAPI name (`io.k8s.api.core.v1.Pod`), with fields, types, defaults and extensions.

use std::collections::HashMap;
use std::sync::OnceLock;

use super::text::block;

static FIELDS: &str = include_str!("../../tables/openapi-fields.tsv");
static GO_TYPES: &str = include_str!("../../tables/go-types.tsv");
static PREVIEW_FIELDS: &str = include_str!("../../tables/preview/openapi-fields.tsv");
static PREVIEW_GO_TYPES: &str = include_str!("../../tables/preview/go-types.tsv");

/// A row of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldRow {
    /// The name of the field in JSON. `-` is the definition itself.
    pub name: &'static str,
    /// The type: `string`, `integer:int32`, `[]T`, `map:T`, or the name of another definition.
    pub ty: &'static str,
    /// Whether the published schema requires the field.
    pub required: bool,
    /// The static default in JSON, or a string without quotes. Empty if there is none.
    pub default: &'static str,
    /// The enum and the extensions without the prefix `x-kubernetes-`, as a JSON object. May be empty.
    pub extensions: &'static str,
}

/// Returns the rows of a definition, starting with that of the definition itself. There are none for an unknown
/// definition.
pub fn definition(name: &str) -> impl Iterator<Item = FieldRow> + use<> {
    block(FIELDS, name).lines().map(field_row)
}

/// Returns the rows that the next release adds to a definition, which are all rows of a new one.
pub fn preview_definition(name: &str) -> impl Iterator<Item = FieldRow> + use<> {
    block(PREVIEW_FIELDS, name).lines().map(field_row)
}

fn field_row(line: &'static str) -> FieldRow {
    let mut columns = line.split('\t').skip(1);
    let mut next = || columns.next().unwrap_or("");

    FieldRow {
        name: next(),
        ty: next(),
        required: next() == "required",
        default: next(),
        extensions: next(),
    }
}

/// Returns the name of a definition as a static string, or `None` if there is no such definition.
pub fn static_name(name: &str) -> Option<&'static str> {
    let block = block(FIELDS, name);
    block.split_once('\t').map(|(name, _)| name)
}

/// Like [`static_name`], for a definition that the next release adds or extends.
pub(super) fn preview_name(name: &str) -> Option<&'static str> {
    let block = block(PREVIEW_FIELDS, name);
    block.split_once('\t').map(|(name, _)| name)
}

/// Returns the names of all definitions in ascending order.
pub fn definition_names() -> impl Iterator<Item = &'static str> {
    FIELDS.lines().skip(1).filter_map(|line| {
        let (name, rest) = line.split_once('\t')?;
        rest.starts_with("-\t").then_some(name)
    })
}

/// Returns the name of the definition for a group, version and kind.
pub fn definition_of_kind(group: &str, version: &str, kind: &str) -> Option<&'static str> {
    static KINDS: OnceLock<HashMap<&'static str, &'static str>> = OnceLock::new();

    let kinds = KINDS.get_or_init(|| {
        let mut kinds = HashMap::new();

        for line in FIELDS.lines() {
            let Some((name, rest)) = line.split_once("\t-\t") else {
                continue;
            };

            let Some((_, list)) = rest.split_once("\"gvk\":[") else {
                continue;
            };

            let Some((list, _)) = list.split_once(']') else {
                continue;
            };

            for gvk in list.split(',') {
                kinds.entry(gvk.trim_matches('"')).or_insert(name);
            }
        }

        kinds
    });

    // DeleteOptions exist in every group and version, but have only one row in the table.
    let (group, version) = if kind == "DeleteOptions" {
        ("", "v1")
    } else {
        (group, version)
    };

    kinds.get(format!("{group}/{version}/{kind}").as_str()).copied()
}

/// Returns the Go type of a field as decoding errors print it, if it cannot be derived from the type column.
pub fn go_type(definition: &str, field: &str) -> Option<&'static str> {
    let added = block(PREVIEW_GO_TYPES, definition).lines();

    block(GO_TYPES, definition).lines().chain(added).find_map(|line| {
        let mut columns = line.split('\t').skip(1);
        (columns.next()? == field).then(|| columns.next()).flatten()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_definition_is_found_by_its_name() {
        let mut count = 0;

        for name in definition_names() {
            assert_eq!(definition(name).next().map(|row| row.name), Some("-"), "{name}");
            count += 1;
        }

        assert_eq!(count, 633);
    }

    #[test]
    fn definitions_are_found_by_kind() {
        assert_eq!(
            definition_of_kind("", "v1", "Pod"),
            Some("io.k8s.api.core.v1.Pod")
        );

        assert_eq!(
            definition_of_kind("apps", "v1", "Deployment"),
            Some("io.k8s.api.apps.v1.Deployment")
        );

        assert_eq!(
            definition_of_kind("apps", "v1", "DeleteOptions"),
            Some("io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions")
        );

        assert_eq!(definition_of_kind("apps", "v2", "Deployment"), None);
    }

    #[test]
    fn go_types_include_named_strings() {
        assert_eq!(
            go_type("io.k8s.api.core.v1.ServicePort", "protocol"),
            Some("v1.Protocol")
        );

        assert_eq!(go_type("io.k8s.api.core.v1.ServicePort", "name"), None);
        let disruption_mode = go_type("io.k8s.api.scheduling.v1alpha2.PodGroupSpec", "disruptionMode");
        assert_eq!(disruption_mode, Some("v1alpha2.DisruptionMode"));
    }
}
