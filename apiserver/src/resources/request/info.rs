//! Parses the target of a request from its method, path and query: verb, group,
//! version, namespace, resource, name and subresource. Pure; does not know which
//! resources exist.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/request`.

use crate::resources::request::query::QueryParams;
use access::rbac::RequestAttributes;
use std::ops::{Deref, DerefMut};

/// The target of a request, for authorization and dispatch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestInfo {
    /// What authorizers get, without the selectors. The path is percent-decoded, and the namespace of a Namespace is its name.
    /// These fields are read as fields of the target.
    pub attributes: RequestAttributes,
    /// Whether the resource is below `namespaces/NAME/`.
    pub in_namespace: bool,
    /// The name in the path.
    pub path_name: String,
    /// Path segments after the subresource (proxy paths).
    pub rest: Vec<String>,
    /// Whether the deprecated `/watch/` prefix was used.
    pub watch_prefix: bool,
    /// Whether the request asks for the stream of reports about the store.
    pub is_report_stream: bool,
    /// Whether the request is about an image, and waits for a node or a registry.
    pub is_image_transfer: bool,
}

/// Subresources of a Namespace, which follow its name directly.
const NAMESPACE_SUBRESOURCES: [&str; 2] = ["status", "finalize"];

/// Parses a request. `path` must be percent-decoded.
pub fn parse(method: &str, path: &str, query: &QueryParams) -> RequestInfo {
    let mut info = RequestInfo::from(RequestAttributes {
        path: path.to_owned(),
        ..RequestAttributes::default()
    });

    let parts = segments(path);

    let rest = match parts.as_slice() {
        ["api", version, rest @ ..] if !rest.is_empty() => {
            info.version = (*version).to_owned();
            rest
        }
        ["apis", group, version, rest @ ..] if !rest.is_empty() => {
            info.group = (*group).to_owned();
            info.version = (*version).to_owned();
            rest
        }
        other => {
            info.verb = method.to_ascii_lowercase();
            info.is_report_stream = other == ["kontiki", "v1", "store"] && query.flag("watch");

            info.is_image_transfer = matches!(
                other,
                ["kontiki", "v1", "images", "begin" | "blob" | "commit" | "resolve"]
            );

            return info;
        }
    };

    info.is_resource = true;
    info.verb = verb_of(method).to_owned();

    let rest = strip_watch(rest, &mut info);
    read_target(rest, &mut info);

    if info.name.is_empty() {
        read_collection_verb(method, query, &mut info);
    }

    info
}

/// The parts between the slashes of a path, without the slashes at its ends.
fn segments(path: &str) -> Vec<&str> {
    let path = path.trim_matches('/');

    // The longest path of a resource has nine segments.
    let mut parts = Vec::with_capacity(9);
    let mut start = 0;

    for end in memchr::memchr_iter(b'/', path.as_bytes()) {
        parts.push(&path[start..end]);
        start = end + 1;
    }

    parts.push(&path[start..]);
    parts
}

fn verb_of(method: &str) -> &'static str {
    match method {
        "POST" => "create",
        "GET" | "HEAD" => "get",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "",
    }
}

