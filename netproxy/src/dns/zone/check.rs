//! The invariants of the zone: the index for reverse queries is what the records imply.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use super::{AddressOwner, DnsZone, owner_of};
use crate::model::CHECKED_SIZE_MAX;

impl DnsZone {
    pub(super) fn is_small(&self) -> bool {
        let sizes = [
            self.services.len(),
            self.endpoints.len(),
            self.names_of_address.len(),
        ];
        sizes.iter().all(|size| *size <= CHECKED_SIZE_MAX)
    }

    /// Asserts the invariants. It takes time in proportion to the whole zone.
    pub(super) fn check(&self) {
        let mut expected: HashMap<IpAddr, BTreeSet<AddressOwner>> = HashMap::new();

        for (id, records) in &self.services {
            for address in &records.addresses {
                let owner = AddressOwner {
                    service: id.clone(),
                    hostname: None,
                    ready: true,
                };
                expected.entry(*address).or_default().insert(owner);
            }
        }

        for (id, slices) in &self.endpoints {
            assert!(
                !slices.is_empty(),
                "a Service without slices has no entry: {id:?}"
            );

            for (name, endpoints) in slices {
                assert!(
                    !endpoints.is_empty(),
                    "a slice without endpoints has no entry: {name}"
                );

                for endpoint in endpoints {
                    expected
                        .entry(endpoint.address)
                        .or_default()
                        .insert(owner_of(id, endpoint));
                }
            }
        }

        assert_eq!(
            self.names_of_address, expected,
            "the index has the owners of each address"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::zone::ServiceRecords;
    use crate::model::ServiceId;

    #[test]
    #[should_panic(expected = "the index has the owners of each address")]
    fn the_check_finds_an_address_that_the_index_lacks() {
        let mut zone = DnsZone::new("cluster.local");
        let records = ServiceRecords {
            addresses: vec![[10, 96, 0, 7].into()],
            ..ServiceRecords::default()
        };
        zone.services.insert(ServiceId::default(), records);

        zone.check();
    }
}
