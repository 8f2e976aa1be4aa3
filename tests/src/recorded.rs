//! Objects of every kind: the bodies of recorded requests with which upstream has created an object. Tests and
//! benchmarks take their objects from here, so that they need no change for a newly served kind.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

/// The collection of a kind.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Collection {
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    pub plural: String,
}

/// A body with which upstream has created an object.
#[derive(Debug, Clone)]
pub struct RecordedCreate {
    /// Empty for cluster-scoped kinds.
    pub namespace: String,
    pub body: Value,
}

impl Collection {
    /// The path of the collection in a namespace, which is empty for cluster-scoped kinds.
    pub fn path(&self, namespace: &str) -> String {
        let Self {
            group,
            version,
            plural,
        } = self;

        let root = match group.as_str() {
            "" => format!("/api/{version}"),
            group => format!("/apis/{group}/{version}"),
        };

        match namespace {
            "" => format!("{root}/{plural}"),
            namespace => format!("{root}/namespaces/{namespace}/{plural}"),
        }
    }

    /// Reads `/apis/apps/v1/namespaces/x/deployments` as `apps/v1` deployments in `x`. The path of an object or
    /// subresource is not a collection.
    fn read(path: &str) -> Option<(Self, String)> {
        let path = path.split('?').next()?;
        let mut parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();

        if parts.first() == Some(&"api") {
            parts.insert(1, "");
        }

        let mut namespace = "";

        if parts.len() > 5 && parts[3] == "namespaces" {
            namespace = parts.drain(3..5).nth(1)?;
        }

        let [_, group, version, plural] = parts.as_slice() else {
            return None;
        };

        let [group, version, plural] = [group, version, plural].map(|part| (*part).to_owned());

        Some((
            Self {
                group,
                version,
                plural,
            },
            namespace.to_owned(),
        ))
    }
}

/// All recorded bodies. Those of a kind are sorted by size, the largest first.
pub fn created() -> BTreeMap<Collection, Vec<RecordedCreate>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("upstream/recorded/scenarios");
    let mut found: BTreeMap<Collection, Vec<RecordedCreate>> = BTreeMap::new();

    for entry in std::fs::read_dir(folder)
        .expect("the recorded requests")
        .flatten()
    {
        let path = entry.path();

        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();

        let Some(stem) = name
            .strip_suffix(".jsonl")
            .filter(|stem| !stem.ends_with(".answers"))
        else {
            continue;
        };

        let answers = lines(&path.with_file_name(format!("{stem}.answers.jsonl")));

        let accepted: Vec<&Value> = answers
            .iter()
            .filter(|answer| answer["status"] == 201)
            .map(|answer| &answer["id"])
            .collect();

        for step in lines(&path)
            .into_iter()
            .filter(|step| step["m"] == "POST" && accepted.contains(&&step["id"]))
        {
            let is_whole = step["b"].is_object() && !step["b"].to_string().contains("${");
            let read = Collection::read(step["p"].as_str().unwrap_or_default()).filter(|_| is_whole);

            if let Some((collection, namespace)) = read {
                found.entry(collection).or_default().push(RecordedCreate {
                    namespace,
                    body: step["b"].clone(),
                });
            }
        }
    }

    for bodies in found.values_mut() {
        bodies.sort_by_key(|created| Reverse(created.body.to_string().len()));
    }

    found
}

/// An object of each kind that needs a feature gate. The recordings have none.
pub fn gated() -> impl Iterator<Item = (Collection, Vec<RecordedCreate>)> {
    lines(&Path::new(env!("CARGO_MANIFEST_DIR")).join("upstream/recorded/gated.jsonl"))
        .into_iter()
        .map(|body| {
            let text = |name: &str| body[name].as_str().expect("a type");
            let (group, version) = text("apiVersion").split_once('/').expect("a group");

            let collection = Collection {
                group: group.into(),
                version: version.into(),
                plural: text("kind").to_lowercase() + "s",
            };

            (
                collection,
                vec![RecordedCreate {
                    namespace: "default".into(),
                    body,
                }],
            )
        })
}

fn lines(path: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(path).expect("a recorded file");

    let steps = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));

    steps
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_and_its_collection_convert_both_ways() {
        for (path, namespace) in [
            ("/api/v1/nodes", ""),
            ("/api/v1/namespaces", ""),
            ("/api/v1/namespaces/x/pods", "x"),
            ("/apis/apps/v1/namespaces/x/deployments", "x"),
            ("/apis/storage.k8s.io/v1/storageclasses", ""),
        ] {
            let (collection, read) = Collection::read(path).expect("a collection");

            assert_eq!(
                (collection.path(&read).as_str(), read.as_str()),
                (path, namespace)
            );
        }

        assert_eq!(Collection::read("/api/v1/namespaces/x/pods/p/binding"), None);
    }
}
