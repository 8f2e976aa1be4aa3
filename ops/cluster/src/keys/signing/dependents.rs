//! Finds the parties that still need the old authority or the old key. The decisions are pure.
//!
//! Once the old generation is removed, the servers refuse every certificate and token from it. This list shows the administrator
//! beforehand which nodes and clients that would lock out.

use std::collections::{BTreeMap, BTreeSet};

use access::credential_uses::CredentialUse;
use access::pki::KeyLineage;
use access::tokens::TokenSigningKey;
use controller_runtime::{Client, ObjectPath, ResourceType};
use jiff::{SignedDuration, Timestamp};
use k8s::k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Secret};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use values::command_line;
use values::percent;

/// The annotation in which a worker node names the authority that it trusts and has both its certificates from.
pub const NODE_AUTHORITY: &str = "kontiki.local/authority";
/// A node agent renews a token after four fifths of its life, or else after this time.
const TOKEN_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);
const TOKEN_SECONDS_DEFAULT: i64 = 3600;
/// Time for the agent to write a renewed token, and for a client in the pod to read it.
const RENEWAL_MAX: SignedDuration = SignedDuration::from_mins(2);
/// Number of objects that are read at once.
const PAGE: &str = "500";

/// A party that would be refused without the old generation, or still trusts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationDependent {
    /// The party as the command shows it.
    pub name: String,
    /// The reason, with what ends it.
    pub why: String,
}

/// What the servers have confirmed and seen.
pub(super) struct RotationFacts<'a> {
    pub(super) lineage: &'a KeyLineage,
    /// The nodes in the processes of servers.
    pub(super) server_nodes: BTreeSet<String>,
    /// Since when all servers sign tokens with the new key.
    pub(super) tokens_since: Timestamp,
    pub(super) clients: Vec<CredentialUse>,
    pub(super) now: Timestamp,
}

/// The parties that need the old authority.
pub(super) async fn of_authority(
    client: &Client,
    facts: &RotationFacts<'_>,
) -> Result<Vec<RotationDependent>, kube::Error> {
    let mut found = Vec::new();
    let signing = facts.lineage.signing.name();
    each(client, "", |node: Node| found.extend(facts.node(&node, &signing))).await?;

    each(client, "metadata.name=kube-root-ca.crt", |map: ConfigMap| {
        found.extend(facts.root_map(&map))
    })
    .await?;

    found.extend(facts.clients(
        &BTreeSet::new(),
        "it has last connected with a certificate of the old CA",
    ));

    Ok(found)
}

/// The parties that need the old key.
pub(super) async fn of_token_key(
    client: &Client,
    facts: &RotationFacts<'_>,
) -> Result<Vec<RotationDependent>, kube::Error> {
    let mut found = Vec::new();
    let mut is_ready = BTreeMap::new();
    let mut running = BTreeSet::new();

    each(client, "", |node: Node| {
        is_ready.insert(node.metadata.name.clone().unwrap_or_default(), ready(&node));
    })
    .await?;

    let kept = "type=kubernetes.io/service-account-token";
    each(client, kept, |secret: Secret| found.extend(facts.secret(&secret))).await?;

    each(
        client,
        "status.phase!=Succeeded,status.phase!=Failed",
        |pod: Pod| {
            found.extend(facts.pod(&pod, &is_ready));
            running.extend(pod.metadata.uid);
        },
    )
    .await?;

    found.extend(facts.clients(&running, "it has last shown a token of the old key"));
    Ok(found)
}

