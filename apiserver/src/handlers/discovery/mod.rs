//! All requests that are not for a resource: discovery, version, health, OpenAPI, token keys, metrics and the
//! list of paths.
//!
//! Upstream: `k8s.io/apiserver/pkg/server/routes`, `pkg/routes`.

mod documents;
mod health;
mod merge;
mod metrics;
mod openapi;
mod ordered;
mod pieces;

use crate::resources::catalog::Catalog;
use crate::resources::encoding::negotiate::{
    self, AcceptedMedia, MediaFormat, OBJECT_TYPES, OfferedMedia, PLAIN,
};
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use access::tokens::discovery as keys;
use axum::body::Body;
use axum::extract::Path;
use axum::response::IntoResponse;
use axum::routing::any;
use axum::{Extension, Router};
use bytes::Bytes;
use http::header::{CACHE_CONTROL, ETAG, HeaderValue, IF_NONE_MATCH, VARY};
use http::{Method, Request};
use json_tree::json;
use k8s::version::{MAJOR, MINOR, PREVIOUS_MINOR};
use schema::Tree;
use std::sync::LazyLock;
use tower::ServiceExt as _;
use values::percent;

pub(crate) use merge::{adapted, part};
pub(crate) use openapi::built_in;

/// The media type of pages of metrics.
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// The result of a page's handler.
type PageResult = Result<ApiResponse, PageError>;

/// A failure on its way through the router. The chain shows and records it like that of a resource.
#[derive(Clone)]
struct PageError(Box<ApiError>);

