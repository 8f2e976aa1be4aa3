//! Field ownership: sets of field paths, the differences between two trees, and the managers of an object.

pub mod apply;
mod compare;
mod element;
mod extract;
mod managers;
mod set;
mod shape;

pub use compare::{Comparison, compare};
pub use extract::of;
pub use managers::update_managers;
