//! `/metrics/probes`: the results of probes, with the names of upstream's kubelet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use values::metrics::{DEFAULT_BUCKETS, Histogram, Scrape, new_histogram};

use crate::model::probe::{ProbeResult, ProbeType};
use crate::model::spec;

/// Results of one probe of one container, also across restarts of the container.
#[derive(Debug)]
pub struct ProbeCounts {
    /// Namespace and name of the pod.
    pod: (String, String),
    successful: AtomicU64,
    failed: AtomicU64,
    unknown: AtomicU64,
    durations: Histogram,
}

impl ProbeCounts {
    /// Counts a result that took this long.
    pub fn count(&self, result: &ProbeResult, took: Duration) {
        let counter = match result {
            ProbeResult::Success | ProbeResult::Warning(_) => &self.successful,
            ProbeResult::Failure(_) | ProbeResult::Interrupted(_) => &self.failed,
            ProbeResult::Unknown(_) => &self.unknown,
        };

        counter.fetch_add(1, Ordering::Relaxed);

        // Upstream measures successful probes only.
        if matches!(result, ProbeResult::Success | ProbeResult::Warning(_)) {
            self.durations.observe(took.as_secs_f64());
        }
    }
}

/// Uid of the pod, name of the container, kind of the probe.
type ProbeKey = (String, String, ProbeType);

/// The results of all probes of the node's pods.
#[derive(Debug, Default)]
pub struct ProbeMetrics(Mutex<BTreeMap<ProbeKey, Arc<ProbeCounts>>>);

impl ProbeMetrics {
    /// Returns the results of a probe. Removes those of pods that `exists` denies, so that only the pods of the node have
    /// results.
    pub fn of(
        &self,
        pod: &Pod,
        container: &str,
        kind: ProbeType,
        exists: impl Fn(&str) -> bool,
    ) -> Arc<ProbeCounts> {
        let mut known = self.0.lock();
        known.retain(|(uid, ..), _| uid == spec::uid(pod) || exists(uid));

        let results = known
            .entry((spec::uid(pod).to_owned(), container.to_owned(), kind))
            .or_insert_with(|| {
                Arc::new(ProbeCounts {
                    pod: (spec::namespace(pod).to_owned(), spec::name(pod).to_owned()),
                    successful: AtomicU64::new(0),
                    failed: AtomicU64::new(0),
                    unknown: AtomicU64::new(0),
                    durations: new_histogram(DEFAULT_BUCKETS),
                })
            });

        Arc::clone(results)
    }

    /// Writes the metrics.
    pub fn write(&self, out: &mut Scrape) {
        let known = self.0.lock().clone();

        let family = out.histograms("prober_probe_duration_seconds", "Time of successful probes.");

        for (key, results) in &known {
            family.add_histogram(&labels(key, results), &results.durations);
        }

        let family = out.counters("prober_probe_total", "Number of probes by their result.");

        for (key, results) in &known {
            for (result, count) in [
                ("successful", &results.successful),
                ("failed", &results.failed),
                ("unknown", &results.unknown),
            ] {
                let count = count.load(Ordering::Relaxed);

                if count > 0 {
                    let further = [("pod_uid", key.0.as_str()), ("result", result)];
                    family.add(&[&labels(key, results)[..], &further].concat(), count);
                }
            }
        }
    }
}

fn labels<'a>((_, container, kind): &'a ProbeKey, counts: &'a ProbeCounts) -> [(&'a str, &'a str); 4] {
    let (namespace, name) = &counts.pod;

    [
        ("container", container),
        ("namespace", namespace),
        ("pod", name),
        ("probe_type", kind.title()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn results_are_kept_as_long_as_their_pod_exists() {
        let pod = |uid: &str| -> Pod {
            let pod = json!({"metadata": {"name": "web", "namespace": "shop", "uid": uid}});
            json_tree::from_value(pod).expect("a pod")
        };

        let counts = ProbeMetrics::default();
        let first = counts.of(&pod("u"), "a", ProbeType::Readiness, |_| true);
        first.count(&ProbeResult::Failure("no".into()), Duration::from_secs(1));
        let again = counts.of(&pod("u"), "a", ProbeType::Readiness, |_| true);
        again.count(&ProbeResult::Failure("no".into()), Duration::from_secs(1));
        again.count(&ProbeResult::Success, Duration::from_secs(1));
        let mut out = Scrape::default();
        counts.write(&mut out);
        let text = out.into_string();
        let labels = "container=\"a\",namespace=\"shop\",pod=\"web\",probe_type=\"Readiness\"";

        for line in [
            format!("prober_probe_total{{{labels},pod_uid=\"u\",result=\"failed\"}} 2\n"),
            format!("prober_probe_total{{{labels},pod_uid=\"u\",result=\"successful\"}} 1\n"),
            format!("prober_probe_duration_seconds_count{{{labels}}} 1\n"),
        ] {
            assert!(text.contains(&line), "{line} in {text}");
        }

        assert!(!text.contains("unknown"), "{text}");
        counts.of(&pod("v"), "a", ProbeType::Readiness, |uid| uid != "u");
        let mut out = Scrape::default();
        counts.write(&mut out);

        assert!(
            !out.into_string().contains("pod_uid=\"u\""),
            "the pod no longer exists"
        );
    }
}
