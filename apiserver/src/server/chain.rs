//! The steps of every request. Each of these functions calls the next one:
//!
//! 1. [`answer`] owns the request, and discards the part of its body that no handler has read.
//! 2. [`serve_and_record`] turns each failure into a Status, and a panic into one with code 500. It finishes the record for
//!    the audit log and the metrics.
//! 3. [`authenticate_and_serve`] parses the path, finds the user, and builds the [`RequestContext`].
//! 4. [`authorize_and_serve`] applies impersonation, waits for the seats of a priority level, authorizes the request, and
//!    dispatches it to its handler.
//!
//! The futures of rare steps are boxed, so that they do not enlarge the future of every request.
//!
//! Upstream: `k8s.io/apiserver/pkg/server`, `k8s.io/apiserver/pkg/server/filters`,
//! `k8s.io/apiserver/pkg/endpoints/filters`.

use super::costs;
use super::dispatch::{dispatch, other_server};
use crate::credentials::Credential;
use crate::filters::authentication::{
    self, AuthenticatedUser, AuthenticationMethod, ConnectionInfo, RequestOrigin,
};
use crate::filters::bodies;
use crate::filters::flow_control::{self, InitialSeats, RejectedRequest, SeatRequester};
use crate::filters::parties::party;
use crate::filters::revocation::ConnectionCredentials;
use crate::filters::sessions::WebSession;
use crate::filters::traces::RequestTrace;
use crate::handlers::connect;
use crate::handlers::endpoints::{self, administration};
use crate::handlers::registry;
use crate::handlers::transaction::InTransaction;
use crate::polling::{before, in_box};
use crate::resources::catalog::{Catalog, ConversionCache, ServedKind};
use crate::resources::clock;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::request::info::{self, RequestInfo};
use crate::resources::request::query::{self, QueryParams};
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::empties::SentEmpty;
use crate::state::ApiServerState;
use crate::state::confirmation::ViewConfirmation;
use crate::state::context::{self, AuditAnnotations, Fence, RequestContext, Requester, ResponseWarnings};
use crate::state::record::{RequestRecord, token_use};
use access::UserInfo;
use access::authn::RequestCredentials;
use access::rbac::{self, AuthorizationDecision, RequestAttributes};
use axum::body::Body;
use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use http::header::{CACHE_CONTROL, CONNECTION, HeaderName, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Version};
use hyper::upgrade::OnUpgrade;
use raft_store::Term;
use std::borrow::Cow;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;
use tracing::Instrument as _;
use uuid::Uuid;

/// Time limit of a request that is neither a watch nor a stream.
const SECONDS_MAX: u64 = 60;

/// Time limit of the undelete of a namespace, in which each object may wait for webhooks.
pub const UNDELETE_MAX: Duration = Duration::from_secs(30 * 60);

/// Longest time that a watch waits for its seats: a quarter of the time limit of other requests.
const WATCH_WAIT_MAX: Duration = Duration::from_secs(SECONDS_MAX / 4);
/// Longest time that any request waits for its seats.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A user needs the permission `post` for this path to ask for traces.
const TRACES: &str = "/kontiki/v1/traces";
/// Marks the audit events of the parts of a transaction. Their writes count only if that of the transaction has succeeded.
const STAGED: &str = "kontiki.local/staged";

static AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
/// Length limit of audit IDs from clients.
const AUDIT_ID_MAX: usize = 64;

/// The response of an endpoint that checks the credential itself, with the user that it has found.
type UnchainedResponse = BoxFuture<'static, (ApiResponse, Option<UserInfo>)>;

/// The request chain as a function pointer for the shared state. The future is boxed, as it is moved several
/// times.
pub(crate) fn boxed(
    server: Arc<ApiServerState>,
    origin: RequestOrigin,
    request: Request<Body>,
) -> BoxFuture<'static, Result<ApiResponse, Infallible>> {
    in_box(|| answer(server, origin, None, request))
}

