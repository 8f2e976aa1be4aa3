//! The served resources and their subresources.

use std::sync::OnceLock;

static TABLE: &str = include_str!("../../tables/resources.tsv");

/// Whether the objects of a resource belong to a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceScope {
    /// Objects belong to a namespace.
    Namespaced,
    /// Objects belong to the cluster.
    Cluster,
}

/// A served resource.
#[derive(Debug, PartialEq, Eq)]
pub struct ResourceRow {
    /// The API group, which is empty for the core group.
    pub group: &'static str,
    /// The API version.
    pub version: &'static str,
    /// The plural name, as in URLs.
    pub plural: &'static str,
    /// The singular name.
    pub singular: &'static str,
    /// The kind of the objects.
    pub kind: &'static str,
    /// The scope of the objects.
    pub scope: ResourceScope,
    /// The short names that kubectl accepts.
    pub short_names: Vec<&'static str>,
    /// The categories, such as `all` and `api-extensions`.
    pub categories: Vec<&'static str>,
    /// The supported verbs in ascending order.
    pub verbs: Vec<&'static str>,
    /// The hash of the storage version in discovery documents. Empty if objects are not stored.
    pub storage_version_hash: &'static str,
    /// The subresources in ascending order.
    pub subresources: Vec<SubresourceRow>,
}

/// A subresource such as `status` or `scale`.
#[derive(Debug, PartialEq, Eq)]
pub struct SubresourceRow {
    /// The name, which is the part after the slash.
    pub name: &'static str,
    /// The API group of the kind. It is that of the resource unless the table contains another one.
    pub group: &'static str,
    /// The API version of the kind.
    pub version: &'static str,
    /// The kind of the subresource.
    pub kind: &'static str,
    /// Whether the kind has another group or version than the resource.
    pub foreign: bool,
    /// The supported verbs in ascending order.
    pub verbs: Vec<&'static str>,
}

impl ResourceRow {
    /// Returns whether objects belong to a namespace.
    pub fn namespaced(&self) -> bool {
        self.scope == ResourceScope::Namespaced
    }

    /// Returns `group/version`, or only the version for the core group.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_owned()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// Returns `plural.group`, or only the plural for the core group. Error messages contain this name.
    pub fn qualified(&self) -> String {
        if self.group.is_empty() {
            self.plural.to_owned()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }

    /// Returns the subresource with this name.
    pub fn subresource(&self, name: &str) -> Option<&SubresourceRow> {
        self.subresources
            .iter()
            .find(|subresource| subresource.name == name)
    }
}

/// Returns all served resources in the order of discovery documents.
pub fn resources() -> &'static [ResourceRow] {
    static RESOURCES: OnceLock<Vec<ResourceRow>> = OnceLock::new();
    RESOURCES.get_or_init(|| parse(TABLE))
}

/// Returns the resource with this group, version and plural name.
pub fn resource(group: &str, version: &str, plural: &str) -> Option<&'static ResourceRow> {
    resources()
        .iter()
        .find(|resource| resource.plural == plural && resource.group == group && resource.version == version)
}

fn parse(table: &'static str) -> Vec<ResourceRow> {
    let mut resources: Vec<ResourceRow> = Vec::with_capacity(80);

    for line in table.lines().skip(1) {
        let columns: Vec<&'static str> = line.split('\t').collect();

        let [
            group,
            version,
            plural,
            kind,
            singular,
            scope,
            short,
            categories,
            verbs,
            hash,
        ] = columns[..]
        else {
            panic!("resources table: ten columns in {line:?}");
        };

        if let Some((parent, name)) = plural.split_once('/') {
            let parent = resources
                .iter_mut()
                .rfind(|resource| {
                    resource.plural == parent && resource.group == group && resource.version == version
                })
                .expect("a subresource follows its resource");

            parent
                .subresources
                .push(subresource(name, (group, version), kind, verbs));
        } else {
            resources.push(ResourceRow {
                group,
                version,
                plural,
                singular,
                kind,
                scope: if scope == "Namespaced" {
                    ResourceScope::Namespaced
                } else {
                    ResourceScope::Cluster
                },
                short_names: words(short),
                categories: words(categories),
                verbs: words(verbs),
                storage_version_hash: hash,
                subresources: Vec::new(),
            });
        }
    }

    resources
}

fn subresource(
    name: &'static str,
    parent: (&'static str, &'static str),
    kind: &'static str,
    verbs: &'static str,
) -> SubresourceRow {
    let mut parts = kind.rsplitn(3, '/');
    let kind = parts.next().unwrap_or(kind);
    let version = parts.next();
    let group = parts.next();

    SubresourceRow {
        name,
        group: group.unwrap_or(parent.0),
        version: version.unwrap_or(parent.1),
        kind,
        foreign: version.is_some(),
        verbs: words(verbs),
    }
}

fn words(column: &'static str) -> Vec<&'static str> {
    if column.is_empty() {
        Vec::new()
    } else {
        column.split(',').collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_have_subresources() {
        let deployments = resource("apps", "v1", "deployments").expect("served");
        assert_eq!(deployments.short_names, ["deploy"]);
        assert!(deployments.namespaced());
        let scale = deployments.subresource("scale").expect("served");

        assert_eq!(
            (scale.group, scale.version, scale.kind, scale.foreign),
            ("autoscaling", "v1", "Scale", true)
        );

        let nodes = resource("", "v1", "nodes").expect("served");

        assert_eq!(
            (nodes.scope, nodes.qualified()),
            (ResourceScope::Cluster, "nodes".to_owned())
        );

        assert_eq!(
            resources()
                .iter()
                .map(|r| 1 + r.subresources.len())
                .sum::<usize>(),
            130
        );
    }
}
