//! Bounds what the objects of one namespace cost together.
//!
//! A namespace beyond its budget loses its largest objects. The choice depends only on the present objects, so all nodes make the same
//! one, also after a restart.

use std::collections::{BTreeMap, BTreeSet};

/// The weight of all served objects of a namespace. It is about the number of elements in the kernel.
/// A million elements take a proxy an estimated 20 seconds at its start, and upstream's scalability thresholds for one
/// namespace count about 155,000.
pub const WEIGHT_MAX: usize = 1_000_000;

/// The objects of all namespaces, with their weights.
#[derive(Debug, Default)]
pub struct NamespaceBudgets(BTreeMap<String, NamespaceBudget>);

/// Each served object precedes each one that is left out.
#[derive(Debug, Default)]
struct NamespaceBudget {
    weights: BTreeMap<String, usize>,
    served: BTreeSet<(usize, String)>,
    left_out: BTreeSet<(usize, String)>,
    total: usize,
}

impl NamespaceBudgets {
    /// Changes the weight of an object; `None` removes it. Returns its name, and those of the objects that have gained or lost their place.
    /// An object counts for half of the budget at most, because the limits for one object allow more.
    pub fn set(&mut self, namespace: &str, name: &str, weight: Option<usize>) -> BTreeSet<String> {
        let budget = self.0.entry(namespace.to_owned()).or_default();
        budget.remove(name);

        if let Some(weight) = weight {
            budget.insert(name, weight.min(WEIGHT_MAX / 2));
        }

        let mut changed = budget.balance();
        changed.insert(name.to_owned());

        if budget.weights.is_empty() {
            self.0.remove(namespace);
        }

        changed
    }

    /// Whether an object has no place.
    pub fn is_left_out(&self, namespace: &str, name: &str) -> bool {
        let Some(NamespaceBudget {
            weights, left_out, ..
        }) = self.0.get(namespace)
        else {
            return false;
        };

        let first = left_out.first().map(|(weight, name)| (*weight, name.as_str()));

        weights
            .get(name)
            .zip(first)
            .is_some_and(|(weight, first)| (*weight, name) >= first)
    }

    /// Asserts the invariants. It takes time in proportion to all objects.
    pub(super) fn check(&self) {
        for budget in self.0.values() {
            budget.check();
        }
    }
}

impl NamespaceBudget {
    fn check(&self) {
        assert!(
            !self.weights.is_empty(),
            "a namespace without objects has no budget"
        );
        assert_eq!(
            self.served.len() + self.left_out.len(),
            self.weights.len(),
            "each object is served or left out"
        );

        for (weight, name) in self.served.iter().chain(&self.left_out) {
            assert_eq!(
                self.weights.get(name),
                Some(weight),
                "an object is sorted by its present weight"
            );
        }

        let total: usize = self.served.iter().map(|(weight, _)| weight).sum();
        assert_eq!(self.total, total, "the total is the weight of the served objects");
        assert!(total <= WEIGHT_MAX, "the served objects fit the budget");

        if let Some(smallest) = self.left_out.first() {
            assert!(
                self.served.last() < Some(smallest),
                "the largest objects are left out"
            );
            assert!(total + smallest.0 > WEIGHT_MAX, "an object that fits is served");
        }
    }

    fn remove(&mut self, name: &str) {
        let Some((name, weight)) = self.weights.remove_entry(name) else {
            return;
        };

        let entry = (weight, name);

        if self.served.remove(&entry) {
            self.total -= weight;
        }

        self.left_out.remove(&entry);
    }

    fn insert(&mut self, name: &str, weight: usize) {
        self.weights.insert(name.to_owned(), weight);
        let entry = (weight, name.to_owned());

        if self.left_out.first().is_some_and(|first| *first < entry) {
            self.left_out.insert(entry);
        } else {
            self.total += weight;
            self.served.insert(entry);
        }
    }

    fn balance(&mut self) -> BTreeSet<String> {
        let mut moved = BTreeSet::new();

        while self.total > WEIGHT_MAX
            && let Some(largest) = self.served.pop_last()
        {
            self.total -= largest.0;
            moved.insert(largest.1.clone());
            self.left_out.insert(largest);
        }

        while self
            .left_out
            .first()
            .is_some_and(|(weight, _)| self.total + weight <= WEIGHT_MAX)
            && let Some(smallest) = self.left_out.pop_first()
        {
            self.total += smallest.0;
            moved.insert(smallest.1.clone());
            self.served.insert(smallest);
        }

        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The model sorts all objects after each change. The caller's view follows only the returned names.
    #[test]
    fn the_smallest_objects_are_served_in_any_order_of_changes() {
        let mut budgets = NamespaceBudgets::default();
        let mut weights = BTreeMap::new();
        let mut view = BTreeSet::new();
        let mut seed = 1_usize;
        let mut most_left_out = 0;

        let mut random = |bound: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % bound
        };

        budgets.set("other", "0", Some(WEIGHT_MAX));

        for _ in 0..5000 {
            let name = random(20).to_string();
            let weight = (random(4) > 0).then(|| 1 << random(21));
            weights.remove(&name);
            weights.extend(weight.map(|weight: usize| (name.clone(), weight.min(WEIGHT_MAX / 2))));

            for name in budgets.set("a", &name, weight) {
                view.remove(&name);
                view.extend(budgets.is_left_out("a", &name).then_some(name));
            }

            budgets.check();

            let sorted: BTreeSet<_> = weights.iter().map(|(a, b)| (b, a)).collect();
            let mut total = 0;

            let beyond = sorted.into_iter().skip_while(|(weight, _)| {
                total += **weight;
                total <= WEIGHT_MAX
            });

            assert_eq!(view, beyond.map(|(_, name)| name.clone()).collect());
            assert!(!budgets.is_left_out("other", "0"));
            most_left_out = most_left_out.max(view.len());
        }

        assert!(most_left_out > 2);
    }

    #[test]
    #[should_panic(expected = "the total is the weight of the served objects")]
    fn the_check_finds_a_wrong_total() {
        let mut budgets = NamespaceBudgets::default();
        budgets.set("shop", "web", Some(10));
        budgets.0.get_mut("shop").expect("set above").total += 1;

        budgets.check();
    }
}
