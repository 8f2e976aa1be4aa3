//! Repairs the IPAddress objects of Services, which users can delete or change.
//! Every three minutes the leader creates missing ones, deletes those without a
//! Service and reports both in Events. The pure [`plan`] decides the repairs;
//! they are executed through the request chain.
//!
//! Upstream: `pkg/registry/core/service/ipallocator/controller`.

mod plan;

use crate::handlers::admission::service_addresses;
use crate::resources::clock;
use crate::state::ApiServerState;
use crate::state::local::LoopbackClient;
use access::{UserInfo, groups, users};
use axum::body::Body;
use http::Request;
use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use json_tree::json;
use kinds::tree::str_at;
use plan::{AddressRepair, RepairEvent};
use schema::Tree;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt as _;

/// Interval between two checks of all addresses, as upstream.
const PERIOD: Duration = Duration::from_secs(180);
/// Reporting controller of the Events.
const REPORTER: &str = "ipallocator-repair-controller";
const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";

/// Repairs all addresses regularly until the server stops.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    let user = UserInfo::authenticated(users::APISERVER, &[groups::MASTERS]);
    let client = server.client(user, "kube-apiserver");

    loop {
        if server.store.term().is_some() {
            server.store.until_rewind(once(&server, &client)).await;
        }

        tokio::select! {
            () = server.stopping.cancelled() => return,
            () = tokio::time::sleep(PERIOD) => {}
        }
    }
}

/// Every Service is decoded. With more of them, this would block a thread that answers requests.
const SERVICES_INLINE_MAX: usize = 16;

/// Checks all addresses once.
async fn once(server: &Arc<ApiServerState>, client: &LoopbackClient) {
    let now = clock::now(&server.env);
    let looking = server.clone();

    let plan = move || {
        let catalog = looking.catalog();

        let all = |group: &str, plural: &str| -> Vec<Tree> {
            let Some(kind) = catalog.find(group, "v1", plural) else {
                return Vec::new();
            };

            let view = looking.store.view();

            view.list(&kind.stored_as, None, None)
                .filter_map(|entry| looking.codec.tree(kind, entry, entry.revision).ok())
                .collect()
        };

        plan::plan(
            &all("", "services"),
            &all("networking.k8s.io", "ipaddresses"),
            now,
        )
    };

    let repairs = if server.store.view().count("services", None) <= SERVICES_INLINE_MAX {
        plan()
    } else {
        // A panic in the task has been logged by the panic hook; the next check follows.
        let plan = || panics::contain("address-repair", "", plan).unwrap_or_default();
        tasks::spawn_blocking(plan).await.unwrap_or_default()
    };

    for repair in repairs {
        perform(server, client, &repair, now).await;
    }
}

async fn perform(server: &ApiServerState, client: &LoopbackClient, repair: &AddressRepair, now: Timestamp) {
    let note = repair.note();
    tracing::warn!(note = %note.text, "repairing the address of a service");
    report(server, client, note, now).await;

    if let Some(old) = repair.removed() {
        let options = json!({"preconditions": {
            "uid": str_at(old, "metadata.uid"), "resourceVersion": str_at(old, "metadata.resourceVersion"),
        }});

        let path = format!("{ADDRESSES}/{}", str_at(old, "metadata.name"));

        // The deletion is refused if the object was changed in the meantime; the next check sees the change.
        if !ask(client, Request::delete(path), &options).await {
            return;
        }
    }

    if let Some((service, address)) = repair.made() {
        ask(
            client,
            Request::post(ADDRESSES),
            &service_addresses::object(service, address),
        )
        .await;
    }
}

async fn report(server: &ApiServerState, client: &LoopbackClient, note: &RepairEvent, now: Timestamp) {
    let namespace = match str_at(&note.about, "namespace") {
        "" => "default",
        namespace => namespace,
    };

    let time = now.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string();
    let nanoseconds = now.as_nanosecond();

    let event = json!({
        "apiVersion": "events.k8s.io/v1", "kind": "Event",
        "metadata": {"name": format!("{}.{nanoseconds:x}", str_at(&note.about, "name")), "namespace": namespace},
        "eventTime": time, "type": "Warning", "reason": note.reason, "action": note.action, "note": note.text,
        "regarding": note.about,
        "reportingController": REPORTER,
        "reportingInstance": format!("{REPORTER}-{}", server.config.hostname),
    });

    let path = format!("/apis/events.k8s.io/v1/namespaces/{namespace}/events");
    ask(client, Request::post(path), &event).await;
}

/// Sends a request and returns whether it succeeded.
async fn ask(client: &LoopbackClient, request: http::request::Builder, body: &Tree) -> bool {
    let request = request
        .header(CONTENT_TYPE, "application/json")
        .body(Body::from(body.to_string()));

    let Ok(request) = request else { return false };
    let Ok(reply) = client.clone().oneshot(request).await;
    reply.status().is_success()
}
