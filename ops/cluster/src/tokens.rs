//! The tokens with which worker nodes join, as the administrator of a server manages them. Each is a bootstrap token in a
//! Secret. Those for servers and witnesses are invitations.
//!
//! Upstream: `k8s.io/cluster-bootstrap/token/api`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use access::pki::{AgentToken, CertificateAuthority, IssuedCertificate, JoinToken};
use apiserver::signing::{SERVERS, ServerNames};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode, FailureContext};
use controller_runtime::{DeleteOptions, ObjectMetadata, ObjectPath, PatchKind, ResourceType};
use jiff::{SignedDuration, Timestamp};
use json_tree::json;
use k8s::k8s_openapi::api::core::v1::{ConfigMap, Endpoints, Secret};
use serde::Serialize;

use crate::administration::read_key;
use crate::invitation::{self, Invitation, InvitationIssuer};
use crate::joining::counted::{self, LEASE_PREFIX, LEASES, TokenUses};
use crate::joining::{self, SECRET_PREFIX, TokenLimits};
use crate::keys::join_token;
use crate::kubeconfig::KubeconfigClient;
use crate::peers::AdminClient;
use crate::server_token;
use crate::server_token::TokenDraft;

const NAMESPACE: &str = "kube-system";
/// How long a server may take to accept a new join token.
const ACCEPTED_MAX: Duration = Duration::from_secs(30);
const POLL_PAUSE: Duration = Duration::from_millis(100);
const ACCEPTED: &str = "usage-bootstrap-authentication";

/// Manages the tokens of a cluster.
pub struct TokenAdmin {
    client: controller_runtime::Client,
    source: TokenOrigin,
}

/// What the holder of an invitation joins as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvitedRole {
    /// It gets all keys of the cluster.
    Server,
    /// It gets a peer certificate.
    Witness,
}

/// What new tokens are made from.
enum TokenOrigin {
    /// The token of the servers, which contains the one in the file agent-token, and the data directory of a server.
    Files(JoinToken, PathBuf),
    /// A server, which makes tokens for worker nodes only; and why the files cannot be read.
    Server(AdminClient, Failure),
}

/// A token in the output of `token list`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedToken {
    /// The public part of the token.
    pub id: String,
    /// `agent`, `server` or `witness`.
    pub role: &'static str,
    /// When the token expires, if it does.
    pub expires: Option<String>,
    /// Whether nodes can join with it.
    pub usable: bool,
    /// How many nodes can join with it, if there is a limit.
    pub uses: Option<usize>,
    /// How many have joined with a token that has a limit.
    pub used: usize,
    /// The worker nodes among them.
    pub(crate) used_by: Vec<String>,
    /// What it was created for.
    pub description: String,
}

impl TokenAdmin {
    /// Manages all tokens, with the join token in the data directory of a server.
    ///
    /// # Errors
    /// The join token cannot be read.
    pub fn at(client: controller_runtime::Client, dir: &Path) -> Result<Self, Failure> {
        let join = String::from_utf8_lossy(&read_key(dir, "join-token")?).into_owned();

        let join = JoinToken::parse(&join)
            .ok_or("it is not a token")
            .step("cannot use the file join-token")?;

        Ok(Self {
            client,
            source: TokenOrigin::Files(join, dir.to_owned()),
        })
    }

    /// Manages the tokens as the user of a kubeconfig. A token for servers gives all keys, so the commands that make one
    /// fail with `lack`.
    pub fn through(client: controller_runtime::Client, remote: KubeconfigClient, lack: Failure) -> Self {
        Self {
            client,
            source: TokenOrigin::Server(AdminClient::with_kubeconfig(remote), lack),
        }
    }

    fn files(&self) -> Result<(&JoinToken, &Path), Failure> {
        match &self.source {
            TokenOrigin::Files(join, dir) => Ok((join, dir)),
            TokenOrigin::Server(_, lack) => Err(lack.clone()),
        }
    }

