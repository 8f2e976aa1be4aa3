//! All served resources and subresources, with their strategies, schemas and storage formats.
//!
//! A [`Catalog`] is a value that never changes. The server replaces it as a
//! whole when a kind is added or removed, and each request uses the one that
//! was current when it came.

mod conversion;
mod scale;
mod subresources;

use crate::resources::status::GroupResource;
use bytes::Bytes;
pub use conversion::{ConversionCache, CustomResourceConverter, WebhookConversion};
use foldhash::quality::RandomState;
use kinds::apiextensions::{CustomStrategy, ScalePaths};
use kinds::resource::version_rank;
use kinds::{FeatureGates, ResourceDescriptor, Strategy};
use mvcc::Revision;
use schema::{ApiRelease, Schema, Tree};
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher as _;
use std::ops::Deref;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use subresources::{READ_WRITE, SUBRESOURCES};

/// Resources that are served in several groups or versions, with the version in which they are stored.
const SHARED: &[(&str, &str)] = &[
    ("events", "v1"),
    ("horizontalpodautoscalers.autoscaling", "autoscaling/v2"),
];

/// Name of CustomResourceDefinitions in the store.
pub const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";

/// The namespace in the key of a cluster-scoped object.
pub const NO_NAMESPACE: &str = "";

/// The name of the group whose resources are below `/api`.
pub const CORE_GROUP: &str = "";

/// The storage format of a kind.
pub struct StorageFormat {
    pub api_version: Arc<str>,
    /// The start of the stored JSON, up to the metadata object.
    pub prefix: String,
}

/// Data of a kind. It is static for built-in kinds, and reference-counted for kinds that are defined at run
/// time. Reading it costs one comparison.
pub enum MaybeStatic<T: ?Sized + 'static> {
    /// Part of a built-in kind.
    Static(&'static T),
    /// Part of a kind that was defined at run time.
    Shared(Arc<T>),
    /// Part of a kind that was defined at run time, which is made when it is first used.
    Deferred(Arc<dyn Deref<Target = T> + Send + Sync>),
}

impl<T: ?Sized> Deref for MaybeStatic<T> {
    type Target = T;

    fn deref(&self) -> &T {
        match self {
            Self::Static(part) => part,
            Self::Shared(part) => part,
            Self::Deferred(part) => part,
        }
    }
}

/// A served resource.
pub struct ServedKind {
    /// Unique among all kinds that this process has served.
    pub id: u32,
    pub strategy: MaybeStatic<dyn Strategy>,
    /// Names, scope and verbs.
    pub resource: MaybeStatic<ResourceDescriptor>,
    pub schema: MaybeStatic<Schema>,
    /// The resource as errors name it.
    pub group_resource: GroupResource,
    /// Name of the resource in the store.
    pub stored_as: Arc<str>,
    pub api_version: String,
    pub stored: StorageFormat,
    /// Whether objects are stored in another version.
    pub converts: bool,
    /// Subresources, sorted by name.
    pub subresources: Vec<SubresourceInfo>,
    /// The strategy again, if this is a custom resource.
    pub custom: Option<Arc<CustomStrategy>>,
    /// The webhook that converts its objects, if it has one.
    pub translation: Option<WebhookConversion>,
    /// The versions of a custom resource that its definition has, but does not serve. Field managers and the rules of
    /// webhooks and policies can still name them.
    pub unserved: Vec<Arc<ServedKind>>,
    /// The revision of the definition that a custom resource was read from.
    pub defined_at: Revision,
}

/// The schema of a version of a custom resource.
struct CustomSchema(Arc<CustomStrategy>);

impl Deref for CustomSchema {
    type Target = Schema;

    fn deref(&self) -> &Schema {
        self.0.version().schema()
    }
}

/// A subresource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubresourceInfo {
    pub name: &'static str,
    /// Group of the kind below, if it differs from the parent's.
    pub kind_group: &'static str,
    /// Version of the kind below, if it differs from the parent's.
    pub kind_version: &'static str,
    /// Kind of the objects that it takes and returns.
    pub kind: Cow<'static, str>,
    /// The verbs, sorted.
    pub verbs: &'static [&'static str],
}

