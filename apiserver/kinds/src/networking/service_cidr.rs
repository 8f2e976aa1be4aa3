//! ServiceCIDRs: the address ranges for Services.
//!
//! Upstream: `pkg/registry/networking/servicecidr`, `pkg/apis/networking/validation`.

use std::net::IpAddr;

use json_tree::{Value, json};
use values::cidr::parse_sloppy;

use crate::columns::{self, TableColumn};
use crate::core::pod::internal;
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::IMMUTABLE;
use crate::names::subdomain_rule;
use crate::network::validate_cidr;
use crate::tree::{at, carry_over, list_at, set, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

/// The name of the object with the initial ranges of the cluster.
pub const DEFAULT: &str = "kubernetes";

/// The finalizer that keeps a range while its addresses are in use.
pub const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";

const CIDRS_MAX: usize = 2;

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("CIDRs", "Address ranges, at most one of each IP family."),
    TableColumn::AGE,
];

pub(super) struct ServiceCidrStrategy;

impl Strategy for ServiceCidrStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("networking.k8s.io", "v1", "servicecidrs")
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({}));
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            meta::keep_for_status(new, old);
        } else {
            carry_over(new, old, "status");
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, subdomain_rule);
        errors.extend(validate_cidrs(obj));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub != Subresource::Status {
            errors.extend(validate_change(new, old));
        }

        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let ranges = strings_at(obj, "spec.cidrs").join(",");
        vec![columns::name(obj), json!(ranges), columns::age(obj, now)]
    }
}

/// The parsed ranges of a ServiceCIDR.
pub fn ranges(obj: &Value) -> Vec<(IpAddr, u8)> {
    let ranges = strings_at(obj, "spec.cidrs").into_iter().filter_map(parse_sloppy);
    ranges.map(|range| (range.addr(), range.prefix_len())).collect()
}

/// Whether new addresses can be allocated from the ranges, which requires that the object is neither being
/// deleted nor marked as not ready.
pub fn is_usable(obj: &Value) -> bool {
    let conditions = list_at(obj, "status.conditions").iter();
    let mut ready = conditions.filter(|condition| str_at(condition, "type") == "Ready");

    at(obj, "metadata.deletionTimestamp").is_none()
        && ready.all(|condition| str_at(condition, "status") == "True")
}

fn validate_cidrs(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("spec.cidrs");
    let cidrs = strings_at(obj, "spec.cidrs");

    if cidrs.is_empty() {
        return field::required(&path, "at least one CIDR required").into();
    }

    if cidrs.len() > CIDRS_MAX {
        let spec = internal::bad_value("ServiceCIDRSpec", at(obj, "spec"));
        return field::invalid(&path, spec, "may only hold up to 2 values").into();
    }

    let each = cidrs.iter().enumerate();

    let mut errors: FieldErrors = each
        .flat_map(|(index, cidr)| validate_cidr(&path.index(index), cidr))
        .collect();

    let family = |cidr: &str| parse_sloppy(cidr).map(|range| range.addr().is_ipv4());

    if let [first, second] = cidrs[..]
        && let (Some(first), Some(second)) = (family(first), family(second))
        && first == second
    {
        let text = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        errors.push(field::invalid(&path, at(obj, "spec.cidrs"), text));
    }

    errors
}

/// Existing ranges are immutable, but a second one can be added.
fn validate_change(new: &Value, old: &Value) -> FieldErrors {
    let path = FieldPath::new("spec.cidrs");
    let after = strings_at(new, "spec.cidrs");
    let before = strings_at(old, "spec.cidrs");

    let changed = |(index, (after, before)): (usize, (&&str, &&str))| {
        (after != before).then(|| field::invalid(&path.index(index), *after, IMMUTABLE))
    };

    match (before.len(), after.len()) {
        (before_count, after_count) if before_count == after_count => after
            .iter()
            .zip(&before)
            .enumerate()
            .filter_map(changed)
            .collect(),
        (1, 2) => {
            let mut errors: FieldErrors = after
                .iter()
                .zip(&before)
                .enumerate()
                .filter_map(changed)
                .collect();

            errors.extend(validate_cidrs(new));
            errors
        }
        _ => field::invalid(&path, at(new, "spec.cidrs"), IMMUTABLE).into(),
    }
}
