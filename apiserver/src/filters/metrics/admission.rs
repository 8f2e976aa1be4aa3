//! The metrics of admission webhooks and policies, under upstream's names.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/metrics`, `k8s.io/apiserver/pkg/admission/plugin/policy/validating/metrics`,
//! `k8s.io/apiserver/pkg/admission/plugin/policy/mutating/metrics`.

use std::collections::BTreeMap;
use std::time::Duration;
use values::metrics::{Histogram, MetricsPage};

use parking_lot::Mutex;

/// Series of one family. Their names come from the configurations of users, so they are limited.
const SERIES_MAX: usize = 10_000;

const WEBHOOK_SECONDS: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
const POLICY_SECONDS: [f64; 5] = [0.000_000_5, 0.001, 0.01, 0.1, 1.0];

/// Codes above this one are counted as this one, as in upstream.
const CODE_MAX: u16 = 600;

/// A counter for each combination of labels.
struct CounterFamily {
    name: &'static str,
    help: &'static str,
    series: Mutex<BTreeMap<String, u64>>,
}

impl CounterFamily {
    const fn new(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            help,
            series: Mutex::new(BTreeMap::new()),
        }
    }

    fn add(&self, labels: String) {
        let mut series = self.series.lock();

        if series.len() < SERIES_MAX || series.contains_key(&labels) {
            *series.entry(labels).or_default() += 1;
        }
    }

    fn write(&self, out: &mut MetricsPage) {
        out.family(self.name, "counter", self.help);

        for (labels, count) in &*self.series.lock() {
            out.sample(self.name, labels, count);
        }
    }
}

/// A histogram for each combination of labels.
struct HistogramFamily {
    name: &'static str,
    help: &'static str,
    bounds: &'static [f64],
    series: Mutex<BTreeMap<String, Histogram>>,
}

impl HistogramFamily {
    const fn new(name: &'static str, help: &'static str, bounds: &'static [f64]) -> Self {
        Self {
            name,
            help,
            bounds,
            series: Mutex::new(BTreeMap::new()),
        }
    }

    fn add(&self, labels: String, took: Duration) {
        let mut series = self.series.lock();

        if series.len() < SERIES_MAX || series.contains_key(&labels) {
            series
                .entry(labels)
                .or_insert_with(|| Histogram::new(self.bounds))
                .observe(took);
        }
    }

    fn write(&self, out: &mut MetricsPage) {
        out.family(self.name, "histogram", self.help);

        for (labels, histogram) in &*self.series.lock() {
            histogram.write(self.name, labels, out);
        }
    }
}

/// The metrics of admission webhooks and policies.
pub(crate) struct AdmissionMetrics {
    requests: CounterFamily,
    durations: HistogramFamily,
    rejections: CounterFamily,
    ignored_failures: CounterFamily,
    condition_errors: CounterFamily,
    condition_exclusions: CounterFamily,
    validations: CounterFamily,
    validation_times: HistogramFamily,
    mutations: CounterFamily,
    mutation_times: HistogramFamily,
    /// The calls of a second or more, and those without an answer, by webhook.
    pub(super) slow: super::recent::RecentCounts,
    pub(super) failed: super::recent::RecentCounts,
}

impl Default for AdmissionMetrics {
    fn default() -> Self {
        Self {
            slow: super::recent::RecentCounts::default(),
            failed: super::recent::RecentCounts::default(),
            requests: CounterFamily::new(
                "apiserver_admission_webhook_request_total",
                "Number of requests to admission webhooks.",
            ),
            durations: HistogramFamily::new(
                "apiserver_admission_webhook_admission_duration_seconds",
                "Response time of admission webhooks.",
                &WEBHOOK_SECONDS,
            ),
            rejections: CounterFamily::new(
                "apiserver_admission_webhook_rejection_count",
                "Number of requests that were refused because of an admission webhook.",
            ),
            ignored_failures: CounterFamily::new(
                "apiserver_admission_webhook_fail_open_count",
                "Number of requests that were accepted although an admission webhook failed.",
            ),
            condition_errors: CounterFamily::new(
                "apiserver_admission_match_condition_evaluation_errors_total",
                "Number of match conditions that failed.",
            ),
            condition_exclusions: CounterFamily::new(
                "apiserver_admission_match_condition_exclusions_total",
                "Number of requests that match conditions excluded.",
            ),
            validations: CounterFamily::new(
                "apiserver_validating_admission_policy_check_total",
                "Number of validations of policies that did not accept a request, by what their binding says.",
            ),
            validation_times: HistogramFamily::new(
                "apiserver_validating_admission_policy_check_duration_seconds",
                "Evaluation time of these validations.",
                &POLICY_SECONDS,
            ),
            mutations: CounterFamily::new(
                "apiserver_mutating_admission_policy_check_total",
                "Number of mutations by policies.",
            ),
            mutation_times: HistogramFamily::new(
                "apiserver_mutating_admission_policy_check_duration_seconds",
                "Evaluation time of mutations.",
                &POLICY_SECONDS,
            ),
        }
    }
}

/// A webhook that was asked about an operation.
#[derive(Clone, Copy)]
pub(crate) struct WebhookCall<'a> {
    pub(crate) webhook: &'a str,
    pub(crate) mutates: bool,
    pub(crate) operation: &'static str,
}

impl WebhookCall<'_> {
    fn kind(&self) -> &'static str {
        if self.mutates { "admit" } else { "validating" }
    }
}

/// How a webhook answered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WebhookOutcome {
    Allowed,
    /// With the code of the response.
    Refused(u16),
    /// The request is accepted anyway.
    FailedOpen,
    /// The request is refused because the webhook did not answer.
    FailedClosed,
}

