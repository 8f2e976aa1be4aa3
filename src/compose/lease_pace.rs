//! Tells the components of a server whether their host is the whole cluster, so that they renew their Leases less often.

use controller_runtime::LeasePace;
use kontiki_cluster::config::features::OptionalComponent;
use raft_store::Store;

use super::ServerConfig;

/// The pace of a server and of the node in its process.
pub(super) fn of_server(config: &ServerConfig, store: &Store) -> LeasePace {
    // Controllers in another process would mark a node that renews less often as not ready.
    let has_controllers = !config.extras.is_without_controllers
        && config
            .features
            .as_ref()
            .is_some_and(|features| features.has(OptionalComponent::Controllers));

    let (true, Some(node)) = (has_controllers, &config.node) else {
        return LeasePace::default();
    };

    let store = store.clone();
    let own = node.name.clone();

    LeasePace::of_host(node.name.clone(), move || {
        let view = store.view();
        let is_only_node = view.count("nodes", None) == 1 && view.find("nodes", "", &own).is_some();

        is_only_node && store.members().len() == 1
    })
}
