//! Decides when a pod is evicted from a tainted node.
//!
//! Upstream: `pkg/controller/tainteviction`.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::views::Pod;
use crate::views::node::Taint;
use crate::views::pod::Toleration;

/// The reason in the condition `DisruptionTarget` of an evicted pod.
pub(crate) const REASON: &str = "DeletionByTaintManager";

/// The planned evictions from one node, by uid of the pod.
///
/// The time begins when this process sees the pod and the taint, as upstream. `timeAdded` of the taint is not used, because
/// the time since then may include an outage, in which the node could not report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TolerationTimers(BTreeMap<String, Timer>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Timer {
    start: Instant,
    limit: Duration,
    /// The generation of the pod from whose tolerations the limit is.
    generation: i64,
    /// Whether the pod has been evicted. It may take long to end, and is marked only once.
    is_done: bool,
}

impl Timer {
    /// `None` if the time is too far away to be represented.
    fn end(&self) -> Option<Instant> {
        self.start.checked_add(self.limit)
    }
}

impl TolerationTimers {
    /// Returns the time at which the pod is evicted; `None` if it may stay. `self` gets the timer of the pod.
    ///
    /// An eviction that was planned `before` is not postponed when one taint takes the place of another. Otherwise the
    /// pods of a node that alternates between NotReady and Unknown would stay for ever.
    pub(crate) fn evict_at(
        &mut self,
        before: &TolerationTimers,
        taints: &[Taint],
        pod: &Pod,
        now: Instant,
    ) -> Option<Instant> {
        let evicting = taints.iter().filter(|taint| taint.effect == "NoExecute");

        let limit = evicting
            .filter_map(|taint| limit(taint, &pod.spec.tolerations))
            .min()?;

        let new = Timer {
            start: now,
            limit,
            generation: pod.metadata.generation,
            is_done: false,
        };

        let end = new.end()?;

        let timer = match before.0.get(&pod.metadata.uid) {
            // A toleration can be edited.
            Some(old) if old.generation != new.generation => Timer {
                start: old.start,
                is_done: old.is_done,
                ..new
            },
            Some(old) if old.end().is_some_and(|planned| planned <= end) => *old,
            _ => new,
        };

        self.0.insert(pod.metadata.uid.clone(), timer);
        timer.end()
    }

    /// Lets the timers begin again that began before an outage ended.
    pub(crate) fn begin_after(&mut self, outage_ended: Instant) {
        self.0
            .values_mut()
            .for_each(|timer| timer.start = outage_ended.max(timer.start));
    }

    /// Notes that the pod has been evicted.
    pub(crate) fn finish(&mut self, pod: &Pod) {
        if let Some(timer) = self.0.get_mut(&pod.metadata.uid) {
            timer.is_done = true;
        }
    }

    /// Whether the pod has been evicted and is being deleted. Its condition tells so after a change of the leader.
    pub(crate) fn is_finished(&self, pod: &Pod) -> bool {
        let is_marked = pod
            .condition("DisruptionTarget")
            .is_some_and(|condition| condition.reason == REASON);

        pod.metadata.deleting()
            && (is_marked || self.0.get(&pod.metadata.uid).is_some_and(|timer| timer.is_done))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the eviction of the pod is planned.
    pub(crate) fn contains(&self, pod: &Pod) -> bool {
        self.0.contains_key(&pod.metadata.uid)
    }
}

/// How long a pod may stay beside a taint; `None` if there is no limit. The first toleration that matches decides.
fn limit(taint: &Taint, tolerations: &[Toleration]) -> Option<Duration> {
    let first = tolerations
        .iter()
        .find(|one| one.tolerates(&taint.key, &taint.value, &taint.effect));

    let seconds = first.map_or(Some(0), |toleration| toleration.toleration_seconds)?;
    Some(Duration::from_secs(seconds.max(0).unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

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

        let tolerations: Vec<json_tree::Value> = tolerations.iter().map(toleration).collect();
        let pod = json!({"metadata": {"name": "p", "uid": "u"}, "spec": {"tolerations": tolerations}});
        json_tree::from_value(pod).unwrap()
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

            assert_eq!(
                at.map(|at| (at - now).as_secs()),
                expect,
                "{on_node:?} {tolerated:?}"
            );
        };

        check(&[], &[], None);
        check(&["a"], &[], Some(0));
        check(&["a"], &["a=300"], Some(300));
        check(&["a"], &["a=-1"], Some(0));
        check(&["a"], &["a"], None);
        check(&["a"], &["a=9223372036854775807"], None);
        check(&["a", "b"], &["a=300", "b=60"], Some(60));
        check(&["a", "b"], &["a"], Some(0));
        check(&["a"], &["", "a=300"], None);
        check(&["a"], &["a=300", "=60"], Some(300));
    }

    #[test]
    fn another_taint_does_not_postpone_a_planned_eviction() {
        let mut pod = pod(&["a=30", "b=300", "c=10", "d"]);
        let zero = Instant::now();
        let mut before = TolerationTimers::default();

        let mut end = |pod: &Pod, now: u64, on_node: &[&str]| {
            let old = std::mem::take(&mut before);
            let now = zero + Duration::from_secs(now);

            before
                .evict_at(&old, &taints(on_node), pod, now)
                .map(|at| (at - zero).as_secs())
        };

        assert_eq!(end(&pod, 0, &["a"]), Some(30));
        assert_eq!(end(&pod, 10, &["b"]), Some(30));

        // A shorter toleration counts from the arrival of its taint.
        assert_eq!(end(&pod, 15, &["b", "c"]), Some(25));
        assert_eq!(end(&pod, 20, &["d"]), None);
        assert_eq!(end(&pod, 40, &["a"]), Some(70));
        pod.metadata.generation = 2;
        pod.spec.tolerations[0].toleration_seconds = Some(100);
        assert_eq!(end(&pod, 50, &["a"]), Some(140));
    }

    /// The controller looks at the node again with every heartbeat.
    #[test]
    fn a_wait_keeps_its_start_until_an_outage() {
        let taints = taints(&["a"]);
        let pod = pod(&["a=30"]);
        let zero = Instant::now();
        let second = |second| zero + Duration::from_secs(second);
        let mut before = TolerationTimers::default();

        for (now, outage_ended, expect) in [(0, 0, 30), (10, 0, 30), (31, 0, 30), (90, 80, 110)] {
            let mut waits = TolerationTimers::default();
            before.begin_after(second(outage_ended));

            assert_eq!(
                waits.evict_at(&before, &taints, &pod, second(now)),
                Some(second(expect)),
                "at {now}"
            );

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
