//! Finds the certificates of users that expire while a client still uses them.

use std::collections::BTreeMap;

use apiserver::credentials::{self, CertificateRecord};
use jiff::{SignedDuration, Timestamp};
use raft_store::View;
use values::command_line;

use super::catalog::FindingName;
use super::finding::HealthFinding;

/// How long before its end a certificate is named, and how long after its last use.
const WEEK: SignedDuration = SignedDuration::from_hours(7 * 24);
/// A certificate with a shorter life is meant to end soon, so the cluster stays healthy.
const SHORT_LIFE_MAX: SignedDuration = SignedDuration::from_hours(14 * 24);
/// How long a client may go on using a certificate after its successor was issued.
const SWITCH_MAX: SignedDuration = SignedDuration::from_hours(24);

/// One finding for each user at most. Nodes report their certificates themselves.
pub(super) fn expiring(view: &View, now: Timestamp) -> Vec<HealthFinding> {
    let valid = credentials::certificates(view)
        .filter(|record| !record.certificate.user.starts_with("system:node:"))
        .filter(|record| {
            now < record.certificate.expires && !credentials::is_revoked(view, &record.certificate)
        });

    of_valid(valid, now)
}

fn of_valid(valid: impl Iterator<Item = CertificateRecord>, now: Timestamp) -> Vec<HealthFinding> {
    let mut used = BTreeMap::<String, Vec<CertificateRecord>>::new();

    for record in valid {
        if record
            .last_use
            .is_some_and(|last_use| now.duration_since(last_use) < WEEK)
        {
            used.entry(record.certificate.user.clone())
                .or_default()
                .push(record);
        }
    }

    used.values()
        .filter_map(|records| of_user(records, now))
        .collect()
}

fn of_user(used: &[CertificateRecord], now: Timestamp) -> Option<HealthFinding> {
    // A client that has switched to a new certificate leaves the old one unused from about the time of its issue.
    let is_replaced = |old: &CertificateRecord| {
        used.iter().any(|new| {
            new.certificate.expires > old.certificate.expires
                && new.last_use > old.last_use
                && old
                    .last_use
                    .is_some_and(|last_use| last_use.duration_since(new.certificate.from) < SWITCH_MAX)
        })
    };

    let certificate = &used
        .iter()
        .filter(|record| record.certificate.expires.duration_since(now) < WEEK && !is_replaced(record))
        .min_by_key(|record| record.certificate.expires)?
        .certificate;

    let name = if certificate.expires.duration_since(certificate.from) <= SHORT_LIFE_MAX {
        FindingName::ShortKubeconfigExpiring
    } else {
        FindingName::KubeconfigExpiring
    };

    let user = &certificate.user;

    Some(HealthFinding::new(
        name,
        format!("user/{user}"),
        format!(
            "a certificate of {user} is in use, and expires {:.0}",
            certificate.expires
        ),
        format!(
            "give its holder a new kubeconfig, and then end this one: {}",
            command_line!("kontiki kubeconfig revoke {}", certificate.id)
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use access::authn::ClientCertificate;

    #[test]
    fn a_certificate_is_named_while_it_is_used_in_its_last_week() {
        let day = |days: i32| Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24) * days;

        // Each certificate has the days of its start, its last use and its end. Today is day 0.
        for (certificates, expected) in [
            (&[(-20, -1, 10)][..], None),
            (&[(-25, -1, 5)], Some("KubeconfigExpiring")),
            (&[(-25, -8, 5)], None),
            (&[(-1, 0, 1)], Some("ShortKubeconfigExpiring")),
            (&[(-25, -3, 5), (-3, 0, 27)], None),
            (&[(-25, -1, 5), (-10, 0, 20)], Some("KubeconfigExpiring")),
        ] {
            let records = certificates
                .iter()
                .map(|(from, last_use, expires)| CertificateRecord {
                    certificate: ClientCertificate {
                        user: "ann".to_owned(),
                        from: day(*from),
                        expires: day(*expires),
                        ..ClientCertificate::default()
                    },
                    issuance: None,
                    last_use: Some(day(*last_use)),
                });

            let found = of_valid(records, day(0));
            assert_eq!(
                found.first().map(|finding| &*finding.name),
                expected,
                "{certificates:?}"
            );
        }
    }
}
