//! Gives CPUs, memory, huge pages and the devices of device plugins to the containers of a pod, which keep them until the pod ends.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use prost::Message as _;
use proto::cri::{CdiDevice, ContainerConfig, Device, KeyValue, Mount};
use proto::plugins::{Choices, Chosen, Edits, Ids, choices};
use serde::{Deserialize, Serialize};
use values::quantity;

use super::plan::{self, CPU, HardwareDemand, HardwareShortage, HardwareSupply, HardwareUnit, NumaNodeSet};
use crate::context::AgentContext;
use crate::model::resources::{self, QosClass};
use crate::model::spec::{self, ContainerType};
use crate::plugins::devices::HEALTHY;
use crate::settings::{CpuPolicy, MemoryPolicy, TopologyPolicy, TopologyScope};
use crate::state::StateRecord;

/// What the containers of a pod have. The key is its uid.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct PodHardware(pub(super) Vec<ContainerAssignment>);

/// What one container has of one resource.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct ContainerAssignment {
    pub(super) container: String,
    pub(super) resource: String,
    pub(super) units: BTreeMap<String, u64>,
    /// The container ends before later ones start.
    is_brief: bool,
    /// The encoded answer of the device plugin, so that the container can restart while the plugin is absent.
    edits: Vec<u8>,
    prepares_starts: bool,
}

impl StateRecord for PodHardware {
    const KIND: &'static str = "grant";
}

impl PodHardware {
    /// The most that the pod uses of a unit at one time.
    pub(super) fn used(&self, resource: &str, unit: &str) -> u64 {
        let shares = self.0.iter().filter(|share| share.resource == resource);
        peak(shares.map(|share| (share.is_brief, share.units.get(unit).copied().unwrap_or(0))))
    }
}

/// The highest sum of amounts over the life of a pod, given in the order of starting with whether each is brief.
fn peak(amounts: impl Iterator<Item = (bool, u64)>) -> u64 {
    let add = |(steady, peak): (u64, u64), (is_brief, amount)| {
        let now = steady.saturating_add(amount);
        (if is_brief { steady } else { now }, peak.max(now))
    };

    amounts.fold((0, 0), add).1
}

/// The reason why a pod has not got its hardware.
pub enum HardwareError {
    /// The topology policy rejects the pod.
    Locality,
    /// A later attempt may succeed.
    Retry(String),
}

impl From<String> for HardwareError {
    fn from(why: String) -> Self {
        HardwareError::Retry(why)
    }
}

impl From<HardwareShortage> for HardwareError {
    fn from(shortage: HardwareShortage) -> Self {
        match shortage {
            HardwareShortage::Of(resource) => {
                HardwareError::Retry(format!("not enough {resource} is free and healthy on this node"))
            }
            HardwareShortage::Locality => HardwareError::Locality,
        }
    }
}

/// Whether the policies of the node fix the CPUs or the memory of a pod, so that it cannot be resized.
pub fn is_pinned(context: &AgentContext, pod: &Pod) -> bool {
    spec::containers(pod).any(|(_, container)| {
        demand(context, pod, container)
            .keys()
            .any(|name| !is_device(name))
    })
}

fn is_device(resource: &str) -> bool {
    resource != CPU && !resources::is_memory(resource)
}

fn demand(context: &AgentContext, pod: &Pod, container: &Container) -> HardwareDemand {
    let settings = &context.options.kubelet;
    let is_guaranteed = resources::qos(pod) == QosClass::Guaranteed && !resources::has_pod_level(pod);

    let limits = container
        .resources
        .iter()
        .flat_map(|own| own.limits.iter().flatten());

    let whole = limits.filter_map(|(name, amount)| {
        let is_managed = match name.as_str() {
            CPU => is_guaranteed && settings.cpu_manager_policy == CpuPolicy::Static,
            name if resources::is_memory(name) => {
                is_guaranteed && settings.memory_manager_policy == MemoryPolicy::Static
            }
            _ => context.devices.offers.borrow().contains_key(name) && !resources::is_claimed(pod, name),
        };

        let millis =
            quantity::millis(&amount.0).filter(|millis| is_managed && *millis > 0 && millis % 1000 == 0)?;

        Some((name.clone(), u64::try_from(millis / 1000).ok()?))
    });

    whole.collect()
}

