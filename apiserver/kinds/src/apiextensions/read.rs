//! Reads the names, versions and schemas of a custom resource from its definition.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use json_tree::{Value, json};
use schema::Schema;
use schema::structural::StructuralSchema;
use schema::work;

use super::json_path::JsonPath;
use super::rules::RuleNode;
use super::status::is_true;
use crate::resource::version_rank;
use crate::tree::{at, bool_at, int_at, list_at, str_at, strings_at};

/// Returns the whole definition again. Schemas are large and most of them are never used, so that they are read from the
/// stored definition when they are first needed.
pub type DefinitionLoader = Arc<dyn Fn() -> Value + Send + Sync>;

/// Returns the schema of the version at a position.
type SchemaLoader = Arc<dyn Fn(usize) -> Value + Send + Sync>;

/// Up to this number of versions, each loads the whole definition for its schema.
const RELOADS_MAX: usize = 16;

type BoxedLazy<T> = LazyLock<T, Box<dyn FnOnce() -> T + Send>>;

/// A definition whose resource is served.
pub struct CustomDefinition {
    /// API group.
    pub group: String,
    /// Plural name, the one in URLs.
    pub plural: String,
    /// Singular name.
    pub singular: String,
    /// Kind of the objects.
    pub kind: String,
    /// Kind of lists.
    pub list_kind: String,
    /// Short names.
    pub short_names: Vec<String>,
    /// Categories such as `all`.
    pub categories: Vec<String>,
    /// Identifies the content of the definition on all servers.
    pub identity: String,
    /// Whether objects live in a namespace.
    pub namespaced: bool,
    /// Whether a webhook converts objects between versions.
    pub converted_by_webhook: bool,
    /// Whether the definition is being deleted.
    pub terminating: bool,
    /// Whether no object can have been stored under another schema than the current one.
    pub is_original: bool,
    /// All versions, including those that are not served.
    pub versions: Vec<DefinitionVersion>,
    /// The position of the version in which objects are stored.
    pub storage: usize,
    pub(super) selectable: Vec<SelectableField>,
}

/// A version of a resource.
pub struct DefinitionVersion {
    /// The name, for example `v1`.
    pub name: String,
    /// Whether clients can use the version.
    pub served: bool,
    /// Whether it has the subresource `status`.
    pub status: bool,
    /// The fields behind the subresource `scale`.
    pub scale: Option<ScalePaths>,
    /// The warning for everyone who uses the version.
    pub(super) deprecation: Option<String>,
    /// The definitions of the columns after the first one, and where their cells are.
    pub(super) columns: Vec<Value>,
    pub(super) cells: Vec<(String, Option<JsonPath>)>,
    /// The fields that selectors can name.
    pub(super) fields: Vec<String>,
    schema: BoxedLazy<Schema>,
    rules: BoxedLazy<Option<RuleNode>>,
    place: usize,
    source: SchemaLoader,
}

/// The fields of an object behind its subresource `scale`, as dotted paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScalePaths {
    /// The wanted number of replicas.
    pub replicas: String,
    /// The present number of replicas.
    pub status: String,
    /// The label selector.
    pub selector: Option<String>,
}

/// A field that selectors can name.
pub(super) struct SelectableField {
    pub(super) name: String,
    /// The name under which the value is indexed. It contains the generation of the definition, because an older index
    /// can lack the field or a default.
    pub(super) stored: String,
    pub(super) path: Option<JsonPath>,
}

impl CustomDefinition {
    /// Reads a definition; `None` if its resource is not served yet.
    pub fn read(definition: &Value, source: &DefinitionLoader) -> Option<Self> {
        if !is_true(definition, "Established") {
            return None;
        }

        let names = at(definition, "status.acceptedNames")?;
        let name = |key: &str| str_at(names, key).to_owned();
        let owned = |key: &str| strings_at(names, key).into_iter().map(str::to_owned).collect();
        let group = str_at(definition, "spec.group").to_owned();
        let all = list_at(definition, "spec.versions");

        let storage = all
            .iter()
            .position(|version| bool_at(version, "storage") == Some(true))?;

        let generation = int_at(definition, "metadata.generation").unwrap_or(0);
        let schemas = schema_loader(source, all.len());

        let mut versions: Vec<DefinitionVersion> = (0..all.len())
            .map(|place| DefinitionVersion::read(&all[place], place, &group, names, &schemas))
            .collect();

        let is_current = |version: &&Value| {
            bool_at(version, "served") == Some(true) && bool_at(version, "deprecated") != Some(true)
        };

        let newest = all
            .iter()
            .filter(is_current)
            .map(|version| str_at(version, "name"))
            .max_by_key(|name| version_rank(name));

        for place in 0..versions.len() {
            if bool_at(&all[place], "deprecated") == Some(true) {
                versions[place].deprecation =
                    Some(deprecation(&all[place], newest, &group, str_at(names, "kind")));
            }
        }

        let mut selectable = Vec::new();
        let mut seen = BTreeSet::new();

        for field in versions.iter().flat_map(|version| &version.fields) {
            if seen.insert(field) {
                let stored = format!("{field}@{generation}");
                let path = JsonPath::parse(&format!(".{field}"));

                selectable.push(SelectableField {
                    name: field.clone(),
                    stored,
                    path,
                });
            }
        }

        Some(Self {
            plural: name("plural"),
            singular: name("singular"),
            kind: name("kind"),
            list_kind: name("listKind"),
            short_names: owned("shortNames"),
            categories: owned("categories"),
            namespaced: str_at(definition, "spec.scope") == "Namespaced",
            converted_by_webhook: str_at(definition, "spec.conversion.strategy") == "Webhook",
            terminating: at(definition, "metadata.deletionTimestamp").is_some(),
            is_original: generation == 1 && all.len() == 1,
            identity: format!("{}/{generation}", str_at(definition, "metadata.uid")),
            group,
            versions,
            storage,
            selectable,
        })
    }
}

