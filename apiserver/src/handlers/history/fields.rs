//! The fields in which two versions of an object differ, and the writers that conflict on one. Pure.

use json_tree::json;
use schema::fields::{self, Set};
use schema::{Schema, Tree};
use std::collections::BTreeMap;

/// Longest value that a report contains, in bytes of JSON.
const VALUE_BYTES_MAX: usize = 1024;
/// A field is contested after its value has been taken back this often.
const REVERTS_MIN: usize = 2;

/// The elements of the path of a field, as in managedFields.
pub(super) type Path = Vec<Box<str>>;

/// One field of two versions. A value is `None` where the field is absent.
#[derive(Debug, PartialEq)]
pub(super) struct Difference {
    pub(super) path: Path,
    pub(super) from: Option<Tree>,
    pub(super) to: Option<Tree>,
}

/// Removes the fields that change with every write.
pub(super) fn essence(mut object: Tree) -> Tree {
    for field in ["metadata.managedFields", "metadata.generation"] {
        kinds::tree::remove(&mut object, field);
    }
    object
}

pub(super) fn differences(schema: &Schema, old: &Tree, new: &Tree) -> Vec<Difference> {
    let fields::Comparison { removed, modified, added } = fields::compare(schema, old, new);
    let paths = removed.union(&modified).union(&added).leaves().paths();
    let difference =
        |path: Path| Difference { from: find(old, &path).cloned(), to: find(new, &path).cloned(), path };
    paths.into_iter().map(difference).collect()
}

pub(super) fn find<'a>(tree: &'a Tree, path: &[Box<str>]) -> Option<&'a Tree> {
    path.iter().try_fold(tree, |tree, element| match element.split_once(':')? {
        ("f", name) => tree.get(name),
        ("i", index) => tree.get(index.parse::<usize>().ok()?),
        (form, text) => {
            let wanted: Tree = serde_json::from_str(text).ok()?;
            // A key that has its default may be absent.
            let has_keys = |item: &Tree| {
                let mut keys = wanted.as_object().into_iter().flatten();
                keys.all(|(key, value)| item.get(key).is_none_or(|own| own == value))
            };
            tree.as_array()?.iter().find(|item| if form == "v" { **item == wanted } else { has_keys(item) })
        }
    })
}

/// `spec.containers[name="web"].image`
pub(super) fn name(path: &[Box<str>]) -> String {
    Set::describe(path).trim_start_matches('.').to_owned()
}

/// A value as a report shows it. Reports about Secrets are pasted into tickets, so they contain no values of their data, nor of
/// annotations, in which kubectl repeats the data.
pub(super) fn shown(value: Option<&Tree>, path: &[Box<str>], is_secret: bool) -> Tree {
    let Some(value) = value else { return Tree::Null };
    let bytes = value.to_string().len();
    match path {
        [first, ..] if is_secret && &**first == "f:data" => json!("(hidden)"),
        [_, second, ..] if is_secret && &**second == "f:annotations" => json!("(hidden)"),
        _ if bytes > VALUE_BYTES_MAX => json!(format!("({bytes} bytes)")),
        _ => value.clone(),
    }
}

/// The writes of one field.
#[derive(Default)]
pub(super) struct FieldWrites {
    /// The writer of the next newer change, and the value that it wrote.
    newer: Option<(String, Option<Tree>)>,
    reverts: usize,
    changes: BTreeMap<String, usize>,
}

impl FieldWrites {
    /// Adds the next older change.
    pub(super) fn add(&mut self, writer: &str, difference: &Difference) {
        let is_reverted =
            |(other, value): &(String, Option<Tree>)| other != writer && *value == difference.from;
        self.reverts += usize::from(self.newer.as_ref().is_some_and(is_reverted));
        self.newer = Some((writer.to_owned(), difference.to.clone()));
        *self.changes.entry(writer.to_owned()).or_default() += 1;
    }

    /// The number of changes of each writer, if they take back each other's changes.
    pub(super) fn writers(&self) -> Option<&BTreeMap<String, usize>> {
        (self.reverts >= REVERTS_MIN).then_some(&self.changes)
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
        let found =
            differences(schema::kind("", "v1", "Pod").unwrap(), &pod("a", &["x"]), &pod("b", &["x", "y"]));
        let found: Vec<String> = found
            .iter()
            .map(|one| format!("{} {} {}", name(&one.path), json!(one.from), json!(one.to)))
            .collect();
        assert_eq!(
            found,
            [r#"metadata.finalizers[="y"] null "y""#, r#"spec.containers[name="web"].image "a" "b""#]
        );
    }

    /// Each word is a writer and the value that it sets, oldest first.
    #[test]
    fn writers_conflict_when_they_take_back_each_other() {
        for (writes, is_contested) in [
            ("a1 b2 a1 b2", true),
            ("a3 b4 a3 b6 a3", true),
            ("a1 b2 a1", false),
            ("a1 a2 a1 a2", false),
            ("a1 b2 a3 b4", false),
        ] {
            let (words, mut contest) = (writes.split(' ').collect::<Vec<_>>(), FieldWrites::default());
            for (at, word) in words.iter().enumerate().rev() {
                let (from, to) = (at.checked_sub(1).map(|at| json!(words[at][1..])), Some(json!(word[1..])));
                contest.add(&word[..1], &Difference { path: Vec::new(), from, to });
            }
            assert_eq!(contest.writers().is_some(), is_contested, "{writes}");
        }
    }
}
