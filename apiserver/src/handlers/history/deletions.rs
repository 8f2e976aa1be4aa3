//! Finds who asked for a deletion. The write that removes an object is often that of a controller: it has waited for finalizers
//! or a grace period, or it follows the deletion of a namespace, an owner or a definition.
//!
//! Nothing is stored for this. The requests are found in the history, as far as the user may read it.

use super::automatic::{self, WriterKind};
use super::periods::PermissionTracer;
use super::reach::ReadableRevisions;
use super::{described, unreadable, writer};
use crate::resources::catalog::DEFINITIONS;
use crate::resources::status::ApiResult;
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use json_tree::json;
use kinds::tree;
use mvcc::{ChangeKind, Entry, Key, Revision, WriteOrigin};
use raft_store::history::{HistoryReader, HistoryRecord, HistoryScope};
use schema::Tree;
use std::collections::HashMap;
use std::sync::Arc;

/// The requests that can mark an object for deletion.
const MARKING: [&str; 4] = ["delete", "deletecollection", "create eviction", "transactions"];
/// Number of causes that are followed upwards. It ends circles of owners.
const DEPTH_MAX: usize = 8;
/// Number of owners of one object that are looked at.
const OWNERS_MAX: usize = 16;
/// Number of versions between a request and the end of its deletion that are decoded.
const VERSIONS_MAX: usize = 1000;

/// An object, with its uid if that is known.
type ObjectInstance = (Key, Option<Arc<str>>);

/// How the deletion of an object began.
#[derive(Clone)]
enum DeletionStart {
    /// The object was not being deleted.
    None,
    /// The history does not have the request.
    Unknown,
    Request(HistoryRecord),
}

/// The request that has led to a deletion.
struct DeletionCause {
    /// `None` if the history does not have it.
    request: Option<HistoryRecord>,
    /// The object that the request named.
    key: Key,
}

/// Describes changes for one report, which visits them newest first.
pub(super) struct DeletionTracer<'a> {
    context: &'a RequestContext,
    reader: Option<HistoryReader>,
    permissions: PermissionTracer,
    /// The requests that were found, each with the revision up to which it is known to apply.
    found: HashMap<ObjectInstance, (HistoryRecord, Revision)>,
    searches: usize,
}

impl<'a> DeletionTracer<'a> {
    pub(super) fn new(context: &'a RequestContext) -> Self {
        Self {
            context,
            reader: None,
            permissions: PermissionTracer::default(),
            found: HashMap::new(),
            searches: 0,
        }
    }

    /// The number of times that the versions of an object were searched.
    pub(super) fn searches(&self) -> usize {
        self.searches
    }

    /// What a report says about a change. A deletion has the user who asked for it.
    pub(super) fn described(&mut self, record: &HistoryRecord) -> ApiResult<Tree> {
        let mut change = described(record);
        let is_end = record.kind == ChangeKind::Deleted;

        if !is_end && !may_mark(record) {
            return Ok(change);
        }

        let Some(previous) = record.previous().map_err(unreadable)? else {
            return Ok(change);
        };

        let request = match (is_end, self.is_marked(Some(&previous))) {
            (true, false) => Some(record.clone()),
            (false, true) => return Ok(change),
            _ => {
                let named = (record.key.clone(), Some(previous.object.uid.clone()));

                match self.beginning(&named, record.revision)? {
                    DeletionStart::None => return Ok(change),
                    DeletionStart::Unknown => None,
                    DeletionStart::Request(request) => Some(request),
                }
            }
        };

        let DeletionCause { request, key } = self.cause(DeletionCause {
            request,
            key: record.key.clone(),
        })?;

        if !is_end {
            change["change"] = json!("deleting");
        }

        if key != record.key {
            change["with"] =
                json!({"resource": *key.resource, "namespace": *key.namespace, "name": *key.name});
        }

        let asked = writer(request.as_ref().and_then(|request| request.origin.as_deref()));
        let wrote = writer(record.origin.as_deref());

        if asked != wrote {
            for (name, value) in asked.as_object().into_iter().flatten() {
                change[name.as_str()] = value.clone();
            }

            change["writtenBy"] = wrote;
        }

        Ok(change)
    }

    /// Follows the requests of components back to the one that they have reacted to.
    fn cause(&mut self, mut cause: DeletionCause) -> ApiResult<DeletionCause> {
        for _ in 0..DEPTH_MAX {
            let Some(request) = &cause.request else { break };
            let origin = request.origin.as_deref();

            let Some(origin) = origin.filter(|_| automatic::actor(origin) == WriterKind::Component) else {
                break;
            };

            let [direct, containing] = self.candidates(request, origin)?;

            let earlier = match self.latest(direct, request.revision)? {
                Some(earlier) if self.depended(request, &earlier)? => Some(earlier),
                _ => self.latest(containing, request.revision)?,
            };

            let Some(earlier) = earlier else { break };
            cause = earlier;
        }

        Ok(cause)
    }