    /// A new token for worker nodes that is not stored yet, and the id of the one in the file agent-token.
    async fn draft(&self) -> Result<(AgentToken, String), Failure> {
        let TokenDraft { token, permanent_id } = match &self.source {
            TokenOrigin::Files(join, _) => TokenDraft::of(join),
            TokenOrigin::Server(client, _) => client.draft_token().await?,
        };

        Ok((
            AgentToken::parse(&token)
                .ok_or("it is not a token")
                .step("cannot read the answer of the server")?,
            permanent_id,
        ))
    }

    /// Creates a token that expires after `lifetime`, or never. At most `uses` nodes can join with it.
    ///
    /// # Errors
    /// The server does not answer or refuses the request.
    pub async fn create(
        &self,
        lifetime: Option<SignedDuration>,
        uses: Option<u32>,
        description: &str,
    ) -> Result<AgentToken, Failure> {
        let (token, _) = self.draft().await?;

        let expiration = lifetime.map(|lifetime| {
            (Timestamp::now() + lifetime)
                .strftime("%Y-%m-%dT%H:%M:%SZ")
                .to_string()
        });

        let secret = joining::token_secret(
            token.bootstrap_token(),
            description,
            TokenLimits { expiration, uses },
        );

        let path = ObjectPath::collection_in(NAMESPACE);

        self.client
            .create(&ResourceType::of::<Secret>(), path, &secret)
            .await
            .map_err(|error| refused("create the token", &error))?;

        Ok(token)
    }

    /// Like [`Self::create`], for servers or witnesses.
    ///
    /// # Errors
    /// The server does not answer or refuses the request.
    pub async fn invite(
        &self,
        invitee: InvitedRole,
        lifetime: Option<SignedDuration>,
        uses: u32,
        description: &str,
    ) -> Result<JoinToken, Failure> {
        let expires = lifetime.map(|lifetime| Timestamp::now() + lifetime);

        let invitation = Invitation {
            expires,
            uses: uses as usize,
            used: 0,
            description: description.to_owned(),
            is_for_witness: invitee == InvitedRole::Witness,
        };

        let (join, dir) = self.files()?;
        let issuer = InvitationIssuer::read(join.clone(), dir).step("cannot read the peer CA")?;

        issuer
            .invite(&self.client, &invitation)
            .await
            .map_err(|error| refused("create the token", &error))
    }

    /// The URL at which other hosts reach a server.
    ///
    /// # Errors
    /// The server does not answer.
    pub async fn server(&self) -> Result<Option<String>, Failure> {
        let endpoints: Endpoints = match self
            .client
            .get(&ResourceType::of::<Endpoints>(), "default", "kubernetes")
            .await
        {
            // Servers that listen on a loopback address have none.
            Err(error) if controller_runtime::failure::is_not_found(&error) => return Ok(None),
            found => found.map_err(|error| refused("read the addresses of the servers", &error))?,
        };

        Ok(crate::servers::addresses(&endpoints)
            .first()
            .map(|address| format!("https://{address}")))
    }

    /// The URL at which hosts outside the network of the servers reach one, if it has another address than `server`.
    pub async fn external_server(&self, server: &str) -> Option<String> {
        let inner: std::net::SocketAddr = server.strip_prefix("https://")?.parse().ok()?;

        let servers: ConfigMap = self
            .client
            .get(&ResourceType::of::<ConfigMap>(), NAMESPACE, SERVERS)
            .await
            .ok()?;

        let external: Vec<_> = servers
            .data?
            .values()
            .flat_map(|text| ServerNames::parse(text).external)
            .collect();

        let first = external.first().filter(|_| !external.contains(&inner.ip()))?;

        Some(format!(
            "https://{}",
            std::net::SocketAddr::new(*first, inner.port())
        ))
    }

