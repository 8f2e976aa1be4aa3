//! Allocates the addresses of Services. Each is an IPAddress object that is
//! created and deleted in the transaction that creates, changes or deletes its
//! Service. An address is free if it has no such object. The ranges are those of
//! the ServiceCIDRs.
//!
//! Upstream: `pkg/registry/core/service/ipallocator`.

use super::PluginRequest;
use crate::resources::catalog::{CORE_GROUP, Catalog, NO_NAMESPACE, ServedKind};
use crate::resources::clock;
use crate::resources::storage::codec;
use json_tree::json;
use kinds::core::service::allocation::{self, ADDRESS_TAKEN, AddressNeed, ServiceIpFamily};
use kinds::field;
use kinds::networking::service_cidr;
use kinds::tree;
use mvcc::{Key, Precondition, WriteOperation};
use schema::Tree;
use schema::fields::{self, FieldSet, ManagedUpdate};
use std::net::IpAddr;

const GROUP: &str = "networking.k8s.io";
/// Label with the IP family of an address.
pub(crate) const FAMILY_LABEL: &str = "ipaddress.kubernetes.io/ip-family";
/// Label with the component that created the object.
pub(crate) const MANAGED_BY_LABEL: &str = "ipaddress.kubernetes.io/managed-by";
/// The value of [`MANAGED_BY_LABEL`] for addresses of Services.
pub(crate) const ALLOCATOR: &str = "ipallocator.k8s.io";
/// Random addresses tried before a range is searched in order.
const PROBES: u64 = 32;

const WRONG_NETWORK: &str = "the provided network does not match the current range";

/// Allocates every address that the Service needs.
pub(super) fn claim(
    request: &mut PluginRequest<'_>,
    service: &mut Tree,
    needs: &[AddressNeed],
) -> Result<(), field::FieldError> {
    if needs.is_empty() {
        return Ok(());
    }

    let ranges = ranges(request);

    for need in needs {
        let address = match &need.requested {
            Some(wanted) => claim_address(request, &ranges, need.family, wanted)
                .map_err(|why| need.refused(service, &why))?,
            None => free_address(request, &ranges, need.family)
                .ok_or_else(|| need.refused(service, "range is full"))?,
        };

        let address = address.to_string();
        need.assign(service, &address);

        if !request.dry_run {
            hold(request, service, &address);
        }
    }

    Ok(())
}

/// Releases the addresses that `old` held and `new` does not; without `new`, all.
pub(super) fn release(request: &mut PluginRequest<'_>, new: Option<&Tree>, old: &Tree) {
    if !request.is_core("services") || request.dry_run {
        return;
    }

    let Some(kind) = request.context.catalog.find(GROUP, "v1", "ipaddresses") else {
        return;
    };

    for address in allocation::released(new, old).addresses {
        let key = key(kind, &address);

        let Some(entry) = request.view.entry(&key) else {
            continue;
        };

        let Ok(object) = request.context.server.codec.tree(kind, entry, entry.revision) else {
            continue;
        };

        // An address that was reassigned by hand, or has finalizers, is not deleted with this Service.
        if is_parent(&object, old) && tree::list_at(&object, "metadata.finalizers").is_empty() {
            request.require(Precondition::AtRevision(key.clone(), entry.revision));
            request.add_operation(WriteOperation::Delete(key));
        }
    }
}

/// The IPAddress object that reserves an address for a Service.
pub(crate) fn object(service: &Tree, address: &str) -> Tree {
    let family = if address.contains(':') {
        ServiceIpFamily::V6
    } else {
        ServiceIpFamily::V4
    };

    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IPAddress",
        "metadata": {
            "name": address,
            "labels": {FAMILY_LABEL: family.as_str(), MANAGED_BY_LABEL: ALLOCATOR},
        },
        "spec": {"parentRef": {
            "resource": "services",
            "namespace": tree::str_at(service, "metadata.namespace"),
            "name": tree::str_at(service, "metadata.name"),
        }},
    })
}

