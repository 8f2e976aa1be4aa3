//! Resource quotas: the usage of an object, the quotas that apply to it, and whether a write exceeds them.
//!
//! Admission calls [`check`] before a write and stores the new usage in the same transaction. The quota
//! controller counts everything again with [`recount`]. Both use [`usage()`], so their results agree.
//!
//! Upstream: `pkg/quota/v1/evaluator/core`, `k8s.io/apiserver/pkg/admission/plugin/resourcequota`.

mod devices;
mod pod;
mod required;
mod scope;
mod usage;

use std::collections::BTreeMap;

use api_objects::pod_resources::quantities::resources_at;
use jiff::Timestamp;
use json_tree::{Map, Value, json};

use crate::Subresource;
use crate::quantity::{self, Quantity};
use crate::tree::{at, by_text, map_at, set, str_at};

pub use required::{MissingQuota, QuotaRequirement, check_required};
pub use usage::{is_counted_alone, measured, tracks, usage};

/// An amount of a resource.
pub type QuotaAmount = Quantity;

/// Amounts by name of the resource.
pub type QuotaAmounts = BTreeMap<String, QuotaAmount>;

/// Resources that quotas do not count, because they are not stored or are events.
const IGNORED: [(&str, &str); 5] = [
    ("", "bindings"),
    ("", "componentstatuses"),
    ("", "events"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("events.k8s.io", "events"),
];

/// The other objects on which the usage of a ResourceClaim depends.
pub trait RelatedObjects {
    /// The `extendedResourceName` of a DeviceClass.
    fn extended_resource(&self, class: &str) -> Option<String>;

    /// A pod in the namespace of the claim.
    fn pod(&self, name: &str) -> Option<Value>;

    /// The ResourceClaims in that namespace that have an owner with this uid.
    fn claims_of(&self, uid: &str) -> Vec<Value>;
}

/// The parts of a write that quotas depend on.
#[derive(Clone, Copy)]
#[allow(
    missing_docs,
    reason = "the other fields are explained by their names and types"
)]
pub struct QuotaRequest<'a> {
    pub group: &'a str,
    pub plural: &'a str,
    /// The written subresource.
    pub sub: Subresource,
    /// The object after the write.
    pub object: &'a Value,
    /// The object before the write; absent on create.
    pub old: Option<&'a Value>,
    pub related: &'a dyn RelatedObjects,
    /// The time of the write. Pods whose grace period has ended by then have no usage.
    pub now: Timestamp,
}

/// A quota whose usage changes: its index in the list of quotas, and the quota with the new usage.
pub type QuotaUpdate = (usize, Value);

impl QuotaRequest<'_> {
    /// Whether this kind of write can change the usage.
    pub fn counts(&self) -> bool {
        if IGNORED.contains(&(self.group, self.plural)) {
            return false;
        }

        match (self.group, self.plural, self.sub, self.old) {
            ("", "pods", Subresource::Resize, Some(_)) => true,
            ("", "pods", Subresource::None, Some(old)) => {
                pod::is_terminating(old) != pod::is_terminating(self.object)
            }
            ("", "persistentvolumeclaims", Subresource::Status, Some(_))
            | ("", "services" | "persistentvolumeclaims", Subresource::None, Some(_))
            | ("resource.k8s.io", "resourceclaims", Subresource::None, Some(_)) => true,
            (_, _, Subresource::None, None) => true,
            _ => false,
        }
    }

    fn usage(&self, object: &Value) -> QuotaAmounts {
        usage(self.group, self.plural, object, self.related, self.now)
    }

    fn falls_under(&self, quota: &Value, object: &Value) -> bool {
        let tracked = hard(quota)
            .keys()
            .any(|name| tracks(self.group, self.plural, name));

        tracked && scope::covers(quota, self.group, self.plural, object)
    }
}

