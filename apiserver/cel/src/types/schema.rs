//! Type descriptions of JSON values, made from OpenAPI schemas.
//!
//! A [`DeclType`] tells the type checker which fields exist, the cost estimation how large values can be, and the evaluation how
//! to read a JSON value: a string with the format `date-time` is a timestamp in CEL.
//!
//! Upstream: `k8s.io/apiserver/pkg/cel/common`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use json_tree::Value as Tree;

use super::CelType;
use crate::release::CelRelease;

/// Largest request that upstream's cost estimation assumes, in bytes.
pub(crate) const REQUEST_BYTES_MAX: u64 = 3 * 1024 * 1024;
/// The longest name of an object.
const NAME_LENGTH_MAX: u64 = 253;

/// The type description of a JSON value.
#[derive(Debug)]
pub struct DeclType {
    pub(crate) of: CelType,
    pub(crate) shape: DeclShape,
    pub(crate) nullable: bool,
    /// The most characters, bytes, elements or entries of a value; 0 for other types.
    pub(crate) size_max: u64,
    /// The fewest bytes that a value takes in JSON.
    bytes_min: u64,
}

/// How a JSON value is read.
#[derive(Debug)]
pub(crate) enum DeclShape {
    Any,
    IntOrString,
    Bool,
    Int,
    Double,
    String,
    Bytes,
    Duration,
    Date,
    DateTime,
    List(Arc<DeclType>, ListSemantics),
    Map(Arc<DeclType>),
    Object(Arc<ObjectDecl>),
}

/// How two lists are compared and joined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListSemantics {
    /// By position.
    Atomic,
    /// The order is irrelevant, and joining adds only new elements.
    Set,
    /// Elements are objects that these fields identify.
    Map(Vec<String>),
}

/// An object with declared fields.
#[derive(Debug, Clone)]
pub struct ObjectDecl {
    name: String,
    /// By their names in CEL, see [`escape`].
    fields: HashMap<String, DeclField>,
}

/// A field of an object.
#[derive(Debug, Clone)]
pub(crate) struct DeclField {
    /// The name in JSON.
    pub(crate) key: String,
    pub(crate) schema: Arc<DeclType>,
}

impl PartialEq for ObjectDecl {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for ObjectDecl {}

impl ObjectDecl {
    /// Creates an object type from the names and types of its fields.
    pub(crate) fn new(name: String, fields: impl IntoIterator<Item = (String, CelType)>) -> Self {
        let mut object = Self {
            name,
            fields: HashMap::new(),
        };

        fields.into_iter().for_each(|(key, of)| object.declare(&key, of));
        object
    }

    /// Adds or replaces a field.
    pub(crate) fn declare(&mut self, key: &str, of: CelType) {
        let schema = Arc::new(DeclType::simple(of, DeclShape::Any, 0, 0));

        self.fields.insert(
            key.to_owned(),
            DeclField {
                key: key.to_owned(),
                schema,
            },
        );
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Finds a field by its name in CEL. As in upstream, the name `namespace` need not be escaped.
    pub(crate) fn field(&self, name: &str) -> Option<&DeclField> {
        let escaped = || {
            KEYWORDS
                .contains(&name)
                .then(|| self.fields.get(&format!("__{name}__")))
                .flatten()
        };

        self.fields.get(name).or_else(escaped)
    }

    /// Finds a field by its name in JSON, together with its name in CEL.
    pub(crate) fn field_of_key(&self, key: &str) -> Option<(&str, &DeclField)> {
        self.fields
            .get_key_value(escape(key)?.as_str())
            .map(|(name, field)| (name.as_str(), field))
    }
}

impl DeclType {
    /// Reads an OpenAPI schema. `is_resource` tells whether it describes a whole resource, whose `apiVersion`, `kind`,
    /// `metadata.name` and `metadata.generateName` are always visible. Returns `None` if CEL cannot see such values, for
    /// example those without a type.
    pub fn from_openapi(schema: &Tree, is_resource: bool) -> Option<Self> {
        read(schema, is_resource, "selfType")
    }

    /// Reads a schema whose object has a name that messages contain.
    pub(crate) fn named(schema: &Tree, name: &str) -> Option<Self> {
        read(schema, false, name)
    }

    /// The static type of the values.
    pub fn type_of(&self) -> &CelType {
        &self.of
    }

    /// How often a value can occur in a request. Upstream multiplies the estimated cost of a rule by this number if the rule
    /// stands below an unbounded list or map.
    pub fn cardinality_max(&self) -> u64 {
        REQUEST_BYTES_MAX / (self.bytes_min + 1)
    }

    /// The schema of a field of an object, by its name in JSON.
    pub fn property(&self, key: &str) -> Option<&Arc<Self>> {
        match &self.shape {
            DeclShape::Object(object) => object.field_of_key(key).map(|(_, field)| &field.schema),
            _ => None,
        }
    }

    /// The schema of the elements of a list or of the values of a map.
    pub fn items(&self) -> Option<&Arc<Self>> {
        match &self.shape {
            DeclShape::List(item, _) | DeclShape::Map(item) => Some(item),
            _ => None,
        }
    }