    /// Lists the tokens with which nodes can join.
    ///
    /// # Errors
    /// The server does not answer or refuses the request.
    pub async fn list(&self) -> Result<Vec<ListedToken>, Failure> {
        let query = [("fieldSelector", "type=bootstrap.kubernetes.io/token")];

        let found = self
            .client
            .list::<Secret>(&ResourceType::of::<Secret>(), NAMESPACE, &query)
            .await;

        let found = found.map_err(|error| refused("list the tokens", &error))?;
        let leases = self.client.list_metadata(&LEASES, NAMESPACE).await;

        let leases = leases
            .map_err(|error| refused("list the tokens", &error))?
            .items
            .into_iter();

        let leases: BTreeMap<String, ObjectMetadata> = leases
            .map(|lease| (lease.metadata.name.clone(), lease.metadata))
            .collect();

        let tokens = found.items.into_iter().filter_map(|secret| {
            let id = secret.metadata.name.as_ref()?.trim_start_matches(SECRET_PREFIX);
            let uses = TokenUses::of(&secret, leases.get(&format!("{LEASE_PREFIX}{id}")));
            let data = secret.data?;

            let text = |key: &str| {
                data.get(key)
                    .map(|value| String::from_utf8_lossy(&value.0).into_owned())
            };

            let groups = text("auth-extra-groups").unwrap_or_default();

            let is_ours = groups
                .split(',')
                .any(|group| [joining::GROUP, counted::GROUP].contains(&group));

            is_ours.then(|| ListedToken {
                role: "agent",
                used: uses.as_ref().map_or(0, |uses| uses.nodes.len()),
                uses: uses.as_ref().map(|uses| uses.max),
                used_by: uses.map(|uses| uses.nodes).unwrap_or_default(),
                id: text("token-id").unwrap_or_default(),
                expires: text("expiration"),
                usable: text(ACCEPTED).as_deref() == Some("true"),
                description: text("description").unwrap_or_default(),
            })
        });

        Ok(tokens.chain(self.invitations(&leases).await?).collect())
    }

    async fn invitations(
        &self,
        leases: &BTreeMap<String, ObjectMetadata>,
    ) -> Result<Vec<ListedToken>, Failure> {
        let selector = format!("type={}", invitation::TYPE);
        let query = [("fieldSelector", &*selector)];

        let found = self
            .client
            .list::<Secret>(&ResourceType::of::<Secret>(), NAMESPACE, &query)
            .await;

        let listed = |secret: &Secret| {
            let invitation = Invitation::of(secret, leases.get(secret.metadata.name.as_ref()?))?;

            Some(ListedToken {
                id: secret
                    .metadata
                    .name
                    .as_ref()?
                    .strip_prefix(invitation::PREFIX)?
                    .to_owned(),
                role: if invitation.is_for_witness {
                    "witness"
                } else {
                    "server"
                },
                expires: invitation.expires.map(|time| format!("{time:.0}")),
                usable: invitation.is_usable(Timestamp::now()),
                uses: Some(invitation.uses),
                used: invitation.used,
                used_by: Vec::new(),
                description: invitation.description,
            })
        };

        Ok(found
            .map_err(|error| refused("list the tokens", &error))?
            .items
            .iter()
            .filter_map(listed)
            .collect())
    }

    /// Replaces the join token of servers, and with it the token for worker nodes in the file agent-token. Returns the new one
    /// as soon as this server accepts it.
    ///
    /// # Errors
    /// The server does not answer or refuses the request.
    pub async fn replace(&self) -> Result<JoinToken, Failure> {
        let (_, dir) = self.files()?;

        let read = |name: &str| {
            let path = dir.join("pki").join(name);
            std::fs::read(&path).step(&format!("cannot read {}", path.display()))
        };

        let authority = IssuedCertificate::from_pem(&read("ca.crt")?, &read("ca.key")?)
            .and_then(|issued| CertificateAuthority::from_issued(issued).ok());

        let authority = authority
            .ok_or("its files are damaged")
            .step("cannot use the cluster CA")?;

        let token = JoinToken::generate(&authority).step("cannot create a token")?;

        let agents = joining::token_secret(
            AgentToken::of(&token).bootstrap_token(),
            "Lets worker nodes join, see the file agent-token of a server",
            TokenLimits::default(),
        );

        let secrets = ResourceType::of::<Secret>();
        let what = "replace the join token";
        let created = self
            .client
            .create(&secrets, ObjectPath::collection_in(NAMESPACE), &agents)
            .await;
        created.map_err(|error| refused(what, &error))?;
        let secret = join_token::secret(&token, dir)?;
        let patch = json!({"data": secret["data"]});
        let path = ObjectPath::namespaced(join_token::NAMESPACE, join_token::NAME);

        let result = match self
            .client
            .patch(&secrets, path, PatchKind::Merge, &patch)
            .await
            .map(drop)
        {
            Err(error) if controller_runtime::failure::is_not_found(&error) => self
                .client
                .create(
                    &secrets,
                    ObjectPath::collection_in(join_token::NAMESPACE),
                    &secret,
                )
                .await
                .map(drop),
            result => result,
        };

        result.map_err(|error| refused(what, &error))?;
        let deadline = tokio::time::Instant::now() + ACCEPTED_MAX;

        while !std::fs::read_to_string(dir.join(server_token::FILE)).is_ok_and(|text| token.is(&text)) {
            if tokio::time::Instant::now() >= deadline {
                return Err(Failure::new(
                    FailureCode::TimedOut,
                    "the server has not accepted the new join token",
                )
                .fix("see its log: journalctl -u kontiki"));
            }

            tokio::time::sleep(POLL_PAUSE).await;
        }

        Ok(token)
    }

