//! Writes the objects that the server maintains itself. It creates missing ones, and restores the parts of existing ones that
//! the cluster needs.

use crate::handlers::registry;
use crate::resources::catalog::ServedKind;
use crate::resources::request::info::RequestInfo;
use crate::resources::request::options::{FieldValidation, WriteOptions};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use crate::state::context::RequestContext;
use access::bootstrap::{ReconcileOperation, reconcile};
use kinds::flowcontrol::bootstrap as flow;
use kinds::tree;
use mvcc::{CommandOutcome, Entry, Key, Precondition, Transaction, WriteOperation};
use schema::Tree;
use std::sync::Arc;
use std::time::Duration;

/// Milliseconds between attempts while there is no leader.
pub(super) const RETRY_MS: u64 = 50;
/// The ConfigMap from which aggregated API servers read whose certificates they accept.
pub(super) const AUTHENTICATION: &str = "extension-apiserver-authentication";
/// The ConfigMap with the date since which the use of stored tokens is recorded.
pub(super) const TOKEN_TRACKING: &str = "kube-apiserver-legacy-service-account-token-tracking";
/// API group of the objects of priority and fairness.
pub(super) const FLOW_GROUP: &str = "flowcontrol.apiserver.k8s.io";

/// Creates an object unless it exists. Retries until the store has a leader.
pub(crate) async fn ensure(server: &Arc<ApiServerState>, object: Tree) {
    while !server.stopping.is_cancelled() {
        match create(server, object.clone()).await {
            Ok(()) => return,
            Err(ApiError::AlreadyExists { .. } | ApiError::BeingDeleted { .. }) => return,
            Err(ApiError::Unavailable(_) | ApiError::Timeout(_)) => {
                tokio::time::sleep(Duration::from_millis(RETRY_MS)).await;
            }
            Err(error) => {
                let name = tree::str_at(&object, "metadata.name");
                tracing::error!(%name, %error, "failed to create a bootstrap object");
                return;
            }
        }
    }
}

async fn create(server: &Arc<ApiServerState>, mut object: Tree) -> ApiResult<()> {
    let (group, version) = split(tree::str_at(&object, "apiVersion"));
    let word = tree::str_at(&object, "kind").to_owned();
    let catalog = server.catalog();

    let kind = catalog.kinds().iter().find(|kind| {
        kind.resource.kind == word && kind.resource.group == group && kind.resource.version == version
    });

    let Some(kind) = kind else { return Ok(()) };
    let context = context(server, kind, &object);

    let key = Key::new(
        kind.stored_as.clone(),
        tree::str_at(&object, "metadata.namespace"),
        tree::str_at(&object, "metadata.name"),
    );

    schema::decode::conform(&kind.schema, &mut object)
        .map_err(|error| ApiError::Internal(error.to_string()))?;

    schema::default::built_in(&kind.schema, &mut object);
    kind.strategy.default(&mut object);

    if let Some(entry) = server.store.view().get(&key) {
        let stored = server.codec.tree(kind, &entry, entry.revision)?;

        match completed(kind, stored, &object) {
            ReconcileOperation::Keep => return Ok(()),
            ReconcileOperation::Update(tree) => {
                let operation = WriteOperation::Put(server.codec.object(kind, key, &tree)?);
                return replace(server, &entry, operation).await;
            }
            ReconcileOperation::Recreate(_) => replace(server, &entry, WriteOperation::Delete(key)).await?,
        }
    }

    let field_manager = if group == FLOW_GROUP {
        flow::FIELD_MANAGER
    } else {
        ""
    }
    .to_owned();

    let options = WriteOptions {
        dry_run: false,
        field_manager,
        validation: FieldValidation::Ignore,
    };

    registry::create_tree(&context, kind, object, &options)
        .await
        .map(drop)
}

/// Decides what to do with an existing object. Endpoints of the API servers are set to their addresses, and missing parts of
/// roles and bindings are restored. All other objects stay as users left them.
fn completed(kind: &ServedKind, mut stored: Tree, shipped: &Tree) -> ReconcileOperation {
    let parts: &[&str] = match kind.resource.plural.as_str() {
        "clusterroles" | "clusterrolebindings" | "roles" | "rolebindings" => {
            return reconcile(&stored, shipped);
        }
        "endpoints" => &["subsets"],
        "endpointslices" => &["endpoints", "ports"],
        "configmaps" if tree::str_at(shipped, "metadata.name") == AUTHENTICATION => &["data"],
        "configmaps" if tree::str_at(shipped, "metadata.name") == TOKEN_TRACKING => {
            if has_valid_date(&stored) {
                return ReconcileOperation::Keep;
            }

            &["data"]
        }
        "flowschemas" | "prioritylevelconfigurations" => {
            let revised = flow::of(shipped).and_then(|shipped| flow::revised(&stored, shipped));
            return revised.map_or(ReconcileOperation::Keep, ReconcileOperation::Update);
        }
        _ => return ReconcileOperation::Keep,
    };

    if parts.iter().all(|part| tree::same_at(&stored, shipped, part)) {
        return ReconcileOperation::Keep;
    }

    parts
        .iter()
        .for_each(|part| tree::carry_over(&mut stored, shipped, part));

    ReconcileOperation::Update(stored)
}

/// Whether the ConfigMap has a valid date.
fn has_valid_date(stored: &Tree) -> bool {
    jiff::civil::Date::strptime("%Y-%m-%d", tree::str_at(stored, "data.since")).is_ok()
}

/// Replaces or deletes the object if it has not changed since it was read.
pub(crate) async fn replace(
    server: &ApiServerState,
    entry: &Entry,
    operation: WriteOperation,
) -> ApiResult<()> {
    let transaction = Transaction {
        preconditions: vec![Precondition::AtRevision(entry.object.key.clone(), entry.revision)],
        operations: vec![operation],
        fence: None,
        origin: server.origin("repair"),
    };

    match server.store.propose(transaction).await {
        Ok(CommandOutcome::Applied { .. }) => Ok(()),
        Ok(CommandOutcome::Refused { .. }) => Err(ApiError::Unavailable(
            "the object was changed by another writer".into(),
        )),
        Err(error) => Err(ApiError::Unavailable(error.to_string())),
    }
}

fn split(api_version: &str) -> (String, String) {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    (group.to_owned(), version.to_owned())
}

/// The context of a create request of the API server itself.
fn context(server: &Arc<ApiServerState>, kind: &ServedKind, object: &Tree) -> RequestContext {
    let namespace = tree::str_at(object, "metadata.namespace").to_owned();

    let attributes = access::rbac::RequestAttributes {
        is_resource: true,
        verb: "create".into(),
        group: kind.resource.group.clone(),
        version: kind.resource.version.clone(),
        namespace,
        resource: kind.resource.plural.clone(),
        ..Default::default()
    };

    RequestContext::of_server(server, RequestInfo::from(attributes))
}