/// Answers a request of a connection. Only a write can compute for long without waiting.
pub(super) fn from_network(
    server: Arc<ApiServerState>,
    origin: RequestOrigin,
    link: ConnectionInfo,
    request: Request<Body>,
) -> impl Future<Output = ApiResponse> + Send + use<> {
    let is_read = request.method() == Method::GET;

    let runs_to_completion = query::decode_path(request.uri().path())
        .is_some_and(|path| administration::runs_to_completion(request.method(), &path));

    let mut answering: BoxFuture<'static, _> = in_box(|| answer(server, origin, Some(link), request));

    if is_read {
        return Either::Left(answering.map(|Ok(reply)| reply));
    }

    // A restore goes on when its client is lost, so the request must live to write its audit event.
    if runs_to_completion {
        let detached = tasks::spawn(answering);
        answering = detached
            .map(|ended| ended.unwrap_or_else(|_| Ok(panic_response())))
            .boxed();
    }

    Either::Right(bodies::watched(answering).map(|answered| match answered {
        Some(Ok(reply)) => reply,
        None => panic_response(),
    }))
}

/// A request as it has arrived. The steps borrow it, because each future that owned it would hold a copy.
struct IncomingRequest {
    origin: RequestOrigin,
    /// `None` for a request of this process and for an item of a transaction.
    link: Option<ConnectionInfo>,
    parts: Parts,
    /// What has not been read of the body.
    body: Option<Body>,
}

/// Answers one request. Never fails: every failure is an answer.
async fn answer(
    server: Arc<ApiServerState>,
    origin: RequestOrigin,
    link: Option<ConnectionInfo>,
    request: Request<Body>,
) -> Result<ApiResponse, Infallible> {
    let (parts, body) = request.into_parts();
    let version = parts.version;

    let mut incoming = IncomingRequest {
        origin,
        link,
        parts,
        body: Some(body),
    };

    let mut reply = serve_and_record(&server, &mut incoming).await;

    if let Some(body) = incoming.body.take()
        && !http_body::Body::is_end_stream(&body)
    {
        let is_drained = Box::pin(bodies::drain(body)).await;

        // HTTP/1 cannot skip the rest of a body, so the client must not send another request.
        if !is_drained && version < Version::HTTP_2 {
            reply
                .headers_mut()
                .entry(CONNECTION)
                .or_insert(HeaderValue::from_static("close"));
        }
    }

    Ok(reply)
}

/// Contains the panics of all following steps, so that every request gets a response.
async fn serve_and_record(server: &Arc<ApiServerState>, incoming: &mut IncomingRequest) -> ApiResponse {
    let mut audit_id = audit_id(server, &incoming.parts.headers);
    let accept = context::accept(&incoming.parts.headers);
    let warnings = ResponseWarnings::default();
    let mut record = RequestRecord::new(server.clone(), audit_id.clone());

    // The following steps borrow the request mutably, while the path is needed for the log.
    let uri = incoming.parts.uri.clone();
    let path = uri.path();

    if let Some(response) = unchained(server, incoming) {
        return Box::pin(answer_unchained(response, incoming, record)).await;
    }

    if path.starts_with("/ui") {
        let page = Box::pin(endpoints::web::page(
            server,
            &incoming.parts,
            incoming.origin.peer,
        ));

        match panics::contained("request", path, page).await {
            Some(Some(reply)) => return reply,
            // The path is not one of the web page.
            Some(None) => {}
            None => return panic_response(),
        }
    }

    // Log lines written while the request is answered name it, without the query, in which a client may have put a token. The
    // span costs nothing unless debug logs are enabled.
    let span = tracing::debug_span!("request", method = %incoming.parts.method, path, audit_id = ?audit_id);

    let outcome = {
        let serving = pin!(authenticate_and_serve(
            server,
            incoming,
            &mut record,
            &accept,
            &warnings
        ));
        panics::contained("request", path, serving.instrument(span.clone())).await
    };

    let panicked = outcome.is_none();

    let (mut reply, failure) = match outcome.unwrap_or_else(|| Err(context::panicked())) {
        Ok(reply) => (reply, None),
        Err(error) => (reply::failure(&error, &accept), Some(error.status())),
    };

    let headers = reply.headers_mut();

    headers
        .entry(CACHE_CONTROL)
        .or_insert(const { HeaderValue::from_static("no-cache, private") });

    // Different in every answer, so HTTP/2 must not keep it in the table that compresses repeated headers.
    audit_id.set_sensitive(true);
    headers.insert(AUDIT_ID.clone(), audit_id);

    for warning in warnings.headers() {
        if let Ok(value) = HeaderValue::from_bytes(warning.as_bytes()) {
            headers.append(http::header::WARNING, value);
        }
    }

    span.in_scope(|| tracing::debug!(code = reply.status().as_u16(), "answered"));
    let finishing = pin!(record.finish(reply, failure, panicked));

    panics::contained("request", path, finishing)
        .await
        .unwrap_or_else(panic_response)
}

