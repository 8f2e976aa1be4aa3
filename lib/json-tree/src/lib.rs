//! A JSON tree whose copies share their maps, and whose maps share the names of fields.
//!
//! A clone of a map counts a reference. A change copies the maps on the path to the changed value, and a comparison skips the maps
//! that both sides share. The names and the behaviour of the types are those of `serde_json`'s tree, and `serde_json` parses the
//! text. docs/decisions/0011-json-tree.md has the reasons.

mod convert;
mod from_typed;
mod key;
mod literal;
mod print;
mod read;
mod to_typed;
mod value;

pub use from_typed::to_value;
pub use key::Key;
pub use read::parse;
pub use to_typed::from_value;
pub use value::Value;
pub use value::index::Index;
pub use value::map::iter::{IntoIter, Iter, IterMut};
pub use value::map::{Entry, Map};
