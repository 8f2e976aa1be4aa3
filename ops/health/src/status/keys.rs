//! Checks the certificates and keys of this server, and whether a rotation waits for its next step.
//!
//! A running server has its keys in memory, so a damaged file or a failing KMS provider would otherwise show only at the
//! next start. The checks therefore read the files again, and report the problem while the server still works.

use std::path::Path;

use access::pki::{RotationPhase, SigningLineages};
use access::seal::Keyring;
use command::failure::FailureCode;
use jiff::{SignedDuration, Timestamp};
use raft_store::View;

use super::advice::{RENEW, RESTART, ServerSelector};
use super::catalog::FindingName;
use super::finding::HealthFinding;
use kontiki_cluster::certificates::ListedCertificate;
use kontiki_cluster::data_dir::required::RequiredFiles;
use kontiki_cluster::keys::file::{self, KeyFile};
use kontiki_cluster::keys::rotation;
use kontiki_cluster::keys::signing::RotationSubject;
use kontiki_cluster::witness;
use values::command_line;

/// A server looks every ten seconds whether a certificate is due.
const RENEWAL_DELAY_MAX: SignedDuration = SignedDuration::from_mins(5);
/// The rotation of a CA needs each kubeconfig and each worker node, so this is the last moment to begin it.
const AUTHORITY_LEFT_MIN: SignedDuration = SignedDuration::from_hours(30 * 24);
const DEFAULT_DATA_DIR: &str = "/var/lib/kontiki";

/// The findings about the certificates of the server with this directory.
pub(super) fn of_certificates(
    server: &ServerSelector,
    dir: &Path,
    all: &[ListedCertificate],
    now: Timestamp,
) -> Vec<HealthFinding> {
    let data_dir = dir
        .parent()
        .filter(|parent| *parent != Path::new(DEFAULT_DATA_DIR));

    let flag = data_dir
        .map(|dir| command_line!(" --data-dir {}", dir))
        .unwrap_or_default();

    // The command looks only in these folders of a data directory, which `kontiki dev` does not have.
    let renewal = if dir.ends_with("server") || dir.ends_with(witness::FOLDER) {
        format!("renew it {}", server.run(format_args!("{RENEW}{flag}")))
    } else {
        "read the cause in the output of `kontiki dev`, which keeps trying".to_owned()
    };

    let finding = |certificate: &ListedCertificate| {
        let ListedCertificate {
            identity,
            expires,
            next_renewal,
            ..
        } = certificate;

        let tense = if *expires <= now { "has expired" } else { "expires" };

        let (what, fix) = match next_renewal {
            Some(_) => (
                format!("the certificate of {identity} on {server} is not renewed, and {tense} {expires:.0}"),
                renewal.clone(),
            ),
            None => (
                format!("the CA {identity} {tense} {expires:.0}"),
                RotationSubject::Authority.command().to_owned(),
            ),
        };

        let name = match next_renewal {
            _ if *expires <= now => FindingName::CertificateExpired,
            Some(due) if now.duration_since(*due) > RENEWAL_DELAY_MAX => FindingName::CertificateExpiring,
            None if expires.duration_since(now) < AUTHORITY_LEFT_MIN => FindingName::CertificateExpiring,
            None if certificate.state != "ok" => {
                return Some(HealthFinding::new(FindingName::AuthorityExpiring, "", what, fix));
            }
            _ => return None,
        };

        Some(server.finding(name, what, fix))
    };

    all.iter().filter_map(finding).collect()
}

/// The findings about the files without which a member would not start again. It blocks.
pub(super) fn of_files(server: &ServerSelector, dir: &Path) -> Vec<HealthFinding> {
    let mut found = Vec::new();

    for needed in [
        RequiredFiles::Authority,
        RequiredFiles::PeerAuthority,
        RequiredFiles::TokenKey,
        RequiredFiles::EncryptionKey,
        RequiredFiles::JoinToken,
    ] {
        match needed.flaw(dir) {
            // The first start generates this key while the server already answers.
            Ok(Some(_))
                if needed == RequiredFiles::TokenKey
                    && dir.join(kontiki_cluster::inventory::FOUNDING).exists() => {}
            Ok(Some(flaw)) => {
                let what = format!("{server} would not start again: {}", flaw.failure(dir).summary());
                let fix = "copy the file from another server, or from the exported keys; see docs/operate/outages.md";
                found.push(server.finding(FindingName::DataFileDamaged, what, fix));
            }
            Ok(None) => {}
            Err(failure) => found.push(server.unchecked("the keys", failure.summary())),
        }
    }

    match SigningLineages::read(&dir.join("pki")) {
        Ok(succession) => found.extend(succession.iter().flat_map(|succession| {
            [
                (RotationSubject::Authority, "ca", &succession.cluster),
                (RotationSubject::TokenKey, "token-key", &succession.tokens),
            ]
            .into_iter()
            .filter_map(|(subject, word, lineage)| of_rotation(subject, word, lineage.phase()))
        })),
        Err(error) => found.push(server.unchecked("the rotation of keys", error)),
    }

    found
}