    /// Walks along a path as the cost estimation writes it.
    pub(crate) fn at_path<'a>(&'a self, path: &[String]) -> Option<SizeSource<'a>> {
        let mut node = self;

        for (position, step) in path.iter().enumerate() {
            node = match (step.as_str(), &node.shape) {
                ("@items" | "@values", _) => node.items()?,
                ("@keys", DeclShape::Map(_)) => {
                    return (position + 1 == path.len()).then_some(SizeSource::Key);
                }
                (name, DeclShape::Object(object)) => &object.fields.get(name)?.schema,
                _ => return None,
            };
        }

        Some(SizeSource::Of(node))
    }

    fn simple(of: CelType, shape: DeclShape, size_max: u64, bytes_min: u64) -> Self {
        Self {
            of,
            shape,
            nullable: false,
            size_max,
            bytes_min,
        }
    }
}

/// What a path of the cost estimation leads to.
pub(crate) enum SizeSource<'a> {
    /// A key of a map, which has no size.
    Key,
    Of(&'a DeclType),
}

impl SizeSource<'_> {
    pub(crate) fn max(&self) -> u64 {
        match self {
            Self::Key => 0,
            Self::Of(schema) => schema.size_max,
        }
    }
}

fn read(schema: &Tree, is_resource: bool, name: &str) -> Option<DeclType> {
    let mut found = if is_true(schema, "x-kubernetes-int-or-string") {
        let size = limit(schema, "maxLength").map_or(REQUEST_BYTES_MAX - 2, |length| length * 4);
        DeclType::simple(CelType::Dyn, DeclShape::IntOrString, size, 1)
    } else {
        match schema["type"].as_str()? {
            "array" => read_array(schema, name)?,
            "object" => read_object(schema, is_resource, name)?,
            "string" => read_string(schema),
            "boolean" => DeclType::simple(CelType::Bool, DeclShape::Bool, 0, 4),
            "number" => DeclType::simple(CelType::Double, DeclShape::Double, 0, 1),
            "integer" => DeclType::simple(CelType::Int, DeclShape::Int, 0, 1),
            _ => return None,
        }
    };

    found.nullable = is_true(schema, "nullable");
    Some(found)
}

fn read_child(schema: &Tree, name: &str) -> Option<DeclType> {
    read(schema, is_true(schema, "x-kubernetes-embedded-resource"), name)
}

fn read_array(schema: &Tree, name: &str) -> Option<DeclType> {
    let item = read_child(schema.get("items")?, &format!("{name}.@idx"))?;
    let size = limit(schema, "maxItems").unwrap_or((REQUEST_BYTES_MAX - 2) / (item.bytes_min + 1));

    let kind = match schema["x-kubernetes-list-type"].as_str() {
        Some("set") => ListSemantics::Set,
        Some("map") => ListSemantics::Map(strings(&schema["x-kubernetes-list-map-keys"])),
        _ => ListSemantics::Atomic,
    };

    Some(DeclType::simple(
        CelType::list(item.of.clone()),
        DeclShape::List(Arc::new(item), kind),
        size,
        2,
    ))
}

fn read_object(schema: &Tree, is_resource: bool, name: &str) -> Option<DeclType> {
    if let Some(values) = schema
        .get("additionalProperties")
        .filter(|values| values.is_object())
    {
        let value = read_child(values, &format!("{name}.@elem"))?;
        let size = limit(schema, "maxProperties").unwrap_or((REQUEST_BYTES_MAX - 2) / (value.bytes_min + 6));
        let of = CelType::map(CelType::String, value.of.clone());
        return Some(DeclType::simple(of, DeclShape::Map(Arc::new(value)), size, 2));
    }

    let required: BTreeSet<_> = strings(&schema["required"]).into_iter().collect();
    let mut bytes_min = 2;
    let mut fields = HashMap::new();

    let mut add = |key: &str, property: &Tree| {
        let escaped = escape(key);
        let field_name = format!("{name}.{}", escaped.as_deref().unwrap_or(key));

        let Some(field) = read_child(property, &field_name) else {
            return;
        };

        if required.contains(key) && property.get("default").is_none() {
            bytes_min += key.len() as u64 + field.bytes_min + 4;
        }

        if let Some(escaped) = escaped {
            fields.insert(
                escaped,
                DeclField {
                    key: key.to_owned(),
                    schema: Arc::new(field),
                },
            );
        }
    };

    let resource = (is_resource && !describes_resource(schema)).then(|| resource_properties(schema));
    let always = resource.iter().flat_map(|tree| tree.as_object()).flatten();
    let declared = schema["properties"].as_object().into_iter().flatten();

    let hidden = |key: &str| {
        resource
            .as_ref()
            .is_some_and(|resource| resource.get(key).is_some())
    };

    for (key, property) in declared.filter(|(key, _)| !hidden(key)).chain(always) {
        add(key, property);
    }

    let object = Arc::new(ObjectDecl {
        name: name.to_owned(),
        fields,
    });

    Some(DeclType::simple(
        CelType::Object(object.clone()),
        DeclShape::Object(object),
        0,
        bytes_min,
    ))
}

