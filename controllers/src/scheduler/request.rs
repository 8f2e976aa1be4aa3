//! The resources that a pod requests from its node.
//!
//! Upstream: `pkg/scheduler/framework`, `pkg/scheduler/framework/plugins/noderesources`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use api_objects::pod_resources::{self, InitContainerResources};
use values::quantity;

use super::view::{Container, ContainerStatus, Pod, ResizableResources, ResourceList};

/// CPU in thousandths that the scores assume for a container without a request.
const DEFAULT_CPU: i64 = 100;
/// Bytes of memory that the scores assume for a container without a request.
const DEFAULT_MEMORY: i64 = 200 * 1024 * 1024;
/// Larger requests of a pod count as this, 4 PiB, so that the sums of a node fit into 64 bits.
const REQUEST_MAX: i64 = 1 << 52;
const COMMON: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pods"];

/// Amounts of resources by name. CPU is in thousandths, everything else in whole units.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct ResourceAmounts {
    /// In the order of [`COMMON`]. They are read for hundreds of nodes for each pod.
    common: [i64; COMMON.len()],
    others: AmountsByName,
}

type AmountsByName = BTreeMap<String, i64>;

impl From<AmountsByName> for ResourceAmounts {
    fn from(mut all: AmountsByName) -> ResourceAmounts {
        let common = COMMON.map(|name| all.remove(name).unwrap_or(0));

        // A map keeps its memory after the last removal.
        ResourceAmounts {
            common,
            others: if all.is_empty() { AmountsByName::new() } else { all },
        }
    }
}

impl ResourceAmounts {
    pub(crate) fn of(list: &ResourceList) -> ResourceAmounts {
        by_name(list).into()
    }

    #[inline]
    pub(crate) fn get(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.common[0],
            "memory" => self.common[1],
            "ephemeral-storage" => self.common[2],
            "pods" => self.common[3],
            _ => self.others.get(name).copied().unwrap_or(0),
        }
    }

    /// The common resources, also without an amount, and then the others. It is the order of upstream's messages.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, i64)> {
        COMMON.into_iter().zip(self.common).chain(self.others())
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = (&str, i64)> {
        self.others.iter().map(|(name, amount)| (name.as_str(), *amount))
    }

    /// Thousands of the largest pods can name one node. The sum then wraps, and is right again when they are subtracted.
    pub(crate) fn add(&mut self, other: &ResourceAmounts) {
        self.combine(other, i64::wrapping_add);
    }

    pub(crate) fn subtract(&mut self, other: &ResourceAmounts) {
        self.combine(other, i64::wrapping_sub);
    }

    fn combine(&mut self, other: &ResourceAmounts, with: impl Fn(i64, i64) -> i64) {
        self.common = std::array::from_fn(|at| with(self.common[at], other.common[at]));

        for (name, amount) in &other.others {
            let mine = self.others.entry(name.clone()).or_default();
            *mine = with(*mine, *amount);
        }
    }
}

/// The requests of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct PodRequests {
    pub(crate) exact: ResourceAmounts,
    /// CPU and memory with defaults for containers without requests, as used by the scores.
    pub(crate) nonzero: ResourceAmounts,
}

impl controller_runtime::Internable for PodRequests {
    fn empty() -> &'static Self {
        static EMPTY: LazyLock<PodRequests> = LazyLock::new(PodRequests::default);
        &EMPTY
    }
}

impl PodRequests {
    /// During a resize, the node holds the old amounts until its status has the new ones. The larger ones count.
    pub(crate) fn of(pod: &Pod) -> PodRequests {
        PodRequests {
            exact: total(pod, std::convert::identity),
            nonzero: total(pod, with_defaults),
        }
    }

    /// Whether two pods have the same request because they agree in all that it depends on. Their parts are mostly shared, so this
    /// costs much less than [`PodRequests::of`].
    pub(crate) fn has_same_causes(one: &Pod, other: &Pod) -> bool {
        fn causes(pod: &Pod) -> impl PartialEq {
            let spec = &pod.spec;
            let status = &pod.status;

            let statuses = [&status.container_statuses, &status.init_container_statuses]
                .map(|all| all.iter().any(|one| one.resources.is_some()).then_some(all));

            let held = (
                statuses,
                &status.resources,
                &status.allocated_resources,
                is_infeasible(pod),
            );

            (
                &spec.containers,
                &spec.init_containers,
                &spec.resources,
                &spec.overhead,
                held,
            )
        }

        causes(one) == causes(other)
    }

