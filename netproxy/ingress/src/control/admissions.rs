//! Lets the namespaces that share a host under another controller, or under version 0.5.0, go on sharing it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use controller_runtime::{Client, ObjectKey, PatchKind, failure};
use json_tree::json;
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{UntypedObject, items, text};

use super::claims;
use super::context::PlanInputKind;
use super::traits::{self, ANY, SHARED_WITH};
use crate::config::{CompiledConfig, SECRETS, SOURCE};

const RETRY: Duration = Duration::from_secs(2);
/// No Ingress is planned meanwhile, so a webhook that keeps failing must not hold up the controller.
const ATTEMPTS_MAX: u32 = 15;

/// The values of [`SHARED_WITH`] with which all of these Ingresses are served. Any of the namespaces of a host can become its
/// owner, so each admits the others.
pub fn admissions(ingresses: &[&UntypedObject]) -> Vec<(ObjectKey, String)> {
    let mut users: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();

    for ingress in ingresses {
        for topic in used_hosts(ingress).into_iter().flat_map(claims::filed_under) {
            users
                .entry(topic)
                .or_default()
                .insert(&ingress.metadata.namespace);
        }
    }

    let mut admissions = Vec::new();

    for ingress in ingresses {
        let hosts = traits::named_hosts(ingress);
        let mut entries = BTreeSet::new();

        for host in &hosts {
            let topics = claims::overlapping(host);
            let namespaces = topics.iter().filter_map(|topic| users.get(topic)).flatten();

            for namespace in namespaces.filter(|namespace| **namespace != ingress.metadata.namespace) {
                entries.insert(match *host {
                    _ if hosts.len() == 1 => namespace.to_string(),
                    "" => format!("{namespace}/{ANY}"),
                    host => format!("{namespace}/{host}"),
                });
            }
        }

        let present = ingress.metadata.annotations.get(SHARED_WITH).into_iter();
        let present: BTreeSet<String> = present
            .flat_map(|value| super::meaning::list(value))
            .map(str::to_owned)
            .collect();

        if !entries.is_subset(&present) {
            let all: Vec<&str> = entries.union(&present).map(String::as_str).collect();
            admissions.push((ingress.metadata.key(), all.join(",")));
        }
    }

    admissions
}

/// The hosts without which an Ingress loses requests. One with rules for its own hosts does not need to be the default too.
fn used_hosts(ingress: &UntypedObject) -> BTreeSet<&str> {
    let rules = items(&ingress.spec["rules"]);
    let mut hosts = traits::named_hosts(ingress);

    if !rules.is_empty() && rules.iter().all(|rule| !text(&rule["host"]).is_empty()) {
        hosts.remove("");
    }

    hosts
}

/// Upgrade from 0.5.0: writes the admissions for the Ingresses whose configurations that version has left. It must end before the
/// first plan replaces one of them.
pub async fn admit_present_guests(client: &Client) {
    let mut attempts = 0;

    loop {
        match write_admissions(client).await {
            Ok(None) => return,
            Ok(Some(error)) if attempts >= ATTEMPTS_MAX => {
                return tracing::warn!(%error, "cannot admit the namespaces that share a host, refusing their Ingresses");
            }
            Ok(Some(_)) => attempts += 1,
            Err(error) => tracing::debug!(%error, "failed to list the Ingresses, retrying"),
        }

        tokio::time::sleep(RETRY).await;
    }
}

/// Fails if it cannot read. Otherwise it returns the error of a write that has failed.
async fn write_admissions(client: &Client) -> Result<Option<kube::Error>, kube::Error> {
    let secrets = client
        .list::<UntypedObject>(&SECRETS, INGRESS_NAMESPACE, &[])
        .await?
        .items;

    let is_open_to_all = |secret: &&UntypedObject| {
        CompiledConfig::decode(secret).is_some_and(|config| {
            !config.keeps_hosts && !config.is_exclusive && config.matches() + config.certificates.len() > 0
        })
    };

    let sources: BTreeSet<&str> = secrets
        .iter()
        .filter(is_open_to_all)
        .filter_map(|secret| secret.metadata.annotations.get(SOURCE)?.strip_prefix("Ingress/"))
        .collect();

    if sources.is_empty() {
        return Ok(None);
    }

    let resource = PlanInputKind::Ingress.resource();
    let all = client.list::<UntypedObject>(&resource, "", &[]).await?.items;
    let is_served = |ingress: &&UntypedObject| sources.contains(ingress.metadata.key().to_string().as_str());
    let served: Vec<&UntypedObject> = all.iter().filter(is_served).collect();
    let mut failed = None;

    for (key, value) in admissions(&served) {
        let patch = json!({"metadata": {"annotations": {SHARED_WITH: value}}});
        let target = key.path().status();
        let written = client.patch(&resource, target, PatchKind::Merge, &patch).await;
        failed = failed.or(written.err().filter(|error| !failure::is_not_found(error)));
    }

    Ok(failed)
}
