//! A JSON tree whose copies share their maps, and whose maps share the names of fields.
//!
//! A clone of a map counts a reference. A change copies the maps on the path to the changed value, and a comparison skips the maps
//! that both sides share. A map can also keep its text, and is then parsed only if it is used. The names and the behaviour of the
//! types are those of `serde_json`'s tree. docs/decisions/0011-json-tree.md has the reasons.
//!
//! Start at [`Value`] and [`Map`] in `value`. The other modules convert a tree:
//!
//! | From or to | Modules |
//! | --- | --- |
//! | JSON text | `read` and `print`; `outline`, `brackets` and `text` scan text without building a tree |
//! | types that implement serde's traits | `from_typed` and `to_typed` |
//! | Rust values and literals | `convert` and `literal` |
//!
//! `key` has [`JsonKey`], the name of a field.

mod brackets;
mod convert;
mod from_typed;
mod key;
mod literal;
mod outline;
mod print;
mod read;
mod text;
mod to_typed;
mod value;

pub use brackets::{is_deeper_than, nested_length};
pub use from_typed::to_value;
pub use key::JsonKey;
pub use outline::TreeOutline;
pub use print::JsonPrinter;
pub use read::{parse, parse_checked, parse_lazily, parse_printed};
pub use text::{plain_len, write_str};
pub use to_typed::from_value;
pub use value::Value;
pub use value::index::ValueIndex;
pub use value::map::iter::{IntoIter, Iter, IterMut, MemberIter};
pub use value::map::{Map, MapEntry};
