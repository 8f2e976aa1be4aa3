//! The types of values in a KubeletConfiguration.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use json_tree::Value;
use serde::Deserialize;

/// A measurement for which a threshold can be set. A shortage of an earlier one is more urgent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum EvictionSignal {
    #[serde(rename = "memory.available")]
    Memory,
    #[serde(rename = "nodefs.available")]
    NodeSpace,
    #[serde(rename = "nodefs.inodesFree")]
    NodeInodes,
    #[serde(rename = "imagefs.available")]
    ImageSpace,
    #[serde(rename = "imagefs.inodesFree")]
    ImageInodes,
    #[serde(rename = "pid.available")]
    Pids,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CpuPolicy {
    None,
    Static,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum MemoryPolicy {
    None,
    Static,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TopologyPolicy {
    None,
    BestEffort,
    Restricted,
    SingleNumaNode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TopologyScope {
    Container,
    Pod,
}

/// A quantity or a percentage.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
#[serde(try_from = "Value")]
pub enum ThresholdValue {
    Units(u64),
    /// Thousandths of a percent.
    Share(u64),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(try_from = "Value")]
pub struct ByteQuantity(pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
#[serde(try_from = "Value")]
pub struct DurationSetting(pub SignedDuration);

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(try_from = "Value")]
pub struct CpuSetSetting(pub BTreeSet<u32>);

/// The memory of a NUMA node that containers do not get exclusively.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodeMemory {
    pub numa_node: u32,
    /// By resource: `memory`, or a size of huge pages.
    pub limits: BTreeMap<String, ByteQuantity>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemorySwap {
    pub swap_behavior: SwapBehavior,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub enum SwapBehavior {
    #[default]
    #[serde(alias = "")]
    NoSwap,
    LimitedSwap,
}

/// Whether the memory that pods request is protected from reclaim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum ReservationPolicy {
    None,
    TieredReservation,
}

/// Thousandths, from a number above 0 and at most 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Value")]
pub struct ThrottlingFactor(pub u64);

impl TryFrom<Value> for ThrottlingFactor {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let factor = value.as_f64().filter(|factor| *factor > 0.0 && *factor <= 1.0);

        factor
            .map(|factor| ThrottlingFactor((factor * 1000.0).round() as u64))
            .ok_or_else(|| format!("{value} is not above 0 and at most 1"))
    }
}

/// What pods may not request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct ResourceReservation {
    pub cpu: MilliQuantity,
    pub memory: ByteQuantity,
    pub ephemeral_storage: ByteQuantity,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[serde(try_from = "Value")]
pub struct MilliQuantity(pub u64);

impl TryFrom<Value> for MilliQuantity {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let millis = values::quantity::millis(&text(&value)).and_then(|millis| u64::try_from(millis).ok());

        millis
            .map(MilliQuantity)
            .ok_or_else(|| format!("{value} is not a quantity such as 100m"))
    }
}

impl ThresholdValue {
    pub fn of(self, capacity: u64) -> u64 {
        match self {
            ThresholdValue::Units(units) => units,
            ThresholdValue::Share(share) => {
                u64::try_from(u128::from(capacity) * u128::from(share) / 100_000).unwrap_or(capacity)
            }
        }
    }
}

/// YAML reads a text of digits as a number.
fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

impl TryFrom<Value> for ThresholdValue {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let Some(percent) = value.as_str().and_then(|text| text.strip_suffix('%')) else {
            return ByteQuantity::try_from(value).map(|bytes| ThresholdValue::Units(bytes.0));
        };

        let share = values::quantity::millis(percent)
            .and_then(|share| u64::try_from(share).ok())
            .filter(|share| *share <= 100_000);

        // In upstream, 100% disables a threshold, as 0% does.
        share
            .map(|share| ThresholdValue::Share(share % 100_000))
            .ok_or_else(|| format!("{value} is not between 0% and 100%"))
    }
}

impl TryFrom<Value> for ByteQuantity {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let bytes = values::quantity::whole(&text(&value)).and_then(|bytes| u64::try_from(bytes).ok());

        bytes
            .map(ByteQuantity)
            .ok_or_else(|| format!("{value} is not a quantity such as 100Mi"))
    }
}

impl TryFrom<Value> for DurationSetting {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let time = values::duration::parse(&text(&value))
            .ok()
            .filter(|time| !time.is_negative());

        time.map(DurationSetting)
            .ok_or_else(|| format!("{value} is not a duration such as 30s"))
    }
}

impl TryFrom<Value> for CpuSetSetting {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let cpus = super::cpu_list::parse(&text(&value));

        cpus.map(CpuSetSetting)
            .ok_or_else(|| format!("{value} is not a list of CPUs such as 0-1,4"))
    }
}
