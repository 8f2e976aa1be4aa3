//! The records of pushed images. Each is a ConfigMap in kube-system whose name begins with the namespace and the repository, so that
//! a lookup reads no others.
//!
//! Only the servers write them. A custom resource in the namespace of the image would let a tenant write any digest into it, and
//! so run the image of another tenant.

use std::collections::BTreeMap;

use api_objects::images::{PUSHED, PushedImageRecord};
use controller_runtime::ResourceType;
use http::StatusCode;
use nodeagent::ImageName;
use raft_store::{Entry, Revision};

use crate::cluster::{ClusterAccess, RevisionObjects, SYSTEM, hash};
use crate::refusal::EndpointError;

const STORED_AS: &str = "configmaps";
const CONFIG_MAPS: ResourceType = ResourceType::namespaced("", "v1", STORED_AS, "ConfigMap");
/// With its namespace, the name stays within the 255 characters of containerd.
const REPOSITORY_CHARS_MAX: usize = 160;
const TAG_CHARS_MAX: usize = 128;

/// The pods that get an image: those of one namespace, or with empty texts those of all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ImageScope {
    pub(crate) namespace: String,
    pub(crate) uid: String,
}

/// A record with its place in the store.
#[derive(Clone, Debug)]
pub(crate) struct StoredImageRecord {
    pub(crate) key: String,
    /// `None` if it is new.
    pub(crate) revision: Option<Revision>,
    pub(crate) record: PushedImageRecord,
}

/// All records, of which only those that have changed are decoded again.
#[derive(Default)]
pub(crate) struct ImageRecordCache(BTreeMap<String, StoredImageRecord>);

impl ImageRecordCache {
    /// Returns the revision of the state.
    pub(crate) fn refresh(&mut self, state: &RevisionObjects) -> Revision {
        let mut before = std::mem::take(&mut self.0);

        for entry in entries(state) {
            let unchanged = before
                .remove(&*entry.object.key.name)
                .filter(|one| one.revision == Some(entry.revision));

            if let Some(stored) = unchanged.or_else(|| StoredImageRecord::of(state, entry)) {
                self.0.insert(stored.key.clone(), stored);
            }
        }

        if cfg!(debug_assertions) {
            self.check();
        }

        state.view.revision()
    }