impl From<ApiError> for PageError {
    fn from(error: ApiError) -> Self {
        Self(Box::new(error))
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> ApiResponse {
        (Extension(self), ()).into_response()
    }
}

/// Responds to a request for a path without a resource.
pub(crate) async fn serve(context: &RequestContext) -> ApiResult<ApiResponse> {
    static ROUTES: LazyLock<Router> = LazyLock::new(routes);
    let mut request = Request::new(Body::empty());

    *request.uri_mut() = routed(&context.info.path)
        .parse()
        .expect("an escaped path is one");

    request.extensions_mut().insert(context.clone());
    let Ok(mut reply) = ROUTES.clone().oneshot(request).await;

    match reply.extensions_mut().remove() {
        Some(PageError(error)) => Err(*error),
        None => Ok(reply),
    }
}

/// The path as the router matches it. Only health checks and OpenAPI documents tell `/page/` from `/page`.
fn routed(path: &str) -> String {
    let is_exact = ["/healthz", "/livez", "/readyz", "/openapi/"]
        .iter()
        .any(|start| path.starts_with(start));

    let path = if is_exact {
        path
    } else {
        path.trim_end_matches('/')
    };

    if path.is_empty() {
        "/".to_owned()
    } else {
        path.split('/')
            .map(percent::component)
            .collect::<Vec<_>>()
            .join("/")
    }
}

fn routes() -> Router {
    let mut router = Router::new()
        .route("/", any(index))
        .route("/version", any(version))
        .route("/api", any(core_root))
        .route("/api/{version}", any(core_version))
        .route("/apis", any(groups_root))
        .route("/apis/{group}", any(group))
        .route("/apis/{group}/{version}", any(group_version))
        .route("/openapi/v2", any(openapi_v2))
        .route("/openapi/v3", any(openapi_index))
        .route("/openapi/v3/", any(async || reply::empty(404)))
        .route("/openapi/v3/{*document}", any(openapi_v3))
        .route("/.well-known/openid-configuration", any(configuration))
        .route("/openid/v1/jwks", any(jwks))
        .route("/metrics", any(metrics))
        .route("/metrics/slis", any(health_metrics))
        .route("/debug/api_priority_and_fairness/{page}", any(flow_dump));

    for word in health::WORDS {
        router = router
            .route(&format!("/{word}"), any(health_checks))
            .route(&format!("/{word}/{{*check}}"), any(health_checks));
    }

    router.fallback(async || PageError::from(ApiError::NoSuchPage))
}

async fn index(Extension(context): Extension<RequestContext>) -> ApiResponse {
    reply::tree(200, PLAIN, &json!({"paths": paths(&context.catalog)}))
}

async fn health_checks(Extension(context): Extension<RequestContext>) -> PageResult {
    Ok(health::serve(&context, &context.info.path)?)
}

/// The metrics of the API server, or of the component that the query names.
async fn metrics(Extension(context): Extension<RequestContext>) -> ApiResponse {
    let component = context.query.text("component").to_owned();
    let server = context.server.clone();
    let name = component.clone();

    // The page of the containers reads several files for each of them.
    let written = tasks::spawn_blocking(move || metrics::page(&server, &name));

    match written.await.unwrap_or_default() {
        Some(text) => reply::bytes(200, METRICS_TYPE, text),
        None => reply::text(
            404,
            format!("this server does not run the component {component:?}\n"),
        ),
    }
}

async fn health_metrics(Extension(context): Extension<RequestContext>) -> ApiResponse {
    reply::bytes(200, METRICS_TYPE, metrics::health_page(&context.server))
}

async fn flow_dump(Extension(context): Extension<RequestContext>, Path(page): Path<String>) -> PageResult {
    let details = !context.query.text("includeRequestDetails").is_empty();

    let text = context
        .server
        .flow
        .dump(&page, details)
        .ok_or(ApiError::NoSuchPage)?;

    Ok(reply::bytes(200, "text/plain; charset=utf-8", text))
}

async fn core_root(Extension(context): Extension<RequestContext>) -> PageResult {
    Ok(root(&context, documents::core_group, documents::aggregated_core)?)
}

async fn groups_root(Extension(context): Extension<RequestContext>) -> PageResult {
    Ok(root(&context, documents::groups, documents::aggregated_groups)?)
}

async fn core_version(
    Extension(context): Extension<RequestContext>,
    Path(version): Path<String>,
) -> PageResult {
    let document = documents::group_version(&context.catalog, "", &version);
    Ok(plain(&context, &document.ok_or(ApiError::NoSuchResource)?)?)
}

async fn group(Extension(context): Extension<RequestContext>, Path(group): Path<String>) -> PageResult {
    let document = documents::group(&context, &group);
    Ok(plain(&context, &document.ok_or(ApiError::NoSuchPage)?)?)
}

async fn group_version(
    Extension(context): Extension<RequestContext>,
    Path((group, version)): Path<(String, String)>,
) -> PageResult {
    if let Some(document) = documents::usage_version(&context, &group, &version) {
        return Ok(plain(&context, &document)?);
    }

    if !context.catalog.has_group(&group) {
        return Err(PageError::from(ApiError::NoSuchPage));
    }

    let document = documents::group_version(&context.catalog, &group, &version);
    Ok(plain(&context, &document.ok_or(ApiError::NoSuchResource)?)?)
}

async fn openapi_v2(Extension(context): Extension<RequestContext>) -> PageResult {
    Ok(openapi::v2(&context)?)
}

async fn openapi_index(Extension(context): Extension<RequestContext>) -> PageResult {
    Ok(openapi::index(&context)?)
}

async fn openapi_v3(
    Extension(context): Extension<RequestContext>,
    Path(document): Path<String>,
) -> PageResult {
    if document.ends_with('/') {
        return Err(PageError::from(ApiError::NoSuchPage));
    }

    Ok(openapi::v3(&context, &document)?)
}

/// Refuses other methods than GET. Only `/api` and `/apis` accept more.
fn only_get(context: &RequestContext) -> ApiResult<()> {
    if context.method == Method::GET {
        Ok(())
    } else {
        Err(ApiError::MethodNotAllowed)
    }
}

async fn version(Extension(context): Extension<RequestContext>) -> PageResult {
    only_get(&context)?;
    let accept = context.accept();

    let json = accept.is_empty()
        || accept.split(',').any(|clause| {
            matches!(
                clause.split(';').next().unwrap_or_default().trim(),
                "*/*" | "application/json"
            )
        });

    if !json {
        return Err(PageError::from(ApiError::NoRepresentation(
            "application/json".into(),
        )));
    }

    let version = json!({
        "major": MAJOR, "minor": MINOR, "emulationMajor": MAJOR, "emulationMinor": MINOR,
        "minCompatibilityMajor": MAJOR, "minCompatibilityMinor": PREVIOUS_MINOR,
        "gitVersion": context.server.config.version, "gitCommit": "", "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "rust", "compiler": "rustc", "platform": format!("linux/{}", if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }),
    });

    Ok(ordered::reply(
        AcceptedMedia {
            pretty: context.wants_pretty(),
            ..PLAIN
        },
        &version,
    ))
}

/// `/api` and `/apis`: the aggregated format if the client accepts it, otherwise the older one.
fn root(
    context: &RequestContext,
    legacy: fn(&RequestContext) -> Tree,
    aggregated: fn(&RequestContext) -> Tree,
) -> ApiResult<ApiResponse> {
    if !matches!(
        context.method,
        Method::GET | Method::HEAD | Method::POST | Method::OPTIONS
    ) {
        return Err(ApiError::MethodNotAllowed);
    }

    let accept = context.accept();

    if let Some(format) = aggregated_format(accept) {
        return aggregate(context, format, &aggregated(context));
    }

    let accepted = negotiate::negotiate(accept, OfferedMedia::STATUS)?;
    let document = legacy(context);

    if accepted.format == MediaFormat::Protobuf {
        return protobuf(&document);
    }

    Ok(ordered::reply(
        AcceptedMedia {
            pretty: context.wants_pretty(),
            ..accepted
        },
        &document,
    ))
}

/// The encoding in which a client accepts aggregated discovery.
fn aggregated_format(accept: &str) -> Option<MediaFormat> {
    accept.split(',').find_map(|clause| {
        let mut parts = clause.split(';').map(str::trim);

        let format = match parts.next()? {
            "application/json" => MediaFormat::Json,
            "application/yaml" => MediaFormat::Yaml,
            "application/vnd.kubernetes.protobuf" => MediaFormat::Protobuf,
            _ => return None,
        };

        let parameters: Vec<&str> = parts.collect();
        let wanted = ["g=apidiscovery.k8s.io", "v=v2", "as=APIGroupDiscoveryList"];

        wanted
            .iter()
            .all(|one| parameters.contains(one))
            .then_some(format)
    })
}

fn aggregate(context: &RequestContext, format: MediaFormat, document: &Tree) -> ApiResult<ApiResponse> {
    use sha2::{Digest as _, Sha512};
    let json = serde_json::to_vec(document).map_err(|error| ApiError::Internal(error.to_string()))?;

    let hash = Sha512::digest(&json)
        .iter()
        .map(|byte| format!("{byte:02X}"))
        .collect::<String>();

    let etag = HeaderValue::from_str(&format!("\"{hash}\""))
        .map_err(|error| ApiError::Internal(error.to_string()))?;

    let media = match format {
        MediaFormat::Json => "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
        MediaFormat::Yaml => "application/yaml;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
        MediaFormat::Protobuf => {
            "application/vnd.kubernetes.protobuf;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
        }
    };

    let mut reply = if context.headers.get(IF_NONE_MATCH) == Some(&etag) {
        reply::bytes(304, media, Bytes::new())
    } else {
        let body = match format {
            MediaFormat::Json => json.into(),
            MediaFormat::Yaml => crate::resources::encoding::yaml::encode(document).into(),
            MediaFormat::Protobuf => crate::resources::encoding::protobuf::enveloped(
                "io.k8s.api.apidiscovery.v2.APIGroupDiscoveryList",
                "apidiscovery.k8s.io/v2",
                "APIGroupDiscoveryList",
                document,
            )?,
        };

        reply::bytes(200, media, body)
    };

    reply.headers_mut().insert(ETAG, etag);

    reply
        .headers_mut()
        .insert(VARY, HeaderValue::from_static("Accept"));

    reply
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("public"));

