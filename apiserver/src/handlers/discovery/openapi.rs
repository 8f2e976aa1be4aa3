//! OpenAPI documents, as JSON and as protobuf. They are generated on first use and cached; the hash of a
//! document is known without generating it.
//!
//! Upstream: `k8s.io/kube-openapi/pkg/handler`, `k8s.io/kube-openapi/pkg/handler3`.

mod whole;

use crate::remote::RemoteDiscovery;
use crate::resources::catalog::Catalog;
use crate::resources::encoding::negotiate::{self, PLAIN};
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use http::Method;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, HeaderValue, IF_NONE_MATCH, LOCATION, VARY};
use json_tree::{Map, json};
use k8s::tables::{self, ResourceRow};
use kinds::apiextensions::CustomStrategy;
use schema::openapi::custom::{self, CustomResource};
use schema::openapi::gnostic;
use std::io::Read as _;
use std::sync::Arc;

pub(crate) use whole::built_in;

/// Paths without resources, each with a small document.
const PATHS_WITHOUT_RESOURCES: [&str; 4] = [
    "version",
    ".well-known/openid-configuration",
    "openid/v1/jwks",
    "api",
];

/// The encoding of a document.
#[derive(Clone, Copy, Debug)]
enum OpenApiEncoding {
    Json,
    Protobuf,
}

/// The media types for protobuf: the one in responses, and the older one that many clients request although
/// it is not a valid media type.
struct ProtobufTypes {
    response: &'static str,
    request: &'static str,
}

const VERSION_2: ProtobufTypes = ProtobufTypes {
    response: "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
    request: "application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
};

const VERSION_3: ProtobufTypes = ProtobufTypes {
    response: "application/com.github.proto-openapi.spec.v3.v1.0+protobuf",
    request: "application/com.github.proto-openapi.spec.v3@v1.0+protobuf",
};

impl ProtobufTypes {
    /// Selects the encoding for an `Accept` header; `None` if the client accepts none of them.
    fn choose(&self, accept: &str) -> Option<OpenApiEncoding> {
        let fits = |range: &str| match range {
            "*/*" | "application/*" | "application/json" => Some(OpenApiEncoding::Json),
            range if range == self.response || range == self.request => Some(OpenApiEncoding::Protobuf),
            _ => None,
        };

        if accept.trim().is_empty() {
            return Some(OpenApiEncoding::Json);
        }

        negotiate::ranges(accept).into_iter().find_map(fits)
    }

    fn name(&self, encoding: OpenApiEncoding) -> &'static str {
        match encoding {
            OpenApiEncoding::Json => "application/json",
            OpenApiEncoding::Protobuf => self.response,
        }
    }
}

/// A compressed document. Descriptions make documents large, but compress to a tenth, and most clients accept
/// gzip.
#[derive(Clone)]
struct CompressedDocument(Bytes);

impl CompressedDocument {
    fn new(document: &[u8]) -> Self {
        Self(reply::packed(document, Compression::default()).into())
    }

    fn unpacked(&self) -> Bytes {
        let mut document = Vec::new();

        GzDecoder::new(&*self.0)
            .read_to_end(&mut document)
            .expect("the data was compressed by this server");

        document.into()
    }

    fn reply(&self, context: &RequestContext) -> ApiResponse {
        if context.accepts_gzip() {
            reply::bytes_packed(200, PLAIN.format.media_type(), self.0.clone())
        } else {
            reply::bytes(200, PLAIN.format.media_type(), self.unpacked())
        }
    }
}

/// Responds with the document of version 2, for any method.
pub(super) fn v2(context: &RequestContext) -> ApiResult<ApiResponse> {
    let Some(encoding) = VERSION_2.choose(context.accept()) else {
        return Ok(not_acceptable());
    };

    let catalog = &context.catalog;
    let registered = context.server.registered.load();

    // What other servers have said about their resources.
    let others: Vec<Arc<RemoteDiscovery>> = registered
        .remotes
        .iter()
        .filter_map(|service| service.described())
        .collect();

    // The document is put together for each client that does not have it: its pieces are kept.
    let make = match encoding {
        OpenApiEncoding::Json => whole::json,
        OpenApiEncoding::Protobuf => whole::protobuf,
    };

    content(
        context,
        VERSION_2.name(encoding),
        || CompressedDocument(make(catalog, &others)),
        &whole::etag(catalog, &others),
    )
}

