//! Finds out which workers have to look at the runtime again.
//!
//! A worker observes what it does itself. The end of a container is the only usual change without it, and the runtime's event
//! names that container. A list of the whole node finds the rest: lost events, and the work of other clients.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::controller_runtime::panics;
use proto::cri::PodSandboxState;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::container::{NODE_LABEL, labels};
use crate::context::AgentContext;
use crate::model::observed::{RuntimeContainerState, RuntimePod};
use crate::pod::observe;
use crate::runtime::RuntimeInventory;

/// Pauses between an event and the looks after it. One look is not enough, because the event can arrive before the runtime has
/// updated its own state.
const PAUSES: [Duration; 4] = [
    Duration::from_millis(20),
    Duration::from_millis(180),
    Duration::from_secs(1),
    Duration::from_secs(3),
];

/// What the supervisor learns about the runtime.
pub enum RuntimeChange {
    /// The sandbox or container with this id has ended.
    Ended(String),
    /// All sandboxes and containers of the node.
    Listed(RuntimeInventory),
}

/// The id and the state of each sandbox and container. A sandbox counts as running or exited.
pub type RuntimeStates<'a> = BTreeSet<(&'a str, RuntimeContainerState)>;

/// Reports changes until `shutdown`.
pub fn follow(context: Arc<AgentContext>, shutdown: CancellationToken) -> mpsc::Receiver<RuntimeChange> {
    let (sender, receiver) = mpsc::channel(1);

    tasks::spawn(panics::retrying("runtime-list", move || {
        let context = Arc::clone(&context);
        let sender = sender.clone();
        let shutdown = shutdown.clone();

        async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = report_lists(&context, &sender) => {}
                () = report_ends(&context, &sender) => {}
            }
        }
    }));

    receiver
}

async fn report_ends(context: &AgentContext, sender: &mpsc::Sender<RuntimeChange>) {
    loop {
        let id = context.runtime.ended().await;
        let sender = sender.clone();

        tasks::spawn(async move {
            for pause in PAUSES {
                tokio::time::sleep(pause).await;

                // Fails only if the supervisor has ended.
                let _ = sender.send(RuntimeChange::Ended(id.clone())).await;
            }
        });
    }
}

async fn report_lists(context: &AgentContext, sender: &mpsc::Sender<RuntimeChange>) {
    /// Time between two lists while no event is lost.
    const PERIOD: Duration = Duration::from_secs(30);
    let label = (NODE_LABEL.to_owned(), context.options.node_name.clone());
    let mut pauses = PAUSES[1..].iter().copied();

    loop {
        let began = Instant::now();

        match context.runtime.inventory(label.clone()).await {
            Ok(inventory) => {
                context.options.metrics.listed(began.elapsed());

                if sender.send(RuntimeChange::Listed(inventory)).await.is_err() {
                    return;
                }
            }
            Err(error) => tracing::debug!(%error, "failed to list sandboxes and containers"),
        }

        if tokio::time::timeout(pauses.next().unwrap_or(PERIOD), context.runtime.changed())
            .await
            .is_ok()
        {
            tokio::time::sleep(PAUSES[0]).await;
            pauses = PAUSES[1..].iter().copied();
        }
    }
}

/// The uid of the pod, the id and the state of each listed sandbox and container.
pub fn listed(
    inventory: &RuntimeInventory,
) -> impl Iterator<Item = (&String, (&str, RuntimeContainerState))> {
    let sandboxes = inventory.sandboxes.iter().map(|sandbox| {
        (
            &sandbox.labels,
            (
                &*sandbox.id,
                of_sandbox(sandbox.state() == PodSandboxState::SandboxReady),
            ),
        )
    });

    let containers = inventory
        .containers
        .iter()
        .map(|one| (&one.labels, (&*one.id, observe::state(one.state()))));

    sandboxes
        .chain(containers)
        .filter_map(|(all, item)| Some((all.get(labels::POD_UID)?, item)))
}

/// The id and the state of each sandbox and container that a worker has seen.
pub fn seen(observed: &RuntimePod) -> impl Iterator<Item = (&str, RuntimeContainerState)> {
    let sandboxes = observed
        .sandboxes
        .iter()
        .map(|sandbox| (&*sandbox.id, of_sandbox(sandbox.ready)));

    sandboxes.chain(
        observed
            .containers
            .iter()
            .map(|container| (&*container.id, container.state)),
    )
}

fn of_sandbox(is_ready: bool) -> RuntimeContainerState {
    if is_ready {
        RuntimeContainerState::Running
    } else {
        RuntimeContainerState::Exited
    }
}
