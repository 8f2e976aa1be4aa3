//! The resources and scopes that need a quota, in the format of upstream's ResourceQuotaConfiguration.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/resourcequota/apis/resourcequota`.

use json_tree::json;
use kinds::quota::QuotaRequirement;
use schema::Tree;
use schema::decode::{YamlNumbers, yaml_file};
use serde::Deserialize;

const VERSION: &str = "apiserver.config.k8s.io/v1";
const KIND: &str = "ResourceQuotaConfiguration";
const SHAPE: &str = "apiVersion kind limitedResources{apiGroup resource matchContains matchScopes{scopeName operator values}}";

const SCOPES: [&str; 7] = [
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];

const OPERATORS: [&str; 4] = ["DoesNotExist", "Exists", "In", "NotIn"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", expecting = "the key limitedResources")]
struct ResourceQuotaConfiguration {
    api_version: Option<String>,
    kind: Option<String>,
    limited_resources: Option<Vec<LimitedResource>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct LimitedResource {
    api_group: String,
    resource: String,
    match_contains: Vec<String>,
    match_scopes: Vec<ScopeRequirement>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ScopeRequirement {
    scope_name: String,
    operator: String,
    values: Vec<String>,
}

/// Reads YAML or JSON, in which `apiVersion` and `kind` may be left out.
pub(super) fn parse(text: &str) -> Result<Vec<QuotaRequirement>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }

    read(&yaml_file(text, YamlNumbers::Resolved).map_err(|error| error.to_string())?)
}

pub(crate) fn read(tree: &Tree) -> Result<Vec<QuotaRequirement>, String> {
    values::keys::check(tree, SHAPE).map_err(|error| error.to_string())?;
    let written = ResourceQuotaConfiguration::deserialize(tree).map_err(|error| error.to_string())?;

    if written.api_version.is_some_and(|version| version != VERSION)
        || written.kind.is_some_and(|kind| kind != KIND)
    {
        return Err(format!("apiVersion and kind must be {VERSION} and {KIND}"));
    }

    written
        .limited_resources
        .into_iter()
        .flatten()
        .map(requirement)
        .collect()
}

fn requirement(limited: LimitedResource) -> Result<QuotaRequirement, String> {
    if limited.resource.is_empty() {
        return Err("each entry of limitedResources needs a resource".to_owned());
    }

    Ok(QuotaRequirement {
        group: limited.api_group,
        plural: limited.resource,
        parts: limited.match_contains,
        scopes: limited.match_scopes.iter().map(scope).collect::<Result<_, _>>()?,
    })
}

/// A scope with a spelling mistake would match nothing, and so allow everything.
fn scope(
    ScopeRequirement {
        scope_name,
        operator,
        values,
    }: &ScopeRequirement,
) -> Result<Tree, String> {
    if !SCOPES.contains(&scope_name.as_str()) {
        return Err(format!("scopeName must be one of {}", SCOPES.join(", ")));
    }

    if !OPERATORS.contains(&operator.as_str()) {
        return Err(format!("operator must be one of {}", OPERATORS.join(", ")));
    }

    Ok(json!({"scopeName": scope_name, "operator": operator, "values": values}))
}
