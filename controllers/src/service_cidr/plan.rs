//! Decides the next steps for a ServiceCIDR, which is a range of service addresses.

use std::net::IpAddr;

use controller_runtime::ObjectMetadata;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use serde::Deserialize;
use values::cidr::{self, IpNet};

/// The finalizer of a range, which is removed when none of its addresses is in use.
pub(super) const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// The default range, which the API server creates.
const DEFAULT: &str = "kubernetes";
/// Time in which the API server may still assign addresses of a range after its deletion was requested.
const GRACE: SignedDuration = SignedDuration::from_secs(10);

const READY: &str = "Kubernetes Service CIDR is ready";
const DEFAULT_READY: &str = "Kubernetes default Service CIDR is ready";

const STILL_USED: &str =
    "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceCidr {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) spec: ServiceCidrSpec,
    pub(crate) status: ServiceCidrStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceCidrSpec {
    pub(crate) cidrs: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ServiceCidrStatus {
    pub(crate) conditions: Vec<Value>,
}

/// A step for a range.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum ServiceCidrAction {
    AddFinalizer,
    RemoveFinalizer,
    /// Write these conditions into the status.
    Conditions(Vec<Value>),
    WaitUntil(Timestamp),
}

/// Whether a Service can have the address: it is neither the first one of the range nor, for IPv4, the last.
fn offers(prefix: &IpNet, address: IpAddr) -> bool {
    let is_last = address.is_ipv4() && address == prefix.broadcast();
    prefix.contains(&address) && address != prefix.network() && !is_last
}

fn prefixes(range: &ServiceCidr) -> impl Iterator<Item = IpNet> {
    range.spec.cidrs.iter().filter_map(|text| cidr::parse(text).ok())
}

/// The next steps for a range. `others` are the other ranges, `addresses` the addresses of all Services.
pub(super) fn plan(
    range: &ServiceCidr,
    others: &[&ServiceCidr],
    addresses: impl IntoIterator<Item = String>,
    now: Timestamp,
) -> Vec<ServiceCidrAction> {
    let is_protected = range.metadata.finalizers.iter().any(|name| name == FINALIZER);

    let Some(since) = range.metadata.deletion_timestamp else {
        let mut actions = Vec::new();

        if !is_protected {
            actions.push(ServiceCidrAction::AddFinalizer);
        }

        let is_default = range.metadata.name == DEFAULT;

        // The API server writes the condition of the default range, so a present one is not changed.
        let message = if is_default { DEFAULT_READY } else { READY };

        if !(is_default && has_ready(range, "True")) {
            actions.extend(condition(range, ("True", "", message), now));
        }

        return actions;
    };

    if is_needed(range, others, addresses) {
        return condition(range, ("False", "Terminating", STILL_USED), now)
            .into_iter()
            .collect();
    }

    match since + GRACE {
        until if until > now => vec![ServiceCidrAction::WaitUntil(until)],
        _ if is_protected => vec![ServiceCidrAction::RemoveFinalizer],
        _ => Vec::new(),
    }
}

/// Whether an assigned address belongs only to this range.
fn is_needed(
    range: &ServiceCidr,
    others: &[&ServiceCidr],
    addresses: impl IntoIterator<Item = String>,
) -> bool {
    let own: Vec<IpNet> = prefixes(range).collect();
    let rest: Vec<IpNet> = others.iter().flat_map(|other| prefixes(other)).collect();

    if own.iter().all(|own| rest.iter().any(|other| other.contains(own))) {
        return false;
    }

    let within = |prefixes: &[IpNet], address| prefixes.iter().any(|prefix| offers(prefix, address));

    let assigned = addresses
        .into_iter()
        .filter_map(|address| address.parse::<IpAddr>().ok());

    assigned
        .into_iter()
        .any(|address| within(&own, address) && !within(&rest, address))
}

fn has_ready(range: &ServiceCidr, status: &str) -> bool {
    range
        .status
        .conditions
        .iter()
        .any(|condition| condition["type"] == "Ready" && condition["status"] == status)
}

