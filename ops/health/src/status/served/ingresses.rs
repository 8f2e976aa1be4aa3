//! Finds the Ingresses that are not served, or not as their authors have asked.

use std::collections::{BTreeMap, BTreeSet};

use controller_runtime::{ObjectKey, ResourceType};
use ingress::{ConfigState, NOT_SERVED_SINCE};
use jiff::Timestamp;
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{SERVICES, UntypedObject, items, text};
use raft_store::{Key, View};

use super::certificates::{self, CertificateUse, RenewedBy};
use super::changes::breaking_change;
use super::outcome::{CheckOutput, FindingObject, GRACE, SHORT_GRACE, listing, named, quoted};
use super::past::{self, BudgetedHistory};
use super::sources::{CheckError, CheckSources, dated, has_lasted};
use crate::status::catalog::FindingName;
use crate::status::finding::{HealthFinding, PrecedingChange, namespace};

const INGRESSES: ResourceType = ResourceType::namespaced("networking.k8s.io", "v1", "ingresses", "Ingress");

const CLASSES: ResourceType =
    ResourceType::cluster("networking.k8s.io", "v1", "ingressclasses", "IngressClass");

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let mut ingresses = sources.list(&INGRESSES, "", "", dated).await?;
    ingresses.retain(|(ingress, _)| !ingress.metadata.deleting());

    if ingresses.is_empty() {
        return Ok(CheckOutput::default());
    }

    let classes = sources.list(&CLASSES, "", "", Some::<UntypedObject>).await?;
    let services = sources.services().await?;
    let view = sources.view().await?;

    let compiled: Vec<_> = ingresses
        .iter()
        .map(|(ingress, _)| ingress.metadata.key())
        .filter_map(|key| Some((config_state(view, "Ingress", &key)?, key)))
        .collect();

    let served: BTreeSet<_> = compiled.iter().map(|(_, key)| key.clone()).collect();
    let has_proxy = view.find("services", INGRESS_NAMESPACE, "ingress").is_some();
    let mut findings = of_protection(&compiled);
    let mut uses = Vec::new();

    for (ingress, changed) in &ingresses {
        let is_served = served.contains(&ingress.metadata.key());

        // Without Kontiki's proxy, an address is that of another controller.
        if has_proxy || !has_address(ingress) {
            findings.extend(unserved(sources, (ingress, *changed), &classes, is_served).await);
        }

        let knows_services = !sources.is_partial(&SERVICES, &ingress.metadata.namespace);

        if is_served && knows_services && has_lasted(*changed, GRACE, sources.now()) {
            findings.extend(of_backends(ingress, services));
        }

        uses.extend(secrets((ingress, *changed), is_served));
    }

    findings.extend(certificates::check(sources, &uses).await?);

    let has_broken = |finding: &HealthFinding| {
        finding.is(FindingName::IngressNoLongerServed) || finding.is(FindingName::ServedCertificateUnusable)
    };

    let (broken, mut findings): (Vec<_>, Vec<_>) = findings.into_iter().partition(has_broken);
    let searched = past::read_each(
        sources,
        broken,
        |finding| namespace(&finding.subject).unwrap_or_default(),
        culprit,
    );

    for (mut finding, change) in searched.await? {
        finding.changes.extend(change);
        findings.push(finding);
    }

    Ok(CheckOutput::of(findings))
}

/// The change of its class, or the deletion of its Secret, that is behind a finding about an Ingress.
fn culprit(history: &mut BudgetedHistory, finding: &HealthFinding) -> Option<PrecedingChange> {
    let (namespace, name) = finding.subject.strip_prefix("ingress/")?.split_once('/')?;
    let key = Key::new("ingresses.networking.k8s.io", namespace, name);
    let present = history.present(&key).ok()?;

    if finding.is(FindingName::IngressNoLongerServed) {
        let view = history.now().clone();

        return breaking_change(history, &key, &mut |version| {
            let class = &version["spec"]["ingressClassName"];

            // The annotation comes only a moment after a wrong class.
            let exists = class
                .as_str()
                .is_none_or(|name| view.find("ingressclasses.networking.k8s.io", "", name).is_some());

            exists
                && *class != present["spec"]["ingressClassName"]
                && version["metadata"]["annotations"][NOT_SERVED_SINCE].is_null()
        });
    }

    items(&present["spec"]["tls"]).iter().find_map(|tls| {
        let secret = Key::new("secrets", namespace, tls["secretName"].as_str()?);
        breaking_change(history, &secret, &mut |_| true)
    })
}

/// `None` if Kontiki has no rules for the object.
pub(super) fn config_state(view: &View, kind: &str, object: &ObjectKey) -> Option<ConfigState> {
    let secret = ConfigState::secret(kind, object)?;
    let stored = view.find("secrets", &secret.namespace, &secret.name)?;
    let labels = stored.object.labels.iter();
    Some(ConfigState::of_labels(
        labels.map(|(name, value)| (&**name, &**value)),
    ))
}

