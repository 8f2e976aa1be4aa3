//! Maps the path and method of a request to its handler, or to status 404 or 405.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints`.

use crate::resources::catalog::{ServedKind, SubresourceInfo};
use crate::resources::encoding::negotiate;
use crate::resources::request::info::RequestInfo;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use http::Method;
use kinds::Subresource;

/// Media types of patches for custom resources, in the order of error messages.
const CUSTOM_PATCH_TYPES: &str =
    "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";

/// The operation on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceVerb {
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
    pub(crate) verb: ResourceVerb,
    pub(crate) sub: Subresource,
}

/// A subresource that is forwarded to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamSubresource {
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
pub(crate) enum RequestRoute {
    Resource(ResourceOperation),
    Connect(StreamSubresource),
    Review,
}

/// Finds the handler of a request and checks path, method, patch type and `Accept`.
pub(crate) fn find(kind: &ServedKind, context: &RequestContext) -> ApiResult<RequestRoute> {
    let route = route(kind, &context.info, &context.method, context.query.flag("watch"))?;

    if let RequestRoute::Resource(ResourceOperation {
        verb: ResourceVerb::Patch,
        ..
    }) = route
    {
        let patch_type = negotiate::patch_type(context.content_type())?;

        if kind.custom.is_some() && patch_type == negotiate::PatchType::Strategic {
            return Err(ApiError::UnsupportedMediaType(CUSTOM_PATCH_TYPES.to_owned()));
        }
    }

    if !matches!(route, RequestRoute::Connect(_)) {
        let listable = matches!(
            route,
            RequestRoute::Resource(ResourceOperation {
                verb: ResourceVerb::List | ResourceVerb::Watch,
                ..
            })
        );

        negotiate::route_accepts(context.accept(), listable)?;
    }

    Ok(route)
}

fn route(kind: &ServedKind, info: &RequestInfo, method: &Method, watch: bool) -> ApiResult<RequestRoute> {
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

    if info.path_name.is_empty() {
        collection(kind, info, method, watch)
    } else {
        item(kind, info, method)
    }
}

/// A namespaced collection across all namespaces supports only list and watch.
fn across_namespaces(
    kind: &ServedKind,
    info: &RequestInfo,
    method: &Method,
    watch: bool,
) -> ApiResult<RequestRoute> {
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

fn collection(
    kind: &ServedKind,
    info: &RequestInfo,
    method: &Method,
    watch: bool,
) -> ApiResult<RequestRoute> {
    let verb = match *method {
        Method::POST if kind.has_verb("create") && !info.watch_prefix => ResourceVerb::Create,
        Method::GET if kind.has_verb("list") => {
            if watch || info.watch_prefix {
                may(kind, "watch")?;
                ResourceVerb::Watch
            } else {
                ResourceVerb::List
            }
        }
        Method::DELETE if kind.has_verb("deletecollection") && !info.watch_prefix => {
            ResourceVerb::DeleteCollection
        }
        _ => return Err(ApiError::MethodNotAllowed),
    };

    if kind.is_stored() {
        return Ok(RequestRoute::Resource(ResourceOperation {
            verb,
            sub: Subresource::None,
        }));
    }

    Ok(if kind.resource.plural == "bindings" {
        RequestRoute::Resource(ResourceOperation {
            verb,
            sub: Subresource::Binding,
        })
    } else {
        RequestRoute::Review
    })
}

fn item(kind: &ServedKind, info: &RequestInfo, method: &Method) -> ApiResult<RequestRoute> {
    if !kind.is_stored() {
        return Err(ApiError::NoSuchResource);
    }

    let (verb, word) = match *method {
        Method::GET if info.watch_prefix => (ResourceVerb::Watch, "watch"),
        _ if info.watch_prefix => return Err(ApiError::MethodNotAllowed),
        Method::GET => (ResourceVerb::Get, "get"),
        Method::PUT => (ResourceVerb::Update, "update"),
        Method::PATCH => (ResourceVerb::Patch, "patch"),
        Method::DELETE => (ResourceVerb::Delete, "delete"),
        _ => return Err(ApiError::MethodNotAllowed),
    };

    may(kind, word)?;

    Ok(RequestRoute::Resource(ResourceOperation {
        verb,
        sub: Subresource::None,
    }))
}

fn may(kind: &ServedKind, word: &str) -> ApiResult<()> {
    if kind.has_verb(word) {
        Ok(())
    } else {
        Err(ApiError::MethodNotAllowed)
    }
}

fn subresource(
    plural: &str,
    sub: &SubresourceInfo,
    info: &RequestInfo,
    method: &Method,
) -> ApiResult<RequestRoute> {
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
        (_, "exec") => Some(StreamSubresource::Exec),
        (_, "attach") => Some(StreamSubresource::Attach),
        (_, "portforward") => Some(StreamSubresource::PortForward),
        (_, "log") => Some(StreamSubresource::Log),
        ("nodes", "proxy") => Some(StreamSubresource::NodeProxy),
        ("pods", "proxy") => Some(StreamSubresource::PodProxy),
        ("services", "proxy") => Some(StreamSubresource::ServiceProxy),
        _ => None,
    };

    if let Some(stream) = stream {
        return Ok(RequestRoute::Connect(stream));
    }

    let part = Subresource::parse(sub.name).ok_or(ApiError::NoSuchResource)?;

    let verb = match word {
        "get" => ResourceVerb::Get,
        "create" => ResourceVerb::Create,
        "update" => ResourceVerb::Update,
        _ => ResourceVerb::Patch,
    };

    Ok(RequestRoute::Resource(ResourceOperation { verb, sub: part }))
}
