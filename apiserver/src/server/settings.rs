//! Reads and changes the settings of the cluster for the program that embeds the server, which takes some of them from
//! its flags.

use crate::resources::settings::{self, NAME};
use crate::server::ApiServer;
use crate::stored;
use access::{UserInfo, groups, users};
use axum::body::Body;
use http::header::CONTENT_TYPE;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use json_tree::json;
use schema::Tree;
use tower::ServiceExt as _;

const MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";

impl ApiServer {
    /// The settings that differ from their defaults, by name. `None` if the cluster has no leader at present.
    pub async fn stored_settings(&self) -> Option<Tree> {
        let view = self.inner.store.linearizable().await.ok()?;

        let stored = stored::own_config_map(&view, settings::NAME);
        Some(stored.map_or(Tree::Null, |(map, _)| map["data"].clone()))
    }

    /// Changes settings, and applies them to this server before it returns. The result is false after a failure that may pass.
    ///
    /// # Errors
    /// The settings are refused.
    pub async fn change_settings(&self, data: &Tree) -> Result<bool, String> {
        let client = self.local(
            UserInfo::authenticated(users::APISERVER, &[groups::MASTERS]),
            "kontiki",
        );

        let request = match self.inner.store.view().entry(&settings::key()) {
            Some(_) => {
                Request::patch(format!("{MAPS}/{NAME}")).header(CONTENT_TYPE, "application/merge-patch+json")
            }
            None => Request::post(MAPS).header(CONTENT_TYPE, "application/json"),
        };

        let object =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": data});

        let request = request
            .body(Body::from(object.to_string()))
            .map_err(|error| error.to_string())?;

        let Ok(reply) = client.oneshot(request).await;
        let status = reply.status();

        if status.is_success() {
            self.inner.apply_settings(&self.inner.store.view());
            return Ok(true);
        }

        let passing = [
            StatusCode::NOT_FOUND,
            StatusCode::CONFLICT,
            StatusCode::TOO_MANY_REQUESTS,
        ];

        if status.is_server_error() || passing.contains(&status) {
            return Ok(false);
        }

        let body = reply
            .into_body()
            .collect()
            .await
            .map_err(|error| error.to_string())?
            .to_bytes();

        let refusal: Tree = serde_json::from_slice(&body).unwrap_or_default();
        Err(refusal["message"].as_str().unwrap_or(status.as_str()).to_owned())
    }
}