fn panic_response() -> ApiResponse {
    reply::failure(&context::panicked(), reply::NO_ACCEPT_HEADER)
}

/// Answers a host that joins, a tunnel, or a question of another server. Their credentials are not those of users, so no step of
/// the chain applies to them. The comparison of the prefix is all that this costs other requests.
fn unchained(server: &Arc<ApiServerState>, incoming: &mut IncomingRequest) -> Option<UnchainedResponse> {
    let IncomingRequest {
        origin, link, parts, ..
    } = incoming;

    if !parts.uri.path().starts_with(endpoints::PREFIX) {
        return None;
    }

    if let Some(link) = link {
        parts.extensions.insert(link.clone());
    }

    let response = connect::tunnel::page(server, parts, origin)
        .or_else(|| connect::scheduling::page(server, parts))
        .or_else(|| connect::restore_points::page(server, parts))
        .or_else(|| administration::join(server, parts, origin));

    parts.extensions.remove::<ConnectionInfo>();
    response
}

/// Waits for such a response, and records the request in the audit log.
async fn answer_unchained(
    response: UnchainedResponse,
    incoming: &mut IncomingRequest,
    mut record: Box<RequestRecord>,
) -> ApiResponse {
    let IncomingRequest { origin, parts, .. } = incoming;
    let answer = panics::contained("request", parts.uri.path(), response).await;
    let panicked = answer.is_none();
    let (reply, user) = answer.unwrap_or_else(|| (panic_response(), None));

    let info = Arc::new(info::parse(
        parts.method.as_str(),
        parts.uri.path(),
        &QueryParams::default(),
    ));

    record.set_user(
        &Arc::new(user.unwrap_or_default()),
        &info,
        &parts.uri,
        &parts.headers,
        origin.peer,
    );

    record.finish(reply, None, panicked).await
}

/// Returns the ID that the client has sent if it is usable, and otherwise a new one.
fn audit_id(server: &ApiServerState, headers: &HeaderMap) -> HeaderValue {
    if let Some(sent) = headers.get(&AUDIT_ID)
        && !sent.is_empty()
        && sent.len() <= AUDIT_ID_MAX
    {
        return sent.clone();
    }

    let mut buffer = Uuid::encode_buffer();
    let text = clock::uuid(&server.env).hyphenated().encode_lower(&mut buffer);
    HeaderValue::from_str(text).expect("uids are ASCII")
}

