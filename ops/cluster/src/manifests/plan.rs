//! What the cluster remembers of a manifest, and the decisions about its objects. Every doubt keeps an object.
//!
//! An object that is missing from a file was not necessarily removed on purpose: the file may be truncated, or the object
//! may have moved to another file. Deletions therefore wait while any manifest is invalid, unreadable or different between
//! servers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use controller_runtime::ObjectMetadata;
use json_tree::{Value, json};
use netproxy::views::{UntypedObject, text};
use serde::{Deserialize, Serialize};

use super::{ADD_HELM_CONTROLLER, HELM_GROUP};

/// The beginning of the problem of an object whose definition is missing. Its API version follows.
pub(super) const NO_SUCH_KIND: &str = "the cluster has no such kind in";
/// The namespace and the label of the ConfigMaps with the records.
pub(super) const NAMESPACE: &str = "kube-system";
pub(super) const LABEL: &str = "kontiki.local/manifest";
/// The annotation of the objects that a manifest has created. No other object is deleted, whatever a record says.
pub(super) const CREATED: &str = "kontiki.local/created-by-manifest";
/// The annotation with the file that has applied an object last. Only that file deletes it. Early releases let
/// every writer of ConfigMaps in kube-system change the records, so a stored record alone proves nothing.
pub const FILE: &str = "kontiki.local/manifest-file";

/// The kinds that others need, in this order.
const FIRST: [&str; 6] = [
    "Namespace",
    "CustomResourceDefinition",
    "PriorityClass",
    "RuntimeClass",
    "ServiceAccount",
    "LimitRange",
];

/// The kinds that would refuse other objects until their pods run.
const LAST: [&str; 2] = ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"];

/// The kinds whose deletion destroys data or other objects.
const WITH_DATA: [&str; 4] = [
    "Namespace",
    "CustomResourceDefinition",
    "PersistentVolumeClaim",
    "PersistentVolume",
];

/// With these limits, a record fits into a ConfigMap.
const OBJECTS_MAX: usize = 2000;
const MESSAGES_MAX: usize = 10;
const MESSAGE_CHARS_MAX: usize = 500;

/// The content of a file.
pub(super) struct ParsedManifest {
    /// In the order in which they are applied.
    pub(super) objects: Vec<Value>,
    /// Whether the text ends as a complete file does.
    is_terminated: bool,
}

