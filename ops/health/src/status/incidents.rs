//! Puts each symptom behind its cause, so that a dead host is one incident and not a dozen findings. Pure.
//!
//! Symptoms are marked and reordered, never dropped, so the health still reflects all findings. The causes have a fixed
//! order, which keeps two findings from explaining each other and ends every search for the first cause.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::catalog::FindingName;
use super::finding::{FindingCause, HealthFinding};

/// What can explain other findings. Each can itself be explained only by those before it.
const CAUSES: [FindingName; 15] = [
    FindingName::NodeRuntimeDown,
    FindingName::NodeNotReady,
    FindingName::NodeSilent,
    FindingName::ServerUnreachable,
    FindingName::VolumeLost,
    FindingName::VolumeDiskMissing,
    FindingName::NodePressure,
    FindingName::VolumeFull,
    FindingName::WorkloadDown,
    FindingName::RolloutStalled,
    FindingName::ReplicasMissing,
    FindingName::CronJobFailing,
    FindingName::ServiceDown,
    FindingName::BackendLost,
    FindingName::WorkloadNotReady,
];

/// What can be explained, in the order in which users care. Any other finding needs attention also when the cause is gone.
const SYMPTOMS: [FindingName; 21] = [
    FindingName::WorkloadDown,
    FindingName::RolloutStalled,
    FindingName::ReplicasMissing,
    FindingName::WorkloadNotReady,
    FindingName::VolumeLost,
    FindingName::ImageLost,
    FindingName::ServerUnreachable,
    FindingName::NodeNotReady,
    FindingName::NodeUnreachable,
    FindingName::ServerNotChecked,
    FindingName::ServerLagging,
    FindingName::ImageHasOneCopy,
    FindingName::PodUnschedulable,
    FindingName::PodImagePullFailing,
    FindingName::PodCrashLooping,
    FindingName::PodVolumeNotMounted,
    FindingName::PodNotStarting,
    FindingName::PodCreationRefused,
    FindingName::ServiceWithoutEndpoints,
    FindingName::IngressBackendMissing,
    FindingName::RouteNotServed,
];

/// Their next step says what to do if the host does not come back.
const WITH_NEXT_STEP: [FindingName; 3] = [
    FindingName::VolumeLost,
    FindingName::ImageLost,
    FindingName::ServerUnreachable,
];

/// Sets the causes, and returns the worst incident first. Otherwise the order stays.
pub(super) fn arranged(mut findings: Vec<HealthFinding>) -> Vec<HealthFinding> {
    let roots = roots(&findings);

    for (index, (root, subject)) in roots
        .iter()
        .enumerate()
        .filter(|(index, (root, _))| index != root)
    {
        let has_next_step = rank(&findings[index], &WITH_NEXT_STEP).is_some();

        findings[index].cause = Some(FindingCause {
            name: findings[*root].name.clone(),
            subject: subject.clone(),
            has_next_step,
        });
    }

    let mut incidents = BTreeMap::<usize, Vec<HealthFinding>>::new();

    for (finding, (root, _)) in findings.into_iter().zip(roots) {
        incidents.entry(root).or_default().push(finding);
    }

    let mut incidents: Vec<_> = incidents.into_values().collect();

    for incident in &mut incidents {
        incident.sort_by_key(|finding| finding.cause.as_ref().map(|_| rank(finding, &SYMPTOMS)));
    }

    incidents.sort_by_cached_key(|incident| {
        let worst = incident
            .iter()
            .map(|finding| (finding.health, finding.severity))
            .max();

        Reverse((
            worst,
            incident.iter().any(|finding| rank(finding, &CAUSES).is_some()),
        ))
    });

    incidents.concat()
}