/// The steps that do not depend on permissions. They collect what the [`RequestContext`] needs.
async fn authenticate_and_serve(
    server: &Arc<ApiServerState>,
    incoming: &mut IncomingRequest,
    record: &mut RequestRecord,
    accept: &Arc<str>,
    warnings: &ResponseWarnings,
) -> ApiResult<ApiResponse> {
    let IncomingRequest {
        origin,
        link,
        parts,
        body,
    } = incoming;

    let query = QueryParams::parse(parts.uri.query().unwrap_or_default());
    let info = match query::decode_path(parts.uri.path()) {
        Some(path) => Arc::new(info::parse(parts.method.as_str(), &path, &query)),
        None => return Ok(reply::text(400, "400 Bad Request")),
    };

    let trace = start_trace(server, &parts.headers);
    let epoch = super::epochs::enter(server, origin, parts).await?;

    let catalog = crate::handlers::custom::current(server, &info).await;
    let kind = catalog.find(&info.group, &info.version, &info.resource).cloned();
    record.is_about(&info, kind.as_ref(), &query);
    let limit = time_limit(&parts.method, &info, &query)?;

    warn_of_spaces(&parts.headers, warnings);
    let span = trace.as_ref().map(|trace| trace.span("authenticate"));
    let now = clock::now(&server.env);

    // The token of a session that has ended stays in the request, and no authenticator accepts it.
    let visit = server
        .sessions
        .resume(&mut origin.caller, &mut parts.headers, now);

    let credentials = RequestCredentials {
        certificate: None,
        headers: &parts.headers,
        path: &info.path,
    };

    let (mut user, proof) = authenticate(server, &catalog, origin, credentials, now, warnings).await;
    let connection = link.as_ref().map(|link| link.credentials.clone());

    let credential = match &visit {
        Some(visit) => Some(Arc::new(visit.credential())),
        None => connection
            .as_ref()
            .and_then(|connection| connection.certificate.clone()),
    };

    if let Some(credential) = &credential
        && let Err(refusal) = admit(server, credential, connection.as_ref(), &info, now).await
    {
        user = Err(refusal);
    }

    drop(span);

    // A request that fails to authenticate is audited too, with an empty user.
    let audited_user = match &user {
        Ok(user) => Cow::Borrowed(user),
        Err(_) => Cow::Owned(Arc::default()),
    };

    record.set_user(&audited_user, &info, &parts.uri, &parts.headers, origin.peer);
    let user = user?;
    record.confirm_arrival().await?;

    let mut expiry = None;
    if let Some(link) = link.take() {
        bind_connection(&link, &user, visit.as_deref(), now);
        expiry = link.expiry;
        record.connection = Some(link.connection);
    }

    may_answer(server, &info, &query)?;
    super::notice::announce(server, origin, &info, warnings)?;

    let headers = std::mem::take(&mut parts.headers);
    let upgrade = websocket_upgrade(parts, &headers);

    let mut context = RequestContext {
        server: server.clone(),
        catalog,
        method: parts.method.clone(),
        info,
        query,
        accept: accept.clone(),
        content_type: context::content_type(&headers),
        headers,
        sender: Requester {
            user: Some(user.clone()),
            peer: origin.peer,
            expiry,
            proof,
            credential,
            connection,
        },
        user,
        fence: parts.extensions.get::<Fence>().map(|fence| Term(fence.0)),
        confirmation: ViewConfirmation::default(),
        epoch,
        upgrade,
        initial_seats: None,
        memory: None,
        scan_budget: None,
        warnings: warnings.clone(),
        annotations: AuditAnnotations::default(),
        translated: ConversionCache::default(),
        empties: SentEmpty::default(),
        sent: OnceLock::new(),
        created: OnceLock::new(),
        audit_id: record.audit_id().clone(),
        visit,
        staging: parts.extensions.get::<InTransaction>().map(|part| part.0.clone()),
        trace,
        now,
    };

    authorize_and_serve(&mut context, kind.as_ref(), limit, parts, body, record).await
}

/// Fails if a credential is revoked. Otherwise its connection ends with a later revocation.
async fn admit(
    server: &ApiServerState,
    credential: &Arc<Credential>,
    connection: Option<&Arc<ConnectionCredentials>>,
    info: &RequestInfo,
    now: jiff::Timestamp,
) -> ApiResult<()> {
    match server.revocations.check(credential).await {
        // A server that is cut off must still say that it lives.
        Err(ApiError::NoLeader) if matches!(&*info.path, "/livez" | "/healthz" | "/readyz") => return Ok(()),
        checked => checked?,
    }

    match connection {
        Some(connection) => server.revocations.follow(credential, connection, now),
        None => Ok(()),
    }
}

