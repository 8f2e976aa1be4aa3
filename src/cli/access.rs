//! Flags for authentication and authorization. Their names and file formats are those of kube-apiserver.
//!
//! Upstream: `pkg/kubeapiserver/options`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ::access::AuthorizationMode;
use ::access::authn::AnonymousAuthConfig;
use apiserver::{
    AuthorizationWebhooks, ExternalAuthenticators, OidcRegistration, RequestHeaderConfig, TokenWebhook,
    read_authentication, read_authorizers, read_token_file,
};
use clap::Args;
use command::failure::{Failure, FailureCode, with_causes};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::compose::AccessConfig;

#[derive(Debug, Args)]
pub(super) struct AccessFlags {
    /// File with an AuthenticationConfiguration: OpenID Connect issuers and anonymous access.
    #[arg(long)]
    authentication_config: Option<PathBuf>,
    /// Client with which users of the web UI sign in; an audience of an issuer in --authentication-config.
    #[arg(long, value_name = "ID")]
    ui_oidc_client_id: Option<String>,
    /// File with the secret of that client, unless it is a public one.
    #[arg(long, value_name = "FILE")]
    ui_oidc_client_secret_file: Option<PathBuf>,
    /// Scopes that the web UI requests besides openid.
    #[arg(
        long,
        value_name = "SCOPES",
        value_delimiter = ',',
        default_value = "email,profile"
    )]
    ui_oidc_scopes: Vec<String>,
    /// File with an AuthorizationConfiguration: the authorizers, also webhooks, and their order; Node and RBAC if not given.
    #[arg(long)]
    authorization_config: Option<PathBuf>,
    /// Whether requests without credentials are accepted as system:anonymous.
    #[arg(long, action = clap::ArgAction::Set)]
    anonymous_auth: Option<bool>,
    /// File with static tokens, one TOKEN,USER,UID,"GROUPS" per line; read when the server starts.
    #[arg(long)]
    token_auth_file: Option<PathBuf>,
    /// Kubeconfig of a webhook that reviews the tokens that no other authenticator accepts.
    #[arg(long)]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// How long the webhook's responses are cached.
    #[arg(long, default_value = "2m0s", value_parser = duration)]
    authentication_token_webhook_cache_ttl: Duration,
    /// Version of authentication.k8s.io in requests to the webhook.
    #[arg(long, default_value = "v1beta1", value_parser = ["v1", "v1beta1"])]
    authentication_token_webhook_version: String,
    /// CA certificates of authenticating proxies, which may name the user of a request in headers.
    #[arg(long)]
    requestheader_client_ca_file: Option<PathBuf>,
    /// Common names in the certificates of these proxies; any if not given.
    #[arg(long, value_delimiter = ',')]
    requestheader_allowed_names: Vec<String>,
    /// Headers with the name of the user.
    #[arg(long, value_delimiter = ',', default_value = "X-Remote-User")]
    requestheader_username_headers: Vec<String>,
    /// Headers with the UID of the user.
    #[arg(long, value_delimiter = ',', default_value = "X-Remote-Uid")]
    requestheader_uid_headers: Vec<String>,
    /// Headers with the groups of the user.
    #[arg(long, value_delimiter = ',', default_value = "X-Remote-Group")]
    requestheader_group_headers: Vec<String>,
    /// Prefixes of headers with further attributes of the user.
    #[arg(long, value_delimiter = ',', default_value = "X-Remote-Extra-")]
    requestheader_extra_headers_prefix: Vec<String>,
}

