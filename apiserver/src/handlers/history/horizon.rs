//! Applies the rules of `reach` to upstream's ways into the past: watches from an old resourceVersion, exact lists and
//! continue tokens. These end as if the revision were compacted, so that every client lists again.

use super::periods::held_since;
use super::reach::{attributes, basis};
use crate::state::context::RequestContext;
use access::GrantScope;
use mvcc::{Change, ChangeKind, Interest, Key, Revision};

/// The limit on how far back a list or a watch may read.
pub(crate) enum HistoryLimit {
    /// The permission holds for the whole cluster, or for every node.
    Open,
    /// A RoleBinding allows the request. `created` is missing if the binding has outlived its namespace.
    Namespace { key: Key, created: Option<Revision> },
    /// The object is related to the user's node at present.
    Related(Key),
    /// The user has lost the permission since the request was authorized.
    Closed,
}

impl HistoryLimit {
    /// The horizon of a request for a resource, which is given by its name in the store.
    pub(crate) fn of(context: &RequestContext, resource: &str) -> Self {
        if context.user.is_privileged() {
            return Self::Open;
        }

        let namespace = context.info.namespace.as_str();
        let name = context.info.name.as_str();

        match basis(context, &attributes(context)) {
            Some(GrantScope::Cluster | GrantScope::Node) => Self::Open,
            Some(GrantScope::Namespace) => {
                let key = Key::new("namespaces", "", namespace);

                Self::Namespace {
                    created: created(context, &key),
                    key,
                }
            }
            Some(GrantScope::Relation) => Self::Related(Key::new(resource, namespace, name)),
            None => Self::Closed,
        }
    }

    /// Whether the user may read the state at a revision, and the changes since.
    pub(crate) fn includes(&self, context: &RequestContext, resource: &str, revision: Revision) -> bool {
        let is_within = match self {
            Self::Open => true,
            Self::Namespace { key, created } => {
                created.is_some_and(|created| created <= revision) || !was_deleted(context, key, revision)
            }
            Self::Related(key) => match context.server.store.view().entry(key) {
                Some(present) => present.revision <= revision,
                None => !was_deleted(context, key, revision),
            },
            Self::Closed => false,
        };

        if !is_within {
            return false;
        }

        // A client may watch from the revision of an object that is older than its permission.
        let permitted = held_since(context, &attributes(context), revision);
        permitted == revision || !has_changed(context, resource, revision, permitted)
    }

    /// Whether an open watch may send a change. It must not follow the name to the next tenant, or outlast the relation.
    pub(crate) fn admits(&self, context: &RequestContext, change: &Change) -> bool {
        match self {
            Self::Open => true,
            Self::Namespace { key, created: own } => {
                created(context, key).is_none_or(|present| Some(present) == *own || change.revision < present)
            }
            // A deletion shows the version that the watch has sent before. That of a pod has ended the relation.
            Self::Related(_) => {
                change.kind == ChangeKind::Deleted || context.check(&attributes(context)).is_ok()
            }
            Self::Closed => false,
        }
    }
}

fn created(context: &RequestContext, key: &Key) -> Option<Revision> {
    context.server.store.view().entry(key).map(|entry| entry.created)
}

/// Whether an object of the request has changed after one revision and up to another. True if the store no longer knows.
fn has_changed(context: &RequestContext, resource: &str, after: Revision, until: Revision) -> bool {
    let Ok(mut watcher) = context
        .server
        .store
        .watch(Interest::Resource(resource.into()), after)
    else {
        return true;
    };

    let fits = |wanted: &str, own: &str| wanted.is_empty() || wanted == own;

    loop {
        let Ok(changes) = watcher.try_next() else {
            return true;
        };

        if changes.is_empty() {
            return false;
        }

        for change in changes {
            if change.revision > until {
                return false;
            }

            let key = change.key();

            if fits(&context.info.namespace, &key.namespace) && fits(&context.info.name, &key.name) {
                return true;
            }
        }
    }
}

/// Whether an object was deleted after a revision. True if the store no longer knows.
fn was_deleted(context: &RequestContext, key: &Key, after: Revision) -> bool {
    let Ok(mut watcher) = context.server.store.watch(Interest::Object(key.clone()), after) else {
        return true;
    };

    loop {
        match watcher.try_next() {
            Ok(changes) if changes.is_empty() => return false,
            Ok(changes) if changes.iter().all(|change| change.kind != ChangeKind::Deleted) => {}
            _ => return true,
        }
    }
}
