//! Passes the requests for images to the program that embeds the server, which also checks their permissions.

use crate::filters::parties::{ShareGuard, party};
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use crate::state::images::ImageRequest;
use api_objects::images::PATH;
use axum::body::Body;
use futures::FutureExt as _;

/// What follows the path of images and its slash; `None` for other paths.
pub(crate) fn endpoint(context: &RequestContext) -> Option<&str> {
    let rest = context.info.path.strip_prefix(PATH)?;
    rest.strip_prefix('/').or(rest.is_empty().then_some(rest))
}

/// The caller keeps `counted` as long as the response lasts.
pub(crate) async fn serve(
    context: &RequestContext,
    body: Body,
    counted: &mut Option<ShareGuard>,
) -> ApiResult<ApiResponse> {
    let server = &context.server;

    let Some(endpoints) = server.images.endpoints.get() else {
        let why =
            "this server has no nodes that could keep images; use `kontiki local` for a cluster that has";

        return Err(ApiError::BadRequest(why.to_owned()));
    };

    let endpoints = endpoints
        .upgrade()
        .ok_or_else(|| ApiError::Unavailable("the server is stopping".into()))?;

    if context.info.is_image_transfer {
        let refusal = || ApiError::TooManyRequests {
            text: "this user has too many transfers of images; retry later".to_owned(),
            causes: Vec::new(),
            retry_after: 1,
        };

        *counted = Some(
            server
                .images
                .transfers
                .take(party(&context.user), 1)
                .ok_or_else(refusal)?,
        );
    }

    let user = context.user.clone();
    let snapshot = server.permissions();

    let authorize = move |attributes: access::rbac::RequestAttributes| {
        let user = user.clone();
        let snapshot = snapshot.clone();

        async move {
            if user.is_privileged() {
                return Ok(());
            }

            let decision = snapshot
                .decide(|authorizer| authorizer.authorize(&user, &attributes))
                .await;

            decision
                .demand(&user, &attributes)
                .map_err(|refusal| refusal.message)
        }
        .boxed()
    };

    let request = ImageRequest {
        method: context.method.clone(),
        endpoint: endpoint(context).unwrap_or_default().to_owned(),
        parameters: context.query.pairs().to_vec(),
        user: context.user.clone(),
        authorize: Box::new(authorize),
    };

    Ok(endpoints.serve(request, body).await)
}
