//! Follows the settings of the cluster.

use crate::resources::settings;
use crate::server::ApiServer;
use crate::server::background::objects::ensure;
use crate::state::ApiServerState;
use kinds::FeatureGates;
use mvcc::Interest;
use raft_store::WatchEnd;
use std::sync::Arc;

impl ApiServer {
    /// The feature gates that the settings of the cluster enable.
    pub fn gates(&self) -> FeatureGates {
        self.inner.catalog().gates
    }

    /// Returns when the gates are no longer these.
    pub async fn gates_changed(&self, gates: FeatureGates) {
        // `prepare` sends once the roles of the new gates exist. The sender lives as long as `self`.
        drop(
            self.inner
                .defined
                .subscribe()
                .wait_for(|_| self.gates() != gates)
                .await,
        );
    }
}

/// Runs until the server stops.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    let mut prepared = FeatureGates::default();

    loop {
        let view = server.store.view();
        server.apply_settings(&view);

        // The memory of the servers decides the default of `memory-limit`.
        let watchers = [settings::key(), settings::servers_key()]
            .map(|key| server.store.watch(Interest::Object(key), view.revision()));

        drop(view);
        let gates = server.catalog().gates;

        if std::mem::replace(&mut prepared, gates) != gates {
            let server = server.clone();
            tasks::spawn(panics::retrying("settings", move || prepare(server.clone())));
        }

        let [Ok(mut of_settings), Ok(mut of_servers)] = watchers else {
            continue;
        };

        let changed = async {
            tokio::select! {
                change = of_settings.next() => change,
                change = of_servers.next() => change,
            }
        };

        if matches!(
            server.stopping.run_until_cancelled(changed).await,
            None | Some(Err(WatchEnd::Stopped))
        ) {
            return;
        }
    }
}

/// Creates the roles of the enabled gates, and has the APIServices follow the catalog. Controllers wait for the latter.
async fn prepare(server: Arc<ApiServerState>) {
    while server.store.until_rewind(create_roles(&server)).await.is_none() {}
    server.defined.send_modify(|_| {});
}

async fn create_roles(server: &Arc<ApiServerState>) {
    let gates = server.catalog().gates.enabled();

    let objects: Vec<_> = gates
        .flat_map(|gate| access::bootstrap::objects_of(gate.roles))
        .collect();

    for object in objects {
        ensure(server, object).await;
    }
}