/// Returns the quotas of a namespace whose usage a write changes, or the text of a 403 response after `pods
/// "name" is forbidden: ` if the write exceeds one of them.
pub fn check(quotas: &[Value], write: &QuotaRequest<'_>) -> Result<Vec<QuotaUpdate>, String> {
    if !write.counts() {
        return Ok(Vec::new());
    }

    let mut concerned = Vec::new();

    for (index, quota) in quotas.iter().enumerate() {
        if write.falls_under(quota, write.object) {
            check_ready(quota, write)?;
            concerned.push((index, quota));
        }
    }

    if concerned.is_empty() {
        return Ok(Vec::new());
    }

    let wanted = write.usage(write.object);

    let negative: Vec<&str> = wanted
        .iter()
        .filter(|(_, amount)| amount.sign() < 0)
        .map(|(name, _)| name.as_str())
        .collect();

    if !negative.is_empty() {
        return Err(format!(
            "quota usage is negative for resource(s): {}",
            negative.join(",")
        ));
    }

    let mut changes = Vec::new();

    for (index, quota) in concerned {
        let before = write
            .old
            .filter(|old| write.falls_under(quota, old))
            .map(|old| write.usage(old));

        if let Some(used) = charge(quota, write, increase(&wanted, before))? {
            changes.push((index, with_usage(quota, used)));
        }
    }

    Ok(changes)
}

/// Rejects the write if the quota has not been counted yet, or if a pod does not specify a resource that the
/// quota counts.
fn check_ready(quota: &Value, write: &QuotaRequest<'_>) -> Result<(), String> {
    let name = str_at(quota, "metadata.name");
    let used = used(quota);

    let tracked: Vec<String> = hard(quota)
        .into_keys()
        .filter(|name| tracks(write.group, write.plural, name))
        .collect();

    if let ("", "pods") = (write.group, write.plural) {
        pod::check_specified(write.object, &tracked)
            .map_err(|text| format!("failed quota: {name}: {text}"))?;
    }

    if tracked.iter().any(|resource| !used.contains_key(resource)) {
        return Err(format!(
            "status unknown for quota: {name}, resources: {}",
            tracked.join(",")
        ));
    }

    Ok(())
}

/// The usage that a write adds: the new usage minus the old one, if the quota counted that too. Decreases are
/// left out, because only the quota controller reduces the usage.
fn increase(wanted: &QuotaAmounts, before: Option<QuotaAmounts>) -> QuotaAmounts {
    let before = before.unwrap_or_default();

    let more = |(name, amount): (&String, &Quantity)| {
        let amount = before
            .get(name)
            .map_or_else(|| amount.clone(), |old| amount.plus(&old.times(-1)));

        (amount.sign() > 0).then(|| (name.clone(), amount))
    };

    wanted.iter().filter_map(more).collect()
}

/// The total usage including `more`, or `None` when it does not change.
fn charge(
    quota: &Value,
    write: &QuotaRequest<'_>,
    more: QuotaAmounts,
) -> Result<Option<QuotaAmounts>, String> {
    let hard = hard(quota);
    let mut used = used(quota);

    let requested: QuotaAmounts = more
        .into_iter()
        .filter(|(name, _)| hard.contains_key(name))
        .collect();

    if requested.is_empty() {
        return Ok(None);
    }

    let was = used.clone();

    for (name, amount) in &requested {
        let sum = used
            .get(name)
            .map_or_else(|| amount.clone(), |used| used.plus(amount));

        used.insert(name.clone(), sum);
    }

    let exceeded: Vec<&String> = requested
        .keys()
        .filter(|name| used[*name] > hard[*name])
        .collect();

    // Status updates are never rejected, because they report what has already happened.
    if exceeded.is_empty() || write.sub == Subresource::Status {
        return Ok(Some(used));
    }

    let print = |amounts: &QuotaAmounts| {
        let amount = |name: &&String| amounts.get(*name).cloned().unwrap_or(Quantity::ZERO);

        exceeded
            .iter()
            .map(|name| format!("{name}={}", amount(name)))
            .collect::<Vec<_>>()
            .join(",")
    };

    Err(format!(
        "exceeded quota: {}, requested: {}, used: {}, limited: {}",
        str_at(quota, "metadata.name"),
        print(&requested),
        print(&was),
        print(&hard)
    ))
}

fn hard(quota: &Value) -> QuotaAmounts {
    resources_at(quota, "status.hard")
}

fn used(quota: &Value) -> QuotaAmounts {
    resources_at(quota, "status.used")
}

fn with_usage(quota: &Value, used: QuotaAmounts) -> Value {
    let mut quota = quota.clone();
    set(&mut quota, "status.used", printed(&used));
    quota
}

fn printed(amounts: &QuotaAmounts) -> Map {
    amounts
        .iter()
        .map(|(name, amount)| (name.clone(), json!(amount.to_string())))
        .collect()
}

