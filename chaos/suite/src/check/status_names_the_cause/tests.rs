//! Histories of two servers. The disk of the second one is full from second 100 on.

use super::*;
use crate::history::EntryOutcome;

const CAUSE: &str = "DiskFull server/b";

fn entry(began: u64, ended: u64, server: Option<usize>, fact: HistoryFact) -> HistoryEntry {
    HistoryEntry {
        began: began * SECOND,
        ended: ended * SECOND,
        server,
        outcome: EntryOutcome::Ok,
        fact,
    }
}

fn finding(text: &str) -> FindingKey {
    let (name, subject) = text.split_once(' ').unwrap();

    FindingKey {
        name: name.into(),
        subject: subject.into(),
    }
}

/// Both servers give the same status through both interfaces, in the second that ends at `at`.
fn all_say(at: u64, health: &str, findings: &[&str]) -> Vec<HistoryEntry> {
    let fact = |interface| HistoryFact::Reported {
        interface,
        health: health.into(),
        findings: findings.iter().copied().map(finding).collect(),
        text: String::new(),
    };

    let of = |server| INTERFACES.map(|interface| entry(at - 1, at, Some(server), fact(interface)));
    [of(0), of(1)].concat()
}

fn healthy(at: u64) -> Vec<HistoryEntry> {
    all_say(at, "healthy", &[])
}

/// The fault is repaired at this time, and the run ends at second 400.
fn fault(repaired: u64, reports: &[Vec<HistoryEntry>]) -> Vec<HistoryEntry> {
    let causes = [0, 1]
        .map(|server| ExpectedCause {
            server,
            any_of: vec![finding(CAUSE)],
        })
        .into();

    let held = HistoryFact::Held(ExpectedDiagnosis {
        causes,
        wrong: vec![finding("DiskFull server/a")],
    });

    let fault = HistoryFact::Fault {
        name: "full-disk".into(),
        detail: String::new(),
        effect: InjectionOutcome::Installed,
    };

    let frame = [
        (100, repaired, held),
        (99, repaired, fault),
        (0, 400, HistoryFact::Load),
    ];

    frame
        .map(|(began, ended, fact)| entry(began, ended, None, fact))
        .into_iter()
        .chain(reports.concat())
        .collect()
}

/// The texts of the violations, without repetitions.
fn found(history: &[HistoryEntry]) -> String {
    let mut verdict = CheckVerdict {
        promise: "",
        checked: 0,
        violations: Vec::new(),
    };

    check(history, &mut verdict);
    assert!(verdict.checked > 0);

    let texts: BTreeSet<String> = verdict
        .violations
        .into_iter()
        .map(|violation| violation.text)
        .collect();

    texts.into_iter().collect::<Vec<_>>().join("\n")
}

#[test]
fn a_cause_that_is_named_and_withdrawn_in_time_holds() {
    let named = all_say(160, "degraded", &["Other server/a", CAUSE]);

    let history = fault(
        161,
        &[
            healthy(50),
            healthy(110),
            named,
            all_say(200, "degraded", &[CAUSE]),
            healthy(221),
        ],
    );

    assert_eq!(found(&history), "");

    assert_eq!(
        FaultEpisode::all(&history)[0].cells(),
        ["full-disk", "60 s", "60 s"]
    );
}

#[test]
fn a_late_wrong_or_healthy_report_does_not_name_the_cause() {
    let failed = all_say(110, "degraded", &[CAUSE]).into_iter();

    for reports in [
        all_say(161, "degraded", &[CAUSE]),
        all_say(100, "degraded", &[CAUSE]),
        all_say(110, "degraded", &["DiskSlow server/b"]),
        all_say(110, "degraded", &["DiskFull "]),
        all_say(110, "healthy", &[CAUSE]),
        failed
            .map(|entry| HistoryEntry {
                outcome: EntryOutcome::Failed,
                ..entry
            })
            .collect(),
        Vec::new(),
    ] {
        let text = found(&fault(170, &[reports.clone(), healthy(180)]));

        assert_eq!(
            text.matches("does not name the cause: DiskFull server/b").count(),
            4,
            "{reports:?}"
        );
    }

    let after_the_repair = fault(110, &[all_say(120, "degraded", &[CAUSE]), healthy(130)]);
    assert!(found(&after_the_repair).contains("does not name"));
}

#[test]
fn each_server_has_to_name_the_cause_through_each_interface() {
    let observers = ["(0, Command)", "(0, Page)", "(1, Command)", "(1, Page)"];

    for (index, observer) in observers.into_iter().enumerate() {
        let mut reports = all_say(110, "degraded", &[CAUSE]);
        reports[index] = healthy(110).remove(index);
        let history = fault(170, &[reports, healthy(180)]);

        assert_eq!(
            found(&history),
            format!("server {observer} does not name the cause: {CAUSE}")
        );

        assert_eq!(
            FaultEpisode::all(&history)[0].cells(),
            ["full-disk", "NOT IN TIME", "10 s"]
        );
    }
}

#[test]
fn the_blame_of_another_host_is_found() {
    let history = fault(
        120,
        &[
            all_say(110, "degraded", &[CAUSE, "DiskFull server/a"]),
            healthy(130),
        ],
    );

    assert_eq!(
        found(&history),
        "the status blames a host that does not have the fault"
    );
}

#[test]
fn a_finding_that_outlasts_the_repair_is_found() {
    let named = all_say(110, "degraded", &[CAUSE]);

    for late in [
        all_say(170, "healthy", &["DiskFilling server/b"]),
        all_say(170, "unknown", &[]),
        healthy(119),
    ] {
        let text = found(&fault(120, &[named.clone(), late, healthy(181)]));

        assert_eq!(
            text.matches("is not healthy after the repair").count(),
            4,
            "{text}"
        );
    }

    let mut interrupted = fault(120, &[named, all_say(170, "degraded", &[CAUSE])]);
    interrupted.retain(|entry| entry.fact != HistoryFact::Load);
    assert_eq!(found(&interrupted), "");
}

#[test]
fn a_cluster_without_a_fault_has_no_finding() {
    const TEXT: &str = "a cluster without a fault is not simply healthy";
    assert_eq!(found(&healthy(10)), "");
    assert_eq!(found(&all_say(10, "healthy", &["NoBackup "])), TEXT);
    assert_eq!(found(&all_say(10, "unknown", &[])), TEXT);

    assert_eq!(
        found(&[HistoryEntry {
            outcome: EntryOutcome::Failed,
            ..healthy(10).remove(0)
        }]),
        TEXT
    );

    for at in [98, 182] {
        let reports = [
            all_say(110, "degraded", &[CAUSE]),
            healthy(130),
            all_say(at, "degraded", &[CAUSE]),
        ];

        assert_eq!(found(&fault(120, &reports)), TEXT);
    }
}