    /// The objects whose deletion makes a component delete this one: first the direct causes, and then the namespace.
    fn candidates(
        &self,
        request: &HistoryRecord,
        origin: &WriteOrigin,
    ) -> ApiResult<[Vec<ObjectInstance>; 2]> {
        let Key {
            resource,
            namespace,
            name,
        } = &request.key;

        let object = || -> ApiResult<Tree> {
            let previous = request.previous().map_err(unreadable)?;
            let object = previous.and_then(|entry| self.context.server.codec.stored_tree(&entry.object).ok());
            Ok(object.unwrap_or_default())
        };

        let named = |resource: &str, namespace: &str, name: &str, uid: &str| {
            (!name.is_empty()).then(|| {
                (
                    Key::new(resource, namespace, name),
                    (!uid.is_empty()).then(|| uid.into()),
                )
            })
        };

        let direct = match (&**resource, origin.user.rsplit(':').next().unwrap_or_default()) {
            (_, "namespace-controller") => Vec::new(),
            (_, "generic-garbage-collector") => {
                let object = object()?;

                let owner = |owner: &Tree| {
                    let [version, kind, name, uid] =
                        ["apiVersion", "kind", "name", "uid"].map(|field| tree::str_at(owner, field));

                    let kind = self.context.catalog.of_object(version, kind)?;

                    named(
                        &kind.stored_as,
                        if kind.resource.namespaced { namespace } else { "" },
                        name,
                        uid,
                    )
                };

                let owners = tree::list_at(&object, "metadata.ownerReferences").iter();
                owners.take(OWNERS_MAX).filter_map(owner).collect()
            }
            ("pods", "pod-garbage-collector") => {
                named("nodes", "", tree::str_at(&object()?, "spec.nodeName"), "")
                    .into_iter()
                    .collect::<Vec<_>>()
            }
            ("persistentvolumes", _) => {
                let object = object()?;

                let [namespace, name, uid] = ["namespace", "name", "uid"]
                    .map(|field| tree::str_at(&object["spec"]["claimRef"], field));

                named("persistentvolumeclaims", namespace, name, uid)
                    .into_iter()
                    .collect::<Vec<_>>()
            }
            ("secrets", _) => {
                let object = object()?;

                let [name, uid] = ["name", "uid"].map(|field| {
                    let annotation = format!("kubernetes.io/service-account.{field}");

                    object["metadata"]["annotations"][annotation.as_str()]
                        .as_str()
                        .unwrap_or_default()
                });

                named("serviceaccounts", namespace, name, uid)
                    .into_iter()
                    .collect::<Vec<_>>()
            }
            ("endpoints", _) => named("services", namespace, name, "")
                .into_iter()
                .collect::<Vec<_>>(),
            (_, "apiserver") => named(DEFINITIONS, "", resource, "")
                .into_iter()
                .collect::<Vec<_>>(),
            _ => Vec::new(),
        };

        Ok([
            direct,
            named("namespaces", "", namespace, "")
                .into_iter()
                .collect::<Vec<_>>(),
        ])
    }

    /// Whether an object was bound to go when the earlier request was made. Otherwise a later write has caused its deletion: one that
    /// has given it an owner that was gone, or has changed the policy of a retained volume.
    fn depended(&mut self, request: &HistoryRecord, earlier: &DeletionCause) -> ApiResult<bool> {
        let (Some(earlier), Some(last)) = (&earlier.request, request.previous().map_err(unreadable)?) else {
            return Ok(true);
        };

        if last.revision < earlier.revision {
            return Ok(true);
        }

        self.searches += 1;
        let reader = self.reader.get_or_insert_with(|| super::reader(self.context));

        let view = reader
            .view_at(&[HistoryScope::of(&request.key)], earlier.revision)
            .map_err(unreadable)?;

        let then = view
            .and_then(|view| view.get(&request.key))
            .filter(|then| then.object.uid == last.object.uid);

        let Some(then) = then else { return Ok(false) };

        if &*request.key.resource == "persistentvolumes" {
            let volume = self
                .context
                .server
                .codec
                .stored_tree(&then.object)
                .unwrap_or_default();

            return Ok(tree::str_at(&volume, "spec.persistentVolumeReclaimPolicy") == "Delete");
        }

        Ok(last
            .object
            .owners
            .iter()
            .all(|owner| then.object.owners.contains(owner)))
    }