impl ServedKind {
    /// A built-in kind; `None` if the tables have no schema for it.
    fn built_in(strategy: &'static dyn Strategy, release: ApiRelease) -> Option<Self> {
        let resource = strategy.resource();
        let schema = schema::kind_in(release, &resource.group, &resource.version, &resource.kind)?;

        let subresources = SUBRESOURCES
            .iter()
            .filter(|row| row.group == resource.group && row.plural == resource.plural)
            .map(|row| row.sub.clone())
            .collect();

        Some(Self::new(
            MaybeStatic::Static(strategy),
            MaybeStatic::Static(resource),
            MaybeStatic::Static(schema),
            subresources,
        ))
    }

    /// A version of a custom resource.
    pub fn custom(strategy: Arc<CustomStrategy>) -> Self {
        let definition = &strategy.definition;
        let version = strategy.version();
        let group = &definition.group;
        let storage = &definition.versions[definition.storage];
        let stored_version = format!("{group}/{}", storage.name);
        let mut subresources = Vec::new();

        if version.scale.is_some() {
            subresources.push(SubresourceInfo {
                name: "scale",
                kind_group: "autoscaling",
                kind_version: "v1",
                kind: Cow::Borrowed("Scale"),
                verbs: READ_WRITE,
            });
        }

        if version.status {
            subresources.push(SubresourceInfo {
                name: "status",
                kind_group: "",
                kind_version: "",
                kind: Cow::Owned(definition.kind.clone()),
                verbs: READ_WRITE,
            });
        }

        let resource = Arc::new(strategy.resource().clone());

        Self {
            id: next_id(),
            group_resource: GroupResource::new(group.clone(), definition.plural.clone()),
            stored_as: resource.stored_as.as_str().into(),
            // Objects can be stored in another version, or under an older schema.
            converts: !definition.is_original,
            stored: StorageFormat {
                prefix: prefix(&definition.kind, &stored_version),
                api_version: stored_version.into(),
            },
            api_version: resource.api_version(),
            subresources,
            strategy: MaybeStatic::Shared(strategy.clone()),
            resource: MaybeStatic::Shared(resource),
            schema: MaybeStatic::Deferred(Arc::new(CustomSchema(strategy.clone()))),
            custom: Some(strategy),
            translation: None,
            unserved: Vec::new(),
            defined_at: Revision::ZERO,
        }
    }

    fn new(
        strategy: MaybeStatic<dyn Strategy>,
        resource: MaybeStatic<ResourceDescriptor>,
        schema: MaybeStatic<Schema>,
        subresources: Vec<SubresourceInfo>,
    ) -> Self {
        let api_version = resource.api_version();
        let stored_version = match shared_version(&resource) {
            Some(shared) => shared.into_owned(),
            None => api_version.clone(),
        };

        Self {
            id: next_id(),
            group_resource: GroupResource::new(resource.group.clone(), resource.plural.clone()),
            stored_as: resource.stored_as.as_str().into(),
            converts: stored_version != api_version,
            stored: StorageFormat {
                prefix: prefix(&resource.kind, &stored_version),
                api_version: stored_version.into(),
            },
            api_version,
            subresources,
            strategy,
            resource,
            schema,
            custom: None,
            translation: None,
            unserved: Vec::new(),
            defined_at: Revision::ZERO,
        }
    }

    /// The kind of lists.
    pub fn list_kind(&self) -> Cow<'_, str> {
        match &self.custom {
            Some(custom) => Cow::Borrowed(&custom.definition.list_kind),
            None => Cow::Owned(format!("{}List", self.resource.kind)),
        }
    }

    /// The fields behind the subresource `scale` of a custom resource.
    pub fn scale(&self) -> Option<&ScalePaths> {
        self.custom
            .as_ref()
            .and_then(|custom| custom.version().scale.as_ref())
    }

    /// Whether this is the version in which objects are stored.
    pub fn is_storage_version(&self) -> bool {
        *self.stored.api_version == *self.api_version
    }

    /// Whether this version stands for the stored objects in a walk over all served kinds: the storage version, or the
    /// first served one if the storage version is not served.
    pub fn represents_storage(&self) -> bool {
        let Some(custom) = &self.custom else {
            return self.is_storage_version();
        };

        let versions = &custom.definition.versions;
        let mut preferred = std::iter::once(&versions[custom.definition.storage]).chain(versions);

        preferred
            .find(|version| version.served)
            .is_some_and(|version| version.name == self.resource.version)
    }

    /// Converts an object to another version of the same stored kind.
    pub fn in_version(&self, other: &ServedKind, tree: &Tree) -> Tree {
        let mut tree = other.strategy.from_stored(self.strategy.to_stored(tree.clone()));
        tree["apiVersion"] = Tree::String(other.api_version.clone());
        tree["kind"] = Tree::String(other.resource.kind.clone());
        tree
    }

    /// Whether the resource supports a verb.
    pub fn has_verb(&self, verb: &str) -> bool {
        self.resource.verbs.iter().any(|known| known == verb)
    }

    pub fn subresource(&self, name: &str) -> Option<&SubresourceInfo> {
        self.subresources.iter().find(|sub| sub.name == name)
    }

    /// Whether objects of this kind are stored. Reviews and bindings are not.
    pub fn is_stored(&self) -> bool {
        self.has_verb("get")
    }
}

