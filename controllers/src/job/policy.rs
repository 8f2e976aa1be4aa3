//! Evaluates the policies of a job: the consequence of a failed pod, and whether enough indexes have
//! succeeded.

use super::indexes::CompletionIndexes;
use crate::views::Pod;
use crate::views::batch::{ConditionPattern, ExitCodesRequirement, Job};

/// The consequence of a failed pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PodFailureAction {
    /// The failure counts towards the limit.
    Count,
    /// The failure does not count, and the pod is replaced.
    Ignore,
    /// The index has failed.
    FailIndex,
    /// The job has failed, with this message.
    FailJob(String),
}

/// Applies the first matching rule. Without one, the failure counts.
pub(super) fn failure(job: &Job, pod: &Pod) -> PodFailureAction {
    let Some(MatchedFailureRule { index, action, cause }) = matched_rule(job, pod) else {
        return PodFailureAction::Count;
    };

    match action {
        "Ignore" => PodFailureAction::Ignore,
        "FailIndex" if job.spec.backoff_limit_per_index.is_some() => PodFailureAction::FailIndex,
        "FailJob" => PodFailureAction::FailJob(format!("{cause} matching FailJob rule at index {index}")),
        _ => PodFailureAction::Count,
    }
}

/// The rule of a job's failure policy that applies to a pod.
pub(super) struct MatchedFailureRule<'a> {
    index: usize,
    pub(super) action: &'a str,
    /// Describes what has matched.
    cause: String,
}

/// The first rule that matches a failed pod.
pub(super) fn matched_rule<'a>(job: &'a Job, pod: &Pod) -> Option<MatchedFailureRule<'a>> {
    let rules = &job.spec.pod_failure_policy.as_ref()?.rules;

    rules.iter().enumerate().find_map(|(index, rule)| {
        let cause = match &rule.on_exit_codes {
            Some(codes) => on_exit_codes(codes, pod),
            None => on_conditions(&rule.on_pod_conditions, pod),
        };

        Some(MatchedFailureRule {
            index,
            action: &rule.action,
            cause: cause?,
        })
    })
}

/// Describes the container that matches a rule about exit codes, if there is one.
fn on_exit_codes(codes: &ExitCodesRequirement, pod: &Pod) -> Option<String> {
    let statuses = pod
        .status
        .container_statuses
        .iter()
        .chain(&pod.status.init_container_statuses);

    for status in statuses {
        if codes
            .container_name
            .as_ref()
            .is_some_and(|name| *name != status.name)
        {
            continue;
        }

        let Some(code) = status
            .state
            .terminated
            .as_ref()
            .map(|end| end.exit_code)
            .filter(|code| *code != 0)
        else {
            continue;
        };

        if codes.values.contains(&code) == (codes.operator == "In") {
            let container = &status.name;
            let metadata = &pod.metadata;

            return Some(format!(
                "Container {container} for pod {}/{} failed with exit code {code}",
                metadata.namespace, metadata.name
            ));
        }
    }

    None
}

fn on_conditions(patterns: &[ConditionPattern], pod: &Pod) -> Option<String> {
    let has = |pattern: &&ConditionPattern| {
        pod.condition(&pattern.r#type)
            .is_some_and(|condition| condition.status == pattern.status)
    };

    let pattern = patterns.iter().find(has)?;
    let metadata = &pod.metadata;

    Some(format!(
        "Pod {}/{} has condition {}",
        metadata.namespace, metadata.name, pattern.r#type
    ))
}

/// The message about the first rule that the succeeded indexes fulfill, if there is one.
pub(super) fn success(job: &Job, succeeded: &CompletionIndexes) -> Option<String> {
    let policy = job.spec.success_policy.as_ref()?;

    policy.rules.iter().enumerate().find_map(|(at, rule)| {
        let is_met = match (&rule.succeeded_indexes, rule.succeeded_count) {
            (Some(text), count) => {
                let wanted = CompletionIndexes::parse(text);
                let have = wanted.len() - wanted.without(succeeded).len();
                have >= count.map_or(wanted.len(), |count| usize::try_from(count).unwrap_or(0))
            }
            (None, Some(count)) => succeeded.len() >= usize::try_from(count).unwrap_or(0),
            (None, None) => false,
        };

        is_met.then(|| format!("Matched rules at index {at}"))
    })
}