/// Chooses the hardware of a pod unless it has some.
pub async fn assign(context: &AgentContext, pod: &Pod) -> Result<(), HardwareError> {
    let demands: Vec<_> = spec::containers(pod)
        .map(|(role, one)| (role == ContainerType::Init, &one.name, demand(context, pod, one)))
        .collect();

    let total = |name: &String| {
        peak(
            demands
                .iter()
                .map(|(is_brief, _, demand)| (*is_brief, demand.get(name).copied().unwrap_or(0))),
        )
    };

    let total: HardwareDemand = demands
        .iter()
        .flat_map(|(_, _, demand)| demand.keys())
        .map(|name| (name.clone(), total(name)))
        .collect();

    if total.is_empty()
        || context
            .state
            .get::<PodHardware>(spec::uid(pod))
            .map_err(String::from)?
            .is_some()
    {
        return Ok(());
    }

    let _guard = context.locks.lock(PodHardware::KIND).await;
    let mut supply = HardwareSupply::new();
    let mut grant = PodHardware::default();

    for resource in total.keys() {
        supply.insert(resource.clone(), units(context, resource).await?);
    }

    let policy = context.options.kubelet.topology_manager_policy;
    let all: NumaNodeSet = context.facts.machine.memory.keys().copied().collect();

    let of_pod = match context.options.kubelet.topology_manager_scope {
        TopologyScope::Pod => Some(plan::locate(&total, &supply, &all, policy)?),
        TopologyScope::Container => None,
    };

    for (is_brief, container, demand) in &demands {
        let near = of_pod
            .clone()
            .map_or_else(|| plan::locate(demand, &supply, &all, policy), Ok)?;

        for (resource, amount) in demand {
            let units = supply.get_mut(resource).expect("read above");

            // Without a policy, the plugin chooses from all its devices.
            let nodes = if is_device(resource) && policy == TopologyPolicy::None {
                &all
            } else {
                &near
            };

            let share = share(context, resource, units, (*amount, nodes)).await?;

            for unit in units
                .iter_mut()
                .filter(|unit| *is_brief && share.units.contains_key(&unit.id))
            {
                unit.free += share.units[&unit.id];
                unit.is_reusable = true;
            }

            grant.0.push(ContainerAssignment {
                container: (*container).clone(),
                is_brief: *is_brief,
                ..share
            });
        }
    }

    context
        .state
        .put(spec::uid(pod), Some(&grant))
        .await
        .map_err(String::from)?;

    context.cpus_changed.notify_one();
    Ok(())
}

/// The units of a resource, with what other pods have left of them.
async fn units(context: &AgentContext, resource: &str) -> Result<Vec<HardwareUnit>, String> {
    let grants = context.state.all::<PodHardware>("")?;
    let facts = &context.facts;

    let unit = |id: String, numa: NumaNodeSet, size: u64, reserved: u64| {
        let used: u64 = grants.iter().map(|(_, grant)| grant.used(resource, &id)).sum();

        HardwareUnit {
            id,
            numa,
            core: None,
            size,
            free: size.saturating_sub(used + reserved),
            is_reusable: false,
        }
    };

    let mut all = Vec::new();

    if resource == CPU {
        for cpu in &facts.machine.cpus {
            let reserved = u64::from(facts.reserved_cpus.contains(&cpu.id));

            all.push(HardwareUnit {
                core: Some(cpu.core),
                ..unit(cpu.id.to_string(), [cpu.numa].into(), 1, reserved)
            });
        }
    } else if resources::is_memory(resource) {
        for (node, sizes) in &facts.machine.memory {
            all.push(unit(
                node.to_string(),
                [*node].into(),
                sizes.get(resource).copied().unwrap_or(0),
                context.options.kubelet.reserved_memory_of(*node, resource),
            ));
        }
    } else {
        for device in context
            .devices
            .offer(resource)
            .await?
            .stock
            .devices
            .iter()
            .filter(|device| device.health == HEALTHY)
        {
            let numa = device
                .place
                .iter()
                .flat_map(|place| &place.numa)
                .filter_map(|node| u32::try_from(node.value).ok());

            all.push(unit(
                device.id.clone(),
                numa.filter(|node| facts.machine.memory.contains_key(node))
                    .collect(),
                1,
                0,
            ));
        }
    }

    Ok(all)
}

