//! Follows the feature gates in the settings of the cluster.
//!
//! A node may read these settings but not watch them, so it asks periodically. It records the answer, because containers
//! may start before an API server answers.
//!
//! Upstream: `pkg/features`.

use std::time::Duration;

use crate::AgentOptions;
use crate::context::AgentContext;
use crate::model::gates::NodeGates;
use crate::settings::ReservationPolicy;
use crate::state::{StateDb, StateRecord};

const READ_EVERY: Duration = Duration::from_mins(1);
/// The key of the only record.
const KEY: &str = "cluster";

impl StateRecord for NodeGates {
    const KIND: &'static str = "gates";
}

/// Returns the gates with which the agent starts.
pub fn recorded(state: &StateDb, options: &AgentOptions) -> NodeGates {
    of_cluster(state).with_own(&options.kubelet.feature_gates)
}

/// Runs until it is dropped.
pub async fn follow(context: &AgentContext) {
    let is_tiered = context.options.kubelet.memory_reservation_policy == ReservationPolicy::TieredReservation;

    if is_tiered && !context.gates().protects_memory {
        tracing::warn!("memoryReservationPolicy has no effect without the feature gate MemoryQoS");
    }

    loop {
        tokio::time::sleep(READ_EVERY).await;
        refresh(context).await;
    }
}

/// Reads the gates once. After a failure, the known ones stay in force.
pub async fn refresh(context: &AgentContext) {
    let settings = match context.objects.cluster_settings().await {
        Ok(settings) => settings,
        Err(error) => return tracing::debug!(%error, "cannot read the feature gates of the cluster"),
    };

    let read = (context.options.gates_of_settings)(&settings);
    let gates = read.with_own(&context.options.kubelet.feature_gates);

    if gates != context.gates() {
        tracing::info!(?gates, "the feature gates of the node changed");
        context.gates.send_replace(gates);
    }

    if read != of_cluster(&context.state)
        && let Err(error) = context.state.put(KEY, Some(&read)).await
    {
        tracing::warn!(%error, "failed to record the feature gates of the cluster");
    }
}

fn of_cluster(state: &StateDb) -> NodeGates {
    state.get(KEY).ok().flatten().unwrap_or_default()
}
