//! Authenticates a client by its certificate or its token, and asks the API server for its permissions.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ::controller_runtime::{Client, ResourceType};
use controller_runtime::ObjectPath;
use http::Method;
use json_tree::{Value, json};
use k8s_openapi::api::authentication::v1::TokenReview;
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use sha2::{Digest, Sha256};

use super::identity::AuthenticatedClient;

/// How long answers of the API server are reused; upstream's defaults.
const USER_KEPT: Duration = Duration::from_secs(120);
const ALLOWED_KEPT: Duration = Duration::from_secs(300);
const DENIED_KEPT: Duration = Duration::from_secs(30);
/// Most answers of each kind that are kept.
const KEPT_MAX: usize = 1000;

/// The paths with a subresource of their own. Those of the first table are also open to clients that may use `proxy`.
const FINE: [(&str, &str); 4] = [
    ("/pods", "pods"),
    ("/healthz", "healthz"),
    ("/configz", "configz"),
    ("/runningpods", "pods"),
];

const SEPARATE: [(&str, &str); 4] = [
    ("/stats", "stats"),
    ("/metrics", "metrics"),
    ("/logs", "log"),
    ("/checkpoint", "checkpoint"),
];

/// Returns the subresources of `nodes`, one of which a client needs for a path.
pub fn subresources(path: &str) -> Vec<&'static str> {
    let of = |table: &[(&str, &'static str)]| {
        let is_below = |root: &str| {
            path.strip_prefix(root)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };

        table
            .iter()
            .find(|(root, _)| is_below(root))
            .map(|(_, name)| *name)
    };

    of(&FINE)
        .into_iter()
        .chain([of(&SEPARATE).unwrap_or("proxy")])
        .collect()
}

/// Returns the verb of a request in the terms of the API server.
pub fn verb(method: &Method) -> &'static str {
    match method.as_str() {
        "POST" => "create",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "get",
    }
}

/// Recent answers with the time until which they are valid.
struct ExpiringCache<T>(Mutex<HashMap<[u8; 32], (Instant, T)>>);

impl<T: Clone> ExpiringCache<T> {
    fn get(&self, key: &[u8; 32]) -> Option<T> {
        let known = self.0.lock().expect("no panic while held");

        known
            .get(key)
            .filter(|(until, _)| Instant::now() < *until)
            .map(|(_, answer)| answer.clone())
    }

    fn keep(&self, key: [u8; 32], answer: T, time: Duration) {
        let mut known = self.0.lock().expect("no panic while held");
        let now = Instant::now();

        if known.len() >= KEPT_MAX {
            known.retain(|_, (until, _)| now < *until);
        }

        // A flood of different questions must not grow the memory. All answers can be requested again.
        if known.len() >= KEPT_MAX {
            known.clear();
        }

        known.insert(key, (now + time, answer));
    }
}

/// Asks the API server about clients.
pub struct DelegatedAuth {
    client: Client,
    node: String,
    users: ExpiringCache<Option<AuthenticatedClient>>,
    decisions: ExpiringCache<bool>,
}

impl DelegatedAuth {
    pub fn new(client: Client, node: &str) -> Self {
        let users = ExpiringCache(Mutex::default());
        let decisions = ExpiringCache(Mutex::default());

        DelegatedAuth {
            client,
            node: node.to_owned(),
            users,
            decisions,
        }
    }

    /// Returns the owner of a token; `None` if the token is not valid.
    pub async fn authenticate(&self, token: &str) -> Result<Option<AuthenticatedClient>, kube::Error> {
        // The memory of the agent has no tokens of clients.
        let key: [u8; 32] = Sha256::digest(token).into();

        if let Some(known) = self.users.get(&key) {
            return Ok(known);
        }

        let answer = self
            .review(&ResourceType::of::<TokenReview>(), &json!({ "token": token }))
            .await?;

        let status = &answer["status"];
        let is_valid = status["authenticated"] == true;
        let user = is_valid.then(|| AuthenticatedClient::from_review(&status["user"]));
        self.users.keep(key, user.clone(), USER_KEPT);
        Ok(user)
    }

    /// Whether a client has a permission for one of the subresources of this node.
    pub async fn allows(
        &self,
        who: &AuthenticatedClient,
        verb: &str,
        subresources: &[&str],
    ) -> Result<bool, kube::Error> {
        for subresource in subresources {
            let mut spec = who.to_review();

            spec["resourceAttributes"] = json!({
                "verb": verb,
                "version": "v1",
                "resource": "nodes",
                "subresource": subresource,
                "name": self.node,
            });

            let key: [u8; 32] = Sha256::digest(spec.to_string()).into();

            let allowed = match self.decisions.get(&key) {
                Some(known) => known,
                None => {
                    let answer = self
                        .review(&ResourceType::of::<SubjectAccessReview>(), &spec)
                        .await?;

                    let allowed = answer["status"]["allowed"] == true;

                    // A certificate can be revoked at any time.
                    if !who.has_certificate() {
                        self.decisions
                            .keep(key, allowed, if allowed { ALLOWED_KEPT } else { DENIED_KEPT });
                    }

                    allowed
                }
            };

            if allowed {
                return Ok(true);
            }
        }

        Ok(false)
    }

    async fn review(&self, resource: &ResourceType, spec: &Value) -> Result<Value, kube::Error> {
        let review = json!({
            "apiVersion": resource.api_version(),
            "kind": resource.kind,
            "metadata": {},
            "spec": spec,
        });

        self.client
            .create_whole(resource, ObjectPath::COLLECTION, &review)
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_need_upstreams_permissions() {
        for (path, expected) in [
            ("/metrics", &["metrics"][..]),
            ("/metrics/resource", &["metrics"]),
            ("/metricsx", &["proxy"]),
            ("/stats/summary", &["stats"]),
            ("/logs/syslog", &["log"]),
            ("/containerLogs/a/b/c", &["proxy"]),
            ("/exec/a/b/c", &["proxy"]),
            ("/pods", &["pods", "proxy"]),
            ("/healthz/ping", &["healthz", "proxy"]),
            ("/configz", &["configz", "proxy"]),
        ] {
            assert_eq!(subresources(path), expected, "{path}");
        }
    }

    #[test]
    fn answers_expire_and_are_limited_in_number() {
        let recent = ExpiringCache(Mutex::default());
        let key = |number: usize| <[u8; 32]>::from(Sha256::digest(number.to_le_bytes()));
        recent.keep(key(0), true, Duration::ZERO);
        assert_eq!(recent.get(&key(0)), None);

        for number in 0..=KEPT_MAX {
            recent.keep(key(number), true, ALLOWED_KEPT);
        }

        assert_eq!(recent.get(&key(KEPT_MAX)), Some(true));
        assert!(recent.0.lock().expect("no panic while held").len() <= KEPT_MAX);
    }
}
