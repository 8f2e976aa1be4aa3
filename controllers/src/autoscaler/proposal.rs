//! Computes from the usage of pods how many replicas a resource metric proposes. Pure: time is an argument.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use values::quantity;

use super::view::{Pod, PodMetrics, ResourceMetricSource};
use crate::AutoscalerSettings;

const NO_PODS: &str = "no pods returned by selector while calculating replica count";

/// Relative differences from the target that cause no change.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct ScalingTolerance {
    pub(super) up: f64,
    pub(super) down: f64,
}

impl ScalingTolerance {
    fn covers(self, ratio: f64) -> bool {
        (1.0 - self.down..=1.0 + self.up).contains(&ratio)
    }
}

/// The result for one metric.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReplicaProposal {
    pub(super) replicas: i32,
    /// Usage in percent of the requests, if the target is a utilization.
    pub(super) utilization: Option<i64>,
    /// Thousandths of the average usage of a pod.
    pub(super) average: i64,
}

/// The target of a metric.
#[derive(Debug, Clone, Copy)]
enum UsageTarget {
    /// Percent of the requests.
    Utilization(i64),
    /// Thousandths per pod.
    Average(i64),
}

/// The usage of one pod in thousandths.
struct PodSample {
    value: i64,
    timestamp: Timestamp,
    window: SignedDuration,
}

type PodSamples<'a> = BTreeMap<&'a str, PodSample>;

/// Says whether the sample of a pod may still be that of its start.
type StartupTest<'a> = &'a dyn Fn(&Pod, &PodSample) -> bool;

/// `current` is the number of replicas, and `pods` are those that the target selects.
pub(super) fn propose(
    settings: &AutoscalerSettings,
    metric: &ResourceMetricSource,
    current: i32,
    (pods, usage): (&[Pod], &[PodMetrics]),
    tolerance: ScalingTolerance,
    now: Timestamp,
) -> Result<ReplicaProposal, String> {
    let target = match (&metric.target.average_value, metric.target.average_utilization) {
        (Some(value), _) => UsageTarget::Average(thousandths(value)),
        (None, Some(percent)) => UsageTarget::Utilization(percent),
        (None, None) => {
            let why = "neither an average utilization target nor an average value (usage) target was set";
            return Err(format!("invalid resource metric source: {why}"));
        }
    };

    let requests = || match target {
        UsageTarget::Utilization(_) => requests(pods, metric),
        UsageTarget::Average(_) => Ok(BTreeMap::new()),
    };

    compare(
        samples(metric, usage),
        target,
        current,
        (pods, &requests),
        tolerance,
        &|pod, sample| metric.name == "cpu" && is_starting(settings, pod, sample, now),
    )
}

/// The proposal for a metric of which each pod has a value. `target` and the values are in thousandths.
pub(super) fn propose_average(
    target: i64,
    current: i32,
    (pods, values): (&[Pod], &BTreeMap<&str, i64>),
    tolerance: ScalingTolerance,
) -> Result<ReplicaProposal, String> {
    let sample = |value| PodSample {
        value,
        timestamp: Timestamp::MIN,
        window: SignedDuration::ZERO,
    };

    let samples = values
        .iter()
        .map(|(name, value)| (*name, sample(*value)))
        .collect();

    let none = || Ok(BTreeMap::new());

    compare(
        samples,
        UsageTarget::Average(target),
        current,
        (pods, &none),
        tolerance,
        &|_, _| false,
    )
}

/// The number of replicas for a value that all pods share.
pub(super) fn propose_total(
    value: i64,
    target: i64,
    current: i32,
    pods: &[Pod],
    tolerance: ScalingTolerance,
) -> Result<i32, String> {
    let ratio = ratio(value, target);

    if current == 0 {
        return Ok(scaled(ratio, 1));
    }

    if tolerance.covers(ratio) {
        return Ok(current);
    }

    if pods.is_empty() {
        return Err(format!("unable to calculate ready pods: {NO_PODS}"));
    }

    let is_ready = |pod: &&Pod| {
        pod.status.phase == "Running" && pod.ready_condition().is_some_and(|ready| ready.status == "True")
    };

    Ok(scaled(ratio, pods.iter().filter(is_ready).count()))
}

/// The number of replicas for a value of which each pod should have `target`, and the present share of a pod.
pub(super) fn propose_share(
    value: i64,
    target: i64,
    replicas: i32,
    tolerance: ScalingTolerance,
) -> (i32, i64) {
    let share = value.div_euclid(i64::from(replicas.max(1)));
    let share = share + i64::from(value.rem_euclid(i64::from(replicas.max(1))) > 0);
    let all = target.saturating_mul(i64::from(replicas));
    let same = replicas > 0 && tolerance.covers(ratio(value, all));

    (
        if same {
            replicas
        } else {
            scaled(ratio(value, target), 1)
        },
        share,
    )
}

type RequestsByPod<'a> = BTreeMap<&'a str, i64>;

