//! Authentication and impersonation: finds the user of a request. The rules are
//! in the access crate; this module fetches what they need from other servers,
//! the keys of issuers and the answers of token webhooks.
//!
//! Upstream: `pkg/kubeapiserver/authenticator`, `k8s.io/apiserver/pkg/endpoints/filters/impersonation`.

mod front_proxy;
mod issuer;
mod page_client;
mod remotes;
mod webhook;

pub(crate) use front_proxy::FrontProxyVerifier;
pub use front_proxy::RequestHeaderConfig;
pub use page_client::OidcRegistration;
pub use remotes::{AuthenticatorConfigError, ExternalAuthenticators, TokenWebhook};

use crate::filters::authorization::PermissionSnapshot;
use crate::filters::revocation::ConnectionCredentials;
use crate::resources::catalog::Catalog;
use crate::resources::settings::TokenSettings;
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::codec::StorageCodec;
use crate::resources::storage::objects::StoredObjectView;
use access::UserInfo;
use access::authn::{
    self, AnonymousAuthConfig, BearerCredential, RequestCredentials, TokenIdentity, Unauthorized,
    impersonation,
};
use access::pki::JoinToken;
use access::rbac::RequestAttributes;
use access::tokens::legacy::LegacyTokenSecret;
use access::tokens::{ServiceAccountSigner, TokenVerifier, TokenVerifyError};
use arc_swap::ArcSwap;
use http::HeaderMap;
use jiff::Timestamp;
use raft_store::Store;
use remotes::TokenQuery;
use std::net::IpAddr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The user of the join token. Its permissions belong to the token, and not to this name.
pub const JOIN_TOKEN_USER: &str = "kontiki:join-token";

/// Tells whether a token is the present join token of the cluster.
pub type JoinTokenCheck = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// What the transport knows about the sender before a header is read.
#[derive(Clone)]
pub(crate) enum TransportIdentity {
    /// No client certificate that names a user; the headers identify the sender.
    Unknown,
    /// A client certificate that cannot be parsed or has expired.
    Unreadable,
    /// The user of a client certificate or of an in-memory client.
    Known(Arc<UserInfo>),
    /// A proxy that may name the user in headers. Without them, it acts for itself.
    FrontProxy(Box<TransportIdentity>),
}

impl TransportIdentity {
    /// The user that a verified certificate (DER) names. The one for node agents names none: a node can give the address of
    /// a server as its own, and the proxy of that node would then call the API with every permission (CVE-2022-3294).
    pub(crate) fn of_certificate(der: Option<&[u8]>) -> Self {
        let Some(der) = der else {
            return Self::Unknown;
        };

        let Some(user) = authn::user_of_certificate(der) else {
            return Self::Unreadable;
        };

        if user.name.is_empty() || user.name == access::users::KUBELET_CLIENT {
            return Self::Unknown;
        }

        Self::Known(Arc::new(user))
    }

    /// The user that the client certificate names, also if it is that of a proxy.
    pub(crate) fn user(&self) -> Option<&UserInfo> {
        match self {
            Self::Known(user) => Some(user),
            Self::FrontProxy(own) => own.user(),
            Self::Unknown | Self::Unreadable => None,
        }
    }
}

/// The origin of a request, as its transport knows it.
#[derive(Clone)]
pub(crate) struct RequestOrigin {
    pub(crate) caller: TransportIdentity,
    /// Address of the client; `None` for requests of this process.
    pub(crate) peer: Option<IpAddr>,
}

/// The connection of a request from the network, in its extensions.
#[derive(Clone)]
pub(crate) struct ConnectionInfo {
    pub(crate) connection: listener::TrackedConnection,
    /// When the client certificate expires.
    pub(crate) expiry: Option<Timestamp>,
    /// Whether the certificate is the one that the servers of this cluster show to node agents.
    pub(crate) is_server: bool,
    pub(crate) credentials: Arc<ConnectionCredentials>,
}

/// Access to the stored objects that a token is bound to.
pub(crate) struct TokenObjects<'a> {
    pub(crate) store: &'a Store,
    pub(crate) codec: &'a StorageCodec,
    pub(crate) catalog: &'a Catalog,
}

/// The result of authentication.
pub(crate) struct AuthenticatedUser {
    pub(crate) user: ApiResult<Arc<UserInfo>>,
    /// The token, if it is stored in a Secret. Its use is recorded there, whether it was accepted or not.
    pub(crate) secret: Option<LegacyTokenSecret>,
    pub(crate) proof: AuthenticationMethod,
}