fn next_id() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Returns the version in which a resource is stored, or `None` if it is served in only one version.
fn shared_version(resource: &ResourceDescriptor) -> Option<Cow<'static, str>> {
    let ResourceDescriptor {
        group,
        plural,
        stored_as,
        ..
    } = resource;

    for (name, version) in SHARED {
        if name == stored_as {
            return Some(Cow::Borrowed(*version));
        }
    }

    let (_, version) = kinds::gates::gate_of(group, plural)?;
    Some(Cow::Owned(format!("{group}/{version}")))
}

/// The start of the JSON of an object, up to the metadata object.
pub fn prefix(kind: &str, api_version: &str) -> String {
    format!("{{\"kind\":\"{kind}\",\"apiVersion\":\"{api_version}\",\"metadata\":")
}

/// `bindings`: posted like a resource, but a binding becomes part of its pod and is not stored.
struct BindingsStrategy;

impl Strategy for BindingsStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        ResourceDescriptor::known(CORE_GROUP, "v1", "bindings")
    }

    fn validate(&self, binding: &schema::Tree) -> kinds::field::FieldErrors {
        kinds::core::binding::validate(binding)
    }

    fn validate_update(
        &self,
        _: kinds::Subresource,
        _: &schema::Tree,
        _: &schema::Tree,
    ) -> kinds::field::FieldErrors {
        kinds::field::FieldErrors::new()
    }
}

/// Everything that is served.
pub struct Catalog {
    /// The feature gates, which decide about some kinds and fields.
    pub gates: FeatureGates,
    kinds: Vec<Arc<ServedKind>>,
    /// The hash of the [`path`] of each kind with its index, sorted.
    index: Vec<(u64, usize)>,
    hasher: RandomState,
    groups: Vec<(String, String)>,
    /// Documents that describe this catalog, by name, made when they are first asked for.
    documents: Mutex<HashMap<String, Bytes>>,
}

impl Catalog {
    /// The built-in kinds that need no feature gate.
    pub fn built_in() -> Self {
        Self::new(Vec::new(), FeatureGates::default()).with_gates(FeatureGates::default())
    }

    /// The built-in kinds of all gates, with the fields that upstream's servers of the served release store.
    pub(crate) fn of_upstream() -> Self {
        Self::built_in().with_built_in(FeatureGates::ALL, ApiRelease::Served)
    }

    /// The same catalog with the built-in kinds of these gates.
    pub fn with_gates(&self, gates: FeatureGates) -> Self {
        self.with_built_in(gates, gates.release())
    }

    fn with_built_in(&self, gates: FeatureGates, release: ApiRelease) -> Self {
        let strategies = kinds::all()
            .iter()
            .copied()
            .chain([&BindingsStrategy as &dyn Strategy]);

        let mut kinds: Vec<Arc<ServedKind>> = Vec::new();

        for strategy in strategies {
            let resource = strategy.resource();

            if !gates.serves(resource) {
                continue;
            }

            let gated = kinds::preview::strategy(gates, resource);
            let was_gated = kinds::preview::strategy(self.gates, resource).is_some();

            // A kind that is already served with the same rules is reused, so that it keeps its ID.
            if gated.is_none()
                && !was_gated
                && let Some(known) = self.find_built_in(resource)
                && known.schema.release == release
            {
                kinds.push(known.clone());
            } else if let Some(kind) = ServedKind::built_in(gated.unwrap_or(strategy), release) {
                kinds.push(Arc::new(kind));
            }
        }

        // A custom resource gives way to a built-in one with the same path.
        let built_in_count = kinds.len();

        for kind in self.kinds.iter().filter(|kind| kind.custom.is_some()) {
            let is_replaced = kinds[..built_in_count]
                .iter()
                .any(|other| path(&other.resource) == path(&kind.resource));

            if !is_replaced {
                kinds.push(kind.clone());
            }
        }

        Self::new(kinds, gates)
    }

