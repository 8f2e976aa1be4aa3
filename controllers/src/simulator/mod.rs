//! Simulates nodes for `kontiki dev`: it does the writes of their agents and of a provisioner, and runs no container.
//!
//! It acts for every Node with the label [`LABEL`](api_objects::simulated::LABEL), and for no other. It is a client of the API
//! like the controllers, and keeps no state that it cannot read again.
//!
//! Upstream: `sigs.k8s.io/kwok/pkg/kwok/controllers`.

mod addresses;
mod leases;
mod node;
mod pod;
mod population;
mod views;
mod volumes;

use controller_runtime::{Cache, Client, WatchSource};
use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use self::population::{NODES_MAX, populate};
use crate::{ControllerContext, ControllerMetrics, ControllerSettings, resources, uptime};

/// The user agent that the client of the simulator needs. As the field manager, it tells the simulator's writes from those of a
/// test.
pub const USER_AGENT: &str = "kontiki-simulator";
/// Annotation of a pod or a node: how it behaves.
const BEHAVIOUR: &str = "kontiki.local/simulate";
/// Number of writes at the same time for each kind. They share the syncs of the log.
const WORKERS: usize = 16;

/// Runs the simulated nodes until cancelled. Must be called inside a tokio runtime: the tasks start at the call.
pub fn run(client: kube::Client, cancel: CancellationToken) -> BoxFuture<'static, ()> {
    let client = Client::new(client);

    let mut context = ControllerContext {
        reader: client.clone(),
        client_for: Box::new(move |_: &str| client.clone()),
        cancel,
        tasks: JoinSet::new(),
        metrics: ControllerMetrics::default(),
        settings: ControllerSettings::default(),
        gates: kinds::FeatureGates::default(),
        uptime: uptime::ClusterUptime::new(),
    };

    let nodes = Cache::new();
    node::start(&mut context, &nodes);
    leases::start(&mut context, &nodes);
    pod::start(&mut context, &nodes);
    volumes::start(&mut context);
    context.follow(&nodes, WatchSource::all(&resources::NODES));
    crate::wait(context.tasks)
}
