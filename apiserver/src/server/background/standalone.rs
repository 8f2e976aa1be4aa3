//! The start of a server without controllers.
//!
//! Upstream: `pkg/controlplane/controller/defaultservicecidr`.

use crate::remote::FrontProxyCertificate;
use crate::resources::clock;
use crate::resources::status::ApiResult;
use crate::resources::storage::managed::record_status;
use crate::server::background::objects::replace;
use crate::state::ApiServerState;
use crate::state::options::StandaloneOptions;
use json_tree::json;
use kinds::networking::service_cidr;
use kinds::tree;
use mvcc::WriteOperation;
use schema::Tree;
use std::sync::Arc;

/// Does the work that a cluster leaves to a controller and upstream does in its API server. Removes from the bootstrap objects
/// what upstream leaves to a controller.
pub(super) async fn prepare(server: &ApiServerState, given: &StandaloneOptions, objects: &mut [Tree]) {
    server.front_proxy.store(
        given
            .proxy_client
            .clone()
            .map(|client| Arc::new(FrontProxyCertificate::given(client))),
    );

    for role in objects
        .iter_mut()
        .filter(|object| object.get("aggregationRule").is_some())
    {
        tree::remove(role, "rules");
    }

    if let Err(error) = mark_range_ready(server).await {
        tracing::error!(%error, "cannot write the status of the default ServiceCIDR");
    }
}

async fn mark_range_ready(server: &ApiServerState) -> ApiResult<()> {
    let catalog = server.catalog();

    let Some(kind) = catalog.find("networking.k8s.io", "v1", "servicecidrs") else {
        return Ok(());
    };

    let entry = server
        .store
        .view()
        .find(&kind.stored_as, "", service_cidr::DEFAULT)
        .cloned();

    let Some(entry) = entry else { return Ok(()) };
    let old = server.codec.tree(kind, &entry, entry.revision)?;

    if !tree::list_at(&old, "status.conditions").is_empty() {
        return Ok(());
    }

    let mut range = old.clone();
    let now = clock::now(&server.env);

    let ready = json!({
        "type": "Ready", "status": "True", "lastTransitionTime": clock::seconds(now),
        "reason": "", "message": "Kubernetes default Service CIDR is ready",
    });

    tree::set(&mut range, "status.conditions", json!([ready]));
    record_status(kind, "kube-apiserver", now, &mut range, &old);
    let object = server.codec.object(kind, entry.object.key.clone(), &range)?;
    replace(server, &entry, WriteOperation::Put(object)).await
}
