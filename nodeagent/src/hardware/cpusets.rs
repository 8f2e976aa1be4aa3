//! Confines containers to their exclusive CPUs and NUMA nodes, and all others to the remaining CPUs.
//!
//! Upstream: `pkg/kubelet/cm/cpumanager`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::cri::LinuxContainerResources;

use super::grant::PodHardware;
use super::plan::CPU;
use crate::container::{NODE_LABEL, labels};
use crate::context::AgentContext;
use crate::model::resources;
use crate::settings::CpuPolicy;

/// Time after which a container is corrected that was created during a change, as upstream.
const CHECK_EVERY: Duration = Duration::from_secs(10);

/// Sets the CPUs and NUMA nodes of a container. They stay empty where it is not confined.
pub fn confine(
    context: &AgentContext,
    pod_uid: &str,
    container: &str,
    limits: &mut LinuxContainerResources,
) -> Result<(), String> {
    let own = context.state.get::<PodHardware>(pod_uid)?.unwrap_or_default();

    let list = |is_listed: fn(&str) -> bool| {
        let shares = own
            .0
            .iter()
            .filter(|share| share.container == container && is_listed(&share.resource));

        let units: BTreeSet<&str> = shares
            .flat_map(|share| share.units.keys())
            .map(String::as_str)
            .collect();
        units.into_iter().collect::<Vec<_>>().join(",")
    };

    limits.cpuset_cpus = list(|resource| resource == CPU);
    limits.cpuset_mems = list(resources::is_memory);

    if limits.cpuset_cpus.is_empty() && context.options.kubelet.cpu_manager_policy == CpuPolicy::Static {
        let grants = context.state.all::<PodHardware>("")?;
        let all = context.facts.machine.cpus.iter().map(|cpu| cpu.id.to_string());

        limits.cpuset_cpus = all
            .filter(|cpu| grants.iter().all(|(_, grant)| grant.used(CPU, cpu) == 0))
            .collect::<Vec<_>>()
            .join(",");
    }

    Ok(())
}

/// Moves running containers when CPUs become exclusive or shared. Runs until it is dropped.
pub async fn run(context: &AgentContext) {
    if context.options.kubelet.cpu_manager_policy != CpuPolicy::Static {
        return;
    }

    let mut applied = BTreeMap::new();

    loop {
        let before = std::mem::take(&mut applied);

        let inventory = context
            .runtime
            .inventory((NODE_LABEL.to_owned(), context.options.node_name.clone()))
            .await;

        for container in inventory.unwrap_or_default().containers {
            let label = |name: &str| container.labels.get(name).map_or("", String::as_str);

            // The runtime keeps the limits that are zero here.
            let mut limits = LinuxContainerResources::default();

            if confine(
                context,
                label(labels::POD_UID),
                label(labels::CONTAINER_NAME),
                &mut limits,
            )
            .is_ok()
                && (before.get(&container.id) == Some(&limits.cpuset_cpus)
                    || context
                        .runtime
                        .resize_container(container.id.clone(), limits.clone())
                        .await
                        .is_ok())
            {
                applied.insert(container.id, limits.cpuset_cpus);
            }
        }

        let _ = tokio::time::timeout(CHECK_EVERY, context.cpus_changed.notified()).await;
    }
}
