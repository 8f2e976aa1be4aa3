//! Reads objects for the checks. A list that several checks need is read once for a status.
//!
//! Tenants write the objects of namespaces, so these come from the store, within the [budget](super::budget) of each namespace.
//! The objects of the cluster come from the API, one page at a time. Such a list that exceeds the limit is an error, not a
//! shorter list, because the unread objects would otherwise count as healthy.
//!
//! The sources for the status of one namespace have only the objects there that its reader may list, the classes of the cluster,
//! and the nodes of its pods. A check that reads through them therefore discloses nothing else, and takes no longer in a large cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use access::seal::Keyring;
use apiserver::NamespaceReader;
use controller_runtime::{ObjectKey, ObjectMetadata, ObjectPath, ResourceType};
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::{NODES, SERVICES, SLICES, UntypedObject, items, text};
use raft_store::{Entry, Revision, Store, View};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::sync::OnceCell;

use super::budget::ObjectReader;
use super::listing::StoredList;
use super::memory::VersionMemory;

pub(super) const CONFIG_MAPS: ResourceType = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
const EVENTS: ResourceType = ResourceType::namespaced("", "v1", "events", "Event");
pub(super) const LEASES: ResourceType =
    ResourceType::namespaced("coordination.k8s.io", "v1", "leases", "Lease");
/// The duration of the Lease of a node, unless it is the only host of its cluster.
const LEASE_USUAL: SignedDuration = SignedDuration::from_secs(40);
/// The time before the end of its Lease from which a node counts as silent.
const LEASE_WARNING: SignedDuration = SignedDuration::from_secs(10);

const PAGE_SIZE: usize = 500;
/// Objects of the cluster in one list. Upstream supports fewer of each kind.
const OBJECTS_MAX: usize = 200_000;
/// The dependents of one object that are compared.
const DEPENDENTS_MAX: usize = 1000;

/// How the checks reach the objects.
#[derive(Clone)]
pub struct CheckAccess {
    /// It may read everything.
    pub client: kube::Client,
    /// The store of this server.
    pub store: Store,
    /// The keys of the encrypted objects.
    pub keyring: Option<Arc<Keyring>>,
}

/// What the checks need to know about the servers.
#[derive(Clone, Copy, Debug)]
pub struct CheckContext {
    /// The time of the cluster.
    pub now: Timestamp,
    /// Whether the clocks of the servers agree. Otherwise the times in Leases would blame the wrong nodes.
    pub clocks_agree: bool,
    /// Whether the cluster has a schedule of backups.
    pub has_schedule: bool,
}

/// Why a check was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CheckError {
    /// The code is 0 without a response.
    #[error("cannot read {resource}: {message}")]
    Refused {
        resource: String,
        code: u16,
        message: String,
    },
    #[error("there are more than {limit} {resource} to read")]
    TooMany { resource: String, limit: usize },
    #[error("the check did not end in time")]
    TimedOut,
    #[error("the check panicked")]
    Panicked,
}

/// The objects of one status.
pub(super) struct CheckSources {
    pub(super) client: kube::Client,
    /// For the history of objects.
    pub(super) store: Store,
    /// Decodes what the checks find in the store and in its history.
    pub(super) objects: ObjectReader,
    pub(super) memory: Arc<VersionMemory>,
    pub(super) circumstances: CheckContext,
    /// `None` for the status of the cluster.
    pub(super) reader: Option<NamespaceReader>,
    /// How far [`Self::now`] is in the future. A check then finds what it would if nothing changed until that time.
    pub(super) ahead: SignedDuration,
    /// Decodes the objects of [`Self::get`].
    single_objects: ObjectReader,
    view: OnceCell<Result<View, CheckError>>,
    read_bytes: AtomicUsize,
    nodes: OnceCell<Result<Vec<UntypedObject>, CheckError>>,
    renewals: OnceCell<Result<BTreeMap<String, LeaseRenewal>, CheckError>>,
    services: OnceCell<Result<BTreeMap<ObjectKey, UntypedObject>, CheckError>>,
    backends: OnceCell<Result<BTreeMap<ObjectKey, EndpointSummary>, CheckError>>,
    warnings: OnceCell<Result<WarningEvents, CheckError>>,
}