/// The custom resources of a group version, sorted by their names.
fn custom<'a>(catalog: &'a Catalog, path: &str) -> Vec<&'a CustomStrategy> {
    let Some((group, version)) = group_version(path) else {
        return Vec::new();
    };

    let kinds = catalog.kinds().iter().filter_map(|kind| kind.custom.as_deref());

    let mut kinds: Vec<&CustomStrategy> = kinds
        .filter(|objects| objects.definition.group == group && objects.version().name == version)
        .collect();

    kinds.sort_by(|a, b| a.definition.plural.cmp(&b.definition.plural));
    kinds
}

/// What the documents contain of a custom resource.
fn described(objects: &CustomStrategy) -> CustomResource<'_> {
    let definition = &objects.definition;
    let version = objects.version();

    CustomResource {
        group: &definition.group,
        version: &version.name,
        plural: &definition.plural,
        kind: &definition.kind,
        list_kind: &definition.list_kind,
        namespaced: definition.namespaced,
        status: version.status,
        scale: version.scale.is_some(),
        selectable: version.selectable(),
        schema: version.published_schema(),
    }
}

fn not_acceptable() -> ApiResponse {
    let mut reply = reply::empty(406);

    reply
        .headers_mut()
        .insert(VARY, HeaderValue::from_static("Accept"));

    reply
}

/// Responds with a document, or with status 304 if the client has it.
fn content(
    context: &RequestContext,
    media: &'static str,
    body: impl FnOnce() -> CompressedDocument,
    etag: &str,
) -> ApiResult<ApiResponse> {
    let etag = HeaderValue::from_str(&format!("\"{etag}\""))
        .map_err(|error| ApiError::Internal(error.to_string()))?;

    let reading = matches!(context.method, Method::GET | Method::HEAD);

    let mut reply = if reading && context.headers.get(IF_NONE_MATCH) == Some(&etag) {
        reply::empty(304)
    } else {
        let mut reply = body().reply(context);

        reply
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(media));

        reply
    };

    reply
        .headers_mut()
        .append(VARY, HeaderValue::from_static("Accept"));

    reply.headers_mut().insert(ETAG, etag);
    Ok(reply)
}

/// Responds with the paths and hashes of all documents of version 3.
pub(super) fn index(context: &RequestContext) -> ApiResult<ApiResponse> {
    let catalog = &context.catalog;
    let mut paths = Map::new();

    for path in all_paths(catalog) {
        let url = format!("/openapi/v3/{path}?hash={}", hash(catalog, &path));
        paths.insert(path, json!({"serverRelativeURL": url}));
    }

    let registered = context.server.registered.load();

    for service in &registered.remotes {
        let url = service
            .described()
            .and_then(|described| described.openapi.clone());

        if let Some(url) = url {
            let path = format!("apis/{}/{}", service.group, service.version);
            paths.insert(path, json!({"serverRelativeURL": url}));
        }
    }

    Ok(reply::bytes(
        200,
        "text/plain; charset=utf-8",
        json!({"paths": paths}).to_string(),
    ))
}

/// Responds with a document of version 3.
pub(super) fn v3(context: &RequestContext, path: &str) -> ApiResult<ApiResponse> {
    let catalog = &context.catalog;

    if !all_paths(catalog).iter().any(|known| known == path) {
        return Ok(reply::empty(404));
    }

    let Some(encoding) = VERSION_3.choose(context.accept()) else {
        return Ok(not_acceptable());
    };

    let hash = hash(catalog, path);
    let requested = context.query.text("hash");

    if !requested.is_empty() && requested != hash {
        let mut reply = reply::bytes(301, VERSION_3.name(encoding), Bytes::new());

        let location = HeaderValue::from_str(&format!("/openapi/v3/{path}?hash={hash}"))
            .map_err(|error| ApiError::Internal(error.to_string()))?;

        reply.headers_mut().insert(LOCATION, location);
        return Ok(reply);
    }

    let mut reply = content(
        context,
        VERSION_3.name(encoding),
        || document(catalog, path, encoding),
        &hash,
    )?;

    if !requested.is_empty() {
        reply
            .headers_mut()
            .insert(CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
    }

    Ok(reply)
}

fn all_paths(catalog: &Catalog) -> Vec<String> {
    let mut paths: Vec<String> = PATHS_WITHOUT_RESOURCES
        .iter()
        .map(|path| (*path).to_owned())
        .collect();

    paths.push("apis".to_owned());

    for (group, version) in catalog.groups() {
        if group.is_empty() {
            paths.push(format!("api/{version}"));
        } else {
            let root = format!("apis/{group}");

            if !paths.contains(&root) {
                paths.push(root);
            }

            paths.push(format!("apis/{group}/{version}"));
        }
    }

    paths
}

/// Group and version of a document with resources.
fn group_version(path: &str) -> Option<(&str, &str)> {
    match path.split('/').collect::<Vec<_>>().as_slice() {
        ["api", version] => Some(("", version)),
        ["apis", group, version] => Some((group, version)),
        _ => None,
    }
}

/// The entries of the resource table for a group version.
fn resources(catalog: &Catalog, path: &str) -> Vec<&'static ResourceRow> {
    let Some((group, version)) = group_version(path) else {
        return Vec::new();
    };

    let kinds = catalog
        .kinds()
        .iter()
        .filter(|kind| kind.resource.group == group && kind.resource.version == version);

    kinds
        .flat_map(|kind| {
            let names = std::iter::once(kind.resource.plural.clone()).chain(
                kind.subresources
                    .iter()
                    .map(|sub| format!("{}/{}", kind.resource.plural, sub.name)),
            );

            names
                .filter_map(|name| tables::resource(group, version, &name))
                .collect::<Vec<_>>()
        })
        .collect()
}

