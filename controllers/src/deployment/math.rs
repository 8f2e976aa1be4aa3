//! The arithmetic of rolling updates and proportional scaling.
//!
//! Upstream: `pkg/controller/deployment/util`.

use crate::views::workload::{DeploymentSpec, share_of};

/// How far the number of pods may differ from `replicas` during a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RolloutBounds {
    pub(super) max_surge: i32,
    pub(super) max_unavailable: i32,
}

/// Computes the bounds. If both are 0 after rounding, one pod may be unavailable, because a rollout could not
/// start otherwise.
pub(super) fn bounds(spec: &DeploymentSpec) -> RolloutBounds {
    if spec.strategy.r#type != "RollingUpdate" {
        return RolloutBounds {
            max_surge: 0,
            max_unavailable: 0,
        };
    }

    let rolling = spec.strategy.rolling_update.as_ref();

    let max_surge = share_of(
        rolling.and_then(|rolling| rolling.max_surge.as_ref()),
        spec.replicas,
        true,
    );

    let mut max_unavailable = share_of(
        rolling.and_then(|rolling| rolling.max_unavailable.as_ref()),
        spec.replicas,
        false,
    );

    if max_surge == 0 && max_unavailable == 0 {
        max_unavailable = 1;
    }

    // Any number is a valid surge, and callers add the replicas to it.
    let max_surge = max_surge.min(i32::MAX.saturating_sub(spec.replicas));

    RolloutBounds {
        max_surge,
        max_unavailable: max_unavailable.min(spec.replicas),
    }
}

/// Replicas of the new set. `total` is the number of replicas of all sets, and `new` that of the new set
/// before.
pub(super) fn new_set_replicas(spec: &DeploymentSpec, total: i32, new: i32) -> i32 {
    if spec.strategy.r#type != "RollingUpdate" {
        return spec.replicas;
    }

    let room = spec.replicas + bounds(spec).max_surge - total;

    if room <= 0 {
        new
    } else {
        new + room.min(spec.replicas - new)
    }
}

/// A set in proportional scaling.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaSetShare {
    pub(super) replicas: i32,
    /// The upper bound for the deployment's pods when this set was last scaled, or 0 if unknown.
    pub(super) max_before: i32,
}

/// Distributes the difference to the allowed number of pods over the sets in proportion to their sizes. The
/// first set also gets what remains after rounding.
pub(super) fn proportional(
    spec: &DeploymentSpec,
    status_replicas: i32,
    sets: &[ReplicaSetShare],
) -> Vec<i32> {
    let max_now = spec.replicas + bounds(spec).max_surge;
    let allowed = if spec.replicas > 0 { max_now } else { 0 };
    let total: i32 = sets.iter().map(|set| set.replicas).sum();
    let to_add = allowed - total;
    let mut added = 0;
    let mut sizes = Vec::with_capacity(sets.len());

    for set in sets {
        let share = if set.replicas == 0 || to_add == 0 || to_add == added {
            0
        } else {
            let fraction = fraction(spec, max_now, status_replicas, *set);
            let rest = to_add - added;

            if to_add > 0 {
                fraction.min(rest)
            } else {
                fraction.max(rest)
            }
        };

        added += share;
        sizes.push(set.replicas + share);
    }

    if let Some(largest) = sizes.first_mut().filter(|_| to_add != 0) {
        *largest = (*largest + to_add - added).max(0);
    }

    sizes
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "replicas are small and the quotient is rounded"
)]
fn fraction(spec: &DeploymentSpec, max_now: i32, status_replicas: i32, set: ReplicaSetShare) -> i32 {
    if spec.replicas == 0 {
        return -set.replicas;
    }

    let before = if set.max_before == 0 {
        status_replicas
    } else {
        set.max_before
    };

    if before == 0 {
        return 0;
    }

    let size = f64::from(set.replicas) * f64::from(max_now) / f64::from(before);
    size.round() as i32 - set.replicas
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn spec(replicas: i32, surge: json_tree::Value, unavailable: json_tree::Value) -> DeploymentSpec {
        json_tree::from_value(json!({
            "replicas": replicas,
            "strategy": { "type": "RollingUpdate", "rollingUpdate": { "maxSurge": surge, "maxUnavailable": unavailable } },
        }))
        .unwrap()
    }

    #[test]
    fn surge_rounds_up_and_unavailable_down() {
        let check = |replicas, surge: &str, unavailable: &str, expect: (i32, i32)| {
            let bounds = super::bounds(&spec(replicas, surge.into(), unavailable.into()));

            assert_eq!(
                (bounds.max_surge, bounds.max_unavailable),
                expect,
                "{replicas} {surge} {unavailable}"
            );
        };

        check(2, "0%", "1%", (0, 1));
        check(1, "1%", "25%", (1, 0));
        check(10, "25%", "25%", (3, 2));
        check(2, "1%", "0%", (1, 0));
        check(0, "25%", "25%", (0, 0));
        let bounds = super::bounds(&spec(3, 0.into(), 5.into()));
        assert_eq!((bounds.max_surge, bounds.max_unavailable), (0, 3));
    }

    #[test]
    fn the_new_set_grows_up_to_the_surge_bound() {
        let spec = spec(10, 3.into(), 2.into());
        assert_eq!(new_set_replicas(&spec, 10, 0), 3);
        assert_eq!(new_set_replicas(&spec, 13, 5), 5);
        assert_eq!(new_set_replicas(&spec, 4, 0), 9);
        assert_eq!(new_set_replicas(&spec, 0, 0), 10);

        assert_eq!(
            new_set_replicas(&self::spec(10, i32::MAX.into(), 0.into()), 10, 0),
            10
        );
    }

    #[test]
    fn scaling_keeps_proportions_and_the_first_set_gets_the_remainder() {
        let check = |replicas, sets: &[(i32, i32)], expect: &[i32]| {
            let shares: Vec<ReplicaSetShare> = sets
                .iter()
                .map(|&(replicas, max_before)| ReplicaSetShare { replicas, max_before })
                .collect();

            assert_eq!(
                proportional(&spec(replicas, 3.into(), 2.into()), 13, &shares),
                expect,
                "{replicas} {sets:?}"
            );
        };

        check(20, &[(8, 13), (5, 13)], &[14, 9]);
        check(5, &[(8, 13), (5, 13)], &[5, 3]);
        check(0, &[(8, 13), (5, 13)], &[0, 0]);
        check(20, &[(7, 0), (6, 0)], &[12, 11]);
    }
}
