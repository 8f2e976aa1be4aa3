//! Finds the HorizontalPodAutoscalers that cannot work as they are written. Metrics are missing whenever a pod starts, so that alone
//! is no finding.

use controller_runtime::ResourceType;
use json_tree::Value;
use netproxy::views::{UntypedObject, items, text};
use raft_store::Key;

use super::changes::breaking_change;
use super::outcome::{CheckOutput, FindingObject, GRACE, quoted};
use super::past::{self, BudgetedHistory};
use super::sources::{CheckError, CheckSources, condition, has_lasted, time};
use crate::status::catalog::FindingName;
use crate::status::finding::{HealthFinding, PrecedingChange};

const AUTOSCALERS: ResourceType = ResourceType::namespaced(
    "autoscaling",
    "v2",
    "horizontalpodautoscalers",
    "HorizontalPodAutoscaler",
);

/// The name of a resource follows it in the message of the controller.
const MISSING_REQUEST: &str = "missing request for ";

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let keep = |autoscaler: UntypedObject| fault(&autoscaler).is_some().then_some(autoscaler);
    let mut failing = sources.list_rare(&AUTOSCALERS, "", keep).await?;

    failing.retain(|autoscaler| {
        let since = fault(autoscaler).and_then(|fault| time(&fault["lastTransitionTime"]));
        !autoscaler.metadata.deleting() && has_lasted(since, GRACE, sources.now())
    });

    let searched = past::read_each(
        sources,
        failing,
        |autoscaler| &autoscaler.metadata.namespace,
        culprit,
    );
    let mut findings = Vec::new();

    for (autoscaler, change) in searched.await? {
        let about = FindingObject::new("horizontalpodautoscaler", &autoscaler.metadata);
        let state = format!("cannot scale: {}", quoted(message(&autoscaler)));

        // Many charts have an autoscaler that has never worked, and their applications do without it.
        let name = match change {
            Some(_) => FindingName::AutoscalerFailing,
            None => FindingName::AutoscalerInactive,
        };

        findings.push(HealthFinding {
            changes: change.into_iter().collect(),
            ..about.finding(name, state, about.describe())
        });
    }

    Ok(CheckOutput::of(findings))
}

/// The condition that shows a fault which does not pass by itself.
fn fault(autoscaler: &UntypedObject) -> Option<&Value> {
    let able = condition(&autoscaler.status, "AbleToScale");
    let active = condition(&autoscaler.status, "ScalingActive");

    if able["reason"] == "FailedGetScale" {
        return Some(able);
    }

    let is_invalid =
        active["reason"] == "InvalidSelector" || text(&active["message"]).contains(MISSING_REQUEST);
    is_invalid.then_some(active)
}

fn message(autoscaler: &UntypedObject) -> &str {
    fault(autoscaler).map_or("", |fault| text(&fault["message"]))
}

fn culprit(history: &mut BudgetedHistory, autoscaler: &UntypedObject) -> Option<PrecedingChange> {
    let namespace = &*autoscaler.metadata.namespace;

    let target_of = |spec: &Value| {
        let reference = &spec["scaleTargetRef"];
        let resource = format!("{}s.apps", text(&reference["kind"]).to_lowercase());
        Key::new(resource, namespace, text(&reference["name"]))
    };

    let target = target_of(&autoscaler.spec);

    if let Some((_, rest)) = message(autoscaler).split_once(MISSING_REQUEST) {
        let resource = rest.split(' ').next()?;

        return breaking_change(history, &target, &mut |workload| {
            items(&workload["spec"]["template"]["spec"]["containers"])
                .iter()
                .all(|container| !container["resources"]["requests"][resource].is_null())
        });
    }

    let view = history.now().clone();
    let own = Key::new(
        "horizontalpodautoscalers.autoscaling",
        namespace,
        &*autoscaler.metadata.name,
    );
    let mut has_target = |version: &Value| view.entry(&target_of(&version["spec"])).is_some();

    breaking_change(history, &own, &mut has_target)
        .or_else(|| breaking_change(history, &target, &mut |_| true))
}