    /// Returns the built-in kind that is served at the path of `resource`.
    fn find_built_in(&self, resource: &ResourceDescriptor) -> Option<&Arc<ServedKind>> {
        let kind = self.find(&resource.group, &resource.version, &resource.plural)?;

        if kind.custom.is_some() {
            return None;
        }

        Some(kind)
    }

    fn new(kinds: Vec<Arc<ServedKind>>, gates: FeatureGates) -> Self {
        let hasher = RandomState::default();

        let mut index: Vec<_> = kinds
            .iter()
            .map(|kind| hasher.hash_one(path(&kind.resource)))
            .zip(0..)
            .collect();

        index.sort_unstable();

        let groups: HashSet<(&str, &str)> = kinds
            .iter()
            .map(|kind| (kind.resource.group.as_str(), kind.resource.version.as_str()))
            .collect();

        let mut groups: Vec<(String, String)> = groups
            .into_iter()
            .map(|(group, version)| (group.to_owned(), version.to_owned()))
            .collect();

        groups.sort_by_key(|(group, version)| {
            let (group_priority, _) = priorities(group, version).unwrap_or(CUSTOM);

            (
                Reverse(group_priority),
                group.clone(),
                Reverse(version_rank(version)),
                version.clone(),
            )
        });

        Self {
            gates,
            kinds,
            index,
            hasher,
            groups,
            documents: Mutex::default(),
        }
    }

    /// The same catalog with other custom resources. `changes` contains the new versions of each changed resource by its
    /// name in the store; there are none if it is no longer served. Documents about other groups are kept.
    pub fn with_custom(&self, changes: HashMap<Arc<str>, Vec<Arc<ServedKind>>>) -> Self {
        let is_changed =
            |kind: &&Arc<ServedKind>| kind.custom.is_some() && changes.contains_key(&kind.stored_as);

        let changed_groups: HashSet<String> = self
            .kinds
            .iter()
            .filter(is_changed)
            .chain(changes.values().flatten())
            .map(|kind| format!("apis/{}", kind.resource.group))
            .collect();

        let is_kept = |name: &str| {
            let path = name.split(' ').nth(2);
            path.is_some_and(|path| {
                !changed_groups
                    .iter()
                    .any(|group| path.starts_with(group.as_str()))
            })
        };

        let documents = self.documents.lock().expect("no panic while the lock is held");
        let kept_documents = documents
            .iter()
            .filter(|(name, _)| is_kept(name))
            .map(|(name, document)| (name.clone(), document.clone()))
            .collect();

        let mut kinds: Vec<Arc<ServedKind>> = self
            .kinds
            .iter()
            .filter(|kind| !is_changed(kind))
            .cloned()
            .collect();

        for kind in changes.into_values().flatten() {
            // A definition cannot replace a built-in resource.
            if self.find_built_in(&kind.resource).is_none() {
                kinds.push(kind);
            }
        }

        Self {
            documents: Mutex::new(kept_documents),
            ..Self::new(kinds, self.gates)
        }
    }

    /// The served resource at a path.
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<ServedKind>> {
        let hash = self.hasher.hash_one((plural, group, version));
        let first = self.index.partition_point(|(other, _)| *other < hash);

        // Several paths can have the same hash.
        for &(other, position) in &self.index[first..] {
            if other != hash {
                break;
            }

            let kind = &self.kinds[position];
            let resource = &*kind.resource;

            if resource.plural == plural && resource.group == group && resource.version == version {
                return Some(kind);
            }
        }

        None
    }

    /// The kind of an object, given its `apiVersion` and `kind`.
    pub fn of_object(&self, api_version: &str, kind: &str) -> Option<&Arc<ServedKind>> {
        self.kinds
            .iter()
            .find(|known| known.resource.kind == kind && known.api_version == api_version)
    }

    /// The kind for a name in the store, in the stored version if that is served.
    pub fn stored_as(&self, resource: &str) -> Option<&Arc<ServedKind>> {
        self.kinds
            .iter()
            .filter(|kind| *kind.stored_as == *resource)
            .max_by_key(|kind| kind.is_storage_version())
    }

    /// Every served resource.
    pub fn kinds(&self) -> &[Arc<ServedKind>] {
        &self.kinds
    }

