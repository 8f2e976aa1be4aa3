//! The web page at `/ui/`: its files, which are public and contain no data, and the requests that begin and change a session.

use crate::credentials::Revocation;
use crate::filters::authentication::{AuthenticationMethod, RequestOrigin, TransportIdentity};
use crate::filters::sessions::{CODE_LIFE, SignInError, WebSession, until};
use crate::handlers::credentials::{is_enabled, revoking};
use crate::resources::clock;
use crate::resources::encoding::negotiate::PLAIN;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::request::query::QueryParams;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use crate::state::context::RequestContext;
use access::authn::{self, BearerCredential};
use access::rbac::Forbidden;
use http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode};
use json_tree::json;
use schema::Tree;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a sign-in or a sign-out waits until it is recorded.
const RECORD_MAX: Duration = Duration::from_secs(3);
/// The page asks here what its user may do. A review is a POST that stores nothing.
const RULES_REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
const SCRIPT: &str = "text/javascript; charset=utf-8";

const FILES: &[(&str, &str, &str)] = &[
    (
        "",
        "text/html; charset=utf-8",
        include_str!("../../../ui/index.html"),
    ),
    (
        "style.css",
        "text/css; charset=utf-8",
        include_str!("../../../ui/style.css"),
    ),
    ("ansi.js", SCRIPT, include_str!("../../../ui/ansi.js")),
    ("api.js", SCRIPT, include_str!("../../../ui/api.js")),
    ("changes.js", SCRIPT, include_str!("../../../ui/changes.js")),
    ("charts.js", SCRIPT, include_str!("../../../ui/charts.js")),
    ("claims.js", SCRIPT, include_str!("../../../ui/claims.js")),
    ("clients.js", SCRIPT, include_str!("../../../ui/clients.js")),
    ("command.js", SCRIPT, include_str!("../../../ui/command.js")),
    ("confirm.js", SCRIPT, include_str!("../../../ui/confirm.js")),
    ("diff.js", SCRIPT, include_str!("../../../ui/diff.js")),
    ("dom.js", SCRIPT, include_str!("../../../ui/dom.js")),
    ("editor.js", SCRIPT, include_str!("../../../ui/editor.js")),
    ("evidence.js", SCRIPT, include_str!("../../../ui/evidence.js")),
    ("helm.js", SCRIPT, include_str!("../../../ui/helm.js")),
    ("lists.js", SCRIPT, include_str!("../../../ui/lists.js")),
    ("log.js", SCRIPT, include_str!("../../../ui/log.js")),
    ("main.js", SCRIPT, include_str!("../../../ui/main.js")),
    ("manifest.js", SCRIPT, include_str!("../../../ui/manifest.js")),
    ("network.js", SCRIPT, include_str!("../../../ui/network.js")),
    ("nodes.js", SCRIPT, include_str!("../../../ui/nodes.js")),
    ("object.js", SCRIPT, include_str!("../../../ui/object.js")),
    ("objects.js", SCRIPT, include_str!("../../../ui/objects.js")),
    ("oidc.js", SCRIPT, include_str!("../../../ui/oidc.js")),
    ("overview.js", SCRIPT, include_str!("../../../ui/overview.js")),
    (
        "permissions.js",
        SCRIPT,
        include_str!("../../../ui/permissions.js"),
    ),
    ("pod.js", SCRIPT, include_str!("../../../ui/pod.js")),
    ("repairs.js", SCRIPT, include_str!("../../../ui/repairs.js")),
    ("restore.js", SCRIPT, include_str!("../../../ui/restore.js")),
    ("revert.js", SCRIPT, include_str!("../../../ui/revert.js")),
    ("rollout.js", SCRIPT, include_str!("../../../ui/rollout.js")),
    ("scheduling.js", SCRIPT, include_str!("../../../ui/scheduling.js")),
    ("screen.js", SCRIPT, include_str!("../../../ui/screen.js")),
    ("search.js", SCRIPT, include_str!("../../../ui/search.js")),
    ("session.js", SCRIPT, include_str!("../../../ui/session.js")),
    ("show.js", SCRIPT, include_str!("../../../ui/show.js")),
    ("store.js", SCRIPT, include_str!("../../../ui/store.js")),
    ("table.js", SCRIPT, include_str!("../../../ui/table.js")),
    ("tail.js", SCRIPT, include_str!("../../../ui/tail.js")),
    ("terminal.js", SCRIPT, include_str!("../../../ui/terminal.js")),
    ("timeline.js", SCRIPT, include_str!("../../../ui/timeline.js")),
    ("usage.js", SCRIPT, include_str!("../../../ui/usage.js")),
    ("workload.js", SCRIPT, include_str!("../../../ui/workload.js")),
    ("workloads.js", SCRIPT, include_str!("../../../ui/workloads.js")),
    ("yaml.js", SCRIPT, include_str!("../../../ui/yaml.js")),
];

