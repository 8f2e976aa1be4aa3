//! The kind CustomResourceDefinition.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/registry/customresourcedefinition`.

use std::collections::BTreeSet;

use json_tree::{Value, json};

use super::validate;
use super::value::is_known_format;
use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors};
use crate::meta;
use crate::tree::{at, bool_at, carry_over, list_at, remove, set, set_default, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

const PREVIEW_COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Scope", "Whether the objects are in namespaces."),
    TableColumn::text("Versions", "Versions that are served."),
    TableColumn::CREATED,
    TableColumn::text("Group", "API group of the resource.").wide(),
    TableColumn::text("Kind", "Kind of the objects.").wide(),
    TableColumn::text("ShortNames", "Short names of the resource.").wide(),
    TableColumn::boolean("Established", "Whether the resource is served.").wide(),
];

pub(super) struct CrdStrategy {
    /// Whether it has the columns and the warnings of the next release.
    pub(super) is_preview: bool,
}

impl CrdStrategy {
    /// What the schemas of a definition ask for in vain.
    fn schema_warnings(&self, obj: &Value) -> BTreeSet<String> {
        let versions = list_at(obj, "spec.versions").iter();

        let mut schemas: Vec<&Value> = versions
            .filter_map(|version| at(version, "schema.openAPIV3Schema"))
            .collect();

        let mut warnings = BTreeSet::new();

        while let Some(schema) = schemas.pop() {
            warnings.extend(format_warning(schema));

            if self.is_preview {
                warnings.extend(set_warning(schema));
            }

            schemas.extend(validate::children(schema).into_iter().map(|(_, child)| child));
        }

        warnings
    }
}

fn format_warning(schema: &Value) -> Option<String> {
    let format = str_at(schema, "format");
    let is_unknown = !format.is_empty() && !is_known_format(format, str_at(schema, "type"));

    is_unknown.then(|| format!("unrecognized format {}", field::quote(format)))
}

fn set_warning(schema: &Value) -> Option<String> {
    let ty = str_at(schema, "items.type");
    let is_compound = str_at(schema, "x-kubernetes-list-type") == "set" && matches!(ty, "array" | "object");

    is_compound.then(|| {
        format!(
            "x-kubernetes-list-type: set for items of type {} is not supported by server-side apply or CEL validation rules",
            field::quote(ty)
        )
    })
}

impl Strategy for CrdStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("apiextensions.k8s.io", "v1", "customresourcedefinitions")
    }

    fn default(&self, obj: &mut Value) {
        let kind = str_at(obj, "spec.names.kind").to_owned();

        if !kind.is_empty() {
            set_text_default(obj, "spec.names.singular", kind.to_lowercase());
            set_text_default(obj, "spec.names.listKind", format!("{kind}List"));
        }

        set_default(obj, "spec.conversion", json!({"strategy": "None"}));

        if at(obj, "spec.conversion.webhook.clientConfig.service").is_some() {
            set_default(obj, "spec.conversion.webhook.clientConfig.service.port", 443);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        meta::start_generation(obj);
        let names = json!({"kind": "", "plural": ""});

        set(
            obj,
            "status",
            json!({"acceptedNames": names, "conditions": null, "storedVersions": null}),
        );

        add_stored_version(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            meta::keep_for_status(new, old);

            if strings_at(new, "status.storedVersions").is_empty() {
                add_stored_version(new);
            }

            return;
        }

        carry_over(new, old, "status");
        meta::count_generation(new, old, &["spec"]);
        add_stored_version(new);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        validate::definition(obj)
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        if sub == Subresource::Status {
            validate::status(new)
        } else {
            validate::update(new, old)
        }
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let known = old.map(|old| self.schema_warnings(old)).unwrap_or_default();
        self.schema_warnings(new).difference(&known).cloned().collect()
    }

    fn columns(&self) -> &'static [TableColumn] {
        if self.is_preview {
            PREVIEW_COLUMNS
        } else {
            columns::PLAIN
        }
    }

    fn row(&self, obj: &Value, _now: jiff::Timestamp) -> Vec<Value> {
        if !self.is_preview {
            return columns::plain_row(obj);
        }

        let is_established = list_at(obj, "status.conditions")
            .iter()
            .any(|condition| condition["type"] == "Established" && condition["status"] == "True");

        vec![
            columns::name(obj),
            json!(str_at(obj, "spec.scope")),
            json!(served_versions(obj).join(",")),
            json!(str_at(obj, "metadata.creationTimestamp")),
            json!(str_at(obj, "spec.group")),
            json!(str_at(obj, "spec.names.kind")),
            json!(strings_at(obj, "spec.names.shortNames").join(",")),
            json!(is_established),
        ]
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

/// The names of the served versions in alphabetical order, with a mark at the storage version.
fn served_versions(obj: &Value) -> Vec<String> {
    let mut names = Vec::new();

    for version in list_at(obj, "spec.versions") {
        if version["served"] == true {
            let mark = if version["storage"] == true {
                "(storage)"
            } else {
                ""
            };
            names.push(format!("{}{mark}", str_at(version, "name")));
        }
    }

    names.sort_unstable();
    names
}

fn set_text_default(obj: &mut Value, path: &str, value: String) {
    if str_at(obj, path).is_empty() {
        set(obj, path, value);
    }
}

/// Adds the storage version to those in which objects may be stored.
fn add_stored_version(obj: &mut Value) {
    let versions = list_at(obj, "spec.versions").iter();

    let storage = versions
        .clone()
        .find(|version| bool_at(version, "storage") == Some(true));

    let Some(storage) = storage.map(|version| str_at(version, "name").to_owned()) else {
        return;
    };

    let mut stored: Vec<String> = strings_at(obj, "status.storedVersions")
        .into_iter()
        .map(str::to_owned)
        .collect();

    if !stored.contains(&storage) {
        stored.push(storage);
        remove(obj, "status.storedVersions");
        set(obj, "status.storedVersions", json!(stored));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(formats: &[(&str, &str)]) -> Value {
        let mut properties = json!({});

        for (index, (ty, format)) in formats.iter().enumerate() {
            properties[format!("field{index}").as_str()] = json!({"type": ty, "format": format});
        }

        let schema = json!({"type": "object", "properties": properties});
        json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}})
    }

    #[test]
    fn a_format_without_effect_gets_a_warning_when_it_is_new() {
        let strategy = CrdStrategy { is_preview: false };

        let known = definition(&[
            ("string", "date-time"),
            ("string", "uuid-4"),
            ("string", "password"),
            ("integer", "int64"),
            ("number", "double"),
        ]);

        let old = definition(&[("string", "int32")]);
        let new = definition(&[("string", "int32"), ("integer", "uint8")]);

        assert!(strategy.warnings(&known, None).is_empty());
        assert_eq!(strategy.warnings(&old, None), [r#"unrecognized format "int32""#]);
        assert_eq!(
            strategy.warnings(&new, Some(&old)),
            [r#"unrecognized format "uint8""#]
        );
    }
}
