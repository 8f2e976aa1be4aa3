//! Field ownership: sets of field paths, the differences between two trees, and the managers of an object.
//!
//! ```text
//! {"f:spec": {"f:containers": {"k:{\"name\":\"a\"}": {".": {}, "f:image": {}}}}}
//! ```
//!
//! A [`FieldSet`] is this tree of path elements. [`compare`] returns the paths that a write has added, changed or removed.
//! [`update_managers`] records the owner of the fields for a plain write (create, update, patch). [`apply`] implements
//! server-side apply.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/managedfields`, `sigs.k8s.io/structured-merge-diff/v6/fieldpath`.

pub mod apply;
mod compare;
mod element;
mod extract;
mod managers;
mod record;
mod set;
mod shape;

pub use compare::{FieldComparison, compare};
pub use element::FieldsError;
pub use extract::of;
pub use managers::{ManagedUpdate, VersionedUpdate, update_managers};
pub use record::{FieldManager, ManagerOperation, decode_managers, encode_managers};
pub use set::FieldSet;
