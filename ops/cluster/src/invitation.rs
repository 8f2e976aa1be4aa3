//! Tokens with which a limited number of servers or witnesses join within a limited time. A server exchanges its token for
//! the join token, and a witness for a peer certificate.
//!
//! A Secret has the limits and counts the uses. It contains no token, but a proof that only a holder of the join token can make.
//! The right to read or to write Secrets therefore adds no server, and a new join token ends all invitations.
//!
//! A proof of the counter alone could be replaced by an earlier one. So each use first writes a Lease, and then a seal into
//! the Secret: a proof of the counter together with the resourceVersion of the Lease. No write can choose a resourceVersion,
//! so an edited, recreated or restored copy of either object never fits the other one again. A cluster that is restored from
//! a backup does repeat old versions; it has another authority for its peers, which the seal also covers.

use std::path::Path;
use std::time::Duration;

use access::pki::{JoinToken, SigningLineages};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{Client, ObjectMetadata, ObjectPath, PatchKind, ResourceType};
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s::k8s_openapi::api::core::v1::Secret;

use crate::joining::counted::{lease, write_lease};

const NAMESPACE: &str = "kube-system";
pub(crate) const TYPE: &str = "kontiki/server-invitation";
/// The beginning of the names of the Secret and of the Lease.
pub(crate) const PREFIX: &str = "kontiki-invitation-";
/// The key of the Secret, and the annotation of the Lease, with the number of uses so far.
const USED: &str = "used";
/// The annotation of the Lease with the holder that has used the token last, and the second of that use.
const CLAIMANT: &str = "claimant";
/// For so long, that holder may repeat its request. Later, it may have been removed from the cluster.
const REPEAT_SECONDS: i64 = 600;
/// The value of the key `role` in the Secret of a token for witnesses.
const WITNESS: &str = "witness";
/// How often, and after which pause, a seal that does not fit is read again: another server may be between its two writes.
const READS_MAX: usize = 10;
const READ_PAUSE: Duration = Duration::from_millis(200);

/// The content of the Secret.
pub(crate) struct Invitation {
    pub(crate) expires: Option<Timestamp>,
    pub(crate) uses: usize,
    pub(crate) used: usize,
    pub(crate) description: String,
    pub(crate) is_for_witness: bool,
}

/// What proofs are made with.
pub(crate) struct InvitationIssuer {
    join: JoinToken,
    /// The certificate of the peers' first authority, so that a rotation ends no invitation.
    cluster: String,
}

/// The result of an attempt to use a token.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InvitationUse {
    /// This use was counted.
    Counted { used: usize, uses: usize },
    /// The token is not one of this cluster, or was revoked.
    Unknown,
    /// The token was valid once, and this is why it is not any more.
    Ended(&'static str),
}

impl Invitation {
    /// The invitation in a Secret and its Lease.
    pub(crate) fn of(secret: &Secret, lease: Option<&ObjectMetadata>) -> Option<Self> {
        let counted = lease.and_then(|lease| lease.annotations.get(USED)?.parse().ok());

        Some(Self {
            expires: text(secret, "expiration")
                .map(|time| time.parse())
                .transpose()
                .ok()?,
            uses: text(secret, "uses")?.parse().ok()?,
            // A stored token of an early release has its uses only in the Secret.
            used: text(secret, USED)?
                .parse::<usize>()
                .ok()?
                .max(counted.unwrap_or(0)),
            description: text(secret, "description").unwrap_or_default(),
            is_for_witness: text(secret, "role").is_some_and(|role| role == WITNESS),
        })
    }

    pub(crate) fn is_usable(&self, now: Timestamp) -> bool {
        self.used < self.uses && self.expires.is_none_or(|expires| now < expires)
    }

    /// The role is among them, so that no edit of the Secret makes a token for witnesses give out keys.
    fn terms(&self) -> String {
        let role = if self.is_for_witness { WITNESS } else { "" };

        format!(
            "{role}{} {}",
            self.uses,
            self.expires.map_or(0, Timestamp::as_second)
        )
    }
}

impl InvitationIssuer {
    /// The issuer of the server with this data directory.
    pub(crate) fn read(join: JoinToken, dir: &Path) -> std::io::Result<Self> {
        let peers = SigningLineages::peers(&dir.join("pki")).map_err(std::io::Error::other)?;

        Ok(Self {
            join,
            cluster: peers.all().take(1).map(|first| &*first.certificate).collect(),
        })
    }

    /// Stores an invitation, and returns its token.
    pub(crate) async fn invite(
        &self,
        client: &Client,
        invitation: &Invitation,
    ) -> Result<JoinToken, kube::Error> {
        let token = match invitation.is_for_witness {
            true => self.join.another_for_witness(),
            false => self.join.another_sealed(),
        };

        let mut data = json!({
            "uses": invitation.uses.to_string(), USED: "0", "description": invitation.description,
            "proof": self.join.vouch(&token, &invitation.terms()),
        });

        if invitation.is_for_witness {
            data["role"] = WITNESS.into();
        }

        if let Some(expires) = invitation.expires {
            data["expiration"] = json!(expires);
        }

        let metadata = json!({"name": name(&token), "namespace": NAMESPACE});
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": TYPE, "metadata": metadata, "stringData": data});

        let created = client
            .create(
                &ResourceType::of::<Secret>(),
                ObjectPath::collection_in(NAMESPACE),
                &secret,
            )
            .await?
            .metadata;

        self.count(client, &token, (0, None), (&created.uid, None))
            .await
            .map(|()| token)
    }

