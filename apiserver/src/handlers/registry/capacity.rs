//! Refuses writes for which the disk or the memory limit has no room, unless the cluster needs them to recover.

use crate::resources::settings;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::Context;
use mvcc::Operation;

/// Checks the operations of a transaction. Writes that are under way on any server are not counted, so the objects can exceed
/// the limit by their size.
pub(super) fn check(context: &Context, operations: &[Operation]) -> ApiResult<()> {
    let server = &context.server;
    // The other operations of a request for one object only account for it.
    let wanted =
        if context.info.is_resource { &operations[operations.len().saturating_sub(1)..] } else { operations };
    // Without the objects that it creates for itself, the server would not finish its start.
    let can_wait =
        || context.sender.user.is_some() && !wanted.iter().all(|operation| is_urgent(context, operation));
    if let Some(shortage) = server.store.refuses_growth().filter(|_| can_wait()) {
        let text =
            format!("{shortage}: only deletions, leases and the status of nodes and pods can be written");
        return Err(ApiError::Unavailable(text));
    }
    let cost = |operation: &Operation| if let Operation::Put(object) = operation { object.cost() } else { 0 };
    let (used, added) = (server.store.bytes(), operations.iter().map(cost).sum::<usize>());
    if !server.is_crowded(used + added) {
        return Ok(());
    }
    server.crowded.notify_one();
    let view = server.store.view();
    let replaced = operations.iter().filter_map(|operation| view.entry(operation.key()));
    let growth = added.saturating_sub(replaced.map(|entry| entry.object.cost()).sum());
    let limit = server.settings.load().memory_bytes_max;
    // The limit itself can always be changed.
    let is_own = || wanted.iter().all(|operation| settings::is_own(operation.key()));
    if growth == 0 || used + growth <= limit || !can_wait() || is_own() {
        return Ok(());
    }
    Err(ApiError::NoRoom(format!(
        "the objects of the cluster take {used} bytes, and {growth} more would exceed its memory limit of {limit}: see what \
         uses the space with `kontiki top objects`, then delete objects or raise the limit with `kontiki config set \
         memory-limit=SIZE`"
    )))
}

/// Deletions free space, and writes to an object that is being deleted complete its deletion. Leases keep the nodes and the
/// leaders of components. A node reports an eviction, which also frees space, in the status of the pod.
fn is_urgent(context: &Context, operation: &Operation) -> bool {
    let Operation::Put(object) = operation else { return true };
    match &*object.key.resource {
        "leases.coordination.k8s.io" => true,
        "nodes" | "pods" if context.info.subresource == "status" => true,
        _ => context.server.codec.deleted(object).is_ok_and(|deleted| deleted.is_some()),
    }
}
