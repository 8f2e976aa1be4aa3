//! Checks the types of a ValidatingAdmissionPolicy: its expressions are compiled again with the schemas of the resources that
//! its rules name. The results are warnings, because a policy can be about fields that do not exist yet.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/policy/validating`.

use super::params::ParamKind;
use crate::resources::catalog::{Catalog, ServedKind};
use cel_k8s::{CelEnvironment, CelType, CompileError};
use json_tree::{Map, json};
use kinds::tree;
use schema::{Schema, SchemaShape, Tree};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of kinds with which a policy is checked.
const KINDS_MAX: usize = 10;

/// The `typeChecking` of a policy.
pub(super) fn check(catalog: &Catalog, policy: &Tree) -> Tree {
    let kinds = kinds(catalog, policy);
    let params = tree::at(policy, "spec.paramKind").map(ParamKind::read);
    let params = params.map(|kind| kind.find(catalog).map_or(CelType::Dyn, |kind| type_of(kind)));

    let environments: Vec<(String, CelEnvironment)> = kinds
        .iter()
        .map(|kind| {
            let resource = &kind.resource;
            let name = format!("{}/{}, Kind={}", resource.group, resource.version, resource.kind);
            (name, environment(policy, kind, params.clone()))
        })
        .collect();

    let mut warnings = Vec::new();

    for (index, validation) in tree::list_at(policy, "spec.validations").iter().enumerate() {
        for name in ["expression", "messageExpression"] {
            let source = tree::str_at(validation, name);

            let problems =
                environments
                    .iter()
                    .filter(|_| !source.is_empty())
                    .filter_map(|(kind, environment)| match environment.compile(source) {
                        Err(CompileError::Invalid(issues)) => Some(format!("{kind}: {issues}\n")),
                        _ => None,
                    });

            let problems: Vec<String> = problems.collect();

            if !problems.is_empty() {
                let place = format!("spec.validations[{index}].{name}");
                warnings.push(json!({"fieldRef": place, "warning": problems.join("\n")}));
            }
        }
    }

    if warnings.is_empty() {
        json!({})
    } else {
        json!({"expressionWarnings": warnings})
    }
}

/// The environment in which the objects have the types of a kind.
fn environment(policy: &Tree, kind: &ServedKind, params: Option<CelType>) -> CelEnvironment {
    let object = type_of(kind);

    let mut environment = CelEnvironment::for_admission()
        .with("object", object.clone())
        .with("oldObject", object);

    if let Some(params) = params {
        environment = environment.with("params", params);
    }

    environment = environment.composed();

    for variable in tree::list_at(policy, "spec.variables") {
        let program = environment.compile(tree::str_at(variable, "expression")).ok();
        let of = program.as_ref().map(cel_k8s::Program::result_type);
        environment.compose(tree::str_at(variable, "name"), of);
    }

    environment
}

/// The kinds that the rules of a policy name, without wildcards and subresources.
fn kinds<'a>(catalog: &'a Catalog, policy: &Tree) -> Vec<&'a Arc<ServedKind>> {
    let mut found = BTreeMap::new();

    for rule in tree::list_at(policy, "spec.matchConstraints.resourceRules") {
        let texts = |name: &str| tree::strings_at(rule, name);
        let groups = texts("apiGroups");
        let versions = texts("apiVersions");

        if groups.iter().chain(&versions).any(|text| text.contains('*')) {
            continue;
        }

        for group in &groups {
            for version in &versions {
                for resource in texts("resources") {
                    if let Some(kind) = catalog.find(group, version, resource) {
                        let resource = &kind.resource;
                        found.insert((&resource.group, &resource.version, &resource.kind), kind);
                    }
                }
            }
        }
    }

    found.into_values().take(KINDS_MAX).collect()
}

fn type_of(kind: &ServedKind) -> CelType {
    let schema = describe(&kind.schema, &mut Vec::new());
    cel_k8s::DeclType::from_openapi(&schema, true).map_or(CelType::Dyn, |schema| schema.type_of().clone())
}

/// The schema in the form of OpenAPI. `within` contains the definitions around this one: one that contains itself can have any
/// fields, and so can values without a fixed form.
fn describe<'a>(schema: &'a Schema, within: &mut Vec<&'a str>) -> Tree {
    let any = || json!({"x-kubernetes-int-or-string": true});

    if !schema.name.is_empty() && within.contains(&&*schema.name) {
        return any();
    }

    within.push(&schema.name);

    let described = match &schema.shape {
        SchemaShape::Any
        | SchemaShape::Embedded
        | SchemaShape::IntOrString
        | SchemaShape::Quantity
        | SchemaShape::Either { .. } => any(),
        SchemaShape::String => json!({"type": "string"}),
        SchemaShape::Bytes => json!({"type": "string", "format": "byte"}),
        SchemaShape::Boolean => json!({"type": "boolean"}),
        SchemaShape::Integer { .. } => json!({"type": "integer"}),
        SchemaShape::Number => json!({"type": "number"}),
        SchemaShape::Time | SchemaShape::MicroTime => json!({"type": "string", "format": "date-time"}),
        SchemaShape::Struct(inner) if inner.fields.is_empty() => any(),
        SchemaShape::Struct(inner) => {
            let fields = inner.fields.iter();
            let fields = fields.map(|field| (field.name.to_string(), describe(&field.child, within)));
            let fields: Map = fields.collect();
            json!({"type": "object", "properties": fields})
        }
        SchemaShape::Map(map) => {
            json!({"type": "object", "additionalProperties": describe(&map.value, within)})
        }
        SchemaShape::List(list) => json!({"type": "array", "items": describe(&list.item, within)}),
    };

    within.pop();
    described
}
