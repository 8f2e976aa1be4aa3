//! Decides when a pod is evicted from a tainted node.
//!
//! Upstream: `pkg/controller/tainteviction`.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::views::Pod;
use crate::views::node::Taint;
use crate::views::pod::Toleration;

/// The taints of one node that its pods tolerate for a limited time, with the start of that time.
///
/// The time begins when this process sees the pod and the taint, as upstream. `timeAdded` of the taint is not used, because
/// the time since then may include an outage, in which the node could not report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TolerationTimers(BTreeMap<ToleratedTaint, Instant>);

/// Uid of the pod, key and value of the taint.
type ToleratedTaint = (String, String, String);

impl TolerationTimers {
    /// Returns the time at which the pod is evicted; `None` if it may stay. `self` gets the waits of the pod, which keep
    /// their start from `before`.
    pub(crate) fn evict_at(
        &mut self,
        before: &TolerationTimers,
        taints: &[Taint],
        pod: &Pod,
        now: Instant,
    ) -> Option<Instant> {
        let mut earliest: Option<Instant> = None;
        for taint in taints.iter().filter(|taint| taint.effect == "NoExecute") {
            let at = match limit(taint, &pod.spec.tolerations) {
                Limit::None => continue,
                Limit::NotTolerated => return Some(now),
                Limit::Seconds(seconds) => {
                    let wait = (pod.metadata.uid.clone(), taint.key.clone(), taint.value.clone());
                    let start = before.0.get(&wait).copied().unwrap_or(now);
                    self.0.insert(wait, start);
                    start.checked_add(Duration::from_secs(seconds))
                }
            };
            earliest = earliest.into_iter().chain(at).min();
        }
        earliest
    }

    /// Lets the waits begin again that began before an outage ended.
    pub(crate) fn begin_after(&mut self, outage_ended: Instant) {
        self.0.values_mut().for_each(|start| *start = outage_ended.max(*start));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the eviction of the pod is planned.
    pub(crate) fn contains(&self, pod: &Pod) -> bool {
        let uid = &pod.metadata.uid;
        let first = (uid.clone(), String::new(), String::new());
        self.0.range(first..).next().is_some_and(|((other, _, _), _)| other == uid)
    }
}

/// How long a pod may stay.
enum Limit {
    None,
    NotTolerated,
    Seconds(u64),
}

fn limit(taint: &Taint, tolerations: &[Toleration]) -> Limit {
    let tolerating: Vec<&Toleration> = tolerations
        .iter()
        .filter(|toleration| toleration.tolerates(&taint.key, &taint.value, &taint.effect))
        .collect();
    if tolerating.is_empty() {
        return Limit::NotTolerated;
    }
    // The shortest time counts. A toleration without a time has no limit.
    let limit = tolerating.iter().filter_map(|toleration| toleration.toleration_seconds).min();
    limit.map_or(Limit::None, |seconds| Limit::Seconds(seconds.max(0).unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Taints that were added long ago.
    fn taints(keys: &[&str]) -> Vec<Taint> {
        let taint = |key: &&str| Taint {
            key: (*key).to_owned(),
            value: String::new(),
            effect: "NoExecute".to_owned(),
            time_added: Some("2020-01-01T00:00:00Z".to_owned()),
        };
        keys.iter().map(taint).collect()
    }

    /// `KEY` is a toleration without limit, `KEY=SECONDS` one with a limit.
    fn pod(tolerations: &[&str]) -> Pod {
        let toleration = |text: &&str| {
            let (key, seconds) = text
                .split_once('=')
                .map_or((*text, None), |(key, seconds)| (key, seconds.parse::<i64>().ok()));
            json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds})
        };
        let tolerations: Vec<serde_json::Value> = tolerations.iter().map(toleration).collect();
        let pod = json!({"metadata": {"name": "p", "uid": "u"}, "spec": {"tolerations": tolerations}});
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn pods_are_evicted_when_the_first_toleration_expires() {
        let now = Instant::now();
        let check = |on_node: &[&str], tolerated: &[&str], expect: Option<u64>| {
            let at = TolerationTimers::default().evict_at(
                &TolerationTimers::default(),
                &taints(on_node),
                &pod(tolerated),
                now,
            );
            assert_eq!(at.map(|at| (at - now).as_secs()), expect, "{on_node:?} {tolerated:?}");
        };
        check(&[], &[], None);
        check(&["a"], &[], Some(0));
        check(&["a"], &["a=300"], Some(300));
        check(&["a"], &["a=-1"], Some(0));
        check(&["a"], &["a"], None);
        check(&["a"], &["a=9223372036854775807"], None);
        check(&["a", "b"], &["a=300", "b=60"], Some(60));
        check(&["a", "b"], &["a"], Some(0));
    }

    /// The controller looks at the node again with every heartbeat.
    #[test]
    fn a_wait_keeps_its_start_until_an_outage() {
        let (taints, pod, zero) = (taints(&["a"]), pod(&["a=30"]), Instant::now());
        let second = |second| zero + Duration::from_secs(second);
        let mut before = TolerationTimers::default();
        for (now, outage_ended, expect) in [(0, 0, 30), (10, 0, 30), (31, 0, 30), (90, 80, 110)] {
            let mut waits = TolerationTimers::default();
            before.begin_after(second(outage_ended));
            assert_eq!(waits.evict_at(&before, &taints, &pod, second(now)), Some(second(expect)), "at {now}");
            before = waits;
        }
        // Without the taint, nothing remains of the wait.
        assert!(before.contains(&pod));
        let mut waits = TolerationTimers::default();
        assert_eq!(waits.evict_at(&before, &[], &pod, second(100)), None);
        assert!(!waits.contains(&pod));
        assert!(waits.is_empty());
    }
}
