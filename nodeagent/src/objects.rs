//! API objects that pods refer to.
//!
//! The ConfigMaps and Secrets of pods are cached; see [`watched`]. Services are watched, because the environment of every
//! container contains them. Tokens are cached until four fifths of their lifetime have passed.
//!
//! Upstream: `pkg/kubelet/configmap`, `pkg/kubelet/secret`, `pkg/kubelet/token`.

pub mod certificates;
pub mod trust_bundles;
mod watched;

use std::collections::BTreeMap;
use std::sync::Arc;

use ::controller_runtime::failure::is_not_found;
use ::controller_runtime::{Cache, Client, ObjectKey, ResourceType, TypedObject, WatchSource};
use controller_runtime::ObjectPath;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service, ServiceAccount};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::certificates::PodCertificates;
use self::trust_bundles::TrustBundleCache;
use self::watched::{ConfigMapOrSecret, WatchedObjects};
use crate::request::{LONG, SHORT, within};

/// A token is renewed after this time at the latest, like upstream's.
const TOKEN_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);

/// The uid and the namespace of the pod that needs an object.
pub type PodIdentity<'a> = (&'a str, &'a str);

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
struct IssuedPodToken {
    token: String,
    refresh_at: Timestamp,
    expires_at: Timestamp,
}

/// An object that a pod needs is missing or cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the {kind} {name:?}: {}", ::controller_runtime::failure::message(.error))]
pub struct ObjectReadError {
    kind: String,
    name: String,
    error: Box<kube::Error>,
}

impl From<ObjectReadError> for String {
    fn from(error: ObjectReadError) -> String {
        error.to_string()
    }
}

/// Reads and caches the objects.
#[derive(Clone)]
pub struct PodObjectCache {
    pub certificates: PodCertificates,
    pub trust_bundles: TrustBundleCache,
    client: Client,
    services: Cache<TypedObject<Service>>,
    config_maps: WatchedObjects<ConfigMap>,
    secrets: WatchedObjects<Secret>,
    tokens: Arc<Mutex<BTreeMap<TokenKey, IssuedPodToken>>>,
    /// The tokens for credential providers. Unlike those of volumes, they are renewed only when they are used.
    pull_tokens: Arc<Mutex<BTreeMap<TokenKey, IssuedPodToken>>>,
}

impl PodObjectCache {
    /// Starts to watch Services until `shutdown`.
    pub fn new(client: Client, shutdown: CancellationToken) -> Self {
        let services = Cache::new();
        let config_maps = WatchedObjects::new(client.clone(), shutdown.clone());
        let secrets = WatchedObjects::new(client.clone(), shutdown.clone());
        let source = WatchSource::all(&ResourceType::of::<Service>());
        tasks::spawn(services.follow(client.clone(), source, shutdown.clone()));

        PodObjectCache {
            certificates: PodCertificates::new(client.clone()),
            trust_bundles: TrustBundleCache::new(client.clone(), shutdown),
            client,
            services,
            config_maps,
            secrets,
            tokens: Arc::default(),
            pull_tokens: Arc::default(),
        }
    }