/// An object in any version. The namespace is `default` if the file names none, and has no meaning for some kinds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ObjectId {
    pub(super) group: String,
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) namespace: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ManifestRecord {
    #[serde(skip)]
    pub(super) file: String,
    /// The resourceVersion; empty if the record is not stored.
    #[serde(skip)]
    pub(super) version: String,
    /// What each server has, by its id.
    pub(super) copies: BTreeMap<String, ServerFile>,
    /// The checksums of the versions that `objects` and `problems` describe, and of the last one without a problem.
    pub(super) listed: String,
    pub(super) attempted: String,
    pub(super) applied: String,
    pub(super) objects: BTreeSet<ObjectId>,
    /// Whether the listed version ends as a complete file does.
    is_terminated: bool,
    /// The objects of earlier versions of the file that are still to be deleted, and why that has not happened.
    pub(super) dropped: BTreeSet<ObjectId>,
    pub(super) held: String,
    pub(super) problems: Vec<String>,
    /// Messages about the objects that another file has too.
    pub(super) remarks: Vec<String>,
    /// Some of the objects that the last change has dropped and that are never deleted. The log names all.
    pub(super) kept: BTreeSet<ObjectId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ServerFile {
    pub(super) server: String,
    pub(super) checksum: String,
    /// Why the server cannot read the file.
    pub(super) problem: String,
}

/// A file as `kontiki status` shows it.
#[derive(Debug, Serialize)]
pub struct ManifestStatus {
    /// The name of the file in the folder of manifests.
    pub file: String,
    /// `applied`, `pending`, `failed` or `differs`.
    pub state: &'static str,
    pub(crate) servers: Vec<String>,
    pub(crate) objects: usize,
    /// What needs attention, each with its fix.
    #[serde(skip)]
    pub findings: Vec<(String, &'static str)>,
}

/// The reason why no object of a file is applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum ManifestFileError {
    #[error(transparent)]
    NotText(access::text_file::NotText),
    /// The message of the YAML parser.
    #[error("{0}")]
    Syntax(String),
    #[error("{0}")]
    Interrupted(Box<dyn std::error::Error + Send + Sync>),
    #[error("it has no objects, and may be incomplete")]
    Empty,
    #[error("an object lacks apiVersion, kind or metadata.name")]
    Unidentified,
    #[error("{0}: metadata.annotations must have keys with values")]
    Annotations(ObjectId),
    #[error("it has {0} twice")]
    Duplicate(ObjectId),
    #[error("it no longer ends with a line break, and may be incomplete")]
    Unterminated,
    #[error("it has or drops more than {OBJECTS_MAX} objects; split it")]
    TooManyObjects,
}

impl ParsedManifest {
    pub(super) fn parse(file: &str) -> Result<Self, ManifestFileError> {
        let mut objects = apiserver::documents(file).map_err(ManifestFileError::Syntax)?;

        if objects.is_empty() {
            return Err(ManifestFileError::Empty);
        }

        let mut ids = BTreeSet::new();

        for object in &objects {
            let metadata = &object["metadata"];

            if [&object["apiVersion"], &object["kind"], &metadata["name"]]
                .iter()
                .any(|field| text(field).is_empty())
            {
                return Err(ManifestFileError::Unidentified);
            }

            let id = ObjectId::of(object);

            if !matches!(metadata["annotations"], Value::Null | Value::Object(_)) {
                return Err(ManifestFileError::Annotations(id));
            }

            if let Some(twice) = ids.replace(id) {
                return Err(ManifestFileError::Duplicate(twice));
            }
        }

        objects.sort_by_key(|object| {
            let kind = text(&object["kind"]);

            (
                FIRST
                    .iter()
                    .position(|first| *first == kind)
                    .unwrap_or(FIRST.len()),
                LAST.contains(&kind),
            )
        });

        let is_json = file.trim_start().starts_with('{') && file.ends_with('}');

        Ok(Self {
            objects,
            is_terminated: file.ends_with('\n') || is_json,
        })
    }
}

impl ObjectId {
    pub(super) fn of(object: &Value) -> Self {
        let namespace = text(&object["metadata"]["namespace"]);

        Self {
            group: text(&object["apiVersion"])
                .split_once('/')
                .unwrap_or_default()
                .0
                .to_owned(),
            kind: text(&object["kind"]).to_owned(),
            name: text(&object["metadata"]["name"]).to_owned(),
            namespace: if namespace.is_empty() {
                "default"
            } else {
                namespace
            }
            .to_owned(),
        }
    }

    pub(super) fn runs_once(&self) -> bool {
        matches!((&*self.group, &*self.kind), ("batch", "Job") | ("", "Pod"))
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.namespace {
            "default" => write!(out, "{} {}", self.kind, self.name),
            namespace => write!(out, "{} {namespace}/{}", self.kind, self.name),
        }
    }
}

impl ManifestRecord {
    pub(super) fn of(file: &str) -> Self {
        Self {
            file: file.to_owned(),
            ..Self::default()
        }
    }

    /// A damaged record names no objects, and so deletes none.
    pub(super) fn read(UntypedObject { metadata, data, .. }: &UntypedObject) -> Option<Self> {
        let stored: Self = data
            .get("record")
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default();

        let record = Self {
            file: data.get("file")?.clone(),
            version: metadata.resource_version.clone(),
            ..stored
        };

        (record.name() == metadata.name).then_some(record)
    }

    pub(super) fn name(&self) -> String {
        let readable = self
            .file
            .to_lowercase()
            .replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");

        format!("manifest-{readable:.40}-{:.12}", checksum(self.file.as_bytes()))
    }

    pub(super) fn config_map(&self) -> Value {
        let metadata =
            json!({"name": self.name(), "resourceVersion": self.version, "labels": {LABEL: "true"}});

        json!({"metadata": metadata, "data": {"file": self.file, "record": json!(self).to_string()}})
    }

    /// The checksum, if all servers that have the file can read it and have the same.
    pub(super) fn agreed(&self) -> Option<&String> {
        let first = &self.copies.values().next()?.checksum;
        (!first.is_empty() && self.copies.values().all(|copy| copy.checksum == *first)).then_some(first)
    }

    /// Takes the objects of a version, and notes those that it no longer has.
    pub(super) fn list(
        &mut self,
        checksum: &str,
        manifest: &ParsedManifest,
    ) -> Result<(), ManifestFileError> {
        // An object that is cut off would lose the fields after the cut.
        if self.is_terminated && !manifest.is_terminated {
            return Err(ManifestFileError::Unterminated);
        }

        let objects: BTreeSet<ObjectId> = manifest.objects.iter().map(ObjectId::of).collect();
        let dropped: BTreeSet<ObjectId> = &(&self.objects | &self.dropped) - &objects;

        if objects.len() > OBJECTS_MAX || dropped.len() > OBJECTS_MAX {
            return Err(ManifestFileError::TooManyObjects);
        }

        if self.listed != checksum {
            self.kept.clear();
        }

        self.is_terminated = manifest.is_terminated;
        self.listed = checksum.to_owned();
        self.objects = objects;
        self.dropped = dropped;
        Ok(())
    }

    /// Notes the result of an attempt.
    pub(super) fn report(&mut self, checksum: &str, problems: Vec<String>) {
        self.attempted = checksum.to_owned();
        self.problems = problems;

        self.kept = std::mem::take(&mut self.kept)
            .into_iter()
            .take(MESSAGES_MAX)
            .collect();

        for messages in [&mut self.problems, &mut self.remarks] {
            if messages.len() > MESSAGES_MAX {
                let more = messages.split_off(MESSAGES_MAX - 1).len();
                messages.push(format!("the same holds for {more} more objects"));
            }

            messages
                .iter_mut()
                .for_each(|message| *message = format!("{message:.MESSAGE_CHARS_MAX$}"));
        }
    }

    /// The file that applies an object in the place of this one. Two files would otherwise undo each other.
    pub(super) fn preceding<'a>(
        &self,
        mut others: impl Iterator<Item = &'a Self>,
        id: &ObjectId,
        is_namespaced: bool,
    ) -> Option<&'a str> {
        others
            .find(|other| other.file < self.file && other.has(id, is_namespaced))
            .map(|other| &*other.file)
    }

    /// Why nothing of this file may be deleted now. `present` are all records as they are stored.
    pub(super) fn doubt(&self, present: &BTreeMap<String, Self>) -> Option<String> {
        if !self.is_terminated {
            return Some("the file does not end with a line break, and may be incomplete".to_owned());
        }

        if present
            .get(&self.file)
            .is_none_or(|stored| stored.listed != self.listed)
        {
            return Some("its record has changed".to_owned());
        }

        let unknown = present
            .values()
            .find(|record| record.agreed() != Some(&record.listed))?;

        Some(format!(
            "{} may have them, and is invalid, unreadable or differs between servers",
            unknown.file
        ))
    }

    pub(super) fn state(&self) -> ManifestStatus {
        let mut findings = Vec::new();

        for ServerFile { server, problem, .. } in self.copies.values().filter(|copy| !copy.problem.is_empty())
        {
            findings.push((
                format!("server {server} cannot read it: {problem}"),
                "repair or remove it there",
            ));
        }

        let state = match self.agreed() {
            None if !findings.is_empty() => "failed",
            None if self.copies.is_empty() => "pending",
            None => {
                let copies = self
                    .copies
                    .values()
                    .map(|copy| format!("{:.8} on {}", copy.checksum, copy.server));

                let what = format!(
                    "it is not applied while it differs: {}",
                    copies.collect::<Vec<_>>().join(", ")
                );

                findings.push((
                    what,
                    "give these running servers the same file, or keep it on one of them only",
                ));

                "differs"
            }
            Some(checksum) if *checksum != self.attempted => "pending",
            Some(_) if self.problems.is_empty() => {
                findings.extend(self.notes());
                "applied"
            }
            Some(_) => {
                let problems = self.problems.iter();
                findings.extend(problems.map(|problem| (problem.clone(), fix_of(problem))));
                "failed"
            }
        };

        let servers = self.copies.values().map(|copy| copy.server.clone()).collect();

        ManifestStatus {
            file: self.file.clone(),
            state,
            servers,
            objects: self.objects.len(),
            findings,
        }
    }

    fn notes(&self) -> impl Iterator<Item = (String, &'static str)> {
        let held = self.dropped.first().map(|first| {
            let more = if self.dropped.len() > 1 {
                format!(" and {} more", self.dropped.len() - 1)
            } else {
                String::new()
            };

            (
                format!("the deletion of {first}{more} waits: {}", self.held),
                "remove that cause, or wait",
            )
        });

        let remarks = self
            .remarks
            .iter()
            .map(|remark| (remark.clone(), "remove it from one of the files"));

        let kept = self.kept.iter().map(|id| {
            let what = format!(
                "{id} is no longer in the file, and stays because {}",
                reason_to_keep(id)
            );

            (what, "delete it yourself if it is no longer needed")
        });

        held.into_iter().chain(remarks).chain(kept)
    }

    fn has(&self, id: &ObjectId, is_namespaced: bool) -> bool {
        if is_namespaced {
            return self.objects.contains(id);
        }

        let first = ObjectId {
            namespace: String::new(),
            ..id.clone()
        };

        let found = self.objects.range(first..).next();
        found.is_some_and(|found| (&found.group, &found.kind, &found.name) == (&id.group, &id.kind, &id.name))
    }
}