    Ok(reply)
}

fn plain(context: &RequestContext, document: &Tree) -> ApiResult<ApiResponse> {
    only_get(context)?;
    negotiate::route_accepts(context.accept(), false)?;
    let accepted = negotiate::negotiate(&plain_accept(context.accept()), OfferedMedia::STATUS)?;

    if accepted.format == MediaFormat::Protobuf {
        return protobuf(document);
    }

    Ok(ordered::reply(
        AcceptedMedia {
            pretty: context.wants_pretty(),
            ..accepted
        },
        document,
    ))
}

/// Removes parameters for Table and similar forms, which discovery documents do not have.
fn plain_accept(accept: &str) -> String {
    let clauses: Vec<&str> = accept
        .split(',')
        .map(|clause| {
            if clause.contains("as=") {
                clause.split(';').next().unwrap_or(clause)
            } else {
                clause
            }
        })
        .collect();

    clauses.join(",")
}

fn protobuf(document: &Tree) -> ApiResult<ApiResponse> {
    let kind = document["kind"].as_str().unwrap_or_default();
    let definition = format!("io.k8s.apimachinery.pkg.apis.meta.v1.{kind}");

    let body = crate::resources::encoding::protobuf::enveloped(&definition, "v1", kind, document)
        .map_err(|_| ApiError::NotAcceptable(OBJECT_TYPES.into()))?;

    Ok(reply::bytes(200, MediaFormat::Protobuf.media_type(), body))
}

