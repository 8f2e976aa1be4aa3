//! Warnings for files of a volume whose paths are equal or contain each other.
//!
//! Upstream: `pkg/api/pod`.

use std::collections::BTreeMap;

use json_tree::Value;
use schema::budget::{FINDINGS_MAX, PATH_BYTES_MAX, abridged};

use crate::members::{only_if, present};
use crate::tree::{at, list_at, str_at};

/// Number of folders of a path that are compared with other files.
const FOLDERS_MAX: usize = 64;

/// Returns the first warnings for all volumes.
pub(super) fn warnings(volumes: &[Value]) -> Vec<String> {
    let of_volume = |one| only_if(may_warn(one), || volume(one));
    volumes.iter().flat_map(of_volume).take(FINDINGS_MAX).collect()
}

/// Whether a volume has an empty projection, or two paths of which one begins with the other.
fn may_warn(volume: &Value) -> bool {
    let projections = list_at(volume, "projected.sources");

    if projections
        .iter()
        .any(|source| source.as_object().is_none_or(json_tree::Map::is_empty))
    {
        return true;
    }

    let mut paths = Vec::new();

    for (_, source) in std::iter::once(volume).chain(projections).flat_map(present) {
        for (name, value) in present(source) {
            match value {
                Value::Array(items) if name == "items" => {
                    paths.extend(items.iter().map(|item| str_at(item, "path")))
                }
                Value::String(path) if name == "path" || name.ends_with("Path") => paths.push(path),
                _ => {}
            }
        }
    }

    paths
        .iter_mut()
        .for_each(|path| *path = path.trim_end_matches('/'));

    paths.sort_unstable();
    paths.windows(2).any(|pair| pair[1].starts_with(pair[0]))
}

/// A file and its source.
#[derive(Debug, Clone, PartialEq)]
struct ProjectedFile {
    path: String,
    source: String,
}

impl ProjectedFile {
    fn text(&self) -> String {
        let path = quote(&self.path);

        match self.source.as_str() {
            "" => path,
            source => format!("{path} ({source})"),
        }
    }
}

fn volume(volume: &Value) -> Vec<String> {
    let name = quote(str_at(volume, "name"));
    let mut warnings = Vec::new();

    for (source, description) in [
        (
            "configMap",
            format!("ConfigMap {}", quote(str_at(volume, "configMap.name"))),
        ),
        (
            "secret",
            format!("Secret {}", quote(str_at(volume, "secret.secretName"))),
        ),
        ("downwardAPI", "DownwardAPI".to_owned()),
    ] {
        let files = items(list_at(volume, &format!("{source}.items")), "");
        let clashes = clashes(files, &mut EarlierFiles::default());

        warnings.extend(
            clashes
                .into_iter()
                .map(|clash| format!("volume {name} ({description}): overlapping paths: {clash}")),
        );
    }

    let mut seen = EarlierFiles::default();

    for source in list_at(volume, "projected.sources") {
        if source.as_object().is_none_or(json_tree::Map::is_empty) {
            warnings.push(format!("volume {name} (Projected) has no sources provided"));
            continue;
        }

        let clashes = clashes(projected(source), &mut seen);

        warnings.extend(
            clashes
                .into_iter()
                .map(|clash| format!("volume {name} (Projected): overlapping paths: {clash}")),
        );
    }

    warnings
}

/// Quotes a name, which the warnings for all files repeat.
fn quote(name: &str) -> String {
    crate::field::quote(&abridged(name, PATH_BYTES_MAX))
}

fn items(items: &[Value], source: &str) -> Vec<ProjectedFile> {
    items
        .iter()
        .map(|item| ProjectedFile {
            path: str_at(item, "path").to_owned(),
            source: source.to_owned(),
        })
        .collect()
}

fn projected(source: &Value) -> Vec<ProjectedFile> {
    let one = |path: &str, source: String| ProjectedFile {
        path: path.to_owned(),
        source,
    };

    for (name, title) in [("configMap", "ConfigMap"), ("secret", "Secret")] {
        if let Some(keyed) = at(source, name).filter(|keyed| at(keyed, "items").is_some()) {
            return items(
                list_at(keyed, "items"),
                &format!("{title} {}", quote(str_at(keyed, "name"))),
            );
        }
    }

    if at(source, "downwardAPI.items").is_some() {
        return items(list_at(source, "downwardAPI.items"), "DownwardAPI");
    }

    if let Some(token) = at(source, "serviceAccountToken") {
        return vec![one(str_at(token, "path"), "ServiceAccountToken".to_owned())];
    }

    if let Some(bundle) = at(source, "clusterTrustBundle") {
        let name = at(bundle, "name")
            .or(at(bundle, "signerName"))
            .and_then(Value::as_str)
            .unwrap_or("");

        return vec![one(
            str_at(bundle, "path"),
            format!("ClusterTrustBundle {}", quote(name)),
        )];
    }

    let Some(certificate) = at(source, "podCertificate") else {
        return Vec::new();
    };

    [
        ("certificateChainPath", "chain"),
        ("keyPath", "key"),
        ("credentialBundlePath", "credential bundle"),
    ]
    .into_iter()
    .filter(|(name, _)| !str_at(certificate, name).is_empty())
    .map(|(name, what)| one(str_at(certificate, name), format!("PodCertificate {what}")))
    .collect()
}

/// The earlier files of a volume by their path, with their positions.
#[derive(Default)]
struct EarlierFiles {
    files: BTreeMap<String, Vec<(usize, ProjectedFile)>>,
    count: usize,
    clashes: usize,
}

impl EarlierFiles {
    /// The files with the same path, below it, and above it.
    fn overlapping<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a (usize, ProjectedFile)> {
        // `0` is the character after the slash.
        let below = self
            .files
            .range(format!("{path}/")..format!("{path}0"))
            .map(|(_, files)| files);

        let ends = path
            .match_indices('/')
            .map(|(end, _)| end)
            .take(FOLDERS_MAX)
            .chain([path.len()]);

        ends.filter_map(|end| self.files.get(&path[..end]))
            .chain(below)
            .flatten()
    }
}

/// Returns the pairs of files whose paths are equal or contain each other, and adds the files to `seen`.
fn clashes(files: Vec<ProjectedFile>, seen: &mut EarlierFiles) -> Vec<String> {
    let mut clashes = Vec::new();

    for mut file in files {
        file.path.truncate(file.path.trim_end_matches('/').len());

        if file.path.is_empty() {
            continue;
        }

        let mut hits: Vec<_> = seen
            .overlapping(&file.path)
            .take(FINDINGS_MAX - seen.clashes)
            .collect();

        hits.sort_by_key(|(position, _)| position);

        clashes.extend(
            hits.iter()
                .map(|(_, other)| format!("{} with {}", file.text(), other.text())),
        );

        seen.clashes += hits.len();
        seen.count += 1;

        seen.files
            .entry(file.path.clone())
            .or_default()
            .push((seen.count, file));
    }

    clashes
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_path_below_a_file_causes_a_warning() {
        let volumes = json!([{"name": "v", "configMap": {"name": "c", "items": [{"path": "a"}, {"path": "a/b"}, {"path": "ab"}]}}]);
        let volumes = volumes.as_array().expect("a list");

        assert_eq!(
            warnings(volumes),
            [r#"volume "v" (ConfigMap "c"): overlapping paths: "a/b" with "a""#]
        );
    }
}