/// A validation or mutation of a policy.
#[derive(Clone, Copy)]
pub(crate) struct PolicyCheck<'a> {
    pub(crate) policy: &'a str,
    pub(crate) binding: &'a str,
    pub(crate) took: Duration,
}

/// Why a check of a policy failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PolicyErrorType {
    Compile,
    OutOfBudget,
    Invalid,
}

/// The value of the label `error_type`.
fn error_type(error: Option<PolicyErrorType>) -> &'static str {
    match error {
        None => "no_error",
        Some(PolicyErrorType::Compile) => "compile_error",
        Some(PolicyErrorType::OutOfBudget) => "out_of_budget",
        Some(PolicyErrorType::Invalid) => "invalid_error",
    }
}

impl AdmissionMetrics {
    /// Counts a call of a webhook.
    pub(crate) fn called(&self, asked: &WebhookCall<'_>, answered: WebhookOutcome, took: Duration) {
        let WebhookCall {
            webhook, operation, ..
        } = *asked;

        let kind = asked.kind();

        let (code, error, is_refused) = match answered {
            WebhookOutcome::Allowed => (200, "no_error", false),
            WebhookOutcome::Refused(code) => (code.min(CODE_MAX), "no_error", true),
            WebhookOutcome::FailedOpen => (503, "calling_webhook_error", false),
            WebhookOutcome::FailedClosed => (503, "calling_webhook_error", true),
        };

        if matches!(
            answered,
            WebhookOutcome::FailedOpen | WebhookOutcome::FailedClosed
        ) {
            self.failed.count(&[webhook]);
        }

        if took.as_secs() >= 1 {
            self.slow.count(&[webhook]);
        }

        let of = format!("name=\"{webhook}\",operation=\"{operation}\"");

        self.requests.add(format!(
            "code=\"{code}\",{of},rejected=\"{is_refused}\",type=\"{kind}\""
        ));

        self.durations
            .add(format!("{of},rejected=\"{is_refused}\",type=\"{kind}\""), took);

        if is_refused {
            let labels = format!("error_type=\"{error}\",{of},rejection_code=\"{code}\",type=\"{kind}\"");
            self.rejections.add(labels);
        }

        if answered == WebhookOutcome::FailedOpen {
            self.ignored_failures
                .add(format!("name=\"{webhook}\",type=\"{kind}\""));
        }
    }

    /// Counts a webhook that was not called because of its match conditions.
    pub(crate) fn excluded(&self, asked: &WebhookCall<'_>, has_failed: bool) {
        let WebhookCall {
            webhook, operation, ..
        } = *asked;

        let kind = if asked.mutates { "admit" } else { "validate" };
        let labels = format!("kind=\"webhook\",name=\"{webhook}\",operation=\"{operation}\",type=\"{kind}\"");

        if has_failed {
            &self.condition_errors
        } else {
            &self.condition_exclusions
        }
        .add(labels);
    }

    /// Counts a validation that did not accept a request, and what was done.
    pub(crate) fn validated(&self, check: &PolicyCheck<'_>, error: Option<PolicyErrorType>, action: &str) {
        let PolicyCheck {
            policy,
            binding,
            took,
        } = *check;

        let error = error_type(error);

        let labels = format!(
            "enforcement_action=\"{action}\",error_type=\"{error}\",policy=\"{policy}\",policy_binding=\"{binding}\""
        );

        self.validations.add(labels.clone());
        self.validation_times.add(labels, took);
    }

    /// Counts a mutation.
    pub(crate) fn mutated(&self, check: &PolicyCheck<'_>, error: Option<PolicyErrorType>) {
        let PolicyCheck {
            policy,
            binding,
            took,
        } = *check;

        let error = error_type(error);
        let labels = format!("error_type=\"{error}\",policy=\"{policy}\",policy_binding=\"{binding}\"");
        self.mutations.add(labels.clone());
        self.mutation_times.add(labels, took);
    }

    pub(super) fn write(&self, out: &mut MetricsPage) {
        self.requests.write(out);
        self.durations.write(out);
        self.rejections.write(out);
        self.ignored_failures.write(out);
        self.condition_errors.write(out);
        self.condition_exclusions.write(out);
        self.validations.write(out);
        self.validation_times.write(out);
        self.mutations.write(out);
        self.mutation_times.write(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_checks_are_counted_under_the_names_of_upstream() {
        let counters = AdmissionMetrics::default();

        let asked = WebhookCall {
            webhook: "a.b.c",
            mutates: false,
            operation: "CREATE",
        };

        counters.called(&asked, WebhookOutcome::Refused(799), Duration::from_millis(7));
        counters.called(&asked, WebhookOutcome::FailedOpen, Duration::from_millis(7));

        let check = PolicyCheck {
            policy: "p",
            binding: "b",
            took: Duration::from_micros(3),
        };

        counters.validated(&check, None, "deny");
        counters.mutated(&check, Some(PolicyErrorType::Compile));
        let mut out = MetricsPage::default();
        counters.write(&mut out);
        let text = out.into_string();

        for line in [
            "apiserver_admission_webhook_rejection_count{error_type=\"no_error\",name=\"a.b.c\",operation=\"CREATE\",rejection_code=\"600\",type=\"validating\"} 1",
            "apiserver_admission_webhook_fail_open_count{name=\"a.b.c\",type=\"validating\"} 1",
            "apiserver_admission_webhook_admission_duration_seconds_bucket{name=\"a.b.c\",operation=\"CREATE\",rejected=\"true\",type=\"validating\",le=\"0.025\"} 1",
            "apiserver_validating_admission_policy_check_total{enforcement_action=\"deny\",error_type=\"no_error\",policy=\"p\",policy_binding=\"b\"} 1",
            "apiserver_mutating_admission_policy_check_total{error_type=\"compile_error\",policy=\"p\",policy_binding=\"b\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
