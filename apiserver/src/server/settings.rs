//! Reads and changes the settings of the cluster for the program that embeds the server, which takes some of them from
//! its flags. In an upgraded cluster, it stores the earlier defaults that applications depend on.

use crate::resources::settings::{self, MEMORY_BYTES_MAX, NAME};
use crate::server::ApiServer;
use crate::stored;
use access::{UserInfo, groups, users};
use api_objects::settings::unstored_earlier_defaults;
use axum::body::Body;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use json_tree::json;
use mvcc::Feature;
use schema::Tree;
use std::time::Duration;
use tower::ServiceExt as _;

const MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
/// Time between two checks that an upgraded cluster stores its earlier defaults.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time until a refused write of them is repeated.
const REFUSAL_PAUSE: Duration = Duration::from_mins(1);
/// The share of the automatic memory limit from which an upgraded cluster keeps the earlier limit, in percent.
const KEPT_LIMIT_PERCENT: usize = 75;

impl ApiServer {
    /// Stores the defaults of earlier releases on which the cluster depends, and returns when its upgrade is committed. A server of
    /// 0.5.0 or a restore may remove them until then. The stored data of every release up to that one needs this.
    pub fn keep_earlier_defaults(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.inner.config.server_options.is_standalone() {
                return;
            }

            let store = &self.inner.store;
            let limit = self.inner.settings.load().memory_bytes_max;

            // Only the size at the start counts. Later growth is what the limit is for.
            let mut keeps_limit = store.bytes() > limit / 100 * KEPT_LIMIT_PERCENT;

            while !store.has(Feature::UniformDefaults) {
                let (stored, _) = stored::own_config_map(&store.view(), NAME).unzip();
                let missing = missing_values(&stored.unwrap_or_default()["data"], keeps_limit);
                let mut pause = CHECK_INTERVAL;

                if missing.is_null() {
                    keeps_limit = false;
                } else {
                    match self.change_settings(&missing).await {
                        Ok(true) => {
                            tracing::info!(settings = %missing, "stored the defaults of the earlier version")
                        }
                        Ok(false) => {}
                        Err(why) => {
                            tracing::warn!(why, "cannot store the defaults of the earlier version, retrying");
                            pause = REFUSAL_PAUSE;
                        }
                    }
                }

                tokio::time::sleep(pause).await;
            }
        })
    }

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

/// The earlier defaults that the stored settings lack; null if there are none.
fn missing_values(stored: &Tree, keeps_limit: bool) -> Tree {
    let mut missing = Tree::Null;

    for (name, value) in unstored_earlier_defaults(stored) {
        missing[name] = value.into();
    }

    if keeps_limit && stored["memory-limit"].is_null() {
        missing["memory-limit"] = format!("{}Gi", MEMORY_BYTES_MAX >> 30).into();
    }

    missing
}

#[test]
fn only_a_large_cluster_without_a_limit_keeps_the_earlier_one() {
    let tokens = json!({"ecdsa-tokens": "true", "extend-token-expiration": "false"});
    assert_eq!(missing_values(&tokens, false), Tree::Null);
    assert_eq!(missing_values(&tokens, true), json!({"memory-limit": "8Gi"}));

    assert_eq!(
        missing_values(&json!({"memory-limit": "1Gi", "ecdsa-tokens": "true"}), true),
        json!({"extend-token-expiration": "true"})
    );
}