    /// The same objects with the tokens for credential providers.
    pub fn for_pulls(&self) -> Self {
        PodObjectCache {
            tokens: Arc::clone(&self.pull_tokens),
            ..self.clone()
        }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns all Services. Waits for the first list.
    pub async fn services(&self) -> Vec<Arc<TypedObject<Service>>> {
        self.services.synced().await;
        self.services.all()
    }

    /// Returns the Services that are known so far, for pods that start without an API server.
    pub fn known_services(&self) -> Vec<Arc<TypedObject<Service>>> {
        self.services.all()
    }

    /// Keeps the ConfigMaps and Secrets that a pod reads, until [`PodObjectCache::forget`]. The result is notified of their changes.
    pub fn register(&self, pod_uid: &str) -> Arc<Notify> {
        let changed = Arc::new(Notify::new());
        self.config_maps.register(pod_uid, &changed);
        self.secrets.register(pod_uid, &changed);
        changed
    }

    /// Returns a ConfigMap of a pod, if it exists.
    pub async fn pod_config_map(
        &self,
        (uid, namespace): PodIdentity<'_>,
        name: &str,
    ) -> Result<Option<ConfigMap>, kube::Error> {
        self.config_maps.get(uid, &ObjectKey::new(namespace, name)).await
    }

    /// Returns a Secret of a pod, if it exists.
    pub async fn pod_secret(
        &self,
        (uid, namespace): PodIdentity<'_>,
        name: &str,
    ) -> Result<Option<Secret>, kube::Error> {
        self.secrets.get(uid, &ObjectKey::new(namespace, name)).await
    }

    /// Reads a ConfigMap that a pod will need, unless the pod has read it.
    pub async fn keep_config_map(&self, pod: PodIdentity<'_>, name: &str) {
        keep(&self.config_maps, pod, name).await;
    }

    /// Reads a Secret that a pod will need, unless the pod has read it.
    pub async fn keep_secret(&self, pod: PodIdentity<'_>, name: &str) {
        keep(&self.secrets, pod, name).await;
    }

    /// Reads the settings of the cluster from the server. A cluster without their ConfigMap has none.
    pub async fn cluster_settings(&self) -> Result<BTreeMap<String, String>, kube::Error> {
        let kind = ResourceType::of::<ConfigMap>();
        let read = within(
            SHORT,
            self.client
                .get::<ConfigMap>(&kind, "kube-system", "kontiki-settings"),
        )
        .await;

        Ok(optional(read)?
            .and_then(|settings| settings.data)
            .unwrap_or_default())
    }

    /// Reads a Secret from the server, if it exists.
    pub async fn secret(&self, namespace: &str, name: &str) -> Result<Option<Secret>, kube::Error> {
        optional(
            within(
                SHORT,
                self.client.get(&ResourceType::of::<Secret>(), namespace, name),
            )
            .await,
        )
    }

    /// Returns an object of any kind, if it exists.
    pub async fn tree(
        &self,
        resource: &ResourceType,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, kube::Error> {
        optional(within(SHORT, self.client.get(resource, namespace, name)).await)
    }

    /// Returns an object that a pod needs.
    pub async fn required(
        &self,
        resource: &ResourceType,
        namespace: &str,
        name: &str,
    ) -> Result<Value, ObjectReadError> {
        let read = within(SHORT, self.client.get(resource, namespace, name)).await;

        read.map_err(|error| ObjectReadError {
            kind: resource.kind.to_string(),
            name: name.to_owned(),
            error: Box::new(error),
        })
    }

    /// Returns the end of the token that [`PodObjectCache::token`] has returned.
    pub fn token_expiry(&self, key: &TokenKey) -> Option<Timestamp> {
        self.tokens.lock().get(key).map(|token| token.expires_at)
    }

    /// Returns a token for a pod, from the cache unless it is due for renewal.
    pub async fn token(&self, key: TokenKey, now: Timestamp) -> Result<String, kube::Error> {
        let known = self.tokens.lock().get(&key).cloned();

        if let Some(token) = known.as_ref().filter(|token| now < token.refresh_at) {
            return Ok(token.token.clone());
        }

        match self.request(&key, now).await {
            Ok(token) => {
                let text = token.token.clone();

                self.tokens.lock().insert(key, token);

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

    async fn request(&self, key: &TokenKey, now: Timestamp) -> Result<IssuedPodToken, kube::Error> {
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

        let path = ObjectPath::namespaced(&key.namespace, &key.service_account).subresource("token");

        let answer = within(
            LONG,
            self.client
                .create_whole(&ResourceType::of::<ServiceAccount>(), path, &request),
        )
        .await?;

        let status = &answer["status"];
        let lifetime = SignedDuration::from_secs(key.expiration_seconds);

        let expires_at = status["expirationTimestamp"]
            .as_str()
            .and_then(|time| time.parse().ok());

        let expires_at: Timestamp = expires_at.unwrap_or(now + lifetime);
        let refresh_at = now + (expires_at.duration_since(now) * 4 / 5).min(TOKEN_AGE_MAX);
        let token = status["token"].as_str().unwrap_or_default().to_owned();

        Ok(IssuedPodToken {
            token,
            refresh_at,
            expires_at,
        })
    }

    /// Returns the time at which the first of a pod's tokens has to be renewed.
    pub fn token_refresh_at(&self, pod_uid: &str) -> Option<Timestamp> {
        let tokens = self.tokens.lock();

        tokens
            .iter()
            .filter(|(key, _)| key.pod_uid == pod_uid)
            .map(|(_, token)| token.refresh_at)
            .min()
    }

    /// Removes the tokens and keys of a pod, and the objects that no other pod uses.
    pub fn forget(&self, pod_uid: &str) {
        self.certificates.forget(pod_uid);
        self.config_maps.forget(pod_uid);
        self.secrets.forget(pod_uid);

        for tokens in [&self.tokens, &self.pull_tokens] {
            tokens.lock().retain(|key, _| key.pod_uid != pod_uid);
        }
    }
}

async fn keep<K: ConfigMapOrSecret>(
    objects: &WatchedObjects<K>,
    (uid, namespace): PodIdentity<'_>,
    name: &str,
) {
    let key = ObjectKey::new(namespace, name);

    // The API accepts a pull secret without a name.
    if !name.is_empty() && !objects.has(uid, &key) {
        // The start of the container that needs the object reports a failure.
        let _ = objects.get(uid, &key).await;
    }
}

fn optional<K>(result: Result<K, kube::Error>) -> Result<Option<K>, kube::Error> {
    match result {
        Err(error) if is_not_found(&error) => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

    use kube::client::Body;

    use super::*;

    /// The tokens of the server are numbered from 0.
    fn objects(is_down: &Arc<AtomicBool>) -> PodObjectCache {
        let is_down = Arc::clone(is_down);
        let count = Arc::new(AtomicU32::new(0));

        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (code, tree) = if request.uri().path().ends_with("/token") && !is_down.load(Relaxed) {
                (
                    201,
                    json!({ "metadata": {}, "status": { "token": count.fetch_add(1, Relaxed).to_string() } }),
                )
            } else {
                (500, json!({ "kind": "Status", "status": "Failure", "code": 500 }))
            };

            let response = http::Response::builder()
                .status(code)
                .body(Body::from(tree.to_string().into_bytes()));

            std::future::ready(Ok::<_, Infallible>(response.expect("a response")))
        });

        PodObjectCache::new(
            Client::new(kube::Client::new(service, "a")),
            CancellationToken::new(),
        )
    }

    /// The token of a pod at a time. Its lifetime and the time are in hours.
    async fn token(objects: &PodObjectCache, pod: &str, lifetime: i64, hour: i64) -> Option<String> {
        let key = TokenKey {
            namespace: "a".into(),
            service_account: "default".into(),
            pod_name: pod.into(),
            pod_uid: pod.into(),
            audience: String::new(),
            expiration_seconds: lifetime * 3600,
        };

        objects
            .token(key, Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hour))
            .await
            .ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_renewed_after_four_fifths_of_its_lifetime_or_a_day() {
        for (lifetime, renewal) in [(10, 8), (1000, 24)] {
            let objects = objects(&Arc::default());

            for (hour, expected) in [(0, "0"), (renewal - 1, "0"), (renewal, "1")] {
                assert_eq!(
                    token(&objects, "p", lifetime, hour).await.as_deref(),
                    Some(expected),
                    "{hour}"
                );
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_outlasts_the_server_until_it_expires_or_its_pod_ends() {
        let is_down = Arc::<AtomicBool>::default();
        let objects = objects(&is_down);

        for pod in ["kept", "ended"] {
            token(&objects, pod, 10, 0).await.expect("a token");
        }

        is_down.store(true, Relaxed);
        objects.forget("ended");
        assert_eq!(token(&objects, "ended", 10, 1).await, None);
        assert_eq!(token(&objects, "kept", 10, 9).await.as_deref(), Some("0"));
        assert_eq!(token(&objects, "kept", 10, 10).await, None);
    }
}