/// Starts a trace if the server has a collector and the client asks for one.
fn start_trace(server: &ApiServerState, headers: &HeaderMap) -> Option<Arc<RequestTrace>> {
    match server.config.collector {
        Some(_) => RequestTrace::of(headers, &server.env),
        None => None,
    }
}

/// Returns the handle for the upgrade of the connection if the client asks for a WebSocket.
fn websocket_upgrade(parts: &Parts, headers: &HeaderMap) -> Option<OnUpgrade> {
    let upgrade = parts.extensions.get::<OnUpgrade>()?;

    if !registry::socket::is_asked(headers) {
        return None;
    }

    Some(upgrade.clone())
}

/// Counts a connection against its user, and ends it with the session, which also ends the streams of the session.
fn bind_connection(link: &ConnectionInfo, user: &UserInfo, visit: Option<&WebSession>, now: jiff::Timestamp) {
    if !user.in_group(access::groups::UNAUTHENTICATED) {
        link.connection.authenticate(party(user));
    }

    if let Some(visit) = visit {
        let left = Duration::try_from(visit.ends.duration_since(now)).unwrap_or_default();
        link.connection.close_at(SystemTime::now() + left);
    }
}

/// The steps that need the user. As in upstream, a request waits for its seats before it is authorized.
async fn authorize_and_serve(
    context: &mut RequestContext,
    kind: Option<&Arc<ServedKind>>,
    limit: Option<Duration>,
    parts: &mut Parts,
    body: &mut Option<Body>,
    record: &mut RequestRecord,
) -> ApiResult<ApiResponse> {
    if context.trace.is_some() && context.check(&RequestAttributes::path("post", TRACES)).is_err() {
        context.trace = None;
    }

    if let Some(trace) = &context.trace {
        record.set_trace(trace, &context.info, &context.user);
    }

    if let Some(wanted) = authentication::wanted(&context.headers)? {
        Box::pin(impersonate(context, &wanted)).await?;
        record.set_impersonated(&context.user);
    }

    record.share = context.share();

    if let Some(connection) = record.connection.clone() {
        let shape = costs::shape(context, parts, body.as_ref(), || other_server(context).is_some());

        let memory = context
            .server
            .bodies
            .open
            .add(party(&context.user), connection, &shape)?;

        context.memory = Some(memory);
        record.memory.clone_from(&context.memory);
    }

    if takes_seats(context)
        && let Err(RejectedRequest { flows, retry_after }) = take_seats(context, kind, limit, record).await
    {
        if let Some(flows) = &flows {
            let throttled = &context.server.metrics.activity.throttled;
            throttled.count(&[flows.level_name()]);
        }

        record.set_flows(flows);
        record.set_refused();
        return Ok(reply::too_many(retry_after));
    }

    authorize(context, record).await?;

    if context.staging.is_some() {
        context
            .annotations
            .add(vec![(STAGED.to_owned(), "true".to_owned())]);
    }

    let mut outcome = {
        let serving = pin!(dispatch(context, kind, parts, body, record));

        match limit {
            None => serving.await,
            Some(limit) => match before(Instant::now() + limit, serving).await {
                Some(outcome) => outcome,
                None => Err(ApiError::timed_out()),
            },
        }
    };

    if let Ok(reply) = &mut outcome {
        endpoints::web::isolate_anonymous(context, reply);
    }

    record.set_annotations(context.annotations.take());

    let created = if outcome.is_ok() {
        context.created.take()
    } else {
        None
    };
    record.set_object(context.sent.take(), created);

    // Only the response to a read can still be refused: a write has already taken effect.
    if let Ok(reply) = &outcome
        && context.method == Method::GET
        && limit.is_some()
    {
        context
            .server
            .bodies
            .check_response(&record.share, reply.body())?;
    }

    outcome
}