/// Whether an IPAddress object names this Service as its parent.
fn is_parent(address: &Tree, service: &Tree) -> bool {
    tree::str_at(address, "spec.parentRef.resource") == "services"
        && tree::str_at(address, "spec.parentRef.namespace") == tree::str_at(service, "metadata.namespace")
        && tree::str_at(address, "spec.parentRef.name") == tree::str_at(service, "metadata.name")
}

fn key(kind: &ServedKind, address: &str) -> Key {
    Key::new(kind.stored_as.clone(), NO_NAMESPACE, address)
}

/// Creates the object in the transaction of the Service. The write is refused if it was created since the view was pinned.
fn hold(request: &mut PluginRequest<'_>, service: &Tree, address: &str) {
    let Some(kind) = request.context.catalog.find(GROUP, "v1", "ipaddresses") else {
        return;
    };

    let mut object = object(service, address);
    let server = &request.context.server;
    let now = clock::seconds(request.context.now);

    let write = ManagedUpdate {
        manager: "kube-apiserver",
        api_version: &kind.api_version,
        subresource: "",
        time: &now,
        reset: &FieldSet::default(),
        others: &[],
    };

    fields::update_managers(&kind.schema, None, &mut object, &write);
    tree::set(&mut object, "metadata.uid", clock::uid(&server.env));
    tree::set(&mut object, "metadata.creationTimestamp", now);

    let key = key(kind, address);

    let stored = server
        .codec
        .object(kind, key.clone(), &object)
        .expect("the object is valid");

    request.require(Precondition::Absent(key));
    request.add_operation(WriteOperation::Put(stored));
}

fn is_held(request: &PluginRequest<'_>, address: IpAddr) -> bool {
    let Some(kind) = request.context.catalog.find(GROUP, "v1", "ipaddresses") else {
        return false;
    };

    request.view.entry(&key(kind, &address.to_string())).is_some()
}

/// One range of addresses. The base address is never allocated, and for IPv4 neither is the last one.
struct ServiceIpRange {
    family: ServiceIpFamily,
    first: u128,
    last: u128,
    /// Addresses at the beginning that are only allocated on request or when the rest is full.
    reserved: u128,
    /// Whether new addresses may be allocated from it.
    usable: bool,
    /// The range in CIDR notation, for error messages.
    text: String,
}

impl ServiceIpRange {
    fn new(base: IpAddr, prefix_length: u8) -> ServiceIpRange {
        let (family, bits) = match base {
            IpAddr::V4(_) => (ServiceIpFamily::V4, 32u8),
            IpAddr::V6(_) => (ServiceIpFamily::V6, 128),
        };

        let text = format!("{base}/{prefix_length}");
        let base = number(base);

        let host_bits = u32::from(bits - prefix_length);
        let host_mask = match 1u128.checked_shl(host_bits) {
            Some(size) => size - 1,
            None => u128::MAX,
        };

        let end = base | host_mask;
        let size = end - base + 1;

        let last = if family == ServiceIpFamily::V4 {
            end - 1
        } else {
            end
        };

        // As in upstream, a sixteenth of the range is kept for the addresses that users choose.
        let reserved = if size <= 16 { 0 } else { (size / 16).clamp(16, 256) };

        ServiceIpRange {
            family,
            first: base + 1,
            last,
            reserved,
            usable: true,
            text,
        }
    }

    fn contains(&self, address: IpAddr) -> bool {
        let same_family = (self.family == ServiceIpFamily::V4) == address.is_ipv4();

        // The base and the broadcast address belong to the network, but are never allocated.
        same_family && (self.first - 1..=self.last + 1).contains(&number(address))
    }

    fn address(&self, value: u128) -> IpAddr {
        match self.family {
            ServiceIpFamily::V4 => {
                let value = u32::try_from(value).expect("addresses of an IPv4 range have 32 bits");
                IpAddr::from(value.to_be_bytes())
            }
            ServiceIpFamily::V6 => IpAddr::from(value.to_be_bytes()),
        }
    }
}

fn number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u128::from(u32::from(ip)),
        IpAddr::V6(ip) => u128::from(ip),
    }
}

