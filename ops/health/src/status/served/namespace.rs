//! The status of one namespace, for those who deploy into it. It is computed for each request, from that namespace alone.
//!
//! A pipeline asks right after its change, and takes `healthy` for a success. So this is stricter than the status of the cluster:
//! a pod that does not run degrades the namespace, and its health is unknown while a rollout or a grace period lasts.

use apiserver::NamespaceReader;
use controller_runtime::panics::contained;
use futures::FutureExt as _;
use futures::future::join_all;
use jiff::SignedDuration;
use values::command_line;

use super::sources::{CheckAccess, CheckContext, CheckError, CheckSources};
use super::{NAMESPACE_CHECKS, ObjectCheck, ObjectInspector, WAIT_MAX, merged, progress};
use crate::status::catalog::{ClusterHealth, FindingName};
use crate::status::finding::{self, HealthFinding};
use crate::status::incidents;

/// It is longer than the grace periods of pods, Services and Ingresses.
const LOOK_AHEAD: SignedDuration = SignedDuration::from_mins(1);

/// The findings that leave the cluster healthy, but mean that something in a namespace does not work.
const FAILURES: &[FindingName] = &[
    FindingName::WorkloadNotReady,
    FindingName::PodUnschedulable,
    FindingName::PodWithoutScheduler,
    FindingName::PodImagePullFailing,
    FindingName::PodCrashLooping,
    FindingName::PodVolumeNotMounted,
    FindingName::PodVolumeNotAttached,
    FindingName::PodNotStarting,
    FindingName::PodCreationRefused,
    FindingName::JobFailed,
    FindingName::ClaimPending,
    FindingName::LoadBalancerPending,
    FindingName::IngressNotServed,
    FindingName::IngressBackendMissing,
    FindingName::GatewayNotServed,
    FindingName::RouteNotServed,
];

const PROGRESS_CHECKS: &[(&str, ObjectCheck)] = &[("rollouts", |sources| progress::check(sources).boxed())];

impl ObjectInspector {
    /// The findings of a namespace, the worst incident first.
    pub(in crate::status) async fn inspect_namespace(
        &self,
        access: CheckAccess,
        circumstances: CheckContext,
        reader: &NamespaceReader,
    ) -> Vec<HealthFinding> {
        let memory = self.of_namespaces.of(&reader.namespace);
        let mut sources = CheckSources::new(access, memory, circumstances);
        sources.reader = Some(reader.clone());

        let mut findings = run(NAMESPACE_CHECKS, &sources, &reader.namespace).await;

        if ClusterHealth::of(&findings) == ClusterHealth::Healthy {
            findings.extend(run(PROGRESS_CHECKS, &sources, &reader.namespace).await);
        }

        if ClusterHealth::of(&findings) == ClusterHealth::Healthy {
            sources.ahead = LOOK_AHEAD;
            let coming = run(NAMESPACE_CHECKS, &sources, &reader.namespace).await;
            findings.extend(coming.into_iter().filter_map(foreseen));
        }

        incidents::arranged(finding::merged(findings))
    }
}

async fn run(
    checks: &[(&'static str, ObjectCheck)],
    sources: &CheckSources,
    namespace: &str,
) -> Vec<HealthFinding> {
    let mut running = Vec::new();

    for &(name, check) in checks {
        running.push(async move {
            let result = match contained("status", name, tokio::time::timeout(WAIT_MAX, check(sources))).await
            {
                Some(Ok(result)) => result,
                Some(Err(_)) => Err(CheckError::TimedOut),
                None => Err(CheckError::Panicked),
            };

            (name, result)
        });
    }

    let results = join_all(running).await;
    let inspection = merged(results.into_iter(), &sources.objects.unread());

    inspection
        .findings
        .into_iter()
        .filter_map(|finding| of_namespace(finding, namespace))
        .collect()
}

/// A finding as it applies to a namespace; `None` if it is about anything else.
fn of_namespace(mut finding: HealthFinding, namespace: &str) -> Option<HealthFinding> {
    let is_own = finding
        .subjects()
        .all(|subject| finding::namespace(subject) == Some(namespace));
    let is_partial = finding.is(FindingName::NamespacePartlyChecked)
        && finding.subject == format!("namespace/{namespace}");

    if !is_own && !is_partial && !finding.is(FindingName::CheckIncomplete) {
        return None;
    }

    if is_partial {
        finding.health = ClusterHealth::Unknown;
    } else if FAILURES.iter().any(|name| finding.is(*name)) {
        finding.health = ClusterHealth::Degraded;
    }

    if let Some(command) = finding.fix.strip_suffix(" -A") {
        finding.fix = format!("{command} -n {namespace}");
    }

    // The roles of a namespace do not show nodes.
    let needs_nodes = ["kubectl get nodes", "kubectl describe node"]
        .iter()
        .any(|command| finding.fix.starts_with(command));

    if needs_nodes && let Some((kind, name)) = finding.subject.split_once(&format!("/{namespace}/")) {
        finding.fix = command_line!("kubectl -n {} describe {} {}", namespace, kind, name).into();
    }

    Some(finding)
}

/// What is said now about a finding that comes if nothing changes.
fn foreseen(coming: HealthFinding) -> Option<HealthFinding> {
    match coming.health {
        ClusterHealth::Healthy => None,
        ClusterHealth::Unknown => Some(coming),
        ClusterHealth::Degraded | ClusterHealth::Unavailable => {
            let what = format!("this may still pass: {}", coming.what);
            Some(HealthFinding::new(
                FindingName::NotSettled,
                coming.subject,
                what,
                coming.fix,
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_viewer_is_not_sent_to_the_nodes() {
        for command in [
            "kubectl describe nodes",
            "kubectl describe node a",
            "kubectl get nodes --show-labels",
        ] {
            let finding = HealthFinding::new(FindingName::PodUnschedulable, "pod/shop/web", "", command);
            let fix = of_namespace(finding, "shop").map(|finding| finding.fix);
            assert_eq!(fix.as_deref(), Some("kubectl -n shop describe pod web"));
        }
    }

    #[test]
    fn a_namespace_gets_only_its_findings_and_is_not_healthy_with_a_gap() {
        use ClusterHealth::{Degraded, Healthy, Unknown};

        for (name, subject, expected) in [
            (FindingName::PodCrashLooping, "pod/shop/web", Some(Degraded)),
            (FindingName::PodGated, "pod/shop/web", Some(Healthy)),
            (FindingName::WorkloadDown, "deployment/other/web", None),
            (FindingName::VolumeLost, "node/shop", None),
            (FindingName::VolumeFull, "", None),
            (FindingName::CheckIncomplete, "check/claims", Some(Unknown)),
            (
                FindingName::NamespacePartlyChecked,
                "namespace/shop",
                Some(Unknown),
            ),
            (FindingName::NamespacePartlyChecked, "namespace/other", None),
        ] {
            let shown = of_namespace(HealthFinding::new(name, subject, "", ""), "shop");
            assert_eq!(
                shown.map(|finding| finding.health),
                expected,
                "{name:?} {subject}"
            );
        }
    }
}
