//! Runs the kubelet's credential provider plugins, and keeps their answers for as long as they allow.
//!
//! Upstream: `pkg/credentialprovider/plugin`.

mod config;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use ::controller_runtime::ResourceType;
use jiff::Timestamp;
use json_tree::{Map, Value, json};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use parking_lot::Mutex;
use proto::cri::AuthConfig;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

use self::config::{CredentialProvider, TokenCacheType};
use super::keyring::{self, PullAuth, PullKeyring, SecretId};
use super::registries::only_for;
use crate::locks::KeyedLocks;
use crate::model::spec;
use crate::objects::{PodObjectCache, TokenKey};

/// How long a provider may run, as in upstream.
const RUN_MAX: Duration = Duration::from_secs(60);
/// Bytes that are read from each output of a provider. A login has a few KiB.
const OUTPUT_MAX: u64 = 1 << 20;
/// Number of answers that are kept. Further ones are used once.
const ANSWERS_MAX: usize = 1024;
const TOKEN_SECONDS: i64 = 3600;

/// The logins of an answer by the pattern of their images.
type Auths = BTreeMap<String, AuthEntry>;
/// The provider, the images that an answer is for, and the account that has got it.
type CacheKey = (String, String, String);

type ServiceAccountCache = Mutex<BTreeMap<String, Value>>;

/// The providers of a node. Clones share the answers.
#[derive(Clone, Default)]
pub struct CredentialProviders {
    all: Vec<CredentialProvider>,
    answers: Arc<Mutex<BTreeMap<CacheKey, (Timestamp, Auths)>>>,
    locks: Arc<KeyedLocks>,
    /// The service account that each pod had at its last start, by the uid of the pod.
    accounts: Arc<ServiceAccountCache>,
}

#[derive(Clone, Deserialize)]
struct AuthEntry {
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CredentialProviderResponse {
    api_version: String,
    kind: String,
    cache_key_type: String,
    cache_duration: Option<String>,
    auth: Option<Auths>,
}

/// The service account of a pod, as a provider sees it.
struct ProviderAccount {
    id: SecretId,
    token: String,
    annotations: Map,
}

impl CredentialProviders {
    /// Reads a configuration. `programs` is the folder of the providers.
    pub fn read(path: &Path, programs: &Path) -> Result<Self, String> {
        Ok(Self {
            all: config::read(path, programs)?,
            ..Self::default()
        })
    }

    /// Returns the logins for a repository, and the names of the providers that have failed.
    pub async fn logins(
        &self,
        repository: &str,
        pod: &Pod,
        objects: &PodObjectCache,
    ) -> (Vec<PullAuth>, Vec<&str>) {
        let mut logins = Vec::new();
        let mut failed = Vec::new();

        for provider in &self.all {
            if !provider
                .match_images
                .iter()
                .any(|pattern| keyring::covers(pattern, repository))
            {
                continue;
            }

            let provided = match account(provider, pod, objects, &self.accounts).await {
                Ok(Some(account)) => {
                    self.provide(provider, repository, Some(account), Timestamp::now())
                        .await
                }
                Ok(None)
                    if provider
                        .token_attributes
                        .as_ref()
                        .is_some_and(|it| it.require_service_account) =>
                {
                    continue;
                }
                Ok(None) => self.provide(provider, repository, None, Timestamp::now()).await,
                Err(error) => Err(error),
            };

            match provided {
                Ok(provided) => logins.extend(provided),
                Err(error) => {
                    tracing::warn!(
                        provider = provider.name,
                        repository,
                        error,
                        "credential provider failed"
                    );

                    failed.push(provider.name.as_str());
                }
            }
        }

        (logins, failed)
    }