/// The ranges of all ServiceCIDRs, the default one first. Without any, those of the server's configuration.
fn ranges(request: &PluginRequest<'_>) -> Vec<ServiceIpRange> {
    let mut objects = request.objects().all(GROUP, "servicecidrs");

    if objects.is_empty() {
        let configured = &request.context.server.config.service_cidrs;

        return configured
            .iter()
            .map(|&(base, prefix_length)| ServiceIpRange::new(base, prefix_length))
            .collect();
    }

    objects.sort_by_key(|object| tree::str_at(object, "metadata.name") != service_cidr::DEFAULT);

    let mut ranges = Vec::new();

    for object in &objects {
        let usable = service_cidr::is_usable(object);

        for (base, prefix_length) in service_cidr::ranges(object) {
            let mut range = ServiceIpRange::new(base, prefix_length);
            range.usable = usable;
            ranges.push(range);
        }
    }

    ranges
}

/// Checks an address that the user has chosen. The error is upstream's message.
fn claim_address(
    request: &PluginRequest<'_>,
    ranges: &[ServiceIpRange],
    family: ServiceIpFamily,
    wanted: &str,
) -> Result<IpAddr, String> {
    let address: IpAddr = wanted.parse().map_err(|_| WRONG_NETWORK.to_owned())?;
    let mut candidates = ranges.iter().filter(|range| range.family == family);

    let mut range = candidates
        .clone()
        .find(|range| range.usable && range.contains(address));

    // A dry run checks the address against the first range of its family, as upstream.
    if range.is_none() && request.dry_run {
        range = candidates.next();
    }

    let Some(range) = range else {
        return Err(WRONG_NETWORK.to_owned());
    };

    if !(range.first..=range.last).contains(&number(address)) || !range.contains(address) {
        return Err(allocation::address_out_of_range(wanted, &range.text));
    }

    if !request.dry_run && is_held(request, address) {
        return Err(ADDRESS_TAKEN.to_owned());
    }

    Ok(address)
}

fn free_address(
    request: &PluginRequest<'_>,
    ranges: &[ServiceIpRange],
    family: ServiceIpFamily,
) -> Option<IpAddr> {
    let mut usable = ranges
        .iter()
        .filter(|range| range.family == family && range.usable);

    usable.find_map(|range| free_in(request, range))
}

fn free_in(request: &PluginRequest<'_>, range: &ServiceIpRange) -> Option<IpAddr> {
    let unreserved_first = range.first + range.reserved;
    let unreserved_count = (range.last + 1).saturating_sub(unreserved_first);

    // Random addresses rarely collide with those of concurrent writes, and are found at once in a range that is mostly free.
    if unreserved_count > 0 {
        let random = &request.context.server.env.random;

        for _ in 0..PROBES {
            let offset = u128::from(random.next()) % unreserved_count;
            let address = range.address(unreserved_first + offset);

            if !is_held(request, address) {
                return Some(address);
            }
        }
    }

    let unreserved = unreserved_first..=range.last;
    let reserved = range.first..unreserved_first;

    unreserved
        .chain(reserved)
        .map(|value| range.address(value))
        .find(|address| !is_held(request, *address))
}

/// The IPAddress objects that are missing for Services of an older data directory.
pub(crate) fn missing(catalog: &Catalog, codec: &codec::StorageCodec, view: &mvcc::View) -> Vec<Tree> {
    let Some(services) = catalog.find(CORE_GROUP, "v1", "services") else {
        return Vec::new();
    };

    let Some(addresses) = catalog.find(GROUP, "v1", "ipaddresses") else {
        return Vec::new();
    };

    let mut missing = Vec::new();

    for entry in view.list(&services.stored_as, None, None) {
        let Ok(service) = codec.tree(services, entry, entry.revision) else {
            continue;
        };

        for address in &allocation::held(&service).addresses {
            if view.entry(&key(addresses, address)).is_none() {
                missing.push(object(&service, address));
            }
        }
    }

    missing
}
