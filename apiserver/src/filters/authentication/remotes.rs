//! Authenticators for tokens that this cluster did not issue: a token file,
//! external issuers, and a webhook.

use super::issuer::OidcIssuer;
use super::page_client::{OidcPageClient, OidcRegistration};
use super::webhook::WebhookTokenAuthenticator;
use crate::config_files::ConfigFileError;
use crate::remote::{self, HttpsError};
use access::authn::configuration::JwtConfiguration;
use access::authn::{TokenFile, TokenIdentity};
use jiff::Timestamp;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Why the external authenticators cannot be used as configured.
#[derive(Debug, thiserror::Error)]
pub enum AuthenticatorConfigError {
    /// The kubeconfig of the webhook is invalid.
    #[error(transparent)]
    Webhook(#[from] ConfigFileError),
    /// The authorities of an issuer are invalid.
    #[error("jwt[{at}].issuer.certificateAuthority: Invalid value: \"<omitted>\": {why}")]
    Authority {
        /// Index of the issuer in the configuration.
        at: usize,
        /// What is wrong with them.
        why: String,
    },
}

/// A webhook that reviews tokens.
#[derive(Clone, Debug)]
pub struct TokenWebhook {
    /// Kubeconfig with the address and credentials of the webhook.
    pub kubeconfig: PathBuf,
    /// Version of `authentication.k8s.io` in which reviews are sent.
    pub version: String,
    /// Time for which its answers are cached.
    pub cache_ttl: Duration,
}

/// The external authenticators in the order in which they are asked. None by default.
#[derive(Default)]
pub struct ExternalAuthenticators {
    pub(crate) file: TokenFile,
    issuers: Vec<Arc<OidcIssuer>>,
    webhook: Option<WebhookTokenAuthenticator>,
    pub(super) page_client: Option<OidcPageClient>,
}

/// A token and the audiences that it must be valid for.
#[derive(Clone, Copy)]
pub(super) struct TokenQuery<'a> {
    pub(super) token: &'a str,
    /// The issuers of this cluster.
    pub(super) issuers: &'a [String],
    /// The audiences asked for; empty stands for those of the API server.
    pub(super) wanted: &'a [String],
    /// The audiences of the API server.
    pub(super) own: &'a [String],
    /// The audiences in both lists. A token without audiences is valid for them.
    pub(super) common: &'a [String],
}

impl ExternalAuthenticators {
    /// Authenticators from validated configurations.
    pub fn new(
        issuers: &[JwtConfiguration],
        webhook: Option<&TokenWebhook>,
    ) -> Result<Self, AuthenticatorConfigError> {
        let authority = |at, error: HttpsError| AuthenticatorConfigError::Authority {
            at,
            why: error.to_string(),
        };

        let issuers = issuers.iter().enumerate().map(|(at, jwt)| {
            OidcIssuer::new(jwt.clone())
                .map(Arc::new)
                .map_err(|error| authority(at, error))
        });

        let webhook = webhook.map(|webhook| {
            let remote = remote::read(&webhook.kubeconfig)?;

            Ok::<_, AuthenticatorConfigError>(WebhookTokenAuthenticator::new(
                remote,
                &webhook.version,
                webhook.cache_ttl,
            ))
        });

        Ok(Self {
            file: TokenFile::default(),
            issuers: issuers.collect::<Result<_, _>>()?,
            webhook: webhook.transpose()?,
            page_client: None,
        })
    }

    pub(crate) fn issuers(&self) -> Vec<&JwtConfiguration> {
        self.issuers.iter().map(|issuer| issuer.configuration()).collect()
    }

    pub(crate) fn webhook_url(&self) -> Option<&str> {
        self.webhook.as_ref().map(|webhook| webhook.remote.url.as_str())
    }

    /// Adds a token file, which is searched first.
    #[must_use]
    pub fn with_file(self, file: TokenFile) -> Self {
        Self { file, ..self }
    }

    /// Lets users of the web page sign in at the first issuer that has the client as an audience; `None` if none has.
    pub fn with_page(self, registration: OidcRegistration) -> Option<Self> {
        let issuer = self
            .issuers
            .iter()
            .find(|issuer| issuer.has_audience(&registration.client_id))?
            .clone();

        Some(Self {
            page_client: Some(OidcPageClient::new(issuer, registration)),
            ..self
        })
    }

    pub(super) fn start(&self, stopping: &CancellationToken) {
        for issuer in &self.issuers {
            let issuer = issuer.clone();
            let stopping = stopping.clone();

            tasks::spawn(panics::retrying("oidc", move || {
                issuer.clone().run(stopping.clone())
            }));
        }
    }

    pub(super) fn has_issuer(&self, url: &str) -> bool {
        self.issuers.iter().any(|issuer| issuer.url() == url)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.file.is_empty() && self.issuers.is_empty() && self.webhook.is_none()
    }

    /// The webhook, if it may be asked about a token.
    pub(super) fn webhook_for(&self, token: &str) -> Option<&WebhookTokenAuthenticator> {
        self.webhook.as_ref().filter(|_| self.file.user(token).is_none())
    }

    /// The user of a token, or the errors of all authenticators that were asked.
    pub(super) async fn identify(
        &self,
        question: TokenQuery<'_>,
        now: Timestamp,
    ) -> Result<TokenIdentity, Vec<String>> {
        let TokenQuery {
            token,
            issuers,
            wanted,
            own,
            common,
        } = question;

        if let Some(user) = self.file.user(token).filter(|_| !common.is_empty()) {
            return Ok(TokenIdentity {
                user: Arc::new(user.clone()),
                audiences: common.to_vec(),
                secret: None,
            });
        }

        let mut errors = Vec::new();

        let named = self
            .issuers
            .iter()
            .filter(|issuer| !common.is_empty() && issuer.is_named_by(token));

        // Only the cluster knows whether the account or the pod of one of its tokens still exists.
        let named: Vec<_> = named
            .filter(|issuer| !issuers.iter().any(|url| url == issuer.url()))
            .collect();

        for issuer in named {
            match issuer.user(token, now).await {
                Ok(user) => {
                    return Ok(TokenIdentity {
                        user: Arc::new(user),
                        audiences: common.to_vec(),
                        secret: None,
                    });
                }
                Err(error) => errors.push(error.to_string()),
            }
        }

        if let Some(webhook) = &self.webhook {
            let wanted = if wanted.is_empty() { own } else { wanted };

            match webhook.identify(token, wanted, own).await {
                Ok(identified) => return Ok(identified),
                Err(why) => errors.extend(why),
            }
        }

        Err(errors)
    }
}
