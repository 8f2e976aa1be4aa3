//! The invariants of the model: each index is what the Services and slices imply.

use std::collections::BTreeMap;

use super::{AddressClaim, ServiceModel, claims};
use crate::model::CHECKED_SIZE_MAX;
use crate::model::ports::PortIndex;

impl ServiceModel {
    pub(super) fn is_small(&self) -> bool {
        let sizes = [
            self.services.len(),
            self.left_out.len(),
            self.slices.len(),
            self.claims.len(),
        ];
        sizes.iter().all(|size| *size <= CHECKED_SIZE_MAX)
    }

    /// Asserts the invariants. It takes time in proportion to the whole model.
    pub(super) fn check(&self) {
        self.check_budgets();
        self.check_claims();
        self.check_backend_counts();

        let mut ports = PortIndex::default();

        for service in self.services.values() {
            ports.add(service);
        }

        assert_eq!(
            self.ports, ports,
            "the index has the ports of the served Services"
        );
    }

    fn check_budgets(&self) {
        self.budgets.check();

        for id in self.services.keys() {
            assert!(
                !self.budgets.is_left_out(&id.namespace, &id.name),
                "a served Service fits its budget: {id:?}"
            );
        }

        for id in self.left_out.keys() {
            assert!(
                self.budgets.is_left_out(&id.namespace, &id.name),
                "a Service that fits its budget is served: {id:?}"
            );
        }

        for id in &self.shortened {
            let exists = self.services.contains_key(id) || self.left_out.contains_key(id);
            assert!(exists, "a shortened Service exists: {id:?}");
        }
    }

    fn check_claims(&self) {
        let mut recorded = Vec::new();

        for (socket, claimants) in &self.claims {
            assert!(!claimants.is_empty(), "a socket has an owner: {socket:?}");
            assert!(
                claimants.is_sorted(),
                "the best claim to a socket is the first: {socket:?}"
            );

            for (claim, id) in claimants {
                if *claim != AddressClaim::Fixed {
                    recorded.push((*socket, *claim, id));
                }
            }
        }

        let mut expected = Vec::new();

        for (id, service) in &self.services {
            for (socket, claim) in claims(service) {
                expected.push((socket, claim, id));
            }
        }

        expected.sort();
        assert_eq!(recorded, expected, "the claims are those of the served Services");
    }

    fn check_backend_counts(&self) {
        let mut expected = BTreeMap::new();

        for (id, slices) in &self.slices {
            assert!(
                !slices.is_empty(),
                "a Service without slices has no entry: {id:?}"
            );

            let count: usize = slices.values().map(|slice| slice.endpoints.len()).sum();
            expected.insert(id.clone(), count);
        }

        assert_eq!(
            self.backend_counts, expected,
            "a count of backends is the sum over the slices"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Protocol, ServiceId};

    #[test]
    #[should_panic(expected = "the claims are those of the served Services")]
    fn the_check_finds_the_claim_of_a_removed_service() {
        let mut model = ServiceModel::default();
        let socket = ([10, 96, 0, 7].into(), Protocol::Tcp, 80);
        model
            .claims
            .insert(socket, vec![(AddressClaim::Cluster, ServiceId::default())]);

        model.check();
    }
}
