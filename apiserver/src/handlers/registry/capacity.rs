//! Refuses writes for which the disk or the memory limit has no room, unless the cluster needs them to recover.
//! One namespace cannot take the last part of the memory limit from the others.

use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use crate::stored;
use access::users;
use mvcc::{Key, StoredObject, View, WriteOperation};
use std::collections::BTreeMap;

/// A namespace can grow to this multiple of what stays free. One alone gets 95 % of the limit, and each leaves room for those
/// that hold less. It has no effect before the store is crowded.
const HELD_PER_FREE_MAX: usize = 20;
const LEASES: &str = "leases.coordination.k8s.io";
/// The leases of a namespace that may grow without room. A lease of a leader election takes less than 1 KiB.
const LEASES_MAX: usize = 256;
const LEASE_BYTES_MAX: usize = 16 << 10;

/// Checks the operations of a transaction. Writes that are under way on any server are not counted, so the objects can exceed
/// the limit by their size.
pub(super) fn check(context: &RequestContext, operations: &[WriteOperation]) -> ApiResult<()> {
    let server = &context.server;

    // The other operations of a request for one object only account for it.
    let wanted = if context.info.is_resource {
        &operations[operations.len().saturating_sub(1)..]
    } else {
        operations
    };

    // Without the objects that it creates for itself, the server would not finish its start.
    let can_wait =
        || context.sender.user.is_some() && !wanted.iter().all(|operation| is_urgent(context, operation));

    if let Some(shortage) = server.store.refuses_growth().filter(|_| can_wait()) {
        let text =
            format!("{shortage}: only deletions, leases and the status of nodes and pods can be written");

        return Err(ApiError::Unavailable(text));
    }

    let cost = |operation: &WriteOperation| {
        if let WriteOperation::Put(object) = operation {
            object.cost()
        } else {
            0
        }
    };

    let used = server.store.bytes();
    let added = operations.iter().map(cost).sum::<usize>();

    if !server.is_crowded(used + added) {
        return Ok(());
    }

    server.crowded.notify_one();
    let view = server.store.view();
    let limit = server.settings.load().memory_bytes_max;
    let mut growth = 0_isize;
    let mut by_namespace = BTreeMap::<&str, isize>::new();

    for operation in operations {
        let replaced = view.entry(operation.key()).map_or(0, |entry| entry.object.cost());
        let change = cost(operation).cast_signed() - replaced.cast_signed();
        growth += change;
        *by_namespace.entry(&operation.key().namespace).or_default() += change;
    }

    let is_exempt = |operation: &WriteOperation| {
        // The limit itself can always be changed.
        stored::is_own(operation.key())
            || (is_urgent(context, operation) && is_bounded(context, &view, operation))
    };

    if growth <= 0 || context.sender.user.is_none() || wanted.iter().all(is_exempt) {
        return Ok(());
    }

    let advice = "see what uses the space with `kontiki top objects`, then delete objects or raise the limit with `kontiki \
                  config set memory-limit=SIZE`";

    let Some(free) = limit.checked_sub(used.saturating_add_signed(growth)) else {
        return Err(ApiError::NoRoom(format!(
            "the objects of the cluster take {used} bytes, and {growth} more would exceed its memory limit of {limit}: {advice}"
        )));
    };

    for (namespace, growth) in by_namespace.into_iter().filter(|(_, growth)| *growth > 0) {
        let held = view.bytes_in(namespace);

        if held.saturating_add_signed(growth) > free.saturating_mul(HELD_PER_FREE_MAX) {
            let place = if namespace.is_empty() {
                "without a namespace".to_owned()
            } else {
                format!("of the namespace {namespace}")
            };

            return Err(ApiError::NoRoom(format!(
                "the objects {place} take {held} bytes, and the rest of the cluster's memory limit of {limit} is kept for \
                 namespaces that hold less: {advice}"
            )));
        }
    }

    Ok(())
}

/// Whether an editor of a namespace cannot repeat an urgent write to grow without limit.
fn is_bounded(context: &RequestContext, view: &View, operation: &WriteOperation) -> bool {
    let WriteOperation::Put(object) = operation else {
        return true;
    };

    let Key {
        resource, namespace, ..
    } = &object.key;

    let user = &context.user;

    let is_of_cluster = matches!(&**namespace, "" | "kube-system" | "kube-node-lease")
        || user.is_privileged()
        || user.name == users::CONTROLLER_MANAGER
        || user.name.starts_with("system:serviceaccount:kube-system:")
        || user.name.starts_with("system:node:");

    if is_of_cluster || context.info.verb.starts_with("delete") || !context.info.subresource.is_empty() {
        return true;
    }

    let is_marked = |object: &StoredObject| context.server.codec.deleted(object).is_ok_and(|at| at.is_some());

    // An object is marked for deletion once. The removal of a finalizer shrinks it.
    let marks = || {
        is_marked(object)
            && view
                .entry(&object.key)
                .is_some_and(|entry| !is_marked(&entry.object))
    };

    let is_modest_lease = &**resource == LEASES
        && object.cost() <= LEASE_BYTES_MAX
        && view.count(LEASES, Some(namespace)) < LEASES_MAX;

    is_modest_lease || marks()
}

/// Deletions free space, and writes to an object that is being deleted complete its deletion. Leases keep the nodes and the
/// leaders of components. A node reports an eviction, which also frees space, in the status of the pod.
fn is_urgent(context: &RequestContext, operation: &WriteOperation) -> bool {
    let WriteOperation::Put(object) = operation else {
        return true;
    };

    match &*object.key.resource {
        LEASES => true,
        "nodes" | "pods" if context.info.subresource == "status" => true,
        "nodes" | "persistentvolumes" if super::reclaiming::deletes_volume(context, object) => true,
        _ => context
            .server
            .codec
            .deleted(object)
            .is_ok_and(|deleted| deleted.is_some()),
    }
}