/// `requests` is called only if there are samples.
fn compare<'a>(
    mut samples: PodSamples<'a>,
    target: UsageTarget,
    current: i32,
    (pods, requests): (&'a [Pod], &dyn Fn() -> Result<RequestsByPod<'a>, String>),
    tolerance: ScalingTolerance,
    is_starting: StartupTest<'_>,
) -> Result<ReplicaProposal, String> {
    if pods.is_empty() {
        return Err(NO_PODS.to_owned());
    }

    let groups = GroupedPods::of(pods, &samples, is_starting);
    samples.retain(|name, _| !groups.ignored.contains(name) && !groups.unready.contains(name));

    if samples.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
    }

    let requests = requests()?;
    let usage = MetricUsage::of(&samples, &requests, target)?;

    let proposal = |replicas| ReplicaProposal {
        replicas,
        utilization: usage.utilization,
        average: usage.average,
    };

    let grows_with_unready = !groups.unready.is_empty() && usage.ratio > 1.0;

    if !grows_with_unready && groups.missing.is_empty() {
        let same = tolerance.covers(usage.ratio);

        return Ok(proposal(if same {
            current
        } else {
            scaled(usage.ratio, groups.ready)
        }));
    }

    groups.assume(&mut samples, usage.ratio, &requests, target);
    let assumed = MetricUsage::of(&samples, &requests, target)?.ratio;
    let turns = (usage.ratio < 1.0 && assumed > 1.0) || (usage.ratio > 1.0 && assumed < 1.0);
    let replicas = scaled(assumed, samples.len());
    let contradicts = (assumed < 1.0 && replicas > current) || (assumed > 1.0 && replicas < current);

    Ok(proposal(if tolerance.covers(assumed) || turns || contradicts {
        current
    } else {
        replicas
    }))
}

#[expect(clippy::cast_precision_loss, reason = "a ratio needs few digits")]
fn ratio(value: i64, target: i64) -> f64 {
    value as f64 / target as f64
}

/// A quantity that the server has validated, in thousandths.
pub(super) fn thousandths(text: &str) -> i64 {
    measured(text).unwrap_or(0)
}

/// The value of a metric in thousandths, limited to 64 bits. A text that is no quantity is unknown, not zero.
pub(super) fn measured(text: &str) -> Option<i64> {
    quantity::millis(text).map(saturated)
}

fn saturated(value: i128) -> i64 {
    i64::try_from(value).unwrap_or(if value < 0 { i64::MIN } else { i64::MAX })
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    reason = "saturates, as wanted"
)]
fn scaled(ratio: f64, pods: usize) -> i32 {
    (ratio * pods as f64).ceil() as i32
}

fn samples<'a>(metric: &ResourceMetricSource, usage: &'a [PodMetrics]) -> PodSamples<'a> {
    let sample = |pod: &'a PodMetrics| {
        let counted = pod.containers.iter();
        let counted = counted.filter(|one| metric.container.is_empty() || one.name == metric.container);

        let values: Option<Vec<i64>> = counted
            .map(|one| measured(one.usage.get(&metric.name)?))
            .collect();

        let value = values
            .filter(|values| !values.is_empty())?
            .into_iter()
            .fold(0, i64::saturating_add);

        let window = pod.window.parse().unwrap_or(SignedDuration::ZERO);
        let timestamp = pod.timestamp.unwrap_or(Timestamp::MIN);

        Some((
            pod.metadata.name.as_str(),
            PodSample {
                value,
                timestamp,
                window,
            },
        ))
    };

    usage.iter().filter_map(sample).collect()
}

/// The pods by whether their usage counts.
#[derive(Default)]
struct GroupedPods<'a> {
    ready: usize,
    unready: BTreeSet<&'a str>,
    /// Running pods without metrics.
    missing: BTreeSet<&'a str>,
    ignored: BTreeSet<&'a str>,
}

impl<'a> GroupedPods<'a> {
    fn of(pods: &'a [Pod], samples: &PodSamples<'_>, is_starting: StartupTest<'_>) -> GroupedPods<'a> {
        let mut groups = GroupedPods::default();

        for pod in pods {
            let name = pod.metadata.name.as_str();

            if pod.metadata.deleting() || pod.status.phase == "Failed" {
                groups.ignored.insert(name);
            } else if pod.status.phase == "Pending" {
                groups.unready.insert(name);
            } else if let Some(sample) = samples.get(name) {
                if is_starting(pod, sample) {
                    groups.unready.insert(name);
                } else {
                    groups.ready += 1;
                }
            } else {
                groups.missing.insert(name);
            }
        }

        groups
    }

    /// Adds cautious values for the pods whose usage is unknown, so that they make a change smaller.
    fn assume(
        &self,
        samples: &mut PodSamples<'a>,
        ratio: f64,
        requests: &RequestsByPod<'_>,
        target: UsageTarget,
    ) {
        let full = |name: &str| match target {
            UsageTarget::Utilization(percent) => {
                requests
                    .get(name)
                    .copied()
                    .unwrap_or(0)
                    .saturating_mul(percent.max(100))
                    / 100
            }
            UsageTarget::Average(value) => value,
        };

        let mut add = |name: &'a str, value| {
            samples.insert(
                name,
                PodSample {
                    value,
                    timestamp: Timestamp::MIN,
                    window: SignedDuration::ZERO,
                },
            );
        };

        for name in &self.missing {
            if ratio < 1.0 {
                add(name, full(name));
            } else if ratio > 1.0 {
                add(name, 0);
            }
        }

        if ratio > 1.0 {
            self.unready.iter().for_each(|name| add(name, 0));
        }
    }
}

