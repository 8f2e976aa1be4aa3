//! Finds the fields on which writers take back each other's changes. It keeps hashes of paths and values, so its memory does not
//! depend on their size. Pure.

use super::fields::FieldDiff;
use json_tree::json;
use schema::Tree;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};

/// A field is contested after its value has been taken back this often.
const REVERTS_MIN: usize = 2;
/// Number of pairs of a field and a writer that are followed, those of the newest changes.
const FOLLOWED_MAX: usize = 100_000;
/// Number of contested fields, and of the writers of each, that a report names.
const CONTESTED_MAX: usize = 100;
const WRITERS_MAX: usize = 100;

#[derive(Default)]
pub(super) struct ConflictDetector {
    hasher: RandomState,
    /// The names of the writers with their numbers.
    writers: BTreeMap<String, usize>,
    /// By the id of the field.
    fields: HashMap<u64, FieldWrites>,
    /// The number of changes by the id of the field and the writer.
    changes: HashMap<(u64, usize), usize>,
    /// The ids of the contested fields by their names.
    contested: BTreeMap<String, u64>,
}

/// The writes of one field.
struct FieldWrites {
    /// The writer of the next newer change, and the hash of the value that it wrote.
    newer: (usize, u64),
    reverts: usize,
}

impl ConflictDetector {
    /// The number by which [`Self::add`] knows a writer.
    pub(super) fn writer(&mut self, name: String) -> usize {
        let next = self.writers.len();
        *self.writers.entry(name).or_insert(next)
    }

    /// Adds the next older change of a field.
    pub(super) fn add(&mut self, writer: usize, field: &FieldDiff<'_>) {
        if self.changes.len() >= FOLLOWED_MAX && !self.changes.contains_key(&(field.id, writer)) {
            return;
        }

        *self.changes.entry((field.id, writer)).or_default() += 1;
        let [from, to] = [field.from, field.to].map(|value| self.hasher.hash_one(value));

        let writes = self.fields.entry(field.id).or_insert(FieldWrites {
            newer: (writer, to),
            reverts: 0,
        });

        let is_reverted = writes.newer.0 != writer && writes.newer.1 == from;

        *writes = FieldWrites {
            newer: (writer, to),
            reverts: writes.reverts + usize::from(is_reverted),
        };

        if is_reverted && writes.reverts == REVERTS_MIN && self.contested.len() < CONTESTED_MAX {
            self.contested.insert(field.name(), field.id);
        }
    }

    /// The contested fields, each with the number of changes of its writers.
    pub(super) fn report(&self) -> Tree {
        let conflict = |(path, id): (&String, &u64)| {
            let counted = self
                .writers
                .iter()
                .filter_map(|(name, writer)| Some((name, self.changes.get(&(*id, *writer))?)));

            json!({"path": path, "writers": counted.take(WRITERS_MAX).collect::<BTreeMap<_, _>>()})
        };

        self.contested.iter().map(conflict).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let words = writes.split(' ').collect::<Vec<_>>();
            let mut conflicts = ConflictDetector::default();

            for (at, word) in words.iter().enumerate().rev() {
                let from = at.checked_sub(1).map(|at| json!(words[at][1..]));
                let to = json!(word[1..]);
                let writer = conflicts.writer(word[..1].to_owned());

                conflicts.add(
                    writer,
                    &FieldDiff {
                        path: &[],
                        names: &[],
                        id: 0,
                        from: from.as_ref(),
                        to: Some(&to),
                    },
                );
            }

            assert_eq!(conflicts.report() != json!([]), is_contested, "{writes}");
        }
    }
}