fn of_rotation(subject: RotationSubject, word: &str, phase: RotationPhase) -> Option<HealthFinding> {
    let noun = subject.noun();
    let command = subject.command();

    let (state, fix) = match phase {
        RotationPhase::Single => return None,
        RotationPhase::Trusted => (format!("the new {noun} does not sign yet"), command.to_owned()),
        RotationPhase::Switched => (
            format!("the old {noun} is still trusted"),
            format!("{command} --finish"),
        ),
    };

    let what = format!("a rotation is unfinished: {state}");

    Some(HealthFinding::new(
        FindingName::RotationUnfinished,
        format!("rotation/{word}"),
        what,
        fix,
    ))
}

/// Whether the next start would get the keys of the stored objects. It asks the KMS provider, if there is one, and blocks.
pub(super) fn of_key_file(
    server: &ServerSelector,
    dir: &Path,
    view: &View,
    used: &Keyring,
) -> Option<HealthFinding> {
    match KeyFile::read(dir) {
        Ok(stored) => {
            let lost = view
                .sealings()
                .find(|(id, count)| *count > 0 && used.contains(id) && !stored.keyring.contains(id));

            let what = format!(
                "{server} would not start again: {} lacks the key {}",
                dir.join(file::NAME).display(),
                lost?.0
            );

            Some(server.finding(
                FindingName::DataFileDamaged,
                what,
                "copy the file from another server, or from the exported keys",
            ))
        }
        Err(failure) if failure.code() == FailureCode::Unavailable as u8 => {
            let what = format!("{server} would not start again: {}", failure.summary());

            let fix = format!(
                "start the provider on the host of {}, with access to the key that it has used so far",
                server.0
            );

            Some(server.finding(FindingName::KmsFailing, what, fix))
        }
        Err(failure) => {
            let what = format!("{server} would not start again: {}", failure.summary());

            Some(server.finding(
                FindingName::DataFileDamaged,
                what,
                "copy the file from another server, or from the exported keys",
            ))
        }
    }
}

/// The findings about the keys with which the stored objects are encrypted.
pub(super) fn of_keyring(server: &ServerSelector, view: &View, keyring: &Keyring) -> Vec<HealthFinding> {
    let current = keyring.current();
    let mut found = Vec::new();
    let mut outdated = 0;

    for (id, count) in view
        .sealings()
        .filter(|(id, count)| *count > 0 && ***id != *current)
    {
        if keyring.contains(id) {
            outdated += count;
            continue;
        }

        let what = format!("{server} lacks the key {id}, with which {count} objects are encrypted");

        let fix = format!(
            "delete these objects and create them again; or copy {} from another server or the exported keys, and run {}",
            file::NAME,
            server.run(RESTART)
        );

        found.push(server.finding(FindingName::EncryptionKeyMissing, what, fix));
    }

    let unfinished = |what: &str, fix| {
        HealthFinding::new(
            FindingName::RotationUnfinished,
            "rotation/encryption-key",
            what,
            fix,
        )
    };

    if rotation::is_offered(view) {
        found.push(unfinished(
            "a rotation is unfinished: the new encryption key is not used yet",
            "kontiki secrets rotate-key",
        ));
    } else if outdated > 0 {
        found.push(unfinished(
            "a rotation is unfinished: objects are encrypted with an old key",
            "kontiki secrets reencrypt",
        ));
    }

    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_named_once_its_renewal_is_late() {
        let now = Timestamp::UNIX_EPOCH;
        let day = SignedDuration::from_hours(24);

        // The days until the end and until the renewal. A CA has no renewal.
        for (end, renewal, state, expected) in [
            (300, Some(200), "ok", None),
            (90, Some(0), "due", None),
            (
                89,
                Some(-1),
                "due",
                Some((
                    "CertificateExpiring",
                    "renew it on a: sudo kontiki cert rotate --data-dir '/my data'",
                )),
            ),
            (
                0,
                Some(-90),
                "expired",
                Some((
                    "CertificateExpired",
                    "renew it on a: sudo kontiki cert rotate --data-dir '/my data'",
                )),
            ),
            (400, None, "ok", None),
            (
                300,
                None,
                "expiring",
                Some(("AuthorityExpiring", "kontiki cert rotate-ca")),
            ),
            (
                29,
                None,
                "expiring",
                Some(("CertificateExpiring", "kontiki cert rotate-ca")),
            ),
        ] {
            let certificate = ListedCertificate {
                identity: "x".into(),
                usage: "server",
                expires: now + day * end,
                next_renewal: renewal.map(|days| now + day * days),
                state,
                file: "x.crt".into(),
            };

            let all = [certificate];

            for dir in ["/my data/server", "/my data/witness"] {
                let found = of_certificates(&ServerSelector::named("a".into()), Path::new(dir), &all, now);

                assert_eq!(
                    found.first().map(|one| (&*one.name, &*one.fix)),
                    expected,
                    "{dir}: {end}"
                );
            }

            let of_dev = of_certificates(
                &ServerSelector::named("a".into()),
                Path::new("/dev-data"),
                &all,
                now,
            );

            assert!(of_dev.iter().all(|one| !one.fix.contains("--data-dir")), "{end}");
        }
    }
}
