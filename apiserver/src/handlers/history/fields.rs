//! Visits the fields of an object, or those in which two versions differ. The cost of a field does not depend on the number of
//! the others, nor on the length of the keys above it. Pure.

use super::items::ListItemIndex;
use json_tree::json;
use schema::fields::{self, FieldSet};
use schema::{Schema, Tree};
use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;
use values::budget;

/// Longest value that a report contains, in bytes of JSON.
pub(super) const VALUE_BYTES_MAX: usize = 1024;

/// Gives the paths their ids. It is random, so that a client cannot choose two paths with the same id.
static IDS: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// One field of two versions. A value is `None` where the field is absent.
pub(super) struct FieldDiff<'a> {
    /// The elements of its path, as in managedFields.
    pub(super) path: &'a [Box<str>],
    /// How messages show the elements, except for the last one.
    pub(super) names: &'a [String],
    /// The hash of the path.
    pub(super) id: u64,
    pub(super) from: Option<&'a Tree>,
    pub(super) to: Option<&'a Tree>,
}

/// Gets each field in order. An error ends the visit.
pub(super) type FieldVisitor<'a, E> = &'a mut dyn FnMut(&FieldDiff<'_>) -> Result<(), E>;

struct FieldWalk<'a, E> {
    path: Vec<Box<str>>,
    names: Vec<String>,
    visit: FieldVisitor<'a, E>,
}

/// Removes the fields that change with every write.
pub(super) fn essence(mut object: Tree) -> Tree {
    for field in ["metadata.managedFields", "metadata.generation"] {
        kinds::tree::remove(&mut object, field);
    }

    object
}

/// Visits the fields in which two versions differ.
pub(super) fn differences<E>(
    schema: &Schema,
    old: &Tree,
    new: &Tree,
    visit: FieldVisitor<'_, E>,
) -> Result<(), E> {
    let fields::FieldComparison {
        removed,
        modified,
        added,
    } = fields::compare(schema, old, new);

    let sets = [removed, modified, added].map(|set| set.to_tree());

    FieldWalk {
        path: Vec::new(),
        names: Vec::new(),
        visit,
    }
    .below(&sets.each_ref(), 0, [Some(old), Some(new)])
}

/// Visits all fields of an object, as if it were new.
pub(super) fn all<E>(schema: &Schema, object: &Tree, visit: FieldVisitor<'_, E>) -> Result<(), E> {
    let set = fields::of(schema, object).to_tree();

    FieldWalk {
        path: Vec::new(),
        names: Vec::new(),
        visit,
    }
    .below(&[&set], 0, [None, Some(object)])
}

impl<E> FieldWalk<'_, E> {
    /// Visits the leaves of the union of sets in the form of `fieldsV1`.
    fn below(&mut self, sets: &[&Tree], id: u64, values: [Option<&Tree>; 2]) -> Result<(), E> {
        let members = sets
            .iter()
            .filter_map(|set| set.as_object())
            .flat_map(|set| set.keys());

        let elements: BTreeSet<&str> = members
            .map(String::as_str)
            .filter(|element| *element != ".")
            .collect();

        if elements.is_empty() {
            let path = &self.path[..];
            let names = &self.names[..];
            let [from, to] = values;

            return if path.is_empty() {
                Ok(())
            } else {
                (self.visit)(&FieldDiff {
                    path,
                    names,
                    id,
                    from,
                    to,
                })
            };
        }

        let depth = self.names.len();
        let mut items = values.map(ListItemIndex::of);
        self.names.extend(self.path.last().map(described));

        for element in elements {
            let found = match element.strip_prefix("f:") {
                Some(name) => values.map(|value| value?.get(name)),
                None => items.each_mut().map(|items| items.find(element)),
            };

            let sets: Vec<&Tree> = sets.iter().filter_map(|set| set.get(element)).collect();
            self.path.push(element.into());
            self.below(&sets, IDS.hash_one((id, element)), found)?;
            self.path.pop();
        }

        self.names.truncate(depth);
        Ok(())
    }
}

#[expect(clippy::borrowed_box, reason = "a set describes a slice of elements")]
fn described(element: &Box<str>) -> String {
    budget::path(FieldSet::describe(std::slice::from_ref(element)))
}

impl FieldDiff<'_> {
    /// `spec.containers[name="web"].image`
    pub(super) fn name(&self) -> String {
        let name = self.names.concat() + &self.path.last().map(described).unwrap_or_default();
        budget::path(name.trim_start_matches('.').to_owned())
    }

    /// A value as a report shows it.
    pub(super) fn shown(&self, value: Option<&Tree>, is_secret: bool) -> Tree {
        let Some(value) = value else { return Tree::Null };

        if self.is_hidden(is_secret) {
            return json!("(hidden)");
        }

        let bytes = value.to_string().len();

        if bytes > VALUE_BYTES_MAX {
            json!(format!("({bytes} bytes)"))
        } else {
            value.clone()
        }
    }

    /// Whether a report may compare the two values line by line. Base64 says nothing to a reader, and kubectl's annotation
    /// repeats the other fields.
    pub(super) fn is_readable(&self, is_secret: bool) -> bool {
        let is_noise = self.path.iter().any(|element| {
            matches!(
                &**element,
                "f:binaryData" | "f:kubectl.kubernetes.io/last-applied-configuration"
            )
        });

        !is_noise && !self.is_hidden(is_secret)
    }

    /// Reports about Secrets are pasted into tickets, so they contain no values of their data, nor of annotations, in which
    /// kubectl repeats the data.
    fn is_hidden(&self, is_secret: bool) -> bool {
        match self.path {
            [first, ..] if &**first == "f:data" => is_secret,
            [_, second, ..] if &**second == "f:annotations" => is_secret,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_of_lists_are_named_by_their_keys() {
        let pod = |image: &str, finalizers: &[&str]| {
            let containers = json!([{"name": "log"}, {"name": "web", "image": image}]);
            json!({"metadata": {"finalizers": finalizers}, "spec": {"containers": containers}})
        };

        let schema = schema::kind("", "v1", "Pod").unwrap();
        let mut found = Vec::new();

        let Ok(()) = differences::<std::convert::Infallible>(
            schema,
            &pod("a", &["x"]),
            &pod("b", &["x", "y"]),
            &mut |one| {
                found.push(format!("{} {} {}", one.name(), json!(one.from), json!(one.to)));
                Ok(())
            },
        );

        assert_eq!(
            found,
            [
                r#"metadata.finalizers[="y"] null "y""#,
                r#"spec.containers[name="web"].image "a" "b""#
            ]
        );
    }
}
