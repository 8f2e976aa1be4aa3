//! Reviews of tokens and permissions: they are validated and answered, but not stored.
//!
//! Upstream: `pkg/registry/authentication`, `pkg/registry/authorization`.

use crate::handlers::admission::{AdmissionOperation, WriteAttributes, ask_about};
use crate::handlers::registry;
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::resources::encoding::negotiate::OfferedMedia;
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::request::options::{WriteOptions, WriteVerb};
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::codec::ResponseContent;
use crate::state::context::RequestContext;
use crate::state::record::token_use;
use access::authn::ClientCertificate;
use access::rbac;
use api_objects::credentials::REVIEWED_CERTIFICATE;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use json_tree::{Value, json};
use kinds::{tree, write};
use schema::Tree;
use std::sync::Arc;

/// Responds to a review.
pub(crate) async fn serve(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    let accepted = context.negotiate(OfferedMedia {
        table: false,
        partial: false,
        partial_list: false,
        watch: false,
    })?;

    let options = WriteOptions::parse(&context.query, WriteVerb::Create)?;
    let mut review = registry::decode_body(context, kind, &bytes, options.validation)?;

    if kind.resource.namespaced {
        registry::check_namespace(context, kind, &mut review)?;
    }

    if let Some(text) = kind.strategy.bad_request(&review) {
        return Err(ApiError::BadRequest(text));
    }

    // The response to these two is a new object without the metadata of the request.
    let is_new_object = matches!(
        kind.resource.plural.as_str(),
        "selfsubjectreviews" | "selfsubjectrulesreviews"
    );

    if !is_new_object {
        registry::record_creator(context, kind, &options, &mut review);
    }

    write::prepare_create(&*kind.strategy, context.catalog.gates, &mut review);
    let errors = kind.strategy.validate(&review);

    if !errors.is_empty() {
        let (word, group) = kind.strategy.error_kind();
        return Err(ApiError::invalid(group, word, "", &errors));
    }

    let operation = AdmissionOperation::Create;
    let dry_run = options.dry_run;

    let mut review = ask_about(
        WriteAttributes {
            context,
            kind,
            sub: "",
            operation,
            dry_run,
            delete: None,
        },
        review,
    )
    .await?;

    match refusal_of_certificate(context, kind, &review).await? {
        Some(status) => review["status"] = status,
        None => answer(context, kind, &mut review).await,
    }

    context.show(kind, accepted, 201, ResponseContent::Tree(&review))
}

/// The status for the review of a node agent whose client has shown a revoked certificate.
async fn refusal_of_certificate(
    context: &RequestContext,
    kind: &ServedKind,
    review: &Tree,
) -> ApiResult<Option<Tree>> {
    let Some(encoded) = review["spec"]["extra"][REVIEWED_CERTIFICATE][0].as_str() else {
        return Ok(None);
    };

    // Every user may ask about the own permissions, and must not make revocations wait for nodes.
    if kind.resource.plural != "subjectaccessreviews" {
        return Ok(None);
    }

    let der = STANDARD.decode(encoded).unwrap_or_default();

    let reviewed = match ClientCertificate::parse(&der) {
        Some(certificate) => context.server.revocations.review(certificate).await,
        None => Err(ApiError::Unauthorized),
    };

    match reviewed {
        Ok(()) => Ok(None),
        Err(ApiError::Unauthorized) => Ok(Some(
            json!({"allowed": false, "denied": true, "reason": "the certificate is revoked"}),
        )),
        Err(error) => Err(error),
    }
}

async fn answer(context: &RequestContext, kind: &ServedKind, review: &mut Tree) {
    let server = &context.server;
    let permissions = server.permissions();

    let status = match kind.resource.plural.as_str() {
        "tokenreviews" => {
            let view = server.store.view();
            let objects = context.objects(&view);

            let audiences: Vec<String> = tree::strings_at(review, "spec.audiences")
                .into_iter()
                .map(str::to_owned)
                .collect();

            let token = tree::str_at(review, "spec.token");

            let identified = server
                .identities
                .identify(token, &audiences, context.now, &objects)
                .await;

            if let Some(used) = identified
                .as_ref()
                .ok()
                .and_then(|identified| identified.secret.as_ref())
            {
                token_use::note(server, used, &context.warnings).await;
            }

            access::authn::review_status(identified)
        }
        "selfsubjectreviews" => {
            review["metadata"] = json!({"creationTimestamp": clock::seconds(context.now)});
            json!({"userInfo": context.user.to_tree()})
        }
        "selfsubjectrulesreviews" => {
            let namespace = tree::str_at(review, "spec.namespace").to_owned();
            review["spec"] = json!({});
            let mut status = rbac::rules_review_status(permissions.roles(), &context.user, &namespace);

            if !server.config.authorization_webhooks.is_empty() {
                let others = status["evaluationError"].as_str().map(str::to_owned);
                let own = "webhook authorizer does not support user rule resolution".to_owned();

                status["evaluationError"] =
                    values::go::aggregate(&others.into_iter().chain([own]).collect::<Vec<_>>()).into();

                status["incomplete"] = true.into();
            }

            status
        }
        plural => {
            let requester = (plural == "selfsubjectaccessreviews").then_some(&*context.user);
            let specification = rbac::specification(review.get("spec").unwrap_or(&Value::Null), requester);
            let user = &specification.user;
            let attributes = &specification.attributes;

            let decision = permissions
                .decide(|authorizer| authorizer.authorize(user, attributes))
                .await;

            rbac::status(&specification, &decision)
        }
    };

    review["status"] = status;
}