    /// Whether any amount is less than in `other`.
    pub(crate) fn is_below(&self, other: &PodRequests) -> bool {
        other
            .exact
            .iter()
            .any(|(name, amount)| self.exact.get(name) < amount)
    }
}

fn amount(name: &str, text: &str) -> i64 {
    let amount = if name == "cpu" {
        quantity::millis(text).map(|millis| i64::try_from(millis).unwrap_or(i64::MAX))
    } else {
        quantity::whole(text)
    };

    amount.unwrap_or(0)
}

fn by_name(list: &ResourceList) -> AmountsByName {
    list.iter()
        .map(|(name, text)| (name.clone(), amount(name, text)))
        .collect()
}

fn with_defaults(requests: AmountsByName) -> AmountsByName {
    let or = |name: &str, default| requests.get(name).copied().unwrap_or(default);

    let pair = [
        ("cpu", or("cpu", DEFAULT_CPU)),
        ("memory", or("memory", DEFAULT_MEMORY)),
    ];

    pair.map(|(name, amount)| (name.to_owned(), amount)).into()
}

/// The requests of the whole pod. `adjusted` is applied to those of each container.
fn total(pod: &Pod, adjusted: fn(AmountsByName) -> AmountsByName) -> ResourceAmounts {
    let spec = &pod.spec;
    let status = &pod.status;

    let requests = |container: &Container, statuses: &[ContainerStatus]| {
        let mut requests = by_name(&container.resources.requests);

        if let Some(status) = statuses.iter().find(|status| status.name == container.name)
            && let Some(applied) = &status.resources
        {
            raise_to_held(
                &mut requests,
                pod,
                [&applied.requests, &status.allocated_resources],
            );
        }

        adjusted(requests)
    };

    let containers = spec
        .containers
        .iter()
        .map(|container| requests(container, &status.container_statuses));

    let init_containers = spec.init_containers.iter().map(|container| {
        let is_sidecar = container.restart_policy == "Always";

        let statuses = if is_sidecar {
            status.init_container_statuses.as_slice()
        } else {
            &[]
        };

        InitContainerResources {
            amounts: requests(container, statuses),
            is_sidecar,
        }
    });

    let mut pod_level = by_name(&spec.resources.requests);

    if let Some(applied) = status.resources.as_ref().filter(|_| !pod_level.is_empty()) {
        raise_to_held(
            &mut pod_level,
            pod,
            [&applied.requests, &status.allocated_resources],
        );

        // The status also has the sums of the containers.
        pod_level.retain(|name, _| spec.resources.requests.contains_key(name));
    }

    let mut total = pod_resources::requests(
        pod_resources::aggregate(containers, init_containers),
        pod_level,
        &by_name(&spec.overhead),
    );

    total
        .values_mut()
        .for_each(|amount| *amount = REQUEST_MAX.min(*amount));

    total.into()
}

/// Raises requests to the amounts that the node reports. Only those count if the node has refused the resize for good.
fn raise_to_held(requests: &mut AmountsByName, pod: &Pod, reported: [&ResizableResources; 2]) {
    for (name, texts) in [
        ("cpu", reported.map(|one| &one.cpu)),
        ("memory", reported.map(|one| &one.memory)),
    ] {
        let wanted = requests.remove(name).filter(|_| !is_infeasible(pod));
        let held = texts.into_iter().flatten().map(|text| amount(name, text));
        requests.extend(held.chain(wanted).max().map(|most| (name.to_owned(), most)));
    }
}

