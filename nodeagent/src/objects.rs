//! API objects that pods refer to.
//!
//! ConfigMaps and Secrets are read when they are needed. Services are watched, because the environment of every
//! container contains them. Tokens are cached until four fifths of their lifetime have passed.
//!
//! Upstream: `pkg/kubelet/configmap`, `pkg/kubelet/secret`, `pkg/kubelet/token`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use ::runtime::failure::is_not_found;
use ::runtime::{Cache, Client, Resource, Source, Typed};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service, ServiceAccount};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

/// A token is renewed after this time at the latest, like upstream's.
const TOKEN_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);

/// Everything that distinguishes two tokens.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenKey {
    pub namespace: String,
    pub service_account: String,
    pub pod_name: String,
    pub pod_uid: String,
    /// The audience of the token; empty for the API server.
    pub audience: String,
    pub expiration_seconds: i64,
}

#[derive(Debug, Clone)]
struct Token {
    token: String,
    refresh_at: Timestamp,
    expires_at: Timestamp,
}

/// An object that a pod needs is missing or cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the {kind} {name:?}: {}", ::runtime::failure::message(.error))]
pub struct ReadError {
    kind: String,
    name: String,
    error: Box<kube::Error>,
}

impl From<ReadError> for String {
    fn from(error: ReadError) -> String {
        error.to_string()
    }
}

/// Reads and caches the objects.
#[derive(Clone)]
pub struct Objects {
    client: Client,
    services: Cache<Typed<Service>>,
    tokens: Arc<Mutex<BTreeMap<TokenKey, Token>>>,
    /// The tokens for credential providers. Unlike those of volumes, they are renewed only when they are used.
    pull_tokens: Arc<Mutex<BTreeMap<TokenKey, Token>>>,
}

impl Objects {
    /// Starts to watch Services until `shutdown`.
    pub fn new(client: Client, shutdown: CancellationToken) -> Self {
        let services = Cache::new();
        let source = Source::all(&Resource::of::<Service>());
        tokio::spawn(services.follow(client.clone(), source, shutdown));
        Objects { client, services, tokens: Arc::default(), pull_tokens: Arc::default() }
    }

    /// The same objects with the tokens for credential providers.
    pub fn for_pulls(&self) -> Self {
        Objects { tokens: Arc::clone(&self.pull_tokens), ..self.clone() }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns all Services. Waits for the first list.
    pub async fn services(&self) -> Vec<Arc<Typed<Service>>> {
        self.services.synced().await;
        self.services.all()
    }

    /// Returns the Services that are known so far, for pods that start without an API server.
    pub fn known_services(&self) -> Vec<Arc<Typed<Service>>> {
        self.services.all()
    }

    /// Returns a ConfigMap, if it exists.
    pub async fn config_map(&self, namespace: &str, name: &str) -> Result<Option<ConfigMap>, kube::Error> {
        optional(self.client.get(&Resource::of::<ConfigMap>(), namespace, name).await)
    }

    /// Returns a Secret, if it exists.
    pub async fn secret(&self, namespace: &str, name: &str) -> Result<Option<Secret>, kube::Error> {
        optional(self.client.get(&Resource::of::<Secret>(), namespace, name).await)
    }

    /// Returns an object of any kind, if it exists.
    pub async fn tree(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, kube::Error> {
        optional(self.client.get(resource, namespace, name).await)
    }

    /// Returns an object that a pod needs.
    pub async fn required(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Value, ReadError> {
        let read = self.client.get(resource, namespace, name).await;
        read.map_err(|error| ReadError {
            kind: resource.kind.to_string(),
            name: name.to_owned(),
            error: Box::new(error),
        })
    }

    /// Returns the end of the token that [`Objects::token`] has returned.
    pub fn token_expiry(&self, key: &TokenKey) -> Option<Timestamp> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner).get(key).map(|token| token.expires_at)
    }

    /// Returns a token for a pod, from the cache unless it is due for renewal.
    pub async fn token(&self, key: TokenKey, now: Timestamp) -> Result<String, kube::Error> {
        let known = self.tokens.lock().unwrap_or_else(PoisonError::into_inner).get(&key).cloned();
        if let Some(token) = known.as_ref().filter(|token| now < token.refresh_at) {
            return Ok(token.token.clone());
        }
        match self.request(&key, now).await {
            Ok(token) => {
                let text = token.token.clone();
                self.tokens.lock().unwrap_or_else(PoisonError::into_inner).insert(key, token);
                Ok(text)
            }
            // The old token is still valid. The next update of the volume tries again.
            Err(error) => match known.filter(|token| now < token.expires_at) {
                Some(token) => {
                    tracing::warn!(%error, pod = key.pod_name, "failed to renew service account token, using the old one");
                    Ok(token.token)
                }
                None => Err(error),
            },
        }
    }

    async fn request(&self, key: &TokenKey, now: Timestamp) -> Result<Token, kube::Error> {
        let audiences = Some(&key.audience).filter(|audience| !audience.is_empty());
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "name": key.pod_name, "uid": key.pod_uid });
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "metadata": {},
            "spec": {
                "audiences": audiences.into_iter().collect::<Vec<_>>(),
                "boundObjectRef": pod,
                "expirationSeconds": key.expiration_seconds,
            },
        });
        let place = (key.namespace.as_str(), key.service_account.as_str(), "token");
        let answer = self.client.create_whole(&Resource::of::<ServiceAccount>(), place, &request).await?;
        let status = &answer["status"];
        let lifetime = SignedDuration::from_secs(key.expiration_seconds);
        let expires_at = status["expirationTimestamp"].as_str().and_then(|time| time.parse().ok());
        let expires_at: Timestamp = expires_at.unwrap_or(now + lifetime);
        let refresh_at = now + (expires_at.duration_since(now) * 4 / 5).min(TOKEN_AGE_MAX);
        let token = status["token"].as_str().unwrap_or_default().to_owned();
        Ok(Token { token, refresh_at, expires_at })
    }

    /// Returns the time at which the first of a pod's tokens has to be renewed.
    pub fn token_refresh_at(&self, pod_uid: &str) -> Option<Timestamp> {
        let tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.iter().filter(|(key, _)| key.pod_uid == pod_uid).map(|(_, token)| token.refresh_at).min()
    }

    /// Removes the tokens of a pod.
    pub fn forget(&self, pod_uid: &str) {
        for tokens in [&self.tokens, &self.pull_tokens] {
            tokens.lock().unwrap_or_else(PoisonError::into_inner).retain(|key, _| key.pod_uid != pod_uid);
        }
    }
}

fn optional<K>(result: Result<K, kube::Error>) -> Result<Option<K>, kube::Error> {
    match result {
        Err(error) if is_not_found(&error) => Ok(None),
        other => other.map(Some),
    }
}