async fn share(
    context: &AgentContext,
    resource: &str,
    units: &mut [HardwareUnit],
    (amount, nodes): (u64, &NumaNodeSet),
) -> Result<ContainerAssignment, String> {
    let offer = if is_device(resource) {
        Some(context.devices.offer(resource).await?)
    } else {
        None
    };

    let mut preferred = Vec::new();

    if let Some(offer) = offer.as_ref().filter(|offer| offer.wishes.has_preferences) {
        let free: Vec<&HardwareUnit> = units
            .iter()
            .filter(|unit| unit.free > 0 && unit.is_in(nodes))
            .collect();

        let choice = choices::Choice {
            available: free.iter().map(|unit| unit.id.clone()).collect(),
            required: free
                .iter()
                .filter(|unit| unit.is_reusable)
                .zip(0..amount)
                .map(|(unit, _)| unit.id.clone())
                .collect(),
            count: i32::try_from(amount).unwrap_or(i32::MAX),
        };

        let mut chosen: Chosen = offer
            .socket
            .call(
                "/v1beta1.DevicePlugin/GetPreferredAllocation",
                &Choices {
                    containers: vec![choice],
                },
            )
            .await?;

        preferred = chosen.containers.pop().unwrap_or_default().ids;
    }

    let units = plan::take(units, amount, nodes, &preferred);
    let mut edits = Edits::default();

    if let Some(offer) = &offer {
        let chosen = Chosen {
            containers: vec![Ids {
                ids: units.keys().cloned().collect(),
            }],
        };

        edits = offer
            .socket
            .call("/v1beta1.DevicePlugin/Allocate", &chosen)
            .await?;
    }

    let prepares_starts = offer.is_some_and(|offer| offer.wishes.prepares_starts);

    Ok(ContainerAssignment {
        container: String::new(),
        resource: resource.to_owned(),
        units,
        is_brief: false,
        edits: edits.encode_to_vec(),
        prepares_starts,
    })
}

/// Adds the devices of a container to its configuration, just before it is created.
pub async fn apply(
    context: &AgentContext,
    pod: &Pod,
    container: &str,
    config: &mut ContainerConfig,
) -> Result<(), String> {
    let PodHardware(mut shares) = context.state.get(spec::uid(pod))?.unwrap_or_default();
    shares.retain(|share| share.container == container);

    for share in shares {
        if share.prepares_starts {
            let offer = context.devices.offer(&share.resource).await?;

            let ids = Ids {
                ids: share.units.into_keys().collect(),
            };

            offer
                .socket
                .call::<()>("/v1beta1.DevicePlugin/PreStartContainer", &ids)
                .await?;
        }

        for edit in Edits::decode(&share.edits[..])
            .map_err(|error| error.to_string())?
            .containers
        {
            // The container's own variables come later and take precedence.
            config.envs.splice(
                ..0,
                edit.variables.into_iter().map(|(key, value)| KeyValue {
                    key,
                    value: value.into_bytes(),
                }),
            );

            for mount in edit.mounts {
                config.mounts.push(Mount {
                    container_path: mount.inside,
                    host_path: mount.outside,
                    readonly: mount.read_only,
                    ..Mount::default()
                });
            }

            for file in edit.devices {
                config.devices.push(Device {
                    container_path: file.inside,
                    host_path: file.outside,
                    permissions: file.permissions,
                });
            }

            config.annotations.extend(edit.annotations);

            config
                .cdi_devices
                .extend(edit.cdi.into_iter().map(|device| CdiDevice { name: device.name }));
        }
    }

    Ok(())
}

/// Frees the hardware of a pod whose containers have stopped.
pub async fn release(context: &AgentContext, pod_uid: &str) -> Result<(), String> {
    if context.state.get::<PodHardware>(pod_uid)?.is_some() {
        context.state.put::<PodHardware>(pod_uid, None).await?;
        context.cpus_changed.notify_one();
    }

    Ok(())
}