/// Returns the user before impersonation. Records the use of a token that is stored in a Secret.
async fn authenticate(
    server: &Arc<ApiServerState>,
    catalog: &Catalog,
    origin: &RequestOrigin,
    credentials: RequestCredentials<'_>,
    now: jiff::Timestamp,
    warnings: &ResponseWarnings,
) -> (ApiResult<Arc<UserInfo>>, AuthenticationMethod) {
    let stored = authentication::TokenObjects {
        store: &server.store,
        codec: &server.codec,
        catalog,
    };

    let AuthenticatedUser { user, secret, proof } = server
        .identities
        .authenticate(origin, credentials, now, stored)
        .await;

    match &secret {
        Some(used) if user.is_ok() => Box::pin(token_use::note(server, used, warnings)).await,
        Some(used) => Box::pin(token_use::note_day(server, used)).await,
        None => {}
    }

    (user, proof)
}

/// Fails unless the state of this server is correct and new enough for the request.
fn may_answer(server: &ApiServerState, info: &RequestInfo, query: &QueryParams) -> ApiResult<()> {
    // A state that has diverged is wrong and not merely old, so it answers no reads at all.
    if info.is_resource && !server.store.is_sound() {
        return Err(ApiError::Unavailable(
            "the state of this server has diverged and is being replaced".into(),
        ));
    }

    // A sign-in to the web page changes nothing, and the page is needed most during an outage.
    let is_sign_in = || matches!(&*info.path, "/kontiki/v1/sign-in" | "/kontiki/v1/session");

    if !may_be_old(info, query) && !server.in_contact() && !is_sign_in() {
        return Err(ApiError::NoLeader);
    }

    Ok(())
}

/// Whether the request waits for seats. Streams to nodes take none, because they last as long as their user works; a watch
/// holds them only until its first state is sent. The parts of a transaction use its seat. The join token takes none,
/// so that `kontiki status` answers on an overloaded server.
fn takes_seats(context: &RequestContext) -> bool {
    if context.staging.is_some() || context.sender.proof == AuthenticationMethod::JoinToken {
        return false;
    }

    let info = &context.info;
    !info.is_long_running() || (info.verb == "watch" && info.subresource.is_empty())
}

/// Waits for the seats of a request. The task that sends the first state of a watch releases the seats of the watch; the
/// seats of all other requests are released with their record.
async fn take_seats(
    context: &mut RequestContext,
    kind: Option<&Arc<ServedKind>>,
    limit: Option<Duration>,
    record: &mut RequestRecord,
) -> Result<(), RejectedRequest> {
    let server = &context.server;
    let _span = context.span("wait for a seat");

    if context.fence.is_some() && context.method != Method::GET && context.info.resource != "leases" {
        server.flow.yield_to_leases().await;
    }

    let wait_max = match limit {
        Some(limit) => (limit / 4).min(WAIT_MAX),
        None => WATCH_WAIT_MAX,
    };

    let requester = SeatRequester {
        user: &context.user,
        party: context.memory.as_ref().map(|memory| &*memory.party),
    };

    let stored = || kind.map(|kind| flow_control::stored(&server.store.view(), kind));
    let mut granted = server
        .flow
        .admit(requester, &context.info, &context.query, wait_max, stored)
        .await?;

    record.set_flows(Some(granted.flows().clone()));
    record.set_watched(granted.take_watched());

    if context.info.verb == "watch" {
        context.initial_seats = Some(InitialSeats::new(granted));
    } else {
        record.hold_seats(granted);
    }

    Ok(())
}

/// Replaces the user by the one that it asks to impersonate, if it has the permission.
async fn impersonate(context: &mut RequestContext, wanted: &UserInfo) -> ApiResult<()> {
    let server = context.server.clone();
    let snapshot = server.permissions();

    let user = server
        .identities
        .impersonate(&context.user, wanted, &snapshot, &attributes(context))
        .await?;

    context.user = Arc::new(user);
    Ok(())
}

