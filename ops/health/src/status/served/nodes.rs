//! The findings about nodes, from their conditions, their Leases and their reports. What a node writes leads only to findings
//! about that node.

mod addresses;

use jiff::{SignedDuration, Timestamp};
use netproxy::views::{UntypedObject, text};

use super::outcome::{CheckOutput, FindingObject, GRACE, UnhealthyObject, incomplete, listing, quoted};
use super::sources::{
    CheckError, CheckSources, LeaseRenewal, condition, has_lasted, is_ready, is_simulated, said,
};
use super::{pressure, problems};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;
use kontiki_cluster::clock;
use kontiki_cluster::node_report::{CertificateDates, NodeReport};

/// The time of the server has whole seconds, and a renewal may wait for some seconds before the server reads its clock.
const SKEW_MAX: SignedDuration = SignedDuration::from_secs(8);
/// A node writes its report at the latest 30 seconds after it has registered.
const REPORT_GRACE: SignedDuration = SignedDuration::from_secs(45);
/// An agent looks at its certificates every ten seconds, and a renewal may take a minute.
const RENEWAL_GRACE: SignedDuration = SignedDuration::from_mins(2);

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    Ok(judge(sources.nodes().await?, sources.now()))
}

pub(super) async fn check_leases(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    // The finding about the clock of the server stands for these.
    if !sources.circumstances.clocks_agree {
        return Ok(CheckOutput::default());
    }

    let nodes = sources.nodes().await?;
    let renewals = sources.renewals().await?;
    let ready = nodes.iter().filter(|node| is_ready(node) && !is_simulated(node));

    Ok(CheckOutput::of(ready.filter_map(|node| {
        of_lease(node, *renewals.get(&node.metadata.name)?, sources.now())
    })))
}

fn judge(nodes: &[UntypedObject], now: Timestamp) -> CheckOutput {
    let mut outcome = CheckOutput {
        nodes: Some(nodes.len()),
        ..CheckOutput::default()
    };

    let mut unreported = Vec::new();

    for node in nodes {
        let about = FindingObject::new("node", &node.metadata);
        let is_older = |grace| has_lasted(node.metadata.creation_timestamp, grace, now);

        if !is_ready(node) {
            let reason = said(condition(&node.status, "Ready")).unwrap_or("no reason is reported yet");

            outcome
                .unready_nodes
                .push(UnhealthyObject::new(&node.metadata, reason));

            // An autoscaler may create the Node before anything reports for it.
            let ready = condition(&node.status, "Ready");
            let is_starting = (ready.is_null() || ready["reason"] == "KubeletNotReady") && !is_older(GRACE);

            let state = format!("is not Ready: {}", quoted(reason));

            outcome.findings.extend(
                (!is_starting).then(|| about.finding(FindingName::NodeNotReady, state, about.describe())),
            );
        }

        outcome.findings.extend(pressure::finding(node));

        match report_of(node) {
            Some(Ok(report)) => outcome.findings.extend(of_report(about, &report, now)),
            Some(Err(_)) => {
                let what = format!("the report of node {} cannot be read", node.metadata.name);
                let fix = "install the version of the servers on its host";
                outcome.findings.push(incomplete(about.subject(), what, fix));
            }
            None if is_simulated(node) => {}
            None => unreported.extend(is_older(REPORT_GRACE).then(|| node.metadata.name.clone())),
        }
    }

    outcome.findings.extend(addresses::shared(nodes));

    outcome.findings.extend(listing(
        FindingName::NodeNotReporting,
        "these nodes do not report their disks, certificates, rules and nameservers",
        unreported.into_iter().map(|name| (format!("node/{name}"), name)),
        "install the version of the servers on them; a kubelet never reports",
    ));

    outcome
}

/// `None` also for a report that another version of the agent has left.
fn report_of(node: &UntypedObject) -> Option<serde_json::Result<NodeReport>> {
    let report = NodeReport::read(&node.metadata.annotations).transpose()?;
    let running = text(&node.status["nodeInfo"]["kubeletVersion"]);
    let is_stale = !running.is_empty() && report.as_ref().is_ok_and(|report| report.version != running);
    (!is_stale).then_some(report)
}