/// `is_served` says whether Kontiki has rules for the Ingress.
async fn unserved(
    sources: &CheckSources,
    (ingress, changed): (&UntypedObject, Option<Timestamp>),
    classes: &[UntypedObject],
    is_served: bool,
) -> Option<HealthFinding> {
    let about = FindingObject::new("ingress", &ingress.metadata);
    let now = sources.now();
    let foreign = ingress::foreign_because(ingress, classes.iter());

    if has_address(ingress) && (is_served || foreign.is_some()) {
        return None;
    }

    let stopped = ingress
        .metadata
        .annotations
        .get(NOT_SERVED_SINCE)
        .filter(|_| !is_served);

    let (since, grace) = stopped.map_or((changed, GRACE), |since| (since.parse().ok(), SHORT_GRACE));

    if !has_lasted(since, grace, now) {
        return None;
    }

    let reasons = ["SyncFailed", "UnsupportedAnnotation", "AddressNotAssigned"];

    let warning = sources
        .warning(&ingress.metadata.uid, &reasons)
        .await
        .map(|warning| warning.message.clone());

    let is_enabled = classes.iter().any(|class| class.metadata.name == "kontiki");

    let fix = match (&foreign, is_enabled) {
        (Some(_), true) if lacks_class_of_k3s(ingress, classes) => {
            "add the classes of k3s: kontiki config set k3s-classes=true".to_owned()
        }
        (Some(_), true) => format!(
            "install the controller of its class, or set spec.ingressClassName to kontiki: {}",
            about.kubectl("edit")
        ),
        (_, false) => {
            "install an ingress controller, or restart the servers without --disable ingress".to_owned()
        }
        (None, true) => about.describe(),
    };

    let why = foreign.or(warning).unwrap_or_else(|| match is_served {
        true => "no load balancer has given the proxy an address".to_owned(),
        false => "no controller has taken it".to_owned(),
    });

    Some(match stopped {
        Some(_) => about.finding(
            FindingName::IngressNoLongerServed,
            format!("is no longer served: {}", quoted(&why)),
            fix,
        ),
        None => about.finding(
            FindingName::IngressNotServed,
            format!("is not served: {}", quoted(&why)),
            fix,
        ),
    })
}

/// Whether an Ingress names the class `traefik`, and no such class exists.
fn lacks_class_of_k3s(ingress: &UntypedObject, classes: &[UntypedObject]) -> bool {
    const NAME: &str = "traefik";

    let annotated = ingress.metadata.annotations.get("kubernetes.io/ingress.class");
    let named = ingress.spec["ingressClassName"].as_str();

    named.or(annotated.map(String::as_str)) == Some(NAME)
        && classes.iter().all(|class| class.metadata.name != NAME)
}

fn has_address(ingress: &UntypedObject) -> bool {
    !items(&ingress.status["loadBalancer"]["ingress"]).is_empty()
}

fn of_backends(
    UntypedObject { metadata, spec, .. }: &UntypedObject,
    services: &BTreeMap<ObjectKey, UntypedObject>,
) -> Option<HealthFinding> {
    let paths = items(&spec["rules"])
        .iter()
        .flat_map(|rule| items(&rule["http"]["paths"]));

    let backends = paths
        .map(|path| &path["backend"])
        .chain([&spec["defaultBackend"]]);

    let names: BTreeSet<_> = backends
        .filter_map(|backend| backend["service"]["name"].as_str())
        .collect();

    let missing = names
        .into_iter()
        .filter(|name| !services.contains_key(&ObjectKey::new(&metadata.namespace, *name)));

    let state = format!(
        "names Services that do not exist: {}",
        quoted(&named(missing.map(str::to_owned))?)
    );

    let about = FindingObject::new("ingress", metadata);
    Some(about.finding(FindingName::IngressBackendMissing, state, about.describe()))
}

fn secrets(
    (ingress, changed): (&UntypedObject, Option<Timestamp>),
    is_served: bool,
) -> Vec<CertificateUse<'_>> {
    let metadata = &ingress.metadata;

    let is_acme = is_served
        && metadata
            .annotations
            .get("kontiki.local/acme")
            .is_some_and(|value| value != "false");

    let renewer = if is_acme {
        RenewedBy::Acme
    } else {
        RenewedBy::of(metadata)
    };

    let entries = items(&ingress.spec["tls"])
        .iter()
        .filter(|tls| !text(&tls["secretName"]).is_empty());

    let uses = entries.map(|tls| CertificateUse {
        about: FindingObject::new("ingress", metadata),
        secret: ObjectKey::new(&metadata.namespace, text(&tls["secretName"])),
        hosts: items(&tls["hosts"]).iter().map(text).collect(),
        changed,
        renewer,
        is_served,
    });

    uses.collect()
}

fn of_protection(compiled: &[(ConfigState, ObjectKey)]) -> Vec<HealthFinding> {
    let items = |wanted: ConfigState| {
        let meant = compiled.iter().filter(move |(state, _)| *state == wanted);
        meant.map(|(_, key)| (format!("ingress/{key}"), key.to_string()))
    };

    let fix = "see their events: kubectl describe ingress -A";

    let closed = listing(
        FindingName::IngressClosed,
        "Ingresses answer 503, because they cannot be served as they ask",
        items(ConfigState::Closed),
        fix,
    );

    let refused = listing(
        FindingName::IngressHostRefused,
        "Ingresses are not served at a host that belongs to another namespace",
        items(ConfigState::Refused),
        fix,
    );

    closed.into_iter().chain(refused).collect()
}
