//! Slices of systemd. It keeps the limits of its units and writes them to the cgroups whenever it likes, so it has to
//! know them.

use std::io;

use tokio::process::Command;

use super::tree;
use crate::model::limits::{CPU_PERIOD_US, CgroupLimits};

/// Creates a slice, or changes the limits of an existing one until the next boot.
pub(super) async fn set(unit: &str, limits: &CgroupLimits, is_v2: bool) -> io::Result<()> {
    let properties = properties(limits, is_v2);

    let Err(error) = call(&start(unit, &properties)).await else {
        return Ok(());
    };

    // A slice that exists cannot be created again. If it does not exist, the first error says why.
    call(&update(unit, &properties)).await.map_err(|_| error)
}

/// Rounds the CPU limit up to a whole percent, as runc does for containers. systemd stores no fractions, so `daemon-reload` could
/// otherwise lower the limit of a pod below that of its container.
pub(super) fn storable(limits: &CgroupLimits) -> CgroupLimits {
    const PERCENT_US: i64 = CPU_PERIOD_US / 100;

    let cpu_quota = limits
        .cpu_quota
        .map(|quota| quota + (-quota).rem_euclid(PERCENT_US));

    CgroupLimits {
        cpu_quota,
        ..limits.clone()
    }
}

/// Removes a slice.
pub(super) async fn stop(unit: &str) -> io::Result<()> {
    call(&["StopUnit", "ss", unit, "replace"].map(str::to_owned)).await
}

/// Calls a method of systemd's manager.
async fn call(arguments: &[String]) -> io::Result<()> {
    const MANAGER: [&str; 5] = [
        "--quiet",
        "call",
        "org.freedesktop.systemd1",
        "/org/freedesktop/systemd1",
        "org.freedesktop.systemd1.Manager",
    ];

    let output = Command::new("busctl")
        .args(MANAGER)
        .args(arguments)
        .kill_on_drop(true)
        .output()
        .await;

    let output =
        output.map_err(|error| io::Error::new(error.kind(), format!("cannot run busctl: {error}")))?;

    if output.status.success() {
        return Ok(());
    }

    let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();

    Err(io::Error::other(format!(
        "systemd refused {}: {why}",
        arguments[0]
    )))
}

/// A property: its name, the D-Bus type and the value.
type Property = (&'static str, &'static str, String);

fn start(unit: &str, properties: &[Property]) -> Vec<String> {
    let fixed: [Property; 5] = [
        ("Description", "s", format!("Pods of Kubernetes: {unit}")),
        // Without this, systemd stops the slice at the beginning of a shutdown, before the pods end.
        ("DefaultDependencies", "b", "false".to_owned()),
        ("CPUAccounting", "b", "true".to_owned()),
        ("MemoryAccounting", "b", "true".to_owned()),
        ("TasksAccounting", "b", "true".to_owned()),
    ];

    let mut words = ["StartTransientUnit", "ssa(sv)a(sa(sv))", unit, "replace"]
        .map(str::to_owned)
        .to_vec();

    words.extend(list(fixed.iter().chain(properties)));
    words.push("0".to_owned());
    words
}

fn update(unit: &str, properties: &[Property]) -> Vec<String> {
    let mut words = ["SetUnitProperties", "sba(sv)", unit, "true"]
        .map(str::to_owned)
        .to_vec();

    words.extend(list(properties.iter()));
    words
}

fn list<'a>(properties: impl Iterator<Item = &'a Property> + Clone) -> Vec<String> {
    let words = properties
        .clone()
        .flat_map(|(name, kind, value)| [(*name).to_owned(), (*kind).to_owned(), value.clone()]);

    std::iter::once(properties.count().to_string())
        .chain(words)
        .collect()
}

/// Returns the properties for the limits that systemd knows. It has none for huge pages.
fn properties(limits: &CgroupLimits, is_v2: bool) -> Vec<Property> {
    let number = |name, value: i64| (name, "t", value.to_string());

    let (weight, memory) = if is_v2 {
        ("CPUWeight", "MemoryMax")
    } else {
        ("CPUShares", "MemoryLimit")
    };

    let shares = |shares| if is_v2 { tree::cpu_weight(shares) } else { shares };

    [
        limits.cpu_shares.map(|value| number(weight, shares(value))),
        limits
            .cpu_quota
            .map(|quota| number("CPUQuotaPerSecUSec", quota * (1_000_000 / CPU_PERIOD_US))),
        limits.memory.map(|value| number(memory, value)),
        limits.protection.map(|bytes| number("MemoryMin", bytes.min)),
        limits.protection.map(|bytes| number("MemoryLow", bytes.low)),
        limits.pids.map(|value| number("TasksMax", value)),
    ]
    .into_iter()
    .flatten()
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_learns_the_limits() {
        let limits = CgroupLimits {
            cpu_shares: Some(512),
            cpu_quota: Some(25_000),
            memory: Some(1 << 20),
            pids: Some(100),
            ..CgroupLimits::default()
        };

        let text = |is_v2| update("kubepods.slice", &properties(&limits, is_v2)).join(" ");

        assert_eq!(
            text(true),
            "SetUnitProperties sba(sv) kubepods.slice true 4 CPUWeight t 20 CPUQuotaPerSecUSec t 250000 \
             MemoryMax t 1048576 TasksMax t 100"
        );

        assert_eq!(
            text(false),
            "SetUnitProperties sba(sv) kubepods.slice true 4 CPUShares t 512 CPUQuotaPerSecUSec t 250000 \
             MemoryLimit t 1048576 TasksMax t 100"
        );

        let words = start("kubepods.slice", &properties(&CgroupLimits::default(), true));

        assert_eq!(
            words[..5].join(" "),
            "StartTransientUnit ssa(sv)a(sa(sv)) kubepods.slice replace 5"
        );

        assert_eq!(words.len(), 5 + 5 * 3 + 1);
    }

    #[test]
    fn a_quota_is_rounded_up_to_a_percent_of_a_cpu() {
        for (quota, stored) in [(1_400, 2_000), (50_000, 50_000)] {
            let limits = CgroupLimits {
                cpu_quota: Some(quota),
                ..CgroupLimits::default()
            };

            assert_eq!(storable(&limits).cpu_quota, Some(stored));
        }
    }
}
