//! `serviceaccounts/NAME/token`: issues tokens for service accounts. The crate `access` contains the rules;
//! nothing is stored.
//!
//! Upstream: `pkg/registry/core/serviceaccount/storage`.

use super::body::{self, ExpectedKind};
use super::managed;
use super::propose::linearizable;
use crate::handlers::admission::{
    self, AdmissionEffects, AdmissionOperation, PluginRequest, WriteAttributes,
};
use crate::handlers::credentials::recording;
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::resources::encoding::render;
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::request::options::{WriteOptions, WriteVerb};
use crate::resources::status::{ApiError, ApiResult, GroupResource, StatusCause};
use crate::state::context::RequestContext;
use access::tokens::request::{self, TokenIssueOptions, TokenRequestError};
use bytes::Bytes;
use json_tree::json;
use kinds::{Subresource, tree};
use schema::Tree;
use std::sync::Arc;

/// Issues a token.
pub(super) async fn create(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    bytes: Bytes,
) -> ApiResult<ApiResponse> {
    let accepted = context.accept_object()?;
    let options = WriteOptions::parse(&context.query, WriteVerb::Create)?;

    let gates = context.catalog.gates;

    let schema = schema::kind_in(gates.release(), "authentication.k8s.io", "v1", "TokenRequest")
        .ok_or(ApiError::NoSuchResource)?;

    let expected = ExpectedKind {
        schema,
        group: "authentication.k8s.io",
        version: "v1",
        kind: "TokenRequest",
    };

    let mut wanted = body::decode_as(context, expected, &bytes, options.validation)?.tree;
    managed::drop_preview_fields(context, schema, &mut wanted, None);
    super::create::check_namespace(context, kind, &mut wanted)?;
    request::default(&mut wanted);
    managed::on_request(context, expected, Subresource::Token, &options, &mut wanted);
    let namespace = context.namespace();
    let name = context.info.path_name.as_str();
    request::check_names(&wanted, namespace, name).map_err(refused)?;

    let sub = Subresource::Token;
    let operation = AdmissionOperation::Create;
    let dry_run = options.dry_run;

    let subject = WriteAttributes {
        context,
        kind,
        sub: sub.as_str(),
        operation,
        dry_run,
        delete: None,
    };

    tree::set(&mut wanted, "metadata.name", name);
    let mut wanted = admission::ask_about(subject, wanted).await?;

    // Get the key before reading the state, as this can take a moment.
    let key = context.signing_key().await?;
    let view = linearizable(context).await?;
    let objects = context.objects(&view);

    let account = objects
        .core("serviceaccounts", namespace, name)
        .ok_or_else(|| ApiError::not_found(&kind.group_resource, name))?;

    let mut effects = AdmissionEffects::default();
    let mut request = PluginRequest::new(context, kind, sub, operation, &view, dry_run, &mut effects);
    admission::mutate(&mut request, &mut wanted, None)?;
    let id = clock::uid(&context.server.env);
    let settings = context.server.settings.load_full();
    let tokens = &settings.tokens;
    let extends = settings.extends_tokens;

    let terms = TokenIssueOptions {
        issuer: tokens.issuer(),
        audiences: tokens.audiences(),
        now: context.now,
        id: &id,
        extends,
    };

    request::prepare(&mut wanted, &account, &terms).map_err(refused)?;
    shorten(context, &mut wanted);
    let grant = request::grant(&wanted, &account, &objects, &terms).map_err(refused)?;

    let token = if options.dry_run {
        String::new()
    } else {
        let algorithm = tokens.algorithm_for(&grant.claims);
        key.sign_with(algorithm, &grant.claims)
    };

    if !options.dry_run
        && let Some(entry) = view.find("serviceaccounts", namespace, name)
    {
        recording::note_grant(context, &entry.object, Some(grant.expiration));
    }

    wanted["status"] = json!({"token": token, "expirationTimestamp": grant.expiration.to_string()});
    let body = render_answer(&wanted, accepted)?;
    Ok(context.reply(201, accepted, body))
}

/// Limits the lifetime of the token, with a warning.
fn shorten(context: &RequestContext, request: &mut Tree) {
    let wanted = request["spec"]["expirationSeconds"].as_i64().unwrap_or_default();

    if let Some(most) = context
        .server
        .config
        .server_options
        .token_seconds_max
        .filter(|most| wanted > *most)
    {
        context.warnings.add(format!(
            "requested expiration of {wanted} seconds shortened to {most} seconds"
        ));

        request["spec"]["expirationSeconds"] = json!(most);
    }
}

fn render_answer(
    answer: &Tree,
    accepted: crate::resources::encoding::negotiate::AcceptedMedia,
) -> ApiResult<bytes::Bytes> {
    if accepted.format == crate::resources::encoding::negotiate::MediaFormat::Protobuf {
        return crate::resources::encoding::protobuf::enveloped(
            "io.k8s.api.authentication.v1.TokenRequest",
            "authentication.k8s.io/v1",
            "TokenRequest",
            answer,
        );
    }

    Ok(render::encode(answer, accepted))
}

fn refused(error: TokenRequestError) -> ApiError {
    match error {
        TokenRequestError::Invalid {
            name,
            field,
            value,
            detail,
        } => {
            let shown = kinds::field::go_json(&value);
            let message = format!("Invalid value: {shown}: {detail}");

            let cause = StatusCause {
                reason: "FieldValueInvalid".into(),
                message,
                field: field.into(),
            };

            ApiError::Invalid {
                group: "authentication.k8s.io".into(),
                kind: "TokenRequest".into(),
                name,
                causes: vec![cause],
                joined: None,
            }
        }
        TokenRequestError::Conflict {
            resource,
            group,
            kind,
            name,
            detail,
        } => {
            let _ = resource;
            ApiError::conflict(&GroupResource::new(group, kind), &name, detail)
        }
        TokenRequestError::NotFound { resource, name } => {
            ApiError::not_found(&GroupResource::new("", resource), &name)
        }
        TokenRequestError::BadRequest(text) => ApiError::BadRequest(text),
    }
}