    fn check(&self) {
        for (key, stored) in &self.0 {
            assert_eq!(*key, stored.key, "a record is cached under its own name");
            assert!(stored.revision.is_some(), "{key} is cached without being stored");
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &StoredImageRecord> {
        self.0.values()
    }

    pub(crate) fn get(&self, key: &str) -> Option<&StoredImageRecord> {
        self.0.get(key)
    }
}

impl ImageScope {
    /// The scope of an existing namespace, or of all if the name is empty.
    pub(crate) fn of(state: &RevisionObjects, namespace: &str) -> Result<Self, EndpointError> {
        if namespace.is_empty() {
            return Ok(Self::default());
        }

        let missing = || {
            EndpointError::new(
                StatusCode::NOT_FOUND,
                format!("namespaces {namespace:?} not found"),
            )
        };

        let entry = state.view.find("namespaces", "", namespace).ok_or_else(missing)?;

        Ok(Self {
            namespace: namespace.to_owned(),
            uid: entry.object.uid.to_string(),
        })
    }

    /// What a node records about the sender of an upload.
    pub(crate) fn uploader(&self) -> String {
        hash(&format!("{} {}", self.namespace, self.uid))
    }

    /// The name of the record of an image.
    pub(crate) fn key(&self, name: &ImageName) -> String {
        format!(
            "{}{}.{}",
            self.prefix(),
            hash(&name.repository),
            hash(&name.version)
        )
    }

    pub(crate) fn images(&self, state: &RevisionObjects) -> Vec<StoredImageRecord> {
        self.with_prefix(state, &self.prefix())
    }

    /// The image that a name means. A digest means one that has a tag in the repository.
    pub(crate) fn find(&self, state: &RevisionObjects, name: &ImageName) -> Option<StoredImageRecord> {
        let Some(digest) = name.version.strip_prefix('@') else {
            return StoredImageRecord::read(state, &self.key(name))
                .filter(|stored| stored.record.belongs_to(&self.uid));
        };

        let tagged = self.with_prefix(state, &format!("{}{}.", self.prefix(), hash(&name.repository)));

        tagged
            .into_iter()
            .find(|stored| stored.record.image.digest == digest)
    }

    fn with_prefix(&self, state: &RevisionObjects, prefix: &str) -> Vec<StoredImageRecord> {
        let all = state
            .with_prefix(STORED_AS, prefix)
            .filter_map(|entry| StoredImageRecord::of(state, entry));

        all.filter(|stored| stored.record.belongs_to(&self.uid)).collect()
    }

    fn prefix(&self) -> String {
        api_objects::images::prefix(&self.namespace)
    }
}

impl StoredImageRecord {
    pub(crate) fn read(state: &RevisionObjects, key: &str) -> Option<Self> {
        Self::of(state, state.view.find(STORED_AS, SYSTEM, key)?)
    }

    pub(crate) fn of(state: &RevisionObjects, entry: &Entry) -> Option<Self> {
        let record = PushedImageRecord::of(&state.decode(entry)?)?;

        Some(Self {
            key: entry.object.key.name.to_string(),
            revision: Some(entry.revision),
            record,
        })
    }

    /// Whether its namespace was deleted.
    pub(crate) fn is_orphan(&self, state: &RevisionObjects) -> bool {
        !ImageScope::of(state, &self.record.image.namespace)
            .is_ok_and(|scope| self.record.belongs_to(&scope.uid))
    }

    /// Fails with a conflict if the stored record has changed.
    pub(crate) async fn write(&self, cluster: &ClusterAccess) -> Result<(), EndpointError> {
        cluster
            .write(&CONFIG_MAPS, self.record.config_map(&self.key), self.revision)
            .await
    }

    pub(crate) async fn delete(&self, cluster: &ClusterAccess) -> Result<(), EndpointError> {
        cluster
            .delete(&CONFIG_MAPS, &self.key, self.revision.unwrap_or_default())
            .await
    }
}

/// The entries of all records.
pub(crate) fn entries(state: &RevisionObjects) -> impl Iterator<Item = &Entry> {
    state.with_prefix(STORED_AS, PUSHED).map(|entry| &**entry)
}

/// The records of the pushed images of all namespaces.
pub(crate) fn all(state: &RevisionObjects) -> impl Iterator<Item = StoredImageRecord> {
    entries(state).filter_map(|entry| StoredImageRecord::of(state, entry))
}

/// Completes the name under which a user pushes an image.
pub(crate) fn pushed_name(text: &str) -> Result<ImageName, EndpointError> {
    let invalid =
        |why: &str| EndpointError::invalid(format!("cannot use {text:?} as the name of an image: {why}"));

    let name =
        ImageName::parse(text).ok_or_else(|| invalid("use a name such as shop/web:1.2, in lower case"))?;

    if !is_repository(&name.repository) || name.repository.len() > REPOSITORY_CHARS_MAX {
        return Err(invalid(&format!(
            "its repository may have {REPOSITORY_CHARS_MAX} characters: words of lower-case letters and digits, with . _ - or / \
             between them"
        )));
    }

    if !name.version.strip_prefix(':').is_some_and(is_tag) {
        return Err(invalid(&format!(
            "it needs no digest, and a tag of at most {TAG_CHARS_MAX} letters, digits and characters of ._- that does not \
             begin with . or -"
        )));
    }

    Ok(name)
}

pub(crate) fn is_tag(tag: &str) -> bool {
    (1..=TAG_CHARS_MAX).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Whether each part of a path has the form that the specification of OCI demands.
pub(crate) fn is_path(path: &str) -> bool {
    let is_letter = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let is_separator = |text: &str| matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');

    path.split('/').all(|part| {
        part.starts_with(is_letter) && part.ends_with(is_letter) && part.split(is_letter).all(is_separator)
    })
}

/// A node makes the host a part of a path, with `__` before its port.
fn is_repository(repository: &str) -> bool {
    let (registry, path) = repository.split_once('/').unwrap_or_default();
    let (host, port) = registry.split_once(':').unwrap_or((registry, "0"));

    is_path(host)
        && !host.contains('_')
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && !port.is_empty()
        && is_path(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_completed_or_refused() {
        let long = "a".repeat(REPOSITORY_CHARS_MAX);
        let digest = format!("a@sha256:{}", "0".repeat(64));

        for (text, expected) in [
            ("app", Some("docker.io/library/app:latest")),
            (
                "r.example:5000/a__b/c--d.e:V_1.2-x",
                Some("r.example:5000/a__b/c--d.e:V_1.2-x"),
            ),
            ("", None),
            ("App:1", None),
            ("R.example/app:1", None),
            ("a/../b:1", None),
            ("a//b:1", None),
            ("a.:1", None),
            ("a:", None),
            ("a:-1", None),
            ("r.example:x/a:1", None),
            ("pushed.kontiki.invalid/other/docker.io/library/app:1", None),
            (long.as_str(), None),
            (digest.as_str(), None),
        ] {
            assert_eq!(
                pushed_name(text).ok().map(|name| name.to_string()).as_deref(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn no_scope_has_the_records_of_another() {
        let scopes = ["", "all", "a", "a-b"].map(|name| ImageScope {
            namespace: name.to_owned(),
            uid: String::new(),
        });

        let name = pushed_name("app").unwrap();

        for (one, other) in scopes
            .iter()
            .flat_map(|one| scopes.iter().map(move |other| (one, other)))
        {
            assert_eq!(
                one.key(&name).starts_with(&other.prefix()),
                one == other,
                "{one:?} {other:?}"
            );
        }
    }

    #[test]
    #[should_panic(expected = "web is cached without being stored")]
    fn the_check_finds_a_cached_record_without_a_revision() {
        let stored = StoredImageRecord {
            key: "web".to_owned(),
            revision: None,
            record: PushedImageRecord::default(),
        };

        ImageRecordCache(BTreeMap::from([(stored.key.clone(), stored)])).check();
    }
}
