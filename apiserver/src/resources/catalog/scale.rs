//! The subresource `scale` of a kind: which fields of an object it shows and changes.

use kinds::autoscaling::scale;
use kinds::tree;
use schema::Tree;

use super::ServedKind;

impl ServedKind {
    /// The path of the wanted number of replicas.
    pub fn replicas_path(&self) -> &str {
        self.scale().map_or("spec.replicas", |scale| &scale.replicas)
    }

    /// The scale of an object of this kind.
    pub fn scale_of(&self, object: &Tree) -> Tree {
        if let Some(fields) = self.scale() {
            let selector = fields
                .selector
                .as_deref()
                .map_or("", |path| tree::str_at(object, path));

            return scale::of_fields(object, &fields.replicas, &fields.status, selector);
        }

        scale::of(object, &kinds::apps::scale::selector(object))
    }
}
