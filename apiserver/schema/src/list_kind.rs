//! The identity of list items (`x-kubernetes-list-type`), for built-in kinds and for custom resources.

/// The identity of list items for field ownership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListKind {
    /// Items have no identity. The list is owned as a whole.
    Atomic,
    /// Items are identified by their value, which is a scalar.
    Set,
    /// Items are identified by the values of these keys.
    Map(Vec<Box<str>>),
}