fn is_infeasible(pod: &Pod) -> bool {
    pod.condition("PodResizePending")
        .is_some_and(|one| one.reason == "Infeasible")
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};

    use super::*;

    fn check(spec: Value, cpu: i64) {
        let pod: Pod = json_tree::from_value(json!({ "spec": spec })).unwrap();
        assert_eq!(PodRequests::of(&pod).exact.get("cpu"), cpu, "{spec}");
    }

    #[test]
    fn init_containers_count_beside_the_sidecars_before_them() {
        let asks = |cpu: &str| json!({ "resources": { "requests": { "cpu": cpu } } });
        let sidecar = json!({ "restartPolicy": "Always", "resources": { "requests": { "cpu": "100m" } } });
        check(json!({ "containers": [asks("1"), asks("500m")] }), 1500);

        check(
            json!({ "containers": [asks("1")], "initContainers": [asks("3"), asks("2")] }),
            3000,
        );

        check(
            json!({ "containers": [asks("1")], "initContainers": [sidecar, asks("3")] }),
            3100,
        );

        check(
            json!({ "containers": [asks("1")], "initContainers": [asks("3"), sidecar] }),
            3000,
        );

        check(
            json!({ "containers": [asks("1")], "overhead": { "cpu": "250m" } }),
            1250,
        );

        check(
            json!({ "containers": [asks("1")], "resources": { "requests": { "cpu": "4" } } }),
            4000,
        );
    }

    #[test]
    fn pods_with_the_same_causes_have_the_same_request() {
        let pod = |choice: usize| -> Pod {
            let cpu = |bit: usize| json!({ "cpu": ((1 + (choice >> bit & 1)) << bit).to_string() });
            let container = |bit| json!([{ "name": "c", "restartPolicy": "Always", "resources": { "requests": cpu(bit) } }]);
            let held = |bit: usize| (choice >> bit & 1 == 1).then(|| json!({ "requests": { "cpu": "900" } }));

            let pod = json!({
                "spec": { "containers": container(0), "initContainers": container(1), "overhead": cpu(2), "resources": held(3).unwrap_or_else(|| json!({})) },
                "status": {
                    "containerStatuses": [{ "name": "c", "restartCount": choice >> 4 & 1, "resources": held(5) }],
                    "initContainerStatuses": [{ "name": "c", "resources": held(6) }],
                    "resources": { "requests": { "cpu": (1000 + (choice >> 7 & 1)).to_string() } },
                    "conditions": [{ "type": "PodResizePending", "reason": if choice >> 8 == 1 { "Infeasible" } else { "" } }],
                },
            });

            json_tree::from_value(pod).unwrap()
        };

        let pods: Vec<_> = (0..512).map(pod).collect();
        let mut same = 0;

        for (at, bit) in (0..pods.len()).flat_map(|at| (0..9).map(move |bit| (at, bit))) {
            let one = &pods[at];
            let other = &pods[at ^ (1 << bit)];

            if PodRequests::has_same_causes(one, other) {
                assert_eq!(PodRequests::of(one), PodRequests::of(other), "{at} {bit}");
                same += 1;
            }
        }

        assert_eq!(
            same, 256,
            "only the restarts of a container without resources in its status do not matter"
        );
    }

    #[test]
    fn a_resize_counts_with_the_largest_amount_unless_it_is_infeasible() {
        let requests = |cpu: &str| json!({ "requests": { "cpu": cpu } });

        for (wanted, allocated, applied, reason, expected) in [
            ("1", "3", "3", "", 3000),
            ("1", "1", "3", "", 3000),
            ("1", "3", "2", "", 3000),
            ("1", "1", "1", "", 1000),
            ("9", "2", "2", "Deferred", 9000),
            ("9", "2", "2", "Infeasible", 2000),
        ] {
            let spec = json!({ "name": "c", "restartPolicy": "Always", "resources": requests(wanted) });
            let status = json!({ "name": "c", "allocatedResources": { "cpu": allocated }, "resources": requests(applied) });

            for mut pod in [
                json!({ "spec": { "containers": [spec] }, "status": { "containerStatuses": [status] } }),
                json!({ "spec": { "initContainers": [spec] }, "status": { "initContainerStatuses": [status] } }),
                json!({ "spec": spec, "status": status }),
            ] {
                pod["status"]["conditions"] = json!([{ "type": "PodResizePending", "reason": reason }]);
                let request = PodRequests::of(&json_tree::from_value(pod.clone()).unwrap());

                assert_eq!(
                    (request.exact.get("cpu"), request.nonzero.get("cpu")),
                    (expected, expected),
                    "{pod}"
                );
            }
        }
    }
}