    async fn provide(
        &self,
        provider: &CredentialProvider,
        repository: &str,
        account: Option<ProviderAccount>,
        now: Timestamp,
    ) -> Result<Vec<PullAuth>, String> {
        let mut keyring = PullKeyring::default();

        let source = account
            .as_ref()
            .map(|account| account.id.clone())
            .unwrap_or_default();

        for (pattern, AuthEntry { username, password }) in
            self.answer(provider, repository, account.as_ref(), now).await?
        {
            keyring.insert(
                &pattern,
                AuthConfig {
                    username,
                    password,
                    ..AuthConfig::default()
                },
                &source,
            );
        }

        // What the node may pull without the identity of a pod is available to all pods.
        let login = |found: keyring::PullCredential| PullAuth {
            auth: found.auth.clone(),
            owner: account.is_some().then_some(found),
        };

        let found = keyring.matching(repository).into_iter();

        Ok(found
            .map(|found| only_for(registry(repository), login(found)))
            .collect())
    }

    /// Returns an earlier answer, or runs the provider. Pods that start together share one run.
    async fn answer(
        &self,
        provider: &CredentialProvider,
        repository: &str,
        account: Option<&ProviderAccount>,
        now: Timestamp,
    ) -> Result<Auths, String> {
        let per_token = provider
            .token_attributes
            .as_ref()
            .is_some_and(|it| it.cache_type == TokenCacheType::Token);

        let who =
            account.map(|it| json!([it.id, it.annotations, per_token.then_some(&it.token)]).to_string());

        let key = |images: &str| {
            (
                provider.name.clone(),
                images.to_owned(),
                who.clone().unwrap_or_default(),
            )
        };

        let _guard = self.locks.lock(&format!("{:?}", key(repository))).await;

        {
            let mut answers = self.answers.lock();
            answers.retain(|_, (until, _)| now < *until);
            let scopes = [repository, registry(repository), ""];

            if let Some((_, auths)) = scopes.into_iter().find_map(|images| answers.get(&key(images))) {
                return Ok(auths.clone());
            }
        }

        let running = tokio::time::timeout(RUN_MAX, run(provider, repository, account)).await;
        let response = running.map_err(|_| format!("no answer within {RUN_MAX:?}"))??;
        let auths = response.auth.unwrap_or_default();

        if !per_token
            && account.is_some_and(|account| auths.values().any(|pair| pair.password == account.token))
        {
            return Err(
                "it returned the token of the pod as a password, which needs cacheType: Token".to_owned(),
            );
        }

        let images = match &*response.cache_key_type {
            "Image" => repository,
            "Registry" => registry(repository),
            "Global" => "",
            _ => return Err("cacheKeyType must be Image, Registry or Global".to_owned()),
        };

        let lifetime = response
            .cache_duration
            .as_deref()
            .map_or(Ok(provider.lifetime), values::duration::parse);

        let until = now
            .checked_add(lifetime.map_err(|_| "cacheDuration is not a duration")?)
            .unwrap_or(now);

        let mut answers = self.answers.lock();

        if answers.len() < ANSWERS_MAX {
            answers.insert(key(images), (until, auths.clone()));
        }

        Ok(auths)
    }
}

fn registry(repository: &str) -> &str {
    repository.split('/').next().unwrap_or_default()
}

/// Falls back to the account that the pod has read before, so that its containers restart without the API server.
fn or_last(
    known: &ServiceAccountCache,
    pod_uid: &str,
    read: Result<Option<Value>, String>,
) -> Result<Value, String> {
    let mut known = known.lock();

    let object = match read {
        Ok(object) => object,
        Err(error) => return known.get(pod_uid).cloned().ok_or(error),
    };

    known.remove(pod_uid);
    let object = object.ok_or("it does not exist")?;

    if known.len() >= ANSWERS_MAX {
        known.pop_first();
    }

    let metadata = &object["metadata"];
    let kept = json!({"metadata": {"uid": metadata["uid"], "annotations": metadata["annotations"]}});
    known.insert(pod_uid.to_owned(), kept);
    Ok(object)
}

/// Returns `None` if the provider wants no account, or if the pod has none with the required annotations.
async fn account(
    provider: &CredentialProvider,
    pod: &Pod,
    objects: &PodObjectCache,
    known: &ServiceAccountCache,
) -> Result<Option<ProviderAccount>, String> {
    let name = spec::spec(pod)
        .service_account_name
        .clone()
        .filter(|name| !name.is_empty());

    let Some(wanted) = &provider.token_attributes else {
        return Ok(None);
    };

    let Some(name) = name else {
        return Ok(None);
    };

    let namespace = spec::namespace(pod).to_owned();

    let read = objects
        .tree(&ResourceType::of::<ServiceAccount>(), &namespace, &name)
        .await;

    let object = or_last(
        known,
        spec::uid(pod),
        read.map_err(|error| ::controller_runtime::failure::message(&error).to_string()),
    )
    .map_err(|why| format!("cannot read the ServiceAccount {name:?}: {why}"))?;

    let mut annotations = object["metadata"]["annotations"]
        .as_object()
        .cloned()
        .unwrap_or_default();

    if !wanted.required.iter().all(|key| annotations.contains_key(key)) {
        return Ok(None);
    }

    annotations.retain(|key, _| wanted.required.contains(key) || wanted.optional.contains(key));

    let key = TokenKey {
        namespace: namespace.clone(),
        service_account: name.clone(),
        pod_name: pod.metadata.name.clone().unwrap_or_default(),
        pod_uid: pod.metadata.uid.clone().unwrap_or_default(),
        audience: wanted.service_account_token_audience.clone(),
        expiration_seconds: TOKEN_SECONDS,
    };

    let token = objects.for_pulls().token(key, Timestamp::now()).await;

    let token = token.map_err(|error| {
        format!(
            "cannot get a token: {}",
            ::controller_runtime::failure::message(&error)
        )
    })?;

    let uid = object["metadata"]["uid"].as_str().unwrap_or_default().to_owned();

    // No Secret can have this name.
    Ok(Some(ProviderAccount {
        id: SecretId {
            namespace,
            name: format!("serviceaccount:{name}"),
            uid,
        },
        token,
        annotations,
    }))
}

async fn run(
    provider: &CredentialProvider,
    repository: &str,
    account: Option<&ProviderAccount>,
) -> Result<CredentialProviderResponse, String> {
    let mut request =
        json!({"kind": "CredentialProviderRequest", "apiVersion": provider.api_version, "image": repository});

    if let Some(account) = account {
        request["serviceAccountToken"] = json!(account.token);
        request["serviceAccountAnnotations"] = json!(account.annotations);
    }

    let mut child = tokio::process::Command::new(&provider.program)
        .args(provider.args.iter().flatten())
        .envs(
            provider
                .env
                .iter()
                .flatten()
                .map(|variable| (&variable.name, &variable.value)),
        )
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("cannot run {}: {error}", provider.program.display()))?;

    let mut input = child.stdin.take().expect("a piped stdin");

    // A provider may answer without reading the request.
    let writing = async move { drop(input.write_all(format!("{request}\n").as_bytes()).await) };

    let ((), answer, errors) =
        tokio::join!(writing, output(child.stdout.take()), output(child.stderr.take()));

    let status = child.wait().await.map_err(|error| error.to_string())?;

    if !status.success() {
        let errors: String = String::from_utf8_lossy(&errors)
            .trim()
            .chars()
            .take(1000)
            .collect();

        return Err(format!("{status}: {errors}"));
    }

    // The error of the parser could quote a password.
    let response = serde_json::from_slice::<CredentialProviderResponse>(&answer).ok();

    response
        .filter(|response| {
            response.kind == "CredentialProviderResponse" && response.api_version == provider.api_version
        })
        .ok_or_else(|| {
            format!(
                "its output is not a CredentialProviderResponse of {}",
                provider.api_version
            )
        })
}

async fn output(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut bytes = Vec::new();

    // An incomplete answer fails when it is parsed.
    let _ = pipe
        .expect("a piped output")
        .take(OUTPUT_MAX)
        .read_to_end(&mut bytes)
        .await;

    bytes
}