async fn configuration(Extension(context): Extension<RequestContext>) -> ApiResponse {
    let host = context
        .headers
        .get(http::header::HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or("kubernetes.default.svc");

    let settings = context.server.settings.load_full();
    let algorithms = settings.tokens.algorithms();

    let document = match settings.tokens.jwks_uri.as_str() {
        "" => keys::configuration(settings.tokens.issuer(), host, algorithms),
        url => keys::configuration_with_keys(settings.tokens.issuer(), url, algorithms),
    };

    cached(reply::bytes(200, "application/json", document))
}

async fn jwks(Extension(context): Extension<RequestContext>) -> PageResult {
    const MEDIA: &str = keys::JWKS_CONTENT_TYPE;
    let accept = context.accept();
    let fits = |clause: &str| matches!(clause.split(';').next().unwrap_or_default().trim(), "*/*" | MEDIA);

    if !accept.is_empty() && !accept.split(',').any(fits) {
        return Err(PageError::from(ApiError::NoRepresentation(MEDIA.into())));
    }

    context.signing_key().await?;
    let trusted = context.server.config.signer.trusted();
    let algorithms = context.server.settings.load().tokens.algorithms();

    Ok(cached(reply::bytes(200, MEDIA, keys::jwks(&trusted, algorithms))))
}

fn cached(mut reply: ApiResponse) -> ApiResponse {
    reply
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static(keys::CACHE_CONTROL));

    reply
}

/// All paths that are listed at `/`, sorted.
fn paths(catalog: &Catalog) -> Vec<String> {
    let mut paths: Vec<String> = [
        "/.well-known/openid-configuration",
        "/api",
        "/api/v1",
        "/apis",
        "/apis/",
        "/metrics",
        "/metrics/slis",
        "/openapi/v2",
        "/openapi/v3",
        "/openapi/v3/",
        "/openid/v1/jwks",
        "/version",
    ]
    .iter()
    .map(|path| (*path).to_owned())
    .collect();

    for (group, version) in catalog.groups().iter().filter(|(group, _)| !group.is_empty()) {
        paths.push(format!("/apis/{group}"));
        paths.push(format!("/apis/{group}/{version}"));
    }

    paths.extend(health::paths());
    paths.sort();
    paths.dedup();
    paths
}