fn of_lease(node: &UntypedObject, renewal: LeaseRenewal, now: Timestamp) -> Option<HealthFinding> {
    let about = FindingObject::new("node", &node.metadata);
    let LeaseRenewal { claimed, stored, .. } = renewal;

    if renewal.is_overdue(now) {
        let state = format!("has not contacted the servers since {stored:.0}");

        return Some(about.finding(
            FindingName::NodeSilent,
            state,
            "start its host and its process, or repair the network to it",
        ));
    }

    let ahead = claimed.duration_since(stored);

    (ahead.abs() > SKEW_MAX).then(|| {
        let what = format!(
            "the clock of node {} {}",
            node.metadata.name,
            clock::difference(ahead, "the servers")
        );

        HealthFinding::new(
            FindingName::NodeClockSkew,
            about.subject(),
            what,
            format!("on its host, {}", clock::SYNCHRONIZE),
        )
    })
}

fn of_report(about: FindingObject<'_>, report: &NodeReport, now: Timestamp) -> Vec<HealthFinding> {
    let of_certificate = report
        .certificate
        .and_then(|dates| of_certificate(about, dates, now));

    report
        .problems
        .iter()
        .filter_map(|(problem, detail)| problems::of_node(about, *problem, detail))
        .chain(of_certificate)
        .collect()
}