    /// The deletion that began last. An object with several owners goes with the last of them.
    fn latest(
        &mut self,
        candidates: Vec<ObjectInstance>,
        before: Revision,
    ) -> ApiResult<Option<DeletionCause>> {
        let mut causes = Vec::new();

        for named in candidates {
            let Some(reach) = self.reach(&named.0)? else {
                continue;
            };

            match self.beginning(&named, before)? {
                DeletionStart::Request(request) if reach.covers(request.revision) => {
                    causes.push(DeletionCause {
                        request: Some(request),
                        key: named.0,
                    });
                }
                DeletionStart::Unknown => causes.push(DeletionCause {
                    request: None,
                    key: named.0,
                }),
                DeletionStart::Request(_) | DeletionStart::None => {}
            }
        }

        Ok(causes
            .into_iter()
            .max_by_key(|cause| cause.request.as_ref().map(|request| request.revision)))
    }

    /// How far the user may read the history of an object.
    fn reach(
        &mut self,
        Key {
            resource,
            namespace,
            name,
        }: &Key,
    ) -> ApiResult<Option<ReadableRevisions>> {
        let context = self.context;
        let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));

        let get = RequestAttributes::resource("get", group, plural)
            .in_namespace(namespace)
            .named(name);

        let reader = self.reader.get_or_insert_with(|| super::reader(context));
        ReadableRevisions::if_granted(context, reader, &mut self.permissions, &get)
    }

    /// The beginning of the deletion of an object that was marked or gone at a revision.
    fn beginning(&mut self, named: &ObjectInstance, at: Revision) -> ApiResult<DeletionStart> {
        let known = self
            .found
            .get(named)
            .filter(|(request, until)| (request.revision..=*until).contains(&at));

        if let Some((request, _)) = known {
            return Ok(DeletionStart::Request(request.clone()));
        }

        self.searches += 1;
        let mut reader = self.reader.take().unwrap_or_else(|| super::reader(self.context));
        let found = self.search(&mut reader, named, at).map_err(unreadable)?;
        self.reader = Some(reader);

        if let DeletionStart::Request(request) = &found {
            self.found.insert(named.clone(), (request.clone(), at));
        }

        Ok(found)
    }

    fn search(
        &self,
        reader: &mut HistoryReader,
        (key, uid): &ObjectInstance,
        at: Revision,
    ) -> std::io::Result<DeletionStart> {
        let is_wanted = |entry: &Arc<Entry>| uid.as_ref().is_none_or(|uid| *uid == entry.object.uid);
        let present = reader.now().get(key);

        // A record has the version that it replaced, so the one after it has the version that it wrote.
        let written =
            |next: &Option<HistoryRecord>| next.as_ref().map_or(Ok(present.clone()), HistoryRecord::previous);

        let mut next = None;
        let mut found = None;
        let mut count = 0;

        reader.changes_of(key, &mut |record| {
            if record.revision <= at {
                count += 1;

                if let Some(previous) = record.previous()?.filter(is_wanted) {
                    let is_ending =
                        record.kind == ChangeKind::Deleted || self.is_marked(written(&next)?.as_ref());

                    found = Some(match (is_ending, self.is_marked(Some(&previous))) {
                        (false, _) => DeletionStart::None,
                        (true, false) => DeletionStart::Request(record.clone()),
                        (true, true) => DeletionStart::Unknown,
                    });
                } else if written(&next)?.is_some_and(|entry| is_wanted(&entry)) {
                    // This is the creation. A restore can bring an object back with its mark.
                    found = found.take().or(Some(DeletionStart::None));
                    return Ok(false);
                }
            }

            next = Some(record.clone());
            Ok(count < VERSIONS_MAX && matches!(found, None | Some(DeletionStart::Unknown)))
        })?;

        Ok(match found {
            Some(found) => found,
            None if self.is_marked(written(&next)?.filter(is_wanted).as_ref()) => DeletionStart::Unknown,
            None => DeletionStart::None,
        })
    }

    /// An object that cannot be read is removed without a mark.
    fn is_marked(&self, entry: Option<&Arc<Entry>>) -> bool {
        entry.is_some_and(|entry| matches!(self.context.server.codec.deleted(&entry.object), Ok(Some(_))))
    }
}

fn may_mark(record: &HistoryRecord) -> bool {
    record.kind == ChangeKind::Updated
        && record
            .origin
            .as_ref()
            .is_some_and(|origin| MARKING.contains(&&*origin.request))
}
