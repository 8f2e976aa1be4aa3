//! Reads the resources of the server from discovery, for controllers that handle all kinds.
//!
//! Upstream: `k8s.io/client-go/discovery`.

use std::borrow::Cow;

use controller_runtime::{Client, ResourceType, failure};
use serde::Deserialize;

/// A resource of the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServedResource {
    pub(crate) resource: ResourceType,
    pub(crate) verbs: Vec<String>,
    /// Whether this is the preferred one of the versions that have the resource. The preferred version of a group may lack it.
    pub(crate) preferred: bool,
}

impl ServedResource {
    pub(crate) fn can(&self, verb: &str) -> bool {
        self.verbs.iter().any(|served| served == verb)
    }
}

/// All resources of the server without subresources.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ResourceCatalog {
    pub(crate) served: Vec<ServedResource>,
    /// Group versions whose discovery failed, with the reason.
    pub(crate) failed: Vec<(String, String)>,
}

impl ResourceCatalog {
    /// Reads discovery. A group whose discovery fails is added to `failed` and does not cause an error.
    pub(crate) async fn read(client: &Client) -> Result<ResourceCatalog, kube::Error> {
        let mut catalog = ResourceCatalog::default();
        let legacy: ApiResourceList = client.get_path("/api/v1").await?;
        catalog.add("", "v1", 0, legacy);
        let groups: ApiGroupList = client.get_path("/apis").await?;

        for group in groups.groups {
            let start = catalog.served.len();

            for version in &group.versions {
                match client.get_path(&format!("/apis/{}", version.group_version)).await {
                    Ok(list) => catalog.add(&group.name, &version.version, start, list),
                    Err(error) => catalog
                        .failed
                        .push((version.group_version.clone(), failure::message(&error))),
                }
            }
        }

        Ok(catalog)
    }

    /// The resource of a kind in exactly this version.
    pub(crate) fn find(&self, api_version: &str, kind: &str) -> Option<&ResourceType> {
        let served = self
            .served
            .iter()
            .find(|served| served.resource.kind == kind && served.resource.api_version() == api_version)?;

        Some(&served.resource)
    }

    /// Adds the resources of a version. Those of the group begin at `start`, with the preferred version.
    fn add(&mut self, group: &str, version: &str, start: usize, list: ApiResourceList) {
        for entry in list.resources {
            if entry.name.contains('/') {
                continue;
            }

            let preferred = !self.served[start..]
                .iter()
                .any(|other| other.resource.plural == entry.name);

            let resource = ResourceType {
                group: Cow::Owned(group.to_owned()),
                version: Cow::Owned(version.to_owned()),
                plural: Cow::Owned(entry.name),
                kind: Cow::Owned(entry.kind),
                namespaced: entry.namespaced,
            };

            self.served.push(ServedResource {
                resource,
                verbs: entry.verbs,
                preferred,
            });
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ApiResourceList {
    resources: Vec<ResourceEntry>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ResourceEntry {
    name: String,
    namespaced: bool,
    kind: String,
    verbs: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ApiGroupList {
    groups: Vec<ApiGroup>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ApiGroup {
    name: String,
    versions: Vec<GroupVersion>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct GroupVersion {
    group_version: String,
    version: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resource_is_followed_in_the_first_version_that_has_it() {
        let list = |names: &[&str]| ApiResourceList {
            resources: names
                .iter()
                .map(|name| ResourceEntry {
                    name: (*name).to_owned(),
                    ..ResourceEntry::default()
                })
                .collect(),
        };

        let mut catalog = ResourceCatalog::default();
        catalog.add("example.com", "v1", 0, list(&["pears", "pears/status"]));
        catalog.add("example.com", "v1beta1", 0, list(&["gates", "pears"]));
        let preferred = catalog.served.iter().filter(|served| served.preferred);

        let preferred: Vec<_> = preferred
            .map(|served| (&*served.resource.version, &*served.resource.plural))
            .collect();

        assert_eq!(preferred, [("v1", "pears"), ("v1beta1", "gates")]);
    }
}
