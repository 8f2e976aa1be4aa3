//! Tokens for worker nodes with a limit for the number of uses.
//!
//! The Secret of the token contains the limit and the names of the nodes that have joined with it. Their users may request
//! certificates, but the usual approval does not apply to them: the leader approves a request after it has added the node to
//! the Secret. A node that repeats its request counts once.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s::k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s::k8s_openapi::api::core::v1::Secret;
use runtime::Resource;
use serde_json::Value;

use super::{SECRET_PREFIX, answered};

/// The group of the users with such a token.
pub(in crate::compose) const GROUP: &str = "system:bootstrappers:kontiki:counted";
/// The signer of client certificates for nodes.
const SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const USER_PREFIX: &str = "system:bootstrap:";
/// The keys of the Secret.
pub(in crate::compose) const USES: &str = "kontiki-uses";
pub(in crate::compose) const USED_BY: &str = "kontiki-used-by";

/// What a Secret says about the uses of its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::compose) struct Uses {
    pub(in crate::compose) max: usize,
    pub(in crate::compose) nodes: Vec<String>,
}

impl Uses {
    /// Reads the uses of a token. Returns `None` if it has no limit.
    pub(in crate::compose) fn of(secret: &Secret) -> Option<Self> {
        let data = secret.data.as_ref()?;
        let text = |key: &str| data.get(key).map(|value| String::from_utf8_lossy(&value.0).into_owned());
        let nodes = text(USED_BY).unwrap_or_default();
        let nodes = nodes.split(',').filter(|node| !node.is_empty()).map(str::to_owned).collect();
        Some(Self { max: text(USES)?.parse().unwrap_or_default(), nodes })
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

/// Whether this module answers a request.
pub(super) fn is_counted(request: &CertificateSigningRequest) -> bool {
    let groups = request.spec.groups.iter().flatten();
    request.spec.signer_name == SIGNER && groups.into_iter().any(|group| group == GROUP)
}

/// Approves or denies the request of a node with a limited token. `asked` is the common name and `tree` the object.
pub(super) async fn answer(
    client: &runtime::Client,
    name: &str,
    request: &CertificateSigningRequest,
    (asked, tree): (&str, Value),
) -> Result<(), kube::Error> {
    let user = request.spec.username.as_deref().unwrap_or_default();
    let id = user.strip_prefix(USER_PREFIX).unwrap_or_default();
    let node = asked.strip_prefix("system:node:").unwrap_or_default();
    let secrets = Resource::of::<Secret>();
    let place = format!("{SECRET_PREFIX}{id}");
    let mut secret: Value = match client.get(&secrets, "kube-system", &place).await {
        Ok(secret) => secret,
        Err(error) if runtime::failure::is_not_found(&error) => {
            return answered(client, name, tree, ("Denied", "TokenRevoked", "The token was revoked.")).await;
        }
        Err(error) => return Err(error),
    };
    let typed: Secret = runtime::client::decode(&secret.to_string())?;
    let mut uses = Uses::of(&typed).unwrap_or(Uses { max: 0, nodes: Vec::new() });
    let before = uses.nodes.len();
    if node.is_empty() || !uses.add(node) {
        let why = format!("The token has a limit of {} nodes, and all of them have joined.", uses.max);
        return answered(client, name, tree, ("Denied", "TokenUsed", &why)).await;
    }
    if uses.nodes.len() > before {
        secret["data"][USED_BY] = STANDARD.encode(uses.nodes.join(",")).into();
        // The update contains the version of the Secret, so that no other change is lost.
        client.update(&secrets, ("kube-system", &place, ""), &secret).await?;
    }
    answered(client, name, tree, ("Approved", "AutoApproved", "The token lets this node join.")).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_counts_once() {
        let mut uses = Uses { max: 2, nodes: vec!["a".to_owned()] };
        assert!(uses.add("a") && uses.add("b") && uses.add("b"));
        assert!(!uses.add("c"), "a third node");
        assert_eq!(uses.nodes, ["a", "b"]);
    }
}
