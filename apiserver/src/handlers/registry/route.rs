//! Maps the path and method of a request to its handler, or to status 404 or 405.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints`.

use crate::resources::catalog::{Kind, SubresourceInfo};
use crate::resources::encoding::negotiate;
use crate::resources::request::info::RequestInfo;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::Context;
use http::Method;
use kinds::Subresource;

/// Media types of patches for custom resources, in the order of error messages.
const CUSTOM_PATCH_TYPES: &str =
    "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";

/// The operation on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Create,
    Get,
    List,
    Watch,
    Update,
    Patch,
    Delete,
    DeleteCollection,
}

/// An operation on a resource or a subresource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ResourceOperation {
    pub(crate) verb: Verb,
    pub(crate) sub: Subresource,
}

/// A subresource that is forwarded to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    Exec,
    Attach,
    PortForward,
    Log,
    NodeProxy,
    PodProxy,
    ServiceProxy,
}

/// The handler of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Resource(ResourceOperation),
    Connect(Stream),
    Review,
}

/// Finds the handler of a request and checks path, method, patch type and `Accept`.
pub(crate) fn find(kind: &Kind, context: &Context) -> ApiResult<Route> {
    let route = route(kind, &context.info, &context.method, context.query.flag("watch"))?;
    if let Route::Resource(ResourceOperation { verb: Verb::Patch, .. }) = route {
        let patch_type = negotiate::patch_type(context.content_type())?;
        if kind.custom.is_some() && patch_type == negotiate::PatchType::Strategic {
            return Err(ApiError::UnsupportedMediaType(CUSTOM_PATCH_TYPES.to_owned()));
        }
    }
    if !matches!(route, Route::Connect(_)) {
        let listable =
            matches!(route, Route::Resource(ResourceOperation { verb: Verb::List | Verb::Watch, .. }));
        negotiate::route_accepts(context.accept(), listable)?;
    }
    Ok(route)
}

fn route(kind: &Kind, info: &RequestInfo, method: &Method, watch: bool) -> ApiResult<Route> {
    if kind.resource.namespaced != info.in_namespace {
        return across_namespaces(kind, info, method, watch);
    }
    let empty = |part: &String| part.is_empty();
    if info.rest.iter().any(empty) && info.subresource != "proxy" {
        return Err(ApiError::NoSuchResource);
    }
    if !info.subresource.is_empty() {
        let missing = || match kind.custom {
            Some(_) => ApiError::not_found(&kind.group_resource, &info.path_name),
            None => ApiError::NoSuchResource,
        };
        let sub = kind.subresource(&info.subresource).ok_or_else(missing)?;
        return subresource(&kind.resource.plural, sub, info, method);
    }
    if !info.rest.is_empty() || (info.in_namespace && info.namespace.is_empty()) {
        return Err(ApiError::NoSuchResource);
    }
    if info.path_name.is_empty() { collection(kind, info, method, watch) } else { item(kind, info, method) }
}

/// A namespaced collection across all namespaces supports only list and watch.
fn across_namespaces(kind: &Kind, info: &RequestInfo, method: &Method, watch: bool) -> ApiResult<Route> {
    let listable = kind.resource.namespaced && kind.has_verb("list");
    if !listable || !info.path_name.is_empty() || !info.subresource.is_empty() {
        return Err(ApiError::NoSuchResource);
    }
    if *method == Method::GET {
        collection(kind, info, method, watch)
    } else {
        Err(ApiError::MethodNotAllowed)
    }
}

fn collection(kind: &Kind, info: &RequestInfo, method: &Method, watch: bool) -> ApiResult<Route> {
    let verb = match *method {
        Method::POST if kind.has_verb("create") && !info.watch_prefix => Verb::Create,
        Method::GET if kind.has_verb("list") => {
            if watch || info.watch_prefix {
                may(kind, "watch")?;
                Verb::Watch
            } else {
                Verb::List
            }
        }
        Method::DELETE if kind.has_verb("deletecollection") && !info.watch_prefix => Verb::DeleteCollection,
        _ => return Err(ApiError::MethodNotAllowed),
    };
    if kind.is_stored() {
        return Ok(Route::Resource(ResourceOperation { verb, sub: Subresource::None }));
    }
    Ok(if kind.resource.plural == "bindings" {
        Route::Resource(ResourceOperation { verb, sub: Subresource::Binding })
    } else {
        Route::Review
    })
}

fn item(kind: &Kind, info: &RequestInfo, method: &Method) -> ApiResult<Route> {
    if !kind.is_stored() {
        return Err(ApiError::NoSuchResource);
    }
    let (verb, word) = match *method {
        Method::GET if info.watch_prefix => (Verb::Watch, "watch"),
        _ if info.watch_prefix => return Err(ApiError::MethodNotAllowed),
        Method::GET => (Verb::Get, "get"),
        Method::PUT => (Verb::Update, "update"),
        Method::PATCH => (Verb::Patch, "patch"),
        Method::DELETE => (Verb::Delete, "delete"),
        _ => return Err(ApiError::MethodNotAllowed),
    };
    may(kind, word)?;
    Ok(Route::Resource(ResourceOperation { verb, sub: Subresource::None }))
}

fn may(kind: &Kind, word: &str) -> ApiResult<()> {
    if kind.has_verb(word) { Ok(()) } else { Err(ApiError::MethodNotAllowed) }
}

fn subresource(plural: &str, sub: &SubresourceInfo, info: &RequestInfo, method: &Method) -> ApiResult<Route> {
    let word = match *method {
        Method::GET => "get",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        // A proxy forwards every method, although discovery lists only the verbs of resources.
        Method::HEAD | Method::OPTIONS if sub.name == "proxy" => "get",
        _ => "",
    };
    if !info.rest.is_empty() && sub.name != "proxy" {
        return Err(ApiError::NoSuchResource);
    }
    if !sub.verbs.contains(&word) {
        return Err(ApiError::MethodNotAllowed);
    }
    let stream = match (plural, sub.name) {
        (_, "exec") => Some(Stream::Exec),
        (_, "attach") => Some(Stream::Attach),
        (_, "portforward") => Some(Stream::PortForward),
        (_, "log") => Some(Stream::Log),
        ("nodes", "proxy") => Some(Stream::NodeProxy),
        ("pods", "proxy") => Some(Stream::PodProxy),
        ("services", "proxy") => Some(Stream::ServiceProxy),
        _ => None,
    };
    if let Some(stream) = stream {
        return Ok(Route::Connect(stream));
    }
    let part = Subresource::parse(sub.name).ok_or(ApiError::NoSuchResource)?;
    let verb = match word {
        "get" => Verb::Get,
        "create" => Verb::Create,
        "update" => Verb::Update,
        _ => Verb::Patch,
    };
    Ok(Route::Resource(ResourceOperation { verb, sub: part }))
}
