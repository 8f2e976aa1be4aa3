//! Tokens with which a limited number of servers join within a limited time. Each is exchanged for the join token.
//!
//! A Secret has the limits and counts the uses. It contains no token, but a proof that only a holder of the join token can make.
//! The right to read or to write Secrets therefore adds no server, and a new join token ends all invitations.

use access::pki::JoinToken;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use k8s::k8s_openapi::api::core::v1::Secret;
use runtime::{Client, PatchKind, Resource};
use serde_json::{Value, json};

const NAMESPACE: &str = "kube-system";
pub(super) const TYPE: &str = "kontiki/server-invitation";
pub(super) const PREFIX: &str = "kontiki-invitation-";

/// The content of the Secret.
pub(super) struct Invitation {
    pub(super) expires: Option<Timestamp>,
    pub(super) uses: usize,
    pub(super) used: usize,
    pub(super) description: String,
}

impl Invitation {
    /// The invitation in a Secret, and its proof.
    pub(super) fn of(secret: &Secret) -> Option<(Self, String)> {
        let text = |key: &str| String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok();
        let invitation = Self {
            expires: text("expiration").map(|time| time.parse()).transpose().ok()?,
            uses: text("uses")?.parse().ok()?,
            used: text("used")?.parse().ok()?,
            description: text("description").unwrap_or_default(),
        };
        Some((invitation, text("proof")?))
    }

    /// The Secret that makes `token` valid in the cluster of `join`.
    pub(super) fn secret(&self, token: &JoinToken, join: &JoinToken) -> Value {
        let mut data = json!({
            "uses": self.uses.to_string(), "used": self.used.to_string(), "description": self.description,
            "proof": join.vouch(token, &self.terms()),
        });
        if let Some(expires) = self.expires {
            data["expiration"] = json!(expires);
        }
        let metadata = json!({"name": format!("{PREFIX}{}", token.id()), "namespace": NAMESPACE});
        json!({"apiVersion": "v1", "kind": "Secret", "type": TYPE, "metadata": metadata, "stringData": data})
    }

    pub(super) fn is_usable(&self, now: Timestamp) -> bool {
        self.used < self.uses && self.expires.is_none_or(|expires| now < expires)
    }

    fn terms(&self) -> String {
        format!("{} {}", self.uses, self.expires.map_or(0, Timestamp::as_second))
    }
}

/// Counts one use of a token. Returns whether it was valid.
///
/// # Errors
/// The API does not answer, or another server has counted a use at the same time. The joining server then asks again.
pub(super) async fn redeem(
    client: &Client,
    token: &JoinToken,
    join: &JoinToken,
) -> Result<bool, kube::Error> {
    let (secrets, name) = (Resource::of::<Secret>(), format!("{PREFIX}{}", token.id()));
    let secret: Secret = match client.get(&secrets, NAMESPACE, &name).await {
        Err(error) if runtime::failure::is_not_found(&error) => return Ok(false),
        found => found?,
    };
    let is_valid = |(invitation, proof): &(Invitation, String)| {
        join.has_vouched(token, &invitation.terms(), proof) && invitation.is_usable(Timestamp::now())
    };
    let Some((invitation, _)) = Invitation::of(&secret).filter(is_valid) else { return Ok(false) };
    let patch = json!({
        "metadata": {"resourceVersion": secret.metadata.resource_version},
        "data": {"used": STANDARD.encode((invitation.used + 1).to_string())},
    });
    client.patch(&secrets, (NAMESPACE, &name, ""), PatchKind::Merge, &patch).await.map(|_| true)
}
