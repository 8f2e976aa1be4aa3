//! The tables, which are part of the binary as text, and functions that read them.
//!
//! The tables are not parsed at startup. Each one is sorted by its first columns, so that the rows of a definition are
//! found by a binary search in the text, and only these rows are split into columns. Two small indexes (resources, and
//! definitions by group, version and kind) are created when they are first used.
//!
//! `./x tables` generates the files in `tables/` from a release of upstream, and those in `tables/preview/`, which have the rows
//! that the next release adds. Do not edit them.

mod definitions;
mod descriptions;
mod protobuf;
mod release;
mod resources;
mod text;

pub use definitions::{
    FieldRow, definition, definition_names, definition_of_kind, go_type, preview_definition, static_name,
};
pub use descriptions::Descriptions;
pub use protobuf::{MessageRow, Omission, embedded_in, message, message_name};
pub use release::ApiRelease;
pub use resources::{ResourceRow, ResourceScope, SubresourceRow, resource, resources};
