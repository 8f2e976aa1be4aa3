//! Routes and authorizes the administrative requests, which the program that embeds the server executes.

use super::PREFIX;
use crate::filters::authentication::{AuthenticationMethod, RequestOrigin};
use crate::resources::encoding::negotiate::PLAIN;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use crate::state::administration::{AdminOperation, AdminRequest, FailureStatus, JoinRequest};
use crate::state::context::RequestContext;
use access::UserInfo;
use access::authn::{self, BearerCredential};
use access::rbac::AuthorizationDecision;
use axum::body::Body;
use futures::future::BoxFuture;
use http::Method;
use http::request::Parts;
use schema::Tree;

/// Size limit of a body. The largest one has the encryption keys of a cluster, with less than 100 bytes for each.
const BODY_BYTES_MAX: usize = 1 << 20;

/// The operation that a request asks for, if it is an administrative one.
pub(crate) fn operation(method: &Method, path: &str) -> Option<AdminOperation> {
    Some(match (method.as_str(), path.strip_prefix(PREFIX)?) {
        ("GET", "members") => AdminOperation::ListMembers,
        ("DELETE", name) => AdminOperation::RemoveMember(name.strip_prefix("members/")?.parse().ok()?),
        ("POST", "transfer-leader") => AdminOperation::TransferLeader,
        ("GET", "feature-level") => AdminOperation::FeatureLevels,
        ("POST", "feature-level") => AdminOperation::CommitUpgrade,
        ("POST", "token-draft") => AdminOperation::DraftToken,
        ("POST", "keys") => AdminOperation::Keys,
        ("POST", "backups") => AdminOperation::Backups,
        ("POST", "restore") => AdminOperation::Restore,
        ("GET", "restore") => AdminOperation::RestoreProgress,
        _ => return None,
    })
}

/// Whether a request has no time limit, and goes on when its client is lost.
pub(crate) fn runs_to_completion(method: &Method, path: &str) -> bool {
    matches!(
        operation(method, path),
        Some(AdminOperation::Keys | AdminOperation::Backups | AdminOperation::Restore)
    )
}

/// Decides about a request with the join token. No role applies to it: none can give it more, and it still works after the
/// roles of the administrators were deleted.
pub(crate) fn authorize_join_token(context: &RequestContext) -> AuthorizationDecision {
    let path = context.info.path.as_str();
    let is_status = context.method == Method::GET && path.strip_prefix(PREFIX) == Some("status");

    if is_status || operation(&context.method, path).is_some() {
        AuthorizationDecision::Allow(None)
    } else {
        AuthorizationDecision::NoOpinion("the join token opens only the administrative endpoints".to_owned())
    }
}

/// Executes an operation for a user who has the permission for its path.
pub(super) async fn serve(
    context: &RequestContext,
    operation: AdminOperation,
    body: &mut Body,
) -> ApiResult<Tree> {
    let server = &context.server;
    let administration = server
        .config
        .administration
        .as_ref()
        .ok_or(ApiError::NoSuchPage)?;

    // Backups and restores bypass RBAC and admission.
    if context.method != Method::GET && context.sender.proof != AuthenticationMethod::JoinToken {
        context.check_administrator()?;
    }

    let body = server
        .bodies
        .receive(&mut context.share(), body, BODY_BYTES_MAX)
        .await?;

    let request = AdminRequest {
        operation,
        parameters: context.query.pairs().to_vec(),
        body,
    };

    let response = administration.execute(request).await;
    context.annotations.add(response.annotations);
    response.result.map_err(refusal)
}

/// Answers a server or a witness that joins. `None` for every other request.
pub(crate) fn join(
    server: &ApiServerState,
    parts: &Parts,
    origin: &RequestOrigin,
) -> Option<BoxFuture<'static, (ApiResponse, Option<UserInfo>)>> {
    let is_witness = match (parts.method.as_str(), parts.uri.path().strip_prefix(PREFIX)?) {
        ("POST", "join") => false,
        ("POST", "witness") => true,
        _ => return None,
    };

    let administration = server.config.administration.clone()?;

    let token = match authn::bearer(&parts.headers) {
        Ok(BearerCredential::Token(token)) => token,
        Ok(BearerCredential::None) | Err(_) => String::new(),
    };

    let request = JoinRequest {
        is_witness,
        token,
        query: parts.uri.query().unwrap_or_default().to_owned(),
        peer: origin.peer,
    };

    Some(Box::pin(async move {
        let response = administration.join(request).await;

        let reply = match response.result {
            Ok(answer) => reply::tree(200, PLAIN, &answer),
            Err(status) => reply::failure(&refusal(status), reply::NO_ACCEPT_HEADER),
        };

        (reply, response.user)
    }))
}

fn refusal(FailureStatus(status): FailureStatus) -> ApiError {
    ApiError::Refused(Box::new(status))
}