impl RotationFacts<'_> {
    fn node(&self, node: &Node, signing: &str) -> Option<RotationDependent> {
        let name = node.metadata.name.as_deref()?;

        let reported = node
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(NODE_AUTHORITY));

        if self.server_nodes.contains(name) || reported.is_some_and(|reported| reported == signing) {
            return None;
        }

        let why = match ready(node) {
            true => {
                "it has not reported certificates of the new CA; if that lasts, upgrade it or see its log"
            }
            false => "it is not Ready and has certificates of the old CA; start it, or delete the Node",
        };

        Some(RotationDependent {
            name: format!("node {name}"),
            why: why.to_owned(),
        })
    }

    fn root_map(&self, map: &ConfigMap) -> Option<RotationDependent> {
        let bundle = map.data.as_ref().and_then(|data| data.get("ca.crt"));

        bundle
            .is_none_or(|bundle| !bundle.contains(&self.lineage.signing.certificate))
            .then(|| RotationDependent {
                name: format!(
                    "namespace {}",
                    map.metadata.namespace.as_deref().unwrap_or_default()
                ),
                why: "the controllers have not added the new CA to its kube-root-ca.crt".to_owned(),
            })
    }

    fn secret(&self, secret: &Secret) -> Option<RotationDependent> {
        let signer =
            TokenSigningKey::id_in(std::str::from_utf8(&secret.data.as_ref()?.get("token")?.0).ok()?)?;

        let is_old = signer.is_empty() || self.lineage.trusted().skip(1).any(|old| old.id == signer);
        let namespace = secret.metadata.namespace.as_deref()?;
        let name = secret.metadata.name.as_deref()?;

        is_old.then(|| RotationDependent {
            name: format!("secret {namespace}/{name}"),
            why: format!(
                "it has a token of the old key; replace that, and its copies: {}",
                command_line!(
                    "kubectl patch secret -n {} {} -p 'data: {{token: null}}'",
                    namespace,
                    name
                )
            ),
        })
    }

    fn pod(&self, pod: &Pod, is_ready: &BTreeMap<String, bool>) -> Option<RotationDependent> {
        let spec = pod.spec.as_ref()?;
        let created = pod.metadata.creation_timestamp.as_ref()?.0;
        let node = spec.node_name.as_ref().filter(|_| created <= self.tokens_since)?;
        let volumes = spec.volumes.iter().flatten();

        let sources = volumes
            .filter_map(|volume| volume.projected.as_ref()?.sources.as_ref())
            .flatten();

        let tokens = sources.filter_map(|source| source.service_account_token.as_ref());

        let seconds = tokens
            .map(|token| token.expiration_seconds.unwrap_or(TOKEN_SECONDS_DEFAULT))
            .max()?;

        let renewed =
            self.tokens_since + SignedDuration::from_secs(seconds / 5 * 4).min(TOKEN_AGE_MAX) + RENEWAL_MAX;

        let why = match is_ready.get(node) {
            Some(true) if renewed <= self.now => return None,
            Some(true) => {
                format!("it may have a token of the old key until {renewed:.0}; wait, or replace the pod")
            }
            _ => format!("it may have a token of the old key, and its node {node} is not Ready"),
        };

        let namespace = pod.metadata.namespace.as_deref()?;
        let name = pod.metadata.name.as_deref()?;

        Some(RotationDependent {
            name: format!("pod {namespace}/{name}"),
            why,
        })
    }

    /// The clients whose old credential is still valid. `pods` has the uids of the pods that have not ended.
    fn clients(&self, pods: &BTreeSet<String>, why: &str) -> Vec<RotationDependent> {
        let is_valid = |seen: &&CredentialUse| {
            self.now < seen.expires && seen.pod.as_ref().is_none_or(|uid| pods.contains(uid))
        };

        let dependent = |seen: &CredentialUse| RotationDependent {
            name: seen.client.clone(),
            why: format!("{why}, valid until {:.0}; let it use a new one", seen.expires),
        };

        self.clients.iter().filter(is_valid).map(dependent).collect()
    }
}

fn ready(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());

    conditions
        .into_iter()
        .flatten()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Visits the objects of a kind that a field selector selects.
async fn each<K>(client: &Client, fields: &str, mut visit: impl FnMut(K)) -> Result<(), kube::Error>
where
    K: k8s::k8s_openapi::Resource<Scope: 'static> + DeserializeOwned,
{
    #[derive(Deserialize)]
    struct TypedPage<K> {
        metadata: k8s::k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta,
        items: Vec<K>,
    }

    let path = ResourceType::of::<K>().path(ObjectPath::COLLECTION);
    let mut next = String::new();
    let encoded = |text: &str| percent::encode(text, percent::EVERYTHING);

    loop {
        let query = format!(
            "limit={PAGE}&fieldSelector={}&continue={}",
            encoded(fields),
            encoded(&next)
        );

        let page: TypedPage<K> = client.get_path(&format!("{path}?{query}")).await?;
        page.items.into_iter().for_each(&mut visit);
        next = page.metadata.continue_.unwrap_or_default();

        if next.is_empty() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests;
