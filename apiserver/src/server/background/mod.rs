//! Background tasks of the API server: bootstrap objects, expiry of events, Leases and repairs. Where
//! possible, they send requests like a client.

mod admission_manifests;
mod ages;
mod api_services;
pub(crate) mod bootstrap;
mod caches;
mod evidence;
mod expiry;
mod flow_objects;
mod flow_table;
mod identity_lease;
mod journals;
mod key_secrets;
mod memory;
mod objects;
mod repair;
pub(crate) mod reseal;
mod resets;
mod revocations;
mod settings;
mod standalone;
mod trends;

use crate::handlers::admission;
use crate::handlers::custom;
use crate::state::ApiServerState;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Starts all tasks that run until the server stops. The bootstrap objects exist at this point.
pub(crate) fn start(server: &Arc<ApiServerState>) {
    custom::start(server);

    // Upstream checks the types of policies in a controller.
    if !server.config.server_options.is_standalone() {
        admission::follow_types(server);
    }

    api_services::start(server);
    spawn(server, "event-expiry", expiry::run);
    spawn(server, "evidence", evidence::run);
    spawn(server, "settings", settings::run);
    spawn(server, "admission-manifests", admission_manifests::run);
    spawn(server, "revision-ages", ages::run);
    spawn(server, "memory", memory::run);
    spawn(server, "caches", caches::run);
    server.identities.start(&server.stopping);
    spawn(server, "flow-control", flow_table::run);
    spawn(server, "server-lease", identity_lease::run);
    spawn(server, "flow-objects", flow_objects::run);
    spawn(server, "address-repair", repair::run);
    spawn(server, "journals", journals::run);
    spawn(server, "revocations", revocations::follow);
    spawn(server, "revocation-lease", revocations::keep_lease);
    spawn(server, "certificate-records", revocations::keep_records);
    spawn(server, "resets", resets::run);
    spawn(server, "audit-webhook", send_audit);

    // Without a certificate, the server has no listener and therefore no page.
    if server.config.has_page && server.config.tls.is_some() {
        spawn(server, "trends", trends::run);
    }

    server.has_tasks.store(true, Ordering::Release);
}

async fn send_audit(server: Arc<ApiServerState>) {
    if let Some(webhook) = server
        .config
        .audit
        .as_ref()
        .and_then(|audit| audit.webhook.as_ref())
    {
        server.stopping.run_until_cancelled(webhook.run()).await;
    }
}

/// Starts a task, and starts it again after each panic.
fn spawn<F: Future<Output = ()> + Send + 'static>(
    server: &Arc<ApiServerState>,
    name: &'static str,
    run: fn(Arc<ApiServerState>) -> F,
) {
    let server = server.clone();
    tasks::spawn(panics::retrying(name, move || run(server.clone())));
}