    /// The same objects in other groups and versions, including the versions of a definition that are not served.
    pub fn other_versions<'a>(&'a self, kind: &'a ServedKind) -> impl Iterator<Item = &'a ServedKind> {
        let kinds: Vec<&ServedKind> = match &kind.custom {
            Some(custom) => {
                let versions = custom.definition.versions.iter().filter(|version| version.served);
                let group = &kind.resource.group;
                let plural = &kind.resource.plural;

                versions
                    .filter_map(|version| self.find(group, &version.name, plural))
                    .chain(&kind.unserved)
                    .map(|kind| &**kind)
                    .collect()
            }
            None if shared_version(&kind.resource).is_some() => {
                self.kinds().iter().map(|other| &**other).collect()
            }
            None => Vec::new(),
        };

        kinds
            .into_iter()
            .filter(|other| other.stored_as == kind.stored_as && other.api_version != kind.api_version)
    }

    /// Served groups with each of their versions, in discovery order; core is `("", "v1")`. The first version of a group is
    /// the preferred one.
    pub fn groups(&self) -> &[(String, String)] {
        &self.groups
    }

    /// Whether anything of a group is served.
    pub fn has_group(&self, group: &str) -> bool {
        self.groups.iter().any(|(known, _)| known == group)
    }

    /// Whether a group has built-in kinds.
    pub fn has_built_in_group(&self, group: &str) -> bool {
        self.kinds
            .iter()
            .any(|kind| kind.custom.is_none() && kind.resource.group == group)
    }

    /// A document about this catalog, which is kept as long as the catalog.
    pub fn document(&self, name: &str, make: impl FnOnce() -> Bytes) -> Bytes {
        let documents = || self.documents.lock().expect("no panic while the lock is held");

        if let Some(document) = documents().get(name) {
            return document.clone();
        }

        // Made without the lock: two requests at the same time both make it, and one result is kept.
        let document = make();
        documents().insert(name.to_owned(), document.clone());
        document
    }
}

/// The key of a resource; the part that differs most comes first.
fn path(resource: &ResourceDescriptor) -> (&str, &str, &str) {
    (&resource.plural, &resource.group, &resource.version)
}

/// The priorities of the group versions of definitions, as APIServices have them.
pub const CUSTOM: (i64, i64) = (1000, 100);

/// The group whose resources say which server answers for a group version. It has no APIService itself.
pub const REGISTRATION: &str = "apiregistration.k8s.io";

/// The priority of a built-in group among all groups, and that of a version in its group.
pub fn priorities(group: &str, version: &str) -> Option<(i64, i64)> {
    let of_group = match group {
        REGISTRATION => 20000,
        CORE_GROUP => 18000,
        "apps" => 17800,
        "events.k8s.io" => 17750,
        "authentication.k8s.io" => 17700,
        "authorization.k8s.io" => 17600,
        "autoscaling" => 17500,
        "batch" => 17400,
        "certificates.k8s.io" => 17300,
        "networking.k8s.io" => 17200,
        "policy" => 17100,
        "rbac.authorization.k8s.io" => 17000,
        "storage.k8s.io" => 16800,
        "admissionregistration.k8s.io" | "apiextensions.k8s.io" => 16700,
        "scheduling.k8s.io" => 16600,
        "coordination.k8s.io" => 16500,
        "node.k8s.io" => 16300,
        "discovery.k8s.io" | "resource.k8s.io" => 16200,
        "flowcontrol.apiserver.k8s.io" => 16100,
        "storagemigration.k8s.io" if matches!(version, "v1beta1" | "v1") => 15800,
        _ => return None,
    };

    let of_version = match (group, version) {
        (CORE_GROUP, _) => 1,
        ("autoscaling", "v2") => 30,
        ("scheduling.k8s.io", "v1alpha2") => 2,
        ("certificates.k8s.io" | "storagemigration.k8s.io", "v1beta1") => 9,
        ("resource.k8s.io", "v1beta2") => 15,
        ("resource.k8s.io" | "flowcontrol.apiserver.k8s.io", _) => 21,
        _ => 15,
    };

    Some((of_group, of_version))
}

/// The Go package of a group's internal types, as some errors name it.
pub fn go_package(group: &str) -> &str {
    match group {
        CORE_GROUP | "events.k8s.io" => "core",
        group => group.split('.').next().unwrap_or(group),
    }
}

#[cfg(test)]
mod tests;
