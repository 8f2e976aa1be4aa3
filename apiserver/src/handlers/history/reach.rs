//! Decides which part of the past a user may read.
//!
//! A user reads the revisions in which a present binding has granted the permission; see `periods`. A RoleBinding also covers
//! only the time in which its namespace has existed: an earlier namespace of the same name belonged to another tenant. A node
//! reads no earlier version: its access follows from the pods that it runs at present, and its roles serve the network of the
//! present.

use super::periods::{PermissionTracer, RevisionSet, VersionSource};
use super::unreadable;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use access::GrantScope;
use access::rbac::{self, RequestAttributes};
use mvcc::{ChangeKind, Key, Revision, View};
use raft_store::history::{HistoryReader, HistoryRecord, RevisionTime};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The request of an undelete that continues a namespace, as the history records it. A revision of that namespace follows.
/// Clients cannot write this record, in contrast to an annotation.
const CONTINUES: &str = "undelete rev:";

/// The revisions that a user may read.
pub(crate) struct ReadableRevisions {
    /// The lifetimes of the namespace of a RoleBinding, and of the earlier ones that it continues.
    lifetimes: RevisionSet,
    /// The revisions in which the user has had the permission.
    permitted: RevisionSet,
}

/// A namespace, and the earlier ones that it continues.
#[derive(Debug, Default)]
pub struct NamespaceLineage {
    /// Their uids.
    pub uids: Vec<Arc<str>>,
    lifetimes: Vec<RangeInclusive<Revision>>,
}

impl ReadableRevisions {
    /// The reach of the permission that the request itself needs.
    pub(super) fn of_request(context: &RequestContext, reader: &mut HistoryReader) -> ApiResult<Self> {
        Self::of(context, reader, &attributes(context))
    }

    /// Fails if the user lacks the permission, or is a node.
    pub(crate) fn of(
        context: &RequestContext,
        reader: &mut HistoryReader,
        attributes: &RequestAttributes,
    ) -> ApiResult<Self> {
        if let Some(reach) = Self::if_granted(context, reader, &mut PermissionTracer::default(), attributes)?
        {
            return Ok(reach);
        }

        context.check(attributes)?;
        Err(refusal(
            context,
            attributes,
            "a node cannot read earlier versions",
        ))
    }

    /// `None` if the user lacks the permission, or is a node.
    pub(super) fn if_granted(
        context: &RequestContext,
        reader: &mut HistoryReader,
        tracer: &mut PermissionTracer,
        attributes: &RequestAttributes,
    ) -> ApiResult<Option<Self>> {
        let is_everywhere = match granted(context, attributes) {
            Some(GrantScope::Cluster) => true,
            Some(GrantScope::Namespace) => false,
            Some(GrantScope::Node | GrantScope::Relation) | None => return Ok(None),
        };

        let periods = tracer.periods(context, &mut VersionSource::History(reader), attributes);
        let periods = periods.map_err(unreadable)?;
        let mut lifetimes = RevisionSet::all();

        if !is_everywhere || !periods.in_namespace.0.is_empty() {
            lifetimes = Self::in_namespace(context, reader, &attributes.namespace)?.lifetimes;
        }

        let permitted = periods
            .in_cluster
            .union(periods.in_namespace.intersection(&lifetimes));

        if is_everywhere {
            lifetimes = RevisionSet::all();
        }

        Ok(Some(Self { lifetimes, permitted }))
    }

    /// The revisions that belong to the present namespace of a name, without regard to permissions.
    pub(crate) fn in_namespace(
        context: &RequestContext,
        reader: &mut HistoryReader,
        namespace: &str,
    ) -> ApiResult<Self> {
        // Read after the bindings, so that the namespace is never older than the binding that has allowed the request.
        let now = context.server.store.view();
        let lineage = lineage(&now, reader, namespace).map_err(unreadable)?;

        Ok(Self {
            lifetimes: RevisionSet(lineage.lifetimes),
            permitted: RevisionSet::all(),
        })
    }

    pub(crate) fn covers(&self, revision: Revision) -> bool {
        self.lifetimes.contains(revision) && self.permitted.contains(revision)
    }

    /// Whether only the user's permission keeps a revision out of reach.
    pub(super) fn precedes_permission(&self, revision: Revision) -> bool {
        self.lifetimes.contains(revision) && !self.permitted.contains(revision)
    }