/// The fields that every resource has. The next release limits the names, and a schema can lower these limits.
fn resource_properties(schema: &Tree) -> Tree {
    let text = json_tree::json!({"type": "string"});
    let mut names = json_tree::json!({"name": text, "generateName": text});

    if CelRelease::Preview.is_applied() {
        let declared = &schema["properties"]["metadata"]["properties"];

        // A generated name is longer than its prefix.
        for (key, length_max) in [("name", NAME_LENGTH_MAX), ("generateName", NAME_LENGTH_MAX - 1)] {
            let length = limit(&declared[key], "maxLength").map_or(length_max, |own| own.min(length_max));
            names[key]["maxLength"] = length.into();
        }
    }

    let metadata = json_tree::json!({"type": "object", "properties": names});
    json_tree::json!({"apiVersion": text, "kind": text, "metadata": metadata})
}

/// Whether a schema declares the fields that every resource has.
fn describes_resource(schema: &Tree) -> bool {
    let properties = &schema["properties"];
    let metadata = &properties["metadata"]["properties"];

    let texts = [
        &properties["apiVersion"],
        &properties["kind"],
        &metadata["name"],
        &metadata["generateName"],
    ];

    texts.iter().all(|property| property["type"] == "string")
}

fn read_string(schema: &Tree) -> DeclType {
    let length = limit(schema, "maxLength");
    let any = REQUEST_BYTES_MAX - 2;

    match schema["format"].as_str() {
        Some("byte") => DeclType::simple(CelType::Bytes, DeclShape::Bytes, length.unwrap_or(any), 2),
        Some("duration") => DeclType::simple(CelType::Duration, DeclShape::Duration, 32, 3),
        Some("date") => DeclType::simple(CelType::Timestamp, DeclShape::Date, 12, 12),
        Some("date-time") => DeclType::simple(CelType::Timestamp, DeclShape::DateTime, 32, 21),
        _ => {
            let choices = strings(&schema["enum"]);
            let longest = choices.iter().map(|choice| choice.len() as u64).max();

            let size = length
                .map(|length| length.saturating_mul(4))
                .or(longest)
                .unwrap_or(any);

            DeclType::simple(CelType::String, DeclShape::String, size, 2)
        }
    }
}

fn is_true(schema: &Tree, key: &str) -> bool {
    schema[key] == true
}

fn limit(schema: &Tree, key: &str) -> Option<u64> {
    schema[key].as_i64().map(|limit| limit.max(0) as u64)
}

fn strings(list: &Tree) -> Vec<String> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Tree::as_str)
        .map(str::to_owned)
        .collect()
}

const KEYWORDS: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Returns the name of a JSON field in CEL: `a.b` is `a__dot__b`. Returns `None` for a name that CEL cannot express.
pub fn escape(key: &str) -> Option<String> {
    if key.is_empty() || key.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }

    if KEYWORDS.contains(&key) {
        return Some(format!("__{key}__"));
    }

    let mut escaped = String::with_capacity(key.len());
    let mut rest = key;

    while let Some(letter) = rest.chars().next() {
        let (text, length) = match letter {
            '_' if rest.starts_with("__") => ("__underscores__", 2),
            '.' => ("__dot__", 1),
            '-' => ("__dash__", 1),
            '/' => ("__slash__", 1),
            '_' | 'a'..='z' | 'A'..='Z' | '0'..='9' => (&rest[..1], 1),
            _ => return None,
        };

        escaped.push_str(text);
        rest = &rest[length..];
    }

    Some(escaped)
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn escapes_names() {
        for (key, expected) in [
            ("name", Some("name")),
            ("a.b-c/d", Some("a__dot__b__dash__c__slash__d")),
            ("__x", Some("__underscores__x")),
            ("if", Some("__if__")),
            ("1a", None),
            ("a b", None),
            ("", None),
        ] {
            assert_eq!(escape(key).as_deref(), expected, "{key}");
        }
    }

    #[test]
    fn names_objects_after_their_place() {
        let schema = json!({"type": "object", "properties": {
            "list": {"type": "array", "items": {"type": "object", "properties": {"n": {"type": "integer"}}}},
            "unseen": {"x-kubernetes-preserve-unknown-fields": true},
        }});

        let schema = DeclType::from_openapi(&schema, true).unwrap();

        assert_eq!(
            schema.property("list").unwrap().of.to_string(),
            "list(selfType.list.@idx)"
        );

        assert!(schema.property("unseen").is_none());

        assert_eq!(
            schema.property("metadata").unwrap().property("name").unwrap().of,
            CelType::String
        );
    }

    #[test]
    fn knows_how_often_a_value_occurs() {
        let schema = json!({"type": "object", "required": ["a"], "properties": {"a": {"type": "string"}}});

        assert_eq!(
            DeclType::from_openapi(&schema, false).unwrap().cardinality_max(),
            REQUEST_BYTES_MAX / 10
        );
    }
}