/// The last renewal of the Lease of a node, by the clock of the node and by that of the server which stored it.
#[derive(Clone, Copy)]
pub(super) struct LeaseRenewal {
    pub(super) claimed: Timestamp,
    pub(super) stored: Timestamp,
    pub(super) duration: SignedDuration,
}

impl LeaseRenewal {
    /// Whether the Lease is about to expire. With the usual duration, the node has then missed three renewals.
    pub(super) fn is_overdue(self, now: Timestamp) -> bool {
        now.duration_since(self.stored) >= self.duration.max(LEASE_USUAL) - LEASE_WARNING
    }
}

/// What the EndpointSlices of a Service say.
#[derive(Clone, Copy, Default)]
pub(super) struct EndpointSummary {
    pub(super) has_ready: bool,
    pub(super) changed: Option<Timestamp>,
}

/// The warning events by the uid of their object, the latest first. Any node and many users can write an event about any object,
/// so an event only explains what the object itself shows.
#[derive(Default)]
pub(super) struct WarningEvents(pub(super) BTreeMap<String, Vec<WarningEvent>>);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct WarningEvent {
    pub(super) involved_object: InvolvedObject,
    pub(super) reason: String,
    pub(super) message: String,
    last_timestamp: Option<Timestamp>,
    event_time: Option<Timestamp>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct InvolvedObject {
    pub(super) kind: String,
    pub(super) namespace: String,
    pub(super) name: String,
    uid: String,
}

#[derive(Deserialize)]
struct ObjectPage<T> {
    metadata: Value,
    items: Option<Vec<T>>,
}

#[derive(Deserialize)]
struct EndpointSlice {
    metadata: Value,
    endpoints: Option<Vec<Endpoint>>,
}

#[derive(Deserialize)]
struct Endpoint {
    #[serde(default)]
    conditions: Value,
}

impl CheckError {
    pub(super) fn of(resource: &str, error: &kube::Error) -> Self {
        let code = if let kube::Error::Api(status) = error {
            status.code
        } else {
            0
        };

        Self::Refused {
            resource: resource.to_owned(),
            code,
            message: controller_runtime::failure::message(error),
        }
    }

    pub(super) fn fix(&self) -> &'static str {
        match self {
            Self::Refused { .. } | Self::Panicked => "see the log of this server: journalctl -u kontiki",
            Self::TooMany { .. } => "delete objects that are not needed: kontiki top objects",
            Self::TimedOut => "ask again; if it lasts, see what keeps the server busy: kontiki top clients",
        }
    }

    /// Whether one fault can have caused both. The messages name the resource, and so differ.
    pub(super) fn has_cause_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Refused { code, .. }, Self::Refused { code: other, .. }) => code == other,
            _ => self == other,
        }
    }

    fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { code: 404, .. })
    }
}

impl CheckSources {
    pub(super) fn new(access: CheckAccess, memory: Arc<VersionMemory>, circumstances: CheckContext) -> Self {
        let objects = ObjectReader::new(access.keyring);
        let (nodes, renewals, services, backends, warnings) = Default::default();

        Self {
            client: access.client,
            store: access.store,
            single_objects: objects.with_own_budget(),
            objects,
            memory,
            view: OnceCell::new(),
            circumstances,
            reader: None,
            ahead: SignedDuration::ZERO,
            read_bytes: AtomicUsize::new(0),
            nodes,
            renewals,
            services,
            backends,
            warnings,
        }
    }

    /// The size of the responses and of the decoded objects so far.
    pub(super) fn read_bytes(&self) -> usize {
        self.read_bytes.load(Relaxed) + self.objects.spent_bytes()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.circumstances.now + self.ahead
    }