impl AccessFlags {
    /// Reads the files that the flags name.
    pub(super) fn read(&self) -> Result<AccessConfig, Failure> {
        let refused = |what: &str, why: &dyn std::error::Error| {
            Failure::new(FailureCode::Usage, format!("cannot use {what}")).why(with_causes(why))
        };

        let mut issuers = Vec::new();

        let mut anonymous = self.anonymous_auth.map(|enabled| AnonymousAuthConfig {
            enabled,
            ..AnonymousAuthConfig::default()
        });

        if let Some(path) = &self.authentication_config {
            let read =
                read_authentication(path).map_err(|error| refused("--authentication-config", &error))?;

            if read.anonymous.is_some() && anonymous.is_some() {
                return Err(Failure::new(
                    FailureCode::Usage,
                    "--anonymous-auth flag cannot be set when anonymous field is configured in authentication configuration file",
                ));
            }

            anonymous = anonymous.or(read.anonymous);
            issuers = read.jwt;
        }

        let webhook = self
            .authentication_token_webhook_config_file
            .as_ref()
            .map(|path| TokenWebhook {
                kubeconfig: path.clone(),
                version: self.authentication_token_webhook_version.clone(),
                cache_ttl: self.authentication_token_webhook_cache_ttl,
            });

        let mut remotes = ExternalAuthenticators::new(&issuers, webhook.as_ref())
            .map_err(|error| refused("the configured token issuers and webhook", &error))?;

        if let Some(path) = &self.token_auth_file {
            let file = read_token_file(path).map_err(|error| refused("--token-auth-file", &error))?;
            remotes = remotes.with_file(file);
        }

        let (authorizers, webhooks) = match &self.authorization_config {
            None => (AuthorizationMode::DEFAULT.to_vec(), Arc::default()),
            Some(path) => {
                let read = read_authorizers(path)
                    .and_then(|read| Ok((read.modes, Arc::new(AuthorizationWebhooks::new(read.webhooks)?))));

                read.map_err(|error| refused("--authorization-config", &error))?
            }
        };

        let request_header = self.request_header()?;

        Ok(AccessConfig {
            anonymous: anonymous.unwrap_or_default(),
            remotes: self.with_page(remotes)?,
            authorizers,
            webhooks,
            request_header,
        })
    }

    fn with_page(&self, remotes: ExternalAuthenticators) -> Result<ExternalAuthenticators, Failure> {
        let refused =
            |flag: &str| Failure::new(FailureCode::Usage, format!("cannot use --ui-oidc-client-{flag}"));

        let secret = self
            .ui_oidc_client_secret_file
            .as_deref()
            .map(::access::text_file::read)
            .transpose();

        let secret = secret.map_err(|error| refused("secret-file").why(with_causes(&error)))?;

        let Some(id) = &self.ui_oidc_client_id else {
            return secret.map_or(Ok(remotes), |_| {
                Err(refused("secret-file").fix("add --ui-oidc-client-id"))
            });
        };

        let secret = secret.map(|text| text.trim().to_owned());

        let registration = OidcRegistration {
            client_id: id.clone(),
            secret,
            scopes: self.ui_oidc_scopes.clone(),
        };

        remotes.with_page(registration).ok_or_else(|| {
            refused("id")
                .why(format!(
                    "no issuer has the audience {id}, so its tokens would be refused"
                ))
                .fix("add it to the audiences of an issuer in the file of --authentication-config")
        })
    }

    fn request_header(&self) -> Result<Option<RequestHeaderConfig>, Failure> {
        let Some(path) = &self.requestheader_client_ca_file else {
            return Ok(None);
        };

        let refused = |why: &dyn std::fmt::Display| {
            Failure::new(FailureCode::Usage, "cannot use --requestheader-client-ca-file")
                .why(format!("{}: {why}", path.display()))
        };

        let pem = ::access::text_file::read_to_string(path).map_err(|error| refused(&error))?;
        let authorities = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
        let authorities = authorities.map_err(|error| refused(&error))?;

        if authorities.is_empty() {
            return Err(refused(&"it contains no certificate"));
        }

        Ok(Some(RequestHeaderConfig {
            authorities,
            allowed_names: self.requestheader_allowed_names.clone(),
            username_headers: self.requestheader_username_headers.clone(),
            uid_headers: self.requestheader_uid_headers.clone(),
            group_headers: self.requestheader_group_headers.clone(),
            extra_prefixes: self.requestheader_extra_headers_prefix.clone(),
        }))
    }
}

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let parsed = values::duration::parse(text).map_err(|error| format!("{error}; an example is 2m0s"))?;
    Duration::try_from(parsed).map_err(|_| "the duration is negative".to_owned())
}
