//! How a webhook is reached: a URL, or a Service with a path.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/webhook`.

use json_tree::Value;

use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{dns_subdomain, port_number};
use crate::tree::{at, int_at, str_at};

/// The port of a Service if none is given.
pub const DEFAULT_PORT: i64 = 443;

const FORM: &str = "; desired format: https://host[/path]";

pub(super) fn validate(client: &Value, path: &FieldPath) -> FieldErrors {
    match (at(client, "url").and_then(Value::as_str), at(client, "service")) {
        (Some(url), None) => validate_url(url, &path.child("url")),
        (None, Some(service)) => validate_service(service, &path.child("service")),
        _ => field::required(path, "exactly one of url or service is required").into(),
    }
}

/// The parts of a URL that are checked.
#[derive(Default)]
struct UrlParts<'a> {
    scheme: &'a str,
    user: Option<&'a str>,
    host: &'a str,
    query: &'a str,
    fragment: &'a str,
}

impl<'a> UrlParts<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        let failed = |why: &str| Err(format!("parse {}: {why}", field::quote(text)));

        if text.chars().any(char::is_control) {
            return failed("net/url: invalid control character in URL");
        }

        let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));

        let is_scheme = |scheme: &str| {
            scheme.starts_with(|c: char| c.is_ascii_alphabetic())
                && scheme
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b))
        };

        let (scheme, rest) = match rest.split_once(':') {
            Some(("", _)) => return failed("missing protocol scheme"),
            Some((scheme, rest)) if is_scheme(scheme) => (scheme, rest),
            _ => ("", rest),
        };

        let authority = rest
            .strip_prefix("//")
            .map_or("", |rest| rest.split('/').next().unwrap_or(rest));

        let (user, host) = match authority.rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, authority),
        };

        let after_brackets = host.rsplit_once(']').map_or(host, |(_, port)| port);

        if let Some((_, port)) = after_brackets.rsplit_once(':')
            && !port.bytes().all(|byte| byte.is_ascii_digit())
        {
            return failed(&format!(
                "invalid port {} after host",
                field::quote(&format!(":{port}"))
            ));
        }

        Ok(Self {
            scheme,
            user,
            host,
            query,
            fragment,
        })
    }
}

fn validate_url(text: &str, path: &FieldPath) -> FieldErrors {
    let url = match UrlParts::parse(text) {
        Ok(url) => url,
        Err(why) => return field::required(path, format!("url must be a valid URL: {why}{FORM}")).into(),
    };

    let mut errors = FieldErrors::new();

    if url.scheme != "https" {
        let text = format!("'https' is the only allowed URL scheme{FORM}");
        errors.push(field::invalid(path, url.scheme, text));
    }

    if url.host.is_empty() {
        errors.push(field::invalid(
            path,
            url.host,
            format!("host must be specified{FORM}"),
        ));
    }

    if let Some(user) = url.user {
        errors.push(field::invalid(
            path,
            user,
            "user information is not permitted in the URL",
        ));
    }

    if !url.fragment.is_empty() {
        errors.push(field::invalid(
            path,
            url.fragment,
            "fragments are not permitted in the URL",
        ));
    }

    if !url.query.is_empty() {
        errors.push(field::invalid(
            path,
            url.query,
            "query parameters are not permitted in the URL",
        ));
    }

    errors
}

fn validate_service(service: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors: FieldErrors = ["name", "namespace"]
        .into_iter()
        .filter(|name| str_at(service, name).is_empty())
        .map(|name| field::required(&path.child(name), ""))
        .collect();

    let port = int_at(service, "port").unwrap_or(DEFAULT_PORT);

    if let Some(why) = port_number(port) {
        errors.push(field::invalid(
            &path.child("port"),
            port,
            format!("port is not valid: {why}"),
        ));
    }

    errors.extend(validate_path(str_at(service, "path"), &path.child("path")));
    errors
}

fn validate_path(text: &str, path: &FieldPath) -> FieldErrors {
    match text {
        "" | "/" => return FieldErrors::new(),
        "//" => return field::invalid(path, text, "segment[0] may not be empty").into(),
        _ => {}
    }

    let mut errors = FieldErrors::new();

    if !text.starts_with('/') {
        errors.push(field::invalid(path, text, "must start with a '/'"));
    }

    // As upstream, the first character is not looked at again, even if it is no slash.
    let rest = text.chars().next().map_or("", |first| &text[first.len_utf8()..]);

    for (index, step) in rest.strip_suffix('/').unwrap_or(rest).split('/').enumerate() {
        if step.is_empty() {
            errors.push(field::invalid(
                path,
                text,
                format!("segment[{index}] may not be empty"),
            ));

            continue;
        }

        let problems = dns_subdomain(step)
            .into_iter()
            .map(|why| format!("segment[{index}]: {why}"));

        errors.extend(field::invalid_each(path, text, problems));
    }

    errors
}