fn strip_watch<'a>(rest: &'a [&'a str], info: &mut RequestInfo) -> &'a [&'a str] {
    if rest[0] == "watch" && rest.len() > 1 {
        info.watch_prefix = true;
        info.verb = "watch".to_owned();
        return &rest[1..];
    }

    rest
}

fn read_target(rest: &[&str], info: &mut RequestInfo) {
    let target = match rest {
        ["namespaces", namespace, tail @ ..] => {
            info.namespace = (*namespace).to_owned();

            match tail {
                // The target is the Namespace itself, or one of its subresources.
                [] => rest,
                [word, ..] if NAMESPACE_SUBRESOURCES.contains(word) => rest,
                _ => {
                    info.in_namespace = true;
                    tail
                }
            }
        }
        _ => rest,
    };

    info.resource = target.first().copied().unwrap_or_default().to_owned();
    info.name = target.get(1).copied().unwrap_or_default().to_owned();
    info.path_name = info.name.clone();
    info.subresource = target.get(2).copied().unwrap_or_default().to_owned();
    info.rest = target.iter().skip(3).map(|part| (*part).to_owned()).collect();
}

/// A request without a name is for a collection, and such requests have verbs of their own.
fn read_collection_verb(method: &str, query: &QueryParams, info: &mut RequestInfo) {
    if info.verb == "get" {
        let verb = if query.flag("watch") { "watch" } else { "list" };
        info.verb = verb.to_owned();
    }

    if method == "DELETE" {
        info.verb = "deletecollection".to_owned();
    }

    // With the name from the selector, a rule that has `resourceNames` can permit the request.
    if matches!(info.verb.as_str(), "list" | "watch" | "deletecollection")
        && let Some(name) = name_in_selector(query.text("fieldSelector"))
    {
        info.name = name;
    }
}

/// The name in a field selector for exactly one `metadata.name`.
fn name_in_selector(selector: &str) -> Option<String> {
    let fields = schema::selectors::fields::FieldSelector::parse(selector).ok()?;
    let name = fields.required("metadata.name")?;

    if name.is_empty() {
        return None;
    }

    Some(name.to_owned())
}

impl From<RequestAttributes> for RequestInfo {
    fn from(attributes: RequestAttributes) -> Self {
        Self {
            in_namespace: !attributes.namespace.is_empty(),
            attributes,
            ..Self::default()
        }
    }
}

impl Deref for RequestInfo {
    type Target = RequestAttributes;

    fn deref(&self) -> &RequestAttributes {
        &self.attributes
    }
}

impl DerefMut for RequestInfo {
    fn deref_mut(&mut self) -> &mut RequestAttributes {
        &mut self.attributes
    }
}

impl RequestInfo {
    /// Whether the request has no time limit.
    pub fn is_long_running(&self) -> bool {
        matches!(self.verb.as_str(), "watch" | "proxy")
            || matches!(
                self.subresource.as_str(),
                "attach" | "exec" | "proxy" | "log" | "portforward"
            )
            || self.is_report_stream
            || self.is_image_transfer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares `METHOD PATH[?QUERY]` with the expected `VERB GROUP/VERSION ns=NAMESPACE RESOURCE/SUBRESOURCE
    /// NAME`.
    fn check(input: &str, expect: &str) {
        let (method, target) = input.split_once(' ').expect("method and path");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let info = parse(method, path, &QueryParams::parse(query));

        let got = if info.is_resource {
            let join = |left: &str, right: &str| {
                [left, right]
                    .iter()
                    .filter(|part| !part.is_empty())
                    .copied()
                    .collect::<Vec<_>>()
                    .join("/")
            };

            let version = join(&info.group, &info.version);
            let resource = join(&info.resource, &info.subresource);

            format!(
                "{} {version} ns={} {resource} {}",
                info.verb, info.namespace, info.name
            )
        } else {
            format!("path {} {}", info.verb, info.path)
        };

        assert_eq!(got.trim_end(), expect, "{input}");
    }

    #[test]
    fn paths_are_parsed_like_upstream_parses_them() {
        check("GET /api/v1/namespaces/a/pods/p/log", "get v1 ns=a pods/log p");
        check("GET /api/v1/pods", "list v1 ns= pods");
        check("GET /api/v1/pods?watch", "watch v1 ns= pods");
        check("GET /api/v1/pods?watch=maybe", "watch v1 ns= pods");
        check("GET /api/v1/watch/namespaces/a/pods/p", "watch v1 ns=a pods p");
        check("GET /api/v1/namespaces/a", "get v1 ns=a namespaces a");

        check(
            "PUT /api/v1/namespaces/a/finalize",
            "update v1 ns=a namespaces/finalize a",
        );

        check(
            "DELETE /apis/apps/v1/namespaces/a/deployments",
            "deletecollection apps/v1 ns=a deployments",
        );

        check(
            "GET /api/v1/pods?fieldSelector=metadata.name%3Dx",
            "list v1 ns= pods x",
        );

        check("GET /apis/apps/v1", "path get /apis/apps/v1");
        check("GET //api/v1/namespaces//pods/p//", "get v1 ns= pods p");
        check("POST /healthz", "path post /healthz");
    }
}
