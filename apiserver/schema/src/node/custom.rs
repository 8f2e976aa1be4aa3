//! Schemas of custom resources, in the form that field ownership needs.

use std::sync::{Arc, OnceLock};

use k8s::tables::{ApiRelease, Omission};

use super::{
    ChildSchema, ListSchema, MapSchema, OBJECT_META, PatchStrategy, Schema, SchemaShape, StructField,
    StructSchema,
};
use crate::list_kind::ListKind;
use crate::structural::{AdditionalProperties, JsonType, StructuralSchema};

impl Schema {
    /// Returns the schema of a custom resource with the name of its definition (`com.example.v1.Widget`).
    pub fn from_structural(name: String, structural: StructuralSchema) -> Self {
        let mut shape = shape(&structural);

        if let SchemaShape::Struct(root) = &mut shape {
            add_meta(&mut root.fields);
        }

        let go = "unstructured.Unstructured".into();

        Self {
            name: name.into(),
            go,
            shape,
            custom: Some(Arc::new(structural)),
            release: ApiRelease::Served,
        }
    }
}

fn shape(schema: &StructuralSchema) -> SchemaShape {
    if schema.int_or_string {
        return SchemaShape::IntOrString;
    }

    match schema.ty {
        None => SchemaShape::Any,
        Some(JsonType::Boolean) => SchemaShape::Boolean,
        Some(JsonType::Integer) => SchemaShape::Integer { bits: 64 },
        Some(JsonType::Number) => SchemaShape::Number,
        Some(JsonType::String) => SchemaShape::String,
        Some(JsonType::Array) => {
            let item = schema
                .items
                .as_ref()
                .map_or_else(|| owned(SchemaShape::Any), |items| child(items));

            SchemaShape::List(ListSchema {
                item,
                kind: schema.list.clone().unwrap_or(ListKind::Atomic),
            })
        }
        Some(JsonType::Object) => object(schema),
    }
}

fn object(schema: &StructuralSchema) -> SchemaShape {
    match &schema.additional {
        AdditionalProperties::Schema(value) => SchemaShape::Map(MapSchema {
            value: child(value),
            atomic: schema.atomic,
        }),
        AdditionalProperties::Allowed(true) => SchemaShape::Map(MapSchema {
            value: owned(SchemaShape::Any),
            atomic: schema.atomic,
        }),
        _ => {
            let mut fields: Vec<StructField> = schema
                .properties
                .iter()
                .map(|(name, schema)| field(name, schema))
                .collect();

            if schema.embedded {
                add_meta(&mut fields);
            }

            SchemaShape::Struct(StructSchema {
                fields,
                atomic: schema.atomic,
                preserve_unknown: schema.preserve_unknown,
                ..StructSchema::default()
            })
        }
    }
}

/// Sets the schemas of the fields that every object has.
fn add_meta(fields: &mut Vec<StructField>) {
    fields.retain(|field| !matches!(&*field.name, "apiVersion" | "kind" | "metadata"));
    fields.push(bare("apiVersion", owned(SchemaShape::String)));
    fields.push(bare("kind", owned(SchemaShape::String)));
    fields.push(bare(
        "metadata",
        ChildSchema::Named(OBJECT_META, ApiRelease::Served, OnceLock::new()),
    ));
    fields.sort_by(|a, b| a.name.cmp(&b.name));
}

fn field(name: &str, schema: &StructuralSchema) -> StructField {
    StructField {
        default: schema.default.clone(),
        ..bare(name, child(schema))
    }
}

fn bare(name: &str, child: ChildSchema) -> StructField {
    StructField {
        name: name.into(),
        key: name.into(),
        child,
        required: false,
        default: None,
        omission: Omission {
            omit_empty: true,
            omit_zero: false,
            pointer: true,
        },
        strategy: PatchStrategy::default(),
        atomic: None,
        is_preview: false,
        zero: OnceLock::new(),
    }
}

fn child(schema: &StructuralSchema) -> ChildSchema {
    owned(shape(schema))
}

fn owned(shape: SchemaShape) -> ChildSchema {
    ChildSchema::Owned(Box::new(Schema {
        name: "".into(),
        go: "interface {}".into(),
        shape,
        custom: None,
        release: ApiRelease::Served,
    }))
}
