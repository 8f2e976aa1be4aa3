//! Finds the items of a list that the elements of managedFields name, without searching the list for each of them. Pure.

use schema::Tree;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

/// An index of one list, which is built when it is first needed.
pub(super) struct ListItemIndex<'a> {
    items: &'a [Tree],
    hasher: RandomState,
    /// The keys of the index. `None` if it is by whole values, as for a set.
    keys: Option<Vec<String>>,
    /// The first item by the hash of its values, for each choice of keys that items have. A key that has its default may be absent.
    indexes: Vec<(Vec<bool>, HashMap<u64, usize>)>,
}

impl<'a> ListItemIndex<'a> {
    /// A value that is no list has no items.
    pub(super) fn of(tree: Option<&'a Tree>) -> Self {
        let items = tree.and_then(Tree::as_array).map_or(&[][..], |items| &items[..]);

        Self {
            items,
            hasher: RandomState::new(),
            keys: None,
            indexes: Vec::new(),
        }
    }

    /// The item for an element such as `k:{"name":"a"}`, `v:"a"` or `i:3`.
    pub(super) fn find(&mut self, element: &str) -> Option<&'a Tree> {
        let (form, text) = element.split_once(':').filter(|_| !self.items.is_empty())?;

        if form == "i" {
            return self.items.get(text.parse::<usize>().ok()?);
        }

        let wanted: Tree = serde_json::from_str(text).ok()?;
        let named = wanted.as_object().filter(|_| form == "k");
        let is_known = |key: &String| self.keys.as_ref().is_some_and(|keys| keys.contains(key));

        if self.indexes.is_empty() || named.is_some_and(|named| !named.keys().all(is_known)) {
            // A key without a default is missing in some elements, so the index has the keys of all so far.
            let more = named.map(|named| {
                named
                    .keys()
                    .filter(|key| !is_known(key))
                    .cloned()
                    .collect::<Vec<_>>()
            });

            self.keys = more.map(|more| [self.keys.take().unwrap_or_default(), more].concat());
            self.build();
        }

        let found = self
            .indexes
            .iter()
            .filter_map(|(has, index)| index.get(&self.hash(&wanted, has)));

        self.items.get(*found.min()?)
    }

    fn build(&mut self) {
        let mut indexes: HashMap<Vec<bool>, HashMap<u64, usize>> = HashMap::new();

        for (at, item) in self.items.iter().enumerate() {
            let has: Vec<bool> = self
                .keys
                .iter()
                .flatten()
                .map(|key| item.get(key.as_str()).is_some())
                .collect();

            let hash = self.hash(item, &has);
            indexes.entry(has).or_default().entry(hash).or_insert(at);
        }

        self.indexes = indexes.into_iter().collect();
    }

    fn hash(&self, tree: &Tree, has: &[bool]) -> u64 {
        let Some(keys) = &self.keys else {
            return self.hasher.hash_one(tree);
        };

        let values = keys
            .iter()
            .zip(has)
            .filter(|(_, has)| **has)
            .map(|(key, _)| tree.get(key.as_str()));

        self.hasher.hash_one(values.collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn a_key_that_has_its_default_may_be_absent() {
        let ports = json!([{"port": 1, "protocol": "UDP"}, {"port": 1}, {"port": 2, "protocol": "TCP"}]);
        let mut items = ListItemIndex::of(Some(&ports));

        for (element, at) in [
            (r#"k:{"port":1,"protocol":"UDP"}"#, Some(0)),
            (r#"k:{"port":1,"protocol":"TCP"}"#, Some(1)),
            (r#"k:{"port":2,"protocol":"TCP"}"#, Some(2)),
            (r#"k:{"port":2,"protocol":"UDP"}"#, None),
            ("i:2", Some(2)),
        ] {
            assert_eq!(items.find(element), at.map(|at: usize| &ports[at]), "{element}");
        }
    }
}