/// The objects that [`recount`] counts.
pub trait CountedObjects {
    /// The objects of a resource in the quota's namespace, or all DeviceClasses.
    fn objects(&self, group: &str, plural: &str) -> Vec<&Value>;

    /// The number of objects of a resource in the namespace, or `None` when the resource does not exist.
    fn count(&self, group: &str, plural: &str) -> Option<u64>;

    /// The group and plural of the resources that could not be read.
    fn failed(&self) -> &[(String, String)];
}

/// The [`RelatedObjects`] objects of a recount.
struct RelatedIndex<'a> {
    classes: BTreeMap<&'a str, &'a Value>,
    pods: BTreeMap<&'a str, &'a Value>,
    claims: BTreeMap<&'a str, Vec<&'a Value>>,
}

impl<'a> RelatedIndex<'a> {
    fn new(counted: &'a dyn CountedObjects) -> Self {
        let mut claims: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();

        for claim in counted.objects("resource.k8s.io", "resourceclaims") {
            if let Some(owner) = devices::extended_owner(claim) {
                claims.entry(str_at(owner, "uid")).or_default().push(claim);
            }
        }

        let by_name = |group, plural| by_text(counted.objects(group, plural), "metadata.name");

        Self {
            classes: by_name("resource.k8s.io", "deviceclasses"),
            pods: by_name("", "pods"),
            claims,
        }
    }
}

impl RelatedObjects for RelatedIndex<'_> {
    fn extended_resource(&self, class: &str) -> Option<String> {
        at(self.classes.get(class)?, "spec.extendedResourceName")?
            .as_str()
            .map(str::to_owned)
    }

    fn pod(&self, name: &str) -> Option<Value> {
        self.pods.get(name).copied().cloned()
    }

    fn claims_of(&self, uid: &str) -> Vec<Value> {
        self.claims
            .get(uid)
            .into_iter()
            .flatten()
            .copied()
            .cloned()
            .collect()
    }
}

/// Returns the status of a quota, with all usage counted again. Unknown resources are left out, and those that
/// could not be read keep their usage.
pub fn recount(quota: &Value, counted: &dyn CountedObjects, now: Timestamp) -> Value {
    let hard = resources_at(quota, "spec.hard");

    let is_known = |name: &&String| {
        is_counted_alone(name).is_some()
            || measured()
                .iter()
                .any(|(group, plural)| tracks(group, plural, name))
    };

    let mut used: QuotaAmounts = hard
        .keys()
        .filter(is_known)
        .map(|name| (name.clone(), Quantity::ZERO))
        .collect();

    let related = RelatedIndex::new(counted);

    for (group, plural) in usage::measured() {
        if !hard.keys().any(|name| tracks(group, plural, name)) {
            continue;
        }

        for object in counted.objects(group, plural) {
            if scope::covers(quota, group, plural, object) {
                add_tracked(&mut used, &usage(group, plural, object, &related, now));
            }
        }
    }

    let scoped = at(quota, "spec.scopes").is_some() || at(quota, "spec.scopeSelector").is_some();

    for name in hard.keys() {
        let Some((group, plural)) = is_counted_alone(name) else {
            continue;
        };

        // Scopes only apply to pods and claims. A quota with scopes does not count other objects.
        match counted.count(&group, &plural) {
            None => drop(used.remove(name)),
            Some(_) if scoped => {}
            Some(count) => {
                let count = i64::try_from(count).unwrap_or(i64::MAX);
                used.insert(name.clone(), Quantity::new(count, quantity::DECIMAL));
            }
        }
    }

    let before = resources_at(quota, "status.used");

    for name in hard.keys().filter(|name| {
        counted
            .failed()
            .iter()
            .any(|(group, plural)| tracks(group, plural, name))
    }) {
        match before.get(name) {
            Some(amount) => used.insert(name.clone(), amount.clone()),
            None => used.remove(name),
        };
    }

    let hard = map_at(quota, "spec.hard").cloned().unwrap_or_default();
    json!({"hard": hard, "used": printed(&used)})
}

fn add_tracked(used: &mut QuotaAmounts, more: &QuotaAmounts) {
    for (name, sum) in used.iter_mut() {
        if let Some(amount) = more.get(name) {
            *sum = sum.plus(amount);
        }
    }
}

#[cfg(test)]
mod tests;
