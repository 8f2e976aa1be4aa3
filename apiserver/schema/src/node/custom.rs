//! Schemas of custom resources, in the form that field ownership needs.

use std::sync::{Arc, OnceLock};

use k8s::tables::Omission;

use super::{Child, Field, List, Map, OBJECT_META, PatchStrategy, Schema, Shape, Struct};
use crate::list_kind::ListKind;
use crate::structural::{Additional, JsonType, Structural};

impl Schema {
    /// Returns the schema of a custom resource with the name of its definition (`com.example.v1.Widget`).
    pub fn from_structural(name: String, structural: Structural) -> Self {
        let mut shape = shape(&structural);
        if let Shape::Struct(root) = &mut shape {
            add_meta(&mut root.fields);
        }
        let go = "unstructured.Unstructured".into();
        Self { name: name.into(), go, shape, custom: Some(Arc::new(structural)) }
    }
}

fn shape(schema: &Structural) -> Shape {
    if schema.int_or_string {
        return Shape::IntOrString;
    }
    match schema.ty {
        None => Shape::Any,
        Some(JsonType::Boolean) => Shape::Boolean,
        Some(JsonType::Integer) => Shape::Integer { bits: 64 },
        Some(JsonType::Number) => Shape::Number,
        Some(JsonType::String) => Shape::String,
        Some(JsonType::Array) => {
            let item = schema.items.as_ref().map_or_else(|| owned(Shape::Any), |items| child(items));
            Shape::List(List { item, kind: schema.list.clone().unwrap_or(ListKind::Atomic) })
        }
        Some(JsonType::Object) => object(schema),
    }
}

fn object(schema: &Structural) -> Shape {
    match &schema.additional {
        Additional::Schema(value) => Shape::Map(Map { value: child(value), atomic: schema.atomic }),
        Additional::Allowed(true) => Shape::Map(Map { value: owned(Shape::Any), atomic: schema.atomic }),
        _ => {
            let mut fields: Vec<Field> =
                schema.properties.iter().map(|(name, schema)| field(name, schema)).collect();
            if schema.embedded {
                add_meta(&mut fields);
            }
            Shape::Struct(Struct {
                fields,
                atomic: schema.atomic,
                preserve_unknown: schema.preserve_unknown,
                ..Struct::default()
            })
        }
    }
}

/// Sets the schemas of the fields that every object has.
fn add_meta(fields: &mut Vec<Field>) {
    fields.retain(|field| !matches!(&*field.name, "apiVersion" | "kind" | "metadata"));
    fields.push(bare("apiVersion", owned(Shape::String)));
    fields.push(bare("kind", owned(Shape::String)));
    fields.push(bare("metadata", Child::Named(OBJECT_META, OnceLock::new())));
    fields.sort_by(|a, b| a.name.cmp(&b.name));
}

fn field(name: &str, schema: &Structural) -> Field {
    Field { default: schema.default.clone(), ..bare(name, child(schema)) }
}

fn bare(name: &str, child: Child) -> Field {
    Field {
        name: name.into(),
        key: name.into(),
        child,
        required: false,
        default: None,
        omission: Omission { omit_empty: true, omit_zero: false, pointer: true },
        strategy: PatchStrategy::default(),
        atomic: None,
        zero: OnceLock::new(),
    }
}

fn child(schema: &Structural) -> Child {
    owned(shape(schema))
}

fn owned(shape: Shape) -> Child {
    Child::Owned(Box::new(Schema { name: "".into(), go: "interface {}".into(), shape, custom: None }))
}