    /// The namespace, if the status is that of one.
    pub(super) fn namespace(&self) -> Option<&str> {
        self.reader.as_ref().map(|reader| reader.namespace.as_str())
    }

    /// Whether a finding may quote the objects of a resource, given by its name in the store.
    pub(super) fn may_list(&self, resource: &str) -> bool {
        self.reader
            .as_ref()
            .is_none_or(|reader| (reader.may_list)(resource))
    }

    /// Whether the status may read such objects in a namespace. The empty one stands for all of the status.
    fn covers(&self, resource: &str, namespace: &str) -> bool {
        let is_inside = namespace.is_empty() || self.namespace().is_none_or(|own| own == namespace);
        is_inside && self.may_list(resource)
    }

    /// All objects, with each write that was acknowledged before this status began.
    pub(super) async fn view(&self) -> Result<&View, CheckError> {
        let reading = async {
            self.store
                .linearizable()
                .await
                .map_err(|error| CheckError::Refused {
                    resource: "the store".to_owned(),
                    code: http::StatusCode::SERVICE_UNAVAILABLE.as_u16(),
                    message: error.to_string(),
                })
        };

        shared(&self.view, reading).await
    }

    /// Whether objects of a namespace were left out, so that one may exist although no list has it.
    pub(super) fn is_partial(&self, resource: &ResourceType, namespace: &str) -> bool {
        self.objects.has_left_out(&stored_name(resource), namespace)
    }

    /// The nodes, without their lists of images.
    pub(super) async fn nodes(&self) -> Result<&Vec<UntypedObject>, CheckError> {
        let slim = |mut node: UntypedObject| {
            api_objects::tree::remove(&mut node.status, "images");
            Some(node)
        };

        match self.namespace() {
            Some(namespace) => shared(&self.nodes, self.nodes_of_pods(namespace)).await,
            None => shared(&self.nodes, self.list(&NODES, "", "", slim)).await,
        }
    }

    async fn nodes_of_pods(&self, namespace: &str) -> Result<Vec<UntypedObject>, CheckError> {
        let view = self.view().await?;
        let objects = self.objects.with_own_budget();
        let pods = self.stored("pods", namespace, "").await?;

        let names: BTreeSet<_> = pods
            .entries(namespace)
            .filter_map(|pod| pod.object.attribute("spec.nodeName"))
            .collect();

        let nodes = names.into_iter().filter_map(|name| view.find("nodes", "", name));
        Ok(nodes
            .filter_map(|node| objects.read(namespace, &node.object))
            .collect())
    }

    /// By the name of the node.
    pub(super) async fn renewals(&self) -> Result<&BTreeMap<String, LeaseRenewal>, CheckError> {
        let renewal = |lease: Value| {
            let claimed = time(&lease["spec"]["renewTime"])?;
            let entries = items(&lease["metadata"]["managedFields"]).iter();
            let renewing = entries.filter(|entry| entry["fieldsV1"]["f:spec"]["f:renewTime"].is_object());
            let stored = renewing.filter_map(|entry| time(&entry["time"])).max()?;
            let seconds = lease["spec"]["leaseDurationSeconds"].as_i64().unwrap_or(0);
            let duration = SignedDuration::from_secs(seconds);

            Some((
                text(&lease["metadata"]["name"]).to_owned(),
                LeaseRenewal {
                    claimed,
                    stored,
                    duration,
                },
            ))
        };

        let reading = async {
            Ok(self
                .list(&LEASES, "kube-node-lease", "", renewal)
                .await?
                .into_iter()
                .collect())
        };

        shared(&self.renewals, reading).await
    }

    pub(super) async fn services(&self) -> Result<&BTreeMap<ObjectKey, UntypedObject>, CheckError> {
        let keyed = |mut service: UntypedObject| {
            service.metadata.annotations.clear();
            Some((service.metadata.key(), service))
        };

        shared(&self.services, async {
            Ok(self.list(&SERVICES, "", "", keyed).await?.into_iter().collect())
        })
        .await
    }

