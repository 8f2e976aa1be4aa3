//! Writes the metrics of the findings, the servers, the backups and the certificates.

use std::collections::BTreeMap;

use jiff::Timestamp;
use kontiki_backup::request::BackupReport;
use values::metrics::Scrape;

use super::catalog::{ClusterHealth, FindingSeverity};
use super::finding::HealthFinding;
use kontiki_cluster::certificates::ListedCertificate;
use kontiki_cluster::peers::{ListedMember, MemberList, MemberRole};

/// Number of subjects of one name that get a series. Users choose the names of objects.
const SUBJECTS_MAX: usize = 20;

/// `findings` is `None` if there is no recent evaluation.
pub(super) fn write_findings(findings: Option<&[HealthFinding]>, out: &mut Scrape) {
    let health = findings.map_or(ClusterHealth::Unknown, ClusterHealth::of);

    let family = out.gauges(
        "kontiki_health",
        "1 for the health of the cluster, and 0 for the other values.",
    );

    for one in ClusterHealth::ALL {
        family.add(&[("health", one.as_str())], u8::from(one == health));
    }

    let findings = findings.unwrap_or_default();

    let family = out.gauges("kontiki_findings", "Number of findings of kontiki status.");

    for severity in [
        FindingSeverity::Critical,
        FindingSeverity::Warning,
        FindingSeverity::Info,
    ] {
        let count = findings
            .iter()
            .filter(|finding| finding.severity == severity)
            .count();

        family.add(&[("severity", severity.as_str())], count);
    }

    let family = out.gauges(
        "kontiki_finding",
        "1 for each finding of kontiki status, up to 20 of one name.",
    );

    let mut counts = BTreeMap::<&str, usize>::new();

    for HealthFinding {
        name,
        severity,
        subject,
        ..
    } in findings
    {
        let count = counts.entry(name).or_default();
        *count += 1;

        if *count <= SUBJECTS_MAX {
            let labels: [(&str, &str); 3] = [
                ("name", name),
                ("severity", severity.as_str()),
                ("subject", subject),
            ];

            family.add(&labels, 1);
        }
    }
}

pub(super) fn write_servers(servers: &MemberList, out: &mut Scrape) {
    let family = out.gauges("kontiki_build_info", "Version of this server.");

    family.add(&[("version", env!("CARGO_PKG_VERSION"))], 1);

    let family = out.gauges("kontiki_members", "Number of servers, as this one reaches them.");

    let state = |member: &ListedMember| match member.role {
        _ if member.reachable == Some(false) => "unreachable",
        MemberRole::Learner => "learner",
        MemberRole::Leader | MemberRole::Voter => "voter",
    };

    for word in ["voter", "learner", "unreachable"] {
        let count = servers.members.iter().filter(|one| state(one) == word).count();
        family.add(&[("state", word)], count);
    }

    let tolerance = servers.may_fail().map_or(-1.0, |count| count as f64);

    out.gauge(
        "kontiki_failure_tolerance",
        "Number of servers that may fail; -1 without a quorum.",
        tolerance,
    );

    let family = out.gauges(
        "kontiki_clock_skew_seconds",
        "Time that the clock of each server is ahead of this one's.",
    );

    for (member, skew) in servers
        .members
        .iter()
        .filter_map(|member| Some((member, member.skew_ms?)))
    {
        family.add(&[("member", &member.id)], skew as f64 / 1e3);
    }
}

pub(super) fn write_backups(backups: BackupReport, out: &mut Scrape) {
    for (word, time, help) in [
        (
            "last_success",
            backups.last.map(|last| last.time),
            "Time of the last backup; 0 without one.",
        ),
        (
            "last_verified",
            backups.last_verified,
            "Time of the last verification of a backup; 0 without one.",
        ),
        (
            "archived_until",
            backups.archived_until,
            "Time up to which changes are archived; 0 without an archive.",
        ),
    ] {
        out.gauge(
            &format!("kontiki_backup_{word}_timestamp_seconds"),
            help,
            time.map_or(0, Timestamp::as_second),
        );
    }
}

pub(super) fn write_certificates(certificates: &[ListedCertificate], out: &mut Scrape) {
    let family = out.gauges(
        "kontiki_certificate_expiry_timestamp_seconds",
        "End of each certificate of this server.",
    );

    for one in certificates {
        let file = one.file.file_name().unwrap_or_default().to_string_lossy();

        let labels: [(&str, &str); 3] = [("file", &file), ("identity", &one.identity), ("use", one.usage)];

        family.add(&labels, one.expires.as_second());
    }
}

#[cfg(test)]
mod tests {
    use super::super::catalog::FindingName;
    use super::*;

    #[test]
    fn the_series_are_bounded_and_no_evaluation_is_not_healthy() {
        let page = |findings: Option<&[HealthFinding]>| {
            let mut out = Scrape::default();
            write_findings(findings, &mut out);
            out.into_string()
        };

        assert!(page(None).contains("kontiki_health{health=\"unknown\"} 1\n"));

        let many: Vec<_> = (0..5000)
            .map(|node| HealthFinding::new(FindingName::NodeNotReady, format!("node/\"{node}"), "", ""))
            .collect();

        let text = page(Some(&many));
        assert_eq!(text.matches("\nkontiki_finding{").count(), SUBJECTS_MAX);

        for line in [
            r#"kontiki_health{health="degraded"} 1"#,
            r#"kontiki_health{health="healthy"} 0"#,
            r#"kontiki_findings{severity="warning"} 5000"#,
            r#"kontiki_finding{name="NodeNotReady",severity="warning",subject="node/\"0"} 1"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}
