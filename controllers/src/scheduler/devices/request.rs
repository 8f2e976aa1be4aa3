//! The requests of a claim, with their classes and compiled selectors.

use std::sync::Arc;

use api_objects::tree::{at, list_at, str_at, strings_at};
use controller_runtime::ObjectKey;
use json_tree::Value;

use super::capacity;
use super::inventory::{DeviceInventory, DeviceObject};
use super::rules::DeviceTaintRules;
use super::slice::{DevicePoolId, NumberedSelector, SliceDevice};
use crate::views::pod::tolerates_device;

/// One entry of `spec.devices.requests`.
pub(super) struct DeviceRequest<'a> {
    /// Position of the claim among those of the pod that need devices.
    pub(super) claim: usize,
    pub(super) constraints: &'a [Value],
    /// The alternatives, the preferred one first.
    pub(super) options: Vec<DeviceSubRequest<'a>>,
}

pub(super) struct DeviceSubRequest<'a> {
    /// `REQUEST` or `REQUEST/SUBREQUEST`.
    pub(super) name: String,
    /// Position among the alternatives of its request.
    pub(super) rank: usize,
    pub(super) class: &'a Arc<DeviceObject>,
    /// `None` stands for all matching devices.
    pub(super) count: Option<usize>,
    pub(super) is_admin: bool,
    pub(super) capacity: Value,
    pub(super) tolerations: Vec<Value>,
    /// Each with its place, for messages.
    selectors: Vec<(String, NumberedSelector)>,
}

impl<'a> DeviceSubRequest<'a> {
    /// The alternatives of a request of `claim`.
    pub(super) fn all(
        request: &Value,
        claim: &ObjectKey,
        inventory: &'a DeviceInventory,
    ) -> Result<Vec<Self>, String> {
        let name = str_at(request, "name");

        if let Some(exactly) = at(request, "exactly") {
            return Ok(vec![Self::of(name.to_owned(), 0, exactly, claim, inventory)?]);
        }

        let options = list_at(request, "firstAvailable").iter().enumerate();

        options
            .map(|(rank, one)| {
                Self::of(
                    format!("{name}/{}", str_at(one, "name")),
                    rank,
                    one,
                    claim,
                    inventory,
                )
            })
            .collect()
    }

    fn of(
        name: String,
        rank: usize,
        tree: &Value,
        claim: &ObjectKey,
        inventory: &'a DeviceInventory,
    ) -> Result<Self, String> {
        let class_name = str_at(tree, "deviceClassName");
        let class = inventory.classes.get(&ObjectKey::new("", class_name));

        let class =
            class.ok_or_else(|| format!("request {name}: device class {class_name} does not exist"))?;

        let mut selectors = Vec::new();

        for (owner, tree) in [
            (format!("class {class_name}"), &class.tree["spec"]),
            (format!("claim {claim}"), tree),
        ] {
            for (at, selector) in list_at(tree, "selectors").iter().enumerate() {
                let place = format!("{owner}: selector #{at}");
                let compiled = inventory.selector(str_at(selector, "cel.expression"));
                let compiled = compiled.map_err(|why| format!("{place}: CEL compile error: {why}"))?;
                selectors.push((place, compiled));
            }
        }

        let count = usize::try_from(tree["count"].as_u64().unwrap_or(1)).unwrap_or(usize::MAX);

        Ok(DeviceSubRequest {
            name,
            rank,
            class,
            count: (tree["allocationMode"] != "All").then_some(count),
            is_admin: tree["adminAccess"] == true,
            capacity: tree["capacity"]["requests"].clone(),
            tolerations: list_at(tree, "tolerations").to_vec(),
            selectors,
        })
    }

    /// Whether the device is of the requested kind, in use or not.
    pub(super) fn selects(&self, driver: &str, device: &SliceDevice) -> Result<bool, String> {
        for (place, selector) in &self.selectors {
            if !device
                .matches(driver, selector)
                .map_err(|why| format!("{place}: CEL runtime error: {why}"))?
            {
                return Ok(false);
            }
        }

        Ok(self.capacity.is_null() || capacity::suffices(&device.tree["capacity"], &self.capacity))
    }

    pub(super) fn tolerates(
        &self,
        (driver, pool): &DevicePoolId,
        device: &SliceDevice,
        rules: &DeviceTaintRules,
    ) -> bool {
        let is_tolerated = |taint: &Value| {
            !matches!(str_at(taint, "effect"), "NoSchedule" | "NoExecute")
                || self
                    .tolerations
                    .iter()
                    .any(|toleration| tolerates_device(toleration, taint))
        };

        list_at(&device.tree, "taints").iter().all(is_tolerated)
            && rules.allow([driver, pool, &device.name], is_tolerated)
    }

    /// Whether a constraint or a configuration of the claim applies to this alternative.
    pub(super) fn is_named_by(&self, rule: &Value) -> bool {
        let names = strings_at(rule, "requests");
        let request = self.name.split('/').next().unwrap_or_default();
        names.is_empty() || names.contains(&request) || names.contains(&self.name.as_str())
    }
}