fn hash(catalog: &Catalog, path: &str) -> String {
    let custom = custom(catalog, path);

    let custom: Vec<&str> = custom
        .iter()
        .map(|objects| objects.definition.identity.as_str())
        .collect();

    let built_in = resources(catalog, path);

    // Clients keep a document for as long as its hash stays, and the preview adds fields to the built-in kinds.
    let program = if catalog.gates.is_preview && !built_in.is_empty() {
        concat!(env!("CARGO_PKG_VERSION"), " with the preview")
    } else {
        env!("CARGO_PKG_VERSION")
    };

    schema::openapi::hash(program, path, &built_in, &custom)
}

/// A document of version 3, generated on first use.
fn document(catalog: &Catalog, path: &str, encoding: OpenApiEncoding) -> CompressedDocument {
    let make = || {
        let built_in = resources(catalog, path);
        let own = format!("/{path}/");

        // As in upstream, the document of custom resources does not describe their discovery.
        let is_custom = built_in.is_empty() && group_version(path).is_some();
        let plain: &[&str] = if is_custom { &[] } else { &[&own] };
        let mut tree = schema::openapi::document(catalog.gates.release(), &built_in, plain);
        custom::add(&mut tree, custom(catalog, path).into_iter().map(described));

        match encoding {
            OpenApiEncoding::Json => CompressedDocument::new(tree.to_string().as_bytes()).0,
            OpenApiEncoding::Protobuf => CompressedDocument::new(&gnostic::v3(&tree)).0,
        }
    };

    CompressedDocument(catalog.document(&format!("v3 {encoding:?} {path}"), make))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(accept: &str, want: Option<&str>) {
        assert_eq!(
            VERSION_2.choose(accept).map(|encoding| VERSION_2.name(encoding)),
            want,
            "{accept:?}"
        );
    }

    #[test]
    fn protobuf_responses_have_the_valid_media_type() {
        let valid = Some("application/com.github.proto-openapi.spec.v2.v1.0+protobuf");

        check(
            "application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
            valid,
        );

        check(
            "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
            valid,
        );

        check(
            "application/json;q=0.5, application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
            valid,
        );

        check("application/com.github.proto-openapi.spec.v3.v1.0+protobuf", None);
    }

    /// Upstream describes a Status for namespaces, and returns the object.
    #[test]
    fn a_deletion_is_described_with_what_it_returns() {
        let catalog = Catalog::built_in();
        let document = built_in(&catalog);

        let items = document["paths"]
            .as_object()
            .expect("paths")
            .values()
            .map(|item| &item["delete"]);

        let deletions: Vec<_> = items
            .filter(|delete| delete["x-kubernetes-action"] == "delete")
            .collect();

        assert!(deletions.len() > 50, "{}", deletions.len());

        for delete in deletions {
            let named = &delete["x-kubernetes-group-version-kind"];
            let mut kinds = catalog.kinds().iter();

            let kind = kinds
                .find(|kind| named["group"] == kind.resource.group && named["kind"] == kind.resource.kind);

            let is_returned =
                kind.expect("served").strategy.returns_deleted_object() && named["kind"] != "Namespace";

            let definition = delete["responses"]["200"]["schema"]["$ref"]
                .as_str()
                .expect("a reference");

            assert_eq!(!definition.ends_with(".Status"), is_returned, "{named}");
        }
    }

    #[test]
    fn other_clients_get_json() {
        check("", Some("application/json"));
        check("*/*", Some("application/json"));
        check("text/html, application/*;q=0.1", Some("application/json"));
        check("text/html", None);
    }
}