    /// By the key of the Service.
    pub(super) async fn backends(&self) -> Result<&BTreeMap<ObjectKey, EndpointSummary>, CheckError> {
        let summary = |EndpointSlice { metadata, endpoints }| {
            let name = metadata["labels"]["kubernetes.io/service-name"].as_str()?;

            let has_ready = endpoints
                .iter()
                .flatten()
                .any(|endpoint| endpoint.conditions["ready"] != false);

            Some((
                ObjectKey::new(text(&metadata["namespace"]), name),
                EndpointSummary {
                    has_ready,
                    changed: changed(&metadata),
                },
            ))
        };

        let reading = async {
            let mut all = BTreeMap::<ObjectKey, EndpointSummary>::new();

            for (service, EndpointSummary { has_ready, changed }) in
                self.list(&SLICES, "", "", summary).await?
            {
                let known = all.entry(service).or_default();

                *known = EndpointSummary {
                    has_ready: known.has_ready || has_ready,
                    changed: known.changed.max(changed),
                };
            }

            Ok(all)
        };

        shared(&self.backends, reading).await
    }

    pub(super) async fn warnings(&self) -> Result<&WarningEvents, CheckError> {
        let reading = async {
            let mut all = self
                .list(&EVENTS, "", "type=Warning", Some::<WarningEvent>)
                .await?;

            all.sort_by_key(|warning| Reverse(warning.last_timestamp.or(warning.event_time)));
            let mut warnings = WarningEvents::default();

            for warning in all {
                warnings
                    .0
                    .entry(warning.involved_object.uid.clone())
                    .or_default()
                    .push(warning);
            }

            Ok(warnings)
        };

        shared(&self.warnings, reading).await
    }

    /// The latest warning about an object with one of these reasons, or with any if there are none. A finding does not depend on
    /// it, so events that cannot be read count as none.
    pub(super) async fn warning(&self, uid: &str, reasons: &[&str]) -> Option<&WarningEvent> {
        let mut all = self.warnings().await.ok()?.0.get(uid)?.iter();
        all.find(|warning| reasons.is_empty() || reasons.contains(&warning.reason.as_str()))
    }

