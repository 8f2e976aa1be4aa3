//! Reads schemas from the JSON of a CustomResourceDefinition.

use super::{AdditionalProperties, JsonType, LazyPattern, StructuralSchema, ValueValidation};
use crate::ListKind;
use crate::Tree;
use crate::budget::TreeSize;

impl StructuralSchema {
    /// Reads a schema (`openAPIV3Schema`). Fields that it must not have are ignored; the validation of the definition
    /// reports them.
    pub fn read(schema: &Tree) -> Self {
        let flag = |name: &str| schema.get(name).and_then(Tree::as_bool).unwrap_or(false);
        let text = |name: &str| schema.get(name).and_then(Tree::as_str);
        let items = schema.get("items").filter(|items| items.is_object());

        let mut properties: Vec<(Box<str>, Self)> = schema
            .get("properties")
            .and_then(Tree::as_object)
            .into_iter()
            .flatten()
            .map(|(name, schema)| (name.as_str().into(), Self::read(schema)))
            .collect();

        properties.sort_by(|a, b| a.0.cmp(&b.0));

        let defaulted = (0..properties.len())
            .filter(|at| properties[*at].1.default.is_some())
            .collect();

        let mut read = Self {
            ty: text("type").and_then(JsonType::parse),
            nullable: flag("nullable"),
            int_or_string: flag("x-kubernetes-int-or-string"),
            preserve_unknown: flag("x-kubernetes-preserve-unknown-fields"),
            embedded: flag("x-kubernetes-embedded-resource"),
            atomic: text("x-kubernetes-map-type") == Some("atomic"),
            list: ListKind::read(schema),
            default: schema
                .get("default")
                .filter(|default| !default.is_null())
                .map(Tree::detached),
            items: items.map(|items| Box::new(Self::read(items))),
            properties,
            additional: additional(schema.get("additionalProperties")),
            checks: checks(schema),
            has_rules: schema
                .get("x-kubernetes-validations")
                .and_then(Tree::as_array)
                .is_some_and(|r| !r.is_empty()),
            holds_embedded: false,
            holds_identities: false,
            holds_defaults: false,
            defaulted,
        };

        let has_rules = read.children().any(|child| child.has_rules);
        let holds_embedded = read.children().any(|child| child.holds_embedded);

        let holds_defaults = read
            .children()
            .any(|child| child.holds_defaults || child.default.is_some());

        read.holds_identities = matches!(read.list, Some(ListKind::Set | ListKind::Map(_)))
            || read.children().any(|child| child.holds_identities);

        read.holds_defaults = holds_defaults;
        read.has_rules |= has_rules;
        read.holds_embedded = read.embedded || holds_embedded;
        read
    }

    fn children(&self) -> impl Iterator<Item = &Self> {
        let named = self.properties.iter().map(|(_, schema)| schema);
        named.chain(self.items.as_deref()).chain(self.additional.schema())
    }
}

impl ListKind {
    /// Reads how a schema identifies the items of a list.
    pub fn read(schema: &Tree) -> Option<Self> {
        let keys = schema.get("x-kubernetes-list-map-keys").and_then(Tree::as_array);

        match schema.get("x-kubernetes-list-type")?.as_str()? {
            "set" => Some(Self::Set),
            "map" => Some(Self::Map(
                keys.into_iter()
                    .flatten()
                    .filter_map(Tree::as_str)
                    .map(Into::into)
                    .collect(),
            )),
            _ => Some(Self::Atomic),
        }
    }
}

fn additional(schema: Option<&Tree>) -> AdditionalProperties {
    match schema {
        Some(Tree::Bool(allowed)) => AdditionalProperties::Allowed(*allowed),
        Some(schema @ Tree::Object(_)) => {
            AdditionalProperties::Schema(Box::new(StructuralSchema::read(schema)))
        }
        _ => AdditionalProperties::Absent,
    }
}

/// The names of the fields that become [`ValueValidation`].
const CHECKS: [&str; 18] = [
    "allOf",
    "anyOf",
    "enum",
    "format",
    "maxItems",
    "maxLength",
    "maxProperties",
    "maximum",
    "minItems",
    "minLength",
    "minProperties",
    "minimum",
    "multipleOf",
    "not",
    "oneOf",
    "pattern",
    "required",
    "exclusiveMinimum",
];

fn checks(schema: &Tree) -> Option<Box<ValueValidation>> {
    if !CHECKS.iter().any(|name| schema.get(name).is_some()) {
        return None;
    }

    let number = |name: &str| schema.get(name).and_then(Tree::as_f64);
    let count = |name: &str| schema.get(name).and_then(Tree::as_i64);
    let flag = |name: &str| schema.get(name).and_then(Tree::as_bool).unwrap_or(false);
    let text = |name: &str| schema.get(name).and_then(Tree::as_str).unwrap_or_default();

    let list = |name: &str| {
        schema
            .get(name)
            .and_then(Tree::as_array)
            .map_or(&[][..], Vec::as_slice)
    };

    let parts = |name: &str| list(name).iter().map(StructuralSchema::read).collect();

    Some(Box::new(ValueValidation {
        format: text("format").into(),
        values: list("enum").iter().map(Tree::detached).collect(),
        values_size: schema.get("enum").map(TreeSize::of).unwrap_or_default(),
        minimum: number("minimum"),
        exclusive_minimum: flag("exclusiveMinimum"),
        maximum: number("maximum"),
        exclusive_maximum: flag("exclusiveMaximum"),
        multiple_of: number("multipleOf"),
        min_length: count("minLength"),
        max_length: count("maxLength"),
        pattern: (!text("pattern").is_empty()).then(|| LazyPattern::new(text("pattern"))),
        min_items: count("minItems"),
        max_items: count("maxItems"),
        min_properties: count("minProperties"),
        max_properties: count("maxProperties"),
        required: list("required")
            .iter()
            .filter_map(Tree::as_str)
            .map(Into::into)
            .collect(),
        all_of: parts("allOf"),
        any_of: parts("anyOf"),
        one_of: parts("oneOf"),
        not: schema.get("not").map(StructuralSchema::read),
    }))
}