/// For each finding, the position of the first one of its incident, and the subject by which that one is the cause.
fn roots(findings: &[HealthFinding]) -> Vec<(usize, String)> {
    // For each subject, the earliest of the causes that explain it.
    let mut explained = BTreeMap::<String, (usize, usize)>::new();

    for (index, finding) in findings.iter().enumerate() {
        let Some(own) = rank(finding, &CAUSES) else {
            continue;
        };

        let is_silent = finding.is(FindingName::NodeNotReady) || finding.is(FindingName::NodeSilent);

        let server = finding
            .subject
            .strip_prefix("node/")
            .filter(|_| is_silent)
            .map(|host| format!("server/{host}"));

        // A node under pressure explains only the pods that it refuses.
        let subjects = finding
            .subjects()
            .filter(|_| !finding.is(FindingName::NodePressure));

        for subject in subjects
            .map(str::to_owned)
            .chain(finding.explains.iter().cloned())
            .chain(server)
        {
            let known = explained.entry(subject).or_insert((own, index));
            *known = (own, index).min(*known);
        }
    }

    let direct = |finding: &HealthFinding| {
        rank(finding, &SYMPTOMS)?;
        let own = rank(finding, &CAUSES).unwrap_or(usize::MAX);
        let subjects = std::iter::once(&finding.subject).chain(&finding.needs);

        let (cause, subject) = subjects
            .filter_map(|subject| Some((*explained.get(subject)?, subject)))
            .min()?;

        (cause.0 < own).then(|| (cause.1, subject.clone()))
    };

    let root = |index: usize| {
        let steps = std::iter::successors(Some((index, String::new())), |(at, _)| direct(&findings[*at]));
        let (root, through) = steps.last().expect("it begins with the finding");

        (
            root,
            if findings[root].items.is_empty() {
                findings[root].subject.clone()
            } else {
                through
            },
        )
    };

    (0..findings.len()).map(root).collect()
}

fn rank(finding: &HealthFinding, names: &[FindingName]) -> Option<usize> {
    names.iter().position(|name| finding.is(*name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::finding::{FindingItem, merged};

    fn finding(name: FindingName, subject: &str, needs: &str, explains: &str) -> HealthFinding {
        let [needs, explains] =
            [needs, explains].map(|all| all.split_whitespace().map(str::to_owned).collect());

        HealthFinding {
            needs,
            explains,
            ..HealthFinding::new(name, subject, "", "")
        }
    }

    fn lines(findings: Vec<HealthFinding>) -> Vec<String> {
        let line = |one: HealthFinding| match one.cause {
            Some(cause) => format!(
                "  {} < {}{}",
                one.name,
                cause.subject,
                if cause.has_next_step { " next" } else { "" }
            ),
            None => one.name,
        };

        arranged(merged(findings)).into_iter().map(line).collect()
    }

    #[test]
    fn a_dead_host_is_one_incident_and_comes_first() {
        let all = vec![
            finding(FindingName::ImageHasOneCopy, "image/shop/a", "node/a", ""),
            finding(FindingName::BackupFailing, "server/b", "", ""),
            finding(FindingName::ServiceWithoutEndpoints, "service/shop/web", "", ""),
            finding(FindingName::ServerNotChecked, "server/a", "", ""),
            finding(FindingName::ServerUnreachable, "server/a", "", ""),
            finding(FindingName::VolumeLost, "node/a", "", "claim/shop/data"),
            finding(FindingName::NodeNotReady, "node/a", "", ""),
            finding(FindingName::NodeCertificateExpired, "node/a", "", ""),
            finding(
                FindingName::WorkloadDown,
                "deployment/shop/web",
                "claim/shop/data",
                "service/shop/web",
            ),
        ];

        let expected = [
            "NodeNotReady",
            "  WorkloadDown < node/a",
            "  VolumeLost < node/a next",
            "  ServerUnreachable < node/a next",
            "  ServerNotChecked < node/a",
            "  ImageHasOneCopy < node/a",
            "  ServiceWithoutEndpoints < node/a",
            "BackupFailing",
            "NodeCertificateExpired",
        ];

        assert_eq!(lines(all), expected);
    }

    #[test]
    fn a_full_volume_explains_only_the_workload_that_has_it() {
        let items = vec![FindingItem {
            subject: "claim/shop/data".to_owned(),
            what: String::new(),
        }];

        let all = vec![
            finding(FindingName::WorkloadDown, "deployment/lab/web", "node/a", ""),
            finding(
                FindingName::WorkloadDown,
                "statefulset/shop/db",
                "node/a claim/shop/data",
                "pod/shop/db-0",
            ),
            finding(FindingName::PodCrashLooping, "pod/shop/db-0", "", ""),
            finding(FindingName::ServerUnreachable, "server/a", "", ""),
            HealthFinding {
                items,
                ..finding(FindingName::VolumeFull, "", "", "")
            },
        ];

        let of_volume = [
            "VolumeFull",
            "  WorkloadDown < claim/shop/data",
            "  PodCrashLooping < claim/shop/data",
        ];

        assert_eq!(
            lines(all),
            [&["WorkloadDown", "ServerUnreachable"][..], &of_volume].concat()
        );
    }
}