    /// Whether a token is the join token of servers.
    ///
    /// # Errors
    /// The server does not answer.
    pub async fn is_of_servers(&self, token: &str) -> Result<bool, Failure> {
        match (&self.source, JoinToken::parse(token)) {
            (TokenOrigin::Files(join, _), _) => Ok(join.is(token)),
            (_, Some(token)) => Ok(TokenDraft::of(&token).permanent_id == self.draft().await?.1),
            (_, None) => Ok(false),
        }
    }

    /// Revokes a token, given by its id or as a whole. Nodes that have joined with it remain.
    ///
    /// # Errors
    /// There is no such token, or the server does not answer.
    pub async fn revoke(&self, token: &str) -> Result<String, Failure> {
        let given = AgentToken::parse(token).map(|token| token.bootstrap_token().to_owned());
        let given = JoinToken::parse(token).map(|token| token.id()).or(given);

        let id = given
            .as_deref()
            .unwrap_or(token)
            .split('.')
            .next()
            .unwrap_or_default()
            .to_owned();

        let Some(known) = self.list().await?.into_iter().find(|known| known.id == id) else {
            return Err(
                Failure::new(FailureCode::NotFound, format!("no such token: {id}"))
                    .fix("list the tokens with: kontiki token list"),
            );
        };

        let prefix = if known.role != "agent" {
            invitation::PREFIX
        } else {
            SECRET_PREFIX
        };

        let name = format!("{prefix}{id}");
        let secrets = ResourceType::of::<Secret>();

        if known.role != "agent" {
            // Any write breaks the seal, so the token stays revoked if its Secret is restored.
            let patch = json!({"metadata": {"annotations": {"revoked": Timestamp::now()}}});

            let broken = self
                .client
                .patch(
                    &LEASES,
                    ObjectPath::namespaced(NAMESPACE, &name),
                    PatchKind::Merge,
                    &patch,
                )
                .await;

            if let Some(error) = broken
                .err()
                .filter(|error| !controller_runtime::failure::is_not_found(error))
            {
                return Err(refused("revoke the token", &error));
            }
        }

        // The servers would create the Secret of their own token again.
        let result = if self.draft().await?.1 == id {
            let patch = json!({"data": {ACCEPTED: STANDARD.encode("false")}});

            self.client
                .patch(
                    &secrets,
                    ObjectPath::namespaced(NAMESPACE, &name),
                    PatchKind::Merge,
                    &patch,
                )
                .await
                .map(drop)
        } else {
            self.client
                .delete(&secrets, NAMESPACE, &name, &DeleteOptions::default())
                .await
        };

        result.map_err(|error| refused("revoke the token", &error))?;
        Ok(id)
    }
}

fn refused(what: &str, error: &kube::Error) -> Failure {
    let why = match error {
        kube::Error::Api(_) => controller_runtime::failure::message(error),
        _ => command::failure::with_causes(error),
    };

    let fix = match error {
        kube::Error::Api(status) if matches!(status.code, 401 | 403) => {
            "use the kubeconfig of a user with the role cluster-admin"
        }
        kube::Error::Api(_) => "see `kontiki status`",
        _ => "check that the server runs, or set --server",
    };

    Failure::new(FailureCode::Other, format!("cannot {what}"))
        .why(why)
        .fix(fix)
}