    /// `None` if the object does not exist, or is [left out](Self::is_partial).
    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        resource: &ResourceType,
        key: &ObjectKey,
    ) -> Result<Option<T>, CheckError> {
        if resource.namespaced {
            if !self.covers(&stored_name(resource), &key.namespace) {
                return Ok(None);
            }

            let entry = self
                .view()
                .await?
                .find(&stored_name(resource), &key.namespace, &key.name);
            return Ok(entry.and_then(|entry| self.single_objects.read(&key.namespace, &entry.object)));
        }

        match self
            .read(resource, resource.path(ObjectPath::cluster(&key.name)))
            .await
        {
            Err(gap) if gap.is_not_found() => Ok(None),
            read => read.map(Some),
        }
    }

    /// What `keep` returns for the objects that a field selector matches. A kind that is not defined has no objects. Each call
    /// has a budget of its own, so no check may call it for each of a tenant's objects.
    pub(super) async fn list<T: DeserializeOwned, U>(
        &self,
        resource: &ResourceType,
        namespace: &str,
        fields: &str,
        keep: impl FnMut(T) -> Option<U>,
    ) -> Result<Vec<U>, CheckError> {
        if !resource.namespaced {
            if self.reader.is_some() && !resource.plural.ends_with("classes") {
                return Ok(Vec::new());
            }

            return self.pages(resource, fields, keep).await;
        }

        let name = stored_name(resource);

        if !self.covers(&name, namespace) {
            return Ok(Vec::new());
        }

        Ok(self.stored(&name, namespace, fields).await?.all(keep).await)
    }

    /// Like [`Self::list`] in all namespaces, if `keep` returns nothing for most objects. Each version of those is decoded once.
    pub(super) async fn list_rare<T: DeserializeOwned, U>(
        &self,
        resource: &ResourceType,
        fields: &str,
        keep: fn(T) -> Option<U>,
    ) -> Result<Vec<U>, CheckError> {
        let name = stored_name(resource);

        if !self.may_list(&name) {
            return Ok(Vec::new());
        }

        Ok(self
            .stored(&name, "", fields)
            .await?
            .rare(&self.memory, keep)
            .await)
    }

    /// The objects that were written after a revision, without decoding them.
    pub(super) async fn changed_since(
        &self,
        resource: &ResourceType,
        revision: Revision,
    ) -> Result<Vec<ObjectKey>, CheckError> {
        let name = stored_name(resource);

        if !self.may_list(&name) {
            return Ok(Vec::new());
        }

        let list = self.stored(&name, "", "").await?;
        let entries = list
            .namespaces()
            .into_iter()
            .flat_map(|namespace| list.entries(namespace));

        Ok(entries
            .filter(|entry| entry.revision > revision)
            .map(key_of)
            .collect())
    }

    /// The dependents of an object, the newest first.
    pub(super) async fn owned(
        &self,
        owner: &ObjectMetadata,
        resource: &ResourceType,
    ) -> Result<Vec<ObjectKey>, CheckError> {
        let name = stored_name(resource);
        let all = self.view().await?.by_owner(&owner.uid).take(DEPENDENTS_MAX);

        let mut entries: Vec<_> = all
            .filter(|entry| {
                *entry.object.key.resource == *name && *entry.object.key.namespace == *owner.namespace
            })
            .collect();

        entries.sort_by_key(|entry| Reverse(entry.created));
        Ok(entries.into_iter().map(|entry| key_of(entry)).collect())
    }

    /// Learns whether the API can list a custom resource, by requesting one object of each version that the store has.
    pub(super) async fn try_list(&self, resource: &ResourceType) -> Result<(), CheckError> {
        let name = stored_name(resource);
        let list = self.stored(&name, "", "").await?;
        let mut samples = BTreeMap::new();

        for entry in list
            .namespaces()
            .into_iter()
            .flat_map(|namespace| list.entries(namespace))
        {
            samples.entry(&entry.object.version).or_insert(&entry.object.key);
        }

        for key in samples.into_values() {
            let scoped = ResourceType {
                namespaced: !key.namespace.is_empty(),
                ..resource.clone()
            };

            self.read::<IgnoredAny>(
                resource,
                scoped.path(ObjectPath::namespaced(&key.namespace, &key.name)),
            )
            .await?;
        }

        self.try_first(resource).await
    }

    /// Requests a list of at most one object, only to learn whether the API can serve this resource.
    pub(super) async fn try_first(&self, resource: &ResourceType) -> Result<(), CheckError> {
        self.read::<IgnoredAny>(resource, resource.path(ObjectPath::COLLECTION) + "?limit=1")
            .await
            .map(drop)
    }

    async fn stored<'a>(
        &'a self,
        resource: &'a str,
        namespace: &'a str,
        fields: &'a str,
    ) -> Result<StoredList<'a>, CheckError> {
        Ok(StoredList {
            view: self.view().await?,
            objects: self.objects.with_own_budget(),
            resource,
            namespace: self.namespace().unwrap_or(namespace),
            fields,
        })
    }

    async fn pages<T: DeserializeOwned, U>(
        &self,
        resource: &ResourceType,
        fields: &str,
        mut keep: impl FnMut(T) -> Option<U>,
    ) -> Result<Vec<U>, CheckError> {
        let mut kept = Vec::new();
        let mut resume = String::new();
        let limit = PAGE_SIZE.to_string();

        for _ in 0..OBJECTS_MAX / PAGE_SIZE {
            let query = [
                ("limit", limit.as_str()),
                ("fieldSelector", fields),
                ("continue", &resume),
            ];
            let path = apiserver::RemoteApiClient::target(&resource.path(ObjectPath::COLLECTION), &query);

            let page: ObjectPage<T> = match self.read(resource, path).await {
                Err(gap) if gap.is_not_found() => return Ok(Vec::new()),
                page => page?,
            };

            kept.extend(page.items.into_iter().flatten().filter_map(&mut keep));
            resume = text(&page.metadata["continue"]).to_owned();

            if resume.is_empty() {
                return Ok(kept);
            }
        }

        Err(CheckError::TooMany {
            resource: resource.plural.to_string(),
            limit: OBJECTS_MAX,
        })
    }

    async fn read<T: DeserializeOwned>(
        &self,
        resource: &ResourceType,
        path: String,
    ) -> Result<T, CheckError> {
        let refused = |error: kube::Error| CheckError::of(&resource.plural, &error);

        let request = http::Request::get(path)
            .header(http::header::ACCEPT, "application/json")
            .body(Vec::new());

        let request = request.map_err(|error| refused(kube::Error::HttpError(error)))?;
        let response = self.client.request_text(request).await.map_err(refused)?;
        self.read_bytes.fetch_add(response.len(), Relaxed);
        controller_runtime::client::decode(&response).map_err(refused)
    }
}