/// Nothing but these files is loaded, and no text can become markup.
const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-cache"),
];

/// Answers a request below `/ui`, which needs no credentials.
pub(crate) async fn page(
    server: &Arc<ApiServerState>,
    parts: &Parts,
    peer: Option<IpAddr>,
) -> Option<ApiResponse> {
    let rest = parts
        .uri
        .path()
        .strip_prefix("/ui")
        .filter(|_| server.config.has_page)?;

    let mut reply = match (&parts.method, rest) {
        (&Method::GET, "") => {
            let mut reply = reply::empty(308);

            reply
                .headers_mut()
                .insert(http::header::LOCATION, HeaderValue::from_static("/ui/"));

            reply
        }
        (&Method::POST, "/session") => match Box::pin(begin_session(server, parts)).await {
            Ok(session) => reply::tree(200, PLAIN, &session),
            Err(error) => reply::failure(&error, reply::NO_ACCEPT_HEADER),
        },
        (&Method::GET | &Method::POST, "/oidc") => match Box::pin(ask_issuer(server, parts, peer)).await {
            Ok(answer) => reply::tree(200, PLAIN, &answer),
            Err(error) => reply::failure(&error, reply::NO_ACCEPT_HEADER),
        },
        (&Method::GET, _) => {
            let (_, media, content) = FILES
                .iter()
                .find(|(name, ..)| rest.strip_prefix('/') == Some(name))?;

            reply::bytes(200, media, *content)
        }
        _ => return None,
    };

    for (name, value) in HEADERS {
        reply.headers_mut().insert(name, HeaderValue::from_static(value));
    }

    Some(reply)
}

/// A GET describes the issuer, and a POST redeems its code. The code is in a header, which no log contains.
async fn ask_issuer(server: &ApiServerState, parts: &Parts, peer: Option<IpAddr>) -> ApiResult<Tree> {
    let client = server.identities.page_client().ok_or(ApiError::NoSuchResource)?;

    if parts.method == Method::GET {
        return client.describe();
    }

    let grant = parts
        .headers
        .get("kontiki-grant")
        .and_then(|value| value.to_str().ok());

    client
        .redeem(&QueryParams::parse(grant.unwrap_or_default()), peer)
        .await
}

async fn begin_session(server: &Arc<ApiServerState>, parts: &Parts) -> ApiResult<Tree> {
    let code = parts
        .headers
        .get("kontiki-code")
        .map(HeaderValue::as_bytes)
        .unwrap_or_default();

    let session = server
        .sessions
        .begin(code, clock::now(&server.env))
        .map_err(|refusal| match refusal {
            SignInError::Invalid => ApiError::Unauthorized,
            SignInError::TooMany => ApiError::Unavailable(
                "this user, or the service accounts of its namespace, signed in too often in the last hours"
                    .into(),
            ),
        })?;

    server.revocations.check(&session.credential()).await?;

    if server.in_contact() && tokio::time::timeout(RECORD_MAX, was_used(server, &session)).await == Ok(true) {
        return Err(ApiError::Unauthorized);
    }

    Ok(json!({"token": server.sessions.token(&session), "user": session.user.name}))
}

/// Records the sign-in as an Event, which outlasts the code. If it exists, another server has accepted the code. A cluster
/// that cannot write still lets its users in, because that is when they need the page.
async fn was_used(server: &Arc<ApiServerState>, session: &WebSession) -> bool {
    let event = json!({
        "metadata": {"name": format!("sign-in.{}", session.id)}, "type": "Normal", "reason": "SignedIn",
        "involvedObject": {"apiVersion": "v1", "kind": "Namespace", "name": "kube-system", "namespace": "kube-system"},
        "message": format!("{} has signed in to the web page", session.user.name),
    });

    let request =
        Request::post("/api/v1/namespaces/kube-system/events").header(CONTENT_TYPE, "application/json");

    let own = access::UserInfo::authenticated(access::users::APISERVER, &[access::groups::MASTERS]);

    let origin = RequestOrigin {
        caller: TransportIdentity::Known(Arc::new(own)),
        peer: None,
    };

    let request = request
        .body(event.to_string().into())
        .expect("a constant path and header");

    let Ok(reply) = (server.chain)(server.clone(), origin, request).await;
    reply.status() == StatusCode::CONFLICT
}

