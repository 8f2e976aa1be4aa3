//! Limits how far and how fast an autoscaler changes a number of replicas. Pure: time is an argument.

use jiff::{SignedDuration, Timestamp};

use super::view::{AutoscalerSpec, ScalingBehavior, ScalingPolicy, ScalingRules};

/// What an autoscaler recommended and did in the recent past.
#[derive(Debug, Clone, Default)]
pub(super) struct ScalingHistory {
    recommendations: Vec<(Timestamp, i32)>,
    /// Number of replicas that were added and removed.
    changes: Vec<(Timestamp, i32)>,
}

/// A condition: whether it is true, its reason and its message.
pub(super) type ScalingCondition = (bool, &'static str, &'static str);

/// The number of replicas after all limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LimitedReplicas {
    pub(super) replicas: i32,
    pub(super) able: ScalingCondition,
    pub(super) limited: ScalingCondition,
}

const WITHIN: (&str, &str) = (
    "DesiredWithinRange",
    "the desired count is within the acceptable range",
);

const TOO_MANY: (&str, &str) = (
    "TooManyReplicas",
    "the desired replica count is more than the maximum replica count",
);

const TOO_FEW: (&str, &str) = (
    "TooFewReplicas",
    "the desired replica count is less than the minimum replica count",
);

const TOO_FAST: (&str, &str) = (
    "ScaleUpLimit",
    "the desired replica count is increasing faster than the maximum scale rate",
);

const TOO_FAST_DOWN: (&str, &str) = (
    "ScaleDownLimit",
    "the desired replica count is decreasing faster than the maximum scale rate",
);

impl ScalingHistory {
    /// Starts with the number of replicas that the target has, so that a new autoscaler does not remove any at
    /// once.
    pub(super) fn begin(&mut self, replicas: i32, now: Timestamp) {
        if self.recommendations.is_empty() {
            self.recommendations.push((now, replicas));
        }
    }

    /// Records that the number of replicas was changed by `by`.
    pub(super) fn changed(&mut self, by: i32, behavior: Option<&ScalingBehavior>, now: Timestamp) {
        let policies = |rules: &ScalingRules| rules.policies.iter().map(|policy| policy.period_seconds).max();

        let longest = behavior.map(|behavior| {
            policies(&behavior.scale_up)
                .max(policies(&behavior.scale_down))
                .unwrap_or(0)
        });

        let Some(longest) = longest else { return };

        self.changes
            .retain(|(at, _)| now.duration_since(*at) <= SignedDuration::from_secs(longest));

        self.changes.push((now, by));
    }

    /// Applies the limits to a proposed number of replicas. `downscale_window` applies if the autoscaler has none.
    pub(super) fn limit(
        &mut self,
        spec: &AutoscalerSpec,
        downscale_window: SignedDuration,
        current: i32,
        proposed: i32,
        now: Timestamp,
    ) -> LimitedReplicas {
        let stable = self.stabilize(spec, downscale_window, current, proposed, now);

        let able = if stable == proposed {
            (true, "ReadyForNewScale", "recommended size matches current size")
        } else if spec.behavior.is_some() && proposed >= current {
            let text = "recent recommendations were lower than current one, applying the lowest recent recommendation";
            (true, "ScaleUpStabilized", text)
        } else {
            let text = "recent recommendations were higher than current one, applying the highest recent recommendation";
            (true, "ScaleDownStabilized", text)
        };

        let (replicas, (reason, message)) = match &spec.behavior {
            None => by_default(spec, current, stable),
            Some(behavior) => self.by_policies(spec, behavior, (current, stable), now),
        };

        LimitedReplicas {
            replicas,
            able,
            limited: (replicas != stable, reason, message),
        }
    }