/// An action that sets the condition `Ready`, unless it has these values.
fn condition(
    range: &ServiceCidr,
    (status, reason, message): (&str, &str, &str),
    now: Timestamp,
) -> Option<ServiceCidrAction> {
    let is_ready = |condition: &&Value| condition["type"] == "Ready";
    let old = range.status.conditions.iter().find(is_ready);
    let text = |name: &str| old.map_or("", |old| old[name].as_str().unwrap_or_default());

    if old.is_some() && text("status") == status && text("reason") == reason && text("message") == message {
        return None;
    }

    let mut conditions: Vec<Value> = range
        .status
        .conditions
        .iter()
        .filter(|condition| !is_ready(condition))
        .cloned()
        .collect();

    conditions.push(json!({
        "type": "Ready", "status": status, "reason": reason, "message": message,
        "lastTransitionTime": values::time::format(now),
    }));

    Some(ServiceCidrAction::Conditions(conditions))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: &str = "2026-01-01T00:01:00Z";

    /// A range from `NAME CIDR[,CIDR] [WORD]...`. The words are `protected` (it has the finalizer), `ready`
    /// (it has the condition) and `deleted@SECOND`.
    fn range(text: &str) -> ServiceCidr {
        let words: Vec<&str> = text.split(' ').collect();
        let has = |word: &str| words.contains(&word);
        let deleted = words.iter().find_map(|word| word.strip_prefix("deleted@"));
        let message = if words[0] == DEFAULT { DEFAULT_READY } else { READY };
        let ready = json!([{ "type": "Ready", "status": "True", "reason": "", "message": message }]);

        json_tree::from_value(json!({
            "metadata": {
                "name": words[0],
                "finalizers": if has("protected") { vec![FINALIZER] } else { vec![] },
                "deletionTimestamp": deleted.map(|second| format!("2026-01-01T00:00:{second}Z")),
            },
            "spec": { "cidrs": words[1].split(',').collect::<Vec<_>>() },
            "status": { "conditions": if has("ready") { ready } else { json!([]) } },
        }))
        .expect("a range")
    }

    /// Compares the steps with `expected`: `protect`, `release`, `wait TIME` or the new condition.
    fn check(own: &str, others: &[&str], addresses: &[&str], expected: &str) {
        let others: Vec<ServiceCidr> = others.iter().map(|text| range(text)).collect();
        let others: Vec<&ServiceCidr> = others.iter().collect();
        let addresses = addresses.iter().map(|address| (*address).to_owned());
        let actions = plan(&range(own), &others, addresses, NOW.parse().expect("a time"));

        let words = actions.iter().map(|action| match action {
            ServiceCidrAction::AddFinalizer => "protect".to_owned(),
            ServiceCidrAction::RemoveFinalizer => "release".to_owned(),
            ServiceCidrAction::WaitUntil(until) => format!("wait {until}"),
            ServiceCidrAction::Conditions(conditions) => conditions
                .iter()
                .map(|condition| format!("{}={}", condition["type"], condition["status"]).replace('"', ""))
                .collect::<Vec<_>>()
                .join(" "),
        });

        assert_eq!(words.collect::<Vec<_>>().join(", "), expected, "{own}");
    }

    #[test]
    fn a_new_range_is_protected_and_ready() {
        check("a 10.0.0.0/24", &[], &[], "protect, Ready=True");
        check("a 10.0.0.0/24 protected ready", &[], &[], "");
        check("kubernetes 10.0.0.0/24 protected ready", &[], &[], "");
    }

    #[test]
    fn a_range_is_released_when_other_ranges_have_its_addresses() {
        let deleted = "a 10.0.0.0/24 protected ready deleted@00";
        check(deleted, &[], &["10.0.0.7"], "Ready=False");
        check(deleted, &[], &["10.0.1.7", "fd00::7"], "release");
        check(deleted, &["b 10.0.0.0/16"], &["10.0.0.7"], "release");
        check(deleted, &["b 10.0.0.0/28"], &["10.0.0.7"], "release");

        check(
            deleted,
            &["b 10.0.0.0/28"],
            &["10.0.0.7", "10.0.0.77"],
            "Ready=False",
        );

        check(deleted, &["b 10.0.0.0/28"], &["10.0.0.15"], "Ready=False");
        check(deleted, &["b 10.0.0.16/28"], &["10.0.0.16"], "Ready=False");

        check(
            "a 10.0.0.0/24,fd00::/112 protected ready deleted@00",
            &["b 10.0.0.0/16"],
            &["fd00::7"],
            "Ready=False",
        );

        check(
            "a 10.0.0.0/24 protected deleted@55",
            &[],
            &[],
            "wait 2026-01-01T00:01:05Z",
        );

        check("a 10.0.0.0/24 deleted@00", &[], &[], "");
    }
}