/// Fails unless the user has the permission. The decision is recorded with its reason.
async fn authorize(context: &RequestContext, record: &mut RequestRecord) -> ApiResult<()> {
    let _span = context.span("authorize");
    endpoints::web::check_read_only(context)?;

    if context.sender.proof == AuthenticationMethod::JoinToken {
        let decision = administration::authorize_join_token(context);
        let outcome = decision
            .demand(&context.user, &attributes(context))
            .map_err(escaped);
        record.set_authorization(decision);
        return outcome;
    }

    let is_open = endpoints::checks_for_itself(context);

    // A privileged user has every permission, so no role is read.
    if context.user.is_privileged() || (is_open && context.server.config.authorization_webhooks.is_empty()) {
        record.set_authorization(AuthorizationDecision::Allow(None));
        return Ok(());
    }

    let server = &context.server;
    let snapshot = server.permissions();
    let attributes = attributes(context);

    let decision = snapshot
        .decide(|authorizer| authorizer.authorize(&context.user, &attributes))
        .await;

    // A webhook can also close an endpoint that needs no permission.
    let decision = if is_open && !decision.is_denied() {
        AuthorizationDecision::Allow(None)
    } else {
        decision
    };

    let outcome = match decision.error() {
        Some(error) => Err(ApiError::Internal(error.to_owned())),
        None => decision.demand(&context.user, &attributes).map_err(escaped),
    };

    record.set_authorization(decision);
    outcome
}

/// Escapes HTML characters in the error message, as in upstream, because browsers may show it.
fn escaped(mut refusal: rbac::Forbidden) -> ApiError {
    refusal.message = refusal
        .message
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;");

    ApiError::Denied(refusal)
}

/// Warns about a token after two blanks, which is ignored.
fn warn_of_spaces(headers: &HeaderMap, warnings: &ResponseWarnings) {
    let Some(value) = headers.get(http::header::AUTHORIZATION) else {
        return;
    };

    let start = value.as_bytes().trim_ascii_start().get(..8);

    if start.is_some_and(|start| start.eq_ignore_ascii_case(b"bearer  ")) && value.to_str().is_ok() {
        warnings.add(
            "the provided Authorization header contains extra space before the bearer token, and is ignored",
        );
    }
}

/// Whether a server without contact to the leader may answer: pages about the server itself, and reads that accept old data.
fn may_be_old(info: &RequestInfo, query: &QueryParams) -> bool {
    if !info.is_resource {
        return true;
    }

    let is_read = matches!(&*info.verb, "get" | "list");
    is_read && query.text("resourceVersion") == "0"
}

/// Time limit of this request; `None` for streams, backups, restores and rotations.
fn time_limit(method: &Method, info: &RequestInfo, query: &QueryParams) -> ApiResult<Option<Duration>> {
    if info.is_long_running() || administration::runs_to_completion(method, &info.path) {
        return Ok(None);
    }

    let limit_max = if info.path == "/kontiki/v1/undelete" && query.text("resource") == "namespaces" {
        UNDELETE_MAX
    } else {
        Duration::from_secs(SECONDS_MAX)
    };

    let text = query.text("timeout");

    if text.is_empty() {
        return Ok(Some(limit_max));
    }

    let asked = values::duration::parse(text).map_err(|error| {
        ApiError::BadRequest(format!("invalid timeout specified in the request URL - {error}"))
    })?;

    match Duration::try_from(asked) {
        Ok(asked) if !asked.is_zero() => Ok(Some(asked.min(limit_max))),
        // As in upstream, zero and negative durations set no limit of their own.
        _ => Ok(Some(limit_max)),
    }
}

/// Returns what the authorizers see of a request. Only the verbs for collections have selectors, so only they need a copy.
fn attributes(context: &RequestContext) -> Cow<'_, RequestAttributes> {
    let info = &context.info;

    if !info.is_resource || !matches!(info.verb.as_str(), "list" | "watch" | "deletecollection") {
        return Cow::Borrowed(&info.attributes);
    }

    Cow::Owned(RequestAttributes {
        fields: rbac::parse_fields(context.query.text("fieldSelector")).unwrap_or_default(),
        labels: rbac::parse_labels(context.query.text("labelSelector")).unwrap_or_default(),
        ..info.attributes.clone()
    })
}