    fn stabilize(
        &mut self,
        spec: &AutoscalerSpec,
        downscale_window: SignedDuration,
        current: i32,
        proposed: i32,
        now: Timestamp,
    ) -> i32 {
        let window = |rules: &ScalingRules, default| {
            rules
                .stabilization_window_seconds
                .map_or(default, SignedDuration::from_secs)
        };

        let (up, down) =
            spec.behavior
                .as_ref()
                .map_or((SignedDuration::ZERO, downscale_window), |behavior| {
                    (
                        window(&behavior.scale_up, SignedDuration::ZERO),
                        window(&behavior.scale_down, downscale_window),
                    )
                });

        self.recommendations
            .retain(|(at, _)| now.duration_since(*at) < up.max(down));

        let within = |window: SignedDuration| {
            let recent = self
                .recommendations
                .iter()
                .filter(move |(at, _)| now.duration_since(*at) < window);

            recent.map(|(_, replicas)| *replicas)
        };

        let highest = within(down).fold(proposed, i32::max);
        let lowest = within(up).fold(proposed, i32::min);
        self.recommendations.push((now, proposed));

        if spec.behavior.is_none() {
            highest
        } else {
            current.max(lowest).min(highest)
        }
    }

    fn by_policies(
        &self,
        spec: &AutoscalerSpec,
        behavior: &ScalingBehavior,
        (current, wanted): (i32, i32),
        now: Timestamp,
    ) -> (i32, (&'static str, &'static str)) {
        let fastest = |rules, grows| self.fastest(rules, (current, grows), now);

        if wanted > current {
            let fastest = fastest(&behavior.scale_up, true).max(current);

            let (most, reason) = if spec.max_replicas > fastest {
                (fastest, TOO_FAST)
            } else {
                (spec.max_replicas, TOO_MANY)
            };

            if wanted > most {
                return (most, reason);
            }
        } else if wanted < current {
            let fastest = fastest(&behavior.scale_down, false).min(current);
            let minimum = minimum(spec);

            let (least, reason) = if minimum < fastest {
                (fastest, TOO_FAST_DOWN)
            } else {
                (minimum, TOO_FEW)
            };

            if wanted < least {
                return (least, reason);
            }
        }

        (wanted, WITHIN)
    }

    /// The number of replicas to which the policies allow a change now.
    fn fastest(&self, rules: &ScalingRules, (current, grows): (i32, bool), now: Timestamp) -> i32 {
        let bound = |policy: &ScalingPolicy| {
            let period = SignedDuration::from_secs(policy.period_seconds);

            let recent = self
                .changes
                .iter()
                .filter(|(at, _)| now.duration_since(*at) < period);

            let start = current - recent.map(|(_, by)| by).sum::<i32>();

            match (policy.r#type.as_str(), grows) {
                ("Pods", true) => start.saturating_add(policy.value),
                ("Pods", false) => start - policy.value,
                // Rounded up, because a small share of few replicas would never add one.
                (_, true) => share(start, 100 + i64::from(policy.value), 99),
                (_, false) => share(start, 100 - i64::from(policy.value), 0),
            }
        };

        let bounds = rules.policies.iter().map(bound);

        let bound = match (rules.select_policy.as_str(), grows) {
            ("Disabled", _) => None,
            ("Min", true) | ("Max" | "", false) => bounds.min(),
            _ => bounds.max(),
        };

        bound.unwrap_or(current)
    }
}

/// A share in percent, rounded up if `round` is 99 and down if it is 0.
fn share(replicas: i32, percent: i64, round: i64) -> i32 {
    i32::try_from((i64::from(replicas) * percent + round) / 100).unwrap_or(i32::MAX)
}

/// The lowest number of replicas.
pub(super) fn minimum(spec: &AutoscalerSpec) -> i32 {
    spec.min_replicas.unwrap_or(1)
}

/// Without a behavior, replicas at most double, or grow to four.
fn by_default(spec: &AutoscalerSpec, current: i32, wanted: i32) -> (i32, (&'static str, &'static str)) {
    let fastest = current.saturating_mul(2).max(4);

    let (most, reason) = if spec.max_replicas > fastest {
        (fastest, TOO_FAST)
    } else {
        (spec.max_replicas, TOO_MANY)
    };

    if wanted < minimum(spec) {
        (minimum(spec), TOO_FEW)
    } else if wanted > most {
        (most, reason)
    } else {
        (wanted, WITHIN)
    }
}
