//! The defaults and exemptions of Pod Security, in the format of upstream's PodSecurityConfiguration.
//!
//! Upstream: `k8s.io/pod-security-admission/admission/api`.

use std::collections::{BTreeMap, BTreeSet};

use kinds::pod_security::SecurityDefaults;
use schema::Tree;
use schema::decode::{YamlNumbers, yaml_file};
use schema::selectors::names::subdomain_problems;
use serde::Deserialize;

const GROUP: &str = "pod-security.admission.config.k8s.io";
const KIND: &str = "PodSecurityConfiguration";

const SHAPE: &str = "apiVersion kind exemptions{usernames namespaces runtimeClasses}
    defaults{enforce enforce-version audit audit-version warn warn-version}";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PodSecuritySettings {
    pub(crate) defaults: SecurityDefaults,
    pub(crate) exempt_users: BTreeSet<String>,
    pub(crate) exempt_namespaces: BTreeSet<String>,
    pub(crate) exempt_runtime_classes: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", expecting = "the keys defaults and exemptions")]
struct PodSecurityConfiguration {
    api_version: Option<String>,
    kind: Option<String>,
    defaults: Option<BTreeMap<String, String>>,
    exemptions: Option<BTreeMap<String, Option<Vec<String>>>>,
}

impl PodSecuritySettings {
    /// Reads YAML or JSON, in which `apiVersion` and `kind` may be left out.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }

        let tree = yaml_file(text, YamlNumbers::Resolved).map_err(|error| error.to_string())?;
        Self::read(&tree)
    }

    pub(crate) fn read(tree: &Tree) -> Result<Self, String> {
        values::keys::check(tree, SHAPE).map_err(|error| error.to_string())?;
        let written = PodSecurityConfiguration::deserialize(tree).map_err(|error| error.to_string())?;

        let is_known = |version: &String| {
            ["v1", "v1beta1", "v1alpha1"]
                .iter()
                .any(|known| *version == format!("{GROUP}/{known}"))
        };

        if !written.api_version.iter().all(is_known) || written.kind.is_some_and(|kind| kind != KIND) {
            return Err(format!("apiVersion and kind must be {GROUP}/v1 and {KIND}"));
        }

        let defaults = written.defaults.unwrap_or_default();
        let exemptions = written.exemptions.unwrap_or_default();

        let exempt = |list: &str| {
            let mut names = BTreeSet::new();

            for name in exemptions.get(list).into_iter().flatten().flatten() {
                let is_valid = if list == "usernames" {
                    !name.is_empty()
                } else {
                    subdomain_problems(name).is_empty()
                };

                if !is_valid || !names.insert(name.clone()) {
                    return Err(format!(
                        "exemptions.{list}: {name:?} is not a valid name, or is listed twice"
                    ));
                }
            }

            Ok(names)
        };

        Ok(Self {
            defaults: SecurityDefaults::parse(|key| defaults.get(key).map_or("", String::as_str))?,
            exempt_users: exempt("usernames")?,
            exempt_namespaces: exempt("namespaces")?,
            exempt_runtime_classes: exempt("runtimeClasses")?,
        })
    }
}
