//! Finds the item of an old list that has the same keys as a new item.

use std::collections::HashMap;

use json_tree::Value;
use schema::ListKind;

use super::effort::{self, LOOKUP};

/// The items of an old list by their keys. Only items of lists with the type `map` have keys.
#[derive(Default)]
pub(super) struct ItemsByKey<'a> {
    keys: &'a [Box<str>],
    items: HashMap<String, &'a Value>,
}

impl<'a> ItemsByKey<'a> {
    pub(super) fn new(list: Option<&'a ListKind>, old: Option<&'a Value>) -> Self {
        let Some(ListKind::Map(keys)) = list else {
            return Self::default();
        };

        let Some(Value::Array(old)) = old else {
            return Self::default();
        };

        let mut items = HashMap::with_capacity(old.len());

        for item in old {
            items.entry(identity(keys, item)).or_insert(item);
        }

        Self { keys, items }
    }

    /// The old item with the keys of a new one.
    pub(super) fn get(&self, item: &Value) -> Option<&'a Value> {
        if self.items.is_empty() {
            None
        } else {
            self.items.get(&identity(self.keys, item)).copied()
        }
    }
}

/// The keys as one text. JSON quotes strings, so different keys have different texts.
fn identity(keys: &[Box<str>], item: &Value) -> String {
    let mut text = String::new();

    if !effort::spend(LOOKUP * keys.len()) {
        return text;
    }

    for key in keys {
        if let Some(value) = item.get(&**key) {
            text += &value.to_string();
        }

        text.push(',');
    }

    effort::spend(text.len() / 4);
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn items_are_found_by_all_their_keys() {
        let kind = ListKind::Map(vec!["a".into(), "b".into()]);
        let old = json!([{"a": "1,", "b": 2}, {"a": "1", "v": 5}, {"a": 1, "b": null}]);
        let keyed = ItemsByKey::new(Some(&kind), Some(&old));

        let check = |item: Value, place: Option<usize>| {
            assert_eq!(keyed.get(&item), place.map(|place| &old[place]), "{item}");
        };

        check(json!({"a": "1,", "b": 2, "v": 7}), Some(0));
        check(json!({"a": "1"}), Some(1));
        check(json!({"a": 1}), None);
        check(json!({"a": 1, "b": null}), Some(2));

        assert_eq!(
            ItemsByKey::new(Some(&ListKind::Set), Some(&old)).get(&old[0]),
            None
        );
    }
}