/// Whether any file has an object.
pub(super) fn is_listed<'a>(
    mut records: impl Iterator<Item = &'a ManifestRecord>,
    id: &ObjectId,
    is_namespaced: bool,
) -> bool {
    records.any(|record| record.has(id, is_namespaced))
}

/// Whether an object that no file has is deleted, because the record of `file` names it.
pub(super) fn may_delete(file: &str, id: &ObjectId, present: &ObjectMetadata) -> bool {
    present.annotations.contains_key(CREATED)
        && present
            .annotations
            .get(FILE)
            .is_some_and(|applied_by| applied_by == file)
        && !WITH_DATA.contains(&&*id.kind)
}

pub(super) fn reason_to_keep(id: &ObjectId) -> &'static str {
    if WITH_DATA.contains(&&*id.kind) {
        "its deletion would destroy data"
    } else {
        "no manifest has created it, or it lacks the annotation of this file"
    }
}

pub(super) fn checksum(bytes: &[u8]) -> String {
    digest(&SHA256, bytes)
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// A record has only the text of a problem.
fn fix_of(problem: &str) -> &'static str {
    if problem.contains(&format!("{NO_SUCH_KIND} {HELM_GROUP}/")) {
        ADD_HELM_CONTROLLER
    } else {
        "correct the file or the cause; it is tried again by itself"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use OnServer::{Latest, Other, Unreadable};

    /// A manifest from words of the form `KIND/NAMESPACE/NAME`.
    fn manifest(words: &str) -> Result<ParsedManifest, ManifestFileError> {
        let document = |word: &str| {
            let [kind, namespace, name] = word.split('/').collect::<Vec<_>>()[..] else {
                panic!("{word}")
            };

            format!(
                "---\n{{apiVersion: v1, kind: {kind}, metadata: {{name: '{name}', namespace: '{namespace}'}}}}\n"
            )
        };

        ParsedManifest::parse(&words.split_whitespace().map(document).collect::<String>())
    }

    /// What one server has of a file.
    #[derive(Debug)]
    enum OnServer {
        Latest,
        Other,
        Unreadable,
    }

    /// The record of a file that has had these versions. `copies` has one item for each server.
    fn record(file: &str, versions: &[&str], copies: &[OnServer]) -> ManifestRecord {
        let mut record = ManifestRecord::of(file);

        versions
            .iter()
            .for_each(|words| record.list("latest", &manifest(words).unwrap()).unwrap());

        for (number, copy) in copies.iter().enumerate() {
            let (checksum, problem) = match copy {
                Latest => ("latest", ""),
                Other => ("other", ""),
                Unreadable => ("", "denied"),
            };

            record.copies.insert(
                number.to_string(),
                ServerFile {
                    server: "s".into(),
                    checksum: checksum.into(),
                    problem: problem.into(),
                },
            );
        }

        record
    }

    #[test]
    fn a_manifest_has_definitions_first_and_no_doubtful_objects() {
        let sorted =
            manifest("ValidatingWebhookConfiguration//w Thing//t CustomResourceDefinition//d Namespace//n");

        let names: Vec<_> = sorted
            .unwrap()
            .objects
            .iter()
            .map(|object| ObjectId::of(object).name)
            .collect();

        assert_eq!(names, ["n", "d", "t", "w"]);

        for (words, part) in [
            ("", "no objects"),
            ("Pod//", "lacks"),
            ("Pod//a Pod/default/a", "Pod a twice"),
        ] {
            assert!(
                manifest(words)
                    .err()
                    .is_some_and(|why| why.to_string().contains(part)),
                "{words}"
            );
        }
    }

    #[test]
    fn a_manifest_drops_only_what_no_file_has() {
        let own = record(
            "b",
            &[
                "Role/x/a Role//b Role//c",
                "Role//c Role//d",
                "Role/y/a Role/default/b",
            ],
            &[Latest],
        );

        let other = record("a", &["Role//d"], &[Latest]);

        let deleted = |is_namespaced| {
            let dropped = own
                .dropped
                .iter()
                .filter(|id| !is_listed([&own, &other].into_iter(), id, is_namespaced));

            dropped.map(ToString::to_string).collect::<Vec<_>>()
        };

        assert_eq!(deleted(true), ["Role x/a", "Role c"]);

        assert_eq!(
            deleted(false),
            ["Role c"],
            "another namespace names the same object of the cluster"
        );

        let shared = other.objects.first().unwrap();
        assert_eq!(own.preceding([&other].into_iter(), shared, true), Some("a"));

        assert_eq!(
            ManifestRecord::of("0").preceding([&other].into_iter(), shared, true),
            None
        );
    }

    #[test]
    fn a_manifest_deletes_nothing_in_doubt() {
        for (own, other, is_terminated, doubt, state) in [
            (vec![Latest, Latest], vec![Latest], true, None, "pending"),
            (
                vec![Latest],
                vec![Latest],
                false,
                Some("the file does not end"),
                "pending",
            ),
            (
                vec![Latest, Other],
                vec![Latest],
                true,
                Some("a may have them"),
                "differs",
            ),
            (
                vec![Latest, Unreadable],
                vec![Latest],
                true,
                Some("a may have them"),
                "failed",
            ),
            // The other file has a version that is invalid, or not yet read.
            (
                vec![Latest],
                vec![Other],
                true,
                Some("b may have them"),
                "pending",
            ),
            (
                vec![Latest],
                vec![Unreadable],
                true,
                Some("b may have them"),
                "pending",
            ),
        ] {
            let mut records = [
                record("a", &["Pod//a", "Pod//b"], &own),
                record("b", &["Pod//c"], &other),
            ];

            let present: BTreeMap<_, _> = records
                .iter()
                .map(|record| (record.file.clone(), record.clone()))
                .collect();

            records[0].is_terminated = is_terminated;
            let found = records[0].doubt(&present);
            assert_eq!(found.is_some(), doubt.is_some(), "{own:?} {other:?}: {found:?}");

            assert!(
                found.unwrap_or_default().starts_with(doubt.unwrap_or_default()),
                "{own:?} {other:?}"
            );

            assert_eq!(records[0].state().state, state, "{own:?} {other:?}");
        }
    }

    #[test]
    fn a_record_deletes_only_what_its_own_file_has_applied() {
        let id = record("a", &["Role//a"], &[Latest]).objects.pop_first().unwrap();

        for (annotations, expected) in [
            (json!({CREATED: "true", FILE: "a"}), true),
            (json!({CREATED: "true", FILE: "removed"}), false),
            (json!({CREATED: "true"}), false),
            (json!({FILE: "a"}), false),
        ] {
            let present = json_tree::from_value(json!({"annotations": annotations})).unwrap();
            assert_eq!(may_delete("a", &id, &present), expected, "{annotations}");
        }
    }
}