fn key_of(entry: &Entry) -> ObjectKey {
    ObjectKey::new(&*entry.object.key.namespace, &*entry.object.key.name)
}

/// The name of a resource in the store.
fn stored_name(resource: &ResourceType) -> String {
    match &*resource.group {
        "" => resource.plural.to_string(),
        group => format!("{}.{group}", resource.plural),
    }
}

async fn shared<T>(
    cell: &OnceCell<Result<T, CheckError>>,
    reading: impl Future<Output = Result<T, CheckError>>,
) -> Result<&T, CheckError> {
    cell.get_or_init(|| reading)
        .await
        .as_ref()
        .map_err(CheckError::clone)
}

pub(super) fn time(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

/// When an object with this metadata was created, or last changed outside its status.
pub(super) fn changed(metadata: &Value) -> Option<Timestamp> {
    let entries = items(&metadata["managedFields"])
        .iter()
        .filter(|entry| entry["subresource"] != "status");

    entries
        .map(|entry| &entry["time"])
        .chain([&metadata["creationTimestamp"]])
        .filter_map(time)
        .max()
}

/// An object, and the result of [`changed`] for it.
pub(super) fn dated(object: Value) -> Option<(UntypedObject, Option<Timestamp>)> {
    let changed = changed(&object["metadata"]);
    Some((json_tree::from_value(object).ok()?, changed))
}

/// Whether a state that began at `since` has outlasted its grace period. One of unknown age has.
pub(super) fn has_lasted(since: Option<Timestamp>, grace: SignedDuration, now: Timestamp) -> bool {
    since.is_none_or(|since| now.duration_since(since) >= grace)
}

/// A condition in a status; null if it has none of this type.
pub(super) fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    items(&status["conditions"])
        .iter()
        .find(|condition| condition["type"] == kind)
        .unwrap_or(&Value::Null)
}

/// The message of a condition or of a state, or else its reason.
pub(super) fn said(condition: &Value) -> Option<&str> {
    ["message", "reason"]
        .into_iter()
        .map(|field| text(&condition[field]))
        .find(|text| !text.is_empty())
}

pub(super) fn is_ready(node: &UntypedObject) -> bool {
    condition(&node.status, "Ready")["status"] == "True"
}

/// Whether `kontiki dev` or kwok simulates the node, which then has no host.
pub(super) fn is_simulated(node: &UntypedObject) -> bool {
    let runtime = text(&node.status["nodeInfo"]["containerRuntimeVersion"]);
    runtime.starts_with("simulated:") || runtime.starts_with("kwok-")
}
