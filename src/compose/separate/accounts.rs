//! Gives each controller the identity of its service account in kube-system. Upstream's role for the controller manager
//! allows little more than to read, and to create these accounts and their tokens.
//!
//! Upstream: `k8s.io/controller-manager/pkg/clientbuilder`.

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{ObjectPath, ResourceType, failure};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use json_tree::json;
use k8s::k8s_openapi::api::core::v1::ServiceAccount;
use kube::client::Body;
use tokio::time::Instant;
use tower::BoxError;

use super::KubeconfigClient;

const NAMESPACE: &str = "kube-system";
/// The lifetime of a token. It is the shortest that a server grants, and so no server shortens it.
const LIFETIME: Duration = Duration::from_secs(600);
const RENEW_AFTER: Duration = Duration::from_secs(480);

/// Creates clients for service accounts.
pub(super) struct AccountClientBuilder {
    own: controller_runtime::Client,
    anonymous: KubeconfigClient,
    user_agent: &'static str,
}

/// A token, or the request for it, which all requests of a controller wait for.
type SharedToken = Shared<BoxFuture<'static, Result<HeaderValue, String>>>;

struct AccountTokenSource {
    name: String,
    accounts: Arc<AccountClientBuilder>,
    token: std::sync::Mutex<Option<(SharedToken, Instant)>>,
}

impl AccountClientBuilder {
    pub(super) fn new(api: &KubeconfigClient, user_agent: &'static str) -> Arc<Self> {
        Arc::new(Self {
            own: controller_runtime::Client::new(api.client(user_agent)),
            anonymous: api.anonymous(),
            user_agent,
        })
    }

    /// A client for a user, if this is a service account of kube-system. Its first request creates the account.
    pub(super) fn client(self: &Arc<Self>, user: &str) -> Option<kube::Client> {
        let name = user
            .strip_prefix("system:serviceaccount:kube-system:")?
            .to_owned();

        let account = Arc::new(AccountTokenSource {
            name,
            accounts: self.clone(),
            token: None.into(),
        });

        Some(kube::Client::new(
            tower::service_fn(move |request| account.clone().send(request)),
            "default",
        ))
    }

    async fn issue(self: Arc<Self>, name: String) -> Result<HeaderValue, String> {
        let failed = |error: kube::Error| {
            format!(
                "cannot get a token for the service account {name}: {}",
                failure::message(&error)
            )
        };

        let resource = ResourceType::of::<ServiceAccount>();

        let request = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "spec": {"expirationSeconds": LIFETIME.as_secs()},
        });

        let ask = || {
            self.own.create_whole(
                &resource,
                ObjectPath::namespaced(NAMESPACE, &name).subresource("token"),
                &request,
            )
        };

        let answer = match ask().await {
            Err(error) if failure::is_not_found(&error) => {
                let account =
                    json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});

                match self
                    .own
                    .create(&resource, ObjectPath::collection_in(NAMESPACE), &account)
                    .await
                {
                    Err(error) if !failure::is_already_exists(&error) => Err(error),
                    _ => ask().await,
                }
            }
            answer => answer,
        };

        let answer = answer.map_err(failed)?;
        let token = answer["status"]["token"].as_str().unwrap_or_default();

        let mut value =
            HeaderValue::from_str(&format!("Bearer {token}")).map_err(|error| error.to_string())?;

        value.set_sensitive(true);
        Ok(value)
    }
}

impl AccountTokenSource {
    async fn send(self: Arc<Self>, mut request: Request<Body>) -> Result<Response<Incoming>, BoxError> {
        let token = self.token().await.inspect_err(|_| self.forget())?;
        request.headers_mut().insert(header::AUTHORIZATION, token);

        let answer = self
            .accounts
            .anonymous
            .send(request, self.accounts.user_agent)
            .await?;

        // The account may have been deleted.
        if answer.status() == StatusCode::UNAUTHORIZED {
            self.forget();
        }

        Ok(answer)
    }

    fn token(&self) -> SharedToken {
        let mut kept = self.token.lock().expect("no panic while the lock is held");
        kept.take_if(|(_, since)| since.elapsed() > RENEW_AFTER);

        let issue = || {
            (
                self.accounts.clone().issue(self.name.clone()).boxed().shared(),
                Instant::now(),
            )
        };

        kept.get_or_insert_with(issue).0.clone()
    }

    fn forget(&self) {
        *self.token.lock().expect("no panic while the lock is held") = None;
    }
}