    /// Counts one use of a token, if it is valid. `claimant` names the only party to which the answer is of use. Its repeated
    /// request is no further use, so an answer that is lost or late does not end the token.
    ///
    /// # Errors
    /// The API does not answer, or another server has counted a use at the same time. The joining server then asks again.
    pub(crate) async fn redeem(
        &self,
        client: &Client,
        token: &JoinToken,
        claimant: Option<&str>,
    ) -> Result<InvitationUse, kube::Error> {
        for _ in 0..READS_MAX {
            let secret: Secret = match client
                .get(&ResourceType::of::<Secret>(), NAMESPACE, &name(token))
                .await
            {
                Err(error) if controller_runtime::failure::is_not_found(&error) => {
                    return Ok(InvitationUse::Unknown);
                }
                found => found?,
            };

            let lease = lease(client, &name(token)).await?;

            let proves = |key, terms: &str| {
                self.join
                    .has_vouched(token, terms, &text(&secret, key).unwrap_or_default())
            };

            let invitation =
                Invitation::of(&secret, lease.as_ref()).filter(|found| proves("proof", &found.terms()));

            let Some(mut invitation) = invitation else {
                return Ok(InvitationUse::Unknown);
            };

            let last = lease.as_ref().and_then(|lease| lease.annotations.get(CLAIMANT));

            let is_repeated = last
                .zip(claimant)
                .is_some_and(|(last, own)| repeats(last, own, Timestamp::now()));

            invitation.used = invitation.used.saturating_sub(usize::from(is_repeated));

            if !invitation.is_usable(Timestamp::now()) {
                return Ok(InvitationUse::Ended("it has expired or is used up"));
            }

            // A stored token of an early release gets its Lease with its first use.
            if lease
                .as_ref()
                .map_or(!token.is_sealed(), |lease| proves("seal", &self.sealed(lease)))
            {
                let used = invitation.used + 1;
                let uid = secret.metadata.uid.unwrap_or_default();

                if !is_repeated {
                    self.count(client, token, (used, claimant), (&uid, lease.as_ref()))
                        .await?;
                }

                return Ok(InvitationUse::Counted {
                    used,
                    uses: invitation.uses,
                });
            }

            tokio::time::sleep(READ_PAUSE).await;
        }

        Ok(InvitationUse::Ended(
            "its Secret or its Lease was changed or restored",
        ))
    }

    /// Writes the number of uses. The write of the Lease decides between two servers that count at the same time.
    async fn count(
        &self,
        client: &Client,
        token: &JoinToken,
        (used, claimant): (usize, Option<&str>),
        (secret_uid, lease): (&str, Option<&ObjectMetadata>),
    ) -> Result<(), kube::Error> {
        let name = name(token);
        let owner = json!({"apiVersion": "v1", "kind": "Secret", "name": name, "uid": secret_uid});
        let mut metadata = json!({"annotations": {USED: used.to_string()}});

        if let Some(claimant) = claimant {
            metadata["annotations"][CLAIMANT] = format!("{claimant} {}", Timestamp::now().as_second()).into();
        }

        // Without its Lease, a token of an early release would be valid again.
        if token.is_sealed() {
            metadata["ownerReferences"] = json!([owner]);
        }

        let lease = write_lease(client, (&name, lease), metadata).await?;
        let seal = self.join.vouch(token, &self.sealed(&lease));

        let patch: Value =
            json!({"data": {USED: STANDARD.encode(used.to_string()), "seal": STANDARD.encode(seal)}});

        client
            .patch(
                &ResourceType::of::<Secret>(),
                ObjectPath::namespaced(NAMESPACE, &name),
                PatchKind::Merge,
                &patch,
            )
            .await
            .map(drop)
    }

    /// What the seal proves. The version of the Lease determines its counter.
    fn sealed(&self, lease: &ObjectMetadata) -> String {
        format!("seal {} {}", lease.resource_version, self.cluster)
    }
}

/// Whether a request repeats the use that the annotation [`CLAIMANT`] describes.
fn repeats(last: &str, claimant: &str, now: Timestamp) -> bool {
    let second = last
        .strip_prefix(claimant)
        .and_then(|rest| rest.strip_prefix(' ')?.parse::<i64>().ok());

    second.is_some_and(|second| now.as_second().saturating_sub(second) <= REPEAT_SECONDS)
}

fn name(token: &JoinToken) -> String {
    format!("{PREFIX}{}", token.id())
}

fn text(secret: &Secret, key: &str) -> Option<String> {
    String::from_utf8(secret.data.as_ref()?.get(key)?.0.clone()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_holder_repeats_a_use_and_only_for_ten_minutes() {
        for (claimant, second, expected) in [("ab", 1600, true), ("ab", 1601, false), ("a", 1000, false)] {
            assert_eq!(
                repeats("ab 1000", claimant, Timestamp::from_second(second).unwrap()),
                expected
            );
        }
    }
}