/// The warning for everyone who uses a deprecated version.
fn deprecation(version: &Value, newest: Option<&str>, group: &str, kind: &str) -> String {
    if let Some(text) = at(version, "deprecationWarning").and_then(Value::as_str) {
        return text.to_owned();
    }

    let name = str_at(version, "name");
    let newer = newest.filter(|newest| version_rank(newest) > version_rank(name));
    let instead = newer.map(|newer| format!("; use {group}/{newer} {kind}"));

    format!(
        "{group}/{name} {kind} is deprecated{}",
        instead.unwrap_or_default()
    )
}

impl DefinitionVersion {
    fn read(version: &Value, place: usize, group: &str, names: &Value, source: &SchemaLoader) -> Self {
        let mut columns = list_at(version, "additionalPrinterColumns").to_vec();

        if columns.is_empty() {
            columns.push(json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}));
        }

        let fields = list_at(version, "selectableFields").iter();
        let fields = fields.map(|field| str_at(field, "jsonPath").trim_start_matches('.').to_owned());
        let name = str_at(version, "name").to_owned();
        let reversed: Vec<&str> = group.split('.').rev().collect();
        let definition = format!("{}.{name}.{}", reversed.join("."), str_at(names, "kind"));
        let later = source.clone();

        let schema: BoxedLazy<Schema> = LazyLock::new(Box::new(move || {
            Schema::from_structural(definition, StructuralSchema::read(&later(place)))
        }));

        let later = source.clone();

        // The rules are kept, so the limit of the write that needs them first must not cut them short.
        let rules: BoxedLazy<Option<RuleNode>> = LazyLock::new(Box::new(move || {
            work::uninterrupted(|| RuleNode::read(&later(place), true))
        }));

        Self {
            name,
            served: bool_at(version, "served") == Some(true),
            status: at(version, "subresources.status").is_some(),
            scale: at(version, "subresources.scale").map(ScalePaths::read),
            deprecation: None,
            cells: columns
                .iter()
                .map(|column| {
                    (
                        str_at(column, "type").to_owned(),
                        JsonPath::parse(str_at(column, "jsonPath")),
                    )
                })
                .collect(),
            columns: columns.iter().map(column).collect(),
            fields: fields.collect(),
            schema,
            rules,
            place,
            source: source.clone(),
        }
    }

    /// The schema as it is in the definition.
    pub fn published_schema(&self) -> Value {
        (self.source)(self.place)
    }

    /// The fields that selectors can name.
    pub fn selectable(&self) -> &[String] {
        &self.fields
    }

    /// The schema of the objects.
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// The validation rules. They are compiled when the first object is written.
    pub(super) fn rules(&self) -> Option<&RuleNode> {
        // As in upstream, rules in `allOf` do not run if there are no others.
        if self.structural().has_rules {
            self.rules.as_ref()
        } else {
            None
        }
    }

    /// The part of the schema that validates objects.
    pub fn structural(&self) -> &StructuralSchema {
        static NONE: LazyLock<StructuralSchema> = LazyLock::new(StructuralSchema::default);
        self.schema.custom.as_deref().unwrap_or(&NONE)
    }
}

impl ScalePaths {
    fn read(scale: &Value) -> Self {
        let path = |name: &str| str_at(scale, name).trim_start_matches('.').to_owned();
        let selector = Some(path("labelSelectorPath")).filter(|path| !path.is_empty());

        Self {
            replicas: path("specReplicasPath"),
            status: path("statusReplicasPath"),
            selector,
        }
    }
}

/// Reads schemas from the stored definition. If it has many versions, it is loaded once, and their schemas are kept as texts.
fn schema_loader(source: &DefinitionLoader, versions: usize) -> SchemaLoader {
    let source = source.clone();
    let schema = |version: &Value| at(version, "schema.openAPIV3Schema").cloned().unwrap_or_default();

    if versions <= RELOADS_MAX {
        return Arc::new(move |place| {
            list_at(&source(), "spec.versions")
                .get(place)
                .map(schema)
                .unwrap_or_default()
        });
    }

    let texts: BoxedLazy<Vec<String>> = LazyLock::new(Box::new(move || {
        list_at(&source(), "spec.versions")
            .iter()
            .map(|version| schema(version).to_string())
            .collect()
    }));

    Arc::new(move |place| {
        texts
            .get(place)
            .map(|text| serde_json::from_str(text).expect("it was printed from a tree"))
            .unwrap_or_default()
    })
}

/// A column as a Table defines it.
fn column(column: &Value) -> Value {
    let text = |name: &str| str_at(column, name);

    let description = match text("description") {
        "" => format!(
            "Custom resource definition column (in JSONPath format): {}",
            text("jsonPath")
        ),
        own => own.to_owned(),
    };

    json!({
        "name": text("name"),
        "type": text("type"),
        "format": text("format"),
        "description": description,
        "priority": int_at(column, "priority").unwrap_or(0),
    })
}