/// What has identified the user of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AuthenticationMethod {
    /// A client certificate, or the identity of an in-memory client.
    Connection,
    /// The headers of a proxy, which has checked a credential that this server never sees.
    FrontProxy,
    /// The result of [`authn::bearer`], wherever the request has it.
    #[default]
    Bearer,
    /// The join token of the cluster, as a bearer token.
    JoinToken,
}

impl AuthenticatedUser {
    fn without_secret(user: ApiResult<Arc<UserInfo>>, proof: AuthenticationMethod) -> Self {
        Self {
            user,
            secret: None,
            proof,
        }
    }
}

/// Authenticates requests.
pub(crate) struct RequestAuthenticator {
    signer: ServiceAccountSigner,
    anonymous: AnonymousAuthConfig,
    accepts_bootstrap_tokens: bool,
    /// Replaced with its cache when the settings change, so that no token of a removed issuer stays valid.
    own: ArcSwap<ClusterTokens>,
    impersonation: impersonation::Impersonation,
    remotes: ExternalAuthenticators,
    request_header: Option<Arc<RequestHeaderConfig>>,
    join_token: Option<JoinTokenCheck>,
}

/// Verifies the tokens of this cluster.
struct ClusterTokens {
    tokens: TokenSettings,
    authenticator: authn::Authenticator,
}

impl ClusterTokens {
    fn new(
        signer: &ServiceAccountSigner,
        anonymous: &AnonymousAuthConfig,
        accepts_bootstrap_tokens: bool,
        tokens: TokenSettings,
    ) -> Self {
        let verifier = TokenVerifier::new(signer.clone(), tokens.issuer(), tokens.audiences())
            .with_earlier(&tokens.issuers);

        let authenticator = authn::Authenticator::new(verifier, anonymous.clone());

        Self {
            authenticator: authenticator.with_bootstrap_tokens(accepts_bootstrap_tokens),
            tokens,
        }
    }
}

impl RequestAuthenticator {
    pub(crate) fn new(
        signer: ServiceAccountSigner,
        anonymous: AnonymousAuthConfig,
        remotes: ExternalAuthenticators,
        request_header: Option<Arc<RequestHeaderConfig>>,
        accepts_bootstrap_tokens: bool,
        join_token: Option<JoinTokenCheck>,
    ) -> Self {
        let own = ClusterTokens::new(
            &signer,
            &anonymous,
            accepts_bootstrap_tokens,
            TokenSettings::default(),
        );

        Self {
            own: ArcSwap::from_pointee(own),
            accepts_bootstrap_tokens,
            signer,
            anonymous,
            impersonation: impersonation::Impersonation::default(),
            remotes,
            request_header,
            join_token,
        }
    }

    /// Accepts the tokens of these issuers and audiences from now on.
    pub(crate) fn accept(&self, tokens: &TokenSettings) {
        if self.own.load().tokens != *tokens {
            let own = ClusterTokens::new(
                &self.signer,
                &self.anonymous,
                self.accepts_bootstrap_tokens,
                tokens.clone(),
            );

            self.own.store(Arc::new(own));
        }
    }

    /// Whether the configuration of this server has an external issuer with this URL.
    pub(crate) fn is_external(&self, issuer: &str) -> bool {
        self.remotes.has_issuer(issuer)
    }

    pub(crate) fn page_client(&self) -> Option<&page_client::OidcPageClient> {
        self.remotes.page_client.as_ref()
    }

    /// Starts to fetch the keys of external issuers.
    pub(crate) fn start(&self, stopping: &CancellationToken) {
        self.remotes.start(stopping);
    }