fn of_certificate(
    about: FindingObject<'_>,
    CertificateDates { renewal, expires }: CertificateDates,
    now: Timestamp,
) -> Option<HealthFinding> {
    if expires <= now {
        let fix = "start its agent with --join URL --token-file FILE; to get a token: kontiki token create";
        let state = format!("has a certificate that expired {expires:.0}");
        return Some(about.finding(FindingName::NodeCertificateExpired, state, fix));
    }

    has_lasted(Some(renewal), RENEWAL_GRACE, now).then(|| {
        let state = format!("has not renewed a certificate that expires {expires:.0}");
        let fix = "start its agent; if it runs, look for requests that are not approved: kubectl get csr";
        about.finding(FindingName::NodeCertificateExpiring, state, fix)
    })
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};
    use kontiki_cluster::node_report::ANNOTATION;

    use super::*;

    const NOW: Timestamp = Timestamp::constant(86_400, 0);

    fn node(seconds_old: i64, conditions: Value, report: Option<&str>) -> UntypedObject {
        let created = NOW - SignedDuration::from_secs(seconds_old);
        let annotations = Value::from_iter(report.map(|report| (ANNOTATION, report)));
        let metadata = json!({"name": "n", "creationTimestamp": created, "annotations": annotations});

        json_tree::from_value(json!({"metadata": metadata, "status": {"conditions": conditions}}))
            .expect("a node")
    }

    fn names(node: UntypedObject) -> String {
        let findings = judge(&[node], NOW).findings;

        assert!(
            findings
                .iter()
                .all(|finding| ["node/n", ""].contains(&finding.subject.as_str())),
            "{findings:?}"
        );

        assert!(
            findings.iter().all(|finding| !finding.fix.contains("evil")),
            "{findings:?}"
        );

        findings
            .iter()
            .map(|finding| finding.name.as_str())
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn a_report_gives_findings_about_its_own_node_only() {
        let certificate = |renewal: &str, expires: &str| {
            format!(r#"{{"certificate":{{"renewal":"{renewal}:00:00Z","expires":"{expires}:00:00Z"}}}}"#)
        };

        for (report, expected) in [
            ("{}", ""),
            (r#"{"later":1,"troubles":{"Later":"x"}}"#, ""),
            (
                r#"{"troubles":{"DiskFull":"evil","DiskFillingUp":"evil","DiskUnmeasured":"evil"}}"#,
                "NodeDiskFull NodeDiskFillingUp CheckIncomplete",
            ),
            (
                r#"{"troubles":{"ServiceRules":"; evil","NameserversLost":"evil","VirtualAddress":"evil"}}"#,
                "NodeRulesRefused NodeNameserversLost",
            ),
            (
                r#"{"troubles":{"RuntimeDown":"/evil","DropIn":"evil","Panicked":"evil"},"subject":"node/other"}"#,
                "NodeRuntimeDown NodeRuntimeSettingsRefused NodePanicked",
            ),
            ("evil", "CheckIncomplete"),
            (&certificate("1970-01-03T00", "1970-01-04T00"), ""),
            (
                &certificate("1970-01-01T23", "1970-01-04T00"),
                "NodeCertificateExpiring",
            ),
            (
                &certificate("1970-01-01T10", "1970-01-01T23"),
                "NodeCertificateExpired",
            ),
        ] {
            assert_eq!(
                names(node(
                    99,
                    json!([{"type": "Ready", "status": "True"}]),
                    Some(report)
                )),
                expected,
                "{report}"
            );
        }
    }

    /// Upgrade from 0.5.0: the reports are as its nodes write them.
    #[test]
    fn the_problems_of_a_node_of_the_previous_release_are_shown() {
        let ready = |report| node(99, json!([{"type": "Ready", "status": "True"}]), Some(report));

        for (report, expected) in [
            (
                r#"{"disks":{"pods":"full","images":"unknown","volumes":"fillingUp"}}"#,
                "NodeDiskFull NodeDiskFillingUp CheckIncomplete",
            ),
            (
                r#"{"troubles":{"IngressPort":"80"},"host":{"changed":"evil","addressLost":"evil"}}"#,
                "NodeIngressPortTaken HostChanged HostAddressLost",
            ),
            (
                r#"{"deadRuntime":"/evil","runtime":{"NoSandbox":"; evil","Replaced":"evil"}}"#,
                "NodeRuntimeDown NodeStartsNoPods NodeRuntimeOutdated",
            ),
            (
                r#"{"panics":["evil"],"hasUnreadableCertificates":true}"#,
                "NodePanicked CheckIncomplete",
            ),
        ] {
            assert_eq!(names(ready(report)), expected, "{report}");
        }

        let mut node = ready("{}");
        let annotations = &mut node.metadata.annotations;
        annotations.insert("kontiki.local/missing-volume-disk".to_owned(), "evil".to_owned());
        assert_eq!(names(node), "VolumeDiskMissing");
    }

    #[test]
    fn a_report_of_another_version_counts_as_missing() {
        for (running, expected) in [("v2", "NodeDiskFull"), ("v1", "NodeNotReporting")] {
            let report = r#"{"version":"v2","troubles":{"DiskFull":"pods"}}"#;
            let mut node = node(99, json!([{"type": "Ready", "status": "True"}]), Some(report));
            node.status["nodeInfo"] = json!({"kubeletVersion": running});
            assert_eq!(names(node), expected);
        }
    }

    #[test]
    fn a_node_that_starts_has_no_finding() {
        let starting = json!([{"type": "Ready", "status": "False", "reason": "KubeletNotReady"}]);
        assert_eq!(names(node(5, starting.clone(), None)), "");
        assert_eq!(names(node(50, starting, None)), "NodeNotReady NodeNotReporting");
        assert_eq!(names(node(5, json!([]), None)), "");
        assert_eq!(names(node(35, json!([]), None)), "NodeNotReady");
        let short = json!([{"type": "Ready", "status": "True"}, {"type": "PIDPressure", "status": "True"}]);
        assert_eq!(names(node(5, short, None)), "NodePressure");
    }

    #[test]
    fn a_wrong_clock_is_not_taken_for_silence() {
        for (claimed, stored, duration, expected) in [
            (-9, -9, 40, None),
            (-35, -35, 40, Some(FindingName::NodeSilent)),
            (-300, -5, 40, Some(FindingName::NodeClockSkew)),
            (20, -5, 40, Some(FindingName::NodeClockSkew)),
            (900, -35, 40, Some(FindingName::NodeSilent)),
            (-61, -61, 90, None),
            (-80, -80, 90, Some(FindingName::NodeSilent)),
        ] {
            let [claimed, stored] = [claimed, stored].map(|seconds| NOW + SignedDuration::from_secs(seconds));

            let renewal = LeaseRenewal {
                claimed,
                stored,
                duration: SignedDuration::from_secs(duration),
            };

            let found = of_lease(&UntypedObject::default(), renewal, NOW);

            assert_eq!(
                found.and_then(|finding| FindingName::of(&finding.name)),
                expected,
                "{claimed} {stored}"
            );
        }
    }
}
