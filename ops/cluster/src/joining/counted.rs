//! Tokens for worker nodes with a limit for the number of uses.
//!
//! The Secret of the token contains the limit and the names of the nodes that have joined with it. Their users may request
//! certificates, but the usual approval does not apply to them: the leader approves a request after it has added the node to
//! the Secret. A node that repeats its request counts once.
//!
//! A Lease has a second copy of the uses. It outlives the Secret, and a restore leaves Leases as they are, so no earlier
//! version of the Secret makes a use available again.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{Client, DeleteOptions, ObjectMetadata, ObjectPath, ResourceType, failure};
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s::k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s::k8s_openapi::api::core::v1::Secret;

use super::{SECRET_PREFIX, answered};

/// The group of the users with such a token.
pub(crate) const GROUP: &str = apiserver::signing::TOKEN_GROUPS[1];
/// The signer of client certificates for nodes.
pub(super) const SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const USER_PREFIX: &str = "system:bootstrap:";
const NAMESPACE: &str = "kube-system";
/// The keys of the Secret, and the annotations of the Lease.
pub(crate) const USES: &str = "kontiki-uses";
pub(crate) const USED_BY: &str = "kontiki-used-by";
const EXPIRATION: &str = "expiration";

pub(crate) const LEASES: ResourceType =
    ResourceType::namespaced("coordination.k8s.io", "v1", "leases", "Lease");

/// The beginning of the name of the Lease, which the id of the token follows.
pub(crate) const LEASE_PREFIX: &str = "kontiki-token-";

/// The number of nodes that may join with a token, and the nodes that have used it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TokenUses {
    pub(crate) max: usize,
    pub(crate) nodes: Vec<String>,
}

impl TokenUses {
    /// Reads the uses of a token from its Secret and its Lease. Returns `None` if it has no limit.
    pub(crate) fn of(secret: &Secret, lease: Option<&ObjectMetadata>) -> Option<Self> {
        let stored = Self::read(|key| text(secret, key));

        let Some(mut kept) = lease.and_then(|lease| Self::read(|key| lease.annotations.get(key).cloned()))
        else {
            return stored;
        };

        // A stored token of an early release may have uses that only its Secret records.
        for node in stored.into_iter().flat_map(|stored| stored.nodes) {
            if !kept.nodes.contains(&node) {
                kept.nodes.push(node);
            }
        }

        Some(kept)
    }

    fn read(text: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let nodes = text(USED_BY).unwrap_or_default();

        let nodes = nodes
            .split(',')
            .filter(|node| !node.is_empty())
            .map(str::to_owned)
            .collect();

        Some(Self {
            max: text(USES)?.parse().unwrap_or_default(),
            nodes,
        })
    }

    /// Adds a node. Returns whether the token may be used for it.
    fn add(&mut self, node: &str) -> bool {
        if self.nodes.iter().any(|known| known == node) {
            return true;
        }

        let is_free = self.nodes.len() < self.max;

        if is_free {
            self.nodes.push(node.to_owned());
        }

        is_free
    }
}

fn text(secret: &Secret, key: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&secret.data.as_ref()?.get(key)?.0).into_owned())
}

/// Whether this module answers a request.
pub(super) fn is_counted(request: &CertificateSigningRequest) -> bool {
    let groups = request.spec.groups.iter().flatten();
    request.spec.signer_name == SIGNER && groups.into_iter().any(|group| group == GROUP)
}

/// Reads the metadata of a Lease in kube-system, if it exists.
pub(crate) async fn lease(client: &Client, name: &str) -> Result<Option<ObjectMetadata>, kube::Error> {
    match client.get_metadata(&LEASES, NAMESPACE, name).await {
        Err(error) if failure::is_not_found(&error) => Ok(None),
        found => Ok(Some(found?.metadata)),
    }
}

