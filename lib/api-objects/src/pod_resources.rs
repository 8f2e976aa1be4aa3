//! Computes the total requests and limits of a pod from its containers, its pod-level resources and its overhead.
//!
//! The scheduler, quotas and the node agent keep pods in different types and count in different units. Each of them reads
//! the amounts from its own type, and the functions of this module combine them. [`quantities`] does both steps for pods in
//! JSON trees.
//!
//! Upstream: `k8s.io/component-helpers/resource`.

pub mod quantities;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use values::quantity::Quantity;

/// Amounts by the name of the resource.
pub type ResourceList<A> = BTreeMap<String, A>;

/// An amount of one resource.
pub trait ResourceAmount: Clone + Ord {
    /// Returns the sum. It never overflows.
    #[must_use]
    fn plus(&self, other: &Self) -> Self;

    /// Whether the amount is zero, which as a limit means that there is none.
    fn is_zero(&self) -> bool;
}

/// The requests or the limits of an init container.
#[derive(Debug, Clone)]
pub struct InitContainerResources<A> {
    /// The requests or the limits.
    pub amounts: ResourceList<A>,
    /// Whether the container keeps running beside all later ones (`restartPolicy: Always`).
    pub is_sidecar: bool,
}

/// Returns the most that the containers of a pod need at the same time. The init containers are in the order of their start.
///
/// ```text
/// init 3, sidecar 1, init 4, container 2  ->  max(3, 1 + 4, 1 + 2) = 5
/// ```
pub fn aggregate<A: ResourceAmount>(
    containers: impl IntoIterator<Item = ResourceList<A>>,
    init_containers: impl IntoIterator<Item = InitContainerResources<A>>,
) -> ResourceList<A> {
    let mut total = ResourceList::new();

    for amounts in containers {
        add(&mut total, &amounts);
    }

    let mut sidecars = ResourceList::new();
    let mut peak = ResourceList::new();

    for InitContainerResources {
        mut amounts,
        is_sidecar,
    } in init_containers
    {
        if is_sidecar {
            add(&mut total, &amounts);
            add(&mut sidecars, &amounts);
            raise(&mut peak, &sidecars);
        } else {
            add(&mut amounts, &sidecars);
            raise(&mut peak, &amounts);
        }
    }

    raise(&mut total, &peak);
    total
}

/// Returns the requests of a pod. Pod-level requests replace the [`aggregate`] of the containers, and the overhead is added.
pub fn requests<A: ResourceAmount>(
    of_containers: ResourceList<A>,
    pod_level: ResourceList<A>,
    overhead: &ResourceList<A>,
) -> ResourceList<A> {
    let mut total = with_pod_level(of_containers, pod_level);
    add(&mut total, overhead);
    total
}

/// Returns the limits of a pod, like [`requests`]. The overhead does not give a limit to a resource that has none.
pub fn limits<A: ResourceAmount>(
    of_containers: ResourceList<A>,
    pod_level: ResourceList<A>,
    overhead: &ResourceList<A>,
) -> ResourceList<A> {
    let mut total = with_pod_level(of_containers, pod_level);

    for (name, cost) in overhead {
        if let Some(limit) = total.get_mut(name).filter(|limit| !limit.is_zero()) {
            *limit = limit.plus(cost);
        }
    }

    total
}

fn with_pod_level<A>(mut total: ResourceList<A>, pod_level: ResourceList<A>) -> ResourceList<A> {
    total.extend(pod_level.into_iter().filter(|(name, _)| is_pod_level(name)));
    total
}

/// Whether the resource can be specified at pod level.
pub fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || is_huge_page(name)
}

/// Whether the resource is huge pages of any size.
pub fn is_huge_page(name: &str) -> bool {
    name.starts_with("hugepages-")
}

/// Adds the amounts of `more` to `total`.
pub fn add<A: ResourceAmount>(total: &mut ResourceList<A>, more: &ResourceList<A>) {
    for (name, amount) in more {
        match total.get_mut(name) {
            Some(sum) => *sum = sum.plus(amount),
            None => drop(total.insert(name.clone(), amount.clone())),
        }
    }
}

/// Raises the amounts in `total` to at least those in `at_least`.
fn raise<A: ResourceAmount>(total: &mut ResourceList<A>, at_least: &ResourceList<A>) {
    for (name, amount) in at_least {
        if total.get(name).is_none_or(|present| present < amount) {
            total.insert(name.clone(), amount.clone());
        }
    }
}

impl ResourceAmount for Quantity {
    fn plus(&self, other: &Self) -> Self {
        Quantity::plus(self, other)
    }

    fn is_zero(&self) -> bool {
        Quantity::is_zero(self)
    }
}

impl ResourceAmount for i64 {
    fn plus(&self, other: &Self) -> Self {
        self.saturating_add(*other)
    }

    fn is_zero(&self) -> bool {
        *self == 0
    }
}

impl ResourceAmount for i128 {
    fn plus(&self, other: &Self) -> Self {
        self.saturating_add(*other)
    }

    fn is_zero(&self) -> bool {
        *self == 0
    }
}
