//! Starts a server for tests: its simulated nodes, and the wait until its state `start` can be saved.

use std::time::Duration;

use access::{UserInfo, groups, users};
use api_objects::simulated::LABEL;
use apiserver::ApiServer;
use command::failure::{Failure, FailureCode};
use controller_runtime::panics::restarting;
use controllers::simulator;
use kontiki_cluster::client;
use raft_store::{Store, View};
use tokio_util::sync::CancellationToken;

use super::{DevOptions, ServerConfig, ServerHandle};

/// Longest time for which the first write of a client waits for the objects of a new cluster.
const SETTLE_MAX: Duration = Duration::from_secs(5);
/// Time for the nodes to become ready, and the further time for each of them.
const NODES_WAIT: (Duration, Duration) = (Duration::from_secs(60), Duration::from_millis(500));
const LEASES: &str = "leases.coordination.k8s.io";

/// The components whose first writes belong to the state `start`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum InitialWriters {
    ApiServer,
    SomeControllers,
    All,
}

/// Starts the server. With simulated nodes, it answers clients only after the nodes are ready.
pub(super) async fn start(mut config: ServerConfig, options: DevOptions) -> Result<ServerHandle, Failure> {
    let writers = match &config.test {
        _ if config.extras.is_without_controllers => InitialWriters::ApiServer,
        Some(test) if test.is_standalone() => InitialWriters::ApiServer,
        Some(_) if options.nodes.is_none() => InitialWriters::SomeControllers,
        _ => InitialWriters::All,
    };

    let listeners = if options.nodes.is_some() {
        std::mem::take(&mut config.listeners)
    } else {
        Vec::new()
    };

    let mut server = ServerHandle::compose(config).await?;
    let api = server.api.clone();
    let store = server.store.clone();
    let stop = server.stop.clone();

    let has_nodes = store
        .view()
        .list("nodes", None, None)
        .any(|node| node.object.label(LABEL).is_some());

    if writers == InitialWriters::All && (has_nodes || options.nodes.is_some()) {
        server.tasks.spawn(simulate(api.clone(), stop.clone()));
        let populated = populate(&server, options.nodes).await;

        match populated {
            Err(failure) if options.nodes.is_some() => return server.until(async { Err(failure) }).await,
            // The server must start, so that the cause can be removed.
            Err(failure) => {
                tracing::warn!(%failure, "the simulated nodes of the data directory are not ready")
            }
            Ok(()) => {}
        }
    }

    for listener in listeners {
        super::serve(&mut server.tasks, &api, listener)?;
    }

    let settling = async move {
        // A policy in the data directory may keep a component from writing.
        stop.run_until_cancelled(tokio::time::timeout(SETTLE_MAX, settled(&store, writers)))
            .await;

        api.set_settled();
    };

    server.tasks.spawn(settling);
    Ok(server)
}

async fn populate(server: &ServerHandle, count: Option<u32>) -> Result<(), Failure> {
    let populating = simulator::populate(simulator_client(&server.api), count, server.pod_ranges.clone());
    let patience = NODES_WAIT.0 + NODES_WAIT.1 * count.unwrap_or(0);

    let (code, why) = match tokio::time::timeout(patience, populating).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => (FailureCode::Other, controller_runtime::failure::message(&error)),
        Err(_) => (
            FailureCode::TimedOut,
            format!("they are not ready after {} seconds", patience.as_secs()),
        ),
    };

    Err(Failure::new(code, "cannot start the simulated nodes").why(why).fix(
        "if a webhook or a policy in the data directory refuses their writes, start without --nodes and remove it; otherwise ask \
         for fewer nodes",
    ))
}

/// Runs the simulator until `stop`. After each reset, it starts again with empty caches.
async fn simulate(api: ApiServer, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let api = api.pinned().await;
        let until = stop.child_token();

        let running = restarting("simulator", until.clone(), |attempt| {
            simulator::run(simulator_client(&api), attempt)
        });

        let ending = async {
            until.run_until_cancelled(api.outdated()).await;
            until.cancel();
        };

        tokio::join!(running, ending);
    }
}

fn simulator_client(api: &ApiServer) -> kube::Client {
    let user = UserInfo::authenticated(users::CONTROLLER_MANAGER, &[groups::MASTERS]);
    client::local(api, user, simulator::USER_AGENT, None)
}

async fn settled(store: &Store, writers: InitialWriters) {
    let mut view = store.view();

    while !is_settled(&view, writers) {
        let Ok(next) = store.at_least(view.revision().next()).await else {
            return;
        };

        view = next;
    }
}

/// Whether the objects exist that the components write after their start. If the state `start` lacked them, they would be
/// missing for a moment after each reset.
fn is_settled(view: &View, writers: InitialWriters) -> bool {
    let has = |resource, namespace, name| view.find(resource, namespace, name).is_some();

    let have_conditions = |resource| {
        // A new cluster encrypts only Secrets.
        let mut objects = view
            .list(resource, None, None)
            .map(|one| apiserver::stored::decode(&one.object, None));
        objects.all(|object| object.is_ok_and(|object| object["status"]["conditions"].is_array()))
    };

    let of_api = has("apiservices.apiregistration.k8s.io", "", "v1.")
        && view
            .list(LEASES, Some("kube-system"), None)
            .any(|lease| lease.object.key.name.starts_with("apiserver-"))
        && have_conditions("flowschemas.flowcontrol.apiserver.k8s.io");

    let of_all = || {
        let is_complete =
            |name| has("serviceaccounts", name, "default") && has("configmaps", name, "kube-root-ca.crt");

        has(LEASES, "kube-system", "kube-scheduler")
            && have_conditions("servicecidrs.networking.k8s.io")
            && ["default", "kube-system", "kube-public", "kube-node-lease"]
                .into_iter()
                .all(is_complete)
    };

    of_api
        && (writers < InitialWriters::SomeControllers
            || has(LEASES, "kube-system", "kube-controller-manager"))
        && (writers < InitialWriters::All || of_all())
}
