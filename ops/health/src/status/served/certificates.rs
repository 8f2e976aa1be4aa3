//! Finds the certificates of Ingresses and Gateways that have expired, will expire soon, or cannot be used. It reads each version
//! of their Secrets once, and keeps nothing of it but its dates and hosts.

use std::collections::HashMap;
use std::sync::Arc;

use controller_runtime::{ObjectKey, ObjectMetadata};
use ingress::CertificateValidity;
use jiff::{SignedDuration, Timestamp};
use netproxy::views::UntypedObject;
use raft_store::Entry;
use values::command_line;

use super::budget::ObjectReader;
use super::memory::VersionId;
use super::outcome::{FindingObject, GRACE, SHORT_GRACE, quoted, word};
use super::sources::{CheckError, CheckSources, has_lasted};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

const SECRETS: &str = "secrets";
/// What the check of a key counts in the budget of a namespace. It takes up to some milliseconds.
const KEY_CHECK_BYTES: usize = 64 << 10;
const WARNED_BEFORE: SignedDuration = SignedDuration::from_hours(14 * 24);
/// How long an order may take without a sign of failure.
const ORDER_GRACE: SignedDuration = SignedDuration::from_mins(2);
const MISSING: &str = "it does not exist";
const OF_ACME: [&str; 3] = ["CertificateFailed", "CertificateRefused", "CertificateDelayed"];

/// A reference to a Secret with a certificate.
pub(super) struct CertificateUse<'a> {
    pub(super) about: FindingObject<'a>,
    pub(super) secret: ObjectKey,
    pub(super) hosts: Vec<&'a str>,
    /// When the referring object was last changed.
    pub(super) changed: Option<Timestamp>,
    pub(super) renewer: RenewedBy,
    /// Whether Kontiki serves the object. Another controller may accept other keys, and do without the Secret.
    pub(super) is_served: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RenewedBy {
    Person,
    Acme,
    CertManager,
}

/// What a Secret contains.
#[derive(Default)]
struct TlsSecretContent {
    /// Its hosts are sorted.
    validity: Option<CertificateValidity>,
    /// Why Kontiki's proxy cannot use it.
    problem: Option<String>,
    is_of_cert_manager: bool,
}

impl RenewedBy {
    /// From the annotations of a Secret, or of an object that uses it.
    pub(super) fn of(metadata: &ObjectMetadata) -> Self {
        let is_marked = metadata
            .annotations
            .keys()
            .any(|name| name.starts_with("cert-manager.io/"));

        if is_marked {
            Self::CertManager
        } else {
            Self::Person
        }
    }
}