/// A code for the user of the request.
pub(super) async fn sign_in(context: &RequestContext) -> ApiResult<Tree> {
    if !context.server.config.has_page {
        return Err(ApiError::BadRequest(
            "this server runs without the web page (--no-ui)".into(),
        ));
    }

    // A session would outlive the permission to impersonate, or could renew itself for ever.
    if context.visit.is_some() || crate::filters::authentication::wanted(&context.headers)?.is_some() {
        return Err(ApiError::BadRequest(
            "sign in with a credential of your own".into(),
        ));
    }

    // Every request of a session repeats the check of its credential, or the session ends when that expires.
    let token = match (context.sender.proof, authn::bearer(&context.headers)) {
        (AuthenticationMethod::Connection, _) => None,
        (AuthenticationMethod::Bearer, Ok(BearerCredential::Token(token))) => Some(token),
        (
            AuthenticationMethod::Bearer | AuthenticationMethod::FrontProxy | AuthenticationMethod::JoinToken,
            _,
        ) => {
            return Err(ApiError::BadRequest(
                "a session needs a credential that this server can check again; sign in with a token or a client certificate, not through an authenticating proxy".into(),
            ));
        }
    };

    context.signing_key().await?;

    let credential = context.sender.credential.as_ref();
    let certificate = credential.and_then(|credential| credential.certificate.clone());

    let code = context
        .server
        .sessions
        .code(&context.user, token.as_deref(), certificate, context.now);

    let code = code.ok_or_else(|| ApiError::Unavailable("the server is still creating its keys".into()))?;
    let expires = until(context.now + CODE_LIFE, context.sender.expiry);
    Ok(json!({"code": code, "user": context.user.name, "expires": expires}))
}

pub(super) async fn change_session(context: &RequestContext) -> ApiResult<Tree> {
    let sessions = &context.server.sessions;
    let missing = "the request has no token of a session";

    let mut session = context
        .visit
        .as_deref()
        .cloned()
        .ok_or_else(|| ApiError::BadRequest(missing.into()))?;

    if context.method == Method::DELETE {
        sign_out(context, &session).await?;
        return Ok(json!({}));
    }

    session.may_edit = context.query.flag("edit");
    Ok(json!({"edit": session.may_edit, "token": sessions.token(&session)}))
}

/// A tenant can open the proxy to its pods to anonymous users, and so serve scripts at the origin of the page. The sandbox
/// gives them an origin of their own, in which they cannot ask the tabs of the page for a session.
pub(crate) fn isolate_anonymous(context: &RequestContext, reply: &mut ApiResponse) {
    if context.info.is_resource && context.user.in_group(access::groups::UNAUTHENTICATED) {
        let policy = HeaderValue::from_static("sandbox allow-scripts allow-forms");
        reply.headers_mut().append(CONTENT_SECURITY_POLICY, policy);
    }
}

/// Ends a session on this server, and then on the others and for later starts.
async fn sign_out(context: &RequestContext, session: &WebSession) -> ApiResult<()> {
    let server = &context.server;
    server.sessions.end(session, context.now);

    if !is_enabled(server) {
        return Ok(());
    }

    if !server.in_contact() {
        return Err(ApiError::Unavailable(
            "the session has ended only on this server, which has no contact with the cluster leader".into(),
        ));
    }

    let revocation = Revocation {
        user: session.user.name.clone(),
        time: context.now,
        until: Some(session.ends),
    };

    // A server that is away learns of the sign-out when it returns.
    revoking::revoke(context, &session.id, &revocation, RECORD_MAX).await?;
    Ok(())
}

/// Refuses everything but reads and dry runs in a session whose user has not allowed more.
pub(crate) fn check_read_only(context: &RequestContext) -> ApiResult<()> {
    let is_allowed = || match super::name(context) {
        Some("session") => true,
        Some("undelete" | "revert") => context.query.text("dryRun") == "All",
        None if context.info.path == RULES_REVIEWS => true,
        _ => {
            context.method == Method::GET
                && matches!(&*context.info.subresource, "" | "status" | "scale" | "log")
        }
    };

    if context.visit.as_ref().is_none_or(|visit| visit.may_edit) || is_allowed() {
        return Ok(());
    }

    let message = "this session only reads; switch on Edit in the page first".to_owned();

    Err(ApiError::Denied(Forbidden {
        group: String::new(),
        resource: String::new(),
        name: String::new(),
        message,
    }))
}