/// Whether the CPU usage of a pod may still be that of its start.
fn is_starting(settings: &AutoscalerSettings, pod: &Pod, sample: &PodSample, now: Timestamp) -> bool {
    let Some(ready) = pod.ready_condition() else {
        return true;
    };

    let Some(started) = pod.status.start_time else {
        return true;
    };

    let changed = ready.last_transition_time.unwrap_or(Timestamp::MIN);

    if now.duration_since(started) < settings.cpu_initialization {
        ready.status == "False" || sample.timestamp.duration_since(changed) < sample.window
    } else {
        ready.status == "False" && changed.duration_since(started) < settings.readiness_delay
    }
}

struct MetricUsage {
    /// Usage divided by the target.
    ratio: f64,
    utilization: Option<i64>,
    average: i64,
}

impl MetricUsage {
    fn of(
        samples: &PodSamples<'_>,
        requests: &RequestsByPod<'_>,
        target: UsageTarget,
    ) -> Result<MetricUsage, String> {
        let counted: Vec<(&&str, i64)> = samples
            .iter()
            .map(|(name, sample)| (name, sample.value))
            .collect();

        let sum = |values: &[(&&str, i64)]| values.iter().map(|(_, value)| i128::from(*value)).sum::<i128>();

        let mean = |values: &[(&&str, i64)]| {
            saturated(sum(values) / i128::try_from(values.len()).unwrap_or(1).max(1))
        };

        match target {
            UsageTarget::Average(value) => {
                let average = mean(&counted);

                Ok(MetricUsage {
                    ratio: ratio(average, value),
                    utilization: None,
                    average,
                })
            }
            UsageTarget::Utilization(percent) => {
                let known: Vec<_> = counted
                    .into_iter()
                    .filter(|(name, _)| requests.contains_key(**name))
                    .collect();

                let requested: i128 = known.iter().map(|(name, _)| i128::from(requests[**name])).sum();

                if requested == 0 {
                    return Err("no metrics returned matched known pods".to_owned());
                }

                let utilization = saturated(sum(&known) * 100 / requested).min(i64::from(i32::MAX));
                let average = mean(&known);
                let ratio = ratio(utilization, percent);

                Ok(MetricUsage {
                    ratio,
                    utilization: Some(utilization),
                    average,
                })
            }
        }
    }
}

/// The requests of each pod in thousandths.
fn requests<'a>(pods: &'a [Pod], metric: &ResourceMetricSource) -> Result<RequestsByPod<'a>, String> {
    let mut all = BTreeMap::new();

    for pod in pods {
        let name = pod.metadata.name.as_str();

        let sidecars = pod
            .spec
            .init_containers
            .iter()
            .filter(|one| one.restart_policy == "Always");

        let containers = pod.spec.containers.iter().chain(sidecars);
        let whole = &pod.spec.resources.requests;

        if metric.container.is_empty() && !whole.is_empty() {
            // Without a request of the pod for this resource, those of its containers count.
            let parts = containers.filter_map(|one| one.resources.requests.get(&metric.name));

            let parts = parts
                .map(|request| thousandths(request))
                .reduce(i64::saturating_add);

            let request = whole
                .get(&metric.name)
                .map(|request| thousandths(request))
                .or(parts);

            let overhead = pod
                .spec
                .overhead
                .get(&metric.name)
                .map(|overhead| thousandths(overhead));

            let request = request.into_iter().chain(overhead).reduce(i64::saturating_add);
            let missing = || format!("missing pod-level request for {} in Pod {name}", metric.name);
            all.insert(name, request.ok_or_else(missing)?);
            continue;
        }

        let mut found = false;

        for container in containers.filter(|one| metric.container.is_empty() || one.name == metric.container)
        {
            found = true;

            let request = container.resources.requests.get(&metric.name).ok_or_else(|| {
                format!(
                    "missing request for {} in container {} of Pod {name}",
                    metric.name, container.name
                )
            })?;

            let total = all.entry(name).or_insert(0_i64);
            *total = total.saturating_add(thousandths(request));
        }

        if !found && !metric.container.is_empty() {
            return Err(format!("container {} not found in Pod {name}", metric.container));
        }
    }

    Ok(all)
}
