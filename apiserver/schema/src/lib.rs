//! The schema engine for JSON trees: decoding, defaults, patches, field ownership, selectors, protobuf and OpenAPI.
//!
//! An object remains one JSON tree from decoding to encoding. A [`Schema`] describes the tree. The schemas of built-in
//! kinds come from the tables of the `k8s` crate, those of custom kinds from their definitions. All functions of this
//! crate take a schema and a tree. They do not read the clock, use randomness or do I/O.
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
pub mod protobuf;
pub mod selectors;
mod shared;
pub mod structural;

pub use equality::semantic_equal;
pub use list_kind::ListKind;
pub use node::{
    ChildSchema, ListSchema, MapSchema, PatchStrategy, Schema, SchemaShape, StructField, StructSchema,
    definition, kind,
};
pub use values::{budget, compilation, go, quantity, time, work};

/// An object or a part of one.
pub type Tree = json_tree::Value;

/// The fields of an object.
pub type JsonObject = json_tree::Map;