/// All uses are those of one kind. The namespace of the user pays for a Secret, which may be in another one.
pub(super) async fn check(
    sources: &CheckSources,
    uses: &[CertificateUse<'_>],
) -> Result<Vec<HealthFinding>, CheckError> {
    let Some(first) = uses.first() else {
        return Ok(Vec::new());
    };

    let view = sources.view().await?;
    let objects = sources.objects.with_own_budget();
    let purpose = format!("certificates of {}", first.about.kind);
    let mut known: HashMap<VersionId, Arc<TlsSecretContent>> = sources.memory.take(&purpose);
    let shows_secrets = sources.may_list(SECRETS);
    let mut in_use = HashMap::new();
    let mut findings = Vec::new();

    let missing = Arc::new(TlsSecretContent {
        problem: Some(MISSING.to_owned()),
        ..TlsSecretContent::default()
    });

    for used in uses {
        let payer = &used.about.metadata.namespace;

        // The author of a Gateway could otherwise learn which Secrets another namespace has. Its conditions tell what it needs.
        if sources
            .namespace()
            .is_some_and(|own| own != used.secret.namespace)
        {
            continue;
        }

        if !objects.spend_on(SECRETS, payer, 0) {
            continue;
        }

        let mut content = missing.clone();

        if let Some(entry) = view.find(SECRETS, &used.secret.namespace, &used.secret.name) {
            let id = sources.memory.id(entry);

            let found = match known.get(&id) {
                Some(content) => Some(content.clone()),
                None => read(&objects, payer, entry).await?,
            };

            let Some(found) = found else { continue };
            content = found;
            known.insert(id, content.clone());
            in_use.insert(id, content.clone());
        }

        if let Some(mut finding) = judge(used, &content, sources.now()) {
            if !shows_secrets {
                conceal(&mut finding, used.about);
            }

            findings.push(finding);
        }

        findings.extend(of_acme(sources, used, &content).await);
    }

    sources.memory.put(purpose, in_use);
    Ok(findings)
}

/// Leaves only the name of the finding, which every client of the site can see as well.
fn conceal(finding: &mut HealthFinding, about: FindingObject<'_>) {
    finding.what = format!("{} {} needs a new certificate", about.kind, about.metadata.key());
    finding.fix = "ask a user who may read the Secrets of the namespace to run this command".to_owned();
}

/// `None` if the Secret is left out.
async fn read(
    objects: &ObjectReader,
    payer: &str,
    entry: &Entry,
) -> Result<Option<Arc<TlsSecretContent>>, CheckError> {
    if !objects.spend_on(SECRETS, payer, KEY_CHECK_BYTES) {
        return Ok(None);
    }

    let Some(secret) = objects.read::<UntypedObject>(payer, &entry.object) else {
        return Ok(None);
    };

    let reading = tasks::spawn_blocking(move || {
        let mut validity = ingress::validity(&secret);

        if let Some(validity) = &mut validity {
            validity.hosts.sort();
        }

        Some(Arc::new(TlsSecretContent {
            validity,
            problem: ingress::check_pair(&secret).err(),
            is_of_cert_manager: RenewedBy::of(&secret.metadata) == RenewedBy::CertManager,
        }))
    });

    reading.await.map_err(|_| CheckError::Panicked)
}

fn judge(used: &CertificateUse<'_>, content: &TlsSecretContent, now: Timestamp) -> Option<HealthFinding> {
    let CertificateUse { about, renewer, .. } = *used;
    let secret = quoted(&used.secret.to_string());

    let renewer = if content.is_of_cert_manager {
        RenewedBy::CertManager
    } else {
        renewer
    };

    let namespace = word(&used.secret.namespace);
    let name = word(&used.secret.name);

    let fix = match renewer {
        RenewedBy::Person if content.problem.as_deref() == Some(MISSING) => command_line!(
            "kubectl -n {} create secret tls {} --cert FILE --key FILE",
            namespace,
            name
        )
        .into(),
        RenewedBy::Person => format!(
            "put a valid tls.crt and tls.key into the Secret: {}",
            command_line!("kubectl -n {} edit secret {}", namespace, name)
        ),
        RenewedBy::Acme => about.describe(),
        RenewedBy::CertManager => command_line!("kubectl -n {} describe certificates", namespace).into(),
    };

    if let Some(why) = content.problem.as_ref().filter(|_| used.is_served) {
        let grace = if renewer == RenewedBy::Person {
            SHORT_GRACE
        } else {
            ORDER_GRACE
        };

        let is_due = renewer != RenewedBy::Acme && has_lasted(used.changed, grace, now);

        let state = format!(
            "cannot use the certificate in the Secret {secret}: {}",
            quoted(why)
        );

        return is_due.then(|| about.finding(FindingName::ServedCertificateUnusable, state, fix));
    }

    let CertificateValidity { from, until, .. } = *content.validity.as_ref()?;

    // Programs renew a certificate after two thirds of its lifetime, which may be shorter than the time of the warning.
    let warned = match renewer {
        RenewedBy::Person => WARNED_BEFORE,
        _ => WARNED_BEFORE.min(until.duration_since(from) / 4),
    };

    let (name, state) = match () {
        () if until <= now => (
            FindingName::ServedCertificateExpired,
            format!("expired {until:.0}"),
        ),
        () if from.duration_since(now) > GRACE => (
            FindingName::ServedCertificateExpired,
            format!("is not valid before {from:.0}"),
        ),
        () if until.duration_since(now) < warned => (
            FindingName::ServedCertificateExpiring,
            format!("expires {until:.0}"),
        ),
        () => return None,
    };

    Some(about.finding(
        name,
        format!("has a certificate in the Secret {secret} that {state}"),
        fix,
    ))
}

async fn of_acme(
    sources: &CheckSources,
    used: &CertificateUse<'_>,
    content: &TlsSecretContent,
) -> Option<HealthFinding> {
    let due = order_due(used, content, sources.now())?;
    let warning = sources.warning(&used.about.metadata.uid, &OF_ACME).await;
    let grace = if warning.is_some() { GRACE } else { ORDER_GRACE };

    let why = warning.map_or("the order has not ended".to_owned(), |warning| {
        quoted(&warning.message)
    });

    has_lasted(due, grace, sources.now()).then(|| {
        used.about.finding(
            FindingName::AcmeFailing,
            format!("gets no certificate by ACME: {why}"),
            used.about.describe(),
        )
    })
}

/// `None` unless the Secret needs a certificate by ACME; then since when it does, if that is known.
fn order_due(
    used: &CertificateUse<'_>,
    content: &TlsSecretContent,
    now: Timestamp,
) -> Option<Option<Timestamp>> {
    if used.renewer != RenewedBy::Acme {
        return None;
    }

    let covers = |validity: &&CertificateValidity| {
        used.hosts.iter().all(|host| {
            validity
                .hosts
                .binary_search_by(|own| own.as_str().cmp(host))
                .is_ok()
        })
    };

    let Some(CertificateValidity { from, until, .. }) = content
        .validity
        .as_ref()
        .filter(|_| content.problem.is_none())
        .filter(covers)
    else {
        return Some(used.changed);
    };

    let renewal = until.checked_sub(until.duration_since(*from) / 3).ok()?;
    (renewal <= now).then_some(used.changed.max(Some(renewal)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_secret_is_created_and_a_wrong_one_is_edited() {
        let metadata = ObjectMetadata::default();
        let about = FindingObject::new("ingress", &metadata);
        let secret = ObjectKey::new("shop", "web");

        let used = CertificateUse {
            about,
            secret,
            hosts: Vec::new(),
            changed: None,
            renewer: RenewedBy::Person,
            is_served: true,
        };

        for (problem, command) in [
            (MISSING, "-n shop create secret tls web "),
            ("no key", "-n shop edit secret web"),
        ] {
            let content = TlsSecretContent {
                problem: Some(problem.to_owned()),
                ..TlsSecretContent::default()
            };

            let found = judge(&used, &content, Timestamp::UNIX_EPOCH).expect("a finding");
            assert!(found.fix.contains(command), "{found:?}");
        }
    }

    #[test]
    fn a_certificate_is_named_before_it_expires_unless_its_renewal_is_not_due() {
        use RenewedBy::{Acme, CertManager, Person};
        let metadata = ObjectMetadata::default();
        let now = Timestamp::constant(1 << 30, 0);
        let day = |days: i64| now + SignedDuration::from_hours(24 * days);

        // The first and the last day of the certificate, the finding, and whether ACME should have renewed it.
        for (renewer, from, until, expected, is_due) in [
            (Person, -300, 15, None, false),
            (Person, 0, 1, Some(FindingName::ServedCertificateExpiring), false),
            (Person, -9, -1, Some(FindingName::ServedCertificateExpired), false),
            (Person, 1, 90, Some(FindingName::ServedCertificateExpired), false),
            (CertManager, -1, 1, None, false),
            (Acme, -3, 3, None, false),
            (Acme, -70, 20, None, true),
            (Acme, -80, 10, Some(FindingName::ServedCertificateExpiring), true),
        ] {
            let about = FindingObject::new("ingress", &metadata);

            let used = CertificateUse {
                about,
                secret: ObjectKey::default(),
                hosts: vec!["a"],
                changed: None,
                renewer,
                is_served: true,
            };

            let validity = Some(CertificateValidity {
                from: day(from),
                until: day(until),
                hosts: vec!["a".to_owned()],
            });

            let content = TlsSecretContent {
                validity,
                ..TlsSecretContent::default()
            };

            let found = judge(&used, &content, now).and_then(|finding| FindingName::of(&finding.name));

            assert_eq!(
                (found, order_due(&used, &content, now).is_some()),
                (expected, is_due),
                "{from} {until}"
            );
        }
    }
}
