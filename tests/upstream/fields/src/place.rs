//! The place of a value in an object, and changes of a tree at that place.

use std::fmt;

use json_tree::Value;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlaceSegment {
    /// A field of a struct.
    Field(String),
    /// An entry of a map.
    Entry(String),
    /// An item of a list.
    Item(usize),
}

/// The steps from the root. It is displayed as `spec.ports[0].name` or `metadata.labels[app]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Place(pub Vec<PlaceSegment>);

impl Place {
    /// Appends a step.
    pub fn then(&self, step: PlaceSegment) -> Self {
        Self(self.0.iter().cloned().chain([step]).collect())
    }

    /// The place without indexes and keys, as the schema knows it.
    pub fn form(&self) -> String {
        let steps = self.0.iter().map(|step| match step {
            PlaceSegment::Field(name) => format!(".{name}"),
            PlaceSegment::Entry(_) | PlaceSegment::Item(_) => "[]".to_owned(),
        });

        steps.collect()
    }

    /// The name of the first field.
    pub fn first(&self) -> &str {
        match self.0.first() {
            Some(PlaceSegment::Field(name)) => name,
            _ => "",
        }
    }

    /// Whether a merge patch can change this place. It can only replace lists as a whole.
    pub fn is_mergeable(&self) -> bool {
        !self.0.iter().any(|step| matches!(step, PlaceSegment::Item(_)))
    }

    /// Returns the tree with the new value, or without the value. Returns `None` if the tree has no such place.
    pub fn changed(&self, tree: &Value, value: Option<&Value>) -> Option<Value> {
        let mut tree = tree.clone();
        let (last, way) = self.0.split_last()?;

        let parent = way.iter().try_fold(&mut tree, |tree, step| match step {
            PlaceSegment::Field(name) | PlaceSegment::Entry(name) => tree.get_mut(name),
            PlaceSegment::Item(index) => tree.get_mut(index),
        })?;

        match (last, value, parent) {
            (PlaceSegment::Field(name) | PlaceSegment::Entry(name), Some(value), Value::Object(fields)) => {
                fields.insert(name.clone(), value.clone());
            }
            (PlaceSegment::Field(name) | PlaceSegment::Entry(name), None, Value::Object(fields)) => {
                fields.remove(name)?;
            }
            (PlaceSegment::Item(index), Some(value), Value::Array(items)) => {
                *items.get_mut(*index)? = value.clone()
            }
            (PlaceSegment::Item(index), None, Value::Array(items)) if *index < items.len() => {
                items.remove(*index);
            }
            _ => return None,
        }

        Some(tree)
    }

    /// A merge patch that changes only this place. `null` removes the value.
    pub fn merge_patch(&self, value: Option<&Value>) -> Value {
        let value = value.cloned().unwrap_or(Value::Null);

        self.0.iter().rev().fold(value, |inner, step| match step {
            PlaceSegment::Field(name) | PlaceSegment::Entry(name) => json_tree::json!({ name: inner }),
            PlaceSegment::Item(_) => inner,
        })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.0.iter().enumerate() {
            match step {
                PlaceSegment::Field(name) if index == 0 => write!(f, "{name}")?,
                PlaceSegment::Field(name) => write!(f, ".{name}")?,
                PlaceSegment::Entry(key) => write!(f, "[{key}]")?,
                PlaceSegment::Item(index) => write!(f, "[{index}]")?,
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn changes_removes_and_patches_a_value() {
        let field = |name: &str| PlaceSegment::Field(name.to_owned());

        let place = Place::default()
            .then(field("a"))
            .then(PlaceSegment::Item(1))
            .then(field("b"));

        assert_eq!(
            (place.to_string(), place.form()),
            ("a[1].b".to_owned(), ".a[].b".to_owned())
        );

        let tree = json!({"a": [{}, {"b": 1}]});

        assert_eq!(
            place.changed(&tree, Some(&json!(2))),
            Some(json!({"a": [{}, {"b": 2}]}))
        );

        assert_eq!(place.changed(&tree, None), Some(json!({"a": [{}, {}]})));
        assert_eq!(place.changed(&json!({"a": [{}]}), None), None);
        assert!(!place.is_mergeable());

        let place = Place::default()
            .then(field("a"))
            .then(PlaceSegment::Entry("k".to_owned()));

        assert_eq!(place.merge_patch(None), json!({"a": {"k": null}}));
    }
}