/// Creates a Lease in kube-system with this metadata, or replaces the one that was read unless it has changed since.
pub(crate) async fn write_lease(
    client: &Client,
    (name, read): (&str, Option<&ObjectMetadata>),
    metadata: Value,
) -> Result<ObjectMetadata, kube::Error> {
    let mut lease = json!({"apiVersion": LEASES.api_version(), "kind": "Lease", "metadata": metadata});
    lease["metadata"]["name"] = name.into();

    let written = match read {
        None => client.create(&LEASES, ObjectPath::collection_in(NAMESPACE), &lease),
        Some(read) => {
            lease["metadata"]["resourceVersion"] = json!(read.resource_version);
            client.update(&LEASES, ObjectPath::namespaced(NAMESPACE, name), &lease)
        }
    };

    Ok(written.await?.metadata)
}

/// Approves or denies the request of a node with a limited token. `asked` is the common name and `tree` the object.
pub(super) async fn answer(
    client: &Client,
    name: &str,
    request: &CertificateSigningRequest,
    (asked, tree): (&str, Value),
) -> Result<(), kube::Error> {
    let user = request.spec.username.as_deref().unwrap_or_default();
    let id = user.strip_prefix(USER_PREFIX).unwrap_or_default();
    let node = asked.strip_prefix("system:node:").unwrap_or_default();
    let secrets = ResourceType::of::<Secret>();
    let place = format!("{SECRET_PREFIX}{id}");
    let lease_name = format!("{LEASE_PREFIX}{id}");

    let mut secret: Value = match client.get(&secrets, NAMESPACE, &place).await {
        Ok(secret) => secret,
        Err(error) if failure::is_not_found(&error) => {
            return answered(
                client,
                name,
                tree,
                ("Denied", "TokenRevoked", "The token was revoked."),
            )
            .await;
        }
        Err(error) => return Err(error),
    };

    let typed: Secret = controller_runtime::client::decode(&secret.to_string())?;
    let lease = lease(client, &lease_name).await?;

    let mut uses = TokenUses::of(&typed, lease.as_ref()).unwrap_or(TokenUses {
        max: 0,
        nodes: Vec::new(),
    });

    let is_allowed = !node.is_empty() && uses.add(node);
    let nodes = uses.nodes.join(",");

    if !nodes.is_empty() && lease.as_ref().and_then(|lease| lease.annotations.get(USED_BY)) != Some(&nodes) {
        let expiration = text(&typed, EXPIRATION).unwrap_or_default();
        let annotations = json!({USES: uses.max.to_string(), USED_BY: nodes, EXPIRATION: expiration});

        write_lease(
            client,
            (&lease_name, lease.as_ref()),
            json!({"annotations": annotations}),
        )
        .await?;
    }

    if !is_allowed {
        tracing::warn!(token = %user, ?node, "refused a node that asked to join with a token that is used up");

        let why = format!(
            "The token has a limit of {} nodes, and all of them have joined.",
            uses.max
        );

        return answered(client, name, tree, ("Denied", "TokenUsed", &why)).await;
    }

    if text(&typed, USED_BY).as_ref() != Some(&nodes) {
        secret["data"][USED_BY] = STANDARD.encode(nodes).into();

        // The update contains the version of the Secret, so that no other change is lost.
        client
            .update(&secrets, ObjectPath::namespaced(NAMESPACE, &place), &secret)
            .await?;
    }

    answered(
        client,
        name,
        tree,
        ("Approved", "AutoApproved", "The token lets this node join."),
    )
    .await
}

/// Deletes the Leases of tokens that have expired.
pub(super) async fn forget_expired(client: &Client) -> Result<(), kube::Error> {
    for lease in client.list_metadata(&LEASES, NAMESPACE).await?.items {
        let ObjectMetadata {
            name,
            uid,
            annotations,
            ..
        } = &lease.metadata;

        let expiration = annotations
            .get(EXPIRATION)
            .and_then(|text| text.parse::<Timestamp>().ok());

        if name.starts_with(LEASE_PREFIX) && expiration.is_some_and(|at| at < Timestamp::now()) {
            client
                .delete(&LEASES, NAMESPACE, name, &DeleteOptions::of(uid))
                .await?;
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_counts_once() {
        let mut uses = TokenUses {
            max: 2,
            nodes: vec!["a".to_owned()],
        };

        assert!(uses.add("a") && uses.add("b") && uses.add("b"));
        assert!(!uses.add("c"), "a third node");
        assert_eq!(uses.nodes, ["a", "b"]);
    }
}
