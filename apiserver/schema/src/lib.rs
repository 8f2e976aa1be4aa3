//! The schema engine for JSON trees: decoding, defaults, patches, field ownership, selectors, protobuf and OpenAPI.
//!
//! An object remains one JSON tree from decoding to encoding. A [`Schema`] describes the tree. The schemas of built-in
//! kinds come from the tables of the `k8s` crate, those of custom kinds from their definitions. All functions of this
//! crate take a schema and a tree. They do not read the clock, use randomness or do I/O.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`decode`], [`protobuf`] | Read the body of a request into a tree. [`protobuf`] also writes trees. |
//! | [`mod@default`] | Sets the defaults that are part of a schema. |
//! | [`patch`] | Applies JSON patches, merge patches and strategic merge patches. |
//! | [`fields`] | Tracks the managers of fields, and implements server-side apply. |
//! | [`selectors`] | Parses and matches label and field selectors. |
//! | [`structural`] | Reads the schemas of custom resources, and prunes their objects. |
//! | [`openapi`] | Builds the OpenAPI documents. |
//! | [`preview`] | Removes the fields of the next release from a tree. |
//! | [`intstr`] | Reads values that are a number or a percentage. |
//!
//! Start at [`Schema`], and then read [`decode`]. [`kind`] returns the schema of a built-in kind.
//!
//! Upstream: `k8s.io/apimachinery/pkg/runtime`.

pub mod decode;
pub mod default;
mod double;
mod equality;
pub mod fields;
pub mod intstr;
mod list_kind;
mod node;
pub mod openapi;
pub mod patch;
pub mod preview;
pub mod protobuf;
pub mod selectors;
mod shared;
pub mod structural;

pub use equality::semantic_equal;
pub use k8s::tables::ApiRelease;
pub use list_kind::ListKind;
pub use node::{
    ChildSchema, ListSchema, MapSchema, PatchStrategy, Schema, SchemaShape, StructField, StructSchema,
    definition, definition_in, kind, kind_in,
};
pub use values::{budget, compilation, go, quantity, time, work};

/// An object or a part of one.
pub type Tree = json_tree::Value;

/// The fields of an object.
pub type JsonObject = json_tree::Map;
