//! Notices that another load balancer removes our addresses. MetalLB does so with each address outside of its pools, and the two
//! would rewrite the Service many times a second for ever.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::ObjectKey;
use tokio::time::Instant;

use super::plan::{self, BalancerAssignment};
use crate::views::UntypedObject;

/// One or two removals have harmless causes, such as a change of the type and back.
const REMOVALS_MAX: u32 = 3;
/// After this time a Service is tried again, because the other load balancer may have been uninstalled.
const PAUSE: Duration = Duration::from_mins(1);

const ADVICE: &str = "another load balancer removes the addresses of this Service; to use that one, start all hosts with \
    --disable servicelb; otherwise create the Service with the loadBalancerClass kontiki.local/load-balancer";

/// For each Service whose addresses were recently removed: how often, and when last.
#[derive(Default)]
pub struct AddressContests(BTreeMap<ObjectKey, (u32, Instant)>);

impl AddressContests {
    /// Replaces the outcomes of the Services that lose their addresses again and again.
    pub fn refuse(
        &mut self,
        services: &[Arc<UntypedObject>],
        outcomes: &mut BTreeMap<ObjectKey, BalancerAssignment>,
        now: Instant,
    ) {
        self.0
            .retain(|key, (_, last)| outcomes.contains_key(key) && now < *last + 2 * PAUSE);

        for service in services {
            let Some(outcome) = outcomes.get_mut(&service.metadata.key()) else {
                continue;
            };

            let was_served = plan::own_condition(service).is_some_and(|own| own["status"] == "True");

            if was_served && plan::present(service).next().is_none() {
                let (count, last) = self.0.entry(service.metadata.key()).or_insert((0, now));
                *count = count.saturating_add(1);
                *last = now;
            }

            let removals = self.0.get(&service.metadata.key());

            if removals.is_some_and(|(count, last)| *count >= REMOVALS_MAX && now < *last + PAUSE) {
                *outcome = Err(("AddressRemoved", ADVICE.to_owned()));
            }
        }
    }

    /// When the next of the refused Services is to be tried again.
    pub fn next_attempt(&self) -> Option<Instant> {
        let ends = self
            .0
            .values()
            .filter(|(count, _)| *count >= REMOVALS_MAX)
            .map(|(_, last)| *last + PAUSE);

        // An end that has just passed may have been after the last plan.
        ends.min().map(|end| end.max(Instant::now() + PAUSE / 10))
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;
    use crate::model::BALANCER_CONDITION;

    #[test]
    fn a_service_that_loses_its_address_three_times_gets_none_for_a_while() {
        let mut contests = AddressContests::default();
        let start = Instant::now();

        let mut is_served = |condition: &str, seconds: u64| {
            let status = json!({"conditions": [{"type": BALANCER_CONDITION, "status": condition}]});

            let service = Arc::new(UntypedObject {
                status,
                ..UntypedObject::default()
            });

            let mut outcomes = BTreeMap::from([(service.metadata.key(), Ok(Vec::new()))]);
            contests.refuse(&[service], &mut outcomes, start + Duration::from_secs(seconds));
            outcomes.values().all(Result::is_ok)
        };

        let steps = [
            ("True", 0),
            ("True", 1),
            ("True", 2),
            ("False", 61),
            ("False", 62),
            ("True", 63),
            ("True", 600),
        ];

        assert_eq!(
            steps.map(|(condition, at)| is_served(condition, at)),
            [true, true, false, false, true, false, true]
        );
    }
}
