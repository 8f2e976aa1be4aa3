//! Records the use of tokens that are stored in Secrets: the day of the last use in a label of the Secret,
//! and a warning to clients that use an automatically generated token.
//!
//! Upstream: `pkg/serviceaccount`.

use crate::resources::clock;
use crate::state::ApiServerState;
use crate::state::context::ResponseWarnings;
use access::tokens::legacy::{AUTO_GENERATED, LAST_USED, LegacyTokenSecret};
use access::{UserInfo, groups, users};
use axum::body::Body;
use http::Request;
use http::header::CONTENT_TYPE;
use json_tree::json;
use std::sync::Arc;
use tower::ServiceExt as _;

/// Field manager of the label.
const COMPONENT: &str = "kube-apiserver";

/// Records the use of a valid token, and warns if it was generated automatically.
pub(crate) async fn note(
    server: &Arc<ApiServerState>,
    used: &LegacyTokenSecret,
    warnings: &ResponseWarnings,
) {
    if used.auto_generated {
        warnings.add(AUTO_GENERATED);
    }

    note_day(server, used).await;
}

/// Records the day on which a token was used, valid or not. This writes once a day at most.
pub(crate) async fn note_day(server: &Arc<ApiServerState>, used: &LegacyTokenSecret) {
    let Some(day) = used.day_to_note(clock::now(&server.env)) else {
        return;
    };

    let LegacyTokenSecret { namespace, name, .. } = used;

    let client = server.client(
        UserInfo::authenticated(users::APISERVER, &[groups::MASTERS]),
        COMPONENT,
    );

    let label = json!({"metadata": {"labels": {LAST_USED: day}}});

    let request = Request::patch(format!("/api/v1/namespaces/{namespace}/secrets/{name}"))
        .header(CONTENT_TYPE, "application/merge-patch+json")
        .body(Body::from(label.to_string()))
        .expect("names of stored objects are valid in a path");

    let Ok(reply) = client.oneshot(request).await;

    if !reply.status().is_success() {
        tracing::warn!(%namespace, %name, code = reply.status().as_u16(), "failed to record the use of a token");
    }
}
