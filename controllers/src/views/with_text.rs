//! A view with the JSON text of the whole object, for numerous kinds that controllers update as a whole. Most
//! changes cause no update, so the text is parsed only when there is one.

use std::ops::Deref;

use controller_runtime::{ObjectMetadata, ObjectView, RawJson};
use json_tree::Value;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};

/// The nesting that serde_json decodes.
const DEPTH_MAX: usize = 127;

/// A view and the text of the object.
#[derive(Debug, Clone)]
pub(crate) struct WithText<T> {
    text: Box<str>,
    view: T,
}

impl<T> WithText<T> {
    /// The whole object without `managedFields`. An update without this field does not change it.
    pub(crate) fn tree(&self) -> Value {
        let text = self.text.as_bytes().to_vec();
        let mut tree = json_tree::parse_lazily(text.into()).expect("an API server sends JSON");
        api_objects::tree::remove(&mut tree, "metadata.managedFields");
        tree
    }
}

impl<T> Deref for WithText<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.view
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for WithText<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let RawJson(text) = RawJson::deserialize(deserializer)?;

        // The view skips unknown fields at any depth, but the tree has them.
        if json_tree::is_deeper_than(text.as_bytes(), DEPTH_MAX) {
            return Err(D::Error::custom("recursion limit exceeded"));
        }

        let view = controller_runtime::client::decode(&text).map_err(D::Error::custom)?;
        Ok(WithText { text, view })
    }
}

impl<T: ObjectView> ObjectView for WithText<T> {
    fn metadata(&self) -> &ObjectMetadata {
        self.view.metadata()
    }

    fn groups(&self) -> Vec<String> {
        self.view.groups()
    }

    fn required_labels(&self) -> Option<&controller_runtime::Labels> {
        self.view.required_labels()
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;
    use kube::core::WatchEvent;

    use super::*;
    use crate::views::Deployment;

    #[test]
    fn an_object_is_decoded_only_if_its_tree_can_be() {
        let nested = |levels: usize| {
            let text = format!(
                r#"{{"metadata":{{"name":"\"[["}},"x":{}{}}}"#,
                "[".repeat(levels - 1),
                "]".repeat(levels - 1)
            );

            controller_runtime::client::decode::<WithText<Deployment>>(&text)
        };

        assert!(nested(DEPTH_MAX).expect("a Deployment").tree().is_object());
        assert!(nested(DEPTH_MAX + 1).is_err());
    }

    #[test]
    fn the_tree_has_all_fields_except_managed_fields() {
        let event = r#"{"type":"ADDED","object":{"metadata":{"name":"web","managedFields":[{"manager":"m"}]},"spec":{"replicas":3,"x":1.50}}}"#;

        let Ok(WatchEvent::Added(read)) =
            serde_json::from_str::<WatchEvent<Box<WithText<Deployment>>>>(event)
        else {
            panic!("an event");
        };

        assert_eq!((read.metadata().name.as_str(), read.spec.replicas), ("web", 3));

        assert_eq!(
            read.tree(),
            json!({"metadata": {"name": "web"}, "spec": {"replicas": 3, "x": 1.5}})
        );

        let from_tree: WithText<Deployment> = json_tree::from_value(read.tree()).expect("a Deployment");
        assert_eq!(from_tree.tree(), read.tree());
    }
}
