//! The metrics of admission webhooks and policies, under upstream's names.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/metrics`, `k8s.io/apiserver/pkg/admission/plugin/policy/validating/metrics`,
//! `k8s.io/apiserver/pkg/admission/plugin/policy/mutating/metrics`.

use std::time::Duration;
use values::metrics::{Histogram, IntCounter, LabeledMetric, MetricRegistry};

/// Series of one family. Their names come from the configurations of users, so they are limited.
const SERIES_MAX: usize = 10_000;

const WEBHOOK_SECONDS: [f64; 8] = [0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
const POLICY_SECONDS: [f64; 5] = [0.000_000_5, 0.001, 0.01, 0.1, 1.0];

/// Codes above this one are counted as this one, as in upstream.
const CODE_MAX: u16 = 600;

/// The metrics of admission webhooks and policies.
pub(crate) struct AdmissionMetrics {
    pub(super) registry: MetricRegistry,
    requests: LabeledMetric<IntCounter>,
    durations: LabeledMetric<Histogram>,
    rejections: LabeledMetric<IntCounter>,
    ignored_failures: LabeledMetric<IntCounter>,
    condition_errors: LabeledMetric<IntCounter>,
    condition_exclusions: LabeledMetric<IntCounter>,
    validations: LabeledMetric<IntCounter>,
    validation_times: LabeledMetric<Histogram>,
    mutations: LabeledMetric<IntCounter>,
    mutation_times: LabeledMetric<Histogram>,
    /// The calls of a second or more, and those without an answer, by webhook.
    pub(super) slow: super::recent::RecentCounts,
    pub(super) failed: super::recent::RecentCounts,
}

impl Default for AdmissionMetrics {
    fn default() -> Self {
        let registry = MetricRegistry::with_series_max(SERIES_MAX);
        let of_condition = ["kind", "name", "operation", "type"];
        let of_validation = ["enforcement_action", "error_type", "policy", "policy_binding"];
        let of_mutation = ["error_type", "policy", "policy_binding"];

        Self {
            slow: super::recent::RecentCounts::default(),
            failed: super::recent::RecentCounts::default(),
            requests: registry.counters(
                "apiserver_admission_webhook_request_total",
                "Number of requests to admission webhooks.",
                &["code", "name", "operation", "rejected", "type"],
            ),
            durations: registry.histograms(
                "apiserver_admission_webhook_admission_duration_seconds",
                "Response time of admission webhooks.",
                &["name", "operation", "rejected", "type"],
                &WEBHOOK_SECONDS,
            ),
            rejections: registry.counters(
                "apiserver_admission_webhook_rejection_count",
                "Number of requests that were refused because of an admission webhook.",
                &["error_type", "name", "operation", "rejection_code", "type"],
            ),
            ignored_failures: registry.counters(
                "apiserver_admission_webhook_fail_open_count",
                "Number of requests that were accepted although an admission webhook failed.",
                &["name", "type"],
            ),
            condition_errors: registry.counters(
                "apiserver_admission_match_condition_evaluation_errors_total",
                "Number of match conditions that failed.",
                &of_condition,
            ),
            condition_exclusions: registry.counters(
                "apiserver_admission_match_condition_exclusions_total",
                "Number of requests that match conditions excluded.",
                &of_condition,
            ),
            validations: registry.counters(
                "apiserver_validating_admission_policy_check_total",
                "Number of validations that did not accept a request, by the action of their binding.",
                &of_validation,
            ),
            validation_times: registry.histograms(
                "apiserver_validating_admission_policy_check_duration_seconds",
                "Evaluation time of these validations.",
                &of_validation,
                &POLICY_SECONDS,
            ),
            mutations: registry.counters(
                "apiserver_mutating_admission_policy_check_total",
                "Number of mutations by policies.",
                &of_mutation,
            ),
            mutation_times: registry.histograms(
                "apiserver_mutating_admission_policy_check_duration_seconds",
                "Evaluation time of mutations.",
                &of_mutation,
                &POLICY_SECONDS,
            ),
            registry,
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
    pub(crate) fn called(&self, call: &WebhookCall<'_>, outcome: WebhookOutcome, took: Duration) {
        let WebhookCall {
            webhook, operation, ..
        } = *call;

        let kind = call.kind();

        let (code, error, is_refused) = match outcome {
            WebhookOutcome::Allowed => (200, "no_error", false),
            WebhookOutcome::Refused(code) => (code.min(CODE_MAX), "no_error", true),
            WebhookOutcome::FailedOpen => (503, "calling_webhook_error", false),
            WebhookOutcome::FailedClosed => (503, "calling_webhook_error", true),
        };

        if matches!(outcome, WebhookOutcome::FailedOpen | WebhookOutcome::FailedClosed) {
            self.failed.count(&[webhook]);
        }

        if took.as_secs() >= 1 {
            self.slow.count(&[webhook]);
        }

        let code = code.to_string();
        let rejected = if is_refused { "true" } else { "false" };
        self.requests
            .with(&[&code, webhook, operation, rejected, kind])
            .inc();
        self.durations
            .with(&[webhook, operation, rejected, kind])
            .observe(took.as_secs_f64());

        if is_refused {
            self.rejections
                .with(&[error, webhook, operation, &code, kind])
                .inc();
        }

        if outcome == WebhookOutcome::FailedOpen {
            self.ignored_failures.with(&[webhook, kind]).inc();
        }
    }

    /// Counts a webhook that was not called because of its match conditions.
    pub(crate) fn excluded(&self, call: &WebhookCall<'_>, has_failed: bool) {
        let kind = if call.mutates { "admit" } else { "validate" };
        let counters = if has_failed {
            &self.condition_errors
        } else {
            &self.condition_exclusions
        };
        counters
            .with(&["webhook", call.webhook, call.operation, kind])
            .inc();
    }

    /// Counts a validation that did not accept a request, and what was done.
    pub(crate) fn validated(&self, check: &PolicyCheck<'_>, error: Option<PolicyErrorType>, action: &str) {
        let labels = [action, error_type(error), check.policy, check.binding];
        self.validations.with(&labels).inc();
        self.validation_times
            .with(&labels)
            .observe(check.took.as_secs_f64());
    }

    /// Counts a mutation.
    pub(crate) fn mutated(&self, check: &PolicyCheck<'_>, error: Option<PolicyErrorType>) {
        let labels = [error_type(error), check.policy, check.binding];
        self.mutations.with(&labels).inc();
        self.mutation_times
            .with(&labels)
            .observe(check.took.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use values::metrics::Scrape;

    #[test]
    fn calls_and_checks_are_counted_under_the_names_of_upstream() {
        let counters = AdmissionMetrics::default();

        let call = WebhookCall {
            webhook: "a.b.c",
            mutates: false,
            operation: "CREATE",
        };

        counters.called(&call, WebhookOutcome::Refused(799), Duration::from_millis(7));
        counters.called(&call, WebhookOutcome::FailedOpen, Duration::from_millis(7));

        let check = PolicyCheck {
            policy: "p",
            binding: "b",
            took: Duration::from_micros(3),
        };

        counters.validated(&check, None, "deny");
        counters.mutated(&check, Some(PolicyErrorType::Compile));
        let mut out = Scrape::default();
        counters.registry.write(&mut out);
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
