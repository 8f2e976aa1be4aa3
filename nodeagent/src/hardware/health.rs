//! Reports the health of a container's devices in its `allocatedResourcesStatus`.
//!
//! Upstream: `pkg/kubelet/cm/dra`, `pkg/kubelet/cm/devicemanager`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, PodStatus, ResourceHealth, ResourceStatus};
use proto::plugins::Stock;
use tokio::sync::watch;

use super::claims;
use super::grant::{ContainerAssignment, PodHardware};
use crate::context::AgentContext;
use crate::model::spec;
use crate::plugins::devices::{DevicePlugin, HEALTHY};
use crate::plugins::health::DeviceHealthReports;

type PluginsByResource = BTreeMap<String, Option<DevicePlugin>>;

/// The reports of drivers and device plugins. `None` for a pod that requests no devices.
pub struct DeviceHealthWatch(
    Option<(
        watch::Receiver<DeviceHealthReports>,
        watch::Receiver<PluginsByResource>,
    )>,
);

impl DeviceHealthWatch {
    pub fn new(context: &AgentContext, pod: &Pod) -> DeviceHealthWatch {
        let mut resources = spec::main_containers(pod)
            .iter()
            .flat_map(|container| &container.resources);

        let has_devices = resources.any(|own| {
            own.claims.is_some() || own.limits.iter().flatten().any(|(name, _)| name.contains('/'))
        });

        let subscribe = || {
            (
                context.plugins.health().reports.subscribe(),
                context.devices.offers.subscribe(),
            )
        };

        DeviceHealthWatch(has_devices.then(subscribe))
    }

    /// Returns when the health of a device may have changed.
    pub async fn changed(&mut self) {
        let Some((drivers, plugins)) = &mut self.0 else {
            return std::future::pending().await;
        };

        tokio::select! {
            Ok(()) = drivers.changed() => {}
            Ok(()) = plugins.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Sets the health in the statuses of the main containers.
    pub fn report(&self, context: &AgentContext, pod: &Pod, status: &mut PodStatus) {
        let Some((_, plugins)) = &self.0 else { return };

        let PodHardware(shares) = context
            .state
            .get(spec::uid(pod))
            .ok()
            .flatten()
            .unwrap_or_default();

        for status in status.container_statuses.iter_mut().flatten() {
            let Some(container) = spec::main_containers(pod)
                .iter()
                .find(|one| one.name == status.name)
            else {
                continue;
            };

            let mut all = claims::health(context, pod, container);

            for share in shares.iter().filter(|share| share.container == container.name) {
                if let Some(offer) = plugins.borrow().get(&share.resource) {
                    all.push(of_plugin(share, offer.as_ref().map(|offer| &*offer.stock)));
                }
            }

            status.allocated_resources_status = (!all.is_empty()).then_some(all);
        }
    }
}

/// `stock` is `None` while the plugin is absent.
fn of_plugin(share: &ContainerAssignment, stock: Option<&Stock>) -> ResourceStatus {
    let resources = share.units.keys().map(|id| {
        let health = match stock.and_then(|stock| stock.devices.iter().find(|device| device.id == *id)) {
            Some(device) if device.health == HEALTHY => HEALTHY,
            Some(_) => "Unhealthy",
            None => "Unknown",
        };

        ResourceHealth {
            resource_id: id.clone(),
            health: Some(health.to_owned()),
            message: None,
        }
    });

    ResourceStatus {
        name: share.resource.clone(),
        resources: Some(resources.collect()),
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;
    use proto::plugins::stock::Item;

    use super::*;

    #[test]
    fn a_device_of_a_plugin_has_the_health_of_its_last_list() {
        let share = json!({
            "container": "c", "resource": "x.io/gpu", "units": { "a": 1, "b": 1, "c": 1 },
            "is_brief": false, "edits": [], "prepares_starts": false,
        });

        let item = |id: &str, health: &str| Item {
            id: id.into(),
            health: health.into(),
            place: None,
        };

        let stock = Stock {
            devices: vec![item("a", "Healthy"), item("b", "broken")],
        };

        let status = of_plugin(&json_tree::from_value(share).unwrap(), Some(&stock));

        let healths: Vec<String> = status
            .resources
            .into_iter()
            .flatten()
            .filter_map(|one| one.health)
            .collect();

        assert_eq!(healths, ["Healthy", "Unhealthy", "Unknown"]);
    }
}