    /// The user of a request before impersonation.
    pub(crate) async fn authenticate(
        &self,
        origin: &RequestOrigin,
        credentials: RequestCredentials<'_>,
        now: Timestamp,
        stored: TokenObjects<'_>,
    ) -> AuthenticatedUser {
        let mut caller = &origin.caller;

        if let TransportIdentity::FrontProxy(proxy) = caller
            && let Some(settings) = &self.request_header
        {
            if let Some(user) = settings.user(credentials.headers) {
                return AuthenticatedUser::without_secret(
                    Ok(Arc::new(user)),
                    AuthenticationMethod::FrontProxy,
                );
            }

            caller = &**proxy;
        }

        // A client certificate takes precedence over a token.
        match caller {
            TransportIdentity::Known(user) => {
                return AuthenticatedUser::without_secret(Ok(user.clone()), AuthenticationMethod::Connection);
            }
            TransportIdentity::Unreadable => {
                return AuthenticatedUser::without_secret(
                    Err(ApiError::Unauthorized),
                    AuthenticationMethod::Connection,
                );
            }
            TransportIdentity::Unknown | TransportIdentity::FrontProxy(_) => {}
        }

        let headers = credentials.headers;

        let identified = {
            let view = stored.store.view();

            let objects = StoredObjectView {
                codec: stored.codec,
                catalog: stored.catalog,
                view: &view,
            };

            self.own
                .load()
                .authenticator
                .authenticate(credentials, now, &objects)
        };

        let refused = match identified {
            Ok(TokenIdentity { user, secret, .. }) => {
                return AuthenticatedUser {
                    user: Ok(user),
                    secret,
                    proof: AuthenticationMethod::Bearer,
                };
            }
            Err(refused) => refused,
        };

        let user = match (refused, authn::bearer(headers)) {
            (Unauthorized::Token(TokenVerifyError::MarkedInvalid { secret, .. }), _) => {
                return AuthenticatedUser {
                    user: Err(ApiError::Unauthorized),
                    secret: Some(*secret),
                    proof: AuthenticationMethod::Bearer,
                };
            }
            // No webhook is asked about such a token: it may be one with which a server can join.
            (_, Ok(BearerCredential::Token(token))) if JoinToken::parse(&token).is_some() => {
                return AuthenticatedUser::without_secret(
                    self.join_token_user(&token),
                    AuthenticationMethod::JoinToken,
                );
            }
            (Unauthorized::Token(_), Ok(BearerCredential::Token(token))) if !self.remotes.is_empty() => {
                // Boxed, so that this rare case does not enlarge the future of every request.
                Box::pin(self.remote_user(&token, origin.peer, headers, now)).await
            }
            _ => Err(ApiError::Unauthorized),
        };

        AuthenticatedUser::without_secret(user, AuthenticationMethod::Bearer)
    }

    /// The user that `user` impersonates.
    pub(crate) async fn impersonate(
        &self,
        user: &UserInfo,
        wanted: &UserInfo,
        snapshot: &PermissionSnapshot,
        request: &RequestAttributes,
    ) -> ApiResult<UserInfo> {
        let impersonated = snapshot
            .decide(|authorizer| self.impersonation.impersonate(authorizer, user, wanted, request))
            .await?;

        Ok(impersonated)
    }

    /// The user of a token, or the errors of all authenticators that were asked.
    pub(crate) async fn identify(
        &self,
        token: &str,
        audiences: &[String],
        now: Timestamp,
        objects: &StoredObjectView<'_>,
    ) -> Result<TokenIdentity, Vec<String>> {
        let identified = self
            .own
            .load()
            .authenticator
            .identify(token, audiences, now, objects);

        let own_error = match identified {
            Ok(identity) => return Ok(identity),
            Err(error) => error,
        };

        match self.ask_remotes(token, audiences, now).await {
            Ok(identity) => Ok(identity),
            Err(mut errors) => {
                errors.insert(0, own_error.to_string());
                Err(errors)
            }
        }
    }

    fn join_token_user(&self, token: &str) -> ApiResult<Arc<UserInfo>> {
        match &self.join_token {
            Some(is_present) if is_present(token) => {
                Ok(Arc::new(UserInfo::authenticated(JOIN_TOKEN_USER, &[])))
            }
            _ => Err(ApiError::Unauthorized),
        }
    }

    /// The user of a request whose token this cluster did not issue.
    async fn remote_user(
        &self,
        token: &str,
        peer: Option<IpAddr>,
        headers: &HeaderMap,
        now: Timestamp,
    ) -> ApiResult<Arc<UserInfo>> {
        // The guard counts the request among those that wait for the webhook.
        let _waiting = if let Some(webhook) = self.remotes.webhook_for(token)
            && let Some(peer) = peer
        {
            webhook.admit(token, &self.own.load().authenticator.agnostic(&[]), peer, headers)?
        } else {
            None
        };

        match self.ask_remotes(token, &[], now).await {
            Ok(identity) => Ok(identity.user),
            Err(_) => Err(ApiError::Unauthorized),
        }
    }

    /// Asks the external authenticators about a token that this cluster did not issue.
    async fn ask_remotes(
        &self,
        token: &str,
        audiences: &[String],
        now: Timestamp,
    ) -> Result<TokenIdentity, Vec<String>> {
        let own = self.own.load_full();

        let question = TokenQuery {
            issuers: &own.tokens.issuers,
            token,
            wanted: audiences,
            own: &own.authenticator.agnostic(&[]),
            common: &own.authenticator.agnostic(audiences),
        };

        self.remotes.identify(question, now).await
    }
}

/// The user that the headers ask to impersonate.
pub(crate) fn wanted(headers: &HeaderMap) -> ApiResult<Option<UserInfo>> {
    impersonation::wanted(headers).map_err(|missing| ApiError::BadRequest(missing.to_string()))
}