    /// Where the history begins for the user, if it does so at `oldest` for an administrator.
    pub(super) fn beginning(&self, reader: &HistoryReader, oldest: RevisionTime) -> ApiResult<RevisionTime> {
        let mut beginning = oldest;

        if !self.permitted.contains(oldest.revision)
            && let Some(revision) = self.permitted.beginning_after(oldest.revision)
        {
            beginning.revision = revision;

            let mut visit = |record: &HistoryRecord| {
                beginning.time_us = record.time_us;
                Ok(false)
            };

            reader.changes(revision, &mut visit).map_err(unreadable)?;
        }

        Ok(beginning)
    }
}

pub(crate) fn refusal(context: &RequestContext, attributes: &RequestAttributes, reason: &str) -> ApiError {
    ApiError::Denied(rbac::forbidden(&context.user, attributes, reason))
}

/// Why the user has a permission for the history; `None` if the user lacks it.
pub(crate) fn granted(context: &RequestContext, attributes: &RequestAttributes) -> Option<GrantScope> {
    let is_node = access::node::identity(&context.user).is_some() && !context.user.is_privileged();
    if is_node { None } else { basis(context, attributes) }
}

/// Why the user has a permission; `None` if the user lacks it.
pub(super) fn basis(context: &RequestContext, attributes: &RequestAttributes) -> Option<GrantScope> {
    if context.user.is_privileged() {
        return Some(GrantScope::Cluster);
    }

    context
        .server
        .permissions()
        .authorizer()
        .basis(&context.user, attributes)
}

/// The permission that a request for a resource needs.
pub(super) fn attributes(context: &RequestContext) -> RequestAttributes {
    let info = &context.info;

    let mut attributes = RequestAttributes::resource(&info.verb, &info.group, &info.resource)
        .subresource(&info.subresource)
        .in_namespace(&info.namespace)
        .named(&info.name);

    // A webhook gets the same question as for the request, and has often answered it already.
    attributes.version.clone_from(&info.version);

    if info.verb != "get" {
        attributes.labels = rbac::parse_labels(context.query.text("labelSelector")).unwrap_or_default();
        attributes.fields = rbac::parse_fields(context.query.text("fieldSelector")).unwrap_or_default();
    }

    attributes
}

/// The context for the undelete of a namespace that continues the one that existed at `revision`.
pub(crate) fn continuing(context: &RequestContext, revision: Revision) -> RequestContext {
    let mut context = context.clone();

    // The origin of a write consists of the endpoint and the subresource.
    Arc::make_mut(&mut context.info).subresource = format!("rev:{revision}");
    context
}

/// A recorded request as reports show it.
pub(super) fn shown(request: &str) -> &str {
    if request.starts_with(CONTINUES) {
        "undelete"
    } else {
        request
    }
}

/// An earlier namespace is the same one if a restore has kept its uid, or if an undelete continues it.
///
/// # Errors
/// The history cannot be read.
pub fn lineage(now: &View, reader: &mut HistoryReader, namespace: &str) -> std::io::Result<NamespaceLineage> {
    let key = Key::new("namespaces", "", namespace);

    let Some(present) = now.get(&key) else {
        return Ok(NamespaceLineage::default());
    };

    let mut lifetimes = Vec::from([present.created..=Revision(u64::MAX)]);
    let mut uids = vec![present.object.uid.clone()];
    let mut continued = Vec::new();

    let mut visit = |record: &HistoryRecord| {
        match record.kind {
            ChangeKind::Created if lifetimes.iter().any(|own| *own.start() == record.revision) => {
                let request = record
                    .origin
                    .as_ref()
                    .and_then(|origin| origin.request.strip_prefix(CONTINUES));

                continued.extend(request.and_then(|number| number.parse().ok()).map(Revision));
            }
            ChangeKind::Deleted => {
                let Some(last) = record.previous()? else {
                    return Ok(true);
                };

                let lifetime = last.created..=record.revision;

                if uids.contains(&last.object.uid) || continued.iter().any(|at| lifetime.contains(at)) {
                    uids.push(last.object.uid.clone());
                    lifetimes.push(lifetime);
                }
            }
            ChangeKind::Created | ChangeKind::Updated => {}
        }

        Ok(true)
    };

    reader.changes_of(&key, &mut visit)?;
    Ok(NamespaceLineage { uids, lifetimes })
}
