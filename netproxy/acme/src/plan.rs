//! Decides whether a Secret needs a certificate, and for which hosts.

use std::collections::BTreeSet;
use std::sync::Arc;

use controller_runtime::{Cache, ObjectKey};
use jiff::Timestamp;
use netproxy::views::UntypedObject;

use crate::certificate::LeafCertificate;
use crate::inputs::{ANNOTATION, HeldHosts, Ingress};

/// Hosts in one certificate, as at Let's Encrypt.
const HOSTS_MAX: usize = 100;

/// What the plan for one Secret depends on.
pub struct SecretView<'a> {
    pub key: &'a ObjectKey,
    pub secret: Option<&'a UntypedObject>,
    /// The Ingresses that name it.
    pub ingresses: &'a [Arc<Ingress>],
    pub held: &'a Cache<HeldHosts>,
    pub directory: &'a str,
}

#[derive(Debug, Default)]
pub struct CertificatePlan {
    /// The hosts of the certificate to order now; none if there is nothing to order.
    pub order: BTreeSet<String>,
    /// When the stored certificate is due.
    pub renewal: Option<Timestamp>,
    /// Why the Ingresses do not get all that they ask for.
    pub refusal: Option<String>,
}

pub fn plan(view: &SecretView<'_>, now: Timestamp) -> CertificatePlan {
    let refused = |why: &str| CertificatePlan {
        refusal: Some(why.to_owned()),
        ..CertificatePlan::default()
    };

    if view.ingresses.iter().any(|ingress| ingress.uses_cert_manager) {
        return refused("an Ingress also asks cert-manager for it; remove one of the two annotations");
    }

    let stored = view.secret.and_then(LeafCertificate::stored_in);

    if view.secret.is_some() && stored.is_none() {
        return refused(
            "it exists, and Kontiki has not stored its content; delete it, or use another secretName",
        );
    }

    let (mut hosts, mut refusal) = hosts(view);
    let renewal = stored.as_ref().map(|(certificate, _)| certificate.renewal);

    let is_current = stored.as_ref().is_some_and(|(certificate, directory)| {
        *directory == view.directory && hosts.is_subset(&certificate.hosts)
    });

    if hosts.len() > HOSTS_MAX {
        refusal = Some(format!(
            "it has more than {HOSTS_MAX} hosts; divide them between several Secrets"
        ));
    }

    // A refused host may be one that is not compiled yet, so an order without it would be wasted. But it must not let the
    // certificate of the other hosts expire.
    if refusal.is_some() {
        hosts.retain(|host| {
            stored
                .as_ref()
                .is_some_and(|(certificate, _)| certificate.hosts.contains(host))
        });
    }

    if renewal.is_none_or(|renewal| now < renewal) && (is_current || refusal.is_some()) {
        hosts.clear();
    }

    CertificatePlan {
        order: hosts,
        renewal,
        refusal,
    }
}

/// The hosts that the certificate may have, and the first reason why another one is left out.
pub fn hosts(view: &SecretView<'_>) -> (BTreeSet<String>, Option<String>) {
    let mut hosts = BTreeSet::new();
    let mut refusal = None;

    for ingress in view.ingresses {
        match requested(view, ingress) {
            Ok(requested) => hosts.extend(requested.iter().cloned()),
            Err(why) => refusal = refusal.or(Some(format!("the Ingress {} {why}", ingress.metadata.name))),
        }
    }

    hosts.retain(|host| {
        let Some(why) = obstacle(view, host) else {
            return true;
        };

        refusal.get_or_insert_with(|| format!("the host {host} {why}"));
        false
    });

    (hosts, refusal)
}

fn requested<'a>(view: &SecretView<'_>, ingress: &'a Ingress) -> Result<&'a BTreeSet<String>, String> {
    if ingress.request.as_deref() != Some("true") {
        return Err(format!(
            "must have \"true\" or \"false\" in the annotation {ANNOTATION}"
        ));
    }

    let hosts = ingress
        .secrets
        .get(&view.key.name)
        .filter(|hosts| !hosts.is_empty() && !view.key.name.is_empty());

    let hosts = hosts.ok_or("needs hosts and a secretName in each entry of spec.tls")?;

    if view.held.group(&ingress.metadata.key().to_string()).is_empty() {
        return Err("is not served by Kontiki; check its class and its other events".to_owned());
    }

    Ok(hosts)
}

fn obstacle(view: &SecretView<'_>, host: &str) -> Option<&'static str> {
    if host.starts_with('*') {
        return Some(
            "is a wildcard, which HTTP-01 cannot validate; list the names, or use cert-manager with DNS-01",
        );
    }

    let mut holders = view.held.group(host);

    holders.extend(
        host.split_once('.')
            .into_iter()
            .flat_map(|(_, domain)| view.held.group(&format!("*.{domain}"))),
    );

    // Two namespaces that name a host at the same time both hold it for a moment.
    if holders
        .iter()
        .any(|holder| holder.ingress.namespace != view.key.namespace)
    {
        return Some("belongs to another namespace; choose another host");
    }

    holders
        .is_empty()
        .then_some("has no rule in this namespace; add one, or remove the host from spec.tls")
}

#[cfg(test)]
mod tests;
