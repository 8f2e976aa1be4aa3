//! Upstream's descriptions of definitions and fields. The build script collects them in compressed form. They are
//! unpacked only while they are in use, because only OpenAPI documents need them, which are created once.

use std::io::Read as _;

use flate2::read::GzDecoder;

use super::text::block;

static PACKED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptions.tsv.gz"));

/// All objects have these two fields. Lists take their descriptions from this definition.
const EVERY_OBJECT: (&[&str], &str) = (
    &["apiVersion", "kind"],
    "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions",
);

/// k8s-openapi has no schema for lists. This definition has the same metadata.
const LIST_METADATA: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";

/// The unpacked descriptions.
pub struct Descriptions {
    table: String,
}

impl Descriptions {
    /// Unpacks the descriptions. This takes a few milliseconds, and less than 1 MiB of memory until the value is
    /// dropped.
    pub fn unpack() -> Self {
        let mut table = String::new();

        GzDecoder::new(PACKED)
            .read_to_string(&mut table)
            .expect("the build script packed a text");

        Self { table }
    }

    /// Returns the description of a field. `-` is the definition itself.
    pub fn of(&self, definition: &str, field: &str) -> Option<String> {
        let (common, owner) = EVERY_OBJECT;
        let of_object = || self.row(common.contains(&field).then_some(owner)?, field);

        let of_list = || match field {
            _ if !definition.ends_with("List") => None,
            "-" => Some("A list of objects of one kind.".to_owned()),
            "items" => Some("List of objects.".to_owned()),
            "metadata" => self.row(LIST_METADATA, field),
            _ => None,
        };

        self.row(definition, field).or_else(of_object).or_else(of_list)
    }

    fn row(&self, definition: &str, field: &str) -> Option<String> {
        let row = block(&self.table, &format!("{definition}\t{field}"));
        row.split('\t').nth(2).map(unescaped)
    }
}

fn unescaped(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut characters = text.chars();

    while let Some(character) = characters.next() {
        plain.push(match character {
            '\\' => match characters.next() {
                Some('n') => '\n',
                Some('t') => '\t',
                other => other.unwrap_or('\\'),
            },
            other => other,
        });
    }

    plain
}

#[cfg(test)]
mod tests {
    use super::super::{definition, definition_names};
    use super::*;

    fn check(definition: &str, field: &str, starts: &str) {
        let text = Descriptions::unpack().of(definition, field).unwrap_or_default();
        assert!(text.starts_with(starts), "{definition} {field}: {text}");
    }

    #[test]
    fn fields_are_found_by_their_json_name() {
        check(
            "io.k8s.api.core.v1.PodSpec",
            "-",
            "PodSpec is a description of a pod.",
        );

        check(
            "io.k8s.api.core.v1.PodSpec",
            "dnsPolicy",
            "Set DNS policy for the pod.",
        );

        check(
            "io.k8s.apimachinery.pkg.util.intstr.IntOrString",
            "-",
            "IntOrString is a type",
        );

        check(
            "io.k8s.api.core.v1.Pod",
            "kind",
            "Kind is a string value representing the REST resource",
        );

        check(
            "io.k8s.api.core.v1.ObjectReference",
            "kind",
            "Kind of the referent.",
        );

        check("io.k8s.api.core.v1.PodList", "items", "List of objects.");
    }

    #[test]
    fn the_formatting_of_upstream_is_preserved() {
        let descriptions = Descriptions::unpack();

        let condition = descriptions.of(
            "io.k8s.apimachinery.pkg.apis.meta.v1.Condition",
            "observedGeneration",
        );

        assert!(condition.is_some_and(|text| text.contains(".status.conditions[x].observedGeneration")));

        let subset = descriptions
            .of("io.k8s.api.core.v1.EndpointSubset", "-")
            .unwrap_or_default();

        assert!(subset.contains("\n\n\t{\n\t  Addresses: [{\"ip\""), "{subset}");
    }

    #[test]
    fn all_fields_with_a_description_are_included() {
        let descriptions = Descriptions::unpack();
        let fields = definition_names().flat_map(|name| definition(name).map(move |row| (name, row.name)));

        let (described, undescribed): (Vec<_>, Vec<_>) =
            fields.partition(|(name, field)| descriptions.of(name, field).is_some());

        assert!(undescribed.len() * 50 < described.len(), "{undescribed:?}");
    }
}
